//! The state of a TPM in its image: `cairnTPM`, the length as 32 bits (little-endian), and swtpm's permanent state. One
//! write to one object replaces it, so a failover or a snapshot finds the old state or the new one.

const MAGIC: &[u8] = b"cairnTPM";

/// The start of the image of a TPM whose swtpm has this permanent state.
pub fn encode(state: &[u8]) -> Vec<u8> {
    [MAGIC, &(state.len() as u32).to_le_bytes(), state].concat()
}

/// Returns an empty state for a new image, and `None` for one with something else.
pub fn decode(image: &[u8]) -> Option<&[u8]> {
    if image.iter().all(|byte| *byte == 0) {
        return Some(&[]);
    }
    let (len, rest) = image.strip_prefix(MAGIC)?.split_first_chunk()?;
    rest.get(..u32::from_le_bytes(*len) as usize).filter(|state| !state.is_empty())
}

#[test]
fn only_an_empty_image_gives_a_new_tpm() {
    assert_eq!(encode(b"key"), b"cairnTPM\x03\0\0\0key");
    assert_eq!(decode(b"cairnTPM\x03\0\0\0key and older bytes"), Some(&b"key"[..]));
    assert_eq!(decode(&[0; 64]), Some(&[][..]));
    for damaged in [&b"cairnTPM\x04\0\0\0key"[..], b"cairnTPM\0\0\0\0", b"cairnTPM", b"\0\0data"] {
        assert_eq!(decode(damaged), None);
    }
}
