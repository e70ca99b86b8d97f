//! Read errors that pass or last, on all replicas or on more disks than the code has parity.

use super::super::World;
use super::super::verifier::Deed as Operation;
use super::script::{Outcome, holds, shape_of, start};
use crate::canary::Canary;
use crate::plan::{Deed, Proc};
use crate::shape::Shape;
use cairn_types::{OsdId, SnapId};
use cairn_wire::ErrorCode;
use cairn_wire::op::OpKind;

fn empty_caches(world: &mut World, osds: &[OsdId]) -> Outcome {
    osds.iter().try_for_each(|osd| {
        world.kill(*osd)?;
        world.start(Proc::Osd(*osd));
        world.until_at_rest()
    })
}

/// Folds an object and its snapshot, and returns three holders that then cannot read.
fn fail_three_holders(world: &mut World) -> Result<Vec<OsdId>, String> {
    world.write(0, 0, 192)?;
    world.snapshot()?;
    world.write(0, 0, 64)?;
    world.set_code(4, 2)?;
    let holders: Vec<_> = world.mere_holders().into_iter().map(|(_, osd)| osd).take(3).collect();
    empty_caches(world, &holders)?;
    holders.iter().for_each(|osd| world.osds[osd].disk.fail_data_reads());
    assert!(world.read(0, 0, 192 << 10).is_err());
    Ok(holders)
}

fn loses_nothing(meanwhile: impl Fn(&mut World, &[OsdId])) {
    holds(shape_of(8), &[], |world| -> Outcome {
        let holders = fail_three_holders(world)?;
        meanwhile(world, &holders);
        world.wait(6)?;
        assert!(world.read(0, 0, 192 << 10).is_err());
        world.wait(4)?;
        world.osds.values_mut().for_each(|node| node.disk.heal());
        world.wait(30)?;
        world.verify()
    });
}

#[test]
fn a_repair_keeps_what_it_cannot_read() {
    loses_nothing(|_, _| {});
}

#[test]
fn a_rebuild_keeps_what_it_cannot_read() {
    loses_nothing(|world, holders| holders[..2].iter().for_each(|osd| world.replace_disk(*osd)));
}

#[test]
fn a_move_waits_for_what_it_cannot_read() {
    loses_nothing(|world, holders| {
        world.deed(&Deed::Out(holders[2]));
        holders[..2].iter().for_each(|osd| world.replace_disk(*osd));
    });
}

#[test]
fn a_change_of_the_code_waits_for_what_it_cannot_read() {
    for code in [None, Some((2, 1))] {
        loses_nothing(|world, _| world.deed(&Deed::Code(code, false)));
    }
}

#[test]
fn a_move_ends_although_the_errors_last() {
    holds(shape_of(8), &[], |world| {
        let drained = fail_three_holders(world)?[0];
        world.deed(&Deed::Out(drained));
        world.until("it is drained", |world| world.set().osds().all(|osd| osd != drained))?;
        assert!(world.read(0, 0, 192 << 10).is_err());
        Ok(())
    });
}

/// Writes an object, and returns its replicas, which then have it only on their disks.
fn replicate(world: &mut World) -> Result<Vec<OsdId>, String> {
    world.write(0, 0, 192)?;
    world.wait(3)?;
    empty_caches(world, &world.replicas())?;
    Ok(world.replicas())
}

fn has_unfound(world: &mut World) -> bool {
    world.pg_on(world.replicas()[0]).unfound_count() > 0
}

#[test]
fn a_block_that_no_replica_can_read_fails_alone_and_returns() {
    holds(shape_of(3), &[], |world| {
        let data = world.random(192);
        world.write_as(false, 0, 0, data.clone())?;
        world.wait(3)?;
        empty_caches(world, &world.replicas())?;
        let fail_block = |world: &World, at: usize| {
            world.osds.values().for_each(|node| node.disk.fail_reads_of_block(&data[at..][..4_096]));
        };
        fail_block(world, 8_192);
        // Longer than replicas wait for an error to pass, if they have to give it up.
        for minutes in [0, 11] {
            world.wait(60 * minutes)?;
            let since = world.now();
            assert!(world.read(0, 8_192, 4_096).unwrap_err().contains(&format!("{:?}", ErrorCode::IO)));
            world.read(0, 0, 8_192)?;
            world.write(0, 64 << 10, 4)?;
            assert!(world.now().since(since).as_millis() < 500 && !has_unfound(world));
        }
        world.osds.values_mut().for_each(|node| node.disk.heal());
        world.verify()?;

        // A write ends the error too.
        empty_caches(world, &world.replicas())?;
        fail_block(world, 16_384);
        world.read(0, 16_384, 4_096).expect_err("no replica can read it");
        world.write(0, 16_384, 4)?;
        world.verify()
    });
}

