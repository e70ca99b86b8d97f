//! Failovers of one target among three gateways, while two initiators race.
//!
//! The monitors' service and each owner's core are the real ones. Gateways die, pause, and lose the monitors. The OSDs
//! are a model: each object learns of a fence late, unless a client with a newer map has been there.

mod cluster;
mod races;

use cairn_core::kit::seeds;
use cairn_iscsi::Canary;
use cluster::World;
use races::{Race, Races};

/// Returns the numbers of owners and of decided races.
fn run(seed: u64, race: Race) -> Result<(u64, u64), String> {
    let (mut world, mut races) = (World::new(seed), Races::new(seed, race));
    world.run(&mut races).map_err(|why| format!("seed {seed} at {}: {why}", world.now()))?;
    Ok((world.owners, races.decided))
}

fn holds(race: Race) {
    let (mut owners, mut decided, range) = (0, 0, seeds::range(1..101));
    for seed in range.clone() {
        let counts = run(seed, race).unwrap_or_else(|why| panic!("{why}; replay it with CAIRN_SEED={seed}"));
        (owners, decided) = (owners + counts.0, decided + counts.1);
    }
    let runs = range.end - range.start;
    println!("{runs} seeds, {owners} owners, {decided} races");
    assert!(seeds::is_replay() || owners >= 3 * runs && decided >= 20 * runs);
}

#[test]
fn exactly_one_compare_and_write_wins() {
    holds(Race::CompareAndWrite);
}

#[test]
fn exactly_one_preemption_wins_and_the_loser_writes_no_more() {
    holds(Race::Preempt);
}

#[test]
fn canaries_are_found() {
    let find = |name: &str, race| {
        let found = (1..500).find_map(|seed| run(seed, race).err());
        println!("{name}: {}", found.unwrap_or_else(|| panic!("{name} is not found")));
    };
    for canary in Canary::ALL {
        Canary::set(Some(*canary));
        let race = if *canary == Canary::CompareWithoutLock { Race::CompareAndWrite } else { Race::Preempt };
        find(&format!("{canary:?}"), race);
    }
    Canary::set(None);
    cairn_mon::Canary::set(Some(cairn_mon::Canary::IscsiOwnerNotFenced));
    find("IscsiOwnerNotFenced", Race::CompareAndWrite);
    cairn_mon::Canary::set(None);
}
