//! The memory of a guest with a queue of disk requests. Body: `crates/gateway/src/vhost/fuzzing.rs`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    cairn_gateway::vhost::fuzzing::virtio_queue(bytes);
});
