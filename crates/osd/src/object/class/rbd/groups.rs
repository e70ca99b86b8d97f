//! Groups of images. The header of a group lists its images and its snapshots, and that of an image names its group.
//! The directory of groups has the form of that of images.

use super::header::u64_of;
use super::{Answer, Bytes, Call, ErrorCode, Stop, answer, check_id, fail, nothing, stored};
use cairn_wire::ceph::{Malformed, Reader};
use cairn_wire::op::OMAP_ENTRIES_MAX;
use cairn_wire::rbd::GROUP_REF;

/// Bit of `op_features`.
const IN_GROUP: u64 = 1 << 2;
const IMAGE_PREFIX: &str = "image_";
const SNAP_PREFIX: &str = "snapshot_";
/// Ids of snapshots are random, so each also gets a rising number.
const ORDER_PREFIX: &str = "snap_order_";
const LAST_ORDER: &str = "snap_max_order";
/// State of a snapshot that not all images have yet.
const INCOMPLETE: u8 = 0;
const ID_LEN_MAX: usize = 128;

fn checked(id: &str) -> Result<&str, Stop> {
    if id.len() > ID_LEN_MAX { fail(ErrorCode::INVAL) } else { check_id(id).map(|()| id) }
}

/// Reads an image's id and pool, and returns its key without the prefix. `None` is the start of a list.
fn image_key(from: &mut Reader<'_>) -> Result<Option<String>, Stop> {
    let (_, mut from) = from.section(1)?;
    let (id, pool) = (from.string()?, from.i64()?);
    (pool >= 0).then(|| Ok(format!("{pool:016x}_{}", checked(id)?))).transpose()
}

pub fn image_set(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let (_, mut from) = Reader::new(input).section(1)?;
    let (key, state) = (image_key(&mut from)?.ok_or(Malformed)?, from.u8()?);
    call.work.need()?;
    call.set(&format!("{IMAGE_PREFIX}{key}"), |out| _ = out.u8(state))?;
    nothing()
}

pub fn image_remove(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let key = image_key(&mut Reader::new(input))?.ok_or(Malformed)?;
    call.work.need()?;
    call.remove(&format!("{IMAGE_PREFIX}{key}"))?;
    nothing()
}

fn page(call: &mut Call<'_, '_>, prefix: &str, after: &str, max: u64) -> Result<Vec<(Bytes, Bytes)>, Stop> {
    call.work.need()?;
    if max == 0 { Ok(Vec::new()) } else { call.entries(prefix, after, max) }
}

pub fn image_list(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let mut from = Reader::new(input);
    let (after, max) = (image_key(&mut from)?.unwrap_or_default(), from.u64()?);
    let mut images = Vec::new();
    for (key, state) in page(call, IMAGE_PREFIX, &after, max)? {
        images.push(stored(&state, |from| {
            let (pool, id) =
                str::from_utf8(&key).ok().and_then(|key| key.split_once('_')).ok_or(Malformed)?;
            Ok((id.to_owned(), i64::from_str_radix(pool, 16).map_err(|_| Malformed)?, from.u8()?))
        })?);
    }
    answer(|out| {
        out.u32(images.len() as u32);
        for (id, pool, state) in &images {
            out.section(1, 1, |out| {
                out.section(1, 1, |out| _ = out.string(id).i64(*pool));
                out.u8(*state);
            });
        }
    })
}

/// The pool and the id of a group.
fn group(from: &mut Reader<'_>) -> Result<(i64, String), Malformed> {
    let (_, mut from) = from.section(1)?;
    Ok((from.i64()?, from.string()?.to_owned()))
}

/// Records its group at an image. EEXIST if it is in another one.
pub fn join(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let wanted = group(&mut Reader::new(input))?;
    checked(&wanted.1)?;
    if call.get(GROUP_REF, group)?.is_some_and(|known| known != wanted) {
        return fail(ErrorCode::EXIST);
    }
    call.set_op_features(IN_GROUP, IN_GROUP)?;
    call.set(GROUP_REF, |out| _ = out.section(1, 1, |out| _ = out.i64(wanted.0).string(&wanted.1)))?;
    nothing()
}

