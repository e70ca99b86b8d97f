//! Clones of RBD's format 1. The object `rbd_children` of their own pool lists them; the key is the encoded parent.

use super::{Answer, Bytes, Call, ErrorCode, Stop, answer, fail, nothing, stored};
use cairn_wire::ceph::Reader;
use std::collections::BTreeSet;

/// Splits an input into the parent (pool, image, snapshot) and the rest.
fn split(input: &Bytes) -> Result<(Bytes, Reader<'_>), Stop> {
    let mut from = Reader::new(input);
    let _parent = (from.u64()?, from.string()?, from.u64()?);
    Ok((input.slice(..input.len() - from.rest().len()), from))
}

/// Changes the list of a parent. Fails with `unchanged` if `change` returns false.
fn edit(
    call: &mut Call<'_, '_>,
    input: &Bytes,
    unchanged: ErrorCode,
    change: impl FnOnce(&mut BTreeSet<String>, &str) -> bool,
) -> Answer {
    let (key, mut from) = split(input)?;
    let child = from.string()?;
    let mut ids = match call.work.omap_get(&key)? {
        Some(list) => {
            stored(&list, |from| (0..from.count(4)?).map(|_| from.string().map(str::to_owned)).collect())?
        }
        None => BTreeSet::new(),
    };
    if !change(&mut ids, child) {
        return fail(unchanged);
    }
    if ids.is_empty() {
        call.work.omap_remove(&[key])?;
    } else {
        let list = answer(|out| {
            out.u32(ids.len() as u32);
            ids.iter().for_each(|id| _ = out.string(id));
        })?;
        call.work.omap_set(&[(key, list)])?;
    }
    nothing()
}

pub fn add(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    edit(call, input, ErrorCode::EXIST, |ids, id| ids.insert(id.to_owned()))
}

pub fn remove(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    edit(call, input, ErrorCode::NOENT, |ids, id| ids.remove(id))
}

pub fn get(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    call.work.omap_get(&split(input)?.0)?.ok_or(Stop::Fail(ErrorCode::NOENT))
}
