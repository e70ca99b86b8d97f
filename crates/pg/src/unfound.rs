//! Unfound objects, which no known copy has, and their deletion by an operator.
//!
//! The operator may [revert](crate::revert) one instead. An object is deleted by an ordinary log entry, which is durable on every copy before the operator
//! gets an answer. A copy that returns later with the object removes it when it takes over the log, or when
//! it is backfilled.

use crate::effect::{Effect, Reply};
use crate::event::ClientOp;
use crate::log::{EntryKind, EntryNote, LogEntry};
use crate::message::Body;
use crate::missing::MissingItem;
use crate::patch::DirtyRange;
use crate::state::State;
use crate::version::Version;
use crate::{Pg, PgLog};
use bytes::Bytes;
use cairn_types::{Epoch, ObjectKey, OsdId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// Answer of an OSD that had a copy, regarding the unfound objects.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Witness {
    /// The OSD was queried and has none of them.
    Asked,
    /// The OSD is up and has not reported yet whether it has a copy.
    Silent,
    /// The OSD is down, and its disk is not known to be lost.
    Down,
}

impl Pg {
    /// Unfound objects with the versions that the log requires, after the given one or from the first.
    pub fn unfound(&self, after: Option<&ObjectKey>) -> impl Iterator<Item = (&ObjectKey, Version)> {
        let begin = after.map_or(Bound::Unbounded, Bound::Excluded);
        let unfound = self.recovery.unfound.range((begin, Bound::Unbounded));
        let unfound = unfound.filter(|object| !self.recovery.unreadable.to_check.contains(*object));
        unfound.filter_map(|object| Some((object, self.missing.get(object)?.need)))
    }

    /// Number of unfound objects.
    pub fn unfound_count(&self) -> usize {
        let (unfound, to_check) = (&self.recovery.unfound, &self.recovery.unreadable.to_check);
        unfound.len() - to_check.iter().filter(|object| unfound.contains(*object)).count()
    }

    /// Whether all members miss some object. It may not have been searched yet.
    pub fn depends_on_others(&self) -> bool {
        self.missing.iter().any(|(object, _)| {
            let mut peers = self.peering.peers.values();
            peers.all(|peer| peer.missing.contains(object) || !peer.last_backfill.covers(object))
        })
    }

    /// OSDs that may have unfound objects. `had_copy` has all OSDs that had a copy of the group, with the
    /// last epoch of each. OSDs are excluded if they had no copy any more when the oldest of these objects
    /// was last changed, or if their disk was lost since.
    pub fn witnesses(&self, had_copy: &BTreeMap<OsdId, Epoch>) -> Vec<(OsdId, Witness)> {
        let (Some(map), Some(need)) = (&self.map, self.missing.oldest_need()) else { return Vec::new() };
        let witness = |(osd, until): (&OsdId, &Epoch)| {
            let state = map.osds.get(osd).filter(|_| *until >= need.epoch)?;
            let witness = if *osd == self.whoami || self.peering.has_spoken(*osd) {
                Witness::Asked
            } else if state.up {
                Witness::Silent
            } else if state.lost_at > *until {
                return None;
            } else {
                Witness::Down
            };
            Some((*osd, witness))
        };
        had_copy.iter().filter_map(witness).collect()
    }

    /// Asks OSDs whether they have a copy. Those that do count as strays, and unfound objects are searched
    /// there.
    pub(crate) fn find_copies(&mut self, osds: Vec<OsdId>) {
        if self.state == State::Active {
            osds.into_iter().for_each(|osd| self.send(osd, Body::QueryInfo));
        }
    }

    /// Abandoned changes whose result a copy still stores. It includes all that was acknowledged of the unfound
    /// object, which is therefore kept when it is given up.
    pub fn abandoned_changes(&self, object: &ObjectKey) -> Option<&[LogEntry]> {
        self.with_abandoned_changes(object).map(|item| &item.undone[..])
    }

    fn with_abandoned_changes(&self, object: &ObjectKey) -> Option<&MissingItem> {
        let own = self.missing.get(object)?;
        let items = self.peering.peers.values().filter_map(|peer| peer.missing.get(object)).chain([own]);
        let stored = items.filter(|item| item.have != Version::ZERO && !item.undone.is_empty());
        let fitting = stored.filter(|item| item.need == own.need && item.is_right());
        fitting.max_by_key(|item| item.have)
    }

