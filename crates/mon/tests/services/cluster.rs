use crate::services::support::{Cluster, boot, session};
use cairn_mon::service::Refusal;
use cairn_mon_api::{ClusterCommand, LeaderCommand, OsdCommand, PoolCommand, Request};
use cairn_types::{Fenced, OsdFlag, OsdId, Ratio, Ratios, SessionId, SnapId, Timestamp};

fn block(who: &Fenced, for_ms: u64) -> Request {
    let (who, addr) = (who.clone(), Some([10, 0, 0, 1].into()));
    Request::Cluster(ClusterCommand::Block { who, addr, for_ms })
}

#[test]
fn flags_are_the_operators_but_full() {
    let mut cluster = Cluster::new();
    for on in [true, false] {
        cluster.ok(Request::Cluster(ClusterCommand::Flag { flag: OsdFlag::NoOut, on }));
        assert_eq!(cluster.state.osd_map().flags.has(OsdFlag::NoOut), on);
    }
    let full = Request::Cluster(ClusterCommand::Flag { flag: OsdFlag::Full, on: true });
    assert_eq!(cluster.refused(full), Refusal::FlagOfTheMonitors { flag: "full" });
    cluster.ok(Request::Leader(LeaderCommand::OsdFull { full: true }));
    assert!(cluster.state.osd_map().flags.has(OsdFlag::Full));
}

#[test]
fn ratios_rise() {
    let mut cluster = Cluster::new();
    let ratios = |near, backfill, full| {
        let [nearfull, backfillfull, full] = [near, backfill, full].map(Ratio::percent);
        Request::Cluster(ClusterCommand::Ratios(Ratios { nearfull, backfillfull, full }))
    };
    cluster.ok(ratios(70, 80, 90));
    for bad in [ratios(80, 70, 90), ratios(70, 95, 90), ratios(70, 80, 101)] {
        assert!(matches!(cluster.refused(bad), Refusal::BadRatios { .. }));
    }
}

#[test]
fn a_fence_is_never_shortened_and_goes_when_its_time_is_over() {
    let mut cluster = Cluster::new();
    let (who, other) = (session(5), session(6));
    cluster.ok(block(&who, 60_000));
    let entries = |since| vec![(who.clone(), since)];
    let expire = |since| Request::Leader(LeaderCommand::ExpireBlocklist { entries: entries(since) });
    let first = cluster.state.version();
    // A shorter block from a leader whose clock is behind: the displayed end time stays, and the duration
    // starts again.
    cluster.now = Timestamp(cluster.now.0 - 3_600_000);
    let until = cluster.state.osd_map().blocklist[&who];
    cluster.ok(block(&who, 1_000));
    assert_eq!(cluster.state.osd_map().blocklist[&who], until);
    cluster.ok(expire(first));
    assert!(cluster.state.osd_map().blocklist.contains_key(&who), "it has been renewed");
    let renewed = cluster.state.version();
    cluster.ok(block(&other, 1_000));
    cluster.ok(expire(renewed));
    assert!(!cluster.state.osd_map().blocklist.contains_key(&who));
    assert!(cluster.state.osd_map().blocklist.contains_key(&other));
    for for_ms in [0, u64::MAX] {
        assert!(matches!(cluster.refused(block(&who, for_ms)), Refusal::BadDuration { .. }));
    }
}

#[test]
fn one_client_cannot_fill_the_blocklist() {
    let mut cluster = Cluster::new();
    let session = |owner: &str, count| {
        Fenced::Session(SessionId::new(count, &format!("client.{owner}").parse().expect("a name")))
    };
    let fences: Vec<Request> = (1..=10_000).map(|count| block(&session("a", count), 60_000)).collect();
    assert!(cluster.batch(&fences).iter().all(Result::is_ok));
    assert!(matches!(cluster.refused(block(&session("a", 10_001), 60_000)), Refusal::TooMany { .. }));
    cluster.ok(block(&session("a", 1), 120_000));
    cluster.ok(block(&session("b", 10_001), 60_000));
}

#[test]
fn a_whole_host_can_be_fenced_and_released_while_its_osds_boot() {
    let mut cluster = Cluster::with_osds(&["n1"]);
    let n1 = "n1".parse().expect("a name");
    let host = Fenced::Host("n1".parse().expect("a name"));
    cluster.ok(block(&host, 60_000));
    assert!(cluster.state.osd_map().is_blocklisted(SessionId(5), Some(&n1)));
    cluster.ok(Request::Osd(OsdCommand::Down { osds: vec![OsdId(0)] }));
    cluster.ok(boot(0, 2));
    assert!(cluster.osd(0).up);
    let unblock = || Request::Cluster(ClusterCommand::Unblock { who: host.clone() });
    cluster.ok(unblock());
    assert!(!cluster.state.osd_map().is_blocklisted(SessionId(5), Some(&n1)));
    assert_eq!(cluster.refused(unblock()), Refusal::NotBlocked { who: host.clone() });
}

/// OSDs store every epoch until all groups are clean, and schedules never stop asking.
#[test]
fn a_full_cluster_with_a_long_history_makes_no_snapshots() {
    let mut cluster = Cluster::new();
    let (name, application) = (|| "vms".to_owned(), "rbd".to_owned());
    let (size, min_size, pg_num, rule) = (None, None, None, None);
    cluster.ok(Request::Pool(PoolCommand::Create {
        name: name(),
        size,
        min_size,
        pg_num,
        rule,
        application,
    }));
    let snapshot = || Request::Pool(PoolCommand::NextSnap { name: name() });
    cluster.ok(Request::Leader(LeaderCommand::OsdFull { full: true }));
    while cluster.state.osd_map().epoch.0 - cluster.state.osd_maps().first().0 < 1_000 {
        cluster.ok(snapshot());
    }
    assert_eq!(cluster.refused(snapshot()), Refusal::MapsFillOsds { epochs: 1_001 });
    cluster.ok(Request::Pool(PoolCommand::RemoveSnap { name: name(), snap: SnapId(1) }));
    cluster.ok(Request::Leader(LeaderCommand::OsdFull { full: false }));
    cluster.ok(snapshot());
}
