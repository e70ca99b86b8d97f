//! The driver of a group: it delivers events and carries out effects.

use super::{Ev, MS, OPERATOR, Request, Violation, World};
use crate::checker::{ABSENT, Action};
use crate::store::{Objects, SEQ_BYTES, seq_of};
use bytes::Bytes;
use cairn_core::Core;
use cairn_pg::*;
use cairn_types::{Level, ObjectId, OsdId, SnapId};
use smallvec::SmallVec;

/// Time at which the cluster's level rises.
const RAISED_AT: u64 = 1_000 * MS;

impl World {
    pub fn drive(&mut self, osd: OsdId, event: Event) {
        let level = self.level;
        let now = self.now;
        let node = self.node(osd);
        let clock = node.clock(now);
        let life = node.life;
        if node.is_full
            && matches!(&event, Event::Message { message: Message { body: Body::Push { .. }, .. }, .. })
        {
            node.pieces.push(event);
            for (reservation, asked) in node.slots.clone() {
                if reservation != Reservation::LocalBackfill {
                    self.after(20 * MS, Ev::Slot { osd, life, reservation, asked, is_refused: true });
                }
            }
            return;
        }
        let Some(pg) = node.pg.as_mut() else { return };
        pg.set_level(if now < RAISED_AT { Level::RELEASED } else { level });
        let mut effects = Vec::new();
        pg.handle(clock, event, &mut effects);
        let (checked, wakes_at) = (pg.check(), pg.next_wakeup());
        if let Err(what) = checked {
            self.violation.get_or_insert(Violation::Inconsistent(format!("{osd}: {what:?}")));
        }
        if self.spoils && !self.is_spoiling && self.undone_of(osd).is_some() {
            self.is_spoiling = true;
            let delay = self.rng.below(8 * MS);
            self.after(delay, Ev::Spoil(osd));
        }
        for effect in effects {
            self.carry_out(osd, life, effect);
        }
        let node = self.node(osd);
        if node.wakes_at != wakes_at {
            node.wakes_at = wakes_at;
            if let Some(at) = wakes_at {
                let when = node.true_time_us(at);
                self.at(when, Ev::Tick { osd, life, at });
            }
        }
    }

    /// Checks sizes. The limits are multiples of the group's step size, as with a real store.
    fn check_size(&mut self, osd: OsdId, effect: &Effect) {
        let step_bytes = self.config.step_bytes.max(2_000);
        let (what, bytes, limit) = match effect {
            Effect::Persist(txn) => ("transaction", self.nodes[&osd].store.record_bytes(txn), 4 * step_bytes),
            // The log has its own limit.
            Effect::Send { message: Message { body: Body::Log { .. } | Body::Activate(_), .. }, .. } => {
                return;
            }
            Effect::Send { message, .. } => {
                let mut bytes = Vec::new();
                Level::NEWEST.scope(|| cairn_wire::codec::encode(message, &mut bytes)).expect("a message");
                ("message", bytes.len(), 2 * step_bytes)
            }
            _ => return,
        };
        if bytes > limit {
            self.violation.get_or_insert(Violation::TooLarge { osd, what, bytes });
        }
    }

