//! Deliberate bugs, each of which the simulation must find. A missed one shows a gap in the simulation or its
//! checkers.

use std::panic::{AssertUnwindSafe, catch_unwind};

use cairn_paxos::Canary;

/// Seeds within which each canary must be found.
const SEEDS: u64 = 2000;

/// Where the search begins: a seed that has found the canary, since most changes leave it so.
fn first_seed(canary: Canary) -> u64 {
    match canary {
        Canary::AcceptOldBallot => 80,
        Canary::ForgetPromise => 149,
        Canary::LeaseNotWaitedOut => 53,
        Canary::ReadWithoutLease => 47,
        Canary::ReadBeforeRecovery => 63,
        Canary::LeaseFromArrival => 167,
        Canary::DriftIgnored => 1168,
        Canary::LowestBallotWins => 520,
        Canary::ApplyTwice => 105,
        Canary::PromiseSpeaksForDecided => 46,
        _ => 1,
    }
}

#[test]
fn the_simulation_finds_every_canary() {
    // A canary may also trigger an assertion in the core. That counts as found, and its panic message is
    // suppressed.
    std::panic::set_hook(Box::new(|_| {}));
    let mut missed = Vec::new();
    // These two need a story of their own, in `slow` and `scenarios`.
    let scripted = [Canary::NoBackoff, Canary::LeadPastNewerDecision];
    for &canary in Canary::ALL.iter().filter(|canary| !scripted.contains(canary)) {
        let first = first_seed(canary);
        let found = (first..=SEEDS).chain(1..first).find_map(|seed| {
            let run = catch_unwind(AssertUnwindSafe(|| crate::plan::run(seed, Some(canary), false).failure));
            run.unwrap_or_else(|_| Some("an assertion of the core".into())).map(|what| (seed, what))
        });
        match found {
            Some((seed, what)) => {
                let what: String = what.chars().take(140).collect();
                eprintln!("{canary:?}: seed {seed}: {what}");
            }
            None => missed.push(canary),
        }
    }
    drop(std::panic::take_hook());
    assert!(missed.is_empty(), "not found within {SEEDS} seeds: {missed:?}");
}
