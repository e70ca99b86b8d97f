//! The transaction of a guest's write, in a form that needs no allocation.

use crate::txn::{Edit, JournalChange, Op, Sums, Transaction};
use bytes::Bytes;
use cairn_types::{ObjectKey, PgId};
use smallvec::SmallVec;

/// One write to an object, with two attributes and a new entry of the journal. [`Self::to_transaction`] defines its
/// meaning, and its record has the same bytes.
#[derive(Clone, Debug)]
pub struct FastWrite {
    /// Collection of the object and the journal.
    pub pg: PgId,
    pub object: ObjectKey,
    /// Byte offset in the object.
    pub offset: u64,
    pub data: Bytes,
    /// See [`Edit::Write`].
    pub checksums: Option<Sums>,
    /// Attributes to set, in the order of their names.
    pub xattrs: [(&'static str, SmallVec<u8, 64>); 2],
    pub journal: JournalAppend,
}

/// A [`JournalChange`] that only adds one entry at the end.
#[derive(Clone, Debug)]
pub struct JournalAppend {
    /// Number of the journal's first entry.
    pub first: u64,
    /// Number of the new one.
    pub at: u64,
    /// The header, and then the entry.
    pub values: SmallVec<u8, 384>,
    pub header_len: usize,
}

impl JournalAppend {
    #[inline]
    pub(crate) fn header_and_entry(&self) -> (&[u8], &[u8]) {
        self.values.split_at(self.header_len)
    }

    /// As [`JournalChange::bytes`].
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.values.len() + JournalChange::BYTES_PER_ENTRY
    }

    fn into_change(self) -> JournalChange {
        let JournalAppend { first, at, values, header_len } = self;
        let mut entry = Bytes::copy_from_slice(&values);
        JournalChange { header: entry.split_to(header_len), first, end: at + 1, at, entries: [entry].into() }
    }
}

impl FastWrite {
    /// The same in the general form.
    pub fn to_transaction(&self) -> Transaction {
        let FastWrite { pg, object, offset, data, checksums, xattrs, journal } = self.clone();
        let xattrs =
            Edit::SetXattrs(xattrs.map(|(name, value)| (name.to_owned(), value.to_vec().into())).into());
        let edits = [Edit::Write { offset, data, checksums }, xattrs].into();
        Transaction { ops: vec![Op::Object(pg, object, edits), Op::Journal(pg, journal.into_change())] }
    }
}

/// An atomic change in either form.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "a box would be an allocation per write")]
pub enum Change {
    /// Takes the general path.
    General(Transaction),
    /// Takes the fast path if its object exists and is cached.
    Fast(FastWrite),
}

impl Change {
    /// See [`Transaction::payload_bytes`].
    #[inline]
    pub fn payload_bytes(&self) -> usize {
        match self {
            Change::General(transaction) => transaction.payload_bytes(),
            Change::Fast(FastWrite { data, xattrs, journal, .. }) => {
                data.len()
                    + journal.bytes()
                    + xattrs.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>()
            }
        }
    }

    /// See [`Transaction::takes_at_most`].
    pub fn takes_at_most(&self) -> (u64, u64) {
        match self {
            Change::General(transaction) => transaction.takes_at_most(),
            Change::Fast(write) => write.to_transaction().takes_at_most(),
        }
    }

    /// Converts it to the general form.
    pub(crate) fn generalize(&mut self) -> &Transaction {
        if let Change::Fast(write) = self {
            *self = Change::General(write.to_transaction());
        }
        let Change::General(transaction) = self else { unreachable!("converted above") };
        transaction
    }
}
