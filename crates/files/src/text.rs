//! Text files as editors save them: UTF-8 or UTF-16, with or without a byte order mark, with any line ends.

use crate::{Origin, is_standard};
use anyhow::{Context, anyhow, bail, ensure};
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Longest text file, in bytes.
pub const TEXT_LEN_MAX: u64 = 64 << 20;
/// Longest file with a password or a token, in bytes.
pub const SECRET_LEN_MAX: u64 = 64 << 10;

/// Reads a text; `-` is the standard input. Its lines end with `\n`.
pub fn read(path: &Path) -> anyhow::Result<String> {
    decode(&bytes(path, TEXT_LEN_MAX)?).with_context(|| unreadable(path))
}

/// Reads a password: the only line that is not blank, with its spaces. Errors repeat no part of it.
pub fn secret(path: &Path) -> anyhow::Result<String> {
    let text = decode(&bytes(path, SECRET_LEN_MAX)?).with_context(|| unreadable(path))?;
    let shown = Origin::Path(path.to_owned());
    match text.lines().filter(|line| !line.trim().is_empty()).collect::<Vec<_>>()[..] {
        [] => bail!("{shown} is empty: it must have the password or token on one line"),
        [line] => Ok(line.to_owned()),
        ref lines => {
            bail!("{shown} has {} lines: it must have only the password or token, on one line", lines.len())
        }
    }
}

/// Like [`secret`], without spaces at both ends.
pub fn token(path: &Path) -> anyhow::Result<String> {
    Ok(secret(path)?.trim().to_owned())
}

/// Reads a file of at most `len_max` bytes as it is; `-` is the standard input.
pub fn bytes(path: &Path, len_max: u64) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let read = match is_standard(path) {
        true => io::stdin().take(len_max + 1).read_to_end(&mut bytes),
        false => File::open(path).and_then(|file| file.take(len_max + 1).read_to_end(&mut bytes)),
    };
    let len = read.with_context(|| unreadable(path))? as u64;
    ensure!(
        len <= len_max,
        "{}: it is longer than {} KiB; is it the right file?",
        unreadable(path),
        len_max >> 10
    );
    Ok(bytes)
}

fn unreadable(path: &Path) -> String {
    format!("cannot read {}", Origin::Path(path.to_owned()))
}

/// Decodes the bytes of a text file. Its lines then end with `\n`.
pub fn decode(bytes: &[u8]) -> anyhow::Result<String> {
    ensure!(
        !matches!(bytes, [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..]),
        "it is UTF-32; save it as UTF-8"
    );
    let text = match utf16_order(bytes) {
        Some(unit) => utf16(bytes, unit)?,
        None => String::from_utf8(bytes.to_vec()).map_err(|error| {
            let line = bytes[..error.utf8_error().valid_up_to()].split(|byte| *byte == b'\n').count();
            anyhow!("line {line} is neither UTF-8 nor UTF-16; save the file as UTF-8")
        })?,
    };
    ensure!(!text.contains('\0'), "it has zero bytes, so it is not a text; is it the right file?");
    // DOS programs end a file with Ctrl-Z.
    let text = text.trim_start_matches('\u{feff}').trim_end_matches('\u{1a}');
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

/// The part of a text file before its first zero character, or all of it.
pub(crate) fn before_zero(bytes: &[u8]) -> &[u8] {
    let width = if utf16_order(bytes).is_some() { 2 } else { 1 };
    let zero = bytes.chunks(width).position(|unit| unit.iter().all(|byte| *byte == 0));
    zero.map_or(bytes, |at| &bytes[..at * width])
}

/// How two bytes make a unit, if the text is UTF-16.
fn utf16_order(bytes: &[u8]) -> Option<fn([u8; 2]) -> u16> {
    match bytes {
        // Without a mark, a first character of ASCII shows the byte order.
        [0xff, 0xfe, ..] | [1..0x80, 0, ..] => Some(u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..0x80, ..] => Some(u16::from_be_bytes),
        _ => None,
    }
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> anyhow::Result<String> {
    let (pairs, rest) = bytes.as_chunks();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    text.ok().filter(|_| rest.is_empty()).context("it is invalid UTF-16; save it as UTF-8")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(read: fn(&Path) -> anyhow::Result<String>, bytes: &[u8]) -> Result<String, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        read(file.path()).map_err(|error| format!("{error:#}"))
    }

    fn saved(text: &str) -> Vec<Vec<u8>> {
        let ends = ["\n", "\r\n", "\r"].map(|end| text.replace('\n', end));
        let marked = ends.into_iter().flat_map(|text| [format!("\u{feff}{text}"), text]);
        let wide = |text: &str, unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect();
        marked
            .flat_map(|text| [wide(&text, u16::to_le_bytes), wide(&text, u16::to_be_bytes), text.into()])
            .collect()
    }

    #[test]
    fn every_way_to_save_a_text_reads_the_same() {
        let text = " gr\u{fc}n \u{1f511} \n\n";
        for bytes in saved(text) {
            assert_eq!(with(read, &bytes).unwrap(), text);
            assert_eq!(with(secret, &bytes).unwrap(), " gr\u{fc}n \u{1f511} ");
            assert_eq!(with(token, &bytes).unwrap(), "gr\u{fc}n \u{1f511}");
        }
    }

    #[test]
    fn a_refusal_names_its_cause_and_not_the_secret() {
        for (bytes, cause) in [
            (&b"hunter2\nhunter3\n"[..], "has 2 lines"),
            (b"\xef\xbb\xbf\r\n", "is empty"),
            (b"\nhunter\xfc", "line 2 is neither UTF-8 nor UTF-16"),
            (b"\xff\xfeh\0u", "invalid UTF-16"),
            (b"\xff\xfe\0\0h\0\0\0", "UTF-32"),
            (b"hunter\0", "not a text"),
            (&[b'a'; 65_537], "longer than 64 KiB"),
        ] {
            let error = with(secret, bytes).unwrap_err();
            assert!(error.contains(cause) && !error.contains("hunter"), "{error}");
        }
    }
}
