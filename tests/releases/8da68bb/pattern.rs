//! Contents of the objects and images in `cluster.tar.gz`.

/// Bytes that differ for each name, generation and block of 4 KiB, and that compress well.
pub fn pattern(name: &str, generation: u32, len: usize) -> Vec<u8> {
    let block = |at| format!("<{name} {generation} {at}>").into_bytes().into_iter().cycle().take(4096);
    (0..).flat_map(block).take(len).collect()
}
