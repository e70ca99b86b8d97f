//! Text files as editors save them: UTF-8, or UTF-16 with a byte order mark, with any line ends.

use crate::{Origin, is_standard};
use anyhow::{Context, bail, ensure};
use encoding_rs::{Encoding, UTF_8};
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
    let read = if is_standard(path) {
        io::stdin().take(len_max + 1).read_to_end(&mut bytes)
    } else {
        File::open(path).and_then(|file| file.take(len_max + 1).read_to_end(&mut bytes))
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
    decode_as(UTF_8, bytes)
}

/// Like [`decode`], with U+FFFD in place of malformed bytes. Zero bytes stay.
pub fn decode_lossy(bytes: &[u8]) -> String {
    unix_lines(&UTF_8.decode(bytes).0)
}

/// Decodes a text. A byte order mark overrides the encoding.
pub(crate) fn decode_as(encoding: &'static Encoding, bytes: &[u8]) -> anyhow::Result<String> {
    let (text, used, is_malformed) = encoding.decode(bytes);
    ensure!(
        !text.contains('\0'),
        "it has zero bytes, so it is not a text, or UTF-32, or UTF-16 without a byte order mark; save it as UTF-8"
    );
    let text = unix_lines(&text);
    if is_malformed {
        let line = 1 + text.lines().take_while(|line| !line.contains(char::REPLACEMENT_CHARACTER)).count();
        bail!("line {line} is not valid {}; save the file as UTF-8", used.name());
    }
    Ok(text)
}

/// The encoding that an XML declaration, a `.vmx` or a VMDK descriptor names. It is UTF-8 by default.
pub(crate) fn declared_encoding(bytes: &[u8]) -> &'static Encoding {
    let lines = bytes.split(|byte| matches!(byte, b'\n' | b'\r' | b'>'));
    let label = lines.filter_map(|line| str::from_utf8(line).ok()).find_map(|line| {
        let (before, value) = line.trim_start().split_once("encoding")?;
        let is_declaration = matches!(before, "" | ".") || before.starts_with("<?xml");
        value.split(['"', '\'']).nth(1).filter(|_| is_declaration)
    });
    // A declaration of UTF-16 that is readable as single bytes is wrong: `output_encoding` makes it UTF-8.
    label.and_then(|label| Encoding::for_label(label.as_bytes())).map_or(UTF_8, Encoding::output_encoding)
}

pub(crate) fn unix_lines(text: &str) -> String {
    // DOS programs end a file with Ctrl-Z.
    text.trim_end_matches('\u{1a}').replace("\r\n", "\n").replace('\r', "\n")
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
        let wide = |text: &str, unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect();
        let forms = |text: String| {
            let marked = format!("\u{feff}{text}");
            [wide(&marked, u16::to_le_bytes), wide(&marked, u16::to_be_bytes), marked.into(), text.into()]
        };
        ends.into_iter().flat_map(forms).collect()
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
            (b"\nhunter\xfc", "line 2 is not valid UTF-8"),
            (b"\xff\xfeh\0u", "line 1 is not valid UTF-16"),
            (b"h\0u\0", "UTF-16 without a byte order mark"),
            (b"\xff\xfe\0\0h\0\0\0", "UTF-32"),
            (b"hunter\0", "not a text"),
            (&[b'a'; 65_537], "longer than 64 KiB"),
        ] {
            let error = with(secret, bytes).unwrap_err();
            assert!(error.contains(cause) && !error.contains("hunter"), "{error}");
        }
    }
}
