//! Faults: crashes, pauses, partitions, late maps and damaged disks.

use super::{Ev, MS, Node, Violation, World};
use crate::store::{BLOCK_BYTES, WHOLE};
use cairn_pg::*;
use cairn_types::{Epoch, OsdId};

impl World {
    pub(super) fn count(&mut self, fault: &'static str) {
        *self.faults.entry(fault).or_default() += 1;
    }

    pub fn crash(&mut self, osd: OsdId, detect_ms: u64) {
        self.count("crash");
        self.log(|| format!("crash {osd}"));
        let survive = self.rng.below(self.nodes[&osd].store.pending.len() as u64 + 1) as usize;
        let node = self.node(osd);
        if !node.alive {
            return;
        }
        node.store.crash(survive);
        node.alive = false;
        node.paused = false;
        node.life += 1;
        node.pg = None;
        node.stats = None;
        node.held.clear();
        node.pieces.clear();
        node.slots.clear();
        node.last_hardened = 0;
        let life = node.life;
        self.after(detect_ms * MS, Ev::MarkDown { osd, life });
    }

    pub fn restart(&mut self, osd: OsdId) {
        if self.nodes[&osd].alive {
            return;
        }
        self.log(|| format!("restart {osd}"));
        let node = self.node(osd);
        node.alive = true;
        node.map_epoch = 0;
        node.boot_epoch = Epoch(u32::MAX);
        if !node.isolated {
            self.boot(osd);
        }
    }

    pub(super) fn boot(&mut self, osd: OsdId) {
        let epoch = self.authority.boot(osd);
        let node = self.node(osd);
        node.boot_epoch = epoch;
        self.publish_maps();
    }

    /// Fills a disk, or frees space on it.
    pub fn set_full(&mut self, osd: OsdId, is_full: bool) {
        self.log(|| format!("{osd} is full: {is_full}"));
        self.node(osd).is_full = is_full;
        for piece in std::mem::take(&mut self.node(osd).pieces) {
            self.drive(osd, piece);
        }
    }

    /// Replaces the disk by an empty one.
    pub fn wipe(&mut self, osd: OsdId) {
        self.count("wipe");
        self.crash(osd, 100);
        let born = self.authority.epoch();
        let node = self.node(osd);
        node.store.remove();
        node.born = born;
        self.wiped_at = born;
    }

    /// Damages the first block of an object.
    pub fn rot(&mut self, osd: OsdId, object: usize) {
        self.rot_block(osd, object, 0);
    }

    pub fn rot_block(&mut self, osd: OsdId, object: usize, block: usize) {
        let object = self.keys[object].clone();
        self.node(osd).store.rotten.insert(object, block * BLOCK_BYTES);
    }

    /// Returns whether all OSDs run, answer, and have the newest map.
    fn is_calm(&self) -> bool {
        let map = self.authority.latest();
        let is_calm =
            |node: &Node| node.alive && !node.paused && !node.isolated && node.map_epoch == map.epoch.0;
        self.nodes.values().all(is_calm) && self.nodes.keys().all(|osd| map.osd(*osd).up)
    }

    /// Damages an object on a copy of a clean group. Then prevents faults until it should have been repaired:
    /// the other copies must stay.
    fn rot_some(&mut self) {
        let object = self.rng.below(self.keys.len() as u64) as usize;
        let acting = self.authority.latest().acting.clone();
        let may_rot = self.is_clean() && self.is_calm() && acting.len() > 1;
        let has_it = |osd: &OsdId| self.nodes[osd].store.durable.objects.contains_key(&self.keys[object]);
        let with_it: Vec<OsdId> = acting.into_iter().filter(|osd| may_rot && has_it(osd)).collect();
        if let Some(osd) = self.rng.choose(&with_it).copied() {
            self.count("rot");
            self.rot(osd, object);
            self.calm_until = self.now + 1_500 * MS;
        }
    }

    /// Lets the primary compare one object after another.
    pub(super) fn scrub_on(&mut self) {
        if self.now < self.quiet_from {
            if let Some(primary) = self.authority.latest().primary.filter(|osd| !self.nodes[osd].paused) {
                self.drive(primary, Event::Scrub { begins: false });
            }
            let delay = self.rng.between(1, 100) * MS;
            self.after(delay, Ev::Scrub);
        }
    }

