//! State of an object during a request: the stored object with the request's changes so far.

use super::bounds::{self, Effort};
use super::change::Builder;
use super::footprint::merged_by_write;
use super::state::{
    CLIENT_XATTRS_LEN_MAX, GAPS_XATTR, LOST_XATTR, ObjectState, encode_gaps, encode_lost, excess_len,
};
use super::view::{Changes, KnownVersion, ReadNeeded, View};
use bytes::{Bytes, BytesMut};
use cairn_coding::SECTOR;
use cairn_types::{SnapId, subtract};
use cairn_wire::op::{OBJECT_LEN_MAX, OMAP_ENTRIES_MAX, ObjectDiff};
use cairn_wire::rbd::gaps::{Fill, Parts};
use cairn_wire::{ErrorCode, Segment};
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

/// EFBIG: the object would exceed the largest size. RADOS uses the same code.
pub const FBIG: ErrorCode = ErrorCode(-27);

/// Reason why an operation stops.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stop {
    /// More data is needed first.
    ReadNeeded,
    /// The operation fails.
    Fail(ErrorCode),
    /// The object's data first differs from the given data at this position.
    Differs(u64),
}

impl From<ErrorCode> for Stop {
    fn from(code: ErrorCode) -> Self {
        Stop::Fail(code)
    }
}

pub fn fail<T>(code: ErrorCode) -> Result<T, Stop> {
    Err(Stop::Fail(code))
}

/// Omap entries, and whether more follow.
pub type Page = (Vec<(Bytes, Bytes)>, bool);

/// Change of the data within the request.
#[derive(Clone, Debug)]
enum Layer {
    Bytes { offset: u64, data: Bytes },
    Zeros { offset: u64, len: u64 },
}

/// State of an object during a request; see the module.
#[derive(Clone, Debug)]
pub struct Work<'v> {
    view: &'v View,
    /// Current state, updated by every change.
    pub state: ObjectState,
    /// Length of the stored data that is still visible: the stored size, or less after a truncation or
    /// removal.
    base_size: u64,
    layers: Vec<Layer>,
    /// Whether stored omap entries are still visible, except those in `omap`.
    has_base_omap: bool,
    omap: BTreeMap<Bytes, Option<Bytes>>,
    existed: bool,
    pub change: Builder,
    /// Whether there was a change other than of watches: it updates user version and time.
    pub is_user_change: bool,
    pub watchers_changed: bool,
    pub info_changed: bool,
    pub effort: Effort,
    /// The fill with which the request begins, until it is carried out.
    pub fill: Option<Box<Fill>>,
    /// The ranges that it has filled.
    pub filled: Vec<(u64, u64)>,
    /// Whether the request has asked for the gaps, and so may read and cut them.
    pub knows_gaps: bool,
    needed: SmallVec<ReadNeeded, 2>,
    /// Omap keys that must be read.
    wanted: BTreeSet<Bytes>,
}

impl<'v> Work<'v> {
    pub fn new(view: &'v View, state: ObjectState) -> Self {
        Work {
            view,
            base_size: state.size,
            has_base_omap: state.exists,
            existed: state.exists,
            state,
            layers: Vec::new(),
            omap: BTreeMap::new(),
            change: Builder::new(),
            is_user_change: false,
            watchers_changed: false,
            info_changed: false,
            effort: Effort::new(),
            fill: None,
            filled: Vec::new(),
            knows_gaps: false,
            needed: SmallVec::new(),
            wanted: BTreeSet::new(),
        }
    }

    /// Data that must be read before the request can continue.
    pub fn into_reads_needed(mut self) -> SmallVec<ReadNeeded, 2> {
        if !self.wanted.is_empty() {
            self.needed.push(ReadNeeded::OmapKeys(self.wanted.into_iter().collect()));
        }
        self.needed
    }

