//! Which machines get a monitor.

use cairn_mon_api::Sites;
use std::collections::BTreeSet;

/// There are as many monitors as survive the loss of a minority: one for up to two machines, three from three on, and
/// five from five on. With an even number, no more may be lost than with the odd one below it.
fn wanted(machines: &BTreeSet<String>) -> usize {
    match machines.len() {
        0..=2 => 1,
        3..=4 => 3,
        _ => 5,
    }
}

/// Returns the machines that are to have a monitor next. All machines compute the same.
///
/// Witnesses come first, then the racks with the fewest monitors, then the names. A monitor moves in two steps: one
/// is added, and the even number makes the worst placed one retire. Nothing moves while a monitor's machine is off.
pub(super) fn next_monitors(
    machines: &BTreeSet<String>,
    monitors: &BTreeSet<String>,
    sites: &Sites,
) -> BTreeSet<String> {
    let is_witness = |name: &String| sites.witnesses.contains(name);
    let best = |have: &BTreeSet<String>| {
        let rank =
            |name: &&String| (!is_witness(name), sites.monitors_beside(name, have).unwrap_or(usize::MAX));
        machines.difference(have).min_by_key(rank).cloned()
    };
    let mut next = monitors.clone();
    for _ in monitors.len()..wanted(machines) {
        next.extend(best(&next));
    }
    let may_move = next == *monitors
        && monitors.len() >= 3
        && monitors.is_subset(machines)
        && *sites != Sites::default();
    let crowd = |name: &String| sites.monitors_beside(name, monitors);
    let worst = monitors.iter().filter(|name| may_move && !is_witness(name)).max_by_key(|name| crowd(name));
    let Some(worst) = worst else { return next };
    if monitors.len().is_multiple_of(2) {
        next.remove(worst);
    } else {
        let spreads = |name: &String| crowd(name).is_some_and(|there| Some(there + 1) < crowd(worst));
        next.extend(best(monitors).filter(|name| is_witness(name) || spreads(name)));
    }
    next
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(text: &str) -> BTreeSet<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    /// The first letter of a name is its rack, and `w` is a witness.
    fn settled(machines: &str, monitors: &str) -> String {
        let racks = names(machines)
            .into_iter()
            .filter(|name| name != "w")
            .map(|name| (name.clone(), name[..1].into()));
        let sites = Sites { racks: racks.collect(), witnesses: &names(machines) & &names("w") };
        let step = |monitors: &BTreeSet<String>| next_monitors(&names(machines), monitors, &sites);
        let last = (0..10).fold(names(monitors), |monitors, _| step(&monitors));
        assert_eq!(step(&last), last);
        Vec::from_iter(last).join(" ")
    }

    #[test]
    fn a_witness_votes_and_monitors_spread_over_racks() {
        assert_eq!(settled("a1 a2 a3 b1 b2 b3 w", "a1 a2 a3 b1 b2"), "a1 a2 b1 b2 w");
        assert_eq!(settled("a1 a2 a3 w", "a1 a2 a3"), "a1 a2 w");
        assert_eq!(settled("a1 a2 a3 a4 a5 b1 b2 c1", "a1 a2 a3 a4 a5"), "a1 a2 b1 b2 c1");
        assert_eq!(settled("a1 a2 a3 b1 b2 b3", "a1 a2 a3 b1 b2"), "a1 a2 a3 b1 b2", "nothing is better");
        assert_eq!(settled("a1 a2 b1 w", "a1 a2 a3"), "a1 a2 a3", "a3 is off");
        assert_eq!(settled("a1 w", "a1"), "a1", "two monitors would both be needed");
    }

    #[test]
    fn monitors_come_in_odd_numbers() {
        let next = |machines: &str, monitors: &str| {
            let next = next_monitors(&names(machines), &names(monitors), &Sites::default());
            Vec::from_iter(&next ^ &names(monitors)).join(" ")
        };
        assert_eq!(next("a b", "a"), "");
        assert_eq!(next("a b c", "a"), "b c");
        assert_eq!(next("a b c", "a b"), "c");
        assert_eq!(next("a b c d", "a b d"), "");
        assert_eq!(next("a b c d e f", "a b d"), "c e");
        assert_eq!(next("a b c d e f", "a b c d e"), "");
        assert_eq!(next("b c d", "a b c"), "", "one is switched off for a while");
    }
}
