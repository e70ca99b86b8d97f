//! Clones. The header of a clone names its parent in the key `parent`. The header of the parent has the list of
//! each snapshot's clones in `snap_children_ID`.

use super::header::{feature, u64_of};
use super::{Answer, Bytes, Call, ErrorCode, Stop, answer, fail, nothing};
use cairn_types::SnapId;
use cairn_wire::ceph::Reader;
use cairn_wire::rbd::{Child, Parent, ParentSpec, Snapshot, children_key, optional, put_optional};

/// ENOEXEC: the image lacks a feature.
const NOEXEC: ErrorCode = ErrorCode(-8);
/// Bits of `op_features`: the image has clones, and it is a clone.
const CLONE_PARENT: u64 = 1;
const CLONE_CHILD: u64 = 1 << 1;
/// The image has snapshots in the trash.
pub const SNAP_TRASH: u64 = 1 << 3;

impl Call<'_, '_> {
    pub fn parent(&mut self) -> Result<Option<Parent>, Stop> {
        self.get("parent", Parent::decode)
    }

    pub fn need_feature(&mut self, wanted: u64) -> Result<(), Stop> {
        let features = self.get("features", u64_of)?.unwrap_or(0);
        if features & wanted == wanted { Ok(()) } else { fail(NOEXEC) }
    }

    /// Changes the bits of `mask` in `op_features`. The feature `OPERATIONS` says whether any is set.
    pub fn set_op_features(&mut self, bits: u64, mask: u64) -> Result<(), Stop> {
        self.work.omap_want(&[b"features", b"op_features"])?;
        let features = self.need("features", u64_of)?;
        let before = self.get("op_features", u64_of)?.unwrap_or(0);
        let after = before & !mask | bits & mask;
        if after != before {
            self.set("op_features", |out| _ = out.u64(after))?;
        }
        let new_features = match after {
            0 => features & !feature::OPERATIONS,
            _ => features | feature::OPERATIONS,
        };
        if new_features != features {
            self.set("features", |out| _ = out.u64(new_features))?;
        }
        Ok(())
    }

    /// Removes the link to the parent if neither the image nor one of its snapshots needs it.
    pub fn forget_parent(&mut self) -> Result<(), Stop> {
        match self.parent()? {
            Some(parent) if parent.overlap.is_some() => return Ok(()),
            Some(_) if self.snaps()?.iter().any(|snap| snap.parent_overlap.is_some()) => return Ok(()),
            Some(_) => self.remove("parent")?,
            None => {}
        }
        self.set_op_features(0, CLONE_CHILD)
    }

    fn children(&mut self, snap: SnapId) -> Result<Vec<Child>, Stop> {
        Ok(self.get(&children_key(snap), Child::decode_all)?.unwrap_or_default())
    }

    /// Stores the clones of a snapshot.
    fn set_children(&mut self, snap: &mut Snapshot, children: &[Child]) -> Result<(), Stop> {
        match children {
            [] => self.remove(&children_key(snap.id))?,
            _ => self.set(&children_key(snap.id), |out| Child::encode_all(children, out))?,
        }
        snap.children = children.len() as u32;
        self.set_snap(snap)
    }
}

pub fn parent_get(call: &mut Call<'_, '_>, _: &Bytes) -> Answer {
    call.work.need()?;
    let spec = call.parent()?.map_or_else(ParentSpec::none, |parent| parent.spec);
    answer(|out| spec.encode(out))
}

pub fn parent_overlap_get(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let snap = SnapId(Reader::new(input).u64()?);
    call.work.need()?;
    let overlap = match snap {
        SnapId::HEAD => call.parent()?.and_then(|parent| parent.overlap),
        snap => call.need_snap(snap)?.parent_overlap,
    };
    answer(|out| put_optional(out, overlap))
}

