//! A ring of shared memory whose peer scribbles. Body: `crates/net/src/carrier/memory/fuzzing.rs`.
#![no_main]

/// The ring is private to its crate.
#[path = "../../crates/net/src/carrier/memory"]
#[allow(dead_code)]
mod memory {
    mod fuzzing;
    mod ring;

    pub fn run(input: &[u8]) {
        fuzzing::shared_ring(input);
    }
}

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| memory::run(bytes));
