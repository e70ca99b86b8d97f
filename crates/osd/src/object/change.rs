//! Change of one object in the form that every copy applies (`docs/internals/format/objects.md`).

use super::bounds;
use super::state::{
    CLIENT_XATTR_PREFIX, GAPS_XATTR, INFO_XATTR, LOST_XATTR, SNAPS_XATTR, VERSION_XATTR, WATCHERS_XATTR,
    encode_version,
};
use bytes::Bytes;
use cairn_coding::Coded;
use cairn_pg::{Blob, Version};
use cairn_store::{Edit, Edits, Op, Sums, Transaction};
use cairn_types::{ObjectId, ObjectKey, PgId, SnapId};
use cairn_wire::ceph::{Malformed, Reader, Writer};
use cairn_wire::op::{OBJECT_LEN_MAX, XATTR_LEN_MAX};
use cairn_wire::{BLOCK_LEN, ErrorCode, PAYLOAD_LEN_MAX, Payload, SEGMENTS_MAX, Segment};

/// Longest description of a change, bytes. Together with the rest of its message it stays below the wire's
/// limit of a value.
pub const CHANGE_META_LEN_MAX: usize = cairn_wire::codec::VALUE_LEN_MAX - (64 << 10);

pub(crate) const FORMAT: u8 = 1;
/// The object does not exist after the change.
pub(crate) const FLAG_GONE: u8 = 1;

pub(super) mod step {
    pub const TOUCH: u8 = 1;
    pub const WRITE: u8 = 2;
    pub const ZERO: u8 = 3;
    pub const TRUNCATE: u8 = 4;
    pub const SET_XATTR: u8 = 5;
    pub const REMOVE_XATTR: u8 = 6;
    pub const OMAP_SET: u8 = 7;
    pub const OMAP_REMOVE: u8 = 8;
    pub const OMAP_CLEAR: u8 = 10;
    pub const OMAP_SET_HEADER: u8 = 11;
    pub const REMOVE: u8 = 12;
    pub const PRESERVE: u8 = 13;
    pub const ROLL_BACK: u8 = 14;
    /// From level 3.
    pub const SHARE: u8 = 15;
}

/// Error in the encoding of a change or of a packed object.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BadChange {
    /// The format version is unknown.
    #[error("format {found} is not known here; {FORMAT} is")]
    Format {
        /// Format version found.
        found: u8,
    },
    /// The description is too short or too long, or has an invalid number or name.
    #[error("the description is malformed")]
    Malformed,
    /// The data does not match the description.
    #[error("the data that came along is not the {expected} bytes that the description speaks of")]
    Data {
        /// Length of the expected segment, bytes; 0 if there is one segment too many.
        expected: u64,
    },
    /// The change exceeds a limit of messages or of the store's records.
    #[error("{what} of {given} bytes is above the limit of {limit}")]
    TooLarge {
        /// Part of the change that is limited.
        what: &'static str,
        /// Size found.
        given: usize,
        /// Limit that applies.
        limit: usize,
    },
    /// The group and the description disagree on the clone that preserves the object.
    #[error("the group and the description disagree on the clone that preserves the object")]
    Clone,
    /// The recorded version and the description disagree whether the object exists afterwards.
    #[error("the group and the description disagree on whether the object is there afterwards")]
    Gone,
}

impl From<Malformed> for BadChange {
    fn from(_: Malformed) -> Self {
        BadChange::Malformed
    }
}

/// Encoder of a change, step by step.
#[derive(Clone, Debug)]
pub(crate) struct Builder {
    meta: Writer,
    data: Payload,
}

pub(super) const HEADER_LEN: usize = 2;

impl Builder {
    pub fn new() -> Self {
        Builder { meta: Writer::default(), data: Payload::none() }
    }

    /// Starts a step. The buffer is allocated with the first one, so that a request that only reads allocates
    /// nothing.
    fn step(&mut self, tag: u8) -> &mut Writer {
        if self.meta.is_empty() {
            self.meta = Writer::with_capacity(128);
            self.meta.u8(FORMAT).u8(0);
        }
        self.meta.u8(tag)
    }

    /// Length of the description so far, bytes.
    pub fn len(&self) -> usize {
        self.meta.len()
    }

    pub fn touch(&mut self) {
        self.step(step::TOUCH);
    }

    pub fn write(&mut self, offset: u64, segment: Segment) {
        self.step(step::WRITE).u64(offset).u32(segment.data().len() as u32);
        self.data.push(segment);
    }

    pub fn zero(&mut self, offset: u64, len: u64) {
        self.step(step::ZERO).u64(offset).u64(len);
    }