    /// Copy of the state for [`Work::restore`].
    pub fn save(&mut self) -> Result<Self, Stop> {
        self.effort.bytes(self.change.len() as u64)?;
        self.effort.entries(self.omap.len() + self.state.xattrs_count())?;
        Ok(self.clone())
    }

    /// Returns to a saved state. Effort spent since then still counts.
    pub fn restore(&mut self, saved: Self) {
        *self = Work { effort: self.effort, ..saved };
    }

    fn need_read<T>(&mut self, need: ReadNeeded) -> Result<T, Stop> {
        if self.view.is_unreadable {
            return fail(ErrorCode::IO);
        }
        if !self.needed.contains(&need) {
            self.needed.push(need);
        }
        Err(Stop::ReadNeeded)
    }

    /// Oldest version of the object that may show it as it was at a snapshot.
    pub fn version(&mut self, snap: SnapId) -> Result<&'v KnownVersion, Stop> {
        let view = self.view;
        view.version(snap).map_or_else(|| self.need_read(ReadNeeded::Version { snap }), Ok)
    }

    /// Compares the object with what it was at an older snapshot, or with nothing if that is 0.
    pub fn diff(&mut self, since: SnapId) -> Result<ObjectDiff, Stop> {
        let older = match since {
            SnapId(0) => None,
            _ => Some(self.version(since)?).filter(|known| known.state.is_of(since)),
        };
        let (from, to) = (older.map(|known| known.at), self.view.version_at());
        let Changes { mut data, mut zeros } = match self.view.changes() {
            _ if from == to => Changes::default(),
            Some(changes) => changes.clone(),
            None => return self.need_read(ReadNeeded::Changes { from, to }),
        };
        // What the older version has lost is a hole here, but other clusters have its data.
        if let Some(older) = older.filter(|_| from != to) {
            zeros.extend(subtract(&subtract(older.state.lost(), &data), &zeros));
            zeros.sort_unstable();
        }
        // Whoever copies the object must not take lost data for zeros. Reading it is an error.
        let lost = self.state.lost();
        if from != to && !lost.is_empty() {
            zeros = subtract(&zeros, lost);
            data = subtract(&data, lost);
            data.extend_from_slice(lost);
            data.sort_unstable();
        }
        let until = self.view.until();
        Ok(ObjectDiff {
            existed: from.is_some(),
            exists: to.is_some(),
            data: data.into(),
            zeros: zeros.into(),
            until,
        })
    }

    /// State before the request.
    pub fn before(&self) -> Option<&'v ObjectState> {
        self.view.state()
    }

    /// Returns whether the object existed before the request.
    pub fn existed(&self) -> bool {
        self.existed
    }

    /// Fails with ENOENT if the object does not exist.
    pub fn need(&self) -> Result<(), Stop> {
        if self.state.exists { Ok(()) } else { fail(ErrorCode::NOENT) }
    }

    // Bytes.

    /// Number of the version that the request works on; `None` if it does not exist.
    pub fn version_at(&self) -> Option<SnapId> {
        self.view.version_at()
    }

    /// The attribute stays when the last gap goes, because a patch cannot remove one.
    pub fn set_gaps(&mut self, gaps: Parts) {
        let before = self.state.gaps();
        if gaps != before && !(gaps.is_empty() && before.is_empty()) {
            self.change.set_xattr("", GAPS_XATTR, &encode_gaps(gaps));
            self.state.gaps = Some(gaps.into());
        }
    }

    /// Whether the request has filled all of a range.
    pub fn has_filled(&self, offset: u64, len: u64) -> bool {
        subtract(&[(offset, len.min(u64::MAX - offset))], &self.filled).is_empty()
    }

    /// Fails if a part of a range is lost, or a gap.
    fn readable(&self, offset: u64, len: u64) -> Result<(), Stop> {
        let end = offset.saturating_add(len);
        if !self.knows_gaps && self.state.has_gap_in(offset..end) {
            return fail(ErrorCode::REMOTE);
        }
        let is_lost = self.state.lost().iter().any(|(at, len)| *at < end && offset < at + len);
        if is_lost { fail(ErrorCode::IO) } else { Ok(()) }
    }

    pub fn lost(&self) -> &[(u64, u64)] {
        self.state.lost()
    }

    /// Sets the lost ranges, and extends the object to the `end` of the last one.
    pub fn set_lost(&mut self, lost: Vec<(u64, u64)>, end: u64) -> Result<(), Stop> {
        if end > self.state.size {
            self.truncate(end)?;
        }
        self.is_user_change = true;
        self.change.set_xattr("", LOST_XATTR, &encode_lost(&lost));
        self.state.lost = Some(Arc::new(lost));
        Ok(())
    }

    /// Brings the coded sectors in which a change begins or ends to the replicas.
    fn unfold_edges(&mut self, edges: [u64; 2]) -> Result<(), Stop> {
        for edge in edges {
            if self.state.coded().is_some_and(|coded| coded.is_split_by(edge)) {
                let start = edge - edge % SECTOR;
                if let Ok(sector) = Segment::new(start, self.read(start, SECTOR)?) {
                    self.change.write(start, sector);
                }
                self.replaced(start, SECTOR);
            }
        }
        Ok(())
    }

    /// Ends the gaps in a range that has new content.
    fn cover_gaps(&mut self, offset: u64, end: u64) {
        if self.state.has_gap_in(offset..end) {
            let gaps = self.state.gaps();
            self.set_gaps(gaps - gaps.within(offset..end));
        }
    }

    /// Fails if a change would split a gap, or split a lost range when the store could not record one more.
    fn may_replace(&self, offset: u64, end: u64) -> Result<(), Stop> {
        if self.state.gaps.as_ref().is_some_and(|gaps| !gaps.split_by(offset..end).is_empty()) {
            return fail(ErrorCode::REMOTE);
        }
        let splits = self.lost().iter().any(|(at, len)| *at < offset && end < at + len);
        if splits && !self.state.has_room_for_lost(self.lost().len() + 1) {
            fail(ErrorCode::IO)
        } else {
            Ok(())
        }
    }

    /// Records that a range has new content, so that it is no longer lost or coded.
    fn replaced(&mut self, offset: u64, len: u64) {
        if let Some(coded) = &mut self.state.coded {
            Arc::make_mut(coded).clear(offset..offset + len);
        }
        let left = subtract(self.state.lost(), &[(offset, len)]);
        if left == self.state.lost() {
            return;
        }
        match &left[..] {
            [] => self.change.remove_xattr("", LOST_XATTR),
            left => self.change.set_xattr("", LOST_XATTR, &encode_lost(left)),
        }
        self.state.lost = Some(left).filter(|left| !left.is_empty()).map(Arc::new);
    }

    /// Range as (offset, length), cut at the object's end. Length 0 means "to the end".
    pub fn clip(&self, offset: u64, len: u64) -> (u64, u64) {
        let len = if len == 0 { u64::MAX } else { len };
        (offset, self.state.size.saturating_sub(offset).min(len))
    }

    fn base(&mut self, offset: u64, len: u64) -> Result<Bytes, Stop> {
        match self.view.bytes(offset, len) {
            Some(Ok(bytes)) => Ok(bytes),
            Some(Err(())) => fail(ErrorCode::IO),
            None => self.need_read(ReadNeeded::Data { offset, len }),
        }
    }

    /// Data of a range; shorter at the object's end.
    pub fn read(&mut self, offset: u64, len: u64) -> Result<Bytes, Stop> {
        let len = len.min(self.state.size.saturating_sub(offset));
        if len == 0 {
            return Ok(Bytes::new());
        }
        self.effort.bytes(len)?;
        self.readable(offset, len)?;
        let end = offset + len;
        let from_base = self.base_size.min(end).saturating_sub(offset);
        let covers = |layer: &Layer| match layer {
            Layer::Bytes { offset: at, data } => *at <= offset && at + data.len() as u64 >= end,
            Layer::Zeros { .. } => false,
        };
        if let Some(Layer::Bytes { offset: at, data }) = self.layers.last().filter(|layer| covers(layer)) {
            return Ok(data.slice((offset - at) as usize..(end - at) as usize));
        }
        let is_covered = self.layers.iter().any(covers);
        let base = if from_base == 0 || is_covered { Bytes::new() } else { self.base(offset, from_base)? };
        if base.len() as u64 == len && self.layers.is_empty() {
            return Ok(base);
        }
        let mut out = BytesMut::zeroed(len as usize);
        out[..base.len()].copy_from_slice(&base);
        for layer in &self.layers {
            let (at, layer_len) = match layer {
                Layer::Bytes { offset, data } => (*offset, data.len() as u64),
                Layer::Zeros { offset, len } => (*offset, *len),
            };
            let (from, to) = (at.max(offset), (at + layer_len).min(end));
            if from >= to {
                continue;
            }
            let target = &mut out[(from - offset) as usize..(to - offset) as usize];
            match layer {
                Layer::Bytes { data, .. } => {
                    target.copy_from_slice(&data[(from - at) as usize..(to - at) as usize]);
                }
                Layer::Zeros { .. } => target.fill(0),
            }
        }
        Ok(out.freeze())
    }

    /// Data of a range as a segment; `None` if the range is empty. The store's checksums are kept where
    /// possible.
    pub fn read_segment(&mut self, offset: u64, len: u64) -> Result<Option<Segment>, Stop> {
        let len = len.min(self.state.size.saturating_sub(offset));
        if len == 0 {
            return Ok(None);
        }
        self.readable(offset, len)?;
        if self.layers.is_empty() && offset + len <= self.base_size {
            return match self.view.segment(offset, len) {
                Some(segment) => segment.map(Some).map_err(|()| ErrorCode::IO.into()),
                None => self.need_read(ReadNeeded::Data { offset, len }),
            };
        }
        Ok(Segment::new(offset, self.read(offset, len)?).ok())
    }

    /// Parts of a range that have stored data, as (offset, length), ascending.
    pub fn extents(&mut self, offset: u64, len: u64) -> Result<Vec<(u64, u64)>, Stop> {
        let (offset, len) = self.clip(offset, len);
        self.readable(offset, len)?;
        let from_base = self.base_size.min(offset + len).saturating_sub(offset);
        let mut extents = match from_base {
            0 => Vec::new(),
            _ => match self.view.extents(offset, from_base) {
                Some(extents) => extents.to_vec(),
                None => return self.need_read(ReadNeeded::Extents { offset, len: from_base }),
            },
        };
        for layer in &self.layers {
            let (at, layer_len, is_stored) = match layer {
                Layer::Bytes { offset, data } => (*offset, data.len() as u64, true),
                Layer::Zeros { offset, len } => (*offset, *len, false),
            };
            let (from, to) = (at.max(offset), (at + layer_len).min(offset + len));
            if from < to {
                cover(&mut extents, from, to, is_stored);
            }
        }
        Ok(extents)
    }

    /// Creates the object if it does not exist.
    pub fn touch(&mut self) {
        if !self.state.exists {
            self.state.exists = true;
            self.change.touch();
        }
        self.is_user_change = true;
    }

    pub fn write(&mut self, offset: u64, segment: Segment) -> Result<(), Stop> {
        let len = segment.data().len() as u64;
        let Some(end) = offset.checked_add(len).filter(|end| *end <= OBJECT_LEN_MAX) else {
            return fail(FBIG);
        };
        self.effort.bytes(len)?;
        self.may_replace(offset, end)?;
        self.unfold_edges([offset, end])?;
        self.layers.push(Layer::Bytes { offset, data: segment.data().clone() });
        self.state.exists = true;
        self.state.size = self.state.size.max(end);
        self.is_user_change = true;
        self.change.write(offset, segment);
        self.replaced(offset, len);
        self.cover_gaps(offset, end);
        Ok(())
    }

    /// Replaces all data.
    pub fn write_full(&mut self, segment: Option<Segment>) -> Result<(), Stop> {
        let len = segment.as_ref().map_or(0, |segment| segment.data().len() as u64);
        // Otherwise a store would read the old last block, which may be damaged.
        if let Some(last) = merged_by_write(len, self.state.size) {
            // The write must not fail after the truncation.
            let mut effort = self.effort;
            effort.bytes(len)?;
            self.truncate(last)?;
        }
        match segment {
            Some(segment) => self.write(0, segment)?,
            None => self.touch(),
        }
        if len < self.state.size {
            self.truncate(len)?;
        }
        Ok(())
    }

    /// Writes zeros within the object.
    pub fn zero(&mut self, offset: u64, len: u64) -> Result<(), Stop> {
        if len == 0 || offset >= self.state.size {
            return Ok(());
        }
        // The last gap may reach beyond the object's end.
        let (end, len) = (offset.saturating_add(len), len.min(self.state.size - offset));
        self.may_replace(offset, end)?;
        self.unfold_edges([offset, offset + len])?;
        self.layers.push(Layer::Zeros { offset, len });
        self.is_user_change = true;
        self.change.zero(offset, len);
        self.replaced(offset, len);
        self.cover_gaps(offset, end);
        Ok(())
    }

    pub fn truncate(&mut self, size: u64) -> Result<(), Stop> {
        if size > OBJECT_LEN_MAX {
            return fail(FBIG);
        }
        if self.state.gaps.is_some() && size <= self.state.size {
            let left = self.state.gaps().touching(0..size);
            // An image that shrinks has reduced its overlap, so such a gap shows nothing behind the new end.
            if !self.knows_gaps && left.touches(size..u64::MAX) {
                return fail(ErrorCode::REMOTE);
            }
            self.set_gaps(left);
        }
        if size != self.state.size {
            self.unfold_edges([size; 2])?;
        }
        self.is_user_change = true;
        if size < self.state.size {
            self.layers.push(Layer::Zeros { offset: size, len: self.state.size - size });
            self.base_size = self.base_size.min(size);
        }
        if size != self.state.size {
            self.state.size = size;
            self.change.truncate(size);
            self.replaced(size, u64::MAX - size);
        }
        Ok(())
    }

    pub fn remove(&mut self) {
        self.change.remove(self.existed);
        self.state = ObjectState { version: self.state.version, ..ObjectState::absent() };
        self.base_size = 0;
        self.layers.clear();
        self.has_base_omap = false;
        self.omap.clear();
        self.is_user_change = true;
        // A recreated object starts with new attributes.
        self.info_changed = false;
        self.watchers_changed = false;
    }

    /// Makes the object what one of its clones is.
    pub fn roll_back(&mut self, clone: SnapId, state: &ObjectState) {
        self.change.roll_back(clone, state.size);
        let (version, info) = (self.state.version, self.state.info);
        self.state = ObjectState { version, snaps: None, watchers: None, ..state.clone() };
        self.state.info.user_version = info.user_version;
        // It shares the clone's blocks, and is newer than its snapshots, also if the request names none.
        self.state.info.snap_seq = info.snap_seq.max(state.info.snap_seq).max(clone.0);
        self.is_user_change = true;
        self.info_changed = false;
        self.watchers_changed = false;
    }

    // Attributes.

    pub fn set_xattr(&mut self, name: &str, value: Bytes) -> Result<(), Stop> {
        bounds::xattr(name, &value)?;
        let before = self.state.xattr(name).map_or(0, |value| 1 + name.len() + value.len());
        if self.state.xattrs_len - before + 1 + name.len() + value.len() + excess_len(self.state.lost().len())
            > CLIENT_XATTRS_LEN_MAX - self.state.coded_reserve()
        {
            return fail(ErrorCode::OVERFLOW);
        }
        self.touch();
        self.change.set_xattr(".", name, &value);
        self.state.set_xattr(name, value);
        Ok(())
    }

    pub fn remove_xattr(&mut self, name: &str) {
        self.is_user_change = true;
        self.change.remove_xattr(".", name);
        self.state.remove_xattr(name);
    }

    // Omap.

    /// Value of a key.
    pub fn omap_get(&mut self, key: &[u8]) -> Result<Option<Bytes>, Stop> {
        if let Some(value) = self.omap.get(key) {
            return Ok(value.clone());
        }
        if !self.has_base_omap || bounds::omap_key(key).is_err() {
            return Ok(None);
        }
        match self.view.omap(key) {
            Some(value) => Ok(value.cloned()),
            None => self.omap_fault(&[key]),
        }
    }

    /// Requests the values of several keys together.
    fn omap_fault<T>(&mut self, keys: &[&[u8]]) -> Result<T, Stop> {
        if self.view.is_unreadable {
            return fail(ErrorCode::IO);
        }
        self.wanted.extend(keys.iter().map(|key| Bytes::copy_from_slice(key)));
        Err(Stop::ReadNeeded)
    }

    /// Requests all unknown keys at once, before the first is used.
    pub fn omap_want(&mut self, keys: &[&[u8]]) -> Result<(), Stop> {
        self.effort.entries(keys.len())?;
        let unknown = |key: &&&[u8]| {
            self.has_base_omap
                && bounds::omap_key(key).is_ok()
                && !self.omap.contains_key(**key)
                && self.view.omap(key).is_none()
        };
        let keys: SmallVec<&[u8], 8> = keys.iter().filter(unknown).copied().collect();
        if keys.is_empty() { Ok(()) } else { self.omap_fault(&keys) }
    }

    /// Page of entries after a key whose keys begin with `prefix`, in order, at most `max` and
    /// [`OMAP_ENTRIES_MAX`], and whether more follow. An empty page is the last one.
    pub fn omap_range(&mut self, after: &[u8], prefix: &[u8], max: u32) -> Result<Page, Stop> {
        let max = max.min(OMAP_ENTRIES_MAX);
        if max == 0 {
            return Ok((Vec::new(), true));
        }
        let view = self.view;
        let mut found: Vec<(Bytes, Bytes)> = Vec::new();
        let mut cursor = Bytes::copy_from_slice(after);
        loop {
            let (base, base_more) = if !self.has_base_omap {
                (&[][..], false)
            } else if let Some(known) = view.range(&cursor, prefix, max) {
                (&known.entries[..], known.more && !known.entries.is_empty())
            } else {
                let prefix = Bytes::copy_from_slice(prefix);
                return self.need_read(ReadNeeded::OmapRange { after: cursor, prefix, max });
            };
            self.effort.entries(base.len())?;
            let last = base.last().map(|(key, _)| key.clone());
            if last.as_ref().is_some_and(|last| *last <= cursor) {
                return fail(ErrorCode::IO);
            }
            // Changed entries are merged into the part of the key space that the stored page covers.
            let end = if base_more {
                last.as_ref().map_or(Bound::Unbounded, Bound::Included)
            } else {
                Bound::Unbounded
            };
            let mut ours = self
                .omap
                .range::<Bytes, _>((Bound::Excluded(&cursor), end))
                .filter(|(key, value)| key.starts_with(prefix) && value.is_some())
                .peekable();
            let start = found.len();
            for (key, value) in base {
                if self.omap.contains_key(key) {
                    continue;
                }
                while let Some((own, Some(value))) = ours.next_if(|(own, _)| *own < key) {
                    found.push((own.clone(), value.clone()));
                }
                found.push((key.clone(), value.clone()));
            }
            found.extend(ours.filter_map(|(key, value)| Some((key.clone(), value.clone()?))));
            debug_assert!(found[start..].is_sorted_by(|a, b| a.0 < b.0));
            if found.len() > max as usize || !base_more {
                let more = found.len() > max as usize;
                found.truncate(max as usize);
                return Ok((found, more));
            }
            let is_long_enough = base.len() < max as usize && !found.is_empty();
            if is_long_enough || (found.len() == max as usize && self.omap.is_empty()) {
                return Ok((found, true));
            }
            cursor = last.unwrap_or_default();
        }
    }

    /// Keys from `first` up to, but not including, `end`. OVERFLOW if there are more than
    /// [`OMAP_ENTRIES_MAX`].
    pub fn omap_keys(&mut self, first: &Bytes, end: &Bytes) -> Result<Vec<Bytes>, Stop> {
        if first >= end {
            return Ok(Vec::new());
        }
        // The result is checked later, so that this key is read together with the following page.
        let at_first = self.omap_get(first);
        let mut after = Vec::new();
        let mut cursor = first.clone();
        loop {
            let (page, more) = self.omap_range(&cursor, &[], OMAP_ENTRIES_MAX)?;
            let Some((last, _)) = page.last() else { break };
            cursor = last.clone();
            after.extend(page.into_iter().map(|(key, _)| key).take_while(|key| key < end));
            if after.len() > OMAP_ENTRIES_MAX as usize {
                return fail(ErrorCode::OVERFLOW);
            }
            if !more || cursor >= *end {
                break;
            }
        }
        let mut keys: Vec<Bytes> = at_first?.map(|_| first.clone()).into_iter().collect();
        keys.extend(after);
        if keys.len() <= OMAP_ENTRIES_MAX as usize { Ok(keys) } else { fail(ErrorCode::OVERFLOW) }
    }

    pub fn omap_set(&mut self, entries: &[(Bytes, Bytes)]) -> Result<(), Stop> {
        self.effort.entries(entries.len())?;
        for (key, value) in entries {
            bounds::omap_key(key)?;
            bounds::omap_value(value)?;
        }
        self.touch();
        self.state.has_omap = true;
        self.change.omap_set(entries);
        self.omap.extend(entries.iter().map(|(key, value)| (key.clone(), Some(value.clone()))));
        Ok(())
    }

    pub fn omap_remove(&mut self, keys: &[Bytes]) -> Result<(), Stop> {
        self.effort.entries(keys.len())?;
        keys.iter().try_for_each(|key| bounds::omap_key(key))?;
        self.is_user_change = true;
        if !keys.is_empty() {
            self.change.omap_remove(keys);
            self.omap.extend(keys.iter().map(|key| (key.clone(), None)));
        }
        Ok(())
    }

    pub fn omap_clear(&mut self) {
        self.is_user_change = true;
        self.change.omap_clear();
        self.has_base_omap = false;
        self.omap.clear();
        self.state.has_omap = false;
        self.state.omap_header = Bytes::new();
    }

    pub fn omap_set_header(&mut self, value: Bytes) -> Result<(), Stop> {
        bounds::omap_value(&value)?;
        self.touch();
        self.change.omap_set_header(&value);
        self.state.omap_header = value;
        Ok(())
    }
}

/// Marks `from..to` as stored or not stored in a list of extents.
fn cover(extents: &mut Vec<(u64, u64)>, from: u64, to: u64, is_stored: bool) {
    let mut out: Vec<(u64, u64)> = Vec::with_capacity(extents.len() + 2);
    for &(offset, len) in extents.iter() {
        let end = offset + len;
        out.extend((offset < from).then(|| (offset, end.min(from) - offset)));
        out.extend((end > to).then(|| (offset.max(to), end - offset.max(to))));
    }
    if is_stored {
        out.push((from, to - from));
    }
    out.sort_unstable();
    extents.clear();
    for (offset, len) in out {
        match extents.last_mut() {
            Some((start, have)) if *start + *have == offset => *have += len,
            _ => extents.push((offset, len)),
        }
    }
}
