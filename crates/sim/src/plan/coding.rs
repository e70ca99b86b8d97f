//! Erasure coding in a plan.

use super::{Deed, Planned, Proc, Step, draw_narrow};
use crate::rng::Rng;
use crate::shape::{Profile, Shape};
use crate::timeline::Instant;
use cairn_types::OsdId;

/// Lower seeds are the fixed ones of the tests, and canaries are known by them.
const FIRST_SEED: u64 = 1_000_000_000;

pub(super) fn draw_code(rng: &mut Rng, shape: &Shape) -> Step {
    let founders = i32::from(shape.osds - shape.late_osds);
    let disks = || shape.hosts.iter().map(|host| host.osds.iter().filter(|osd| osd.0 < founders).count());
    let fits =
        |(k, m): &(u8, u8)| disks().map(|disks| disks.min((*m).into())).sum::<usize>() >= (k + m).into();
    let codes: Vec<_> = [(2, 1), (2, 2), (3, 2), (3, 3), (4, 2), (4, 2)].into_iter().filter(fits).collect();
    Step::Operator(Deed::Code(rng.choose(&codes).copied(), rng.permille(250)))
}

/// Turns erasure coding on in half of the seeds. The indexes of `ageing` are sized for replicas alone, and
/// `rooms` and `mixed` have codes of their own.
pub(super) fn add(seed: u64, profile: Profile, shape: &Shape, plan: &mut Vec<Planned>) {
    if profile == Profile::Coded
        || seed >= FIRST_SEED
            && seed % 2 == 1
            && ![Profile::Ageing, Profile::Rooms, Profile::Mixed].contains(&profile)
    {
        let rng = &mut Rng::fork(seed, "coding");
        plan.insert(0, Planned { at: Instant(rng.between(500, 2_000) * 1_000), step: draw_code(rng, shape) });
    }
}

pub(super) fn draw(rng: &mut Rng, shape: &Shape, osd: OsdId, for_ms: u64) -> Step {
    match rng.below(100) {
        0..=9 => draw_code(rng, shape),
        10..=14 => Step::Operator(Deed::Code(None, false)),
        15..=29 => Step::Operator(Deed::Out(osd)),
        30..=34 => Step::Operator(Deed::In(osd)),
        35..=42 => Step::Operator(Deed::Replace(osd)),
        43..=47 => Step::Operator(Deed::Split(rng.between(3, 4) as u32)),
        // The guest must learn the result of each write, so it is neither killed nor fenced.
        _ => match draw_narrow(rng, shape, osd, Proc::Osd(osd), for_ms.min(4_000)) {
            Step::Operator(Deed::Block(_)) => Step::Operator(Deed::Down(osd)),
            step => step,
        },
    }
}