    /// Takes whole blocks from the same place in a clone.
    pub fn share(&mut self, clone: SnapId, offset: u64, len: u64) {
        self.step(step::SHARE).u64(clone.0).u64(offset).u64(len);
    }

    pub fn truncate(&mut self, size: u64) {
        self.step(step::TRUNCATE).u64(size);
    }

    /// Sets an attribute. Its stored name is `prefix` followed by `name`.
    pub fn set_xattr(&mut self, prefix: &str, name: &str, value: &[u8]) {
        let out = self.step(step::SET_XATTR).u16((prefix.len() + name.len()) as u16);
        out.put(prefix.as_bytes()).put(name.as_bytes()).bytes(value);
    }

    pub fn remove_xattr(&mut self, prefix: &str, name: &str) {
        let out = self.step(step::REMOVE_XATTR).u16((prefix.len() + name.len()) as u16);
        out.put(prefix.as_bytes()).put(name.as_bytes());
    }

    pub fn omap_set(&mut self, entries: &[(Bytes, Bytes)]) {
        let out = self.step(step::OMAP_SET).u32(entries.len() as u32);
        for (key, value) in entries {
            out.bytes(key).bytes(value);
        }
    }

    pub fn omap_remove(&mut self, keys: &[Bytes]) {
        let out = self.step(step::OMAP_REMOVE).u32(keys.len() as u32);
        for key in keys {
            out.bytes(key);
        }
    }

    pub fn omap_clear(&mut self) {
        self.step(step::OMAP_CLEAR);
    }

    pub fn omap_set_header(&mut self, value: &[u8]) {
        self.step(step::OMAP_SET_HEADER).bytes(value);
    }

    /// Removes the object and drops all earlier steps. `existed`: the object existed before the request.
    pub fn remove(&mut self, existed: bool) {
        self.meta.truncate(0);
        self.data = Payload::none();
        if existed {
            self.step(step::REMOVE);
        }
    }

    /// Replaces the object by one of its clones, which has a size of `len`.
    pub fn roll_back(&mut self, clone: SnapId, len: u64) {
        self.meta.truncate(0);
        self.data = Payload::none();
        self.step(step::ROLL_BACK).u64(clone.0).u64(len);
    }

    /// Finishes the description. `gone`: the object does not exist afterwards. `preserve`: the object is first
    /// preserved in a new clone.
    pub fn finish(mut self, gone: bool, preserve: Option<&Preserve>) -> Blob {
        let mut meta = std::mem::take(&mut self.meta);
        if gone || preserve.is_some() {
            let steps = meta.finish();
            meta =
                Writer::with_capacity(steps.len() + preserve.map_or(0, |preserve| 32 + preserve.snaps.len()));
            meta.u8(FORMAT).u8(if gone { FLAG_GONE } else { 0 });
            if let Some(Preserve { clone, len, snaps }) = preserve {
                meta.u8(step::PRESERVE).u64(clone.0).u64(*len).bytes(snaps);
            }
            meta.put(&steps[HEADER_LEN..]);
        }
        Blob { meta: meta.finish(), data: self.data }
    }
}

/// Change that removes an existing object.
pub fn removal() -> Blob {
    let mut change = Builder::new();
    change.remove(true);
    change.finish(true, None)
}

/// Length of the description of [`fast_write`]: the header and two steps.
pub(crate) const FAST_WRITE_LEN: usize = HEADER_LEN + 13 + (7 + INFO_XATTR.len() + super::Info::ENCODED_LEN);

/// Change that writes one range and sets the object's info.
pub(crate) fn fast_write(offset: u64, data: Segment, info: &super::Info, coded: Option<&Coded>) -> Blob {
    let mut change = Builder::new();
    change.write(offset, data);
    change.set_xattr("", INFO_XATTR, &info.encode_with(coded));
    debug_assert_eq!(change.len(), FAST_WRITE_LEN + coded.map_or(0, Coded::encoded_len));
    change.finish(false, None)
}

/// Clone that preserves an object before its change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Preserve {
    /// Number of the clone: the newest snapshot.
    pub clone: SnapId,
    /// Size of the object, bytes.
    pub len: u64,
    /// Encoded list of the snapshots.
    pub snaps: Bytes,
}

