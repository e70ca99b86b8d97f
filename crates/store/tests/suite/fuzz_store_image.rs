//! Runs the body of the fuzz target `store_image` for a limited number of inputs in every test run. `fuzz/`
//! has the long runs.

#[path = "../../../../fuzz/bodies/store_image.rs"]
mod store_image;

use cairn_core::kit::seeds;
use cairn_store::device::sim::SplitMix64;

/// Number of inputs in one run. `CAIRN_RUNS` sets another number, and `CAIRN_SEED` the first
/// input.
const IMAGES: u64 = 400;

/// Half of the inputs only have damage that checksums detect. The others also have forged superblocks and
/// records. Forged index entries are left to the long runs, because each needs a commit of the index.
#[test]
fn a_damaged_image_is_an_error_or_a_state_of_its_history() {
    let first = seeds::first(0);
    let mut failed = Vec::new();
    for seed in first..first + seeds::runs(IMAGES) {
        let mut rng = SplitMix64::new(seed);
        let most = if rng.one_in(4) { 12 } else { 2 };
        let steps = 1 + rng.below(most);
        let mut input: Vec<u8> = (0..8 * steps).map(|_| rng.next_u64() as u8).collect();
        let kinds = if seed.is_multiple_of(2) { 8 } else { 12 };
        input.iter_mut().step_by(8).for_each(|kind| *kind %= kinds);
        if std::panic::catch_unwind(|| store_image::torture(&input)).is_err() {
            eprintln!("input {seed}: {input:02x?}");
            failed.push(seed);
        }
    }
    assert!(failed.is_empty(), "{failed:?}");
}

/// Lost writes of a page of the index and of its checksum leave an old page that looks valid. The index
/// library panics on it.
#[test]
fn a_panic_of_the_index_library_on_an_old_page_stays_inside_the_store() {
    let lost_writes: [u64; 6] = [
        0x060c_1235_1dd7_7ec4,
        0x032a_bd9d_b4fb_24ac,
        0x057e_045d_88a3_b4d7,
        0x0665_577b_7d76_15b6,
        0x0251_334f_c658_d9af,
        0x01d1_de0e_bd40_43f2,
    ];
    let mut input = lost_writes.map(u64::to_be_bytes).concat();
    store_image::torture(&input);
    let forged_entry: u64 = 0x0b55_0094_ca3b_85ba;
    input.extend(forged_entry.to_be_bytes());
    store_image::torture(&input);
}
