//! Which shards a PG removes while it is not clean.

use super::script::{holds, shape, shape_of};
use crate::plan::{Deed, Proc};
use crate::shape::Shape;
use cairn_coding::Canary as Bug;
use std::time::Duration;

#[test]
fn a_full_primary_removes_garbage_before_it_recovers() {
    holds(Shape { data_bytes: 16 << 20, ..shape_of(6) }, &[], |world| {
        (0..3).try_for_each(|object| world.write(object, 0, 64))?;
        world.set_code(4, 2)?;
        let primary = world.replicas()[0];
        let position = world.set().osds().position(|osd| osd == primary).unwrap();
        world.pause_recovery(true);
        world.kill(primary)?;
        (0..2).try_for_each(|object| world.delete(object))?;
        (1..3).try_for_each(|object| world.write(object, 0, 4))?;
        world.wait(2)?;
        world.start(Proc::Osd(primary));
        world.until("the deleted object has no shard", |world| world.shelf(position).2.len() == 2)?;
        world.add_ballast(primary, 900)?;
        world.until("the replaced object has none", |world| world.shelf(position).2.len() == 1)?;
        assert!(world.pg_on(primary).settled().is_none());
        assert_eq!(world.shelf(position).2[0].name, "disk.2");
        world.pause_recovery(false);
        world.verify()
    });
}

#[test]
fn a_holder_is_swept_while_another_is_down() {
    holds(shape_of(6), &[], |world| {
        world.write(0, 0, 64)?;
        world.set_code(4, 2)?;
        let holders = world.mere_holders();
        holders[..2].iter().try_for_each(|(_, osd)| world.kill(*osd))?;
        world.delete(0)?;
        world.wait(2)?;
        world.start(Proc::Osd(holders[0].1));
        world.until("its shard is gone", |world| world.shelf(holders[0].0).2.is_empty())
    });
}

#[test]
fn a_fold_that_may_be_redone_keeps_its_shards() {
    holds(Shape { data_bytes: 16 << 20, ..shape() }, &[Bug::SweepBeforeRedo, Bug::MoveBeforeRedo], |world| {
        world.write(0, 0, 64)?;
        world.deed(&Deed::MinSize(1));
        world.pause_recovery(true);
        world.wait(3)?;
        let [primary, next, ahead] = world.replicas()[..] else { panic!("three replicas") };
        let head = world.pg_on(ahead).log().head();
        world.deed(&Deed::Code(Some((3, 3)), false));
        world.osds.values_mut().for_each(|node| node.disk.slow_us = 10_000);
        world.until("the shards are being stored", |world| world.shards_stored == 6)?;
        let ([from, to], lost) =
            ([primary, next].map(|osd| world.host_of(Proc::Osd(osd))), world.mere_holders()[0]);
        world.network.clog(from, to, world.now() + Duration::from_secs(5));
        world.until("one replica has the fold", |world| world.pg_on(ahead).log().head() > head)?;
        world.kill(primary)?;
        world.wait(10)?;
        assert_eq!(world.pg_on(ahead).log().head(), head);
        (world.shelf(lost.0).2.len() == 1).then_some(()).ok_or("a shard was removed")?;
        // The flag would stop the rebuild too.
        world.add_ballast(ahead, 995)?;
        world.pause_recovery(false);
        world.begin_rebuild(lost)?;
        world.until_rebuilt(lost.0)?;
        (world.shelf(lost.0).2.len() == 1).then_some(()).ok_or("a shard was not rebuilt")?;

        // Only the folded state is left.
        [primary, next].into_iter().for_each(|osd| world.replace_disk(osd));
        world.verify()
    });
}
