//! Tests of the health checks: their codes, severities and next steps.

use crate::services::support::{Cluster, create, maintenance, node};
use cairn_mon::service::health::{Quorum, View, health};
use cairn_mon::service::status::status;
use cairn_mon_api::{ClusterCommand, LeaderCommand, OsdCommand, PoolCommand, PoolSetting, Request};
use cairn_types::*;

fn quorum(names: &[&str]) -> Quorum {
    let members: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    Quorum { leader: members.first().cloned(), members }
}

const CLEAN: PgState = PgState(PgState::ACTIVE.0 | PgState::CLEAN.0);

fn digest() -> Digest {
    let mut digest = Digest { pg_states: [(CLEAN, 32)].into(), ..Digest::default() };
    let counts = PgCounts { copies: 300, ..PgCounts::default() };
    digest.pools.insert(PoolId(1), PoolStat { objects: 100, counts, ..PoolStat::default() });
    for n in 0..3 {
        digest.osds.insert(OsdId(n), OsdStat { total_bytes: 1_000, used_bytes: 10, ..OsdStat::default() });
    }
    digest
}

fn read(cluster: &Cluster, digest: Option<&Digest>) -> Health {
    let quorum = quorum(&["a", "b", "c"]);
    let health = health(View {
        state: &cluster.state,
        quorum: &quorum,
        digest,
        machines: None,
        unreachable: None,
        paths: None,
        now: cluster.now,
    });
    for (code, check) in &health.checks {
        assert!(check.next_step.len() > 20, "{code} does not say what to do");
        assert!(check.count > 0 && !check.summary.is_empty() && check.detail.len() <= 51, "{code}");
    }
    health
}

fn codes(health: &Health) -> Vec<HealthCode> {
    health.checks.keys().copied().collect()
}

fn healthy() -> Cluster {
    let mut cluster = Cluster::usual();
    let addr = crate::services::support::addr(9000, 1);
    cluster.ok(Request::Leader(LeaderCommand::MgrSeen { name: "x".to_owned(), addr }));
    cluster
}

fn down(n: i32) -> Request {
    Request::Osd(OsdCommand::Down { osds: vec![OsdId(n)] })
}

#[test]
fn a_cluster_as_it_should_be_is_ok() {
    let health = read(&healthy(), Some(&digest()));
    assert_eq!((health.status, codes(&health)), (HealthStatus::Ok, vec![]));
}

#[test]
fn a_monitor_that_is_not_in_the_quorum_is_named() {
    let cluster = healthy();
    let (quorum, digest) = (quorum(&["a", "c"]), digest());
    let view = View {
        state: &cluster.state,
        quorum: &quorum,
        digest: Some(&digest),
        machines: None,
        unreachable: None,
        paths: None,
        now: cluster.now,
    };
    let health = health(view);
    let check = &health.checks[&HealthCode::MonDown];
    assert_eq!(check.summary, "1/3 monitors down, quorum a,c");
    assert!(check.detail[0].starts_with("mon.b at 10.0.0.1:3301"), "{:?}", check.detail);
    assert!(check.next_step.contains("cairn mon rm"));
    assert_eq!(health.status, HealthStatus::Warning);
}

#[test]
fn a_dead_osd_and_its_host() {
    let mut cluster = healthy();
    cluster.ok(create(3, "n3"));
    cluster.ok(crate::services::support::boot(3, 1));
    cluster.ok(down(2));
    let health = read(&cluster, Some(&digest()));
    assert_eq!(codes(&health), [HealthCode::OsdDown], "one of the host's two is up");
    assert_eq!(health.checks[&HealthCode::OsdDown].summary, "1 OSD down");
    assert_eq!(health.checks[&HealthCode::OsdDown].detail, ["osd.2 (root=default,host=n3) is down"]);
    cluster.ok(down(3));
    let health = read(&cluster, Some(&digest()));
    assert_eq!(codes(&health), [HealthCode::OsdDown, HealthCode::OsdHostDown]);
    assert_eq!(health.checks[&HealthCode::OsdHostDown].summary, "1 host (2 OSDs) down");
    cluster.ok(Request::Osd(OsdCommand::Out { osds: vec![OsdId(2), OsdId(3)] }));
    let health = read(&cluster, Some(&digest()));
    assert_eq!(codes(&health), [HealthCode::TooFewOsds], "what is out may be down");
}

