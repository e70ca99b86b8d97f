//! What a Ceph client sends up to its messages for a monitor. Body: `crates/ceph/src/fuzzing.rs`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| cairn_ceph::fuzzing::connection(bytes));
