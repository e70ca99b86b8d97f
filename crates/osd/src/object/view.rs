//! Data of an object that is known during an execution, and requests for more.

use super::state::ObjectState;
use bytes::{Bytes, BytesMut};
use cairn_store::ReadData;
use cairn_types::{ObjectId, ObjectKey, SnapId};
use cairn_wire::{BLOCK_LEN, Segment};

use std::collections::BTreeMap;

/// Data that an execution needs before it can continue.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReadNeeded {
    /// State of the object: a stat of the store, decoded by [`ObjectState::from_stored`].
    Attrs,
    /// Data of a range; shorter at the object's end.
    Data {
        /// Offset of the first byte.
        offset: u64,
        /// Length in bytes.
        len: u64,
    },
    /// Parts of a range that have stored data.
    Extents {
        /// Offset of the first byte.
        offset: u64,
        /// Length in bytes.
        len: u64,
    },
    /// Existing entries with these omap keys.
    OmapKeys(Vec<Bytes>),
    /// Omap entries after `after` whose keys begin with `prefix`, in order, at most `max`. If `after` is
    /// empty, the listing starts at the first entry, even one with an empty key. It is shorter if it reaches
    /// [`OMAP_PAGE_LEN_MAX`](super::OMAP_PAGE_LEN_MAX).
    OmapRange {
        /// Key after which to start.
        after: Bytes,
        /// Prefix of all keys; may be empty.
        prefix: Bytes,
        /// Limit of entries, at least 1.
        max: u32,
    },
    /// Oldest version of the object that may show it as it was at a snapshot: the first clone numbered like it
    /// or higher, or the head.
    Version {
        /// Number of the snapshot.
        snap: SnapId,
    },
    /// Differences between two versions of the object: numbers of clones, or [`SnapId::HEAD`]. `None` for a
    /// version that does not exist.
    Changes {
        /// Older version.
        from: Option<SnapId>,
        /// Newer version.
        to: Option<SnapId>,
    },
    /// Data of any version of the object, for a comparison. The answer is [`ReadResult::Data`].
    Sample {
        /// Number of the clone, or [`SnapId::HEAD`].
        at: SnapId,
        /// Offset of the first byte.
        offset: u64,
        /// Length in bytes.
        len: u64,
    },
    /// Whether a block can be read, of which a change rewrites a part. The answer has no data, so the object may have
    /// changes in flight.
    Intact {
        /// Offset of the block.
        offset: u64,
    },
}

/// Answer to a [`ReadNeeded`]: the variant of the same name, or [`ReadResult::Unreadable`].
#[derive(Clone, Debug)]
pub enum ReadResult {
    Attrs(ObjectState),
    /// Data with the store's checksums.
    Data(ReadData),
    /// Ranges with stored data as (offset, length), ascending.
    Extents(Vec<(u64, u64)>),
    /// Existing entries among the requested keys.
    OmapKeys(Vec<(Bytes, Bytes)>),
    /// Page of entries.
    OmapRange {
        /// At most `max` entries.
        entries: Vec<(Bytes, Bytes)>,
        /// Whether more entries follow.
        more: bool,
    },
    /// Version of the object.
    Version {
        /// Number of the clone, or [`SnapId::HEAD`].
        at: SnapId,
        /// State of this version; that of an absent object if there is none.
        state: ObjectState,
    },
    /// The version exists, but its state cannot be read or used.
    UnreadableVersion {
        /// Number of the clone, or [`SnapId::HEAD`].
        at: SnapId,
    },
    /// Differences between two versions.
    Changes(Changes),
    /// The block can be read, or is a hole.
    Intact,
    /// The data cannot be read: an operation that needs it fails with IO.
    Unreadable,
}

/// Differences between two versions of an object, as ranges of offset and length, ascending.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Changes {
    /// Data of the newer version that the older one does not share.
    pub data: Vec<(u64, u64)>,
    /// Data of the older version where the newer one has none.
    pub zeros: Vec<(u64, u64)>,
}

#[derive(Clone, Debug)]
struct KnownData {
    offset: u64,
    len: u64,
    read: ReadData,
}

#[derive(Clone, Debug)]
struct KnownExtents {
    offset: u64,
    len: u64,
    extents: Vec<(u64, u64)>,
}

#[derive(Clone, Debug)]
pub(crate) struct KnownRange {
    after: Bytes,
    prefix: Bytes,
    max: u32,
    pub entries: Vec<(Bytes, Bytes)>,
    pub more: bool,
}

/// Known data of the object during one request. It is filled with the answers to [`super::Executed::ReadsNeeded`],
/// and with the state if that is cached. All answers must reflect the same moment, without a change of the
/// object in between.
#[derive(Clone, Debug, Default)]
pub struct View {
    state: Option<ObjectState>,
    data: Vec<KnownData>,
    extents: Vec<KnownExtents>,
    omap: BTreeMap<Bytes, Option<Bytes>>,
    ranges: Vec<KnownRange>,
    /// Snapshot that the request reads; `None` for the head.
    snap: Option<SnapId>,
    /// Version that holds the object as it was then.
    at: Option<SnapId>,
    /// Newest snapshot at which the object is the same as at `snap`; `None` if it has not changed since.
    until: Option<SnapId>,
    versions: Vec<KnownVersion>,
    changes: Vec<Changes>,
    samples: Vec<Option<Bytes>>,
    /// Offsets of blocks that were checked.
    intact: Vec<u64>,
    pub(crate) is_unreadable: bool,
    /// Version whose state is what cannot be read.
    pub(crate) unreadable_at: Option<SnapId>,
}

