//! Count of a group's objects after a split, a page at a time. No write waits for it: the log tells what has changed
//! since a page was read.

use crate::log::{EntryKind, LogEntry};
use crate::{Body, Draft, Pg, Position, State, Tally, Version};
use cairn_types::ObjectKey;
use std::collections::BTreeMap;

/// An object as the store has it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ObjectSize {
    /// Stored version.
    pub version: Version,
    /// Bytes with which it counts in a [`Tally`].
    pub bytes: u64,
}

/// All objects from the requested position up to `end`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SizePage {
    pub objects: BTreeMap<ObjectKey, ObjectSize>,
    /// Last position, included.
    pub end: Position,
}

/// Progress of a count: `tally` is the size of the objects within `through` after the version `as_of`.
#[derive(Clone, Debug)]
pub(crate) struct Recount {
    tally: Tally,
    through: Position,
    as_of: Version,
    /// Version up to which the requested page has all changes. It may have later ones.
    durable: Version,
}

impl Pg {
    fn can_count(&self) -> bool {
        self.log.tally().is_estimate
            && self.is_serving()
            && self.missing.is_empty()
            && self.arriving().next().is_none()
    }

    /// Position after which the next objects are to be counted, if any are. Answer with [`crate::Event::Counted`]
    /// before calling this again.
    pub fn next_to_count(&mut self) -> Option<Position> {
        if !self.can_count() {
            return None;
        }
        let (as_of, durable) = (self.log.head(), self.info.committed_to);
        let count = self.recount.get_or_insert(Recount {
            tally: Tally::default(),
            through: Position::Min,
            as_of,
            durable,
        });
        count.durable = durable;
        Some(count.through.clone())
    }

    pub(crate) fn on_counted(&mut self, SizePage { objects, end }: SizePage) {
        let Some(Recount { mut tally, through, as_of, durable }) = self.recount.take() else { return };
        if !self.can_count() || self.log.tail() > as_of.min(durable) {
            return;
        }
        tally = objects.values().fold(tally, |tally, object| tally.plus(1, object.bytes.cast_signed()));
        let add = |tally: Tally, entry: &LogEntry| tally.plus(entry.objects_change(), entry.len_change);
        // Changes of the page's objects, newest first.
        let mut recent: BTreeMap<&ObjectKey, Vec<&LogEntry>> = BTreeMap::new();
        let entries = self.log.iter().rev().take_while(|entry| entry.version > as_of.min(durable));
        for entry in entries.filter(|entry| entry.kind != EntryKind::Error && end.covers(&entry.object)) {
            if !through.covers(&entry.object) {
                recent.entry(&entry.object).or_default().push(entry);
            } else if entry.version > as_of {
                tally = add(tally, entry);
            }
        }
        for (object, entries) in recent {
            let stored = objects.get(object).map_or(Version::ZERO, |size| size.version);
            tally = entries.into_iter().take_while(|entry| entry.leaves() != stored).fold(tally, add);
        }
        let head = self.log.head();
        if end != Position::Max {
            self.recount = Some(Recount { tally, through: end, as_of: head, durable });
            return;
        }
        self.on_recounted(head, tally);
        for osd in self.peering.peers.keys().copied().collect::<Vec<_>>() {
            self.send(osd, Body::Recounted((head, tally)));
        }
    }

    pub(crate) fn on_recounted(&mut self, head: Version, tally: Tally) {
        if matches!(self.state, State::Active | State::ReplicaActive) && head == self.log.head() {
            self.log.set_tally(tally);
            self.persist(Draft::default());
        }
    }
}
