//! Erasure coding and lost data, in states that random faults rarely reach.

mod costs;
mod garbage;
mod power;
mod read_errors;
mod script;
mod space;
mod unfound;

use super::client::named;
use crate::plan::{Deed, Proc};
use crate::shape::Shape;
use cairn_coding::Canary as Bug;
use cairn_store::Edit;
use cairn_types::OsdId;
use script::{MONITOR, OSDS, holds, shape};
use std::time::Duration;

const CHUNK: u64 = 16 << 10;

#[test]
fn shards_are_rebuilt_below_min_size_and_stay_shared() {
    holds(shape(), &[], |world| {
        // More shards than one listing has.
        (0..3).try_for_each(|object| world.write(object, 0, 192))?;
        for block in 0..44 {
            world.snapshot()?;
            (0..3).try_for_each(|object| world.write(object, block << 12, 4))?;
        }
        world.set_code(4, 2)?;
        let (replicas, holders) = (world.replicas(), world.mere_holders());
        let position = holders[0].0;
        let shared = |world: &mut super::World| -> u64 {
            let (osd, shelf, shards) = world.shelf(position);
            let pairs = shards.windows(2).filter(|pair| pair[0].name == pair[1].name);
            pairs
                .flat_map(|pair| {
                    world.store(osd).shared_extents(shelf, &pair[1], &pair[0], &[(0, 3 * CHUNK)]).unwrap()
                })
                .map(|(_, len)| len)
                .sum()
        };
        let before = shared(world);
        world.deed(&Deed::MinSize(3));
        world.kill(replicas[1])?;
        world.begin_rebuild(holders[0])?;
        world.until_rebuilt(position)?;
        assert!(!world.pg_on(replicas[0]).is_serving());
        assert_eq!((world.shelf(position).2.len(), shared(world)), (135, before));

        holders[1..3].iter().try_for_each(|(_, osd)| world.kill(*osd))?;
        world.start(Proc::Osd(replicas[1]));
        world.verify()
    });
}

#[test]
fn an_unfound_object_keeps_its_shards_and_gets_them_rebuilt() {
    holds(shape(), &[Bug::SweepUnfoundObject], |world| {
        let primary = world.replicas()[0];
        world.write(0, 0, 64)?;
        world.kill(primary)?;
        for deed in [Deed::Out(primary), Deed::MinSize(1), Deed::Code(Some((2, 4)), false)] {
            world.deed(&deed);
        }
        world.write(1, 0, 64)?;
        world.wait(10)?;
        let (replicas, lost) = (world.replicas(), world.mere_holders()[0]);
        world.pause_recovery(true);
        world.deed(&Deed::In(primary));
        world.wait(1)?;
        world.start(Proc::Osd(primary));
        world.wait(10)?;
        replicas.iter().try_for_each(|osd| world.kill(*osd))?;
        world.pause_recovery(false);
        world.until("objects are unfound", |world| world.pg_on(primary).unfound_count() > 0)?;

        world.begin_rebuild(lost)?;
        world.until_rebuilt(lost.0)?;
        (world.shelf(lost.0).2.len() == 2).then_some(()).ok_or("a shard is missing")?;
        replicas.iter().for_each(|osd| world.start(Proc::Osd(*osd)));
        world.verify()
    });
}

#[test]
fn a_late_report_does_not_end_a_newer_rebuild() {
    holds(shape(), &[Bug::EndMoveWithoutSince], |world| {
        world.write(0, 0, 64)?;
        world.set_code(3, 2)?;
        let (host, holders, stored) =
            (world.host_of(Proc::Osd(world.replicas()[0])), world.mere_holders(), world.shards_stored);
        world.begin_rebuild(holders[0])?;
        world.until("the shard is being stored", |world| world.shards_stored > stored)?;
        let until = world.now() + Duration::from_secs(2);
        world.network.clog(host, MONITOR, until);
        world.network.clog(MONITOR, host, until + Duration::from_millis(300));
        world.wait(1)?;
        world.begin_rebuild(holders[1])?;
        world.until_rebuilt(holders[1].0)?;
        (world.shelf(holders[1].0).2.len() == 1).then_some(()).ok_or("a complete holder is empty".into())
    });
}