#[test]
fn one_that_flaps_is_named_with_the_time_it_may_come_back() {
    let mut cluster = healthy();
    for nonce in 2..=6 {
        let up_from = cluster.osd(0).up_from;
        cluster.ok(Request::Leader(LeaderCommand::OsdFailed { osd: OsdId(0), up_from }));
        let _ = cluster.run(crate::services::support::boot(0, nonce));
    }
    let health = read(&cluster, Some(&digest()));
    let until = cluster.now.plus_ms(60_000).to_string();
    assert!(health.checks[&HealthCode::OsdFlapping].detail[0].ends_with(&until));

    // Once it is admitted because its copies are needed, it is no longer said to be kept down.
    cluster.ok(crate::services::support::boot_with(
        0,
        6,
        cairn_mon_api::Readiness { commit_us: None, is_needed: true },
    ));
    assert!(cluster.osd(0).up);
    assert!(!read(&cluster, Some(&digest())).checks.contains_key(&HealthCode::OsdFlapping));
}

#[test]
fn without_a_mgr_or_its_statistics_groups_are_unknown() {
    let mut cluster = healthy();
    let health = read(&cluster, None);
    assert_eq!(codes(&health), [HealthCode::PgAvailability]);
    let check = &health.checks[&HealthCode::PgAvailability];
    assert_eq!(check.summary, "Reduced data availability: 32 pgs unknown");
    let addr = crate::services::support::addr(9000, 1);
    cluster.ok(Request::Leader(LeaderCommand::MgrLost { name: "x".to_owned(), addr }));
    assert_eq!(codes(&read(&cluster, None)), [HealthCode::MgrDown, HealthCode::PgAvailability]);
}

#[test]
fn old_reports_of_clean_groups_are_not_ok() {
    let (mut cluster, mut digest, state) = (healthy(), digest(), CLEAN | PgState::STALE);
    digest.pg_states = [(CLEAN, 30), (state, 2)].into();
    let problem = |seed, for_ms| {
        let (pg, acting) = (PgId { pool: PoolId(1), seed }, vec![OsdId(1), OsdId(0)]);
        PgProblem { pg, state, acting, for_ms, blocked_by: Vec::new() }
    };
    digest.problems = vec![problem(0, 2_000), problem(1, 2_000)];
    assert_eq!(codes(&read(&cluster, Some(&digest))), [], "a replica has restarted since the last report");

    digest.problems = vec![problem(0, 7_001), problem(1, 7_001)];
    let health = read(&cluster, Some(&digest));
    assert_eq!((health.status, codes(&health)), (HealthStatus::Warning, vec![HealthCode::OsdSilent]));
    let check = &health.checks[&HealthCode::OsdSilent];
    assert_eq!(check.summary, "1 OSD silent: the state of 2 pgs is not known");
    assert_eq!(check.detail, ["osd.1 on host n2 has not reported its PGs for 7 s"]);

    cluster.ok(down(1));
    assert_eq!(codes(&read(&cluster, Some(&digest))), [HealthCode::OsdDown, HealthCode::OsdHostDown]);
    cluster.ok(Request::Osd(OsdCommand::Out { osds: vec![OsdId(1)] }));
    assert!(
        codes(&read(&cluster, Some(&digest))).contains(&HealthCode::OsdSilent),
        "no other OSD has taken over"
    );
}

#[test]
fn groups_that_do_not_serve() {
    let cluster = healthy();
    let mut digest = digest();
    digest.pg_states = [(CLEAN, 30), (PgState::PEERING, 1)].into();
    let pg = PgId { pool: PoolId(1), seed: 3 };
    let acting = vec![OsdId(1), OsdId(0)];
    digest.problems.push(PgProblem {
        pg,
        state: PgState::PEERING,
        acting,
        for_ms: 4_000,
        blocked_by: Vec::new(),
    });
    let health = read(&cluster, Some(&digest));
    let check = &health.checks[&HealthCode::PgAvailability];
    assert_eq!((check.severity, check.count), (Severity::Warning, 2), "and one has not reported");
    assert_eq!(check.detail, ["pg 1.3 is peering for 4 s, acting [1,0]"]);
    digest.problems[0].for_ms = 12_000;
    let check = &read(&cluster, Some(&digest)).checks[&HealthCode::PgAvailability];
    assert_eq!(check.severity, Severity::Error, "clients have waited for too long");
    digest.problems[0].for_ms = 4_000;
    digest.pg_states = [(CLEAN, 31), (PgState::DOWN, 1)].into();
    let health = read(&cluster, Some(&digest));
    assert_eq!(health.checks[&HealthCode::PgAvailability].severity, Severity::Error);
    assert_eq!(health.status, HealthStatus::Error);
}

