//! Faults with which a part of the network half works. One begins early in a run, and lasts to its end.

use super::{Deed, Growth, Planned, Step};
use crate::network::HostId;
use crate::rng::Rng;
use crate::shape::Shape;
use crate::timeline::Instant;
use cairn_types::OsdId;

/// What happens to packets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Damage {
    /// All are lost.
    Cut,
    /// Full ones are lost, as with a wrong MTU.
    DropsLarge,
    /// So many of a thousand are lost.
    Loss(u64),
}

/// A lasting fault.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Partial {
    /// The path between two hosts is damaged, or all paths of one.
    Path {
        /// One end.
        host: HostId,
        /// The other end; `None` for all hosts, also those of clients.
        peer: Option<HostId>,
        /// Whether it hits the packets from `host`, and those to it.
        directions: [bool; 2],
        /// What happens to them.
        damage: Damage,
    },
    /// A firewall drops what other hosts send to the public port of an OSD. Its links work.
    Firewall(OsdId),
    /// The data lane of one connection carries nothing more, while its pings pass.
    Stall {
        /// Number of data messages that still pass anywhere. The next one picks the connection.
        after: u64,
        /// Whether TCP notices nothing, as behind a proxy that hangs. This hits only links between OSDs.
        is_acknowledged: bool,
    },
}

impl Partial {
    pub(super) fn kind(&self) -> &'static str {
        match self {
            Partial::Path { damage: Damage::Cut, directions: [true, true], .. } => "lasting cut of a pair",
            Partial::Path { damage: Damage::Cut, .. } => "lasting one-way cut",
            Partial::Path { damage: Damage::DropsLarge, .. } => "lasting loss of large packets",
            Partial::Path { damage: Damage::Loss(_), .. } => "lasting heavy loss",
            Partial::Firewall(_) => "blocked public port",
            Partial::Stall { .. } => "stalled connection",
        }
    }
}

pub(super) fn draw(rng: &mut Rng, shape: &Shape, founders: u16) -> Vec<Planned> {
    let hosts = shape.hosts.iter().filter(|host| host.osds.iter().any(|osd| osd.0 < founders.into()));
    let mut hosts: Vec<HostId> = hosts.map(|host| host.id).collect();
    rng.shuffle(&mut hosts);
    let directions = [[true, true], [true, true], [true, false], [false, true]][rng.below(4) as usize];
    // The port of the only monitor is no partial fault.
    let peer = (shape.mons == 1 || rng.permille(400)).then_some(hosts[1]);
    let path = |peer, damage| Partial::Path { host: hosts[0], peer, directions, damage };
    let fault = match rng.below(10) {
        0..=2 => path(Some(hosts[1]), Damage::Cut),
        3..=4 => path(peer, Damage::DropsLarge),
        5..=7 => path(peer, Damage::Loss(rng.between(300, 700))),
        _ => Partial::Stall { after: rng.below(50), is_acknowledged: rng.permille(500) },
    };
    let mut at = |from_ms, to_ms| Instant(rng.between(from_ms, to_ms) * 1_000);
    let mut plan = vec![Planned { at: at(3_000, 5_000), step: Step::Partial(fault) }];
    if founders < shape.osds {
        let split = Growth::Split { pool: 0, more: 3 * shape.pg_num, spreads: true };
        let grows_at = at(1_000, 12_000);
        plan.push(Planned { at: grows_at, step: Step::Operator(Deed::AddOsds) });
        plan.push(Planned { at: at(1_000, 14_000).max(grows_at), step: Step::Operator(Deed::Grow(split)) });
    }
    if rng.permille(100) {
        plan[0].step = Step::Partial(Partial::Firewall(OsdId(rng.below(founders.into()) as i32)));
    }
    plan.sort_by_key(|planned| planned.at);
    plan
}