#[test]
fn lost_blocks_stay_errors_and_let_a_code_be_retired() {
    for code in [None, Some((2, 2))] {
        holds(shape(), &[], |world| {
            world.write(0, 0, 128)?;
            world.set_code(4, 1)?;
            let lost = world.mere_holders()[..2].to_vec();
            lost.iter().for_each(|(_, osd)| world.replace_disk(*osd));
            world.deed(&Deed::Code(code, false));
            world.until("the code is retired", |world| {
                world.map().shard_sets(world.pgid()).iter().all(|set| set.code.data != 4)
            })?;
            for chunk in 0..8 {
                let read = world.read(0, chunk * CHUNK, CHUNK);
                if lost.iter().any(|(position, _)| *position as u64 == chunk % 4) {
                    assert!(read.unwrap_err().contains(&format!("{:?}", cairn_wire::ErrorCode::IO)))
                } else {
                    read?
                }
            }
            assert!(world.pg_on(world.replicas()[0]).info().history.is_inconsistent());
            world.until_at_rest()?;
            let restored = world.random(128);
            world.write_as(true, 0, 0, restored)?;
            world.until_at_rest()?;
            // The next primary has no cached state.
            world.kill(world.replicas()[0])?;
            world.verify()
        });
    }
}

#[test]
fn a_fold_has_a_damaged_replica_repaired() {
    holds(shape(), &[], |world| {
        let (primary, data) = (world.replicas()[0], world.random(64));
        world.write_as(false, 0, 0, data.clone())?;
        world.store(primary).request_checkpoint();
        world.wake_store(primary);
        world.wait(2)?;
        world.osds[&primary].disk.rot_block(&data[..4_096]);
        world.set_code(4, 2)?;
        assert_eq!(world.shelf(0).2.len(), 1);
        world.verify()
    });
}

#[test]
fn bulk_writes_go_straight_to_shards_unless_a_holder_hangs() {
    holds(shape(), &[Bug::SweepRunningFold, Bug::SweepNewerEpoch], |world| {
        world.set_code(3, 2)?;
        let (pgid, replica, slow) = (world.pgid(), world.replicas()[1], world.mere_holders()[0].1);
        world.osds.get_mut(&slow).unwrap().disk.slow_us = 10_000;
        let write = |world: &mut super::World, step: u64| {
            let data = world.random(40);
            world.write_as(true, 0, (step * 7 % 38) << 12, data)?;
            Ok::<_, String>(
                world.store(replica).extents(pgid, &named(pgid.pool, "disk.0".into()), 0, u64::MAX).unwrap(),
            )
        };
        for step in 0..40 {
            write(world, step)?.is_empty().then_some(()).ok_or("a replica has got the data")?;
        }
        world.verify()?;
        world.until_at_rest()?;

        world.osds.get_mut(&slow).unwrap().disk.hangs = true;
        let since = world.now();
        for step in 0..10 {
            assert!(!write(world, step)?.is_empty());
        }
        assert!(world.now().since(since) < Duration::from_secs(6));
        world.disk_answers(slow);
        world.until_at_rest()?;
        world.verify()
    });
}

#[test]
fn a_scrub_repairs_wrong_parity() {
    holds(Shape { scrubs: true, ..shape() }, &[Bug::ScrubSkipsParity], |world| {
        world.write(0, 0, 64)?;
        world.set_code(4, 2)?;
        let ((osd, shelf, shards), (first, ..)) = (world.shelf(4), world.shelf(0));
        world.tamper(
            osd,
            (shelf, &shards[0]),
            Edit::Write { offset: 0, data: vec![7; 4_096].into(), checksums: None },
        )?;
        world.wait(80)?;
        world.kill(first)?;
        world.verify()
    });
}

#[test]
fn an_absent_shard_is_decoded() {
    holds(shape(), &[Bug::AbsentShardIsZeros], |world| {
        world.write(0, 0, 64)?;
        world.set_code(4, 2)?;
        let (osd, shelf, shards) = world.shelf(0);
        world.osds.get_mut(&osd).unwrap().hurt = true;
        world.tamper(osd, (shelf, &shards[0]), Edit::Remove)?;
        world.verify()
    });
}

#[test]
fn blocks_with_one_checksum_are_not_shared() {
    holds(shape(), &[Bug::EqualChecksumIsEqual], |world| {
        let mut block = world.random(4);
        world.write_as(false, 0, 0, block.clone())?;
        world.snapshot()?;
        // The polynomial of CRC-32.
        block.iter_mut().zip([0x41, 0x06, 0x71, 0xdb, 0x01]).for_each(|(byte, term)| *byte ^= term);
        world.write_as(false, 0, 0, block)?;
        world.set_code(4, 2)?;
        world.verify()
    });
}

