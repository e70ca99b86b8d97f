//! The tools read bytes, so a file need not be UTF-8, and must keep what it has in comments.

use std::io;
use std::path::Path;

/// The last block for private use stands for the bytes that are not UTF-8.
const ESCAPES: u32 = 0x10_ff00;

pub fn read(path: &Path) -> io::Result<String> {
    std::fs::read(path).map(|bytes| decode(&bytes))
}

fn decode(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        text += chunk.valid();
        text.extend(chunk.invalid().iter().filter_map(|byte| char::from_u32(ESCAPES + u32::from(*byte))));
    }
    text
}

pub fn encode(text: &str) -> Vec<u8> {
    let bytes = |c: char| match u32::from(c).checked_sub(ESCAPES) {
        Some(byte) => vec![byte as u8],
        None => c.to_string().into_bytes(),
    };
    text.chars().flat_map(bytes).collect()
}

#[test]
fn a_file_keeps_its_bytes() {
    let file = b"# B\xfcro, B\xc3\xbcro \xa0\nauto e0\n";
    assert_eq!(encode(&decode(file)), file);
    assert!(decode(file).contains("B\u{fc}ro") && decode(file).ends_with("\nauto e0\n"));
}
