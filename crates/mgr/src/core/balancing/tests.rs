use super::*;
use crate::core::tests::{active, group, handle, mgr_map, osd_map, report, tell};
use crate::core::{Effect, Event, Mgr};
use cairn_crush::build::{ReplicaMode, SimpleRule};
use cairn_crush::layout::Layout;
use cairn_crush::{Algorithm, CrushMap, Scratch, Tunables, binary};
use cairn_mon_api::{PgCommand, PoolCommand, ScaleStep};
use cairn_types::{CrushBlob, PgId, PgReport, PgState, Pool, PoolId};

/// A mgr and three OSDs, of which one has all four PGs of a pool without replicas.
struct Rig {
    mgr: Mgr,
    map: OsdMap,
    pg_state: PgState,
    ms: u64,
    /// PGs of other pools.
    others: Vec<PgReport>,
    /// Rounds that were not run, if the driver is slow.
    held: Option<Vec<Round>>,
}

impl Rig {
    fn new() -> Rig {
        let mut crush = CrushMap::new(Tunables::default());
        let root = crush.add_bucket("default", "root", Algorithm::Straw2).unwrap();
        (0..3).for_each(|osd| crush.add_device(osd, &format!("osd.{osd}"), Weight::ONE, None, root).unwrap());
        let mode = ReplicaMode::Firstn;
        let rule = SimpleRule {
            name: "any",
            root: "default",
            failure_domain: "osd",
            class: None,
            mode,
            is_erasure: false,
        };
        crush.add_simple_rule(&rule).unwrap();
        let mut map = OsdMap { crush: CrushBlob::new(1, binary::encode(&crush).unwrap()), ..osd_map() };
        map.levels.cluster = cairn_types::Level::RELEASED;
        map.pools.insert(PoolId(1), Pool::new("vms", 1, 4));
        let pg_state = PgState::ACTIVE | PgState::CLEAN;
        for seed in 0..4 {
            map.upmap.insert(group(seed, 0, pg_state).pg, vec![OsdId(0)]);
        }
        Rig { mgr: active(), map, pg_state, ms: 0, others: Vec::new(), held: None }
    }

    fn pool(&mut self) -> &mut Pool {
        self.map.pools.get_mut(&PoolId(1)).unwrap()
    }

    fn conclude(&mut self, round: Round) -> Vec<Request> {
        let effects = handle(&mut self.mgr, self.ms, Event::Planned(Box::new(round.run())));
        let request = |effect| match effect {
            Effect::Request(request) => request,
            other => panic!("{other:?}"),
        };
        effects.into_iter().map(request).collect()
    }

    /// Returns the last state and all requests.
    fn run(&mut self, seconds: u64) -> (BalancerState, Vec<Request>) {
        tell(&mut self.mgr, self.ms, Event::OsdMaps { full: Some(self.map.clone()), increments: Vec::new() });
        let layout = Layout::of(&self.map).unwrap();
        let mut pgs: Vec<_> = (0..self.pool().pg_num).map(|seed| group(seed, 10, self.pg_state)).collect();
        for pg in &mut pgs {
            pg.up = layout.set(pg.pg, &mut Scratch::new()).into_iter().map(OsdId).collect();
            pg.acting = pg.up.clone();
        }
        let (mut state, mut requests) = (BalancerState::Unknown, Vec::new());
        for _ in 0..seconds {
            self.ms += 1_000;
            (0..3).for_each(|osd| {
                tell(&mut self.mgr, self.ms, report(osd, 0, [&pgs[..], &self.others].concat()))
            });
            for effect in handle(&mut self.mgr, self.ms, Event::Tick) {
                match effect {
                    Effect::Digest(digest) => {
                        let sizes = Some(vec![1000; pgs.len()]);
                        assert_eq!(digest.pg_bytes.get(&PoolId(1)), sizes.as_ref());
                        state = digest.balancer;
                    }
                    Effect::Plan(round) => match &mut self.held {
                        Some(held) => held.push(*round),
                        None => requests.extend(self.conclude(*round)),
                    },
                    _ => {}
                }
            }
        }
        (state, requests)
    }
}

#[test]
fn it_acts_after_a_steady_minute_repeats_what_is_lost_and_rests() {
    let mut rig = Rig::new();
    assert_eq!(rig.run(50), (BalancerState::Unsteady, vec![]));
    rig.map.osds.get_mut(&OsdId(2)).unwrap().weight.0 -= 1;
    assert_eq!(rig.run(60), (BalancerState::Unsteady, vec![]));
    assert_eq!(rig.run(1), (BalancerState::Unknown, vec![]));
    let lost = rig.run(10);
    assert_eq!((lost.0, lost.1.len(), rig.mgr.is_at_rest()), (BalancerState::Moving, 1, false));
    assert_eq!(rig.run(10), lost);
    for _ in 0..5 {
        if let Some(Request::Pg(PgCommand::Upmaps(plan))) = rig.run(10).1.pop() {
            let layout = Layout::of(&rig.map).unwrap();
            for (pg, set) in plan.sets {
                let by_crush = layout.by_crush(pg, &mut Scratch::new());
                cairn_crush::layout::write_upmap(&mut rig.map, pg, &by_crush, &[set[0].0]);
            }
        }
    }
    assert_eq!(rig.run(30), (BalancerState::Balanced, vec![]));
    assert!(rig.mgr.is_at_rest());
    // A standby gets no reports, and knows nothing when it takes over again.
    tell(&mut rig.mgr, rig.ms, Event::MgrMap(mgr_map(9, "other", 1)));
    assert!(!rig.mgr.is_at_rest());
}

