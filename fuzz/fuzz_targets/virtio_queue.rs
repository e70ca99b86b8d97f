//! The memory of a guest with a queue of disk requests. Body: `crates/vhost/src/fuzzing.rs`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    cairn_vhost::fuzzing::virtio_queue(bytes);
});
