//! Power cuts of all machines during folds, from which two disks do not return.

use super::script::{Outcome, shape_of, start};
use crate::network::HostId;
use cairn_core::kit::seeds;
use cairn_types::OsdId;

fn cut_power(seed: u64, lost: [i32; 2]) -> Outcome {
    let world = &mut start(seed, shape_of(6), None)?;
    (0..3).try_for_each(|object| world.write(object, 0, 192))?;
    world.set_code(4, 2)?;
    world.verifier.is_scripted = false;
    let (shards, ms) = (world.shards_stored + world.rng_disk.between(1, 150), world.rng_disk.below(4));
    world.until("shards are being stored", |world| world.shards_stored >= shards)?;
    world.advance_by(ms)?;
    world.verifier.is_scripted = true;

    let hosts: Vec<_> = (0..=6).map(HostId).collect();
    world.power_off(&hosts);
    lost.into_iter().for_each(|osd| world.replace_disk(OsdId(osd)));
    world.wait(1)?;
    world.power_on(&hosts);
    world.until_answered()?;
    world.verify()?;
    world.until_at_rest()?;
    world.verify()
}

#[test]
fn any_two_disks_can_be_lost_after_a_power_cut() {
    let (first, cuts) = (seeds::first(1), seeds::runs(15));
    let pairs = (0..6).flat_map(|a| (0..a).map(move |b| [a, b]));
    for (seed, lost) in (first..first + cuts).zip(pairs.cycle().skip(first as usize % 15)) {
        assert_eq!(cut_power(seed, lost), Ok(()), "seed {seed}");
    }
}
