//! Tests of OSDs that are kept down because of slow disks: when the leader requests it, and when they may
//! boot again.

use crate::services::support::{Cluster, boot, boot_with, make_pool};
use cairn_core::Steady;
use cairn_mon::service::Refusal;
use cairn_mon::service::osd::QuarantineState;
use cairn_mon::service::watch::Watch;
use cairn_mon_api::{
    ClusterCommand, LeaderCommand, OsdCommand, PoolCommand, PoolSetting, Readiness, Request,
};
use cairn_types::{Digest, Epoch, OsdFlag, OsdId, OsdStat, PgId, PgProblem, PgState, PoolId};

const CLEAN: PgState = PgState(PgState::ACTIVE.0 | PgState::CLEAN.0);
const FAST: Readiness = Readiness { commit_us: Some(1_500), is_needed: false };
const SLOW: Readiness = Readiness { commit_us: Some(90_000), is_needed: false };
const NEEDED: Readiness = Readiness { commit_us: None, is_needed: true };

fn groups(cluster: &Cluster) -> u64 {
    cluster.state.osd_map().pools.values().map(|pool| u64::from(pool.pg_num)).sum()
}

/// Returns statistics of four OSDs, of which `osd.1` has a slow disk. All placement groups are clean.
fn digest(cluster: &Cluster) -> Digest {
    let mut digest = Digest { pg_states: [(CLEAN, groups(cluster))].into(), ..Digest::default() };
    digest.osdmap_epoch = cluster.epoch();
    for n in 0..4 {
        let commit_us = if n == 1 { 90_000 } else { 900 };
        digest.osds.insert(OsdId(n), OsdStat { commit_us, ..OsdStat::default() });
    }
    digest
}

fn cluster() -> Cluster {
    let mut cluster = Cluster::with_osds(&["n1", "n2", "n3", "n4"]);
    cluster.ok(make_pool("vms"));
    // The OSD has already lost its primary roles.
    cluster.ok(Request::Leader(LeaderCommand::OsdSlow { osd: OsdId(1), is_slow: true }));
    cluster
}

fn quarantine(cluster: &Cluster) -> Request {
    let (osd, up_from) = (OsdId(1), cluster.osd(1).up_from);
    Request::Leader(LeaderCommand::OsdQuarantine { osd, up_from, own_us: 90_000, others_us: 900 })
}

/// Returns the requests of a leader that has seen these statistics for about 40 s.
fn wanted(cluster: &Cluster, digest: &Digest) -> Vec<Request> {
    let at = |steady_ms: u64| Steady(steady_ms * 1_000);
    let mut watch = Watch::new(&cluster.state, at(0));
    watch.tick(&cluster.state, Some(digest), at(1_000));
    watch.tick(&cluster.state, Some(digest), at(40_000)).requests
}

fn problem(state: PgState, acting: &[i32], for_ms: u64) -> PgProblem {
    let acting = acting.iter().copied().map(OsdId).collect();
    PgProblem { pg: PgId { pool: PoolId(1), seed: 0 }, state, acting, for_ms, blocked_by: Vec::new() }
}

#[test]
fn an_osd_whose_disk_stays_slow_is_marked_down_after_half_a_minute() {
    let cluster = cluster();
    let at = |steady_ms: u64| Steady(steady_ms * 1_000);
    let mut watch = Watch::new(&cluster.state, at(0));
    let digest = digest(&cluster);
    assert_eq!(watch.tick(&cluster.state, Some(&digest), at(5_000)).requests, []);
    assert_eq!(watch.tick(&cluster.state, Some(&digest), at(34_999)).requests, []);
    assert_eq!(watch.tick(&cluster.state, Some(&digest), at(35_000)).requests, [quarantine(&cluster)]);
}

#[test]
fn a_good_report_now_and_then_does_not_save_a_slow_disk() {
    let cluster = cluster();
    // A report every 2 s, again and again: `s` is slow, `f` fast, and `-` has no figure.
    let marked_down_at_s = |reports: &str| {
        let mut watch = Watch::new(&cluster.state, Steady(0));
        let mut reports = reports.chars().cycle();
        (0..300).step_by(2).find(|s| {
            let mut digest = digest(&cluster);
            digest.osds.get_mut(&OsdId(1)).expect("the OSD").commit_us = match reports.next() {
                Some('s') => 90_000,
                Some('f') => 2_000,
                _ => 0,
            };
            watch
                .tick(&cluster.state, Some(&digest), Steady(s * 1_000_000))
                .requests
                .contains(&quarantine(&cluster))
        })
    };
    for stutters in ["sssssf", "sssss-", "ssssssssssf-"] {
        assert_eq!(marked_down_at_s(stutters), Some(30), "{stutters}");
    }
    for has_pauses in ["sf", "ssf", "sff", "s-", "sssssssssssssfff"] {
        assert_eq!(marked_down_at_s(has_pauses), None, "{has_pauses}");
    }
}