/// Makes the image a clone. EEXIST if it is one already, unless the third argument is set.
///
/// Native clients send the overlap as an optional number, and never change the parent. RBD clients send a plain
/// number, and set the bit in `op_features` themselves: it tells the format of the clone.
pub fn parent_attach(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let (mut from, is_native) = (Reader::new(input), !call.sender.is_ceph);
    let spec = ParentSpec::decode(&mut from)?;
    let overlap = if is_native { optional(&mut from)? } else { Some(from.u64()?) };
    let is_again = !from.is_empty() && from.u8()? != 0;
    call.work.omap_want(&[b"features", b"parent", b"size"])?;
    call.work.need()?;
    call.need_feature(feature::LAYERING)?;
    if !spec.exists() || !is_native && overlap == Some(0) {
        return fail(ErrorCode::INVAL);
    }
    let before = call.parent()?;
    if let Some(before) = &before {
        if !is_again && (is_native || before.overlap.is_some() || before.spec != spec) {
            return fail(ErrorCode::EXIST);
        }
        if is_native && before.spec != spec {
            return fail(ErrorCode::INVAL);
        }
    }
    let size = call.need("size", u64_of)?;
    let parent = Parent { spec, overlap: overlap.map(|overlap| overlap.min(size)) };
    call.set("parent", |out| parent.encode(out))?;
    if is_native && before.is_none() {
        call.set_op_features(CLONE_CHILD, CLONE_CHILD)?;
    }
    nothing()
}

/// Ends the dependence of the image on its parent. Without deep-flatten, snapshots made before still need it.
pub fn parent_detach(call: &mut Call<'_, '_>, _: &Bytes) -> Answer {
    call.work.need()?;
    let Some(parent) = call.parent()?.filter(|parent| parent.overlap.is_some()) else {
        return fail(ErrorCode::NOENT);
    };
    // The caller could not write to the image any more.
    if call.sender.is_ceph && call.shallow_overlaps()?.len() > 1 {
        return fail(ErrorCode::BUSY);
    }
    if call.need("features", u64_of)? & feature::DEEP_FLATTEN != 0 {
        for snap in call.snaps()?.into_iter().filter(|snap| snap.parent_overlap.is_some()) {
            call.set_snap(&Snapshot { parent_overlap: None, ..snap })?;
        }
    }
    call.set("parent", |out| Parent { overlap: None, ..parent }.encode(out))?;
    call.forget_parent()?;
    nothing()
}

fn snap_and_child(input: &Bytes) -> Result<(SnapId, Child), Stop> {
    let mut from = Reader::new(input);
    Ok((SnapId(from.u64()?), Child::decode(&mut from)?))
}

/// Records a clone of a snapshot. From then on, the snapshot cannot be removed. EEXIST if it is recorded.
pub fn child_attach(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let (snap, child) = snap_and_child(input)?;
    let mut snap = call.need_snap(snap)?;
    if snap.is_in_trash() {
        return fail(ErrorCode::NOENT);
    }
    let mut children = call.children(snap.id)?;
    match children.binary_search(&child) {
        Ok(_) => return fail(ErrorCode::EXIST),
        Err(at) => children.insert(at, child),
    }
    call.set_children(&mut snap, &children)?;
    call.set_op_features(CLONE_PARENT, CLONE_PARENT)?;
    nothing()
}

/// Forgets a clone of a snapshot. ENOENT if it is not recorded.
pub fn child_detach(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let (snap, child) = snap_and_child(input)?;
    let mut snap = call.need_snap(snap)?;
    let mut children = call.children(snap.id)?;
    let Ok(at) = children.binary_search(&child) else { return fail(ErrorCode::NOENT) };
    children.remove(at);
    let has_others = call.snaps()?.iter().any(|other| other.id != snap.id && other.children > 0);
    call.set_children(&mut snap, &children)?;
    if children.is_empty() && !has_others {
        call.set_op_features(0, CLONE_PARENT)?;
    }
    nothing()
}

/// Lists the clones of a snapshot. ENOENT if it has none.
pub fn children_list(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let snap = SnapId(Reader::new(input).u64()?);
    let children = call.need(&children_key(snap), Child::decode_all)?;
    answer(|out| Child::encode_all(&children, out))
}

pub fn op_features_get(call: &mut Call<'_, '_>, _: &Bytes) -> Answer {
    let features = call.get("op_features", u64_of)?.unwrap_or(0);
    answer(|out| _ = out.u64(features))
}

pub fn op_features_set(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let mut from = Reader::new(input);
    let (bits, mask) = (from.u64()?, from.u64()?);
    if mask >= SNAP_TRASH << 1 {
        return fail(ErrorCode::INVAL);
    }
    call.set_op_features(bits, mask)?;
    nothing()
}
