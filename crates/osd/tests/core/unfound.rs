//! Unfound objects: reports to operators, and requests to give them up.

use crate::core::world::World;
use cairn_osd::core::Osd;
use cairn_pg::ObjectKey;
use cairn_types::OsdId;
use cairn_wire::op::{OpKind, OpOutput, OpReply, Unfound, UnfoundWitness, WitnessState};
use cairn_wire::{ErrorCode, Payload};

fn ask(world: &mut World, op: OpKind) -> OpReply {
    world.ask(1, "a", vec![op], Payload::none()).0
}

fn unfound(world: &mut World) -> Unfound {
    let reply = ask(world, OpKind::ListUnfound { after: None, max: 10 });
    let OpOutput::Unfound(unfound) = &reply.results[0].output else { panic!("{reply:?}") };
    Unfound::clone(unfound)
}

/// Deletes every trace of an object from the disk of an OSD.
fn lose(world: &mut World, osd: OsdId, name: &str) {
    let object = world.object(name);
    let (pg, key) = (world.pg_of(&object), ObjectKey::new(object));
    let store = &mut world.nodes.get_mut(&osd).expect("a node").store;
    for state in [&mut store.durable, &mut store.view] {
        state.groups.get_mut(&pg).expect("a group").objects.remove(&key).expect("an object");
    }
}

#[test]
fn what_no_copy_has_is_given_up_when_nobody_is_left_to_be_asked() {
    let mut world = World::started(23, 3);
    let away = OsdId(2);
    world.write(1, "a", 0, b"old");
    world.kill(away, 4);
    assert!(world.run_until(5, |world| !world.map().is_up(away)));
    world.write(1, "a", 0, b"new");
    lose(&mut world, OsdId(0), "a");
    lose(&mut world, OsdId(1), "a");
    let is_unfound = |world: &World| {
        let cores = world.nodes.values().filter_map(|node| node.osd.as_ref());
        cores.flat_map(Osd::groups).any(|group| group.unfound_count() == 1)
    };
    world.start(away);
    assert!(world.run_until(20, is_unfound), "{}", world.state());
    world.kill(away, 4);
    assert!(world.run_until(5, |world| !world.map().is_up(away)));
    assert!(world.run_until(20, is_unfound), "{}", world.state());

    // The OSD that is down has had a copy since the object was written.
    let found = unfound(&mut world);
    assert_eq!((found.total, found.searched, found.next), (1, 0, None));
    assert_eq!(found.objects[0].object, world.object("a"));
    let states = [WitnessState::Asked, WitnessState::Asked, WitnessState::Down];
    let witness = |(osd, state)| UnfoundWitness { osd: OsdId(osd), state };
    assert_eq!(found.witnesses[..], [0, 1, 2].into_iter().zip(states).map(witness).collect::<Vec<_>>());
    let refused = ask(&mut world, OpKind::GiveUpUnfound { is_forced: false });
    assert_eq!(refused.code, ErrorCode::CANCELED);
    assert_eq!(unfound(&mut world).total, 1);

    world.change(|map| {
        let epoch = map.epoch;
        map.osds.get_mut(&away).expect("an OSD").lost_at = epoch;
    });
    world.run(crate::core::world::SECOND);
    let given_up = ask(&mut world, OpKind::GiveUpUnfound { is_forced: false });
    assert_eq!(given_up.results[0].output, OpOutput::GivenUp { deleted: 1, left: 0 });
    assert_eq!(unfound(&mut world), Unfound::default());
    assert_eq!(world.read(1, "a").0, ErrorCode::NOENT);
    assert_eq!(world.write(1, "b", 0, b"goes on").code, ErrorCode::OK);
    // The lost OSD returns after all.
    world.start(away);
    world.check_copies();
    assert_eq!(world.read(1, "a").0, ErrorCode::NOENT);
}
