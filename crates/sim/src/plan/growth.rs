//! Actions that split and move groups.

use super::{Deed, Planned, Step};
use crate::network::HostId;
use crate::rng::Rng;
use crate::shape::Shape;
use crate::timeline::Instant;
use cairn_types::OsdId;

/// An action on one of the two pools, or on CRUSH. A request with a delay is made from the map of its time, and is
/// sent that many milliseconds later.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Growth {
    /// Gives a pool `more` groups. If it `spreads`, `pgp_num` follows at once.
    Split { pool: usize, more: u32, spreads: bool },
    /// Puts all groups of a pool on random OSDs that its rule allows.
    Scatter { pool: usize, seed: u64, delay_ms: u64 },
    /// Edits CRUSH, with or without pinning groups to where they are.
    Crush { edit: Edit, pin: bool, delay_ms: u64 },
}

/// A change of the CRUSH map.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Edit {
    /// Sets an OSD's weight, in quarters.
    Weight(OsdId, u32),
    /// Sets an OSD's class.
    Class(OsdId, &'static str),
    /// Moves a host into a rack.
    Rack(HostId, u16),
    /// Replaces the map by one in which an OSD has another host.
    Host(OsdId, HostId),
    /// Gives a pool a class and a failure domain.
    Rule(usize, Option<&'static str>, &'static str),
}

impl Growth {
    pub(super) fn kind(&self) -> &'static str {
        match self {
            Growth::Split { .. } => "split",
            Growth::Scatter { .. } => "upmaps",
            Growth::Crush { .. } => "CRUSH edit",
        }
    }
}

pub(super) fn draw(rng: &mut Rng, shape: &Shape, osd: OsdId) -> Step {
    let (pool, host) = (usize::from(rng.permille(700)), HostId(rng.below(shape.hosts.len() as u64) as u16));
    let (class, delay_ms) = (["ssd", "hdd"][rng.below(2) as usize], rng.below(2) * rng.below(2_000));
    let edit = match rng.below(100) {
        0..=29 => return Step::Operator(Deed::Grow(Growth::Scatter { pool, seed: rng.next(), delay_ms })),
        30..=34 => return Step::Operator(Deed::Reweight(osd, rng.below(1_000) as u32)),
        35..=39 => return Step::Operator(Deed::Replace(osd)),
        40..=49 => Edit::Weight(osd, rng.between(4, 8) as u32),
        50..=59 => Edit::Class(osd, class),
        60..=69 => Edit::Rack(host, rng.below(3) as u16),
        70..=84 => Edit::Host(osd, host),
        _ => Edit::Rule(
            pool,
            rng.permille(500).then_some(class),
            ["osd", "host", "rack"][rng.below(3) as usize],
        ),
    };
    Step::Operator(Deed::Grow(Growth::Crush { edit, pin: rng.permille(500), delay_ms }))
}

/// Adds splits soon after other steps, while copies differ.
pub(super) fn add_splits(rng: &mut Rng, plan: &mut Vec<Planned>) {
    for _ in 0..rng.between(1, 3) {
        let other = &plan[rng.below(plan.len() as u64) as usize];
        let until_back_ms = match other.step {
            Step::Kill { down_ms, .. } | Step::KillPrimary { down_ms } if down_ms < 3_000 => {
                rng.below(2) * down_ms
            }
            _ => 0,
        };
        let within_us = [5_000, 100_000, 2_000_000][rng.below(3) as usize];
        let at = Instant(other.at.0 + until_back_ms * 1_000 + rng.below(within_us));
        let (pool, more) = (usize::from(rng.permille(800)), rng.between(1, 4) as u32);
        plan.push(Planned {
            at,
            step: Step::Operator(Deed::Grow(Growth::Split { pool, more, spreads: rng.permille(400) })),
        });
    }
}
