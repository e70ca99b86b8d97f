use crate::services::support::{Cluster, make_pool};
use cairn_mon::service::Refusal;
use cairn_mon_api::{LeaderCommand, PoolCommand, PoolSetting, Reply, Request};
use cairn_types::{PoolFlag, PoolId, SnapId};

fn create(name: &str, size: Option<u8>, min_size: Option<u8>, pg_num: Option<u32>) -> Request {
    let (name, rule, application) = (name.to_owned(), None, String::new());
    Request::Pool(PoolCommand::Create { name, size, min_size, pg_num, rule, application })
}

fn set(setting: PoolSetting) -> Request {
    Request::Pool(PoolCommand::Set { name: "vms".to_owned(), setting })
}

fn remove(name: &str, confirm: &str) -> Request {
    Request::Pool(PoolCommand::Remove { name: name.to_owned(), confirm: confirm.to_owned() })
}

#[test]
fn the_defaults_fit_three_machines() {
    let mut cluster = Cluster::with_osds(&["n1", "n2", "n3"]);
    assert_eq!(cluster.ok(make_pool("vms")), Reply::Pool { pool: PoolId(1), pg_num: 32 });
    let (_, pool) = cluster.state.osd_map().pool_by_name("vms").expect("the pool");
    assert_eq!((pool.size, pool.min_size, pool.pgp_num), (3, 2, 32));
    assert_eq!(pool.last_change, cluster.epoch());
}

#[test]
fn each_pool_leaves_room_for_the_next() {
    let mut cluster = Cluster::with_osds(&["n1", "n2", "n3"]);
    let numbers = ["a", "b", "c", "d"].map(|name| match cluster.ok(make_pool(name)) {
        Reply::Pool { pg_num, .. } => pg_num,
        other => panic!("{other:?}"),
    });
    assert_eq!(numbers, [32, 32, 16, 8]);
}

#[test]
fn what_cannot_be_a_pool_is_refused() {
    let mut cluster = Cluster::usual();
    assert_eq!(cluster.refused(make_pool("vms")), Refusal::PoolExists { pool: "vms".to_owned() });
    for name in ["", "-x", ".x", "a/b", "a b", "ä", &"x".repeat(129)] {
        assert!(matches!(cluster.refused(make_pool(name)), Refusal::BadName { .. }), "{name:?}");
    }
    for (size, min_size) in [(0, 0), (11, 2), (3, 4), (3, 0)] {
        let request = create("p", Some(size), Some(min_size), None);
        assert_eq!(cluster.refused(request), Refusal::BadSizes { size, min_size });
    }
    for pg_num in [0, 65_537] {
        assert_eq!(
            cluster.refused(create("p", None, None, Some(pg_num))),
            Refusal::BadPgNum { found: pg_num }
        );
    }
    // 32 × 3 copies exist. 218 × 3 more result in 750 on 3 OSDs, which is exactly the limit.
    let too_many = cluster.refused(create("p", None, None, Some(219)));
    assert_eq!(too_many, Refusal::TooManyPgs { pg_num: 219, per_osd: 251, osds: 3 });
    cluster.ok(create("p", None, None, Some(218)));
}

#[test]
fn a_cluster_that_has_shrunk_can_create_small_pools() {
    let mut cluster = Cluster::with_osds(&["a", "b", "c"].repeat(4));
    cluster.ok(create("large", None, None, Some(512)));
    cluster
        .ok(Request::Osd(cairn_mon_api::OsdCommand::Out { osds: (3..12).map(cairn_types::OsdId).collect() }));
    assert!(matches!(cluster.refused(create("p", None, None, Some(33))), Refusal::TooManyPgs { .. }));
    cluster.ok(create("chosen", None, None, None));
    let accepted = (0..20).filter(|n| cluster.run(create(&format!("p{n}"), None, None, Some(32))).is_ok());
    assert_eq!(accepted.count(), 7, "small pools alone keep the limit");
}

#[test]
fn an_unknown_rule_names_those_there_are() {
    let mut cluster = Cluster::usual();
    let rule = Some("ssd".to_owned());
    let (name, application) = ("p".to_owned(), String::new());
    let request = PoolCommand::Create { name, size: None, min_size: None, pg_num: None, rule, application };
    let refusal = cluster.refused(Request::Pool(request));
    assert!(refusal.to_string().contains("replicated_rule"), "{refusal}");
}

#[test]
fn settings_are_checked_against_each_other_and_the_flags() {
    let mut cluster = Cluster::usual();
    cluster.ok(set(PoolSetting::Size(2)));
    assert_eq!(cluster.refused(set(PoolSetting::MinSize(3))), Refusal::BadSizes { size: 2, min_size: 3 });
    cluster.ok(set(PoolSetting::MinSize(1)));
    cluster.ok(set(PoolSetting::Size(1)));
    cluster.ok(set(PoolSetting::Flag(PoolFlag::NoSizeChange, true)));
    assert!(matches!(cluster.refused(set(PoolSetting::Size(2))), Refusal::PoolFlagSet { .. }));
    for flag in [PoolFlag::Full, PoolFlag::SelfManagedSnaps] {
        assert!(matches!(
            cluster.refused(set(PoolSetting::Flag(flag, true))),
            Refusal::FlagOfTheMonitors { .. }
        ));
    }
    cluster.ok(set(PoolSetting::Flag(PoolFlag::NoSizeChange, false)));
    let change = cluster.state.osd_map().pool_by_name("vms").expect("the pool").1.last_change;
    cluster.ok(set(PoolSetting::Size(1)));
    let (_, pool) = cluster.state.osd_map().pool_by_name("vms").expect("the pool");
    assert_eq!(pool.last_change, change, "no change, no new interval");
    cluster.ok(make_pool("other"));
    let taken = cluster.refused(set(PoolSetting::Name("other".to_owned())));
    assert_eq!(taken, Refusal::PoolExists { pool: "other".to_owned() });
    cluster.ok(set(PoolSetting::Name("vms2".to_owned())));
    assert!(matches!(cluster.refused(set(PoolSetting::MinSize(1))), Refusal::NoPool { .. }));
}

