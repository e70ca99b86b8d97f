//! Runs of hostile messages.

use super::seeds;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Damaged messages in a run of the tests.
const INPUTS: u64 = 20_000;

/// Runs `storm` with successive seeds until enough messages were damaged. `storm` returns the number it damaged.
///
/// # Panics
/// If any storm panics. The message lists each distinct panic with its first seed.
pub fn storms(mut storm: impl FnMut(u64) -> u64) {
    let wanted = seeds::runs(INPUTS);
    let (mut inputs, mut panics) = (0, BTreeMap::<String, u64>::new());
    // Long runs report their progress.
    let (report_every, mut reports) = (wanted.max(1_000_000) / 50, 0);
    for (count, seed) in (1..).zip(seeds::first(0)..) {
        match catch_unwind(AssertUnwindSafe(|| storm(seed))) {
            Ok(changed) => inputs += changed,
            Err(panic) => {
                let words = panic.downcast_ref::<String>().map(String::as_str);
                let words = words.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or_default();
                panics.entry(words.chars().take(200).collect()).or_insert(seed);
            }
        }
        if inputs / report_every > reports {
            reports = inputs / report_every;
            println!("{inputs} inputs with {count} seeds, {} kinds of panics: {panics:?}", panics.len());
        }
        if inputs >= wanted || panics.len() > 20 || count >= wanted {
            println!("{inputs} inputs with {count} seeds");
            break;
        }
    }
    let lines = panics.iter().map(|(words, seed)| format!("CAIRN_SEED={seed}: {words}\n"));
    assert!(panics.is_empty(), "{}", lines.collect::<String>());
}
