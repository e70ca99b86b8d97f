//! What conversions, restarts and scrubs cost, and what they must not skip.

use super::super::World;
use super::script::{Outcome, holds, shape, start};
use crate::plan::{Deed, Proc};
use crate::shape::Shape;
use cairn_coding::Canary as Bug;
use cairn_mon_api::{PoolCommand, PoolSetting, Request};
use cairn_types::{OsdId, SpaceStat, Timestamp};

fn space(world: &World) -> SpaceStat {
    world.verifier.digest.pools[&world.pgid().pool].space
}

fn restart(world: &mut World, osd: OsdId) -> Outcome {
    world.kill(osd)?;
    world.wait(3)?;
    world.start(Proc::Osd(osd));
    world.until_at_rest()
}

#[test]
fn a_coded_read_takes_the_fast_path_and_one_block_of_a_shard() {
    holds(shape(), &[], |world| {
        world.write(0, 0, 64)?;
        world.set_code(4, 2)?;
        world.verify()?;
        let counts = |world: &World| {
            let cores = world.osds.values().filter_map(|node| node.core.as_ref());
            (cores.map(|core| core.path_counts().short_reads).sum::<u64>(), world.verifier.shard_blocks_read)
        };
        let before = counts(world);
        (0..16).try_for_each(|block| world.read(0, block << 12, 4_096))?;
        assert_eq!(counts(world), (before.0 + 16, before.1 + 16));
        Ok(())
    });
}

#[test]
fn conversions_read_each_block_once_however_many_snapshots_share_it() {
    let mut world = start(1, shape(), None).unwrap();
    // Zeros in a part of each block make it compressible.
    let mut data = world.random(192);
    data.chunks_mut(4_096).for_each(|block| block[1_024..].fill(0));
    world.write_as(false, 0, 0, data).unwrap();
    for block in 0..40 {
        world.snapshot().unwrap();
        world.write(0, block << 12, 4).unwrap();
    }
    world.set_code(4, 2).unwrap();
    for (code, compresses) in
        [(Some((3, 2)), false), (Some((3, 2)), true), (Some((2, 2)), false), (None, false)]
    {
        world.verifier.shard_blocks_read = 0;
        world.deed(&Deed::Code(code, compresses));
        world.until_at_rest().unwrap();
        // It has 48 + 40 blocks. A changed block of compressed data takes its chunk of four with it.
        let (read, most) = (
            world.verifier.shard_blocks_read,
            if code == Some((3, 2)) && !compresses { 88 } else { 48 + 4 * 40 },
        );
        assert!((48..=most).contains(&read), "{code:?}, {compresses}: {read} blocks");
        world.verify().unwrap();
    }
}

#[test]
fn a_restart_lists_no_object() {
    holds(shape(), &[], |world| {
        (0..3).try_for_each(|object| world.write(object, 0, 64))?;
        world.set_code(4, 2)?;
        world.wait(10)?;
        let before = (world.verifier.scans, world.shard_requests);
        for osd in world.replicas().into_iter().chain([world.mere_holders()[0].1]) {
            world.kill(osd)?;
            world.wait(3)?;
            world.start(Proc::Osd(osd));
            world.wait(10)?;
            assert_eq!((world.verifier.scans, world.shard_requests), before, "{osd}");
        }
        // The next primary finds a deletion in the log.
        world.delete(0)?;
        restart(world, world.replicas()[0])
    });
}

#[test]
fn the_next_primary_removes_what_an_interrupted_fold_has_left() {
    holds(shape(), &[Bug::PutBeforeHandover], |world| {
        world.write(0, 0, 64)?;
        world.set_code(4, 2)?;
        world.wait(10)?;
        let (primary, slow, stored) = (world.replicas()[0], world.mere_holders()[0].1, world.shards_stored);
        world.osds.get_mut(&slow).unwrap().disk.slow_us = 300_000;
        world.write(1, 0, 64)?;
        world.until("a fold has begun", |world| world.shards_stored > stored + 3)?;
        world.stop(Proc::Osd(primary), false);
        let (name, setting) = (super::super::operator::POOL.into(), PoolSetting::CodingEager(false));
        world.demand(Request::Pool(PoolCommand::Set { name, setting }));
        world.osds.get_mut(&slow).unwrap().disk.slow_us = 0;
        restart(world, primary)
    });
}

#[test]
fn a_scrub_counts_only_with_all_shards_and_goes_on_at_the_next_primary() {
    holds(Shape { scrubs: true, ..shape() }, &[], |world| {
        (0..3).try_for_each(|object| world.write(object, 0, 64))?;
        world.set_code(4, 2)?;
        let last = |world: &World| world.pg_on(world.replicas()[0]).info().history.last_scrub;
        let holder = world.mere_holders()[0].1;
        world.kill(holder)?;
        world.wait(150)?;
        assert_eq!(last(world), Timestamp(0));

        // While a client is active, each object has a share of a minute.
        world.start(Proc::Osd(holder));
        while world.verifier.shard_sums < 3 * 6 {
            world.read(0, 0, 512)?;
            // A client counts as active for 100 ms.
            world.advance_by(50)?;
        }
        for _ in 0..8 {
            world.read(0, 0, 512)?;
            world.wait(1)?;
        }
        assert_eq!(last(world), Timestamp(0));
        let primary = world.replicas()[0];
        world.verifier.shard_sums = 0;
        restart(world, primary)?;
        while last(world) == Timestamp(0) {
            assert!(world.now().0 < 600_000_000, "the scrub does not end");
            world.advance_by(100)?;
        }
        assert_eq!(world.verifier.shard_sums, 0);
        Ok(())
    });
}

#[test]
fn thin_objects_stay_replicated_and_all_figures_are_what_is_allocated() {
    holds(Shape { mgr: true, disk_bytes: vec![32 << 20; 7], ..shape() }, &[], |world| {
        world.write(0, 188 << 10, 4)?;
        let mut data = world.random(128);
        data.chunks_mut(16 << 10).for_each(|chunk| chunk[2_048..].fill(1));
        world.write_as(false, 1, 0, data)?;
        world.wait(6)?;
        let stat = world.verifier.digest.pools[&world.pgid().pool];
        assert_eq!((stat.stored_bytes, stat.used_bytes), (132 << 10, 3 * (132 << 10)));
        for (compresses, data_kib) in [(false, 128), (true, 32)] {
            world.deed(&Deed::Code(Some((4, 2)), compresses));
            world.until_at_rest()?;
            world.wait(4)?;
            let found = space(world);
            let kib = [found.replicated_bytes, found.coded_bytes, found.compressed_bytes, found.shard_bytes]
                .map(|it| it >> 10);
            assert_eq!(kib, [4, 128, data_kib, data_kib * 3 / 2]);
        }
        world.verify()
    });
}
