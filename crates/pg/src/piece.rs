//! Transfer of objects in pieces: their data in order, then their omap. Received pieces are stored beside the
//! object's present state until the last one replaces it.
//!
//! The sender reads each piece separately and includes the version that it read. The object does not change
//! during the transfer. Pieces from a past interval are useless, and are discarded when the next one begins.

use crate::blob::Blob;
use crate::delta::Base;
use crate::missing::MissingItem;
use crate::steps::{in_steps, removal_bytes};
use crate::version::Version;
use crate::{Draft, Pg, StoreChange};
use bytes::Bytes;
use cairn_types::{ObjectKey, Since};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Progress of a transfer (RADOS `ObjectRecoveryProgress`).
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Progress {
    /// All data before this offset.
    Data(u64),
    /// All data, and the omap up to this key; empty before the first one.
    Omap(Bytes),
}

impl Progress {
    /// Start of a transfer.
    pub const START: Progress = Progress::Data(0);
}

/// Part of an object.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Piece {
    /// Position where the piece begins.
    pub from: Progress,
    /// Position where the next piece begins; `None` for the last one.
    pub next: Option<Progress>,
    /// Contents, opaque to the group.
    pub data: Blob,
    /// Older clones that have the rest of the contents. A piece with bases is a delta.
    #[serde(default, with = "Since::<2>")]
    pub bases: Vec<Base>,
}

impl Piece {
    /// Piece that is a whole object.
    pub fn whole(data: Blob) -> Piece {
        Piece { from: Progress::START, next: None, data, bases: Vec::new() }
    }

    /// Returns whether this is the object's first piece.
    pub fn is_first(&self) -> bool {
        self.from == Progress::START
    }
}

/// Partly received objects with the version and position of the next piece; `None` if the stored pieces are
/// useless.
pub(crate) type Partial = BTreeMap<ObjectKey, Option<(Version, Progress)>>;

impl Pg {
    /// Returns whether a piece follows the stored pieces of its object.
    pub(crate) fn continues(&self, object: &ObjectKey, version: Version, piece: &Piece) -> bool {
        let expected = self.partial.get(object).and_then(Option::as_ref);
        piece.is_first() || expected.is_some_and(|(of, next)| *of == version && *next == piece.from)
    }

    /// Stores a piece. After the last one the object is no longer missing.
    pub(crate) fn put(&mut self, object: ObjectKey, version: Version, piece: Piece, mut draft: Draft) {
        if piece.next.is_none() {
            self.recovery.deltas.received(&object, self.now);
            if self.missing.remove(&object).is_some() {
                draft.missing.push((object.clone(), None::<MissingItem>));
            }
        }
        self.add_piece(object, version, piece, &mut draft);
        self.persist(draft);
    }

    /// Adds a piece to a transaction.
    pub(crate) fn add_piece(&mut self, object: ObjectKey, version: Version, piece: Piece, draft: &mut Draft) {
        if piece.is_first() {
            self.discard_pieces(&object, draft);
        }
        match &piece.next {
            Some(next) => drop(self.partial.insert(object.clone(), Some((version, next.clone())))),
            None => drop(self.partial.remove(&object)),
        }
        draft.objects.push(StoreChange::Put { object, version, piece });
    }

    /// Discards the stored pieces of an object, if there are any.
    pub(crate) fn discard_pieces(&mut self, object: &ObjectKey, draft: &mut Draft) {
        if self.partial.remove(object).is_some() {
            draft.objects.push(StoreChange::Discard(object.clone()));
        }
    }

    /// Discards the stored pieces of all incomplete objects.
    pub(crate) fn discard_partial(&mut self) {
        let objects: Vec<ObjectKey> = std::mem::take(&mut self.partial).into_keys().collect();
        for step in in_steps(objects, self.config.step_bytes, removal_bytes) {
            let objects = step.into_iter().map(StoreChange::Discard).collect();
            self.persist(Draft { objects, ..Draft::default() });
        }
    }
}