    /// A copy's rolled-back changes with their requests, except those that were resent and have their answer.
    fn with_open_requests(&self, item: &MissingItem) -> impl Iterator<Item = LogEntry> {
        item.undone.iter().enumerate().map(|(at, entry)| {
            let request = entry.request.or_else(|| *item.abandoned_requests.get(at)?);
            LogEntry { request: request.filter(|id| !self.is_answered(id)), ..entry.clone() }
        })
    }

    /// Abandoned deletion that has removed the needed version of an unfound object from a copy.
    pub(crate) fn abandoned_deletion(&self, object: &ObjectKey) -> Option<LogEntry> {
        let own = self.missing.get(object).filter(|_| self.abandoned_changes(object).is_none())?;
        let mut items = self.peering.peers.values().filter_map(|peer| peer.missing.get(object)).chain([own]);
        items.find_map(|item| {
            let first = self.with_open_requests(item).next().filter(|_| !item.may_be_redone())?;
            let is_it = first.kind == EntryKind::Delete && first.prior_version == own.need;
            (is_it && first.request.is_some()).then_some(first)
        })
    }

    /// Answers an operator's request that does not belong here, or is a resend. Returns whether it did.
    pub(crate) fn answers_at_once(&mut self, op: &ClientOp) -> bool {
        if let Some(reply) = self.turn_away(op) {
            self.out.push(Effect::Reply { op: op.id, reply });
            return true;
        }
        let Some(entry) = self.log.find_request(&op.request) else { return false };
        let (version, result) = (entry.version, entry.result.clone());
        if !self.replication.attach(version, op.id) {
            self.reply_done(op.id, result);
        }
        true
    }

    /// The object may have been found since the operator chose it.
    pub(crate) fn may_give_up(&self, object: &ObjectKey) -> bool {
        self.is_serving() && self.is_unfound(object) && !self.is_moving(object)
    }

    /// Deletes unfound objects, except those with abandoned changes.
    pub(crate) fn delete_unfound(&mut self, op: &ClientOp, objects: BTreeSet<ObjectKey>, result: Bytes) {
        if self.answers_at_once(op) {
            return;
        }
        if objects.is_empty() {
            return self.reply_done(op.id, result);
        }
        if !objects.iter().all(|object| self.may_give_up(object)) {
            self.out.push(Effect::Reply { op: op.id, reply: Reply::Busy });
            return;
        }
        let lens = self.log.least_lens(&objects);
        let last = objects.last().cloned();
        for object in objects {
            let Some(need) = self.missing.get(&object).map(|item| item.need) else { continue };
            let is_last = last.as_ref() == Some(&object);
            let entry = LogEntry {
                version: need,
                prior_version: need,
                kind: EntryKind::Delete,
                len_change: -lens.get(&object).copied().unwrap_or(0),
                request: is_last.then_some(op.request),
                result: if is_last { result.clone().into() } else { Default::default() },
                answered_below: op.answered_below,
                object: object.clone(),
                dirty: None,
                note: EntryNote::None,
            };
            self.recovery.unfound.remove(&object);
            let entries = match self.with_abandoned_changes(&object) {
                // The operator's request gets an entry that changes nothing: the others keep their clients'.
                Some(item) => {
                    let dirty = Some(DirtyRange::default());
                    let own = is_last.then_some(LogEntry {
                        kind: EntryKind::Modify,
                        len_change: 0,
                        dirty,
                        ..entry
                    });
                    own.into_iter().chain(self.with_open_requests(item)).collect()
                }
                None => vec![entry],
            };
            self.submit_redo(object, entries);
        }
        // Every copy must confirm each deletion, so the last one becomes durable after all others.
        self.replication.attach(self.log.head(), op.id);
        self.work();
    }
}

impl PgLog {
    /// Lower bounds of the objects' sizes in bytes; exact if the log has the object's creation.
    pub(crate) fn least_lens(&self, objects: &BTreeSet<ObjectKey>) -> BTreeMap<ObjectKey, i64> {
        let mut lens: BTreeMap<ObjectKey, i64> = BTreeMap::new();
        for entry in self.iter().filter(|entry| objects.contains(&entry.object)) {
            let len = lens.entry(entry.object.clone()).or_default();
            *len = entry.len_change.saturating_add(*len).max(0);
        }
        lens
    }
}
