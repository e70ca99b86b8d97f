use super::*;
use crate::core::tests::{active, group, handle, mgr_map, osd_map, report, tell};
use crate::core::{Effect, Event, Mgr};
use cairn_crush::build::{ReplicaMode, SimpleRule};
use cairn_crush::{Algorithm, CrushMap, Scratch, Tunables, binary};
use cairn_types::{CrushBlob, Pool, PoolId};

/// A mgr and three OSDs, of which one has all four PGs of a pool without replicas.
struct Rig {
    mgr: Mgr,
    map: OsdMap,
    pg_state: PgState,
    ms: u64,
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
        map.levels.cluster = Level(2);
        map.pools.insert(PoolId(1), Pool::new("vms", 1, 4));
        let pg_state = PgState::ACTIVE | PgState::CLEAN;
        for seed in 0..4 {
            map.upmap.insert(group(seed, 0, pg_state).pg, vec![OsdId(0)]);
        }
        Rig { mgr: active(), map, pg_state, ms: 0 }
    }

    fn pool(&mut self) -> &mut Pool {
        self.map.pools.get_mut(&PoolId(1)).unwrap()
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
            (0..3).for_each(|osd| tell(&mut self.mgr, self.ms, report(osd, 0, pgs.clone())));
            for effect in handle(&mut self.mgr, self.ms, Event::Tick) {
                match effect {
                    Effect::Digest(digest) => {
                        let sizes = (self.map.levels.cluster >= Level(2)).then(|| vec![1000; pgs.len()]);
                        assert_eq!(digest.pg_bytes.get(&PoolId(1)), sizes.as_ref());
                        state = digest.balancer;
                    }
                    Effect::Request(request) => requests.push(request),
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
    waits(|rig| rig.map.levels.cluster = Level(1), BalancerState::Unknown);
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
    assert_eq!(rig.run(70), (BalancerState::Splitting, vec![set(ScaleStep::PgNum(16))]));
    assert!(matches!(rig.run(10).1[..], [Request::Pool(_), Request::Pg(_)]));
    rig.pool().split_to(16);
    assert_eq!(rig.run(10).1, [set(ScaleStep::PgpNum(16))]);
}
