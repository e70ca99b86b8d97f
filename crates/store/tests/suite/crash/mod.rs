//! Simulates power cuts at every write and flush of random workloads. Also proves that the tests detect each
//! protection that is left out.

mod engine;
mod harness;
mod journal;

use cairn_core::kit::seeds;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use cairn_store::Canary;
use engine::Store;
use harness::{Effort, Failure, Subject, torture};
use journal::{Flaw, Journal};

const EFFORT: Effort = Effort { transactions: 16, fsck_one_in: 4, again_one_in: 200, skipped_percent: 0 };
/// Enough transactions to wrap around the log. The cuts before that would take minutes, and find nothing.
const LONG: Effort = Effort { transactions: 96, skipped_percent: 90, ..EFFORT };

/// Runs workloads with one seed each, on all processors, until `wanted` crash points were opened.
fn crash_points<S: Subject>(
    subject: &S,
    wanted: u64,
    first_seed: u64,
    effort: Effort,
) -> Result<u64, Failure> {
    let (points, next_seed, stop) = (AtomicU64::new(0), AtomicU64::new(first_seed), AtomicBool::new(false));
    let work = || {
        while points.load(Ordering::Relaxed) < wanted && !stop.load(Ordering::Relaxed) {
            let seed = next_seed.fetch_add(1, Ordering::Relaxed);
            let result = torture(subject, seed, effort, &points, &|| stop.load(Ordering::Relaxed));
            if result.is_err() {
                stop.store(true, Ordering::Relaxed);
                return result;
            }
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..std::thread::available_parallelism().map_or(1, usize::from))
            .map(|_| scope.spawn(work))
            .collect();
        workers.into_iter().try_for_each(|worker| worker.join().expect("worker"))
    })?;
    Ok(points.into_inner())
}

#[test]
fn a_correct_journal_passes() {
    let points = crash_points(&Journal::new(Flaw::None), 5_000, 1, EFFORT)
        .unwrap_or_else(|failure| panic!("{failure}"));
    assert!(points >= 5_000);
}

#[test]
fn every_flaw_in_a_journal_is_found() {
    for flaw in [
        Flaw::FlushLeftOut,
        Flaw::RecordBeforeData,
        Flaw::NoChecksum,
        Flaw::EarlyAcknowledgement,
        Flaw::LyingFlush,
    ] {
        let failure = crash_points(&Journal::new(flaw), 5_000, 1, EFFORT).expect_err("caught");
        eprintln!("{flaw:?}: {failure}");
    }
}

/// Number of crash points in one run. `CAIRN_RUNS` sets another number (`./test --long` uses 10^6), and
/// `CAIRN_SEED` sets the first seed.
const CRASH_POINTS: u64 = 20_000;
/// Number of crash points within which each canary must be found.
const CANARY_POINTS: u64 = 100_000;

#[test]
fn a_power_cut_at_any_boundary_leaves_a_prefix_with_everything_acknowledged() {
    let wanted = seeds::runs(CRASH_POINTS);
    let points = crash_points(&Store::sound(), wanted, seeds::first(1), EFFORT)
        .unwrap_or_else(|failure| panic!("{failure}"));
    println!("{points} crash points");
}

#[test]
fn a_power_cut_at_any_boundary_leaves_the_same_in_an_encrypted_store() {
    let wanted = seeds::runs(CRASH_POINTS).div_ceil(2);
    let points = crash_points(&Store::encrypted(), wanted, seeds::first(1), EFFORT)
        .unwrap_or_else(|failure| panic!("{failure}"));
    println!("{points} crash points");
}

#[test]
fn every_flaw_in_a_store_is_found() {
    for canary in [
        Canary::FlushLeftOut,
        Canary::RecordBeforeData,
        Canary::EarlyAcknowledgement,
        Canary::RecordNotDurable,
        Canary::EarlyReuse,
        Canary::CheckpointBeforeData,
        Canary::EarlyTrim,
        Canary::EarlyWriteBack,
        Canary::TrustLastRecord,
    ] {
        let effort = if canary == Canary::EarlyTrim { LONG } else { EFFORT };
        let found = crash_points(&Store::broken(canary), CANARY_POINTS, 1, effort);
        let failure = found.err().unwrap_or_else(|| panic!("{canary:?} was not caught"));
        eprintln!("{canary:?}: {failure}");
    }
}
