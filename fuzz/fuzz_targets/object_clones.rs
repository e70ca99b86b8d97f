//! Keys of the clone index, and the bases of a delta. Body: `bodies/object_clones.rs`.
#![no_main]

#[path = "../bodies/object_clones.rs"]
mod object_clones;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| object_clones::decode(bytes));