    /// Damages all objects, each on one copy or on all copies in different places, and lets a scrub repair
    /// them.
    pub fn scrub_damage(&mut self) -> Result<(), Violation> {
        let acting = self.authority.latest().acting.clone();
        let primary = acting[0];
        let objects = self.nodes[&primary].store.durable.objects.clone();
        // Earlier damage could be in the same places.
        self.nodes.values_mut().for_each(|node| node.store.rotten.clear());
        for (object, (_, content)) in objects {
            let blocks = content.len() / BLOCK_BYTES;
            let damaged = if self.rng.one_in(2) { acting.len() } else { acting.len().min(2) - 1 };
            for (block, osd) in acting.iter().enumerate().take(damaged.min(blocks)) {
                self.node(*osd).store.rotten.insert(object.clone(), block * BLOCK_BYTES);
            }
        }
        self.is_repairable = true;
        let (scrubs, mut begins) = (self.scrubs, true);
        let is_done = |world: &World| {
            let mut damaged = world.nodes.iter().filter(|(osd, _)| acting.contains(osd));
            world.scrubs > scrubs && world.is_clean() && damaged.all(|(_, node)| node.store.rotten.is_empty())
        };
        for _ in 0..2_000 {
            self.drive(primary, Event::Scrub { begins });
            begins = false;
            if self.run_while(20 * MS, is_done) {
                return self.violation.clone().map_or(Ok(()), Err);
            }
        }
        if let Some(violation) = self.violation.clone() {
            return Err(violation);
        }
        let osd = acting.into_iter().find(|osd| !self.nodes[osd].store.rotten.is_empty());
        Err(Violation::NotRepaired { osd: osd.unwrap_or(primary) })
    }

    pub fn pause(&mut self, osd: OsdId, ms: u64) {
        self.count("pause");
        self.node(osd).paused = true;
        self.suspect(osd);
        self.after(ms * MS, Ev::Resume(osd));
    }

    pub(super) fn resume(&mut self, osd: OsdId) {
        let node = self.node(osd);
        if node.paused {
            node.paused = false;
            for ev in std::mem::take(&mut self.node(osd).held) {
                self.dispatch(ev);
            }
            self.publish_maps();
        }
    }

    /// Cuts an OSD off from the other OSDs and the monitors, but not from clients.
    pub fn isolate(&mut self, osd: OsdId) {
        self.count("isolate");
        self.node(osd).isolated = true;
        self.suspect(osd);
    }

    pub fn heal(&mut self, osd: OsdId) {
        let node = self.node(osd);
        if !node.isolated {
            return;
        }
        node.isolated = false;
        let links: Vec<(OsdId, OsdId)> = self.cut.keys().copied().collect();
        for (from, to) in links {
            if !self.nodes[&from].isolated && !self.nodes[&to].isolated {
                for ev in self.cut.remove(&(from, to)).unwrap_or_default() {
                    self.dispatch(ev);
                }
            }
        }
        let node = &self.nodes[&osd];
        if node.alive && node.boot_epoch == Epoch(u32::MAX) {
            self.boot(osd);
        } else if node.map_epoch == self.authority.epoch().0 {
            // It may have learned that it is down, and could not boot. No other map tells it again.
            self.after(MS, Ev::Boot(osd));
        }
        self.publish_maps();
    }

    /// Delays new maps for an OSD.
    pub fn hold_maps(&mut self, osd: OsdId) {
        self.count("late maps");
        self.node(osd).maps_are_late = true;
    }

    pub fn give_maps(&mut self, osd: OsdId) {
        self.node(osd).maps_are_late = false;
        self.publish_maps();
    }

    fn suspect(&mut self, osd: OsdId) {
        let life = self.nodes[&osd].life;
        let delay = self.rng.between(100, 500) * MS;
        self.after(delay, Ev::MarkDown { osd, life });
    }

    pub fn start_faults(&mut self) {
        self.after(300 * MS, Ev::Fault);
        self.after(200 * MS, Ev::Scrub);
    }

