//! Random clusters under random faults. A failure prints its seed.

use crate::plan::run;
use cairn_core::kit::seeds;

/// Seeds per test run. Each covers about 6 s of virtual time with faults and takes a few milliseconds.
const SEEDS: u64 = 500;

/// Seeds that once found a bug. A change to the plan changes what a seed does, so they may no longer
/// reproduce it. Each bug therefore has its own scenario as well.
const FOUND_BUGS: [u64; 1] = [132_873];

#[test]
fn random_faults_break_nothing() {
    let (first, count) = (seeds::first(1), seeds::runs(SEEDS));
    let (mut steps, mut slots, mut reads, mut virtual_us) = (0, 0, 0, 0);
    let regressions: &[u64] = if seeds::is_replay() { &[] } else { &FOUND_BUGS };
    for seed in (first..first + count).chain(regressions.iter().copied()) {
        let world = run(seed, None, seeds::is_traced());
        if let Some(trace) = &world.trace {
            eprintln!("{}", trace.join("\n"));
        }
        if let Some(failure) = &world.failure {
            panic!("seed {seed}: {failure}\nsee it with CAIRN_SEED={seed} CAIRN_TRACE=1");
        }
        steps += world.steps;
        slots += world.check.last().0;
        reads += world.check.reads;
        virtual_us += world.now_us;
    }
    eprintln!(
        "{count} seeds, {:.1} virtual hours, {steps} events, {slots} slots decided, {reads} reads checked",
        virtual_us as f64 / 3.6e9
    );
    assert!(slots > 10 * count && reads > 100 * count, "the simulation hardly did anything");
}

#[test]
fn the_same_seed_gives_the_same_log() {
    for seed in 1..=20 {
        let (first, second) = (run(seed, None, true), run(seed, None, true));
        assert_eq!(first.digest, second.digest, "seed {seed}");
        assert_eq!(first.trace, second.trace, "seed {seed}");
    }
}