#[test]
fn a_full_cluster_folds_and_its_writers_wait_for_that() {
    holds(Shape { data_bytes: 16 << 20, ..shape() }, &[Bug::FoldPricedAsWrite], |world| {
        world.write(0, 0, 192)?;
        // The others only take from this PG, which ends at backfillfull.
        let replicas = world.replicas();
        let permille = |osd| if replicas.contains(&osd) { 972 } else { 880 };
        (0..OSDS.into()).map(OsdId).try_for_each(|osd| world.add_ballast(osd, permille(osd)))?;
        world.wait(10)?;
        assert!(world.write(1, 0, 4).is_err());
        world.osds.values_mut().for_each(|node| node.disk.slow_us = 20_000);
        world.deed(&Deed::Code(Some((4, 2)), false));
        world.until("a fold has begun", |world| world.shards_stored > 0)?;
        world.write(1, 0, 4)?;
        // Folding makes no room for this.
        let refused = (0..8).try_for_each(|part| world.write(2, part << 17, 128)).unwrap_err();
        assert!(refused.contains(&format!("{:?}", cairn_wire::ErrorCode::NOSPC)), "{refused}");
        Ok(())
    });
}

#[test]
fn hundreds_of_lost_ranges_let_a_code_be_retired() {
    holds(shape(), &[], |world| {
        (0..3).try_for_each(|part| world.write(0, part << 17, 128))?;
        world.set_code(2, 1)?;
        world.deed(&Deed::MinSize(1));
        let lost: Vec<_> = world.set().osds().skip(1).collect();
        lost.iter().try_for_each(|osd| world.kill(*osd))?;
        (0..384).try_for_each(|kib| world.write_as(false, 0, kib << 10, vec![1; 512]))?;
        world.deed(&Deed::Code(None, false));
        lost.iter().for_each(|osd| world.replace_disk(*osd));
        world.until("the code is retired", |world| world.map().shard_sets(world.pgid()).is_empty())?;
        for sector in 0..768 {
            assert_eq!(
                world.read(0, 512 * sector, 512).is_ok(),
                sector % 2 == 0 || sector % 64 < 32,
                "{sector}"
            );
        }
        Ok(())
    });
}

#[test]
fn writes_need_no_shard() {
    holds(shape(), &[], |world| {
        world.write(0, 0, 192)?;
        world.set_code(4, 2)?;
        for (offset, len) in [(512, 512), (8_192, 4_096), (CHUNK - 512, 4_096)] {
            let before = world.shard_requests;
            world.write_as(false, 0, offset, vec![1; len])?;
            assert_eq!(world.shard_requests, before);
            world.until_at_rest()?;
            assert!(world.shard_requests > before);
            world.snapshot()?;
        }
        world.verify()
    });
}

#[test]
fn a_fold_causes_no_clone() {
    holds(shape(), &[Bug::FoldMakesClone], |world| {
        world.snapshot()?;
        world.write(0, 0, 64)?;
        world.set_code(4, 2)?;
        world.write(0, 0, 4)?;
        let (pgid, primary) = (world.pgid(), world.replicas()[0]);
        let objects = world.store(primary).list(pgid, None, usize::MAX).unwrap();
        (objects.iter().filter(|object| object.name == "disk.0").count() == 1)
            .then_some(())
            .ok_or("it has a clone")?;
        world.verify()
    });
}

#[test]
fn writers_wait_a_while_for_the_monitors_to_let_a_degraded_pg_fold() {
    // Without a mgr they never learn that it is full.
    holds(Shape { data_bytes: 16 << 20, ..shape() }, &[], |world| {
        world.set_code(4, 2)?;
        world.kill(world.mere_holders()[0].1)?;
        world.write(0, 0, 192)?;
        world.add_ballast(world.replicas()[0], 972)?;
        world.wait(10)?;
        let (since, refused) = (world.now(), world.write(1, 0, 4).unwrap_err());
        assert!(refused.contains(&format!("{:?}", cairn_wire::ErrorCode::NOSPC)), "{refused}");
        assert!((15..30).contains(&world.now().since(since).as_secs()));
        Ok(())
    });
}
