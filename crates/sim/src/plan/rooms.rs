//! What happens to two rooms.

use super::{Deed, Planned, Proc, Step};
use crate::network::HostId;
use crate::rng::Rng;
use crate::shape::{Rooms, Shape};
use crate::timeline::Instant;

/// The hosts of a room, with those of its clients; or the witness and the clients outside.
fn place(shape: &Shape, rack: u16) -> Vec<HostId> {
    let rack_of = |host: &HostId| shape.uplink_of(*host).map_or(Rooms::OUTSIDE, |host| host.rack);
    shape.all_hosts().filter(|host| rack_of(host) == rack).collect()
}

/// The loss of a room or of the link, for a plan with other faults.
pub(super) fn draw_loss(rng: &mut Rng, shape: &Shape, for_ms: u64) -> Step {
    let room = rng.below(2) as u16;
    if rng.permille(500) {
        return Step::PowerOff { hosts: place(shape, room), down_ms: for_ms };
    }
    Step::Cut { from: place(shape, room), to: place(shape, 1 - room), both_ways: true, for_ms }
}

struct Story<'a> {
    rng: &'a mut Rng,
    shape: &'a Shape,
    plan: Vec<Planned>,
}

impl Story<'_> {
    fn at(&mut self, ms: u64, step: Step) {
        self.plan.push(Planned { at: Instant(ms * 1_000), step });
    }

    fn place(&self, rack: u16) -> Vec<HostId> {
        place(self.shape, rack)
    }

    fn lose_witness(&mut self, at_ms: u64, down_ms: u64) {
        self.at(at_ms, Step::PowerOff { hosts: vec![self.place(Rooms::OUTSIDE)[0]], down_ms });
    }

    /// Cuts all paths between the rooms, at once or one by one, and repairs them so.
    fn cut_link(&mut self, at_ms: u64, for_ms: u64, spread_max_ms: u64) {
        let [begins_ms, ends_ms] =
            [spread_max_ms, 2 * spread_max_ms].map(|ms| if self.rng.permille(600) { ms } else { 0 });
        let shape = self.shape;
        let behind =
            |uplink| Vec::from_iter(shape.all_hosts().filter(|host| shape.uplink_of(*host) == Some(uplink)));
        let uplinks =
            |rack| shape.hosts.iter().filter(move |host| host.rack == rack && !host.osds.is_empty());
        for (one, other) in uplinks(0).flat_map(|one| uplinks(1).map(move |other| (one, other))) {
            let late_ms = self.rng.between(0, begins_ms);
            let for_ms = for_ms + begins_ms - late_ms + self.rng.between(0, ends_ms);
            self.at(
                at_ms + late_ms,
                Step::Cut { from: behind(one), to: behind(other), both_ways: true, for_ms },
            );
        }
    }
}

pub(super) fn draw(rng: &mut Rng, shape: &Shape) -> Vec<Planned> {
    let (room, at_ms, for_ms) = (rng.below(2) as u16, rng.between(6_000, 7_000), rng.between(11_000, 13_000));
    let mut story = Story { rng, shape, plan: Vec::new() };
    story.at(2_000, Step::Operator(Deed::Stretch));
    let case = shape.rooms.and_then(|rooms| rooms.case).unwrap_or(0);
    match case {
        0 => story.at(at_ms, Step::PowerOff { hosts: story.place(room), down_ms: for_ms }),
        1 => {
            let to = [story.place(1 - room), story.place(Rooms::OUTSIDE)].concat();
            story.at(at_ms, Step::Cut { from: story.place(room), to, both_ways: true, for_ms });
        }
        2 | 3 => story.cut_link(at_ms, for_ms, 3_000),
        4 => story.lose_witness(at_ms, for_ms),
        5 => {
            story.cut_link(at_ms, for_ms + 8_000, 2_000);
            let (after_ms, down_ms) = (story.rng.between(0, 8_000), story.rng.between(1_000, 6_000));
            story.lose_witness(at_ms + after_ms, down_ms);
        }
        6 => {
            story.at(at_ms, Step::PowerOff { hosts: story.place(room), down_ms: for_ms + 8_000 });
            let others = shape.hosts.iter().filter(|host| host.rack == 1 - room);
            let osds: Vec<_> = others.flat_map(|host| host.osds.clone()).collect();
            let (osd, after_ms) =
                (osds[story.rng.below(osds.len() as u64) as usize], story.rng.between(5_000, 10_000));
            story.at(at_ms + after_ms, Step::Kill { process: Proc::Osd(osd), down_ms: for_ms });
        }
        7 => {
            let mut next_ms = at_ms;
            while next_ms < at_ms + 17_000 {
                let cut_ms = story.rng.between(300, 7_000);
                story.cut_link(next_ms, cut_ms, 300);
                next_ms += cut_ms + story.rng.between(1_000, 4_000);
            }
        }
        // The power returns before the link.
        8 => {
            story.at(at_ms, Step::PowerOff { hosts: story.place(room), down_ms: 8_000 });
            story.cut_link(at_ms + 1_000, for_ms + 4_000, 0);
        }
        // The link fails while a room still lacks what it has missed.
        _ => {
            story.at(at_ms, Step::PowerOff { hosts: story.place(room), down_ms: 8_000 });
            let after_ms = story.rng.between(8_000, 10_000);
            story.cut_link(at_ms + after_ms, for_ms, 0);
        }
    }
    // One room has just enough shards, so it cannot lose a disk as well.
    if case != 6 && story.rng.permille(200) {
        story.at(3_000, Step::Operator(Deed::Code(Some((2, 2)), false)));
    }
    story.plan.sort_by_key(|planned| planned.at);
    story.plan
}
