//! The key that an operator keeps outside the cluster, and its text.

use super::{HolderKey, KeyError, PublicKey, Secret, derive};
use crate::engine::open::hex;
use std::fmt;
use zeroize::Zeroizing;

const SECRET_BYTES: usize = 20;
/// The checksum after the secret tells a typing error from the key of another cluster.
const DIGITS: usize = 2 * (SECRET_BYTES + 2);

/// A key that opens stores by itself.
#[derive(Clone, PartialEq, Eq)]
pub struct RecoveryKey(Zeroizing<[u8; SECRET_BYTES]>);

impl RecoveryKey {
    /// Draws a new key.
    pub fn generate() -> Self {
        RecoveryKey(Zeroizing::new(*Secret::random().0.first_chunk().expect("enough bytes")))
    }

    pub(super) fn private(&self) -> HolderKey {
        HolderKey::from_bytes(*derive(&[], &*self.0, &[b"cairn recovery"]))
    }

    /// The part that the cluster keeps.
    pub fn public(&self) -> PublicKey {
        self.private().public()
    }

    fn digits(&self) -> String {
        hex(&*self.0) + &hex(&crc32fast::hash(&*self.0).to_le_bytes()[..2])
    }

    /// The secret, in groups of four digits.
    pub fn text(&self) -> String {
        let digits = self.digits();
        (0..DIGITS).step_by(4).map(|at| &digits[at..at + 4]).collect::<Vec<_>>().join("-")
    }

    /// Finds the key in a file as people save it: alone or on a line among others, in either case, with any
    /// separators, in UTF-8 or UTF-16.
    ///
    /// # Errors
    /// If it has no key, or a mistyped one.
    pub fn find(file: &[u8]) -> Result<Self, KeyError> {
        let mut is_mistyped = false;
        let lines = file.split(|byte| matches!(byte, b'\n' | b'\r'));
        let tails = lines.flat_map(|line| line.rsplit(|byte| matches!(byte, b':' | b'=')).take(1));
        for part in tails.chain(file.split(|byte| *byte == b'"')).chain([file]) {
            let digits = part.iter().filter(|byte| byte.is_ascii_alphanumeric());
            let digits = Zeroizing::new(digits.map(|byte| digit(*byte)).collect::<Option<String>>());
            let Some(digits) = digits.as_ref().filter(|digits| digits.len() == DIGITS) else { continue };
            let mut key = RecoveryKey(Zeroizing::default());
            let secret = &digits.as_bytes()[..2 * key.0.len()];
            data_encoding::HEXLOWER.decode_mut(secret, &mut *key.0).expect("digits in lower case");
            if key.digits() == *digits {
                return Ok(key);
            }
            is_mistyped = true;
        }
        Err(KeyError::Malformed(if is_mistyped {
            "its checksum does not match; look for a mistyped digit"
        } else {
            "it must be 11 groups of 4 hexadecimal digits, as `cairn node init` or `cairn encryption protect` printed them"
        }))
    }
}

/// A hexadecimal digit, also where it was copied from paper as the letter that it resembles.
fn digit(byte: u8) -> Option<char> {
    match byte.to_ascii_lowercase() {
        b'o' => Some('0'),
        b'l' | b'i' => Some('1'),
        byte => byte.is_ascii_hexdigit().then_some(byte.into()),
    }
}

impl fmt::Debug for RecoveryKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "recovery key {}", super::key_id(&self.public()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_found_however_it_was_saved() {
        let key = RecoveryKey(Zeroizing::new(std::array::from_fn(|at| 13 * at as u8)));
        let text = key.text();
        let utf16 =
            |text: &str| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        let files: [Vec<u8>; 9] = [
            text.clone().into(),
            format!("\u{feff} {}\r\n", text.to_uppercase()).into(),
            text.replace('-', "\u{2013}").replace('0', "O").replace('1', "l").into(),
            text.replace('-', "\n").into(),
            format!("The keys are protected.\n\n    {text}\n\nKeep it safe.\n").into(),
            format!("Recovery key: {text}\n").into(),
            format!("{{\"recovery_key\":\"{text}\",\"id\":\"0a\"}}").into(),
            utf16(&text),
            utf16(&format!("Protected.\r\n{text}\r\n")),
        ];
        for file in files {
            assert_eq!(RecoveryKey::find(&file).unwrap(), key, "{}", file.escape_ascii());
        }
        let error = |text: &str| RecoveryKey::find(text.as_bytes()).unwrap_err().to_string();
        assert!(error(&text.replacen("0d", "d0", 1)).contains("mistyped"));
        assert!(["", &text[1..], "\u{e4}"].iter().all(|text| error(text).contains("11 groups")));
    }
}