/// Checks that nothing is lost if `begin` changes a part of a block that no replica can read for a while.
fn merges_only_intact_blocks(shape: Shape, begin: impl Fn(&mut World) -> Outcome) {
    let run = |canary| {
        let world = &mut start(1, shape.clone(), canary)?;
        begin(world)?;
        // The change may fail.
        world.osds.values_mut().for_each(|node| node.hurt = true);
        world.wait(20)?;
        world.osds.values_mut().for_each(|node| node.disk.heal());
        world.until_answered()?;
        world.osds.values_mut().for_each(|node| node.hurt = false);
        world.wait(30)?;
        world.until_at_rest()?;
        world.verify()
    };
    run(None).unwrap();
    println!("{}", run(Some(Canary::Pg(cairn_pg::Canary::MergeUnchecked))).expect_err("the bug is found"));
}

#[test]
fn a_change_of_a_part_of_an_unreadable_block_loses_nothing() {
    for (op, len) in [
        (OpKind::Write { offset: 4_608, len: 512 }, 512),
        (OpKind::Write { offset: 4_096, len: 8_704 }, 8_704),
        (OpKind::Zero { offset: 4_000, len: 4_192 }, 0),
        (OpKind::Truncate { size: 10_000 }, 0),
    ] {
        merges_only_intact_blocks(shape_of(3), |world| {
            replicate(world)?.iter().for_each(|osd| world.osds[osd].disk.fail_data_reads());
            // The next write finds the object in the cache, as the fast path needs it.
            world.write(0, 64 << 10, 4)?;
            let (op, data) = (op.clone(), vec![7; len].into());
            world.submit_verified(Operation { object: 0, snap: SnapId::HEAD, op, data, is_bulk: false });
            Ok(())
        });
    }
}

#[test]
fn an_unfolding_waits_for_the_replicated_part_of_a_block() {
    merges_only_intact_blocks(shape_of(12), |world| {
        world.write(0, 0, 192)?;
        world.set_code(4, 2)?;
        // Holders that cannot read keep the block half coded, until the replicas have it only on their disks.
        let holders: Vec<_> = world.mere_holders().into_iter().map(|(_, osd)| osd).collect();
        empty_caches(world, &holders)?;
        holders.iter().for_each(|osd| world.osds[osd].disk.fail_data_reads());
        world.write_as(false, 0, 512, vec![7; 512])?;
        world.deed(&Deed::Code(None, false));
        world.wait(20)?;
        world.replicas().iter().for_each(|osd| world.osds[osd].disk.fail_data_reads());
        holders.iter().for_each(|osd| world.osds.get_mut(osd).unwrap().disk.heal());
        Ok(())
    });
}

#[test]
fn replicas_give_up_after_ten_minutes_of_errors_if_a_backfill_needs_the_object() {
    holds(shape_of(4), &[], |world| {
        let replicas = replicate(world)?;
        replicas.iter().for_each(|osd| world.osds[osd].disk.fail_data_reads());
        world.deed(&Deed::Out(replicas[2]));
        world.until("it is unfound", has_unfound)?;
        let waited = world.read(0, 0, 192 << 10).unwrap_err();
        assert!(waited.starts_with("in a minute"), "{waited}");
        world.wait(8 * 60)?;
        world.wait(2 * 60).expect_err("the read fails");
        world.until_at_rest()?;
        assert!(world.led().any(|stats| stats.state.inconsistent));
        Ok(())
    });
}

#[test]
fn an_object_with_many_lost_ranges_serves_the_rest() {
    holds(shape_of(3), &[], |world| {
        let data = world.random(130 * 8);
        for (offset, part) in (0..).step_by(64 << 10).zip(data.chunks(64 << 10)) {
            world.write_as(false, 0, offset, part.to_vec())?;
        }
        world.wait(3)?;
        empty_caches(world, &world.replicas())?;
        for node in world.osds.values() {
            data.chunks(4_096).step_by(2).for_each(|block| node.disk.rot_block(block));
        }
        world.read(0, 0, 4_096).expect_err("it is lost");
        (0..130).try_for_each(|pair| world.read(0, 8_192 * pair + 4_096, 4_096))
    });
}
