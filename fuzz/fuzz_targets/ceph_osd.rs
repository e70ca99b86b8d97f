//! A Ceph client's messages to an OSD. Body: `bodies/ceph_osd.rs`.
#![no_main]

#[path = "../bodies/ceph_osd.rs"]
mod ceph_osd;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    ceph_osd::talk(bytes);
});