    fn carry_out(&mut self, osd: OsdId, life: u64, effect: Effect) {
        self.check_size(osd, &effect);
        if self.trace {
            println!("{:>24} {osd} {effect:?}", "");
        }
        match effect {
            Effect::Persist(txn) => {
                let token = txn.token;
                let delay = if self.rng.one_in(20) {
                    self.rng.between(1, 60) * MS
                } else {
                    self.rng.between(100, 3 * MS)
                };
                let at = (self.now + delay).max(self.nodes[&osd].last_hardened + 1);
                let node = self.node(osd);
                node.last_hardened = at;
                node.store.submit(txn);
                self.at(at, Ev::Hardened { osd, life, token });
            }
            Effect::Send { to, message } => {
                if matches!(message.body, Body::Redo { .. }) {
                    self.count("seen making again");
                }
                let is_of_slots = matches!(
                    message.body,
                    Body::ReserveSlot { .. }
                        | Body::SlotGranted { .. }
                        | Body::SlotRefused { .. }
                        | Body::ReleaseSlot { .. }
                );
                if is_of_slots && self.spoils && self.now < self.quiet_from && self.rng.one_in(4) {
                    return self.count("lose a word about slots");
                }
                let delay = if self.rng.one_in(30) {
                    self.rng.between(1, 80) * MS
                } else {
                    self.rng.between(50, 2 * MS)
                };
                let lane = message.body.lane().number();
                let last = self.last_delivery.entry((osd, to, lane)).or_default();
                let at = (self.now + delay).max(*last + 1);
                *last = at;
                let to_life = self.nodes[&to].life;
                self.at(at, Ev::ToOsd { to, life: to_life, from: osd, from_life: life, message });
            }
            Effect::Execute(op) => {
                let delay = self.rng.between(0, 400);
                self.after(delay, Ev::Execute { osd, life, op });
            }
            Effect::Reply { op: OpId(OPERATOR), reply } => self.gave_up(&reply),
            Effect::Reply { op, reply } => {
                let delay = self.rng.between(50, 3 * MS);
                self.after(delay, Ev::ToClient { request: op.0 >> 32, reply });
            }
            Effect::Monitor(request) => {
                let delay = self.rng.between(1, 30) * MS;
                self.after(delay, Ev::ToMonitor { osd, request });
            }
            Effect::ReadObject { token, object, from, step_bytes, lost, is_delta, patch } => {
                let delay = self.rng.between(50, 2 * MS);
                self.after(
                    delay,
                    Ev::Read { osd, life, token, object, from, step_bytes, lost, is_delta, patch },
                );
            }
            Effect::CheckBases { token, object, bases, .. } => {
                let are_usable = bases.iter().all(|base| self.nodes[&osd].store.has_base(&object, base));
                self.count(if are_usable { "seen a delta" } else { "seen a useless delta" });
                let delay = self.rng.between(50, 2 * MS);
                self.after(delay, Ev::BasesChecked { osd, life, token, are_usable });
            }
            Effect::ScrubObject { token, object } => {
                let delay = self.rng.between(50, 4 * MS);
                self.after(delay, Ev::ReadCopy { osd, life, token, object });
            }
            Effect::Scrubbed(Scrubbed::Object { is_inconsistent, damaged, .. }) => {
                // Lost parts are replaced on all copies.
                if is_inconsistent && damaged.is_empty() && self.now >= self.quiet_from {
                    self.violation.get_or_insert(Violation::CopiesDiffer { osd });
                }
                if is_inconsistent && self.is_repairable {
                    self.violation.get_or_insert(Violation::GaveUp { osd });
                }
                if !damaged.is_empty() {
                    self.count("seen repairing");
                }
            }
            Effect::Scrubbed(Scrubbed::All) => self.scrubs += 1,
            Effect::Damaged(_) => {}
            Effect::Revert(_) => unreachable!("only the simulator of whole clusters reverts"),
            Effect::List { token, range } => {
                let delay = self.rng.between(50, 2 * MS);
                self.after(delay, Ev::List { osd, life, token, range });
            }
            Effect::Reserve { reservation, .. } => self.reserve(osd, life, reservation),
            Effect::Release(reservation) => {
                self.node(osd).slots.remove(&reservation);
            }
            Effect::NewInterval => {}
            Effect::Contradiction { from, why } => panic!("{osd} does not believe {from}: {why}"),
            Effect::Stats(stats) => {
                self.log(|| format!("{osd} {}", stats.state));
                let state = stats.state;
                if state.clean {
                    self.clean_at = stats.epoch;
                }
                let seen = [
                    (state.backfilling, "seen backfilling"),
                    (state.recovering, "seen recovering"),
                    (state.recovery_unfound, "seen unfound"),
                    (state.peered, "seen peered"),
                    (state.down, "seen down"),
                    (state.incomplete, "seen incomplete"),
                    (state.remapped, "seen remapped"),
                ];
                for (_, what) in seen.into_iter().filter(|(seen, _)| *seen) {
                    self.count(what);
                }
                self.node(osd).stats = Some(stats);
            }
            Effect::Remove => {
                let node = self.node(osd);
                node.pg = None;
                node.slots.clear();
                node.store.remove();
            }
        }
    }

    /// Grants a slot after a delay. Some requests are refused, and some slots revoked.
    fn reserve(&mut self, osd: OsdId, life: u64, reservation: Reservation) {
        self.seq += 1;
        let asked = self.seq;
        if *self.node(osd).slots.entry(reservation).or_insert(asked) != asked {
            return;
        }
        let is_remote = !reservation.parts().1;
        let node = &self.nodes[&osd];
        let is_full = node.is_full
            && (is_remote || reservation == Reservation::LocalRecovery && !node.pieces.is_empty());
        let may_refuse = self.spoils && self.now < self.quiet_from;
        let is_refused = is_full || may_refuse && self.rng.one_in(5);
        let delay = self.rng.between(1, 20) * MS;
        self.after(delay, Ev::Slot { osd, life, reservation, asked, is_refused });
        if may_refuse && self.rng.one_in(5) {
            let delay = delay + self.rng.below(50 * MS);
            self.after(delay, Ev::Slot { osd, life, reservation, asked, is_refused: true });
        }
    }

