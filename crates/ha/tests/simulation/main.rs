//! The manager, agents and guards together, under faults. See docs/internals/ha.md.

mod clock;
mod disks;
mod faults;
mod hosts;
mod machine;
mod monitors;
mod moves;
mod plan;
mod processes;
mod promises;
mod storage;
mod stories;
mod world;

use cairn_core::kit::seeds;
use cairn_ha::Canary;
use plan::{Outcome, Profile};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

/// Seeds within which each canary must be found.
const CANARY_SEEDS: u64 = 1_000;

/// Runs seeds on all processors and sums up.
fn run_seeds(profile: Profile, seeds: u64) {
    let threads = std::thread::available_parallelism().map_or(1, |count| count.get() as u64);
    let (started, first) = (Instant::now(), seeds::first(1));
    let run = |thread: u64| {
        let mut sum = [0; 3];
        for seed in (first + thread..first + seeds).step_by(threads as usize) {
            let Outcome { failure, faults, writes, moves } = plan::run(seed, profile, false);
            if let Some(what) = failure {
                panic!("seed {seed}: {what}\nreplay with CAIRN_SEED={seed} CAIRN_TRACE=1 and --no-capture");
            }
            sum = [sum[0] + faults, sum[1] + writes, sum[2] + moves];
        }
        sum
    };
    let sums: Vec<[u64; 3]> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..threads).map(|thread| scope.spawn(move || run(thread))).collect();
        threads.into_iter().map(|thread| thread.join().expect("no failure")).collect()
    });
    let [faults, writes, moves] = [0, 1, 2].map(|at| sums.iter().map(|sum| sum[at]).sum::<u64>());
    println!(
        "{profile:?}: {seeds} seeds from {first} on, {faults} faults, {writes} writes, {moves} moves in {:.1?}",
        started.elapsed()
    );
    assert!(profile == Profile::Switch || moves > seeds / 4, "guests hardly ever move");
}

fn run_or_replay(profile: Profile, seeds: u64) {
    if seeds::is_replay() {
        return assert_eq!(plan::run(seeds::first(1), profile, seeds::is_traced()).failure, None);
    }
    run_seeds(profile, seeds::runs(seeds));
}

#[test]
fn every_vm_runs_once_whatever_fails() {
    run_or_replay(Profile::Everything, 120);
}

#[test]
fn every_vm_runs_once_after_cuts_and_pauses() {
    run_or_replay(Profile::Narrow, 100);
}

/// The target of a migration is cut off until the attempt times out, which must not make all later ones time out.
#[test]
fn a_seed_that_once_failed_holds() {
    assert_eq!(plan::run(1_507_907_229, Profile::Everything, false).failure, None);
}

#[test]
fn nobody_is_restarted_because_of_a_switch() {
    run_seeds(Profile::Switch, 40);
}

#[test]
fn the_simulation_finds_every_canary() {
    std::panic::set_hook(Box::new(|_| {}));
    let mut missed = Vec::new();
    for &canary in Canary::ALL.iter().filter(|canary| {
        ![Canary::TOO_RARE, Canary::OF_HOSTS, Canary::OF_STORAGE, Canary::OF_DEAF_GUESTS]
            .concat()
            .contains(canary)
    }) {
        Canary::set(Some(canary));
        let found = (1..=CANARY_SEEDS).find_map(|seed| {
            let run = catch_unwind(AssertUnwindSafe(|| plan::run(seed, Profile::Narrow, false).failure));
            run.unwrap_or_else(|_| Some("an assertion".into())).map(|what| (seed, what))
        });
        Canary::set(None);
        match found {
            Some((seed, what)) => {
                let what: String = what.chars().take(120).collect();
                println!("{canary:?}: seed {seed}: {what}");
            }
            None => missed.push(canary),
        }
    }
    drop(std::panic::take_hook());
    assert!(missed.is_empty(), "not found within {CANARY_SEEDS} seeds: {missed:?}");
}

#[test]
fn a_vm_runs_elsewhere_within_seconds() {
    let seeds = seeds::runs(300);
    for leads in [false, true] {
        let mut times: Vec<Duration> = (1..=seeds).map(|seed| plan::failover(seed, leads)).collect();
        times.sort();
        let at = |percent: usize| times[(times.len() - 1) * percent / 100];
        let (p50, p99, max) = (at(50), at(99), at(100));
        println!("leader lost too: {leads}: p50 {p50:.1?}, p99 {p99:.1?}, max {max:.1?}");
        assert!(p50 < Duration::from_secs(6) && p99 < Duration::from_secs(8), "{p50:?}, {p99:?}");
    }
}
