//! The `key=value` lists of login and text requests.

use bytes::{BufMut, BytesMut};
use data_encoding::{BASE64, HEXLOWER_PERMISSIVE};
use std::fmt::Display;

/// Returns the pairs, or `None` if the list is malformed.
pub fn pairs(data: &[u8]) -> Option<Vec<(&str, &str)>> {
    let all = std::str::from_utf8(data).ok()?.split('\0');
    all.filter(|pair| !pair.is_empty()).map(|pair| pair.split_once('=')).collect()
}

pub fn put(out: &mut BytesMut, key: &str, value: impl Display) {
    out.put_slice(format!("{key}={value}\0").as_bytes());
}

pub fn number(value: &str) -> Option<u32> {
    match value.split_at_checked(2) {
        Some(("0x" | "0X", digits)) => u32::from_str_radix(digits, 16).ok(),
        _ => value.parse().ok(),
    }
}

pub fn binary(value: &str) -> Option<Vec<u8>> {
    match value.split_at_checked(2)? {
        // An odd number of digits has an implied leading zero.
        ("0x" | "0X", digits) => {
            HEXLOWER_PERMISSIVE.decode(format!("{}{digits}", "0".repeat(digits.len() % 2)).as_bytes()).ok()
        }
        ("0b" | "0B", digits) => BASE64.decode(digits.as_bytes()).ok(),
        _ => None,
    }
}

pub fn hex(bytes: &[u8]) -> String {
    format!("0x{}", HEXLOWER_PERMISSIVE.encode(bytes))
}
