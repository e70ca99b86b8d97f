//! The leader's choice among machines that accuse each other. `crates/sim` has whole clusters with one fault.

use super::support::{Cluster, boot, make_pool, set};
use cairn_core::Steady;
use cairn_mon::service::health::Quorum;
use cairn_mon::service::paths::Paths;
use cairn_mon_api::{Evidence, FailureReport, OsdCommand, PathReport, Request};
use cairn_types::PathFault::{self, Lossy, Unanswered};
use cairn_types::{Digest, Network, OsdId, PathProbe, PgId, PgProblem, PgState, PoolId};

struct Net {
    cluster: Cluster,
    paths: Paths,
    now: Steady,
    /// What the OSDs report of their links.
    links: Evidence,
    quorum: Quorum,
}

const BROKEN: Evidence = Evidence::Unanswered { for_ms: 1_000 };

impl Net {
    fn new(machines: usize) -> Net {
        let mut cluster = Cluster::with_osds(&["a", "b", "c", "d", "e"][..machines]);
        cluster.ok(make_pool("vms"));
        Net { cluster, paths: Paths::default(), now: Steady(0), links: BROKEN, quorum: Quorum::default() }
    }

    /// Repeats reports twice a second, while OSDs that are down ask to boot. Returns those that are down at the end.
    fn run(&mut self, seconds: u64, reports: &[(i32, i32)], fault: Option<PathFault>) -> Vec<i32> {
        let down = |cluster: &Cluster| -> Vec<i32> {
            cluster.state.osd_map().osds.iter().filter(|(_, info)| !info.up).map(|(osd, _)| osd.0).collect()
        };
        for _ in 0..2 * seconds {
            self.now = self.now.plus_ms(500);
            for &(from, to) in reports {
                let report =
                    PathReport { reporter: OsdId(from), target: OsdId(to), network: Network::Public, fault };
                self.paths.report(&self.cluster.state, report, self.now);
                let PathReport { reporter, target, .. } = report;
                let failure =
                    FailureReport { reporter, target, up_from: Default::default(), evidence: self.links };
                self.paths.note_failure(&self.cluster.state, &failure);
                for command in self.paths.isolate(&self.cluster.state, &self.quorum, None, self.now) {
                    self.cluster.ok(Request::Leader(command));
                }
            }
            for osd in
                down(&self.cluster).into_iter().filter(|osd| reports.iter().any(|(from, _)| from == osd))
            {
                if self.paths.check_boot(&self.cluster.state, (OsdId(osd), false), None, self.now).is_ok() {
                    self.cluster.ok(boot(osd, 1));
                }
            }
        }
        down(&self.cluster)
    }
}

const PAIR: [(i32, i32); 2] = [(0, 1), (1, 0)];

#[test]
fn a_path_that_fails_again_must_work_for_twice_as_long() {
    let mut net = Net::new(3);
    for probation_s in [5, 10, 20] {
        assert_eq!(net.run(2, &PAIR, Some(Unanswered)), [1]);
        let epoch = net.cluster.epoch();
        net.run(600, &PAIR, Some(Unanswered));
        assert_eq!((net.run(probation_s, &PAIR, None), net.cluster.epoch()), (vec![1], epoch));
        assert!(net.run(1, &PAIR, None).is_empty());
    }
}

#[test]
fn a_machine_with_a_bad_port_is_named_alone_on_both_networks() {
    let mut net = Net::new(3);
    let fault = Some(PathFault::LargeInbound);
    for _ in 0..5 {
        net.run(1, &[(0, 1), (1, 0), (0, 2), (2, 0)], fault);
        let report = PathReport { reporter: OsdId(0), target: OsdId(2), network: Network::Cluster, fault };
        net.paths.report(&net.cluster.state, report, net.now);
    }
    let found = net.paths.findings(&net.cluster.state, net.now);
    assert_eq!(found.named, ["a".to_owned()].into());
    assert!(found.faulty_ports.contains(&(Network::Cluster, "a".to_owned())));
}

#[test]
fn the_smaller_room_goes_out() {
    let rooms: Vec<_> = [0, 1].into_iter().flat_map(|a| (2..5).flat_map(move |b| [(a, b), (b, a)])).collect();
    assert_eq!(Net::new(5).run(5, &rooms, Some(Unanswered)), [0, 1]);
}

#[test]
fn a_machine_takes_out_a_silent_one_only_if_it_reaches_a_third() {
    assert_eq!(Net::new(3).run(5, &[(0, 1)], Some(Unanswered)), [1]);
    assert!(Net::new(3).run(60, &[(0, 1), (0, 2)], Some(Unanswered)).is_empty());
}