/// Blocks that a change makes two versions of an object share, at most. Each may take an entry in the index.
pub(crate) fn shared_blocks(change: &Blob) -> u64 {
    let mut from = Reader::new(change.meta.get(HEADER_LEN..).unwrap_or_default());
    let mut len = 0;
    if from.rest().first() == Some(&step::PRESERVE) {
        let mut preserved = || {
            from.u8()?;
            from.u64()?;
            let len = from.u64()?;
            from.bytes().map(|_| len)
        };
        len = preserved().unwrap_or(0);
    }
    if from.rest().first() == Some(&step::ROLL_BACK) {
        let mut taken = || {
            from.u8()?;
            from.u64()?;
            from.u64()
        };
        len += taken().unwrap_or(0);
    }
    len.min(2 * OBJECT_LEN_MAX).div_ceil(BLOCK_LEN as u64)
}

/// Checksums of a segment, if it covers whole blocks of the object.
#[inline(always)]
pub(crate) fn whole_block_sums(offset: u64, segment: &Segment) -> Option<Sums> {
    let block = BLOCK_LEN as u64;
    let is_whole = offset.is_multiple_of(block) && segment.data().len().is_multiple_of(BLOCK_LEN);
    let mut sums = (is_whole && segment.phase() == 0).then(|| segment.sums())?;
    Some(if sums.len() == 1 { Sums::from([sums.next()?]) } else { sums.collect() })
}

/// Byte string as a slice of `all`, without a copy.
pub(crate) fn bounded(from: &mut Reader<'_>, all: &Bytes, len_max: usize) -> Result<Bytes, Malformed> {
    let bytes = from.bytes()?;
    if bytes.len() > len_max { Err(Malformed) } else { Ok(all.slice_ref(bytes)) }
}

/// Reads a change as operations of the store.
struct Steps<'a> {
    pg: PgId,
    object: &'a ObjectKey,
    /// The whole description, of which operations keep parts.
    all: &'a Bytes,
    from: Reader<'a>,
    segments: std::slice::Iter<'a, Segment>,
    /// The object does not exist afterwards.
    removes: bool,
    at: At,
    /// Edits of the object so far.
    edits: Edits,
}

/// State of the object between two steps.
#[derive(Clone, Copy, PartialEq, Eq)]
enum At {
    /// Unknown: no step was read.
    Start,
    There,
    Removed,
}

fn allowed(checked: Result<(), ErrorCode>) -> Result<(), Malformed> {
    checked.map_err(|_| Malformed)
}

/// Stored name of an attribute. It is either a client's, or one of the OSD's own except the version, which
/// each copy sets.
fn stored_name<'a>(from: &mut Reader<'a>, object: &ObjectId) -> Result<&'a str, Malformed> {
    let len = from.u16()?;
    let name = std::str::from_utf8(from.take(len.into())?).map_err(|_| Malformed)?;
    match name.strip_prefix(CLIENT_XATTR_PREFIX) {
        Some(name) => allowed(bounds::xattr_name(name))?,
        None if [INFO_XATTR, WATCHERS_XATTR, LOST_XATTR, GAPS_XATTR].contains(&name) => {}
        // A revert makes a clone without its head.
        None if name == SNAPS_XATTR && object.snap != SnapId::HEAD => {}
        None => return Err(Malformed),
    }
    Ok(name)
}