#[test]
fn a_group_without_room_for_min_size_names_the_ways_out() {
    let (mut digest, state) = (digest(), PgState::PEERED | PgState::BACKFILL_TOOFULL);
    digest.pg_states = [(CLEAN, 31), (state, 1)].into();
    let pg = PgId { pool: PoolId(1), seed: 3 };
    digest.problems.push(PgProblem {
        pg,
        state,
        acting: vec![OsdId(1)],
        for_ms: 4_000,
        blocked_by: Vec::new(),
    });
    let step = &read(&healthy(), Some(&digest)).checks[&HealthCode::PgAvailability].next_step;
    assert!(
        step.contains("add or enlarge disks") && step.contains("`cairn pool set vms min_size 1`"),
        "{step}"
    );
}

#[test]
fn what_an_operator_stopped_is_told_at_once_with_what_undoes_it() {
    // The statistics are older than the change.
    let check = |commands: Vec<Request>, code: HealthCode| {
        let mut cluster = healthy();
        commands.into_iter().for_each(|command| _ = cluster.ok(command));
        let check = read(&cluster, Some(&digest())).checks[&code].clone();
        assert_eq!(check.severity, Severity::Error);
        check
    };
    let two_down = check(vec![down(0), down(2)], HealthCode::PgAvailability);
    assert_eq!(two_down.detail[0], "I/O to pool 'vms' waits: it needs 2 copies, and 1 OSD is up");
    assert!(
        two_down.next_step.contains("start the OSDs that are down (osd.0, osd.2)"),
        "{}",
        two_down.next_step
    );

    let setting = PoolSetting::MinSize(3);
    let all = Request::Pool(PoolCommand::Set { name: "vms".to_owned(), setting });
    let strict = check(vec![all, down(1)], HealthCode::PgAvailability);
    for undo in ["start the OSDs that are down (osd.1)", "`cairn pool set vms min_size 2`"] {
        assert!(strict.next_step.contains(undo), "{}", strict.next_step);
    }

    let pause = Request::Cluster(ClusterCommand::Flag { flag: OsdFlag::Pause, on: true });
    let pause = check(vec![pause], HealthCode::OsdMapFlags);
    assert_eq!(pause.detail, ["flag 'pause' is set: all reads and writes of clients wait"]);
    assert!(pause.next_step.ends_with("`cairn osd unset pause`"), "{}", pause.next_step);
}

#[test]
fn groups_that_wait_for_an_osd_that_is_out_say_how_to_take_it_in() {
    let mut cluster = healthy();
    cluster.ok(Request::Osd(OsdCommand::Out { osds: vec![OsdId(0), OsdId(2)] }));
    let mut digest = digest();
    assert!(
        !codes(&read(&cluster, Some(&digest))).contains(&HealthCode::PgAvailability),
        "they may serve still"
    );
    digest.pg_states = [(CLEAN, 31), (PgState::PEERED | PgState::UNDERSIZED, 1)].into();
    let health = read(&cluster, Some(&digest));
    let step = &health.checks[&HealthCode::PgAvailability].next_step;
    assert!(step.contains("`cairn osd in osd.0 osd.2`"), "{step}");
}

#[test]
fn copies_that_are_missing_misplaced_unfound_or_differ() {
    let cluster = healthy();
    let mut digest = digest();
    let degraded = PgState::ACTIVE | PgState::UNDERSIZED | PgState::DEGRADED;
    let (remapped, damaged) = (PgState::ACTIVE | PgState::REMAPPED, CLEAN | PgState::INCONSISTENT);
    digest.pg_states = [(CLEAN, 29), (degraded, 1), (remapped, 1), (damaged, 1)].into();
    let stat = digest.pools.get_mut(&PoolId(1)).expect("the pool");
    stat.counts = PgCounts { copies: 300, degraded: 20, misplaced: 6, unfound: 1 };
    let health = read(&cluster, Some(&digest));
    let summary = |code| health.checks[&code].summary.as_str();
    assert_eq!(
        summary(HealthCode::PgDegraded),
        "Degraded data redundancy: 20/300 objects degraded (6.666%), 1 pg degraded or undersized, 1 undersized"
    );
    assert_eq!(summary(HealthCode::ObjectMisplaced), "6/300 objects misplaced (2.000%)");
    assert_eq!(summary(HealthCode::ObjectUnfound), "1/100 objects unfound");
    assert_eq!(summary(HealthCode::PgDamaged), "Possible data damage: 1 pg inconsistent");
    assert_eq!(health.status, HealthStatus::Error);
}