#[test]
fn loss_takes_out_no_machine_that_the_pools_need() {
    let mut net = Net::new(3);
    net.cluster.ok(Request::Osd(OsdCommand::Down { osds: vec![OsdId(2)] }));
    assert_eq!(net.run(60, &PAIR, Some(Lossy)), [2]);
}

#[test]
fn a_longer_grace_period_holds_for_paths_too() {
    let mut net = Net::new(3);
    net.cluster.ok(set("osd_heartbeat_grace_ms", "20000"));
    assert!(net.run(18, &PAIR, Some(Unanswered)).is_empty());
    assert_eq!(net.run(2, &PAIR, Some(Unanswered)), [1]);
}

/// The leader on a lossy machine hears one of the others late.
#[test]
fn a_fault_that_only_one_end_has_reported_breaks_the_tie() {
    assert_eq!(Net::new(3).run(3, &[(0, 1), (0, 2), (2, 0)], Some(Lossy)), [0]);
}

#[test]
fn of_two_machines_the_one_that_booted_during_the_cut_goes_out() {
    for osd in [0, 1] {
        let mut net = Net::new(2);
        net.cluster.ok(Request::Osd(OsdCommand::Down { osds: vec![OsdId(osd)] }));
        net.cluster.ok(boot(osd, 1));
        assert_eq!(net.run(5, &PAIR, Some(Unanswered)), [osd]);
    }
}

#[test]
fn a_machine_with_the_newest_writes_replaces_one_that_serves_nothing() {
    let mut net = Net::new(2);
    assert_eq!(net.run(5, &PAIR, Some(Unanswered)), [1]);
    let mut digest = Digest { osdmap_epoch: net.cluster.state.osd_map().epoch, ..Digest::default() };
    digest.problems.push(PgProblem {
        pg: PgId { pool: PoolId(1), seed: 0 },
        state: PgState::DOWN,
        acting: vec![OsdId(0)],
        for_ms: 1_000,
        blocked_by: vec![OsdId(1)],
    });
    for (others, is_admitted) in [(PgState::ACTIVE, false), (PgState::PEERING, true)] {
        digest.pg_states = [(PgState::DOWN, 1), (others, 31)].into();
        let verdict = net.paths.check_boot(&net.cluster.state, (OsdId(1), true), Some(&digest), net.now);
        assert_eq!(verdict.is_ok(), is_admitted);
    }
    net.cluster.ok(boot(1, 1));
    assert_eq!(net.run(60, &PAIR, Some(Unanswered)), [0]);
}

#[test]
fn probes_of_an_old_address_keep_no_machine_out() {
    let mut net = Net::new(3);
    assert_eq!(net.run(5, &PAIR, Some(Unanswered)), [1]);
    let state = &net.cluster.state;
    let old = state.osd_map().osds[&OsdId(1)].public.unwrap();
    for (addr, is_admitted) in [(old, false), ("192.0.2.9:6800/7".parse().unwrap(), true)] {
        net.paths.note_address(state, OsdId(1), addr);
        assert_eq!(net.paths.check_boot(state, (OsdId(1), false), None, net.now).is_ok(), is_admitted);
    }
}

#[test]
fn probes_of_a_down_osd_count_only_at_the_address_of_its_machine() {
    for (sibling_at, down) in [("192.0.2.1:6801/7", vec![1, 3]), ("192.0.2.9:6801/7", vec![1])] {
        let mut net = Net { cluster: Cluster::with_osds(&["a", "b", "c", "b"]), ..Net::new(3) };
        for (osd, addr) in [(1, "192.0.2.1:6800/7"), (3, sibling_at)] {
            net.cluster.ok(Request::Osd(OsdCommand::Down { osds: vec![OsdId(osd)] }));
            let mut request = boot(osd, 7);
            let Request::Osd(OsdCommand::Boot { public, .. }) = &mut request else { unreachable!() };
            *public = addr.parse().unwrap();
            net.cluster.ok(request);
        }
        net.cluster.ok(Request::Osd(OsdCommand::Down { osds: vec![OsdId(1)] }));
        assert_eq!(net.run(5, &[(0, 1), (2, 1)], Some(Unanswered)), down);
    }
}

