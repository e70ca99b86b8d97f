//! Seeded simulation of one placement group. The core runs as in a daemon, under crashes, power loss, pauses,
//! network partitions and replaced disks. All random numbers come from one seed.

mod authority;
mod checker;
mod scenarios;
mod store;
mod world;

use cairn_core::kit::Rng;
use cairn_core::kit::seeds;
use cairn_pg::{Canary, Config};
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use world::{MS, Setup, Violation, World, sim_config};

struct Report {
    digest: Option<u64>,
    events: u64,
    operations: usize,
    virtual_us: u64,
    faults: BTreeMap<&'static str, u64>,
}

/// Runs one seed with random faults.
fn run(seed: u64, canary: Option<Canary>) -> Result<Report, Violation> {
    run_from(seed, canary, None)
}

/// Runs one seed, with a digest of its log that begins with a number.
fn run_from(seed: u64, canary: Option<Canary>, digest: Option<u64>) -> Result<Report, Violation> {
    Canary::set(canary);
    let mut rng = Rng::new(seed ^ 0x5e7u64);
    let size = if rng.one_in(5) { 2 } else { 3 };
    let setup = Setup {
        osds: rng.between(3, 5) as usize,
        size,
        min_size: if size == 2 { 1 } else { 2 },
        objects: rng.between(2, 7) as usize,
        clients: rng.between(2, 4) as usize,
        // Shorter and longer than the detection of a partition.
        config: Config { lease_ms: if rng.one_in(2) { 150 } else { 900 }, ..sim_config() },
    };
    // A log is taken over entry by entry, a few entries at once, or as a whole.
    let step_bytes = [1, 2_000, 1 << 20][rng.below(3) as usize];
    let setup = Setup { config: Config { step_bytes, ..setup.config }, ..setup };
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        let mut world = World::new(seed, setup);
        world.spoils = true;
        world.digest = digest;
        world.start_clients();
        world.start_faults();
        if seed % 4 == 2 {
            fill_disks(&mut world, &mut rng, 8_000 * MS);
        }
        world.run_until(8_000 * MS);
        world.settle()?;
        world.scrub_damage()?;
        world.check_copies()?;
        Ok(Report {
            digest: world.digest,
            events: world.events,
            operations: world.history.iter().map(Vec::len).sum(),
            virtual_us: world.now,
            faults: world.faults,
        })
    }));
    outcome.unwrap_or(Err(Violation::Panicked))
}

/// Runs while disks are full for a time, each third on average.
fn fill_disks(world: &mut World, rng: &mut Rng, until: u64) {
    let osds: Vec<_> = world.nodes.keys().copied().collect();
    for at in (0..until).step_by(250 * MS as usize) {
        world.run_until(at);
        let osd = *rng.choose(&osds).expect("an OSD");
        world.set_full(osd, rng.one_in(3));
    }
    osds.into_iter().for_each(|osd| world.set_full(osd, false));
}

#[test]
fn many_seeds() {
    let first = seeds::first(0);
    let count = seeds::runs(150);
    let (mut events, mut operations, mut virtual_us) = (0, 0, 0);
    let mut faults: BTreeMap<&str, u64> = BTreeMap::new();
    let mut failed = Vec::new();
    for seed in first..first + count {
        match run(seed, None) {
            Ok(report) => {
                events += report.events;
                operations += report.operations;
                virtual_us += report.virtual_us;
                for (fault, times) in report.faults {
                    *faults.entry(fault).or_default() += times;
                }
            }
            Err(violation) => {
                eprintln!("seed {seed}: {violation:?}");
                failed.push(seed);
            }
        }
    }
    eprintln!(
        "{count} seeds: {events} events, {operations} operations, {} virtual seconds, faults {faults:?}",
        virtual_us / 1_000_000
    );
    assert!(
        failed.is_empty(),
        "{} of {count} seeds failed, first {:?}",
        failed.len(),
        &failed[..failed.len().min(10)]
    );
}

/// In this seed, the primary's disk is replaced before the backfilled replica hears that its activation has ended.
#[test]
fn an_activated_replica_vouches_for_the_intervals_before_it() {
    assert_eq!(run(5_789, None).err(), None);
}

#[test]
fn the_same_seed_gives_the_same_log() {
    for seed in 0..10 {
        let digest = || run_from(seed, None, Some(0xcbf2_9ce4_8422_2325)).map(|r| (r.digest, r.events));
        assert_eq!(digest(), digest(), "seed {seed}");
    }
}

/// Deliberate bugs, each with a seed that has found it, and the number of seeds of which one must.
const CANARIES: [(Canary, u64, u64); 22] = [
    (Canary::ForgetUpThru, 12, 2_000),
    (Canary::AckWithOneReplicaNotDurable, 12, 2_000),
    (Canary::ReadWithoutLease, 864, 2_000),
    (Canary::SkipDivergentRollback, 4, 2_000),
    (Canary::ApplyResendTwice, 0, 2_000),
    (Canary::ForgetTrimmedRequests, 502, 2_000),
    (Canary::ForgetMissingObject, 0, 2_000),
    (Canary::TrimLogTooFar, 40, 2_000),
    (Canary::AckBeforePersist, 917, 2_000),
    (Canary::ActivateWithoutUpThru, 23, 2_000),
    (Canary::IgnorePriorLease, 209, 2_000),
    (Canary::ForgetRedoneRequests, 333, 2_000),
    (Canary::ForgetWaitingResends, 1_573, 2_000),
    (Canary::KeepOldPieces, 2_454, 4_000),
    (Canary::ReadBeforeDurable, 8, 2_000),
    (Canary::LeaveDamagedCopies, 0, 100),
    (Canary::GiveUpReadableParts, 0, 100),
    (Canary::LeaveClonesOut, 1, 2_000),
    (Canary::KeepDeletedMissing, 47, 2_000),
    (Canary::TrustBases, 32, 2_000),
    (Canary::PatchLastChangeOnly, 9, 2_000),
    (Canary::ReplicaReadsUncommitted, 3_505, 8_000),
];

/// Every deliberate bug is found. This shows that the simulation can fail.
#[test]
fn every_canary_is_found() {
    // A panic on a violated invariant is one way to find a bug; its message is not needed.
    std::panic::set_hook(Box::new(|_| {}));
    let mut missed = Vec::new();
    for (canary, first, seeds) in CANARIES {
        // A change of the group or of the simulation may leave the bug to another seed.
        match (first..seeds)
            .chain(0..first)
            .find_map(|seed| run(seed, Some(canary)).err().map(|violation| (seed, violation)))
        {
            Some((seed, violation)) => {
                eprintln!("{canary:?}: seed {seed}, {violation:?}");
                assert!(run(seed, None).is_ok(), "seed {seed} fails without the canary too");
            }
            None => missed.push(canary),
        }
    }
    drop(std::panic::take_hook());
    assert!(missed.is_empty(), "not found: {missed:?}");
}
