//! The table of the holders of shards.

use super::support::{Cluster, boot, create, make_pool};
use cairn_mon_api::{LeaderCommand, OsdCommand, PgCommand, PoolCommand, PoolSetting, Request, ShardsDone};
use cairn_types::{Holder, OsdId, PgId, Ratio, ShardSet};

fn set(setting: PoolSetting) -> Request {
    Request::Pool(PoolCommand::Set { name: "vms".into(), setting })
}

fn sets(cluster: &Cluster) -> Vec<(PgId, ShardSet)> {
    cluster.state.osd_map().shards.iter().map(|(pg, sets)| (*pg, sets[0].clone())).collect()
}

fn plan(cluster: &mut Cluster, percent: u32) {
    cluster.ok(Request::Leader(LeaderCommand::PlaceShards([(OsdId(1), Ratio::percent(percent))].into())));
}

fn filled((pg, set): &(PgId, ShardSet)) -> Request {
    Request::Pg(PgCommand::Shards(ShardsDone {
        from: OsdId(1),
        pg: *pg,
        code: set.code.id,
        filled: Some(set.changed),
    }))
}

/// Returns the number of positions that have moved.
fn settle(cluster: &mut Cluster) -> usize {
    let mut moved = 0;
    loop {
        plan(cluster, 10);
        let moving: Vec<_> = sets(cluster).into_iter().filter(|(_, set)| set.has_target()).collect();
        if moving.is_empty() {
            return moved;
        }
        moved +=
            moving.iter().flat_map(|(_, set)| &set.holders).filter(|holder| holder.target.is_some()).count();
        assert!(moved < 1_000, "the placement does not come to rest");
        cluster.batch(&moving.iter().map(filled).collect::<Vec<_>>());
    }
}

fn coded(hosts: &str) -> Cluster {
    let mut cluster = Cluster::with_osds(&hosts.split(' ').collect::<Vec<_>>());
    cluster.ok(make_pool("vms"));
    cluster.ok(set(PoolSetting::Coding(Some((4, 2)))));
    assert_eq!(settle(&mut cluster), 0);
    cluster
}

fn positions(cluster: &Cluster, osd: i32) -> usize {
    sets(cluster)
        .iter()
        .flat_map(|(_, set)| &set.holders)
        .filter(|holder| holder.complete() == Some(OsdId(osd)))
        .count()
}

#[test]
fn a_new_osd_gets_its_share_and_nothing_else_moves() {
    let mut cluster = coded("a b c d e f");
    cluster.ok(set(PoolSetting::PgNum(128)));
    assert_eq!((settle(&mut cluster), positions(&cluster, 0)), (0, 128));
    cluster.ok(create(6, "g"));
    cluster.ok(boot(6, 1));
    assert_eq!(settle(&mut cluster), positions(&cluster, 6));
    assert!((0..7).all(|osd| positions(&cluster, osd).abs_diff(128 * 6 / 7) <= 5));
}

#[test]
fn the_shards_of_a_drained_osd_move_once() {
    let mut cluster = coded("a b c d e f");
    cluster.ok(Request::Osd(OsdCommand::Out { osds: vec![OsdId(0)] }));
    cluster.ok(create(6, "g"));
    cluster.ok(boot(6, 1));
    assert_eq!(settle(&mut cluster), sets(&cluster).len());
}

#[test]
fn a_disk_is_rebuilt_on_its_own_machine_if_the_others_have_their_shards() {
    let mut cluster = coded("a b c a b c a b c");
    let had = positions(&cluster, 0);
    cluster.ok(Request::Osd(OsdCommand::Down { osds: vec![OsdId(0)] }));
    assert_eq!(settle(&mut cluster), 0);
    cluster.ok(Request::Osd(OsdCommand::Destroy { osd: OsdId(0), confirmed: true }));
    assert_eq!(settle(&mut cluster), had);
    assert!(
        sets(&cluster).iter().all(|(_, set)| (0..3).all(|host| set
            .osds()
            .filter(|osd| osd.0 % 3 == host)
            .count()
            == 2))
    );
}

#[test]
fn a_holder_that_folds_have_left_out_catches_up_and_a_late_report_does_not_count() {
    let (mut cluster, down) = (coded("a b c d e f"), Request::Osd(OsdCommand::Down { osds: vec![OsdId(0)] }));
    cluster.ok(down.clone());
    plan(&mut cluster, 86);
    assert!(
        sets(&cluster).iter().all(|(_, set)| set.holders.iter().filter_map(Holder::complete).count() == 5)
    );
    cluster.ok(boot(0, 2));
    plan(&mut cluster, 10);
    let late: Vec<_> = sets(&cluster).iter().map(filled).collect();
    for request in [down, boot(0, 3)] {
        cluster.ok(request);
        plan(&mut cluster, 10);
    }
    cluster.batch(&late);
    assert_eq!(positions(&cluster, 0), 0);
    assert_eq!(settle(&mut cluster), sets(&cluster).len());
}

#[test]
fn a_rebuild_keeps_its_targets_when_more_holders_fail() {
    let mut cluster = coded("a b c d e f g");
    let down = |osds: &[OsdId]| Request::Osd(OsdCommand::Down { osds: osds.into() });
    cluster.ok(down(&[OsdId(0)]));
    cluster.ok(Request::Osd(OsdCommand::Out { osds: vec![OsdId(0)] }));
    plan(&mut cluster, 10);
    let rebuilding = sets(&cluster).into_iter().find(|(_, set)| set.has_target()).unwrap();
    let others: Vec<_> = rebuilding.1.serving(cluster.state.osd_map()).take(2).collect();
    cluster.ok(down(&others));
    plan(&mut cluster, 10);
    assert!(sets(&cluster).contains(&rebuilding));
}

#[test]
fn an_unfolding_stops_only_where_a_backfill_would() {
    let mut cluster = coded("a b c d e f");
    cluster.ok(set(PoolSetting::Coding(None)));
    for (percent, is_stopped) in [(86, false), (84, false), (90, true), (84, false)] {
        plan(&mut cluster, percent);
        let pressure = cluster.state.osd_map().pools.values().next().unwrap().coding.pressure;
        assert_eq!(pressure == cairn_types::Pressure::Urgent, is_stopped, "{percent}");
    }
}