/// Answer to [`ReadNeeded::Version`].
#[derive(Clone, Debug)]
pub(crate) struct KnownVersion {
    snap: SnapId,
    pub at: SnapId,
    pub state: ObjectState,
}

impl View {
    /// View without any data.
    pub fn new() -> Self {
        View::default()
    }

    pub(crate) fn empty() -> &'static View {
        static EMPTY: View = View {
            state: None,
            data: Vec::new(),
            extents: Vec::new(),
            omap: BTreeMap::new(),
            ranges: Vec::new(),
            snap: None,
            at: None,
            until: None,
            versions: Vec::new(),
            changes: Vec::new(),
            samples: Vec::new(),
            intact: Vec::new(),
            is_unreadable: false,
            unreadable_at: None,
        };
        &EMPTY
    }

    /// View with a known state.
    pub fn of(state: ObjectState) -> Self {
        View { state: Some(state), ..View::default() }
    }

    /// View of the object as it was at a snapshot.
    pub fn of_snap(snap: SnapId) -> Self {
        View { snap: Some(snap), ..View::default() }
    }

    /// View of a snapshot or of the head, whose version `at` is known.
    pub fn of_version(snap: SnapId, at: SnapId, state: ObjectState) -> Self {
        if snap == SnapId::HEAD {
            return View::of(state);
        }
        let mut view = View::of_snap(snap);
        view.supply(&ReadNeeded::Version { snap }, ReadResult::Version { at, state });
        view
    }

    /// View of a clone by itself.
    pub fn of_clone(snap: SnapId) -> Self {
        View { at: Some(snap), ..View::default() }
    }

    /// First data that a request needs.
    pub(crate) fn need_state(&self) -> ReadNeeded {
        self.snap.map_or(ReadNeeded::Attrs, |snap| ReadNeeded::Version { snap })
    }

    /// Version of the object whose data the request reads.
    pub fn version_read(&self, head: &ObjectKey) -> ObjectKey {
        match self.at {
            Some(snap) if snap != head.snap => ObjectKey::new(ObjectId { snap, ..ObjectId::clone(head) }),
            _ => head.clone(),
        }
    }

    /// Number of the version that the request reads; `None` if it does not exist.
    pub(crate) fn version_at(&self) -> Option<SnapId> {
        self.state.as_ref().filter(|state| state.exists).map(|_| self.at.unwrap_or(SnapId::HEAD))
    }

    /// Newest snapshot at which the object is the same as in this view; [`SnapId::HEAD`] if it has not changed
    /// since.
    pub(crate) fn until(&self) -> SnapId {
        self.until.unwrap_or(SnapId::HEAD)
    }

    /// Differences between the two versions that the request compares, if they are known.
    pub(crate) fn changes(&self) -> Option<&Changes> {
        self.changes.last()
    }

    /// The samples that were read, in that order; `None` for an unreadable one.
    pub(crate) fn samples(&self) -> &[Option<Bytes>] {
        &self.samples
    }

    /// The versions and the differences that were read, in that order each.
    pub(crate) fn history(&self) -> (&[KnownVersion], &[Changes]) {
        (&self.versions, &self.changes)
    }

    /// Oldest version that may show the object as it was at a snapshot, if it is known.
    pub(crate) fn version(&self, snap: SnapId) -> Option<&KnownVersion> {
        self.versions.iter().find(|known| known.snap == snap)
    }

    /// States of all versions that were looked up.
    pub(crate) fn versions(&self) -> impl Iterator<Item = &ObjectState> {
        self.versions.iter().map(|known| &known.state)
    }

    /// State of a clone, or of the head, if it is known.
    pub(crate) fn state_at(&self, at: SnapId) -> Option<&ObjectState> {
        let other = || self.versions.iter().find(|known| known.at == at).map(|known| &known.state);
        self.state().filter(|_| self.version_at() == Some(at)).or_else(other)
    }

    /// State of the object, if it is known.
    pub fn state(&self) -> Option<&ObjectState> {
        self.state.as_ref()
    }

    /// Adds an answer. One that does not match the read counts as [`ReadResult::Unreadable`].
    pub fn supply(&mut self, need: &ReadNeeded, got: ReadResult) {
        match (need, got) {
            (ReadNeeded::Attrs, ReadResult::Attrs(state)) => self.state = Some(state),
            (&ReadNeeded::Data { offset, len }, ReadResult::Data(read)) => {
                self.data.push(KnownData { offset, len, read });
            }
            (&ReadNeeded::Extents { offset, len }, ReadResult::Extents(extents)) => {
                self.extents.push(KnownExtents { offset, len, extents });
            }
            (ReadNeeded::OmapKeys(keys), ReadResult::OmapKeys(entries)) => {
                for key in keys {
                    self.omap.entry(key.clone()).or_default();
                }
                self.omap.extend(entries.into_iter().map(|(key, value)| (key, Some(value))));
            }
            (ReadNeeded::OmapRange { after, prefix, max }, ReadResult::OmapRange { entries, more }) => {
                let (after, prefix) = (after.clone(), prefix.clone());
                self.ranges.push(KnownRange { after, prefix, max: *max, entries, more });
            }
            (&ReadNeeded::Version { snap }, ReadResult::Version { at, state }) if self.snap == Some(snap) => {
                self.at = Some(at);
                let (until, state) = match state.is_of(snap) {
                    true => (at, state),
                    // It was created after the newest snapshot that its first writer knew.
                    false if state.exists => (SnapId(state.info.snap_seq), ObjectState::absent()),
                    false => (SnapId::HEAD, state),
                };
                self.until = Some(until);
                self.state = Some(state);
            }
            (&ReadNeeded::Version { snap }, ReadResult::Version { at, state }) => {
                self.versions.push(KnownVersion { snap, at, state });
            }
            (ReadNeeded::Changes { .. }, ReadResult::Changes(changes)) => self.changes.push(changes),
            (ReadNeeded::Sample { .. }, ReadResult::Data(read)) => self.samples.push(Some(read.data)),
            (ReadNeeded::Sample { .. }, _) => self.samples.push(None),
            (&ReadNeeded::Intact { offset }, ReadResult::Intact) => self.intact.push(offset),
            (_, ReadResult::UnreadableVersion { at }) => {
                (self.is_unreadable, self.unreadable_at) = (true, Some(at))
            }
            _ => self.is_unreadable = true,
        }
    }

    /// Whether the store has read the block at an offset for this request.
    pub(crate) fn is_intact(&self, offset: u64) -> bool {
        let has_block = |known: &KnownData| {
            known.offset < offset + BLOCK_LEN as u64 && offset < known.offset + known.read.data.len() as u64
        };
        // Coded data comes from the shards.
        let is_local = self.state().is_some_and(|state| state.coded().is_none());
        self.intact.contains(&offset) || is_local && self.data.iter().any(has_block)
    }

    /// Known read that covers a range within the object, and the range's position in it.
    fn known(&self, offset: u64, len: u64) -> Option<(&ReadData, usize)> {
        self.data.iter().find_map(|known| {
            let at = offset.checked_sub(known.offset)?;
            (at + len <= known.len).then_some((&known.read, at as usize))
        })
    }

    /// Data of a range within the object, if it is known. `Err` if the store returned less than it should.
    pub(crate) fn bytes(&self, offset: u64, len: u64) -> Option<Result<Bytes, ()>> {
        let (read, at) = self.known(offset, len)?;
        let end = at + len as usize;
        Some(if end <= read.data.len() { Ok(read.data.slice(at..end)) } else { Err(()) })
    }

    /// Data of a range as a segment. The store's checksums are kept where possible; only those of partial
    /// blocks are computed anew.
    pub(crate) fn segment(&self, offset: u64, len: u64) -> Option<Result<Segment, ()>> {
        let (read, at) = self.known(offset, len)?;
        let end = at + len as usize;
        if end > read.data.len() {
            return Some(Err(()));
        }
        let data = read.data.slice(at..end);
        let first = at / BLOCK_LEN;
        let blocks = data.len().div_ceil(BLOCK_LEN);
        let is_aligned = offset.is_multiple_of(BLOCK_LEN as u64) && at.is_multiple_of(BLOCK_LEN);
        let Some(sums) = read.checksums.get(first..first + blocks).filter(|_| is_aligned) else {
            return Some(Segment::new(offset, data).map_err(|_| ()));
        };
        let mut out = BytesMut::with_capacity(4 * blocks);
        for sum in sums {
            out.extend_from_slice(&sum.to_le_bytes());
        }
        let part = data.len() % BLOCK_LEN;
        if part != 0 {
            let sum = crc32fast::hash(&data[data.len() - part..]);
            out.truncate(4 * (blocks - 1));
            out.extend_from_slice(&sum.to_le_bytes());
        }
        Some(Segment::with_sums(0, data, out.freeze()).map_err(|_| ()))
    }

    pub(crate) fn extents(&self, offset: u64, len: u64) -> Option<&[(u64, u64)]> {
        self.extents
            .iter()
            .find(|known| (known.offset, known.len) == (offset, len))
            .map(|known| &*known.extents)
    }

    /// Value of an omap key, if it is known. `Some(None)` if the key does not exist.
    pub(crate) fn omap(&self, key: &[u8]) -> Option<Option<&Bytes>> {
        self.omap.get(key).map(Option::as_ref)
    }

    pub(crate) fn range(&self, after: &[u8], prefix: &[u8], max: u32) -> Option<&KnownRange> {
        self.ranges.iter().find(|known| known.after == after && known.prefix == prefix && known.max == max)
    }
}
