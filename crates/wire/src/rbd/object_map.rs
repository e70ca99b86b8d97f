//! Object map of an image: the state of each of its data objects. Format of the objects `rbd_object_map.ID` and, for
//! a snapshot, `rbd_object_map.ID.SNAP`:
//!
//! `u32` 14 · header section {`u64` objects} · two bits for each object, the first in the top bits · `u32`
//! length of the footer · footer: CRC-32C of the header section, `u32` count, CRC-32C of each 4 KiB of the
//! bits. The CRCs start from 0 and are not inverted at the end. A map in a message may have an empty footer.

use crate::ceph::{Malformed, Reader, Writer};
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;

/// Length of the header section: version, compatible version, length and the number of objects.
const HEADER_LEN: usize = 14;
/// Offset of the bits: behind the header with its length field.
pub const BITS_AT: usize = 4 + HEADER_LEN;
/// Length of the parts of the bits that have a checksum each, bytes.
pub const BLOCK_LEN: usize = 4096;
/// Ceph's limit: 1 PiB in objects of 4 MiB.
pub const OBJECTS_MAX: u64 = 256_000_000;

/// Start of the names of maps.
pub const MAP_PREFIX: &str = "rbd_object_map.";
/// Attribute with the lock that RBD clients take on the map of the current version.
pub const LOCK_XATTR: &str = "lock.rbd_lock";
/// Attribute that each native owner of the image draws anew, and that is emptied when an RBD client locks the map.
/// Requests that an earlier owner has given up can then no longer change the map. An extension by cairn.
pub const KEEPER: &str = "cairn.keeper";
/// Attribute of the map of the current version: a snapshot id, `u64`. The map has the changes of all newer snapshots
/// besides its own. An extension by cairn.
pub const SINCE: &str = "cairn.since";
/// Attribute with the image's number of objects, `u64`. Native clients never shorten a map, and Linux refuses one that
/// is too long. An extension by cairn.
pub const OBJECTS: &str = "cairn.objects";
/// Attribute that says whether the image has a parent, `u8`. An extension by cairn.
pub const HAS_PARENT: &str = "cairn.parent";

/// The object does not exist in this version of the image. Only RBD clients return an object to this state.
pub const NONE: u8 = 0;
/// The object may exist, and may have changed since the newest snapshot.
pub const EXISTS: u8 = 1;
/// The object may exist or not, and may have changed.
pub const PENDING: u8 = 2;
/// The object may exist. It has not changed since the newest snapshot.
pub const EXISTS_CLEAN: u8 = 3;

/// CRC-32C with initial value 0 and without final inversion.
pub fn crc(bytes: &[u8]) -> u32 {
    !crc32c::crc32c_append(u32::MAX, bytes)
}

/// Length of the bits of a map, bytes.
pub fn bits_len(objects: u64) -> usize {
    objects.div_ceil(4) as usize
}

/// Length of a whole map with its footer, bytes.
pub fn map_len(objects: u64) -> u64 {
    let bits = bits_len(objects);
    (BITS_AT + bits + 12 + 4 * bits.div_ceil(BLOCK_LEN)) as u64
}

fn header(objects: u64) -> Bytes {
    let mut out = Writer::with_capacity(HEADER_LEN);
    out.section(1, 1, |out| _ = out.u64(objects));
    out.finish()
}

/// Writes the footer up to the checksums of the bits.
fn begin_footer(objects: u64, out: &mut Writer) {
    let blocks = bits_len(objects).div_ceil(BLOCK_LEN) as u32;
    out.u32(8 + 4 * blocks).u32(crc(&header(objects))).u32(blocks);
}

/// Encodes a map in which no object exists, as two parts with their offsets. All other bytes up to [`map_len`] are
/// zeros, as is the checksum of zeros.
pub fn encode_empty(objects: u64) -> [(u64, Bytes); 2] {
    let (mut head, mut footer) = (Writer::default(), Writer::default());
    head.bytes(&header(objects));
    begin_footer(objects, &mut footer);
    [(0, head.finish()), ((BITS_AT + bits_len(objects)) as u64, footer.finish())]
}

/// Reads the header. Returns the number of objects and the checksum of the header.
///
/// # Errors
/// If it is damaged, or the map is too long.
pub fn decode_header(from: &mut Reader<'_>) -> Result<(u64, u32), Malformed> {
    let bytes = from.bytes()?;
    let (_, mut content) = Reader::new(bytes).section(1)?;
    let objects = content.u64()?;
    if objects > OBJECTS_MAX { Err(Malformed) } else { Ok((objects, crc(bytes))) }
}