    pub(super) fn random_fault(&mut self) {
        if self.now >= self.quiet_from {
            return;
        }
        if self.now < self.calm_until {
            self.at(self.calm_until, Ev::Fault);
            return;
        }
        // Objects that became unreadable without effect, and were not read since, are readable again.
        for node in self.nodes.values_mut() {
            let missing = node.pg.as_ref().map(|pg| pg.missing());
            node.store.rotten.retain(|object, _| missing.is_some_and(|missing| missing.contains(object)));
        }
        let osds: Vec<OsdId> = self.nodes.keys().copied().collect();
        let any = self.rng.choose(&osds).copied().expect("there are OSDs");
        // Half of all faults affect a member of the acting set, often the primary.
        let osd = match self.rng.below(4) {
            0 => self.authority.latest().primary.unwrap_or(any),
            1 => self.rng.choose(&self.authority.latest().acting.clone()).copied().unwrap_or(any),
            _ => any,
        };
        let up_again = self.rng.between(20, 2_500) * MS;
        match self.rng.below(24) {
            22 | 23 => self.rot_some(),
            20 | 21 => {
                self.hold_maps(osd);
                self.after(up_again, Ev::MapsGoOn(osd));
            }
            0..=7 => {
                let detect = self.rng.between(20, 400);
                self.crash(osd, detect);
                self.after(up_again, Ev::Restart(osd));
            }
            8..=10 => {
                let ms = self.rng.between(20, 1_500);
                self.pause(osd, ms);
            }
            11..=13 => {
                self.isolate(osd);
                self.after(up_again, Ev::Heal(osd));
            }
            14 | 15 => {
                self.count("out");
                let out = !self.authority.out().contains(&osd) && self.authority.out().len() + 2 < osds.len();
                self.authority.set_out(osd, out);
                self.publish_maps();
            }
            16 => {
                self.count("power loss");
                for osd in osds {
                    let detect = self.rng.between(20, 400);
                    self.crash(osd, detect);
                    let up_again = self.rng.between(20, 1_000) * MS;
                    self.after(up_again, Ev::Restart(osd));
                }
            }
            _ => {
                if self.may_wipe() {
                    self.wipe(osd);
                    self.after(up_again, Ev::Restart(osd));
                }
            }
        }
        let delay = if self.rng.one_in(4) { self.rng.between(1, 50) } else { self.rng.between(100, 1_500) };
        self.after(delay * MS, Ev::Fault);
    }

    /// Object that this copy misses and for which it has rolled-back changes, if the copy is part of an
    /// activation.
    pub(super) fn undone_of(&self, osd: OsdId) -> Option<ObjectKey> {
        let pg = self.nodes[&osd].pg.as_ref()?;
        let is_part = matches!(pg.state(), State::Active | State::ReplicaActive);
        let mut undone = pg
            .missing()
            .iter()
            .filter(|(_, item)| is_part && item.undone.iter().any(|entry| entry.request.is_some()));
        undone.next().map(|(object, _)| object.clone())
    }

    /// Destroys everything else that is left of such an object. Then prevents faults until the changes should
    /// have been applied again.
    pub(super) fn spoil(&mut self, osd: OsdId) {
        self.is_spoiling = false;
        let map = self.authority.latest().clone();
        let all_calm = self.is_calm();
        let once = self.clean_at > self.wiped_at && map.acting.contains(&osd);
        let Some(object) = self.undone_of(osd).filter(|_| once && all_calm && self.now < self.quiet_from)
        else {
            return;
        };
        let others: Vec<OsdId> = map.acting.iter().copied().filter(|other| *other != osd).collect();
        // The other store may be the only one with objects that this copy misses and cannot restore.
        let pg = self.nodes[&osd].pg.as_ref();
        let makes_all = pg.is_some_and(|pg| {
            pg.missing().iter().all(|(_, item)| item.undone.iter().any(|entry| entry.request.is_some()))
        });
        self.log(|| format!("spoil {object} but on {osd}"));
        self.node(osd).store.rotten.remove(&object);
        self.wiped_at = map.epoch;
        self.calm_until = self.now + 3_000 * MS;
        if let &[other] = &others[..]
            && !self.rng.one_in(3)
            && makes_all
        {
            self.count("wipe what others took back");
            self.wipe(other);
            let up_again = self.rng.between(20, 1_500) * MS;
            self.after(up_again, Ev::Restart(other));
        } else {
            self.count("rot what others took back");
            for other in others {
                self.node(other).store.rotten.insert(object.clone(), WHOLE);
            }
        }
    }

    /// Returns whether a disk may be lost now: once between two clean states, and while no other member of
    /// the acting set misses anything. Acknowledged changes then survive there.
    fn may_wipe(&self) -> bool {
        let map = self.authority.latest();
        let stats = map.primary.and_then(|primary| self.nodes[&primary].stats.as_ref());
        map.acting.len() >= 2
            && self.clean_at > self.wiped_at
            && stats.is_some_and(|stats| {
                stats.state.active && stats.degraded_copies == 0 && stats.epoch == map.epoch
            })
    }

    pub fn stop_faults(&mut self) {
        self.quiet_from = self.now;
        self.authority.all_in();
        for osd in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.give_maps(osd);
            self.heal(osd);
            self.resume(osd);
            self.restart(osd);
        }
        self.publish_maps();
    }
}
