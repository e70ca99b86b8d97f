//! Tests of the store. They are one program, because each would compile the store's generic code again.

mod ageing;
mod bad_sectors;
mod bursts;
mod clones;
mod crash;
mod device;
mod encryption;
mod failure;
mod fast_path;
mod fuzz_smoke;
mod fuzz_store_image;
mod growth;
mod histories;
mod large;
mod model;
mod sim_store;
mod threads;
