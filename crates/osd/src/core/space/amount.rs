//! Upper bounds on the store space that changes take: data in whole blocks, and index.
//!
//! The price of a message has two parts. [`Amount::of_message`] is counted along a link, so it is part of the protocol:
//! both ends must get the same, whatever their releases. [`Amount::surcharge_of_message`] is what a store may have to
//! copy besides, which each end counts for itself.

use crate::object::{Footprint, shared_blocks};
use cairn_pg::{Blob, Body, LogEntry, Message, PgTransaction, Piece, StoreChange};
use cairn_store::limits::{SHARED_BLOCK_BYTES, XATTRS_BYTES_MAX};
use cairn_types::ObjectId;
use cairn_wire::BLOCK_LEN;
use cairn_wire::Segment;
use serde::{Deserialize, Serialize};

/// Index bytes of an object's name and of attributes that a change does not mention, with the overhead of
/// each.
const OBJECT_BYTES: u64 = 512;
/// Index bytes of a block's location and checksum.
const PLACE_BYTES: u64 = 16;
/// Index bytes of an entry in a group's log or missing set, without names and answers.
const ENTRY_BYTES: u64 = 192;
/// Length of an object's names that [`OBJECT_BYTES`] covers. A key in the index takes up to twice their bytes.
const SHORT_NAMES_LEN: u64 = 128;

/// Length of all parts of an object's name, bytes.
pub(in crate::core) fn names_len(object: &ObjectId) -> u64 {
    (object.namespace.len() + object.key.len() + object.name.len()) as u64
}

/// Index bytes of a clone's entry in the clone index.
fn clone_entry_bytes(object: &ObjectId) -> u64 {
    40 + names_len(object)
}

/// Space in a store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Amount {
    /// Bytes of data, in whole blocks.
    pub data: u64,
    /// Bytes of index.
    pub index: u64,
}

impl Amount {
    /// No space.
    pub const ZERO: Amount = Amount { data: 0, index: 0 };

    /// Sum of both.
    pub fn plus(self, more: Amount) -> Amount {
        Amount { data: self.data.saturating_add(more.data), index: self.index.saturating_add(more.index) }
    }

    /// Difference of both; zero where `other` is larger.
    pub fn less(self, other: Amount) -> Amount {
        Amount { data: self.data.saturating_sub(other.data), index: self.index.saturating_sub(other.index) }
    }

    /// One of `parts` equal parts.
    pub fn share(self, parts: u64) -> Amount {
        Amount { data: self.data / parts, index: self.index / parts }
    }

    /// Larger value of each kind.
    pub fn max(self, other: Amount) -> Amount {
        Amount { data: self.data.max(other.data), index: self.index.max(other.index) }
    }

    /// Returns whether no data space or no index space is left.
    pub fn is_used_up(self) -> bool {
        self.data == 0 || self.index == 0
    }

    /// Returns whether both kinds fit into `room`.
    pub fn fits(self, room: Amount) -> bool {
        self.data <= room.data && self.index <= room.index
    }

    /// Returns whether this fits into `room` after `used`. A kind of which it needs nothing may be overdrawn.
    pub(in crate::core) fn fits_after(self, used: Amount, room: Amount) -> bool {
        self.fits(room.less(used))
    }

    /// Space that a change of an object takes, or a whole object.
    pub fn of_blob(blob: &Blob) -> Amount {
        Amount::of_parts(blob.meta.len(), blob.data.segments())
    }

    /// Space of a change with one segment, and of its log entry, whose names and result have `entry_len` bytes.
    pub(in crate::core) fn of_write(meta_len: usize, data: &Segment, entry_len: usize) -> Amount {
        Amount::of_parts(meta_len, std::slice::from_ref(data))
            .plus(Amount { data: 0, index: ENTRY_BYTES + entry_len as u64 })
    }

    fn of_parts(meta_len: usize, segments: &[Segment]) -> Amount {
        let block = BLOCK_LEN as u64;
        let blocks = segments.iter().map(|segment| {
            // Each end of a run of holes or data takes an index entry. `OBJECT_BYTES` covers those.
            (u64::from(segment.phase()) + segment.data().len() as u64).div_ceil(block)
        });
        let blocks: u64 = blocks.sum();
        // An omap entry takes 16 bytes besides key and value. The metadata has only 8 of them, so it counts
        // twice.
        let index = OBJECT_BYTES + 2 * meta_len as u64 + blocks * PLACE_BYTES;
        Amount { data: blocks * block, index }
    }