#[test]
fn nobody_is_marked_down_whom_a_group_needs() {
    let cluster = cluster();
    let with = |state: PgState, listed: Vec<PgProblem>| {
        let mut digest = digest(&cluster);
        digest.pg_states = [(CLEAN, groups(&cluster) - 1), (state, 1)].into();
        digest.problems = listed;
        wanted(&cluster, &digest)
    };
    let degraded = PgState::ACTIVE | PgState::UNDERSIZED | PgState::DEGRADED;
    assert_eq!(with(degraded, vec![problem(degraded, &[0, 1], 0)]), []);
    assert_eq!(
        with(degraded, vec![problem(degraded, &[0, 2], 0)]),
        [quarantine(&cluster)],
        "not one of its groups"
    );
    assert_eq!(with(degraded, vec![]), [], "the list is cut off");
    assert_eq!(with(PgState::PEERING, vec![problem(PgState::PEERING, &[0, 2], 0)]), []);
    let stale = CLEAN | PgState::STALE;
    assert_eq!(with(stale, vec![problem(stale, &[1, 2, 3], 0)]), []);
    let mut silent = digest(&cluster);
    silent.pg_states = [(CLEAN, groups(&cluster) - 1)].into();
    assert_eq!(wanted(&cluster, &silent), [], "a group has not reported");
}

#[test]
fn nobody_is_marked_down_where_too_few_copies_would_be_left() {
    let mut cluster = cluster();
    let set = |setting| Request::Pool(PoolCommand::Set { name: "vms".to_owned(), setting });
    cluster.ok(set(PoolSetting::MinSize(3)));
    assert_eq!(wanted(&cluster, &digest(&cluster)), []);
    cluster.ok(set(PoolSetting::MinSize(1)));
    assert_eq!(wanted(&cluster, &digest(&cluster)), [quarantine(&cluster)]);
    cluster.ok(set(PoolSetting::Size(2)));
    cluster.ok(set(PoolSetting::MinSize(1)));
    assert_eq!(
        wanted(&cluster, &digest(&cluster)),
        [],
        "one would be left, and one disk that fails loses data"
    );
}

#[test]
fn nobody_is_marked_down_while_others_come_and_go_or_cannot_be_compared() {
    let mut cluster = cluster();
    let at = |steady_ms: u64| Steady(steady_ms * 1_000);
    let mut few = digest(&cluster);
    few.osds.retain(|osd, _| osd.0 < 2);
    assert_eq!(wanted(&cluster, &few), [], "two of a kind");

    let mut watch = Watch::new(&cluster.state, at(0));
    watch.tick(&cluster.state, Some(&digest(&cluster)), at(0));
    let before = digest(&cluster);
    cluster.ok(Request::Osd(OsdCommand::Down { osds: vec![OsdId(3)] }));
    watch.observe(&cluster.state, at(36_000));
    cluster.ok(boot(3, 2));
    watch.observe(&cluster.state, at(38_000));
    assert_eq!(watch.tick(&cluster.state, Some(&digest(&cluster)), at(47_999)).requests, []);
    assert_eq!(watch.tick(&cluster.state, Some(&before), at(48_000)).requests, [], "statistics of before");
    assert_eq!(
        watch.tick(&cluster.state, Some(&digest(&cluster)), at(48_000)).requests,
        [quarantine(&cluster)]
    );
}

#[test]
fn one_is_held_at_a_time_and_none_against_the_operators_flags() {
    let mut cluster = cluster();
    for no in [OsdFlag::NoDown, OsdFlag::NoUp] {
        let flag = |on| Request::Cluster(ClusterCommand::Flag { flag: no, on });
        cluster.ok(flag(true));
        assert_eq!(cluster.refused(quarantine(&cluster)), Refusal::FlagSet { flag: no, osd: OsdId(1) });
        cluster.ok(flag(false));
    }
    let up_from = cluster.osd(2).up_from;
    let other = LeaderCommand::OsdQuarantine { osd: OsdId(2), up_from, own_us: 50_000, others_us: 900 };
    let both = cluster.batch(&[quarantine(&cluster), Request::Leader(other.clone())]);
    assert_eq!(both[1], Err(Refusal::Busy { osd: OsdId(2) }));
    assert!(!cluster.osd(1).up && cluster.osd(1).is_in() && cluster.osd(2).up);
    assert_eq!(cluster.refused(Request::Leader(other.clone())), Refusal::Busy { osd: OsdId(2) });
    // The data has moved to other OSDs, so the placement groups have all their copies again.
    cluster.ok(Request::Osd(OsdCommand::Out { osds: vec![OsdId(1)] }));
    cluster.ok(Request::Leader(other));
    assert!(!cluster.osd(2).up);
}

