//! What each snapshot contains, for ever.
//!
//! To create a snapshot is to read all blocks at once: each has the value that it had at some moment between the
//! request and the end of the creation. Whoever reads it first tells which. From then on it must not change,
//! whether it is read itself, through a clone, or in its image after a rollback.

use super::{Block, Images};
use crate::check::register::Value;
use crate::timeline::Instant;
use cairn_types::SnapId;
use std::collections::BTreeMap;

/// An image's id, which no other image ever gets.
pub type ImageId = String;

/// A snapshot: its image and its number.
pub type SnapKey = (ImageId, SnapId);

/// A rollback that may be in progress.
#[derive(Debug)]
struct Rollback {
    to: SnapKey,
    holder: u64,
}

/// Where the content of an image comes from.
#[derive(Debug, Default)]
pub struct History {
    /// Snapshot of which the image is a clone.
    parent: Option<SnapKey>,
    /// Snapshots to which the image was rolled back.
    rollbacks: Vec<SnapKey>,
    current: Option<Rollback>,
    /// End of the last rollback.
    ended: Option<Instant>,
    /// The latest holder that has changed the image.
    holder: u64,
}

impl History {
    /// Number of rollbacks that have ended.
    pub fn rollbacks(&self) -> usize {
        self.rollbacks.len()
    }

    /// Whether no rollback has been in progress since a moment.
    pub fn is_settled_since(&self, moment: Instant) -> bool {
        self.current.is_none() && self.ended.is_none_or(|ended| ended < moment)
    }

    /// Snapshot that the image showed after a number of rollbacks, before anything was written.
    fn origin(&self, rollbacks: usize) -> Option<&SnapKey> {
        match rollbacks.checked_sub(1) {
            Some(last) => self.rollbacks.get(last),
            None => self.parent.as_ref(),
        }
    }
}

/// A snapshot and what is known of its content.
#[derive(Debug)]
pub struct Snapshot {
    name: String,
    /// When it was requested, and the number of rollbacks before. `None` if there was one in between.
    requested: Option<(Instant, usize)>,
    /// When it existed at the latest.
    existed: Option<Instant>,
    content: BTreeMap<u64, Value>,
}

impl Images {
    /// Records that a client has opened an image, and the snapshot of which it is a clone.
    pub fn opened(&mut self, image: &str, parent: Option<SnapKey>) {
        // A clone that was flattened has none any more.
        self.histories.entry(image.to_owned()).or_insert_with(|| History { parent, ..History::default() });
    }

    /// Records that the owner of the lock changes an image. If there was a rollback, it has ended.
    pub(super) fn used(&mut self, image: &str, holder: u64, at: Instant) {
        let Some(history) = self.histories.get_mut(image) else { return };
        history.holder = history.holder.max(holder);
        if let Some(rollback) = history.current.take_if(|rollback| rollback.holder < holder) {
            history.rollbacks.push(rollback.to);
            history.ended = Some(at);
        }
    }

    /// Records that the header names a rollback. That of a clone may change no object, and yet show more of its parent.
    pub fn rollback_begun(&mut self, image: &str, to: SnapId, holder: u64) {
        if self.histories.get(image).is_none_or(|history| history.holder <= holder) {
            self.rollback_sent(image, to, holder);
        }
    }

    /// Records that an object is being rolled back.
    pub fn rollback_sent(&mut self, image: &str, to: SnapId, holder: u64) {
        let history = self.histories.entry(image.to_owned()).or_default();
        if history.current.as_ref().is_none_or(|rollback| rollback.holder <= holder) {
            history.current = Some(Rollback { to: (image.to_owned(), to), holder });
        }
    }

    /// Records that a rollback has ended.
    pub fn rollback_ended(&mut self, image: &str, holder: u64, at: Instant) {
        let history = self.histories.get(image);
        if history.and_then(|history| history.current.as_ref()).is_some_and(|now| now.holder == holder) {
            self.used(image, holder + 1, at);
        }
    }

    /// Records that a client requests a snapshot.
    pub fn snapshot_requested(&mut self, name: &str, at: Instant) {
        self.requested.insert(name.to_owned(), at);
    }

    /// Records that the owner of the lock adds a snapshot to an image.
    pub fn snapshot_sent(&mut self, snap: SnapKey, name: &str, holder: u64, at: Instant) {
        self.used(&snap.0, holder, at);
        let history = self.histories.entry(snap.0.clone()).or_default();
        let requested = self.requested.get(name).copied().filter(|at| history.is_settled_since(*at));
        let requested = requested.map(|at| (at, history.rollbacks()));
        let (name, existed, content) = (name.to_owned(), None, BTreeMap::new());
        self.snapshots.insert(snap, Snapshot { name, requested, existed, content });
    }

    /// Records that a snapshot exists.
    pub fn snapshot_made(&mut self, snap: &SnapKey, at: Instant) {
        if let Some(snap) = self.snapshots.get_mut(snap) {
            snap.existed.get_or_insert(at);
        }
    }

