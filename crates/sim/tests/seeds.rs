//! Seeds that must pass, and a check that a seed always gives the same run.

use sim::run::{Options, plan_of, run, run_plan, run_story};
use sim::shape::{Profile, Shape};
use std::cell::RefCell;
use std::ops::RangeInclusive;
use std::rc::Rc;

const LIGHT: Options = Options { profile: Profile::Light, canary: None };

fn log_of(seed: u64) -> (String, u64) {
    let log: Rc<RefCell<String>> = Rc::default();
    let kept = log.clone();
    let listener = Box::new(move |line: &str| {
        let mut log = kept.borrow_mut();
        log.push_str(line);
        log.push('\n');
    });
    let outcome = run_plan(seed, LIGHT, plan_of(seed, LIGHT), Some(listener));
    (log.take(), outcome.figures.digest)
}

#[test]
fn the_same_seed_gives_the_same_log_to_the_byte() {
    let (first, second) = (log_of(8), log_of(8));
    assert!(first.0.lines().count() > 10_000, "something has to happen");
    assert!(first == second);
    assert_ne!(log_of(9).1, first.1);
    // A listener does not change the run.
    assert_eq!(run(8, LIGHT).figures.digest, first.1);
}

/// Runs seeds until one fails.
fn hold(seeds: RangeInclusive<u64>, profile: Profile) {
    let (mut operations, mut faults) = (0, 0);
    for seed in seeds.clone() {
        let outcome = run(seed, Options { profile, canary: None });
        if let Some(failure) = outcome.failure {
            panic!("cargo run --profile long -p sim -- --profile {profile} --seed {seed}: {failure}");
        }
        operations += outcome.figures.operations;
        faults += outcome.figures.faults.values().sum::<u64>();
    }
    let count = seeds.end() - seeds.start() + 1;
    if count < 5 {
        return;
    }
    assert!(
        operations > 100 * count,
        "{operations} operations in {count} seeds are too few to tell anything"
    );
    if profile == Profile::Partial {
        return assert_eq!(faults, count, "each seed has one lasting fault");
    }
    assert!(faults > count, "{faults} faults in {count} seeds are too few to tell anything");
}

/// The first half of a range, or all of it for `./test --long`.
pub fn selected(seeds: RangeInclusive<u64>) -> RangeInclusive<u64> {
    match cairn_core::kit::seeds::number("CAIRN_RUNS") {
        Some(_) => seeds,
        None => *seeds.start()..=seeds.start().midpoint(*seeds.end()),
    }
}

/// The seeds of a test. `CAIRN_RUNS=N` stretches all ranges N-fold, so that they still do not overlap. With
/// `CAIRN_SEED=K` only the K-th of these N parts runs.
fn stretched(seeds: RangeInclusive<u64>) -> RangeInclusive<u64> {
    let number = cairn_core::kit::seeds::number;
    let Some(times) = number("CAIRN_RUNS") else { return selected(seeds) };
    let (before, count) = ((seeds.start() - 1) * times, seeds.end() - seeds.start() + 1);
    let Some(part) = number("CAIRN_SEED") else { return before + 1..=before + count * times };
    assert!((1..=times).contains(&part), "there is no part {part} of {times}");
    before + count * (part - 1) + 1..=before + count * part
}

/// Tests for ranges of seeds, which run in parallel.
macro_rules! ranges {
    ($($name:ident: $profile:ident, $seeds:expr;)*) => {
        $(
            #[test]
            fn $name() {
                hold(stretched($seeds), Profile::$profile);
            }
        )*
    };
}

ranges! {
    light_seeds_hold: Light, 1..=20;
    seeds_of_monitors_hold: Monitors, 1..=30;
    image_seeds_hold: Images, 1..=10;
    growth_seeds_hold: Growth, 1..=20;
    coded_seeds_hold: Coded, 1..=10;
    mixed_seeds_hold: Mixed, 1..=4;
    full_seeds_hold: Full, 1..=10;
    ageing_seeds_hold: Ageing, 1..=8;
    ageing_seeds_with_a_growing_index_hold: Ageing, 96..=103;
    first_heavy_seeds_hold: Heavy, 1..=25;
    second_heavy_seeds_hold: Heavy, 26..=50;
}