impl<'a> Steps<'a> {
    /// Begins to read a change of an object. `removes`: the object does not exist afterwards.
    fn of(change: &'a Blob, pg: PgId, object: &'a ObjectKey, removes: bool) -> Result<Steps<'a>, BadChange> {
        let mut from = Reader::new(&change.meta);
        let format = from.u8()?;
        if format != FORMAT {
            return Err(BadChange::Format { found: format });
        }
        let is_gone = match from.u8()? {
            0 => false,
            FLAG_GONE => true,
            _ => return Err(BadChange::Malformed),
        };
        if is_gone != removes {
            return Err(BadChange::Gone);
        }
        let segments = change.data.segments().iter();
        Ok(Steps {
            pg,
            object,
            all: &change.meta,
            from,
            segments,
            removes,
            at: At::Start,
            edits: Edits::new(),
        })
    }

    /// Reads the step that preserves the object as the clone `to`, if there is one.
    fn preserve(&mut self, to: Option<(&ObjectKey, Version)>, out: &mut Vec<Op>) -> Result<(), BadChange> {
        let is_there = self.from.rest().first() == Some(&step::PRESERVE);
        if is_there != to.is_some() {
            return Err(BadChange::Clone);
        }
        let Some((to, version)) = to else { return Ok(()) };
        self.from.u8()?;
        let (clone, len, snaps) = (self.from.u64()?, self.from.u64()?, self.from.bytes()?);
        in_object(len, 0)?;
        if clone != to.snap.0 {
            return Err(BadChange::Clone);
        }
        super::state::decode_snaps(snaps)?;
        // A store rejects clones of what does not exist, and stops.
        out.push(Op::edit(self.pg, self.object.clone(), Edit::Touch));
        let own = [(SNAPS_XATTR, self.all.slice_ref(snaps)), (VERSION_XATTR, encode_version(version))];
        let own = Edit::SetXattrs(own.map(|(name, value)| (name.to_owned(), value)).into());
        out.push(Op::Object(self.pg, to.clone(), [Edit::Clone { source: self.object.clone() }, own].into()));
        Ok(())
    }

    /// Reads the next step. `out` gets what must happen to other objects before. Returns false at the end.
    fn next(&mut self, out: &mut Vec<Op>) -> Result<bool, BadChange> {
        let Some(&tag) = self.from.rest().first() else {
            return match self.segments.next() {
                Some(_) => Err(BadChange::Data { expected: 0 }),
                None if self.at == if self.removes { At::Removed } else { At::There } => Ok(false),
                None => Err(BadChange::Malformed),
            };
        };
        // An encoder drops all earlier steps when it removes or replaces the object.
        if [step::REMOVE, step::ROLL_BACK].contains(&tag) && self.at != At::Start {
            return Err(BadChange::Malformed);
        }
        if [step::REMOVE_XATTR, step::OMAP_REMOVE, step::OMAP_CLEAR, step::REMOVE].contains(&tag)
            && self.at != At::There
        {
            // A store rejects these operations if the object does not exist, and stops.
            self.edits.push(Edit::Touch);
        }
        self.at = if tag == step::REMOVE { At::Removed } else { At::There };
        let (all, from) = (self.all, &mut self.from);
        from.u8()?;
        let edit = match tag {
            step::TOUCH => Edit::Touch,
            step::WRITE => {
                let (offset, len) = (from.u64()?, from.u32()?);
                in_object(offset, len.into())?;
                let segment = self.segments.next().filter(|segment| segment.data().len() == len as usize);
                let segment = segment.ok_or(BadChange::Data { expected: len.into() })?;
                let (data, checksums) = (segment.data().clone(), whole_block_sums(offset, segment));
                Edit::Write { offset, data, checksums }
            }
            step::ZERO => {
                let (offset, len) = (from.u64()?, from.u64()?);
                in_object(offset, len)?;
                Edit::Zero { offset, len }
            }
            step::TRUNCATE => {
                let size = from.u64()?;
                in_object(size, 0)?;
                Edit::Truncate { size }
            }
            step::SET_XATTR => {
                let mut xattrs = Vec::with_capacity(2);
                // Consecutive attributes are set together.
                loop {
                    let name = stored_name(from, self.object)?.to_owned();
                    xattrs.push((name, bounded(from, all, XATTR_LEN_MAX)?));
                    if from.rest().first() != Some(&step::SET_XATTR) {
                        break;
                    }
                    from.u8()?;
                }
                Edit::SetXattrs(xattrs)
            }
            step::REMOVE_XATTR => Edit::RemoveXattr(stored_name(from, self.object)?.to_owned()),
            step::OMAP_SET => {
                let entry = |from: &mut Reader<'_>| {
                    let (key, value) = (from.bytes()?, from.bytes()?);
                    allowed(bounds::omap_key(key))?;
                    allowed(bounds::omap_value(value))?;
                    Ok((all.slice_ref(key), all.slice_ref(value)))
                };
                let count = from.count(8)?;
                Edit::OmapSet((0..count).map(|_| entry(from)).collect::<Result<_, Malformed>>()?)
            }
            step::OMAP_REMOVE => {
                let key = |from: &mut Reader<'_>| {
                    let key = from.bytes()?;
                    allowed(bounds::omap_key(key)).map(|()| all.slice_ref(key))
                };
                let count = from.count(4)?;
                Edit::OmapRemove((0..count).map(|_| key(from)).collect::<Result<_, Malformed>>()?)
            }
            step::OMAP_CLEAR => Edit::OmapClear,
            step::OMAP_SET_HEADER => {
                let value = from.bytes()?;
                allowed(bounds::omap_value(value))?;
                Edit::OmapSetHeader(all.slice_ref(value))
            }
            step::REMOVE => Edit::Remove,
            step::SHARE => {
                let (clone, offset, len) = (SnapId(from.u64()?), from.u64()?, from.u64()?);
                in_object(offset, len)?;
                if clone >= self.object.snap || !(offset | len).is_multiple_of(BLOCK_LEN as u64) {
                    return Err(BadChange::Clone);
                }
                let source = ObjectKey::new(ObjectId { snap: clone, ..ObjectId::clone(self.object) });
                if !matches!(out.last(), Some(Op::Object(_, touched, _)) if *touched == source) {
                    out.push(Op::edit(self.pg, source.clone(), Edit::Touch));
                }
                Edit::CloneRange { source, source_offset: offset, len, target_offset: offset }
            }
            step::ROLL_BACK => {
                let (clone, len) = (SnapId(from.u64()?), from.u64()?);
                in_object(len, 0)?;
                if clone == SnapId::HEAD {
                    return Err(BadChange::Clone);
                }
                let source = ObjectKey::new(ObjectId { snap: clone, ..ObjectId::clone(self.object) });
                out.push(Op::edit(self.pg, source.clone(), Edit::Touch));
                self.edits.push(Edit::Clone { source });
                // The clone has the watchers of its time.
                self.edits.push(Edit::RemoveXattr(WATCHERS_XATTR.to_owned()));
                Edit::RemoveXattr(SNAPS_XATTR.to_owned())
            }
            _ => return Err(BadChange::Malformed),
        };
        self.edits.push(edit);
        Ok(true)
    }
}

