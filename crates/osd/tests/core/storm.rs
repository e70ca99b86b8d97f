//! Random faults while clients append. Every acknowledged append must be there exactly once.

use crate::core::world::{Cable, MS, SECOND, World};
use bytes::Bytes;
use cairn_core::kit::seeds;
use cairn_types::{Level, OsdId};
use cairn_wire::op::OpKind;
use cairn_wire::{ErrorCode, Payload};
use std::collections::BTreeMap;

const OBJECTS: u64 = 6;

/// Appends under faults, then checks the results.
pub fn run(world: &mut World, appends: u32, has_snapshots: bool) {
    let osds: Vec<OsdId> = world.nodes.keys().copied().collect();
    let mut appended: BTreeMap<u64, (u64, u32)> = BTreeMap::new();
    for object in 0..if has_snapshots { 0 } else { OBJECTS } {
        let entries: Vec<_> = (b'a'..b'd').map(|key| (vec![key].into(), vec![key; 100].into())).collect();
        let set = vec![OpKind::OmapSet { entries: entries.into() }];
        world.ask(1, &format!("s{object}"), set, Payload::none());
    }
    for n in 0..appends {
        let object = world.rng.below(OBJECTS);
        let data = Payload::of(0, Bytes::copy_from_slice(&n.to_be_bytes()));
        let client = world.rng.between(1, 3);
        let op = if world.rng.one_in(4) {
            vec![OpKind::Create { exclusive: false }, OpKind::Append { len: 4 }, OpKind::Stat]
        } else {
            vec![OpKind::Append { len: 4 }]
        };
        let tid = world.call(client, &format!("s{object}"), op, data);
        appended.insert(tid, (object, n));
        if has_snapshots && world.rng.one_in(8) {
            world.take_snapshot();
        }
        if has_snapshots && world.rng.one_in(8) {
            let ids = world.snaps.ids.clone();
            world.rng.choose(&ids).copied().into_iter().for_each(|snap| world.remove_snapshot(snap));
        }
        if has_snapshots && world.rng.one_in(4) {
            world.forget_removed_snapshots();
        }
        let pause = world.rng.between(1, 60) * MS;
        world.run(pause);
        match world.rng.below(24) {
            0 | 1 => {
                let down = world.nodes.values().filter(|node| node.osd.is_none()).count();
                let osd = world.rng.choose(&osds).copied().expect("an OSD");
                let survive = world.rng.below(5) as usize;
                if down == 0 {
                    world.kill(osd, survive);
                }
            }
            2..=5 => {
                let down = world.nodes.iter().find(|(_, node)| node.osd.is_none()).map(|(osd, _)| *osd);
                if let Some(osd) = down {
                    world.start(osd);
                }
            }
            6..=8 => world.break_some_conn(),
            9 => {
                let osd = world.rng.choose(&osds).copied().expect("an OSD");
                let node = world.nodes.get_mut(&osd).expect("a node");
                node.isolated = !node.isolated;
                heal_others(world, osd);
            }
            10 => {
                let osd = world.rng.choose(&osds).copied().expect("an OSD");
                world.mark_down(osd);
            }
            11 => {
                for osd in &osds {
                    let survive = world.rng.below(5) as usize;
                    world.kill(*osd, survive);
                }
                for osd in &osds {
                    world.start(*osd);
                }
            }
            12 if n > appends / 2 => world.change(|map| map.levels.cluster = Level::NEWEST),
            13 if world.has_public_network => {
                let osd = world.rng.choose(&osds).copied().expect("an OSD");
                let cable =
                    world.rng.choose(&[None, Some(Cable::Cut), Some(Cable::Refuses), Some(Cable::DropsData)]);
                world.set_cluster_fault(cable.copied().flatten().map(|cable| (osd, cable)));
                let pause = world.rng.between(1, 4_000) * MS;
                world.run(pause);
            }
            _ => {}
        }
    }
    for osd in osds {
        world.nodes.get_mut(&osd).expect("a node").isolated = false;
        if world.nodes[&osd].osd.is_none() {
            world.start(osd);
        }
    }
    world.change(|_| {});
    let done = world.run_until(60, |world| world.calls.values().all(|call| call.answer.is_some()));
    assert!(done, "not all is answered: {}", world.state());
    world.check_copies();
    judge(world, &appended);
    for snap in world.snaps.ids.clone().iter() {
        world.remove_snapshot(*snap);
    }
    assert!(world.run_until(60, |world| world.clones() == 0), "{} clones are left", world.clones());
    assert!(world.run_until(20, |world| world.clone_entries() == 0), "entries of clones are left");
}

/// Reconnects all OSDs except one, so that at most one is isolated at a time.
fn heal_others(world: &mut World, but: OsdId) {
    for (osd, node) in &mut world.nodes {
        node.isolated &= *osd == but;
    }
    world.change(|_| {});
    world.run(SECOND / 100);
}

fn judge(world: &mut World, appended: &BTreeMap<u64, (u64, u32)>) {
    for object in 0..OBJECTS {
        let mut expected: Vec<u32> =
            appended.values().filter(|(at, _)| *at == object).map(|(_, n)| *n).collect();
        let (code, bytes) = world.read(1, &format!("s{object}"));
        assert!(code == ErrorCode::OK || expected.is_empty(), "{code}");
        let mut found: Vec<u32> =
            bytes.as_chunks::<4>().0.iter().map(|bytes| u32::from_be_bytes(*bytes)).collect();
        found.sort_unstable();
        expected.sort_unstable();
        assert_eq!(found, expected, "s{object}: each append once");
    }
}

fn storm(seed: u64) {
    let mut world = World::new(seed, 3 + (seed % 2) as i32);
    // For half of the seeds, an object moves in as many pieces as it has omap entries.
    if seed.is_multiple_of(4) || seed % 4 == 1 {
        world.config.pg.step_bytes = 1;
    }
    if seed.is_multiple_of(3) {
        world.maps[0].levels.cluster = Level::RELEASED;
    }
    world.start_all();
    // Objects with omap entries cannot be preserved for snapshots.
    run(&mut world, 120, seed % 4 > 1);
}

#[test]
fn storms() {
    for seed in seeds::range(1_000..1_012) {
        println!("seed {seed}");
        storm(seed);
    }
}

/// The last fault of the cluster network stays.
#[test]
fn storms_on_two_networks() {
    for seed in seeds::range(0..6) {
        println!("seed {seed}");
        let mut world = World::new(seed, 3 + (seed % 2) as i32);
        world.has_public_network = true;
        world.start_all();
        run(&mut world, 120, false);
    }
}
