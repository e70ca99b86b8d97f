//! The forms of a fast-path write, each with the general form that defines its meaning.

use crate::core::Amount;
use crate::core::space::credit::Price;
use crate::object::{FAST_WRITE_LEN, Info, fast_write};
use crate::persist::JournalValues;
use cairn_coding::Coded;
use cairn_pg::{
    Body, DirtyRange, EntryKind, LogChange, LogEntry, Message, ObjectKey, Order, PersistToken, PgTransaction,
    StoreChange, Version,
};
use cairn_store::{RecordSize, shard_copy_bytes};
use cairn_types::{ObjectId, PgId, SnapId};
use cairn_wire::flat::{Flat, put_bytes, take_bytes};
use cairn_wire::op::OBJECT_LEN_MAX;
use cairn_wire::{RequestId, Segment};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::fmt;
use std::sync::Arc;

/// Bytes of a record that suffice for the names and attributes of a fast-path write.
const HEAD_BYTES: usize = 1 << 10;

/// All that a replica needs to log and store a write, besides the data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WriteHeader {
    /// Group of the object.
    pub pgid: PgId,
    /// Place in the group's history.
    pub order: Order,
    /// Id of the client's request.
    pub request: RequestId,
    /// See [`LogEntry::answered_below`].
    pub answered_below: u64,
    /// Byte offset in the object.
    pub offset: u64,
    /// Size of the object before the write, bytes.
    pub size_before: u64,
    /// Info of the object after the write.
    pub info: Info,
    /// Placement hash of the object. It is a head without a locator key.
    pub hash: u32,
    /// Namespace of the object.
    pub namespace: Inline,
    /// Name of the object.
    pub name: Inline,
    /// See [`LogEntry::result`].
    pub result: Inline,
}

cairn_wire::flat! {
    Info { user_version, mtime, expected_object_len, expected_write_len, snap_seq }
}

/// As the macro would, but the strings are read straight to their places.
impl Flat for WriteHeader {
    const LEN_MIN: usize = PgId::LEN_MIN + Order::LEN_MIN + RequestId::LEN_MIN + 24 + Info::LEN_MIN + 4 + 24;

    #[inline(always)]
    fn put(&self, out: &mut &mut [u8]) -> Option<()> {
        self.pgid.put(out)?;
        self.order.put(out)?;
        self.request.put(out)?;
        self.answered_below.put(out)?;
        self.offset.put(out)?;
        self.size_before.put(out)?;
        self.info.put(out)?;
        self.hash.put(out)?;
        put_bytes(&self.namespace, out)?;
        put_bytes(&self.name, out)?;
        put_bytes(&self.result, out)
    }

    #[inline(always)]
    fn take(input: &mut &[u8]) -> Option<WriteHeader> {
        (input.len() >= Self::LEN_MIN).then_some(())?;
        let mut header = WriteHeader {
            pgid: Flat::take(input)?,
            order: Flat::take(input)?,
            request: Flat::take(input)?,
            answered_below: Flat::take(input)?,
            offset: Flat::take(input)?,
            size_before: Flat::take(input)?,
            info: Flat::take(input)?,
            hash: Flat::take(input)?,
            namespace: Inline::EMPTY,
            name: Inline::EMPTY,
            result: Inline::EMPTY,
        };
        header.namespace.fill(take_bytes(input)?)?;
        header.name.fill(take_bytes(input)?)?;
        header.result.fill(take_bytes(input)?)?;
        Some(header)
    }
}

impl WriteHeader {
    /// Whether the write stays within the limits of an object and of a record.
    #[inline(always)]
    pub(crate) fn fits(&self, data: &Segment, record_bytes_max: usize) -> bool {
        let mut size = RecordSize::default();
        size.write(self.offset, data.data().len());
        self.size_after(data) <= OBJECT_LEN_MAX
            && HEAD_BYTES + size.at_most(record_bytes_max) <= record_bytes_max / 8 * 7
    }

    pub(super) fn size_after(&self, data: &Segment) -> u64 {
        self.size_before.max(self.offset.saturating_add(data.data().len() as u64))
    }

    /// The price of [`WriteHeader::to_message`].
    #[inline(always)]
    pub(in crate::core) fn price(&self, data: &Segment, coded: Option<&Coded>) -> Price {
        let entry_len = self.namespace.len() + self.name.len() + self.result.len();
        let copies = if self.info.snap_seq > 0 {
            shard_copy_bytes(self.offset, Some(data.data().len() as u64))
        } else {
            0
        };
        Price {
            counted: Amount::of_write(FAST_WRITE_LEN + coded.map_or(0, Coded::encoded_len), data, entry_len),
            surcharge: Amount { data: 0, index: copies },
        }
    }

    #[inline(always)]
    pub(super) fn names(&self, object: &ObjectId) -> bool {
        (object.pool, object.hash, object.snap) == (self.pgid.pool, self.hash, SnapId::HEAD)
            && object.key.is_empty()
            && (object.namespace.is_empty() && self.namespace.is_empty()
                || *object.namespace.as_bytes() == *self.namespace)
            && *object.name.as_bytes() == *self.name
    }

