//! Object map of an image: which of its data objects exist. [`cairn_wire::rbd::object_map`] has the format.

use super::{Answer, Bytes, Call, ErrorCode, Stop, fail, nothing, segment};
use crate::object::ObjectState;
use crate::object::work::{FBIG, Work};
use cairn_wire::Payload;
use cairn_wire::ceph::{Malformed, Reader, Writer};
use cairn_wire::op::{OBJECT_LEN_MAX, OpKind, OpRequest};
use cairn_wire::rbd::object_map::{
    BITS_AT, BLOCK_LEN, EXISTS, EXISTS_CLEAN, HAS_PARENT, KEEPER, LOCK_XATTR, MAP_PREFIX, NONE, OBJECTS,
    OBJECTS_MAX, ObjectMap, PENDING, SINCE, bits_len, crc, decode_header, map_len, replace,
};

/// Maps up to this length are read whole, in one request.
const WHOLE_LEN_MAX: u64 = 128 << 10;
/// Attribute that changes with each rollback by librbd, which leaves no trace in the header. Native readers check it.
const RESTORED: &str = "cairn.restored";
/// Attribute from the start of such a rollback until the map is locked again, which is its last step.
const RESTORING: &str = "cairn.restoring";

/// Returns whether the map may be that of a clone, with marks by native clients. These also mark objects that do not
/// exist, and librbd 16 does not flatten a marked object unless it is [`PENDING`].
fn is_unsure(map: &ObjectState) -> bool {
    map.xattr(KEEPER).is_some() && map.xattr(HAS_PARENT).is_none_or(|has| has[..] != [0])
}

fn mark_existing(map: &mut ObjectMap, mark: u8) {
    map.replace(0..map.objects(), |state| if matches!(state, NONE | PENDING) { state } else { mark });
}

impl Call<'_, '_> {
    fn read_map(&mut self) -> Result<ObjectMap, Stop> {
        self.work.need()?;
        let size = self.work.state.size;
        if size == 0 {
            return fail(ErrorCode::NOENT);
        }
        let bytes = self.work.read(0, size)?;
        // On EINVAL, librbd empties the map. Without its lock, a native client may still be storing the rest.
        let code = if self.work.state.xattr(LOCK_XATTR).is_some() { ErrorCode::INVAL } else { ErrorCode::IO };
        ObjectMap::decode(&mut Reader::new(&bytes)).map_err(|Malformed| Stop::Fail(code))
    }

    /// Number of objects without those that a native client has left behind the end of the image.
    fn visible_objects(&self) -> u64 {
        self.work.state.xattr(OBJECTS).and_then(|value| Reader::new(value).u64().ok()).unwrap_or(u64::MAX)
    }

    /// Returns whether librbd was rolling the image back. Its map is being locked.
    pub fn end_rollback(&mut self) -> bool {
        let was_restoring = self.work.state.xattr(RESTORING).is_some();
        if was_restoring {
            self.work.remove_xattr(RESTORING);
        }
        was_restoring
    }

    /// Ends what native clients rely on, when an RBD client locks a map. Other objects lack these attributes.
    pub fn take_map_over(&mut self) -> Result<(), Stop> {
        if self.work.state.xattr(KEEPER).is_some_and(|keeper| !keeper.is_empty()) {
            let (objects, is_unsure) = (self.visible_objects(), is_unsure(&self.work.state));
            let changed = self.change_map(|map| {
                map.resize(objects.min(map.objects()), NONE);
                if is_unsure {
                    mark_existing(map, PENDING);
                }
            });
            // The client finds a damage when it loads the map.
            if changed == Err(Stop::ReadNeeded) {
                return Err(Stop::ReadNeeded);
            }
            self.work.set_xattr(KEEPER, Bytes::new())?;
        }
        for name in [OBJECTS, SINCE] {
            if self.work.state.xattr(name).is_some() {
                self.work.remove_xattr(name);
            }
        }
        Ok(())
    }

    fn change_map(&mut self, change: impl FnOnce(&mut ObjectMap)) -> Answer {
        let before = self.read_map()?;
        let mut map = before.clone();
        change(&mut map);
        if map == before { nothing() } else { self.write_map(&map) }
    }

    fn write_map(&mut self, map: &ObjectMap) -> Answer {
        if map_len(map.objects()) > OBJECT_LEN_MAX {
            return fail(FBIG);
        }
        let bytes = map.encode(true);
        self.work.write_full(Some(segment(0, bytes)?))?;
        nothing()
    }
}

pub fn load(call: &mut Call<'_, '_>, _: &Bytes) -> Answer {
    let mut map = call.read_map()?;
    map.resize(call.visible_objects().min(map.objects()), NONE);
    Ok(map.encode(false))
}

pub fn snap_add(call: &mut Call<'_, '_>, _: &Bytes) -> Answer {
    call.change_map(ObjectMap::forget_changes)
}

/// Adds the changes of the previous snapshot, which is being removed.
pub fn snap_remove(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let removed = ObjectMap::decode(&mut Reader::new(input))?;
    call.change_map(|map| map.mark_changes_of(&removed))
}