#[test]
fn recovery_and_backfill_without_room() {
    let cluster = healthy();
    let mut digest = digest();
    let states = [PgState::ACTIVE | PgState::RECOVERY_TOOFULL, PgState::ACTIVE | PgState::BACKFILL_TOOFULL];
    digest.pg_states = [(CLEAN, 30), (states[0], 1), (states[1], 1)].into();
    let health = read(&cluster, Some(&digest));
    assert_eq!(codes(&health), [HealthCode::PgRecoveryFull, HealthCode::PgBackfillFull]);
}

#[test]
fn an_osd_that_fills_up_is_in_one_check_at_a_time() {
    let cluster = healthy();
    for (used_bytes, code, severity) in [
        (849, None, None),
        (850, Some(HealthCode::OsdNearFull), Some(Severity::Warning)),
        (900, Some(HealthCode::OsdBackfillFull), Some(Severity::Warning)),
        (950, Some(HealthCode::OsdFull), Some(Severity::Error)),
    ] {
        let mut digest = digest();
        digest.osds.insert(OsdId(1), OsdStat { total_bytes: 1_000, used_bytes, ..OsdStat::default() });
        let health = read(&cluster, Some(&digest));
        assert_eq!(codes(&health), Vec::from_iter(code), "{used_bytes}");
        assert_eq!(health.checks.values().map(|check| check.severity).next(), severity);
    }
    // The reason is not the data that people see.
    let mut digest = digest();
    let stat = OsdStat { total_bytes: 1_000, used_bytes: 960, metadata_percent: 96, ..OsdStat::default() };
    digest.osds.insert(OsdId(1), stat);
    assert_eq!(
        read(&cluster, Some(&digest)).checks[&HealthCode::OsdFull].detail,
        ["osd.1 is full at 96%: snapshots or small objects use up its space for metadata"]
    );
}

#[test]
fn a_lowered_ratio_is_named_as_the_cause() {
    let (mut cluster, mut digest, none) = (healthy(), digest(), Ratio(0));
    let ratios = Ratios { nearfull: none, backfillfull: none, full: none };
    cluster.ok(Request::Cluster(ClusterCommand::Ratios(ratios)));
    digest.osds = [(OsdId(1), OsdStat { total_bytes: 1_000, used_bytes: 5, ..OsdStat::default() })].into();
    assert_eq!(
        read(&cluster, Some(&digest)).checks[&HealthCode::OsdFull].detail,
        ["osd.1 is full at 0%: `cairn config ratios` has lowered the limit from 0.95 to 0"]
    );
}

#[test]
fn flags_and_slow_operations() {
    let mut cluster = healthy();
    let flag = |flag| Request::Cluster(ClusterCommand::Flag { flag, on: true });
    cluster.ok(flag(OsdFlag::NoOut));
    let mut digest = digest();
    digest.osds.get_mut(&OsdId(2)).expect("the OSD").slow_ops = 4;
    let health = read(&cluster, Some(&digest));
    assert_eq!(codes(&health), [HealthCode::OsdMapFlags, HealthCode::SlowOps]);
    assert_eq!(health.checks[&HealthCode::SlowOps].summary, "4 slow operations");
    assert_eq!(health.status, HealthStatus::Warning);
    cluster.ok(flag(OsdFlag::Pause));
    assert_eq!(read(&cluster, Some(&digest)).status, HealthStatus::Error, "no I/O goes on");
}

