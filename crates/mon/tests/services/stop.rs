//! Tests of the question whether machines and OSDs may be stopped.

use crate::services::support::{Cluster, addr, boot, make_pool};
use cairn_mon::service::health::{Quorum, View};
use cairn_mon::service::stop::{check_nodes, check_osds};
use cairn_mon_api::{LeaderCommand, OsdCommand, PoolCommand, PoolSetting, Request, StopRisk};
use cairn_types::{Digest, OsdId, PgId, PgProblem, PgState, PoolId};

const CLEAN: PgState = PgState(PgState::ACTIVE.0 | PgState::CLEAN.0);
const UNDERSIZED: PgState = PgState(PgState::ACTIVE.0 | PgState::UNDERSIZED.0 | PgState::DEGRADED.0);
const RECOVERING: PgState = PgState(PgState::ACTIVE.0 | PgState::RECOVERING.0 | PgState::DEGRADED.0);

/// Statistics of a cluster whose placement groups are all clean by the newest map.
fn clean(cluster: &Cluster) -> Digest {
    let pgs = cluster.state.osd_map().pools.values().map(|pool| u64::from(pool.pg_num)).sum();
    Digest { pg_states: [(CLEAN, pgs)].into(), osdmap_epoch: cluster.epoch(), ..Digest::default() }
}

/// Gives all placement groups of the only pool this state.
fn all(cluster: &Cluster, state: PgState, acting: &[i32]) -> Digest {
    let pgs = cluster.state.osd_map().pools[&PoolId(1)].pg_num;
    let acting: Vec<OsdId> = acting.iter().copied().map(OsdId).collect();
    let problem = |seed| PgProblem {
        pg: PgId { pool: PoolId(1), seed },
        state,
        acting: acting.clone(),
        for_ms: 1,
        blocked_by: Vec::new(),
    };
    let pg_states = [(state, pgs.into())].into();
    Digest { pg_states, problems: (0..pgs).map(problem).collect(), ..clean(cluster) }
}

fn view<'a>(cluster: &'a Cluster, quorum: &'a Quorum, digest: &'a Digest) -> View<'a> {
    View {
        state: &cluster.state,
        quorum,
        digest: Some(digest),
        machines: None,
        unreachable: None,
        paths: None,
        now: cluster.now,
    }
}

fn quorum(members: &[&str]) -> Quorum {
    let members: Vec<String> = members.iter().map(|name| (*name).to_owned()).collect();
    Quorum { leader: members.first().cloned(), members }
}

/// The risks of stopping a machine while all monitors agree.
fn risks(cluster: &Cluster, digest: &Digest, name: &str) -> Vec<StopRisk> {
    check_nodes(view(cluster, &quorum(&["a", "b", "c"]), digest))[name].risks.clone()
}

/// The risk that placement groups of the pool `vms` need more copies.
fn needs_copies(pgs: u64) -> Vec<StopRisk> {
    vec![StopRisk::Pool { pool: "vms".to_owned(), pgs, of: 32, min_size: 2 }]
}

fn down(osd: i32) -> Request {
    Request::Osd(OsdCommand::Down { osds: vec![OsdId(osd)] })
}

#[test]
fn one_of_three_machines_may_be_stopped_and_no_second_one() {
    let mut cluster = Cluster::usual();
    let digest = clean(&cluster);
    for name in ["n1", "n2", "n3"] {
        assert_eq!(risks(&cluster, &digest, name), []);
    }
    cluster.ok(down(0));
    let digest = all(&cluster, UNDERSIZED, &[1, 2]);
    let checks = check_nodes(view(&cluster, &quorum(&["a", "b", "c"]), &digest));
    assert!(checks["n1"].is_down && checks["n1"].is_safe(), "it is off already");
    assert_eq!(checks["n2"].risks, needs_copies(32));
    // The statistics are older than the map: the map decides.
    assert_eq!(risks(&cluster, &clean(&cluster), "n2"), needs_copies(32));
}

#[test]
fn a_copy_counts_when_it_is_complete() {
    let mut cluster = Cluster::usual();
    cluster.ok(down(0));
    let before = all(&cluster, UNDERSIZED, &[1, 2]);
    cluster.ok(boot(0, 2));
    // The group has not reported since the OSD is back.
    assert_eq!(risks(&cluster, &before, "n2"), needs_copies(32));
    let newer = Digest { osdmap_epoch: cluster.epoch(), ..before };
    assert_eq!(risks(&cluster, &newer, "n2"), needs_copies(32));
    assert_eq!(risks(&cluster, &all(&cluster, RECOVERING, &[0, 1, 2]), "n2"), needs_copies(32));
    assert_eq!(risks(&cluster, &clean(&cluster), "n2"), []);
}