    pub(super) fn execute(&mut self, osd: OsdId, op: ClientOp) {
        let Request { action, snap, .. } = self.requests[&op.request.tid];
        // A clone may have arrived and not be readable yet.
        if action == Action::ReadSnap && self.nodes[&osd].store.is_changing(&op.object) {
            let life = self.nodes[&osd].life;
            return self.after(100, Ev::Execute { osd, life, op });
        }
        let outcome = match action {
            Action::ReadSnap => self.read_snap(osd, &op.object, snap),
            _ => self.execute_on_head(osd, &op, action, snap),
        };
        self.drive(osd, Event::Executed { op: op.id, outcome });
    }

    /// Oldest clone that may preserve an object for a snapshot, stored or missing.
    fn clone_from(&self, osd: OsdId, objects: &Objects, object: &ObjectKey, snap: u64) -> Option<ObjectKey> {
        let first = ObjectKey::new(ObjectId { snap: SnapId(snap), ..ObjectId::clone(object) });
        let pg = self.nodes[&osd].pg.as_ref()?;
        let stored = objects.range(&first..object).next().map(|(key, _)| key);
        let missing = pg.missing().iter().map(|(key, _)| key).find(|key| (&first..object).contains(key));
        stored.into_iter().chain(missing).min().cloned()
    }

    fn read_snap(&self, osd: OsdId, object: &ObjectKey, snap: u64) -> Outcome {
        let (store, pg) = (&self.nodes[&osd].store, self.nodes[&osd].pg.as_ref().expect("a copy"));
        let objects = &store.readable().objects;
        let found = self.clone_from(osd, objects, object, snap).unwrap_or_else(|| object.clone());
        if pg.missing().contains(&found) {
            return Outcome::Lacks(found);
        }
        let stored = objects.get(&found);
        let content = stored.map(|(_, content)| content).filter(|content| seq_of(content) < snap);
        let outcome =
            Outcome::Answer(content.map_or(Bytes::from_static(ABSENT), |content| content.slice(SEQ_BYTES..)));
        if store.is_rotten(&found) {
            let stored_version = stored.map(|(version, _)| *version);
            let otherwise = Box::new(Outcome::Failed(Bytes::from_static(b"error")));
            return Outcome::Unreadable { object: found, stored_version, otherwise };
        }
        outcome
    }

    fn execute_on_head(&self, osd: OsdId, op: &ClientOp, action: Action, snap: u64) -> Outcome {
        let node = &self.nodes[&osd];
        let stored = node.store.readable().objects.get(&op.object);
        let stored_version = stored.map_or(Version::ZERO, |(version, _)| *version);
        let content = stored.map(|(_, content)| content.slice(SEQ_BYTES..));
        // A driver knows the result of a write that it has just handed to the store.
        let view = &node.store.view.objects;
        let before = view.get(&op.object).map(|(_, content)| content);
        let len_before = before.map(|content| content.len() as u64);
        let is_preserved = self.clone_from(osd, view, &op.object, snap).is_some();
        let preserves = before.is_some_and(|content| seq_of(content) < snap) && !is_preserved;
        let change = |len_after: Option<u64>, tag: u8, value: u64, result: Bytes| {
            let mut changes = SmallVec::new();
            if preserves {
                let object = ObjectId { snap: SnapId(snap), ..ObjectId::clone(&op.object) };
                changes.push(ObjectChange {
                    object: ObjectKey::new(object),
                    len_before: None,
                    len_after: len_before,
                    stored_version: Version::ZERO,
                    dirty: None,
                    note: EntryNote::None,
                });
            }
            let object = op.object.clone();
            // The first bytes stand for attributes, which every piece has.
            let dirty =
                len_before.filter(|_| tag == b'A').map(|len| DirtyRange::default().with(len, len + 8));
            let note = EntryNote::None;
            changes.push(ObjectChange { object, len_before, len_after, stored_version, dirty, note });
            let payload = [&[tag][..], &value.to_be_bytes(), &snap.to_be_bytes()].concat();
            Outcome::Change { changes, payload: Bytes::from(payload).into(), result }
        };
        let ok = Bytes::from_static(b"ok");
        let outcome = match action {
            Action::Read | Action::ReadSnap => Outcome::Answer(content.unwrap_or(Bytes::from_static(ABSENT))),
            Action::Set(value) => change(Some(SEQ_BYTES as u64 + 8), b'S', value, ok),
            Action::Append(value) => {
                let old: &[u8] = content.as_deref().unwrap_or(&[]);
                let len_after = Some((SEQ_BYTES + old.len()) as u64 + 8);
                change(len_after, b'A', value, [old, &value.to_be_bytes()].concat().into())
            }
            Action::Delete if content.is_none() => Outcome::Failed(Bytes::from_static(ABSENT)),
            Action::Delete => change(None, b'D', 0, ok),
        };
        if node.store.is_rotten(&op.object) {
            let otherwise = Box::new(Outcome::Failed(Bytes::from_static(b"error")));
            let object = op.object.clone();
            return Outcome::Unreadable { object, stored_version: Some(stored_version), otherwise };
        }
        outcome
    }
}