fn shift(object: u64) -> u32 {
    6 - 2 * (object % 4) as u32
}

fn get(bits: &[u8], object: u64) -> u8 {
    bits[(object / 4) as usize] >> shift(object) & 3
}

fn set(bits: &mut [u8], object: u64, state: u8) {
    let byte = &mut bits[(object / 4) as usize];
    *byte = *byte & !(3 << shift(object)) | (state & 3) << shift(object);
}

/// Part of a range of objects that fills whole bytes of the map, if any.
fn whole_bytes(objects: &Range<u64>) -> Option<Range<u64>> {
    let whole = objects.start.next_multiple_of(4)..objects.end / 4 * 4;
    (whole.start < whole.end).then_some(whole)
}

/// Replaces the state of each object in a range by the result of `of`.
pub fn replace(bits: &mut [u8], objects: Range<u64>, of: impl Fn(u8) -> u8) {
    let whole = whole_bytes(&objects).unwrap_or(objects.end..objects.end);
    for object in (objects.start..whole.start).chain(whole.end..objects.end) {
        set(bits, object, of(get(bits, object)));
    }
    if whole.is_empty() {
        return;
    }
    // A map may have 60 million objects, so they are converted four at a time.
    let of_four = |byte: u8| (0..8).step_by(2).fold(0, |new, shift| new | of(byte >> shift & 3) << shift);
    let table: [u8; 256] = std::array::from_fn(|byte| of_four(byte as u8));
    for byte in &mut bits[(whole.start / 4) as usize..(whole.end / 4) as usize] {
        *byte = table[usize::from(*byte)];
    }
}

/// The lower bit of each of the four states in a byte.
const LOWER: u8 = 0b0101_0101;

/// Sets the lower bit for each of four objects that may exist.
fn exists(four: u8) -> u8 {
    (four | four >> 1) & LOWER
}

/// Sets the lower bit for each of four objects that may have changed.
fn has_changed(four: u8) -> u8 {
    (four ^ four >> 1) & LOWER
}

/// A decoded map.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ObjectMap {
    objects: u64,
    bits: Vec<u8>,
}

impl ObjectMap {
    /// Returns a map in which all objects have one state.
    pub fn new(objects: u64, state: u8) -> Self {
        // The system has pages of zeros ready.
        let mut map = ObjectMap { objects, bits: vec![0; bits_len(objects)] };
        if state != NONE {
            map.replace(0..objects, |_| state);
        }
        map
    }

    /// Number of objects.
    pub fn objects(&self) -> u64 {
        self.objects
    }

    /// State of an object; [`EXISTS`] behind the end of the map, where nothing is known.
    pub fn get(&self, object: u64) -> u8 {
        if object < self.objects { get(&self.bits, object) } else { EXISTS }
    }

    /// Replaces the state of each object in a range by the result of `of`. Leaves out what is behind the end.
    pub fn replace(&mut self, objects: Range<u64>, of: impl Fn(u8) -> u8) {
        let end = objects.end.min(self.objects);
        replace(&mut self.bits, objects.start.min(end)..end, of);
    }

    /// Turns each [`EXISTS`] into [`EXISTS_CLEAN`].
    pub fn forget_changes(&mut self) {
        self.bits.iter_mut().for_each(|byte| *byte |= (*byte & 0b0101_0101) << 1);
    }

    /// Returns whether all objects in a range have the given state.
    pub fn is_all(&self, objects: Range<u64>, state: u8) -> bool {
        let whole = whole_bytes(&objects).unwrap_or(objects.end..objects.end);
        let four = state * 0b0101_0101;
        (objects.start..whole.start).chain(whole.end..objects.end).all(|object| self.get(object) == state)
            && (whole.is_empty()
                || self.bits[(whole.start / 4) as usize..(whole.end / 4) as usize]
                    .iter()
                    .all(|byte| *byte == four))
    }

    /// Objects in a range that have the state [`EXISTS`], without those behind the end.
    pub fn changed(&self, objects: Range<u64>) -> impl DoubleEndedIterator<Item = u64> {
        // Most parts of a large map have none, and are skipped as a whole.
        const PART: usize = 256;
        let has_any =
            |bytes: &[u8]| bytes.iter().fold(0, |any, byte| any | byte & !(byte >> 1)) & 0b0101_0101 != 0;
        let end = objects.end.min(self.objects);
        let first = objects.start.min(end) / 4;
        let parts = self.bits[first as usize..bits_len(end)].chunks(PART).enumerate();
        let found = parts.filter(move |(_, bytes)| has_any(bytes)).flat_map(move |(n, bytes)| {
            let begin = 4 * (first + (n * PART) as u64);
            begin..begin + 4 * bytes.len() as u64
        });
        found.filter(move |object| (objects.start..end).contains(object) && self.get(*object) == EXISTS)
    }

