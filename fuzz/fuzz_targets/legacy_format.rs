//! The decoders of the formats of release 8da68bb. Body: `crates/migrate/src/reader/fuzzing.rs`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| cairn_migrate::reader::fuzzing::decode(bytes));
