//! The table of the holders of shards.

use super::support::{Cluster, boot, create, make_pool};
use cairn_mon_api::{
    LeaderCommand, OsdCommand, PgCommand, PoolCommand, PoolSetting, Request, ShardsDone, ShardsUsed,
};
use cairn_types::{Holder, OsdId, PgId, Ratio, ShardLoads, ShardSet};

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
        changed: set.changed,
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

/// Plans with OSDs of 1,000 bytes, of which some are in use, and positions of 10 bytes.
fn plan_with_sizes(cluster: &mut Cluster, used: u64) {
    let map = cluster.state.osd_map();
    let osds = map.osds.keys().map(|osd| (*osd, (used, 1_000))).collect();
    let loads = ShardLoads { osds, positions: map.shards.keys().map(|pg| (*pg, 10)).collect() };
    cluster.ok(Request::Leader(LeaderCommand::PlanShards(loads)));
}

fn use_all(cluster: &mut Cluster) {
    let shards = cluster.state.osd_map().shards.clone();
    for (&pg, set) in shards.iter().flat_map(|(pg, sets)| sets.iter().map(move |set| (pg, set))) {
        cluster.ok(Request::Pg(PgCommand::UseShards(ShardsUsed { from: OsdId(1), pg, code: set.code.id })));
    }
}

fn lose(cluster: &mut Cluster, osds: &[i32]) {
    let osds = Vec::from_iter(osds.iter().copied().map(OsdId));
    cluster.batch(&[
        Request::Osd(OsdCommand::Down { osds: osds.clone() }),
        Request::Osd(OsdCommand::Out { osds }),
    ]);
}

#[test]
fn a_rebuild_reserves_its_bytes_and_stops_below_backfillfull() {
    let mut cluster = coded("a b c d e f g");
    lose(&mut cluster, &[0]);
    plan_with_sizes(&mut cluster, 860);
    let targets =
        sets(&cluster).into_iter().flat_map(|(_, set)| set.holders).filter_map(|holder| holder.target);
    let targets = Vec::from_iter(targets.map(|(osd, _)| osd));
    let most = targets.iter().map(|osd| targets.iter().filter(|other| *other == osd).count()).max();
    assert_eq!(most, Some(3), "a fourth position would take an OSD to 90 %");
}

#[test]
fn a_set_without_data_is_never_lost() {
    let mut cluster = coded("a b c d e f g h");
    cluster.ok(set(PoolSetting::Coding(Some((3, 1)))));
    plan_with_sizes(&mut cluster, 100);
    lose(&mut cluster, &[1, 2]);
    let gone = [OsdId(1), OsdId(2)];
    assert_eq!(cairn_balance::shards::lost_with(cluster.state.osd_map(), &gone).count(), 0);
    plan_with_sizes(&mut cluster, 100);
    let map = cluster.state.osd_map();
    assert!(map.shards.values().all(|sets| sets[1].is_whole(map) && !sets[1].has_target()));
}

#[test]
fn a_change_of_the_code_goes_back_and_a_late_report_retires_nothing() {
    let mut cluster = coded("a b c d e f");
    let (pg, first) = sets(&cluster).remove(0);
    let change = |cluster: &mut Cluster, code| {
        cluster.ok(set(PoolSetting::Coding(Some(code))));
        plan_with_sizes(cluster, 100);
        use_all(cluster);
    };
    change(&mut cluster, (2, 2));
    let late = ShardsDone { from: OsdId(1), pg, code: first.code.id, filled: None, changed: first.changed };
    // Five OSDs could not take this code anew.
    lose(&mut cluster, &[5]);
    change(&mut cluster, (4, 2));
    assert_eq!(cluster.state.osd_map().pools[&pg.pool].coding.code, Some(first.code));
    change(&mut cluster, (2, 2));
    cluster.ok(Request::Pg(PgCommand::Shards(late)));
    assert_eq!(cluster.state.osd_map().shard_sets(pg).len(), 2);
}
