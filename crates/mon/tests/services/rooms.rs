//! A cluster that is stretched over two rooms.

use crate::services::support::{Cluster, boot, create, make_pool};
use cairn_mon_api::keys::{Holder, KeyPolicy};
use cairn_mon_api::{CrushChange, OsdCommand, PoolCommand, PoolSetting, Request, RuleSpec, StretchSpec};
use cairn_types::{OsdId, PoolId};

const POOL: PoolId = PoolId(1);

/// Room a is to have osd.0 to osd.3, on two machines, and room b the others, on three.
fn cluster() -> Cluster {
    let mut cluster = Cluster::with_osds(&["a1", "a1", "a2", "a2", "b1", "b2", "b3"]);
    cluster.ok(make_pool("vms"));
    cluster
}

fn stretch(first: &[&str], second: &[&str], witness: &str) -> CrushChange {
    let room =
        |name: &str, machines: &[&str]| (name.to_owned(), machines.iter().map(|&it| it.into()).collect());
    CrushChange::Stretch(Some(StretchSpec {
        rooms: [room("a", first), room("b", second)],
        witness: witness.into(),
    }))
}

fn usual() -> CrushChange {
    stretch(&["a1", "a2"], &["b1", "b2", "b3"], "w")
}

fn stretched() -> Cluster {
    let mut cluster = cluster();
    cluster.ok(cluster.edit([usual()]));
    cluster
}

#[track_caller]
fn has_two_in_each_room(cluster: &Cluster) {
    for set in cluster.sets() {
        assert_eq!((set.len(), set.iter().filter(|osd| **osd < 4).count()), (4, 2), "{set:?}");
    }
}

#[test]
fn stretching_keeps_the_replicas_that_fit_and_can_be_undone() {
    let mut cluster = cluster();
    let before = cluster.sets();
    cluster.ok(cluster.edit([usual()]));
    has_two_in_each_room(&cluster);
    for (old, new) in before.iter().zip(cluster.sets()) {
        let stay = if old.iter().all(|osd| *osd >= 4) { 2 } else { 3 };
        assert_eq!(old.iter().filter(|osd| new.contains(osd)).count(), stay, "{old:?} to {new:?}");
    }
    cluster.ok(make_pool("later"));
    let pools =
        Vec::from_iter(cluster.map().pools.values().map(|pool| (pool.size, pool.min_size, pool.crush_rule)));
    assert_eq!(pools, [(4, 2, pools[0].2); 2]);

    let before = cluster.sets();
    cluster.ok(cluster.edit([CrushChange::Stretch(None)]));
    assert!(cluster.map().stretch.is_none() && cluster.map().pools.values().all(|pool| pool.size == 3));
    for (old, new) in before.iter().zip(cluster.sets()) {
        assert!(new.len() == 3 && new.iter().all(|osd| old.contains(osd)), "{old:?} to {new:?}");
    }
}

#[test]
fn rooms_that_cannot_hold_the_pools_are_refused() {
    let mut cluster = cluster();
    for (change, words) in [
        (stretch(&["a1"], &["a2", "b1", "b2", "b3"], "w"), "room a has 1: add disks"),
        (stretch(&["a1", "a2"], &["b1", "b2"], "w"), "b3 has osd.6, and must be in room a or b"),
        (stretch(&["a1", "a2"], &["b1", "b2"], "b3"), "a witness has no OSDs"),
        (stretch(&["a1", "a2"], &["a2", "b1", "b2", "b3"], "w"), "'a2' is named twice"),
    ] {
        cluster.says(cluster.edit([change]), words);
    }
}

#[test]
fn a_pool_keeps_its_device_class() {
    let mut cluster = cluster();
    let ssd = |osd| CrushChange::Class { osd: OsdId(osd), class: Some("ssd".into()) };
    let rule = RuleSpec { root: "default".into(), class: Some("ssd".into()), failure_domain: "host".into() };
    cluster.ok(cluster.edit([ssd(0), ssd(2), ssd(4), CrushChange::PoolRule { pool: POOL, rule }]));
    cluster.says(cluster.edit([usual()]), "OSDs of class ssd in each room, and room b has 1");
    cluster.ok(cluster.edit([ssd(6)]));
    cluster.ok(cluster.edit([usual()]));
    assert!(cluster.sets().iter().all(|set| set.len() == 4 && set.iter().all(|osd| osd % 2 == 0)));
}

#[test]
fn a_code_survives_a_room_or_is_refused() {
    let code =
        |code| Request::Pool(PoolCommand::Set { name: "vms".into(), setting: PoolSetting::Coding(code) });
    let mut cluster = stretched();
    cluster.refused(code(Some((3, 2))));
    cluster.ok(code(Some((2, 2))));

    let mut cluster = self::cluster();
    cluster.ok(code(Some((3, 2))));
    cluster.says(cluster.edit([usual()]), "coding");
}

#[test]
fn a_new_machine_gets_data_only_in_a_room() {
    let mut cluster = stretched();
    cluster.says(create(7, "w"), "w is the witness, and takes no OSD");
    cluster.ok(create(7, "b4"));
    cluster.ok(boot(7, 1));
    let room_of_new = |cluster: &Cluster| cluster.map().stretch.as_ref().unwrap().room_of_osd(OsdId(7));
    assert_eq!(room_of_new(&cluster), None);
    let to = |rack: &str| CrushChange::Rack { host: "b4".into(), rack: Some(rack.into()) };
    cluster.says(cluster.edit([to("c")]), "must be in room a or b");
    cluster.ok(cluster.edit([to("b")]));
    assert_eq!(room_of_new(&cluster), Some(1));
    has_two_in_each_room(&cluster);
}

#[test]
fn a_lost_room_does_not_fill_the_other_one() {
    let mut cluster = stretched();
    cluster.ok(Request::Osd(OsdCommand::Out { osds: (0..4).map(OsdId).collect() }));
    assert!(cluster.sets().iter().all(|set| set.iter().filter(|osd| (4..7).contains(*osd)).count() == 2));
}

#[test]
fn two_key_holders_of_one_room_are_barred_unless_no_others_exist() {
    let cluster = stretched();
    let barred = |names: &[&str]| {
        let holder = |name: &&str| (name.parse().unwrap(), Holder { key: [1; 32], is_outdated: false });
        let policy = KeyPolicy { holders: names.iter().map(holder).collect(), ..KeyPolicy::default() };
        let pairs = policy.pairs_in_one_room(cluster.map().stretch.as_ref().unwrap());
        Vec::from_iter(pairs.iter().map(|pair| pair.join("+")))
    };
    assert_eq!(barred(&["a1", "a2", "b1", "b2", "w"]), ["a1+a2", "b1+b2"]);
    assert_eq!(barred(&["a1", "b1", "roomless"]), ["a1+roomless", "b1+roomless"]);
    assert!(barred(&["b1", "b2", "b3"]).is_empty());
}
