//! Namespaces of a pool: `rbd_namespace` has a key `name_NAME` for each. The key `state` of the directory in a
//! namespace says whether it takes new images.

use super::{Answer, Bytes, Call, ErrorCode, Stop, answer, fail, nothing};
use cairn_wire::ceph::Reader;

const PREFIX: &str = "name_";
const STATE: &str = "state";
const OPEN: u8 = 0;
const CLOSED: u8 = 1;

fn key_of(input: &Bytes) -> Result<String, Stop> {
    Ok(format!("{PREFIX}{}", Reader::new(input).string()?))
}

pub fn add(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let key = key_of(input)?;
    if call.work.omap_get(key.as_bytes())?.is_some() {
        return fail(ErrorCode::EXIST);
    }
    call.set(&key, |_| {})?;
    nothing()
}

pub fn remove(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let key = key_of(input)?;
    call.need(&key, |_| Ok(()))?;
    call.remove(&key)?;
    nothing()
}

pub fn list(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let mut from = Reader::new(input);
    let (after, max) = (from.string()?, from.u64()?);
    let entries = if max == 0 { Vec::new() } else { call.entries(PREFIX, after, max)? };
    answer(|out| {
        out.u32(entries.len() as u32);
        entries.iter().for_each(|(name, _)| _ = out.bytes(name));
    })
}

/// ENOENT unless the directory has the given state.
pub fn state_assert(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let wanted = Reader::new(input).u8()?;
    if call.need(STATE, |from| from.u8())? == wanted { nothing() } else { fail(ErrorCode::NOENT) }
}

/// Opens or closes a directory. EBUSY if it is to be closed and has images.
pub fn state_set(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let state = Reader::new(input).u8()?;
    match state {
        OPEN => {}
        CLOSED if call.entries(PREFIX, "", 1)?.is_empty() => call.work.need()?,
        CLOSED => return fail(ErrorCode::BUSY),
        _ => return fail(ErrorCode::INVAL),
    }
    call.set(STATE, |out| _ = out.u8(state))?;
    nothing()
}
