//! Coded sectors, and messages about shards. Body: `bodies/shards.rs`.
#![no_main]

#[path = "../bodies/shards.rs"]
mod shards;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let _ = shards::decode(bytes);
});