/// Returns the data to store if a request is librbd's rollback of a map. librbd copies the snapshot's map as it is, but
/// what was unchanged then may differ from the newest snapshot. Incremental backups would miss these objects.
pub fn restored_map(request: &OpRequest, payload: &Payload, state: &ObjectState) -> Option<Payload> {
    let ([guard, write], [data]) = (&request.ops[..], payload.segments()) else { return None };
    let is_rollback = matches!(&guard.kind, OpKind::Call { method, .. } if method == "assert_locked")
        && matches!(write.kind, OpKind::WriteFull { .. })
        && request.object.name.starts_with(MAP_PREFIX);
    let mut map = is_rollback.then(|| ObjectMap::decode(&mut Reader::new(data.data())))?.ok()?;
    mark_existing(&mut map, if is_unsure(state) { PENDING } else { EXISTS });
    Some(Payload::of(0, map.encode(true)))
}

/// Notes the start of librbd's rollback on the map that it has restored. `version` is that of the object.
pub fn begin_rollback(work: &mut Work<'_>, version: u64) -> Result<(), Stop> {
    work.set_xattr(RESTORED, Bytes::copy_from_slice(&version.to_le_bytes()))?;
    work.set_xattr(RESTORING, Bytes::from_static(&[1]))
}

pub fn save(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let map = ObjectMap::decode(&mut Reader::new(input))?;
    call.write_map(&map)
}

/// Changes the number of objects. ESTALE if an object that is cut off does not have the given state.
pub fn resize(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let mut from = Reader::new(input);
    let (objects, state) = (from.u64()?, from.u8()?);
    if objects > OBJECTS_MAX || state > 3 {
        return fail(ErrorCode::INVAL);
    }
    if map_len(objects) > OBJECT_LEN_MAX {
        return fail(FBIG);
    }
    let mut map = match call.read_map() {
        Err(Stop::Fail(ErrorCode::NOENT)) => ObjectMap::default(),
        read => read?,
    };
    // Native clients leave the marks of the objects that they have deleted.
    let has_leftovers = call.work.state.xattr(KEEPER).is_some_and(Bytes::is_empty);
    if objects < map.objects() && !has_leftovers && !map.is_all(objects..map.objects(), state) {
        return fail(ErrorCode::STALE);
    }
    map.resize(objects, state);
    call.write_map(&map)
}

/// Sets the state of objects, or only of those that have a given one. Reads and writes only the affected
/// blocks.
pub fn update(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let mut from = Reader::new(input);
    let (first, end, state) = (from.u64()?, from.u64()?, from.u8()?);
    let current = if from.u8()? != 0 { Some(from.u8()?) } else { None };
    call.work.need()?;
    if call.work.state.size <= WHOLE_LEN_MAX {
        call.work.read(0, call.work.state.size)?;
    }
    let damaged = |Malformed| Stop::Fail(ErrorCode::IO);
    let head = call.work.read(0, BITS_AT as u64)?;
    let (objects, header_crc) = decode_header(&mut Reader::new(&head)).map_err(damaged)?;
    if first >= end || end > objects || state > 3 {
        return fail(if state > 3 { ErrorCode::INVAL } else { ErrorCode::RANGE });
    }
    let bits_len = bits_len(objects);
    let blocks = bits_len.div_ceil(BLOCK_LEN);
    let (first_block, last_block) = ((first / 4) as usize / BLOCK_LEN, ((end - 1) / 4) as usize / BLOCK_LEN);
    let from_bit = first_block * BLOCK_LEN;
    let to_bit = ((last_block + 1) * BLOCK_LEN).min(bits_len);
    let footer_at = BITS_AT + bits_len;
    let footer = call.work.read(footer_at as u64, (12 + 4 * blocks) as u64);
    let before = call.work.read((BITS_AT + from_bit) as u64, (to_bit - from_bit) as u64)?;
    let footer = footer?;
    let mut sums = Reader::new(&footer);
    let is_footer = sums.u32() == Ok(8 + 4 * blocks as u32)
        && sums.u32() == Ok(header_crc)
        && sums.u32() == Ok(blocks as u32)
        && footer.len() == 12 + 4 * blocks
        && before.len() == to_bit - from_bit;
    let touched = &footer[footer.len().min(12 + 4 * first_block)..];
    let mut touched_sums = Reader::new(touched);
    if !is_footer || before.chunks(BLOCK_LEN).any(|block| touched_sums.u32() != Ok(crc(block))) {
        return fail(ErrorCode::IO);
    }
    let mut bits = before.to_vec();
    let offset = from_bit as u64 * 4;
    replace(&mut bits, first - offset..end - offset, |found| {
        let fits =
            current.is_none_or(|current| found == current || current == EXISTS && found == EXISTS_CLEAN);
        if fits { state } else { found }
    });
    let differs = |(new, old): (&u8, &u8)| new != old;
    let Some(from_byte) = bits.iter().zip(&*before).position(differs) else { return nothing() };
    let to_byte = 1 + bits.iter().zip(&*before).rposition(differs).unwrap_or(from_byte);
    let at = (BITS_AT + from_bit + from_byte) as u64;
    let new_bits = Bytes::copy_from_slice(&bits[from_byte..to_byte]);
    call.work.write(at, segment(at, new_bits)?)?;
    let mut out = Writer::default();
    bits.chunks(BLOCK_LEN).for_each(|block| _ = out.u32(crc(block)));
    let at = (footer_at + 12 + 4 * first_block) as u64;
    call.work.write(at, segment(at, out.finish())?)?;
    nothing()
}