/// A whole seed takes many minutes, so `./test` runs a shorter one with fewer PGs.
#[test]
fn wide_seeds_hold() {
    if cairn_core::kit::seeds::number("CAIRN_RUNS").is_some() {
        return hold(stretched(1..=1), Profile::Wide);
    }
    let shape = Shape { pg_num: 128, busy_ms: 7_000, ..Shape::draw(1, Profile::Wide) };
    let plan = sim::plan::draw(1, Profile::Wide, &shape);
    let outcome = run_story(1, shape, plan, None, None);
    assert_eq!(outcome.failure.map(|failure| failure.to_string()), None);
    assert!(outcome.figures.operations > 100);
}

/// Tests for seeds that once revealed a bug.
macro_rules! once_failed {
    ($($name:ident: $profile:ident, $seeds:expr;)*) => {
        $(
            #[test]
            fn $name() {
                $seeds.into_iter().for_each(|seed| hold(seed..=seed, Profile::$profile));
            }
        )*
    };
}

once_failed! {
    light_seeds_that_once_failed_hold: Light, [920_006_133, 1_900_005_191];
    heavy_seeds_that_once_failed_hold: Heavy, [11, 33, 100, 162, 391, 487, 100_261, 1_736_192_727];
    the_seed_of_a_late_copy_of_a_rejected_request_holds: Heavy, [1_746_192_948];
    ageing_seeds_that_once_failed_hold: Ageing, [7, 16, 22, 33, 38, 39, 94, 111];
    the_seed_of_an_inactive_pg_on_full_osds_holds: Ageing, [1_409_951_907];
    the_seed_of_a_dead_session_with_many_requests_holds: Ageing, [1_411_951_801];
    the_seed_of_an_inactive_pg_with_a_hoarded_index_holds: Ageing, [1_659_218_421];
    growth_seeds_that_once_failed_hold: Growth, [142, 926, 7_401_170, 7_402_388, 7_402_863, 7_403_132];
    coded_growth_seeds_that_once_failed_hold: Growth, [1_830_000_135, 1_830_000_137];
    the_seed_of_a_write_that_a_store_still_lacks_holds: Growth, [1_750_195_681];
    partial_seeds_that_once_failed_hold: Partial, [770_034, 800_914, 802_041, 802_432, 720_005_014, 730_009_200];
    seeds_of_lossy_leaders_that_once_failed_hold: Partial, [1_546_744_306, 1_546_745_304, 1_810_002_411];
    seeds_of_late_witnesses_that_once_failed_hold: Partial, [1_810_003_642, 1_810_004_732];
    wide_partial_seeds_that_once_failed_hold: PartialWide, [1_547_744_437];
    full_seeds_that_once_failed_hold: Full, [1_920_000_003, 1_940_000_479];
    seeds_of_vms_in_a_dark_room_that_once_failed_hold: Rooms, [1_000_010_990, 1_000_030_539];
    seeds_of_a_returning_witness_that_once_failed_hold: Rooms, [1_000_050_179, 1_000_070_617];
    narrow_seeds_that_once_failed_hold: Narrow, [2];
    image_seeds_that_once_failed_hold: Images, [7, 35, 97, 100, 307, 553_012_764];
    seeds_of_monitors_that_once_failed_hold: Monitors, [329, 563];
}

#[test]
fn ageing_seeds_hold_when_maps_crowd_the_index() {
    let failure = |seed| {
        let mut shape = Shape::draw(seed, Profile::Ageing);
        shape.ageing.as_mut().unwrap().has_dense_maps = true;
        let plan = plan_of(seed, Options { profile: Profile::Ageing, canary: None });
        run_story(seed, shape, plan, None, None).failure.map(|failure| format!("seed {seed}: {failure}"))
    };
    assert_eq!(selected(1..=8).chain([16, 39]).filter_map(failure).collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn clusters_serve_during_partial_faults() {
    hold(1..=40, Profile::Partial);
}

#[test]
fn two_rooms_serve_while_one_is_lost() {
    hold(1..=16, Profile::Rooms);
}

#[test]
fn first_seeds_on_hard_disks_hold() {
    hold(1..=20, Profile::HardDisks);
}

#[test]
fn a_growing_cluster_serves_during_a_partial_fault() {
    hold(1..=2, Profile::PartialWide);
}

#[test]
fn the_fast_path_changes_nothing() {
    let mut fast_writes = 0;
    for seed in 1..=4 {
        let (outcome, writes) = sim::run::compare_paths(seed, LIGHT);
        assert_eq!(outcome.failure.map(|failure| failure.to_string()), None, "seed {seed}");
        fast_writes += writes;
    }
    assert!(fast_writes > 50, "{fast_writes} writes took it");
}