#[test]
fn it_says_why_it_waits() {
    let waits = |change: fn(&mut Rig), why| {
        let mut rig = Rig::new();
        change(&mut rig);
        assert_eq!(rig.run(90), (why, vec![]));
    };
    waits(|rig| rig.pg_state = PgState::ACTIVE | PgState::DEGRADED, BalancerState::Degraded(4));
    waits(|rig| rig.pg_state = PgState::PEERING, BalancerState::Unreported);
    waits(
        |rig| rig.map.flags = rig.map.flags.with(OsdFlag::NoRebalance, true),
        BalancerState::Flag(OsdFlag::NoRebalance),
    );
    waits(|rig| rig.mgr.set_balancing(Balancing::off()), BalancerState::Off);
    waits(
        |rig| tell(&mut rig.mgr, 0, Event::Config([("mgr_balancer".into(), "0".into())].into())),
        BalancerState::Off,
    );
}

#[test]
fn pg_num_comes_before_pgp_num_and_a_refusal_does_not_stop_the_balancer() {
    let set = |step| Request::Pool(PoolCommand::Scale((PoolId(1), step)));
    let mut rig = Rig::new();
    rig.mgr.set_balancing(Balancing { pgs_per_osd: 5, ..Balancing::default() });
    rig.pool().autoscale = true;
    assert_eq!(rig.run(71), (BalancerState::Splitting, vec![set(ScaleStep::PgNum(16))]));
    assert!(matches!(rig.run(10).1[..], [Request::Pool(_), Request::Pg(_)]));
    rig.pool().split_to(16);
    assert_eq!(rig.run(10).1, [set(ScaleStep::PgpNum(16))]);
}

#[test]
fn a_slow_round_delays_no_beacon_and_can_be_called_off() {
    let off = Event::Config([("mgr_balancer".into(), "0".into())].into());
    for (meanwhile, requests) in
        [(Event::Config([].into()), 1), (off, 0), (Event::MgrMap(mgr_map(9, "b", 1)), 0)]
    {
        let mut rig = Rig { held: Some(Vec::new()), ..Rig::new() };
        rig.run(120);
        let [round] = rig.held.take().unwrap().try_into().expect("one round at a time");
        rig.ms += 1_000;
        assert!(handle(&mut rig.mgr, rig.ms, Event::Tick).contains(&Effect::Beacon));
        tell(&mut rig.mgr, rig.ms, meanwhile);
        assert_eq!(rig.conclude(round).len(), requests);
    }
}

#[test]
fn an_oversized_pool_stops_the_others_only_while_it_can_heal() {
    let run = |size, osds: usize, more| {
        let mut rig = Rig::new();
        rig.map.pools.insert(PoolId(2), Pool::new("wide", size, 1));
        let mut wide = group(0, 10, PgState::UNDERSIZED | PgState::DEGRADED | more);
        wide.up.truncate(osds);
        rig.others.push(PgReport { pg: PgId { pool: PoolId(2), seed: 0 }, acting: wide.up.clone(), ..wide });
        if let Some(lost) = rig.map.osds.get_mut(&OsdId(osds as i32)) {
            lost.weight = Weight::ZERO;
        }
        let (state, requests) = rig.run(71);
        (state, requests.len())
    };
    assert_eq!(run(4, 3, PgState::ACTIVE), (BalancerState::Moving, 1));
    assert_eq!(run(9, 3, PgState::PEERED), (BalancerState::Moving, 1));
    for (size, osds, state) in [(4, 3, PgState::RECOVERING), (4, 2, PgState::ACTIVE), (3, 2, PgState::ACTIVE)]
    {
        assert_eq!(run(size, osds, state | PgState::ACTIVE), (BalancerState::Degraded(1), 0));
    }
}

#[test]
fn a_degraded_pg_without_room_does_not_stop_it() {
    let mut rig = Rig::new();
    rig.map.pools.insert(PoolId(2), Pool::new("tight", 3, 1));
    let state = PgState::ACTIVE | PgState::UNDERSIZED | PgState::DEGRADED | PgState::BACKFILL_TOOFULL;
    let stuck = group(0, 10, state);
    rig.others.push(PgReport {
        pg: PgId { pool: PoolId(2), seed: 0 },
        acting: stuck.up[..2].to_vec(),
        ..stuck
    });
    let (state, requests) = rig.run(71);
    assert_eq!((state, requests.len()), (BalancerState::Moving, 1));
}