/// Bytes that a change may take of a store's longest record. The rest is for what is recorded with it:
/// attributes and omap header of its object (up to 300 KiB), and the group's own entries.
fn record_share(record_bytes_max: usize) -> usize {
    record_bytes_max / 8 * 7
}

/// Checks whether every copy can apply a change: [`apply`] accepts it, and it fits into a message and into a
/// store's record of `record_bytes_max`. The primary checks a change before it replicates it, and the other
/// copies check it on arrival.
///
/// # Errors
/// [`BadChange`] with the reason.
pub fn check(
    change: &Blob,
    pg: PgId,
    objects: &[(ObjectKey, Option<Version>)],
    record_bytes_max: usize,
) -> Result<(), BadChange> {
    let within = |what, given, limit| {
        if given <= limit { Ok(()) } else { Err(BadChange::TooLarge { what, given, limit }) }
    };
    within("the description of a change", change.meta.len(), CHANGE_META_LEN_MAX)?;
    within("the data of a change", change.data.len(), PAYLOAD_LEN_MAX)?;
    within("the number of segments of a change", change.data.segments().len(), SEGMENTS_MAX)?;
    let mut out = Transaction { ops: Vec::with_capacity(1) };
    apply(change, pg, objects, &mut out)?;
    let record_bytes = out.record_size().map_or(usize::MAX, |size| size.at_most(record_bytes_max));
    within("the record of a change", record_bytes, record_share(record_bytes_max))
}

/// Appends the store's operations of a change to `out`. They are the same on every copy. `objects` has the object
/// with the version to record, `None` if the change removes it; before it the clone that preserves it, if any.
///
/// # Errors
/// [`BadChange`], in the same cases as [`check`]. `out` is then unchanged.
pub fn apply(
    change: &Blob,
    pg: PgId,
    objects: &[(ObjectKey, Option<Version>)],
    out: &mut Transaction,
) -> Result<(), BadChange> {
    let before = out.ops.len();
    let result = match objects {
        [(object, version)] => operations(change, pg, None, object, *version, &mut out.ops),
        [(clone, Some(cloned)), (object, version)] => {
            operations(change, pg, Some((clone, *cloned)), object, *version, &mut out.ops)
        }
        _ => Err(BadChange::Clone),
    };
    if result.is_err() {
        out.ops.truncate(before);
    }
    result
}

fn operations(
    change: &Blob,
    pg: PgId,
    clone: Option<(&ObjectKey, Version)>,
    object: &ObjectKey,
    version: Option<Version>,
    out: &mut Vec<Op>,
) -> Result<(), BadChange> {
    let mut steps = Steps::of(change, pg, object, version.is_none())?;
    steps.preserve(clone, out)?;
    while steps.next(out)? {}
    let mut edits = steps.edits;
    if let Some(version) = version {
        let version = (VERSION_XATTR.to_owned(), encode_version(version));
        match edits.last_mut() {
            Some(Edit::SetXattrs(xattrs)) => xattrs.push(version),
            _ => edits.push(Edit::SetXattrs(vec![version])),
        }
    }
    out.push(Op::Object(pg, object.clone(), edits));
    Ok(())
}

/// Checks that a range is within the largest object.
pub(crate) fn in_object(offset: u64, len: u64) -> Result<(), Malformed> {
    if offset.checked_add(len).is_some_and(|end| end <= OBJECT_LEN_MAX) { Ok(()) } else { Err(Malformed) }
}
