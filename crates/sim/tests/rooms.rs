//! Two rooms of two machines, and a witness.

use sim::canary::Canary;
use sim::network::HostId;
use sim::plan::{Planned, Step};
use sim::rng::Rng;
use sim::run::run_story;
use sim::shape::{Host, Profile, Shape};
use sim::timeline::Instant;

const CUT_AT_MS: u64 = 4_000;
const REPAIR_AT_MS: u64 = 20_000;

/// Cuts the four paths between the rooms, and repairs them one by one. Returns whether that took an OSD down.
fn repair_takes_an_osd_down(seed: u64, canary: Option<Canary>) -> bool {
    let host = |n: u16| Host {
        id: HostId(n),
        rack: n / 2,
        mon: true,
        osds: Vec::from_iter((n < 4).then_some(cairn_types::OsdId(n.into()))),
    };
    let shape = Shape {
        hosts: (0..5).map(host).collect(),
        mons: 5,
        osds: 4,
        size: 4,
        min_size: 2,
        pg_num: 4,
        clients: 1,
        readers: 0,
        mgr: true,
        scrubs: false,
        busy_ms: REPAIR_AT_MS + 25_000,
        ..Shape::draw(seed, Profile::Narrow)
    };
    let mut rng = Rng::fork(seed, "repair");
    let plan = [(0, 2), (0, 3), (1, 2), (1, 3)].map(|(one, other)| {
        let for_ms = REPAIR_AT_MS - CUT_AT_MS + rng.below(8_000);
        let step = Step::Cut { from: vec![HostId(one)], to: vec![HostId(other)], both_ways: true, for_ms };
        Planned { at: Instant(CUT_AT_MS * 1_000), step }
    });
    let outcome = run_story(seed, shape, plan.into(), canary, None);
    assert_eq!(outcome.failure, None, "seed {seed}");
    let downs = || outcome.figures.moves.iter().filter(|(.., is_up)| !is_up).map(|(at, ..)| at.0 / 1_000);
    assert!(downs().any(|at_ms| at_ms < REPAIR_AT_MS), "seed {seed}: no room has yielded");
    downs().any(|at_ms| at_ms >= REPAIR_AT_MS)
}

#[test]
fn a_link_that_is_repaired_path_by_path_takes_nobody_down() {
    let canary = Canary::Placement(cairn_mon::Canary::RepairDownsServing);
    assert!((1..=20).any(|seed| repair_takes_an_osd_down(seed, Some(canary))));
    for seed in crate::seeds::selected(1..=12) {
        assert!(!repair_takes_an_osd_down(seed, None), "seed {seed}");
    }
}