#[test]
fn a_disk_that_damages_data_and_groups_without_scrubs_are_told() {
    let mut digest = digest();
    digest.osds.get_mut(&OsdId(1)).expect("the OSD").damaged_objects = 9;
    assert_eq!(codes(&read(&healthy(), Some(&digest))), []);
    digest.osds.get_mut(&OsdId(1)).expect("the OSD").damaged_objects = 10;
    digest.unscrubbed = 2;
    let health = read(&healthy(), Some(&digest));
    assert_eq!(codes(&health), [HealthCode::OsdTooManyRepairs, HealthCode::PgNotScrubbed]);
    let line = &health.checks[&HealthCode::OsdTooManyRepairs].detail[0];
    assert_eq!(line, "osd.1 found 10 damaged objects on its disk since it started");
    assert_eq!(health.checks[&HealthCode::PgNotScrubbed].summary, "2 pgs not scrubbed for two weeks");
}

#[test]
fn an_osd_that_answers_on_one_network_only_is_named_with_the_other() {
    let mut digest = digest();
    digest.unheard.push((Unheard { osd: OsdId(1), network: Network::Cluster }, 2));
    let health = read(&healthy(), Some(&digest));
    assert_eq!(codes(&health), [HealthCode::OsdUnreachable]);
    let line = &health.checks[&HealthCode::OsdUnreachable].detail[0];
    assert!(line.ends_with("does not answer 2 OSDs on the cluster network"), "{line}");
}

#[test]
fn a_disk_much_slower_than_others_of_its_kind_is_named() {
    let cluster = healthy();
    let mut digest = digest();
    let mut commits = |us: [u32; 3]| {
        digest.osds.values_mut().zip(us).for_each(|(stat, us)| stat.commit_us = us);
        read(&cluster, Some(&digest))
    };
    assert_eq!(codes(&commits([900, 800, 90_000])), [HealthCode::OsdSlowDisk]);
    let check = &commits([900, 800, 90_000]).checks[&HealthCode::OsdSlowDisk];
    assert!(check.detail[0].starts_with("the disk of osd.2 on host"), "{check:?}");
    assert!(check.detail[0].ends_with("takes 90.0 ms for a change, others of its kind 0.8 ms"), "{check:?}");
    assert_eq!(codes(&commits([60_000, 70_000, 90_000])), [], "all are busy");
    assert_eq!(codes(&commits([100, 100, 4_000])), [], "nobody feels it");
    assert_eq!(codes(&commits([900, 0, 90_000])), [], "one of two: nobody can tell");
}

#[test]
fn an_osd_that_is_kept_down_for_its_disk_is_told_with_the_way_back() {
    let mut cluster = healthy();
    let (osd, up_from) = (OsdId(2), cluster.osd(2).up_from);
    cluster.ok(Request::Leader(LeaderCommand::OsdQuarantine {
        osd,
        up_from,
        own_us: 90_000,
        others_us: 900,
    }));
    // The check must also work without mgr statistics.
    for digest in [Some(digest()), None] {
        let health = read(&cluster, digest.as_ref());
        let check = &health.checks[&HealthCode::OsdSlowDisk];
        assert!(check.detail[0].starts_with("the disk of osd.2 on host n3 took 90.0 ms"), "{check:?}");
        assert!(
            check.detail[0].contains("others of its kind 0.9 ms: taken out of service at 20"),
            "{check:?}"
        );
        assert!(check.next_step.contains("`cairn osd in ID`"), "{check:?}");
        let down = &health.checks[&HealthCode::OsdDown].detail[0];
        assert!(down.ends_with("is down, kept so because its disk is slow"), "{down}");
    }
    cluster.ok(Request::Osd(OsdCommand::In { osds: vec![osd] }));
    cluster.ok(crate::services::support::boot(2, 2));
    assert_eq!(codes(&read(&cluster, Some(&digest()))), []);
}

fn pool(name: &str, size: u8, pg_num: u32) -> Request {
    let (name, application) = (name.to_owned(), String::new());
    let (size, pg_num) = (Some(size), Some(pg_num));
    Request::Pool(PoolCommand::Create { name, size, min_size: None, pg_num, rule: None, application })
}

#[test]
fn three_replicas_that_serve_with_one_are_named() {
    let mut cluster = healthy();
    let set = |setting| Request::Pool(PoolCommand::Set { name: "vms".to_owned(), setting });
    cluster.ok(set(PoolSetting::MinSize(1)));
    let health = read(&cluster, Some(&digest()));
    assert_eq!(codes(&health), [HealthCode::PoolMinSize]);
    assert_eq!(
        health.checks[&HealthCode::PoolMinSize].detail,
        ["pool 'vms' keeps 3 copies, but has min_size 1"]
    );
    cluster.ok(set(PoolSetting::Size(2)));
    cluster.ok(set(PoolSetting::MinSize(1)));
    assert_eq!(codes(&read(&cluster, Some(&digest()))), []);
}