#[test]
fn the_new_groups_of_a_split_are_unknown_until_they_report() {
    let mut cluster = Cluster::usual();
    let before = clean(&cluster);
    cluster.ok(Request::Pool(PoolCommand::Set { name: "vms".to_owned(), setting: PoolSetting::PgNum(40) }));
    assert_eq!(risks(&cluster, &before, "n1"), [StopRisk::UnknownPgs { pgs: 8 }]);
}

#[test]
fn groups_that_nobody_has_reported_speak_against_it() {
    let cluster = Cluster::usual();
    let mut digest = clean(&cluster);
    digest.pg_states = [(CLEAN, 30)].into();
    assert_eq!(risks(&cluster, &digest, "n1"), [StopRisk::UnknownPgs { pgs: 2 }]);
    // The list of problems is cut off.
    digest.pg_states = [(CLEAN, 30), (UNDERSIZED, 2)].into();
    assert_eq!(risks(&cluster, &digest, "n1"), [StopRisk::UnknownPgs { pgs: 2 }]);
    let quorum = quorum(&["a", "b", "c"]);
    let view = View {
        state: &cluster.state,
        quorum: &quorum,
        digest: None,
        machines: None,
        unreachable: None,
        paths: None,
        now: cluster.now,
    };
    assert_eq!(check_nodes(view)["n1"].risks, [StopRisk::UnknownPgs { pgs: 32 }]);
}

#[test]
fn several_osds_are_judged_together() {
    let mut cluster = Cluster::with_osds(&["n1", "n2", "n3", "n3"]);
    cluster.ok(make_pool("vms"));
    let (digest, quorum) = (clean(&cluster), quorum(&["a", "b", "c"]));
    let check = |osds: &[i32]| {
        let osds: Vec<OsdId> = osds.iter().copied().map(OsdId).collect();
        check_osds(view(&cluster, &quorum, &digest), &osds)
    };
    assert!(check(&[2, 3]).expect("they exist").is_safe(), "both are on one host");
    let all = StopRisk::Pool { pool: "vms".to_owned(), pgs: 64, of: 64, min_size: 2 };
    assert_eq!(check(&[0, 1]).expect("they exist").risks, [all]);
    assert!(check(&[0, 7]).is_err());
    assert!(check(&[0; 5000]).is_err());
    // Some groups have a copy on each of the two.
    let Ok(check) = check(&[0, 2]) else { panic!() };
    assert!(matches!(check.risks[..], [StopRisk::Pool { pgs: 1..64, .. }]), "{check:?}");
}

#[test]
fn a_pool_of_one_copy_needs_every_machine() {
    let mut cluster = Cluster::usual();
    for (option, value) in [("min_size", 1), ("size", 1)] {
        let setting = if option == "size" { PoolSetting::Size(value) } else { PoolSetting::MinSize(value) };
        cluster.ok(Request::Pool(PoolCommand::Set { name: "vms".to_owned(), setting }));
    }
    let digest = clean(&cluster);
    let sum: u64 = ["n1", "n2", "n3"]
        .iter()
        .map(|name| match risks(&cluster, &digest, name)[..] {
            [StopRisk::Pool { pgs, min_size: 1, .. }] => pgs,
            ref other => panic!("{other:?}"),
        })
        .sum();
    assert_eq!(sum, 32, "each group is on one of them");
}

#[test]
fn the_quorum_and_the_last_mgr_count() {
    let mut cluster = Cluster::new();
    let quorum_risk = |cluster: &Cluster, members: &[&str], name: &str| {
        check_nodes(view(cluster, &quorum(members), &Digest::default()))[name].risks.clone()
    };
    assert_eq!(quorum_risk(&cluster, &["a", "b", "c"], "a"), []);
    let lost = StopRisk::Quorum { left: 1, needed: 2 };
    assert_eq!(quorum_risk(&cluster, &["a", "b"], "a"), [lost]);
    assert_eq!(quorum_risk(&cluster, &["a", "b"], "c"), [], "it is off already");
    let mgr =
        |name: &str| Request::Leader(LeaderCommand::MgrSeen { name: name.to_owned(), addr: addr(9000, 1) });
    cluster.ok(mgr("a"));
    assert_eq!(quorum_risk(&cluster, &["a", "b", "c"], "a"), [StopRisk::LastMgr]);
    cluster.ok(mgr("b"));
    assert_eq!(quorum_risk(&cluster, &["a", "b", "c"], "a"), []);
}
