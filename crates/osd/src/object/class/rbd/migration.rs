//! RBD's live migration between images. The key `migration` in both headers names the other image and the state.

use super::header::{feature, u64_of};
use super::{Answer, Bytes, Call, ErrorCode, Stop, fail, nothing};
use cairn_wire::ceph::{Malformed, Reader};

const KEY: &str = "migration";

/// A record, split around its state and the description of that. Only clients use the other fields.
struct Record<'a> {
    version: u8,
    oldest: u8,
    before: &'a [u8],
    after: &'a [u8],
}

impl<'a> Record<'a> {
    fn decode(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let (version, mut from) = Reader::new(bytes).section(3)?;
        let all = from.rest();
        let _role = from.u8()?;
        let _other_image = (from.i64()?, from.bytes()?, from.bytes()?, from.bytes()?);
        let snaps = from.count(16)?;
        from.take(16 * snaps)?;
        let _overlap_and_options = (from.u64()?, from.u8()?, from.u8()?);
        let before = &all[..all.len() - from.rest().len()];
        let _state = (from.u8()?, from.bytes()?);
        Ok(Record { version, oldest: bytes[1], before, after: from.rest() })
    }
}

fn features(call: &mut Call<'_, '_>) -> Result<u64, Stop> {
    call.work.omap_want(&[b"features", KEY.as_bytes()])?;
    call.need("features", u64_of)
}

/// Begins a migration. EEXIST if the image is part of one.
pub fn set(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    Record::decode(input)?;
    let features = features(call)?;
    if features & feature::MIGRATING != 0 {
        return fail(ErrorCode::EXIST);
    }
    call.set("features", |out| _ = out.u64(features | feature::MIGRATING))?;
    call.set(KEY, |out| _ = out.put(input))?;
    nothing()
}

/// EINVAL if the image is not part of a migration.
pub fn get(call: &mut Call<'_, '_>, _: &Bytes) -> Answer {
    if features(call)? & feature::MIGRATING == 0 {
        return fail(ErrorCode::INVAL);
    }
    call.work.omap_get(KEY.as_bytes())?.ok_or(Stop::Fail(ErrorCode::NOENT))
}

pub fn set_state(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let mut from = Reader::new(input);
    let (state, description) = (from.u8()?, from.bytes()?);
    let stored = get(call, input)?;
    let Ok(Record { version, oldest, before, after }) = Record::decode(&stored) else {
        return fail(ErrorCode::IO);
    };
    call.set(KEY, |out| {
        out.section(version, oldest, |out| _ = out.put(before).u8(state).bytes(description).put(after));
    })?;
    nothing()
}

pub fn remove(call: &mut Call<'_, '_>, _: &Bytes) -> Answer {
    let features = features(call)?;
    call.set("features", |out| _ = out.u64(features & !feature::MIGRATING))?;
    call.remove(KEY)?;
    nothing()
}
