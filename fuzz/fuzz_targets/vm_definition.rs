//! The definition of a foreign VM. Body: `crates/files/src/vm/fuzzing.rs`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| cairn_files::fuzzing::vm_definition(bytes));