#[test]
fn pools_with_too_few_groups_copies_or_osds() {
    let mut cluster = healthy();
    let mut digest = digest();
    // With two pools on three OSDs, each should have 16 placement groups. A quarter of that is tolerated.
    for (name, groups, few) in [("p4", 4, false), ("p1", 1, true)] {
        cluster.ok(pool(name, 3, groups));
        digest.pg_states = [(CLEAN, 32 + u64::from(groups))].into();
        assert!(!codes(&read(&cluster, Some(&digest))).contains(&HealthCode::PoolTooFewPgs));
        cluster.ok(Request::Pool(PoolCommand::Set {
            name: name.to_owned(),
            setting: PoolSetting::Autoscale(false),
        }));
        let found = codes(&read(&cluster, Some(&digest))).contains(&HealthCode::PoolTooFewPgs);
        assert_eq!(found, few, "{groups}");
        let (name, confirm) = (name.to_owned(), name.to_owned());
        cluster.ok(Request::Pool(PoolCommand::Remove { name, confirm }));
    }
    cluster.ok(pool("thin", 1, 32));
    cluster.ok(pool("wide", 5, 8));
    digest.pg_states = [(CLEAN, 72)].into();
    let health = read(&cluster, Some(&digest));
    assert_eq!(codes(&health), [HealthCode::TooFewOsds, HealthCode::PoolNoRedundancy]);
    let detail = &health.checks[&HealthCode::TooFewOsds].detail;
    assert_eq!(detail, &["pool 'wide' keeps 5 copies, but its rule reaches 3 OSDs in"]);
}

#[test]
fn too_many_groups_when_osds_leave() {
    let mut cluster = healthy();
    cluster.ok(pool("big", 3, 180));
    cluster.ok(Request::Osd(OsdCommand::Out { osds: vec![OsdId(2)] }));
    let mut digest = digest();
    digest.pg_states = [(CLEAN, 212)].into();
    let health = read(&cluster, Some(&digest));
    assert_eq!(codes(&health), [HealthCode::TooFewOsds, HealthCode::TooManyPgs]);
}

#[test]
fn quotas_and_pools_nobody_is_said_to_use() {
    let mut cluster = healthy();
    let set = |setting| Request::Pool(PoolCommand::Set { name: "vms".to_owned(), setting });
    cluster.ok(set(PoolSetting::Application(String::new())));
    cluster.ok(set(PoolSetting::QuotaObjects(110)));
    let mut full = digest();
    let health = read(&cluster, Some(&full));
    assert_eq!(codes(&health), [HealthCode::PoolNearFull, HealthCode::PoolAppNotEnabled]);
    cluster.ok(Request::Leader(LeaderCommand::PoolFull { pool: PoolId(1), full: true }));
    full.pools.get_mut(&PoolId(1)).expect("the pool").objects = 0;
    let health = read(&cluster, Some(&full));
    assert_eq!(codes(&health), [HealthCode::PoolFull], "an empty pool may have no application");
    assert_eq!(health.status, HealthStatus::Error);
}

#[test]
fn long_lists_are_cut_with_a_count() {
    let mut cluster = Cluster::new();
    let addr = crate::services::support::addr(9000, 1);
    cluster.ok(Request::Leader(LeaderCommand::MgrSeen { name: "x".to_owned(), addr }));
    for n in 0..60 {
        cluster.ok(create(n, "n1"));
    }
    let health = read(&cluster, None);
    let check = &health.checks[&HealthCode::OsdDown];
    assert_eq!((check.count, check.detail.len()), (60, 51));
    assert_eq!(check.detail[50], "and 10 more");
}

