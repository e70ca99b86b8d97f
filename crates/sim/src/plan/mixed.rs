//! All features at once: under faults of each kind, a cluster is upgraded, coded, stretched and grown.

use super::{Deed, Growth, Planned, Step, coding, draw_images, growth, rooms};
use crate::rng::Rng;
use crate::shape::{Profile, Shape};
use crate::timeline::Instant;
use cairn_types::OsdId;

/// The only code here that survives a room.
const CODE_OF_ROOMS: (u8, u8) = (2, 2);

fn draw_code(rng: &mut Rng, shape: &Shape) -> Step {
    match shape.rooms {
        Some(_) => Step::Operator(Deed::Code(Some(CODE_OF_ROOMS), rng.permille(250))),
        None => coding::draw_code(rng, shape),
    }
}

/// Whether the operator of two rooms leaves this to `cairn cluster stretch`.
fn changes_layout(step: &Step) -> bool {
    matches!(
        step,
        Step::Operator(
            Deed::Size(_)
                | Deed::MinSize(_)
                | Deed::AddMon(_)
                | Deed::RemoveMon(_)
                | Deed::Grow(Growth::Crush { .. })
        )
    )
}

pub(super) fn draw(rng: &mut Rng, shape: &Shape, osd: OsdId, for_ms: u64) -> Step {
    loop {
        let step = match rng.below(100) {
            0..=3 => draw_code(rng, shape),
            4..=5 => Step::Operator(Deed::Code(None, false)),
            6..=19 => growth::draw(rng, shape, osd),
            20..=29 => draw_images(rng, shape, super::Proc::Osd(osd), for_ms),
            30..=49 if shape.rooms.is_some() => rooms::draw_loss(rng, shape, for_ms),
            _ => super::draw_step(rng, Profile::Heavy, shape),
        };
        if shape.rooms.is_none() || !changes_layout(&step) {
            return step;
        }
    }
}

/// Adds what happens in each run. Rooms need the newest level, but a code does not.
pub(super) fn add(rng: &mut Rng, shape: &Shape, plan: &mut Vec<Planned>) {
    growth::add_splits(rng, plan);
    let mut at = |ms: u64, step| plan.push(Planned { at: Instant(ms * 1_000), step });
    let finished_ms = rng.between(2_000, shape.busy_ms / 2);
    at(rng.between(1_000, shape.busy_ms / 2), draw_code(rng, shape));
    at(finished_ms, Step::Operator(Deed::FinishUpgrade));
    if shape.rooms.is_some() {
        at(finished_ms + rng.between(1, 3_000), Step::Operator(Deed::Stretch));
    }
}
