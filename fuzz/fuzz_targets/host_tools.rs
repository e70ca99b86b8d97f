//! The output of nft, iptables and QEMU. Body: `crates/vm/src/fuzzing.rs`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    cairn_vm::fuzzing::host_tools(bytes);
    cairn_machine::network::fuzzing::host_tools(bytes);
});