#[test]
fn it_boots_when_its_disk_is_fast_again_or_it_is_needed() {
    let mut cluster = cluster();
    cluster.ok(quarantine(&cluster));
    let slow = Refusal::SlowDisk { osd: OsdId(1), own_us: 90_000, others_us: 900 };
    assert_eq!(cluster.refused(boot(1, 1)), slow);
    assert_eq!(cluster.refused(boot_with(1, 1, FAST)), slow, "not within a minute");
    cluster.now = cluster.now.plus_ms(60_000);
    assert_eq!(cluster.refused(boot_with(1, 1, SLOW)), slow);
    let half = Readiness { commit_us: Some(4_600), is_needed: false };
    assert_eq!(cluster.refused(boot_with(1, 1, half)), slow, "as fast as what is not slow by a hair");
    assert_eq!(
        cluster.refused(boot_with(1, 2, Readiness::default())),
        slow,
        "another run has to measure, too"
    );
    cluster.ok(boot_with(1, 1, FAST));
    assert!(cluster.osd(1).up);

    // The second quarantine lasts twice as long, unless the OSD is needed.
    cluster.ok(quarantine(&cluster));
    cluster.now = cluster.now.plus_ms(119_999);
    assert_eq!(cluster.refused(boot_with(1, 1, FAST)), slow);
    cluster.ok(boot_with(1, 1, NEEDED));
    assert!(cluster.osd(1).up);
    assert_eq!(
        cluster.refused(quarantine(&cluster)),
        Refusal::Busy { osd: OsdId(1) },
        "it has just come back"
    );
    cluster.now = cluster.now.plus_ms(1);
    cluster.ok(quarantine(&cluster));
    let times = |cluster: &Cluster| cluster.state.osd_record(OsdId(1)).and_then(|record| record.quarantine);
    assert_eq!(times(&cluster).map(|quarantine| quarantine.times), Some(3));
    // A clock that was set back does not keep an OSD down.
    cluster.now = cairn_types::Timestamp(cluster.now.0 - 5_000);
    cluster.ok(boot_with(1, 1, FAST));
    // After a day the count starts again.
    cluster.now = cluster.now.plus_ms(2 * 86_400_000);
    cluster.ok(quarantine(&cluster));
    assert_eq!(times(&cluster).map(|quarantine| quarantine.times), Some(1));
}

#[test]
fn an_operator_lets_it_back_until_its_disk_was_fast() {
    let mut cluster = cluster();
    cluster.ok(quarantine(&cluster));
    cluster.ok(Request::Osd(OsdCommand::In { osds: vec![OsdId(1)] }));
    cluster.ok(boot(1, 1));
    assert!(cluster.osd(1).up);
    cluster.now = cluster.now.plus_ms(3_600_000);
    assert_eq!(wanted(&cluster, &digest(&cluster)), []);
    assert_eq!(cluster.refused(quarantine(&cluster)), Refusal::Busy { osd: OsdId(1) });
    for is_slow in [false, true] {
        cluster.ok(Request::Leader(LeaderCommand::OsdSlow { osd: OsdId(1), is_slow }));
    }
    assert_eq!(wanted(&cluster, &digest(&cluster)), [quarantine(&cluster)]);
    cluster.ok(quarantine(&cluster));
    assert!(!cluster.osd(1).up);
}

#[test]
fn it_is_let_back_when_a_group_serves_nobody() {
    let mut cluster = cluster();
    cluster.ok(quarantine(&cluster));
    let with = |state: PgState, for_ms| {
        let mut digest = digest(&cluster);
        digest.problems = vec![problem(state, &[2], for_ms)];
        wanted(&cluster, &digest)
    };
    let release = || vec![Request::Leader(LeaderCommand::OsdRelease { osd: OsdId(1) })];
    let degraded = PgState::ACTIVE | PgState::UNDERSIZED | PgState::DEGRADED;
    assert_eq!(with(degraded, 60_000), [], "what it costs is known");
    assert_eq!(with(PgState::PEERING, 2_000), []);
    assert_eq!(with(PgState::DOWN, 10_000), release());
    assert_eq!(with(degraded | PgState::RECOVERY_UNFOUND, 10_000), release());
    cluster.ok(release().remove(0));
    let quarantine = cluster.state.osd_record(OsdId(1)).and_then(|record| record.quarantine);
    assert_eq!(quarantine.map(|quarantine| quarantine.state), Some(QuarantineState::Ended));
    cluster.ok(boot(1, 1));
    assert!(cluster.osd(1).up && cluster.osd(1).up_from > Epoch(0));
}
