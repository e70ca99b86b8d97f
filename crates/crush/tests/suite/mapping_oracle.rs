//! Compares mappings with `crushtool --test --show-mappings`, using random maps.
//!
//! `CAIRN_SEED=N` takes other maps. `CAIRN_RUNS=N`
//! sets the number of mappings instead of [`MAPPINGS`]. The long mode is `CAIRN_RUNS=100000000`.

use crate::crushtool::{CrushTool, has_undefined_mappings};
use crate::mappings;
use crate::random_mapping::random_job;
use cairn_core::kit::seeds;
use cairn_crush::{Placer, Scratch, binary, text};

/// Minimum number of mappings compared in one run.
const MAPPINGS: u64 = 100_000;

// Needs: ceph
#[test]
fn mappings_equal_those_of_crushtool() {
    let tool = CrushTool::find();
    let first_seed = seeds::first(1);
    let wanted = seeds::runs(MAPPINGS);
    println!("CAIRN_SEED={first_seed}");
    let (mut seed, mut compared) = (first_seed, 0);
    let mut scratch = Scratch::new();
    while compared < wanted {
        let job = random_job(seed, 2000);
        let bytes = tool.compile(&job.text).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        let map = binary::decode(&bytes).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        if has_undefined_mappings(&map) {
            seed = seed.wrapping_add(1);
            continue;
        }
        let placer = Placer::new(&map).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        let output = tool.run(&job.arguments("map.bin"));
        assert!(output.status.success(), "seed {seed}: {}", String::from_utf8_lossy(&output.stderr));
        let theirs = String::from_utf8(output.stdout).unwrap();
        let ours = mappings::report(&map, &placer, &job.options(), &mut scratch);
        if let Some(difference) = mappings::first_difference(&ours, &theirs) {
            panic!("CAIRN_SEED={seed} (ours, crushtool's): {difference:?}\n{}", job.text);
        }
        compared += theirs.lines().count() as u64;
        seed = seed.wrapping_add(1);
    }
    println!("{compared} mappings over {} maps", seed.wrapping_sub(first_seed));
}

#[test]
fn only_maps_with_a_weightless_tree_are_left_out() {
    let is_left_out = |seed| has_undefined_mappings(&text::compile(&random_job(seed, 1).text).unwrap());
    // The first one, and crushtool's mappings differ from ours there.
    assert!(is_left_out(12_631));
    assert!(!(1..1_000).any(is_left_out));
}