#[test]
fn firewalls_that_spare_open_connections_stop_no_pg() {
    let mut net = Net { links: Evidence::Alive, ..Net::new(3) };
    let all = [(0, 1), (1, 0), (0, 2), (2, 0), (1, 2), (2, 1)];
    let [out] = net.run(30, &all, Some(Unanswered))[..] else { panic!("not one machine is out") };
    let waiting = |state| {
        let pg = PgId { pool: PoolId(1), seed: 0 };
        let problems =
            vec![PgProblem { pg, state, acting: Vec::new(), for_ms: 60_000, blocked_by: Vec::new() }];
        Digest { pg_states: [(state, 1)].into(), problems, ..Digest::default() }
    };
    // It returns only where it would also stay.
    for (state, returns) in [(None, false), (Some(PgState::PEERING), false), (Some(PgState::PEERED), true)] {
        let digest = state.map(waiting);
        let verdict = net.paths.check_boot(&net.cluster.state, (OsdId(out), true), digest.as_ref(), net.now);
        assert_eq!(verdict.is_ok(), returns, "{state:?}");
    }
    net.links = Evidence::Silence { for_ms: cairn_mon_api::timing::HEARTBEAT_GRACE_MS };
    assert_eq!(net.run(1, &all, Some(Unanswered)).len(), 1, "an OSD has only paused");
    net.links = BROKEN;
    assert_eq!(net.run(5, &all, Some(Unanswered)).len(), 2);
}

/// Two machines with a pool that either serves alone. The first has the leader.
fn pair() -> Net {
    let mut net = Net::new(2);
    let setting = cairn_mon_api::PoolSetting::MinSize(1);
    net.cluster.ok(Request::Pool(cairn_mon_api::PoolCommand::Set { name: "vms".into(), setting }));
    net.quorum.leader = Some("a".into());
    net
}

#[test]
fn a_leader_behind_loss_waits_for_the_witness() {
    let (mut net, both, loss) = (pair(), [(0, 1), (1, 0)], Some(Lossy));
    assert_eq!(net.run(3, &both, loss), [0; 0]);
    net.paths.witnessed_loss(OsdId(0), net.now);
    assert_eq!(net.run(1, &both, loss), [0]);
}

#[test]
fn a_wrong_choice_under_which_nothing_was_written_is_undone_without_recovery() {
    let (mut net, both, loss) = (pair(), [(0, 1), (1, 0)], Some(Lossy));
    assert_eq!(net.run(4, &both, loss), [1]);
    net.paths.witnessed_loss(OsdId(0), net.now);
    assert_eq!(net.run(2, &both, loss), [0]);
}

#[test]
fn a_machine_that_reports_a_cut_is_unreachable_only_if_the_witness_says_so() {
    let mut net = pair();
    let unreachable = |net: &Net| ["a", "b"].map(|host| net.paths.is_unreachable(host, net.now));
    net.run(1, &[(1, 0)], Some(Unanswered));
    assert_eq!(unreachable(&net), [true, false]);
    net.paths.witnessed_loss(OsdId(1), net.now);
    assert_eq!(unreachable(&net), [false, true]);
}

#[test]
fn a_leader_on_one_of_two_machines_decides_only_after_a_probe_of_the_witness() {
    let off = PathProbe::Failed(Unanswered);
    let cases: [(&[PathProbe], bool); 6] = [
        (&[], true),
        (&[PathProbe::CLEAN], false),
        (&[PathProbe::CLEAN, PathProbe::Lost(5)], true),
        (&[off], true),
        (&[off, off], false),
        (&[PathProbe::Failed(PathFault::Refused)], false),
    ];
    for (probes, doubts) in cases {
        let mut net = pair();
        assert!(!net.paths.doubts_own_port(&net.cluster.state, "a", net.now), "no fault is known");
        net.run(1, &[(0, 1)], Some(Unanswered));
        for &probe in probes {
            assert_eq!(net.paths.probed_witness(probe, net.now), probe == PathProbe::Lost(5));
        }
        assert_eq!(net.paths.doubts_own_port(&net.cluster.state, "a", net.now), doubts, "{probes:?}");
        assert!(!net.paths.doubts_own_port(&net.cluster.state, "c", net.now), "it is the witness");
        net.run(10, &[(0, 1)], Some(Unanswered));
        assert!(!net.paths.doubts_own_port(&net.cluster.state, "a", net.now), "nobody else has decided");
    }
}

#[test]
fn failed_probes_of_an_earlier_fault_do_not_show_the_witness_to_be_off() {
    let off = PathProbe::Failed(Unanswered);
    let mut net = pair();
    net.paths.probed_witness(off, net.now);
    net.paths.probed_witness(off, net.now);
    net.run(60, &[], None);
    net.run(1, &[(0, 1)], Some(Unanswered));
    for doubts in [true, false] {
        net.paths.probed_witness(off, net.now);
        assert_eq!(net.paths.doubts_own_port(&net.cluster.state, "a", net.now), doubts);
    }
}