    /// Records that a block of a snapshot was read.
    ///
    /// # Errors
    /// Fails if the block had another value before.
    pub fn snapshot_read(
        &mut self,
        key: &SnapKey,
        block: u64,
        value: Value,
        at: Instant,
    ) -> Result<(), String> {
        let Some(snap) = self.snapshots.get_mut(key) else {
            return Err(format!("image {} has snapshot {}, which nobody made", key.0, key.1.0));
        };
        match snap.content.get(&block) {
            Some(before) if *before != value => {
                return Err(format!(
                    "block {block} of snapshot {} of image {} was {} and is {} now",
                    snap.name, key.0, before.0, value.0
                ));
            }
            Some(_) => return Ok(()),
            None => _ = snap.content.insert(block, value),
        }
        let existed = *snap.existed.get_or_insert(at);
        let Some((requested, rollbacks)) = snap.requested else { return Ok(()) };
        self.saw((key.0.clone(), rollbacks, block), value, requested, existed)
    }

    /// Records that a block had a value at some moment between two times.
    pub(super) fn saw(
        &mut self,
        block: Block,
        mut value: Value,
        from: Instant,
        to: Instant,
    ) -> Result<(), String> {
        let may_be_gone =
            self.discarded.contains(&block) || self.unwanted.contains(&(block.0.clone(), block.2));
        if value == Value::INITIAL && may_be_gone {
            return Ok(());
        }
        let register = self.registers.get(&block);
        let is_written = register.is_some_and(|register| register.has_write(value));
        if let Some((began, _)) = self.cut.get(&block).filter(|(_, ended)| *ended < from)
            && (!is_written || register.is_some_and(|register| register.was_written_before(value, *began)))
        {
            return Err(format!(
                "block {} of image {} has value {} again, although the image was smaller since",
                block.2, block.0, value.0
            ));
        }
        let origin = self.histories.get(&block.0).and_then(|history| history.origin(block.1)).cloned();
        if let Some(origin) = origin.filter(|_| !is_written) {
            self.snapshot_read(&origin, block.2, value, to)?;
            // While a clone is made smaller, others may still see its parent behind the new end.
            if self.unwanted.contains(&(block.0.clone(), block.2)) {
                return Ok(());
            }
            value = Value::INITIAL;
        }
        self.registers.entry(block).or_default().read(value, from, to);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::Place;
    use super::*;

    const SNAP: SnapId = SnapId(7);

    fn place(image: &str) -> Place {
        Place { image: image.to_owned(), object: 0, block: 1 }
    }

    /// An image with write 1, a snapshot, and write 2.
    fn with_snapshot() -> Images {
        let mut images = Images::default();
        images.opened("a", None);
        images.write_sent(&place("a"), Value(1), 5, Instant(1));
        images.write_answered(&place("a"), Value(1), Instant(2)).unwrap();
        images.snapshot_requested("s", Instant(3));
        images.snapshot_sent(("a".to_owned(), SNAP), "s", 5, Instant(4));
        images.snapshot_made(&("a".to_owned(), SNAP), Instant(5));
        images.write_sent(&place("a"), Value(2), 5, Instant(6));
        images.write_answered(&place("a"), Value(2), Instant(7)).unwrap();
        images
    }

    fn snapshot_has(value: u64) -> Result<(), String> {
        let mut images = with_snapshot();
        images.snapshot_read(&("a".to_owned(), SNAP), 1, Value(value), Instant(9))?;
        images.check()
    }

    #[test]
    fn a_snapshot_has_all_earlier_writes_and_no_later_one() {
        assert_eq!(snapshot_has(1), Ok(()));
        assert!(snapshot_has(0).is_err() && snapshot_has(2).is_err() && snapshot_has(3).is_err());
    }

    #[test]
    fn a_snapshot_never_changes_however_it_is_read() {
        let mut images = with_snapshot();
        images.opened("b", Some(("a".to_owned(), SNAP)));
        images.read(&place("b"), Value(1), Instant(8), Instant(9)).unwrap();
        assert!(images.snapshot_read(&("a".to_owned(), SNAP), 1, Value(0), Instant(10)).is_err());
        images.write_sent(&place("b"), Value(3), 1, Instant(11));
        images.read(&place("b"), Value(3), Instant(12), Instant(13)).unwrap();
        assert_eq!(images.check(), Ok(()));
        // The parent's data shows again.
        images.read(&place("b"), Value(1), Instant(14), Instant(15)).unwrap();
        assert!(images.check().is_err());
    }

    #[test]
    fn a_rollback_brings_the_snapshot_back() {
        let rolled_back = |value| {
            let mut images = with_snapshot();
            images.rollback_sent("a", SNAP, 9);
            images.read(&place("a"), Value(2), Instant(8), Instant(11)).unwrap();
            images.rollback_ended("a", 9, Instant(10));
            images.read(&place("a"), Value(value), Instant(12), Instant(13))?;
            images.snapshot_read(&("a".to_owned(), SNAP), 1, Value(1), Instant(15))?;
            images.check()
        };
        assert_eq!(rolled_back(1), Ok(()));
        assert!(rolled_back(2).is_err() && rolled_back(0).is_err());
    }
}