    /// Space that a piece of a recovered object takes. Each of its blocks may come to be shared with a clone. Those
    /// of its bases take no data space.
    pub(in crate::core) fn of_piece(piece: &Piece) -> Amount {
        let own = Amount::of_blob(&piece.data);
        let shared: u64 = piece.bases.iter().flat_map(|base| &base.ranges).map(|(_, len)| len).sum();
        let index = own.data * (SHARED_BLOCK_BYTES - PLACE_BYTES) + shared * SHARED_BLOCK_BYTES;
        own.plus(Amount { data: 0, index: index / BLOCK_LEN as u64 })
    }

    /// Space that a change of `object` may take beyond [`Amount::of_change`]. `xattrs_len`: bytes of the attributes
    /// that a clone gets.
    pub(in crate::core) fn surcharge(footprint: &Footprint, object: &ObjectId, xattrs_len: u64) -> Amount {
        let key_bytes = 2 * names_len(object).saturating_sub(SHORT_NAMES_LEN);
        // The price of a clone covers a copy of all its shards.
        let index = match footprint.clones {
            0 => footprint.shard_copy_bytes,
            clones => clones * (key_bytes + xattrs_len + clone_entry_bytes(object)),
        };
        Amount { data: footprint.block_copy_bytes, index: key_bytes + index }
    }

    /// The same for a replica, which does not know the object.
    fn surcharge_at_most(change: &Blob, object: &ObjectId) -> Amount {
        Amount::surcharge(&Footprint::of(change), object, XATTRS_BYTES_MAX as u64)
    }

    /// Space that a message may take beyond [`Amount::of_message`].
    pub(in crate::core) fn surcharge_of_message(message: &Message) -> Amount {
        match &message.body {
            Body::RepOp { entries, payload: Some(change), .. } => {
                entries.last().map_or(Amount::ZERO, |entry| Amount::surcharge_at_most(change, &entry.object))
            }
            _ => Amount::ZERO,
        }
    }

    /// Space that a client's change of an object takes, without copies of what the object shares with its clones.
    pub fn of_change(change: &Blob) -> Amount {
        // Each shared block has a reference count, and may take a place in the index of both versions.
        let shared = Amount { data: 0, index: shared_blocks(change) * (2 * PLACE_BYTES + 12) };
        Amount::of_blob(change).plus(shared)
    }

    /// Space that an entry of a group's log takes.
    pub fn of_entry(entry: &LogEntry) -> Amount {
        Amount::of_entry_with(&entry.object, entry.result.len())
    }

    /// Space that a log entry with a result of this length takes.
    pub(in crate::core) fn of_entry_with(object: &ObjectId, result_len: usize) -> Amount {
        Amount { data: 0, index: ENTRY_BYTES + names_len(object) + result_len as u64 }
    }

    fn of_entries<'a>(entries: impl IntoIterator<Item = &'a LogEntry>) -> Amount {
        entries.into_iter().map(Amount::of_entry).fold(Amount::ZERO, Amount::plus)
    }

    /// Space that a message takes whose receiver must apply it in order, even without free space.
    pub fn of_message(message: &Message) -> Amount {
        match &message.body {
            Body::RepOp { entries, payload, .. } => {
                Amount::of_entries(entries).plus(payload.as_ref().map_or(Amount::ZERO, Amount::of_change))
            }
            Body::Redo { entries, .. } => Amount::of_entries(entries),
            _ => Amount::ZERO,
        }
    }

    /// Space that a group's transaction takes.
    pub fn of_transaction(txn: &PgTransaction) -> Amount {
        let objects = txn.objects.iter().map(|change| match change {
            StoreChange::Apply { payload, objects } => {
                let surcharge = objects.last().map(|(object, _)| Amount::surcharge_at_most(payload, object));
                Amount::of_change(payload).plus(surcharge.unwrap_or_default())
            }
            StoreChange::Put { piece, .. } => Amount::of_piece(piece),
            StoreChange::Index(change) => {
                Amount { data: 0, index: change.add.iter().map(|(_, clone)| clone_entry_bytes(clone)).sum() }
            }
            StoreChange::SplitFrom(_) => Amount { data: 0, index: OBJECT_BYTES },
            StoreChange::Remove(_)
            | StoreChange::Discard(_)
            | StoreChange::Relabel { .. }
            | StoreChange::Restore { .. } => Amount::ZERO,
        });
        let older = txn.log.prepend.iter().flat_map(|(_, older)| older);
        let entries = Amount::of_entries(txn.log.append.iter().chain(older));
        let missing = txn.missing.iter().filter_map(|(object, item)| {
            let own = Amount::of_entry_with(object, 0);
            Some(Amount::of_entries(&item.as_ref()?.undone).plus(own))
        });
        objects.chain(missing).fold(entries, Amount::plus)
    }
}