    /// Changes the number of objects. New ones get the given state.
    pub fn resize(&mut self, objects: u64, state: u8) {
        let before = self.objects.min(objects);
        self.bits.resize(bits_len(objects), 0);
        replace(&mut self.bits, before..objects, |_| state);
        // Unused bits behind the last object are 0.
        replace(&mut self.bits, objects..objects.next_multiple_of(4), |_| 0);
        self.objects = objects;
    }

    /// Adds what a map of another version has: an object that exists or has changed in one of them does so in the
    /// result.
    pub fn join(&mut self, other: &ObjectMap) {
        if other.objects > self.objects {
            self.resize(other.objects, NONE);
        }
        for (own, other) in self.bits.iter_mut().zip(&other.bits) {
            let exists = exists(*own) | exists(*other);
            *own = exists | (exists & !(has_changed(*own) | has_changed(*other))) << 1;
        }
    }

    /// Marks the objects that have changed in an older version, and those that were deleted since.
    pub fn inherit(&mut self, older: &ObjectMap) {
        self.mark_by(older, |own, older| has_changed(older) | exists(older) & !exists(own));
    }

    /// Marks the objects that exist in only one of two versions.
    pub fn mark_differences(&mut self, other: &ObjectMap) {
        self.mark_by(other, |own, other| exists(own) ^ exists(other));
    }

    /// Marks the unchanged objects that have changed in a removed snapshot, or lie behind its end.
    pub fn mark_changes_of(&mut self, removed: &ObjectMap) {
        let mut removed = removed.clone();
        removed.resize(self.objects, EXISTS);
        self.mark_by(&removed, |own, removed| own & own >> 1 & has_changed(removed));
    }

    /// Gives [`EXISTS`] to the objects whose lower bit `which` sets. It gets four states of each map at a time.
    fn mark_by(&mut self, other: &ObjectMap, which: impl Fn(u8, u8) -> u8) {
        for (own, other) in self.bits.iter_mut().zip(other.bits.iter().chain(std::iter::repeat(&NONE))) {
            let marked = which(*own, *other);
            *own = *own & !(marked << 1) | marked;
        }
        // The other map may have more objects in the last byte.
        self.resize(self.objects, NONE);
    }

    /// Decodes a map.
    ///
    /// # Errors
    /// If it is damaged.
    pub fn decode(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let (objects, header_crc) = decode_header(from)?;
        let bits = from.take(bits_len(objects))?;
        let mut footer = Reader::new(from.bytes()?);
        if !footer.is_empty() {
            if footer.u32()? != header_crc || footer.u32()? as usize != bits.len().div_ceil(BLOCK_LEN) {
                return Err(Malformed);
            }
            for block in bits.chunks(BLOCK_LEN) {
                if footer.u32()? != crc(block) {
                    return Err(Malformed);
                }
            }
        }
        Ok(ObjectMap { objects, bits: bits.to_vec() })
    }

    /// Encodes the map: with a footer to store it, without one for a message.
    pub fn encode(&self, with_footer: bool) -> Bytes {
        let mut out = Writer::with_capacity(map_len(self.objects) as usize);
        out.bytes(&header(self.objects)).put(&self.bits);
        if with_footer {
            self.put_footer(&mut out);
        } else {
            out.u32(0);
        }
        out.finish()
    }

    fn put_footer(&self, out: &mut Writer) {
        begin_footer(self.objects, out);
        for block in self.bits.chunks(BLOCK_LEN) {
            out.u32(crc(block));
        }
    }