#[test]
fn the_status_sums_up_the_cluster() {
    let mut cluster = healthy();
    cluster.ok(down(2));
    let mut digest = digest();
    digest.pg_states = [(CLEAN, 30)].into();
    digest.io.write_ops_per_s = 7;
    let (quorum, now) = (quorum(&["a", "b", "c"]), cluster.now);
    let status = status(View {
        state: &cluster.state,
        quorum: &quorum,
        digest: Some(&digest),
        machines: None,
        unreachable: None,
        paths: None,
        now,
    });
    assert_eq!(status.pg.states, [(CLEAN, 30), (PgState::UNKNOWN, 2)].into());
    assert_eq!((status.osd.total, status.osd.up, status.osd.r#in), (3, 2, 3));
    assert_eq!((status.mon.leader.as_deref(), status.mgr.active.as_deref()), (Some("a"), Some("x")));
    assert_eq!((status.pool.total, status.pg.total, status.io.write_ops_per_s), (1, 32, 7));
    let json = serde_json::to_string(&status).expect("JSON");
    assert!(json.contains(r#""states":{"unknown":2,"active+clean":30}"#), "{json}");
}

#[test]
fn a_machine_that_does_not_answer_is_one_problem() {
    let mut cluster = Cluster::with_osds(&["a", "a", "b", "c"]);
    cluster.ok(node("a", 1));
    cluster.ok(node("b", 2));
    let read = |cluster: &Cluster, names: &[&str]| {
        health(View {
            state: &cluster.state,
            quorum: &quorum(names),
            digest: None,
            machines: None,
            unreachable: None,
            paths: None,
            now: cluster.now,
        })
    };
    cluster.ok(down(0));
    assert_eq!(
        codes(&read(&cluster, &["b", "c"])),
        [HealthCode::MonDown, HealthCode::OsdDown],
        "an OSD runs"
    );
    cluster.ok(down(1));
    assert_eq!(codes(&read(&cluster, &["a", "b", "c"])), [HealthCode::OsdDown, HealthCode::OsdHostDown]);
    let found = read(&cluster, &["b", "c"]);
    assert_eq!(codes(&found), [HealthCode::NodeDown]);
    assert_eq!(
        found.checks[&HealthCode::NodeDown].summary,
        "a does not answer: 2 OSDs, 1 monitor. Switch it on, or remove it with `cairn node rm a`"
    );

    // In maintenance it is expected to be off.
    cluster.ok(maintenance("a", true));
    cluster.now = cluster.now.plus_ms(150_000);
    cluster.ok(maintenance("a", true));
    let found = read(&cluster, &["b", "c"]);
    assert_eq!(codes(&found), [HealthCode::NodeMaintenance]);
    let summary = &found.checks[&HealthCode::NodeMaintenance].summary;
    assert_eq!(summary, "a has been in maintenance for 2 min, and does not answer");
    cluster.ok(maintenance("a", false));
    assert_eq!(codes(&read(&cluster, &["b", "c"])), [HealthCode::NodeDown]);
}

#[test]
fn a_destroyed_osd_is_neither_started_nor_destroyed_again() {
    let mut cluster = healthy();
    cluster.ok(down(2));
    cluster.ok(Request::Osd(OsdCommand::Destroy { osd: OsdId(2), confirmed: true }));
    assert_eq!(
        read(&cluster, Some(&digest())).checks[&HealthCode::OsdDown].next_step,
        "a destroyed OSD cannot start; replace it: remove its store, then `cairn osd create --id 2`"
    );
}

#[test]
fn a_dead_disk_in_a_machine_that_answers_is_replaced_by_one_command() {
    let mut cluster = healthy();
    let addr = crate::services::support::addr(9001, 1);
    cluster.ok(node("n3", 3));
    cluster.ok(Request::Leader(LeaderCommand::MgrSeen { name: "n3".to_owned(), addr }));
    cluster.ok(down(2));
    let (mut digest, state) = (digest(), PgState::ACTIVE | PgState::UNDERSIZED);
    digest.pg_states = [(state, 32)].into();
    let problem = |seed| PgProblem {
        pg: PgId { pool: PoolId(1), seed },
        state,
        acting: vec![],
        for_ms: 0,
        blocked_by: Vec::new(),
    };
    digest.problems = (0..32).map(problem).collect();
    let checks = read(&cluster, Some(&digest)).checks;
    assert!(checks[&HealthCode::OsdDown].next_step.ends_with("`cairn osd replace 2 --device PATH`"));
    assert!(checks[&HealthCode::OsdHostDown].next_step.starts_with("the machine answers"));
    assert_eq!(checks[&HealthCode::PgDegraded].detail[3..], ["and 29 more, which `cairn pg ls` lists"]);
}

/// The core cannot import this time, so its check for overdue renewals has a copy.
#[test]
fn renewals_are_due_when_health_expects_them() {
    assert_eq!(cairn_net::pki::RENEWAL_BEFORE.as_secs(), 732 * 86_400);
}
