//! What an iSCSI initiator sends. Body: `crates/iscsi/src/fuzzing.rs`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    cairn_iscsi::fuzzing::initiator(bytes);
});
