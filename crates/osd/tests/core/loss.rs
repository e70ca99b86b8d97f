//! Groups whose current replicas are all lost.

use crate::core::world::{MS, POOL, SECOND, World};
use cairn_pg::Canary;
use cairn_types::OsdId;
use cairn_wire::ErrorCode;

const ALL: [OsdId; 3] = [OsdId(0), OsdId(1), OsdId(2)];
const OBJECTS: usize = 48;

fn name(n: usize) -> String {
    format!("o{n}")
}

fn write_all(world: &mut World, content: &[u8]) {
    (0..OBJECTS).for_each(|n| assert_eq!(world.write(1, &name(n), 0, content).code, ErrorCode::OK));
}

fn read_all(world: &mut World, code: ErrorCode, content: &[u8]) {
    (0..OBJECTS)
        .for_each(|n| assert!(world.read(1, &name(n)) == (code, content.to_vec()), "{n}: {}", world.state()));
}

fn stop(world: &mut World, osds: &[OsdId]) {
    osds.iter().for_each(|osd| world.kill(*osd, 4));
    osds.iter().for_each(|osd| world.mark_down(*osd));
}

fn mark_lost(world: &mut World, osds: &[OsdId]) {
    world.change(|map| {
        let epoch = map.epoch;
        osds.iter().for_each(|osd| map.osds.get_mut(osd).unwrap().lost_at = epoch);
    });
}

fn replace(world: &mut World, osds: &[OsdId]) {
    stop(world, osds);
    mark_lost(world, osds);
    for &osd in osds {
        world.replace_disk(osd);
        world.start(osd);
    }
}

fn give_up(world: &mut World) {
    world.change(|map| {
        let epoch = map.epoch;
        map.pools.get_mut(&POOL).unwrap().loss.get_or_insert_default().pgs =
            (0..8).map(|seed| (seed, (epoch, 3))).collect();
    });
    assert!(world.run_until_clean(60), "{}", world.state());
}

fn first_read_after_a_loss(canary: Option<Canary>) -> (World, ErrorCode) {
    let mut world = World::new(1, 3);
    Canary::set(canary);
    world.start_all();
    write_all(&mut world, b"data");
    replace(&mut world, &ALL);
    let (code, _) = world.read(1, &name(0));
    (world, code)
}

#[test]
fn a_lost_group_fails_until_it_is_given_up_each_time() {
    assert_eq!(first_read_after_a_loss(Some(Canary::ServeWithoutLostData)).1, ErrorCode::NOENT);
    let (mut world, code) = first_read_after_a_loss(None);
    assert_eq!(code, ErrorCode::IO);
    for _ in 0..2 {
        world.run(30 * SECOND);
        stop(&mut world, &ALL);
        ALL.into_iter().for_each(|osd| world.start(osd));
        read_all(&mut world, ErrorCode::IO, b"");
        assert_eq!(world.write(1, "new", 0, b"data").code, ErrorCode::IO);
        give_up(&mut world);
        read_all(&mut world, ErrorCode::NOENT, b"");
        write_all(&mut world, b"more");
        replace(&mut world, &ALL);
    }
}

#[test]
fn an_outdated_replica_serves_only_after_that_and_a_returning_disk_at_once() {
    for returns in [true, false] {
        let mut world = World::started(2, 3);
        write_all(&mut world, b"old");
        stop(&mut world, &ALL[..1]);
        write_all(&mut world, b"new");
        stop(&mut world, &ALL[1..]);
        mark_lost(&mut world, &ALL[1..]);
        world.start(ALL[0]);
        read_all(&mut world, ErrorCode::IO, b"");
        if returns {
            world.start(ALL[1]);
            world.run(5 * SECOND);
        } else {
            replace(&mut world, &ALL[1..]);
            give_up(&mut world);
        }
        read_all(&mut world, ErrorCode::OK, if returns { b"new" } else { b"old" });
    }
}

#[test]
fn the_parts_of_a_split_stay_lost() {
    let (mut world, _) = first_read_after_a_loss(None);
    world.split(16);
    world.run(5 * SECOND);
    let groups = world.nodes.values().flat_map(|node| &node.osd).flat_map(|osd| osd.groups());
    assert_eq!(groups.filter(|group| group.is_lost()).count(), 16);
}

#[test]
fn a_group_that_loses_its_sources_during_a_backfill_can_be_given_up() {
    for seed in [0, 3, 6, 11] {
        let mut world = World::started(seed, 3);
        let content = [7; 16 << 10];
        write_all(&mut world, &content);
        world.disk_bytes_per_ms = Some(4 << 10);
        replace(&mut world, &ALL[..1]);
        let copied = |world: &World| {
            world.nodes[&ALL[0]].store.durable.groups.values().map(|it| it.objects.len() as u64).sum::<u64>()
        };
        assert!((0..20_000).any(|_| {
            world.run(MS);
            copied(&world) > 2 * seed
        }));
        replace(&mut world, &ALL[1..]);
        let codes: Vec<_> = (0..OBJECTS).map(|n| world.read(1, &name(n)).0).collect();
        assert!(
            codes.contains(&ErrorCode::IO) && !codes.contains(&ErrorCode::NOENT),
            "seed {seed}: {codes:?}"
        );
        give_up(&mut world);
        world.check_copies();
        write_all(&mut world, &content);
        read_all(&mut world, ErrorCode::OK, &content);
    }
}
