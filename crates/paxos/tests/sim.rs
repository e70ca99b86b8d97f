//! Random clusters under random faults. A failure prints its seed. `CAIRN_PAXOS_SEED=N` runs one seed with
//! its trace, `CAIRN_PAXOS_SEEDS=N` sets the number of seeds, and `CAIRN_PAXOS_FIRST=N` sets the first one.

use crate::plan::run;

/// Seeds per test run. Each covers about 6 s of virtual time with faults and takes a few milliseconds.
const SEEDS: u64 = 500;

/// Seeds that once found a bug. A change to the plan changes what a seed does, so they may no longer
/// reproduce it. Each bug therefore has its own scenario as well.
const FOUND_BUGS: [u64; 1] = [132_873];

fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} must be a number, not {text:?}")))
}

#[test]
fn random_faults_break_nothing() {
    let one = number("CAIRN_PAXOS_SEED");
    let first = one.or(number("CAIRN_PAXOS_FIRST")).unwrap_or(1);
    let count = if one.is_some() { 1 } else { number("CAIRN_PAXOS_SEEDS").unwrap_or(SEEDS) };
    let (mut steps, mut slots, mut reads, mut virtual_us) = (0, 0, 0, 0);
    let regressions: &[u64] = if one.is_some() { &[] } else { &FOUND_BUGS };
    for seed in (first..first + count).chain(regressions.iter().copied()) {
        let world = run(seed, None, one.is_some());
        if let Some(trace) = &world.trace {
            eprintln!("{}", trace.join("\n"));
        }
        if let Some(failure) = &world.failure {
            panic!("seed {seed}: {failure}\nsee it with CAIRN_PAXOS_SEED={seed}");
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