    /// Encodes the map with its footer, but copies only the ends of a large one. Returns consecutive parts with their
    /// offsets, which are multiples of 4 KiB.
    pub fn encode_in_parts(self: Arc<Self>) -> Vec<(u64, Bytes)> {
        struct Bits(Arc<ObjectMap>);
        impl AsRef<[u8]> for Bits {
            fn as_ref(&self) -> &[u8] {
                &self.0.bits
            }
        }
        let tail_at = (BITS_AT + self.bits.len()) / BLOCK_LEN * BLOCK_LEN;
        if tail_at <= 16 * BLOCK_LEN {
            return vec![(0, self.encode(true))];
        }
        let middle = BLOCK_LEN - BITS_AT..tail_at - BITS_AT;
        let (mut head, mut tail) = (Writer::default(), Writer::default());
        head.bytes(&header(self.objects)).put(&self.bits[..middle.start]);
        self.put_footer(tail.put(&self.bits[middle.end..]));
        let middle = Bytes::from_owner(Bits(self)).slice(middle);
        vec![(0, head.finish()), (BLOCK_LEN as u64, middle), (tail_at as u64, tail.finish())]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_objects_are_found_in_any_range() {
        let mut map = ObjectMap::new(5_001, EXISTS_CLEAN);
        map.replace(100..2_000, |_| NONE);
        let all = [0, 3, 1_023, 1_024, 1_030, 4_097, 5_000];
        all.iter().for_each(|object| map.replace(*object..object + 1, |_| EXISTS));
        let edges = || all.iter().flat_map(|object| [*object, object + 1]).chain([9_000]);
        for range in edges().flat_map(|start| edges().map(move |end| start..end.max(start))) {
            let expected: Vec<u64> = all.into_iter().filter(|object| range.contains(object)).collect();
            assert_eq!(map.changed(range.clone()).collect::<Vec<_>>(), expected, "{range:?}");
            assert_eq!(map.changed(range).next_back(), expected.last().copied());
        }
    }

    #[test]
    fn the_parts_of_a_map_are_its_encoding() {
        let fills_blocks = 4 * (20 * BLOCK_LEN - BITS_AT) as u64;
        for objects in [0, 5, 100_000, fills_blocks - 4, fills_blocks, fills_blocks + 1] {
            let mut map = ObjectMap::new(objects, EXISTS_CLEAN);
            (0..objects).step_by(37).for_each(|object| map.replace(object..object + 1, |_| EXISTS));
            let mut joined = Vec::new();
            for (offset, part) in Arc::new(map.clone()).encode_in_parts() {
                assert!(offset == joined.len() as u64 && joined.len().is_multiple_of(BLOCK_LEN));
                joined.extend_from_slice(&part);
            }
            assert!(joined == map.encode(true), "{objects} objects");
        }
    }

    #[test]
    fn an_empty_map_is_two_parts_and_zeros() {
        for objects in [0, 5, 4 * BLOCK_LEN as u64, 100_000] {
            let mut bytes = vec![0; map_len(objects) as usize];
            for (offset, part) in encode_empty(objects) {
                bytes[offset as usize..][..part.len()].copy_from_slice(&part);
            }
            assert!(bytes == ObjectMap::new(objects, NONE).encode(true), "{objects} objects");
        }
    }

    #[test]
    fn deleted_and_pending_objects_count_as_changed() {
        let (mut own, mut older) = (ObjectMap::new(17, EXISTS_CLEAN), ObjectMap::new(16, NONE));
        for n in 0..16 {
            own.replace(n..n + 1, |_| n as u8 / 4);
            older.replace(n..n + 1, |_| n as u8 % 4);
        }
        let after = |change: fn(&mut ObjectMap, &ObjectMap)| {
            let mut map = own.clone();
            change(&mut map, &older);
            (0..17).map(|object| map.get(object).to_string()).collect::<String>()
        };
        assert_eq!(after(ObjectMap::inherit), "01111111211231133");
        assert_eq!(after(ObjectMap::mark_differences), "01111111122213331");
        assert_eq!(after(ObjectMap::mark_changes_of), "00001111222231131");
    }

    #[test]
    fn maps_of_two_versions_are_joined_object_by_object() {
        let states = [NONE, EXISTS, EXISTS_CLEAN];
        let (mut one, mut other) = (ObjectMap::new(9, NONE), ObjectMap::new(11, EXISTS_CLEAN));
        for (n, (a, b)) in states.iter().flat_map(|a| states.map(|b| (*a, b))).enumerate() {
            one.replace(n as u64..n as u64 + 1, |_| a);
            other.replace(n as u64..n as u64 + 1, |_| b);
        }
        one.join(&other);
        let joined: Vec<u8> = (0..12).map(|object| one.get(object)).collect();
        // Nothing is known of the last one.
        assert_eq!(joined, [0, 1, 3, 1, 1, 1, 3, 1, 3, 3, 3, 1]);
        assert!(one.is_all(8..11, EXISTS_CLEAN) && !one.is_all(7..11, EXISTS_CLEAN));
        assert_eq!(ObjectMap::decode(&mut Reader::new(&one.encode(true))).as_ref(), Ok(&one));
        one.forget_changes();
        assert!(one.get(0) == NONE && one.is_all(1..11, EXISTS_CLEAN));
    }
}