fn sizes(cluster: &Cluster, name: &str) -> (u8, u8) {
    let (_, pool) = cluster.state.osd_map().pool_by_name(name).expect("the pool");
    (pool.size, pool.min_size)
}

#[test]
fn min_size_follows_size_and_is_1_only_on_request() {
    use PoolSetting::{MinSize, Size};
    let mut cluster = Cluster::usual();
    for (name, size, min_size) in [("one", 1, 1), ("two", 2, 2), ("four", 4, 2), ("five", 5, 3)] {
        cluster.ok(create(name, Some(size), None, Some(1)));
        assert_eq!(sizes(&cluster, name), (size, min_size));
    }
    for (setting, wanted) in [
        (Size(1), (1, 1)),
        (Size(2), (2, 2)),
        (MinSize(1), (2, 1)),
        (Size(2), (2, 1)),
        (Size(3), (3, 2)),
        (MinSize(3), (3, 3)),
        (Size(4), (4, 3)),
        (Size(3), (3, 2)),
        (MinSize(1), (3, 1)),
        (Size(2), (2, 2)),
    ] {
        cluster.ok(set(setting.clone()));
        assert_eq!(sizes(&cluster, "vms"), wanted, "{setting:?}");
    }
}

#[test]
fn an_edit_applies_wholly_or_not_at_all() {
    use PoolSetting::{MinSize, Name, PgNum, Size};
    let mut cluster = Cluster::usual();
    let edit =
        |last| Request::Pool(PoolCommand::Edit(("vms".into(), vec![Size(2), Name("new".into()), last])));
    let before = cluster.state.osd_map().clone();
    assert!(matches!(cluster.refused(edit(PgNum(1))), Refusal::PgNumFixed { .. }));
    assert_eq!(*cluster.state.osd_map(), before);
    cluster.ok(edit(MinSize(1)));
    assert_eq!((sizes(&cluster, "new"), cluster.epoch()), ((2, 1), before.epoch.next()));
}

#[test]
fn the_number_of_groups_of_a_pool_never_falls() {
    let mut cluster = Cluster::usual();
    cluster.ok(set(PoolSetting::PgNum(32)));
    let refusal = cluster.refused(set(PoolSetting::PgNum(31)));
    assert_eq!(refusal, Refusal::PgNumFixed { pool: "vms".to_owned(), have: 32 });
    cluster.ok(set(PoolSetting::PgNum(50)));
    let pool = &cluster.state.osd_map().pools[&PoolId(1)];
    assert_eq!((pool.pg_num, pool.pgp_num, pool.first_pg_num), (50, 32, Some(32)));
}

#[test]
fn removing_needs_the_name_twice_and_takes_the_groups_entries_along() {
    use cairn_mon_api::PgCommand;
    use cairn_types::{OsdId, PgId};
    let mut cluster = Cluster::usual();
    let pg = PgId { pool: PoolId(1), seed: 3 };
    let sets = [(pg, vec![OsdId(1), OsdId(0)])].into();
    cluster.ok(Request::Pg(PgCommand::Temp { from: OsdId(1), sets }));
    cluster.ok(Request::Pg(PgCommand::UpmapItems { pg, items: Some(vec![(OsdId(0), OsdId(1))]) }));
    assert!(matches!(cluster.refused(remove("vms", "vm")), Refusal::Unconfirmed { .. }));
    cluster.ok(set(PoolSetting::Flag(PoolFlag::NoDelete, true)));
    assert!(matches!(cluster.refused(remove("vms", "vms")), Refusal::PoolFlagSet { .. }));
    cluster.ok(set(PoolSetting::Flag(PoolFlag::NoDelete, false)));
    cluster.ok(remove("vms", "vms"));
    let map = cluster.state.osd_map();
    assert!(map.pools.is_empty() && map.pg_temp.is_empty() && map.upmap_items.is_empty());
    assert_eq!(cluster.ok(make_pool("vms")), Reply::Pool { pool: PoolId(2), pg_num: 32 }, "a new number");
}

#[test]
fn snapshot_numbers_grow_and_a_full_pool_says_so() {
    let mut cluster = Cluster::usual();
    let next = || Request::Pool(PoolCommand::NextSnap { name: "vms".to_owned() });
    assert_eq!(cluster.ok(next()), Reply::Snap { snap: SnapId(1) });
    let two = cluster.batch(&[next(), next()]);
    assert_eq!(two, [Ok(Reply::Snap { snap: SnapId(2) }), Ok(Reply::Snap { snap: SnapId(3) })]);
    let remove = |snap| Request::Pool(PoolCommand::RemoveSnap { name: "vms".to_owned(), snap: SnapId(snap) });
    cluster.ok(remove(2));
    let removed_at = cluster.state.osd_map().epoch;
    // A repeated removal is no news for the OSDs.
    cluster.ok(remove(2));
    let pool = &cluster.state.osd_map().pools[&PoolId(1)];
    assert_eq!((pool.removed_snaps.count(), pool.snap_removed_at), (1, removed_at));
    assert!(matches!(cluster.refused(remove(4)), Refusal::NoSnap { snap: SnapId(4), .. }));
    for full in [true, false] {
        cluster.ok(Request::Leader(LeaderCommand::PoolFull { pool: PoolId(1), full }));
        assert_eq!(cluster.state.osd_map().pools[&PoolId(1)].flags.has(PoolFlag::Full), full);
    }
}
