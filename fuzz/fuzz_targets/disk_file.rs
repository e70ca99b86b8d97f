//! The unpacking of imported files. Body: `crates/files/src/fuzzing.rs`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| cairn_files::fuzzing::disk_file(bytes));
