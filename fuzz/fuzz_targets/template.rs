//! The archive of a container. Body: `crates/files/src/fuzzing.rs`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| cairn_files::fuzzing::template(bytes));