    #[inline(never)]
    pub(super) fn object(&self) -> ObjectKey {
        let [namespace, name] =
            [&self.namespace, &self.name].map(|text| String::from_utf8_lossy(text).into_owned());
        ObjectId {
            pool: self.pgid.pool,
            hash: self.hash,
            namespace,
            key: String::new(),
            name,
            snap: SnapId::HEAD,
        }
        .into()
    }

    /// The entry for the log, with the caller's copy of the object's name.
    #[inline(always)]
    pub(super) fn entry(&self, object: ObjectKey, data: &Segment) -> LogEntry {
        LogEntry {
            version: self.order.version,
            prior_version: self.order.prior_version,
            object,
            kind: EntryKind::Modify,
            len_change: (self.size_after(data) - self.size_before) as i64,
            request: Some(self.request),
            result: cairn_pg::ResultBytes::copy_prefix(&self.result.0, self.result.len()),
            answered_below: self.answered_below,
            dirty: Some(DirtyRange::default().with(self.offset, self.offset + data.data().len() as u64)),
            note: cairn_pg::EntryNote::None,
        }
    }

    /// The same write as a message of its group.
    pub fn to_message(&self, data: Segment, coded: Option<&Coded>) -> Message {
        let Order { epoch, follows, trim_to, committed_to, .. } = self.order;
        let entries = vec![self.entry(self.object(), &data)];
        let payload = Some(fast_write(self.offset, data, &self.info, coded));
        Message { epoch, body: Body::RepOp { follows, entries, payload, trim_to, committed_to } }
    }
}

/// A fast-path write on its way to the store.
#[derive(Clone, PartialEq, Debug)]
pub struct LoggedWrite {
    /// See [`PgTransaction::token`].
    pub token: PersistToken,
    pub pgid: PgId,
    pub version: Version,
    pub object: ObjectKey,
    /// Info of the group after the write, and the entry to append to the log. To copy both would cost more.
    pub journal: JournalValues,
    /// Byte offset in the object.
    pub offset: u64,
    pub data: Segment,
    /// Info of the object after the write.
    pub info: Info,
    /// Its coded sectors after the write.
    pub coded: Option<Arc<Coded>>,
}

impl From<LoggedWrite> for PgTransaction {
    fn from(LoggedWrite { token, journal, offset, data, info, coded, .. }: LoggedWrite) -> PgTransaction {
        let (pg_info, entry) = journal.decode();
        let objects = [(entry.object.clone(), Some(entry.version))].into();
        PgTransaction {
            token,
            objects: vec![StoreChange::Apply {
                payload: fast_write(offset, data, &info, coded.as_deref()),
                objects,
            }],
            log: LogChange { append: vec![entry], ..LogChange::default() },
            requests: Default::default(),
            missing: Vec::new(),
            info: pg_info,
            past_intervals: None,
        }
    }
}

/// A byte string of up to 63 bytes, without an allocation. Zeros follow it, and the last byte is its length.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(align(8))]
pub struct Inline([u8; 64]);

impl Inline {
    pub(super) const EMPTY: Inline = Inline([0; 64]);

    /// Returns `None` if the string is too long.
    pub fn of(bytes: &[u8]) -> Option<Inline> {
        let mut inline = Inline::EMPTY;
        inline.fill(bytes).map(|()| inline)
    }

    /// Sets the content of an empty one.
    #[inline(always)]
    pub(super) fn fill(&mut self, bytes: &[u8]) -> Option<()> {
        if !bytes.is_empty() {
            self.0[..63].get_mut(..bytes.len())?.copy_from_slice(bytes);
            self.0[63] = bytes.len() as u8;
        }
        Some(())
    }

    /// What `put` writes, as in [`Flat::put`].
    #[inline(always)]
    pub(in crate::core) fn filled(put: impl FnOnce(&mut &mut [u8]) -> Option<()>) -> Option<Inline> {
        let mut bytes = [0; 64];
        let mut rest = &mut bytes[..63];
        put(&mut rest)?;
        bytes[63] = 63 - rest.len() as u8;
        Some(Inline(bytes))
    }

    #[inline(always)]
    pub(crate) fn is_text(&self) -> bool {
        // With the bytes after it, this takes no loop.
        self.is_empty() || self.0.is_ascii() || str::from_utf8(self).is_ok()
    }
}

impl std::ops::Deref for Inline {
    type Target = [u8];

    #[inline(always)]
    fn deref(&self) -> &[u8] {
        &self.0[..usize::from(self.0[63] % 64)]
    }
}

impl fmt::Debug for Inline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.escape_ascii())
    }
}

impl Serialize for Inline {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self)
    }
}

impl<'de> Deserialize<'de> for Inline {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Inline, D::Error> {
        struct Visitor;
        impl de::Visitor<'_> for Visitor {
            type Value = Inline;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("at most 63 bytes")
            }

            fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Inline, E> {
                Inline::of(bytes).ok_or_else(|| E::invalid_length(bytes.len(), &self))
            }
        }
        deserializer.deserialize_bytes(Visitor)
    }
}