pub fn leave(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    if group(&mut Reader::new(input))? != call.need(GROUP_REF, group)? {
        return fail(super::directory::BADF);
    }
    call.set_op_features(0, IN_GROUP)?;
    call.remove(GROUP_REF)?;
    nothing()
}

/// The beginning of a group's snapshot. The rest is stored as the client has encoded it.
struct GroupSnap {
    id: String,
    name: String,
    state: u8,
}

impl GroupSnap {
    fn decode(from: &mut Reader<'_>) -> Result<GroupSnap, Malformed> {
        let (_, mut from) = from.section(1)?;
        Ok(GroupSnap { id: from.string()?.to_owned(), name: from.string()?.to_owned(), state: from.u8()? })
    }
}

fn is_name_taken(call: &mut Call<'_, '_>, snap: &GroupSnap) -> Result<bool, Stop> {
    let mut after = Bytes::new();
    loop {
        let (found, more) = call.work.omap_range(&after, SNAP_PREFIX.as_bytes(), OMAP_ENTRIES_MAX)?;
        for (_, value) in &found {
            let other = stored(value, GroupSnap::decode)?;
            if other.name == snap.name && other.id != snap.id {
                return Ok(true);
            }
        }
        match found.last() {
            Some((last, _)) if more => after = last.clone(),
            _ => return Ok(false),
        }
    }
}

/// Adds, completes or renames a snapshot. EEXIST if its name is taken, or the id of a new one.
pub fn snap_set(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let mut from = Reader::new(input);
    let snap = GroupSnap::decode(&mut from)?;
    if snap.name.is_empty() || !from.is_empty() {
        return fail(ErrorCode::INVAL);
    }
    let key = format!("{SNAP_PREFIX}{}", checked(&snap.id)?);
    call.work.need()?;
    let is_new = call.work.omap_get(key.as_bytes())?.is_none();
    if snap.state == INCOMPLETE && !is_new || is_name_taken(call, &snap)? {
        return fail(ErrorCode::EXIST);
    }
    if is_new {
        let order = call.get(LAST_ORDER, u64_of)?.unwrap_or(0).saturating_add(1);
        call.set(LAST_ORDER, |out| _ = out.u64(order))?;
        call.set(&format!("{ORDER_PREFIX}{}", snap.id), |out| _ = out.u64(order))?;
    }
    call.set(&key, |out| _ = out.put(input))?;
    nothing()
}

pub fn snap_remove(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let id = checked(Reader::new(input).string()?)?;
    call.work.need()?;
    call.remove(&format!("{SNAP_PREFIX}{id}"))?;
    call.remove(&format!("{ORDER_PREFIX}{id}"))?;
    nothing()
}

pub fn snap_get(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let key = format!("{SNAP_PREFIX}{}", checked(Reader::new(input).string()?)?);
    call.work.omap_get(key.as_bytes())?.map_or_else(|| fail(ErrorCode::NOENT), Ok)
}

pub fn snap_list(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let mut from = Reader::new(input);
    let (after, max) = (GroupSnap::decode(&mut from)?, from.u64()?);
    let snaps = page(call, SNAP_PREFIX, &after.id, max)?;
    answer(|out| _ = snaps.iter().fold(out.u32(snaps.len() as u32), |out, (_, snap)| out.put(snap)))
}

pub fn snap_list_order(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let mut from = Reader::new(input);
    let orders = page(call, ORDER_PREFIX, from.string()?, from.u64()?)?;
    answer(|out| {
        _ = orders.iter().fold(out.u32(orders.len() as u32), |out, (id, order)| out.bytes(id).put(order))
    })
}
