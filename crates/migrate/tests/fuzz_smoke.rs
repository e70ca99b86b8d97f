//! Short run of the fuzz target's body over mutants of its seeds. `fuzz/` has the long runs.

use std::path::Path;

/// Bytes at the start of each seed that are changed and cut off one by one.
const PLACES: usize = 1200;

#[test]
fn no_mutant_of_a_seed_makes_a_decoder_panic() {
    let seeds = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/seeds/legacy_format");
    let mut count = 0;
    for entry in std::fs::read_dir(seeds).unwrap() {
        let seed = std::fs::read(entry.unwrap().path()).unwrap();
        for at in 0..seed.len().min(PLACES) {
            cairn_migrate::reader::fuzzing::decode(&seed[..at]);
            for (byte, len) in [(0, 1), (seed[at] ^ 1, 1), (0xff, 1), (0xff, 8)] {
                let mut mutant = seed.clone();
                mutant[at..seed.len().min(at + len)].fill(byte);
                cairn_migrate::reader::fuzzing::decode(&mutant);
            }
        }
        count += 1;
    }
    assert!(count > 5, "only {count} seeds were found");
}
