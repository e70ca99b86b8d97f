//! An answer of a guest agent. Body: `crates/vm/src/fuzzing.rs`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| cairn_vm::fuzzing::guest_agent(bytes));
