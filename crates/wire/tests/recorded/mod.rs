//! Compares encodings with recorded bytes in the folder `tests/golden` of the crate that includes this file.
//!
//! An encoding may change only together with its version. `CAIRN_GOLDEN=write` records missing encodings. It
//! never overwrites one, because released code may use it.

use cairn_core::kit::{Schema, golden};
use cairn_wire::Message;
use cairn_wire::registry::{KindEntry, KindVisitor};
use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::{Path, PathBuf};

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden")
}

/// Formats 16 bytes per line, so that a change gives a small diff.
fn hex(bytes: &[u8]) -> String {
    let mut text = String::new();
    for line in bytes.chunks(16) {
        let line: Vec<_> = line.iter().map(|b| format!("{b:02x}")).collect();
        writeln!(text, "{}", line.join(" ")).unwrap();
    }
    text
}

fn unhex(text: &str) -> Vec<u8> {
    text.split_whitespace().map(|b| u8::from_str_radix(b, 16).unwrap()).collect()
}

pub fn compare(name: &str, bytes: &[u8]) {
    golden(&folder().join(format!("{name}.hex")), &hex(bytes));
}

/// Checks that every kind of message encodes as recorded.
pub fn compare_kinds(kinds: &[KindEntry]) {
    for entry in kinds {
        let bytes = (entry.sample)();
        assert_eq!(bytes[..2], [entry.version, entry.oldest_reader], "{}", entry.name);
        compare(&format!("message-{:05}-{}.v{}", entry.kind.0, entry.name, entry.version), &bytes);
    }
}

/// Checks that all recorded encodings remain readable, unless support was dropped on purpose and the file
/// deleted with it.
pub fn read_kinds(kinds: &[KindEntry]) {
    let mut read = BTreeSet::new();
    for file in std::fs::read_dir(folder()).unwrap() {
        let path = file.unwrap().path();
        let stem = path.file_stem().unwrap().to_str().unwrap();
        let Some(number) = stem.strip_prefix("message-").and_then(|s| s.get(..5)) else { continue };
        let number: u16 = number.parse().unwrap();
        let entry = kinds.iter().find(|e| e.kind.0 == number).unwrap_or_else(|| {
            panic!("{stem} is recorded but kind {number} is not in the registry; numbers are never dropped")
        });
        let bytes = unhex(&std::fs::read_to_string(&path).unwrap());
        (entry.round_trip)(&bytes).unwrap_or_else(|error| panic!("{stem}: {error}"));
        read.insert(number);
    }
    assert_eq!(read.len(), kinds.len(), "every kind has a recorded form");
}

/// Adds kinds of messages to a schema.
pub struct Layouts<'a>(&'a mut Schema);

impl KindVisitor for Layouts<'_> {
    fn visit<M: Message>(&mut self, name: &str) {
        self.0.add::<M>(&format!(
            "{} {name}, version {}, oldest reader {}",
            M::KIND.0,
            M::VERSION,
            M::OLDEST_READER
        ));
    }
}

/// Checks that every field and variant of every kind is as recorded, at each level.
pub fn compare_layouts(visit: fn(&mut Layouts<'_>)) {
    Schema::compare(&folder(), "messages", |schema| visit(&mut Layouts(schema)));
}
