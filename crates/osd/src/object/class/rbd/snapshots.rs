//! Snapshots of an image: omap keys `snapshot_ID` in its header.

use super::clones::SNAP_TRASH;
use super::header::{feature, u64_of};
use super::{Answer, Bytes, Call, ErrorCode, Stop, answer, fail, nothing, stored};
use cairn_types::SnapId;
use cairn_wire::ceph::{Reader, Writer};
use cairn_wire::op::OMAP_ENTRIES_MAX;
use cairn_wire::rbd::{
    PROTECTED, SNAP_NAMES, SNAPSHOT_PREFIX, Snapshot, TRASH_NAMESPACE, UNPROTECTED, USER_NAMESPACE,
    snap_name_key, snapshot_key, trash_name,
};

/// Maximum number of snapshots that get keys for their names with one change.
const NAMED_AT_ONCE_MAX: usize = 1_000;
/// Highest number of a snapshot. The numbers above it have special meanings.
const SNAP_MAX: SnapId = SnapId(u64::MAX - 2);
/// Key in the header of an image that has ever had a snapshot with an invalid map. librbd's rollback may have copied it.
const INVALID_MAPS: &str = "cairn.invalid_maps";

impl Call<'_, '_> {
    /// Stored snapshot; ENOENT if it does not exist.
    pub fn need_snap(&mut self, snap: SnapId) -> Result<Snapshot, Stop> {
        self.need(&snapshot_key(snap), Snapshot::decode)
    }

    pub fn set_snap(&mut self, snap: &Snapshot) -> Result<(), Stop> {
        if snap.flags != 0 {
            self.set(INVALID_MAPS, |out| _ = out.u8(1))?;
        }
        self.set(&snapshot_key(snap.id), |out| snap.encode(out))
    }

    /// Sets [`INVALID_MAPS`] for snapshots that were flagged before OSDs knew it, when an RBD client locks a header.
    pub fn find_invalid_maps(&mut self) -> Result<(), Stop> {
        if self.sender.is_ceph && self.snaps()?.iter().any(|snap| snap.flags != 0) {
            self.set(INVALID_MAPS, |out| _ = out.u8(1))?;
        }
        Ok(())
    }

    /// Keys and values of all snapshots, oldest first. An image may have more than one answer can hold.
    fn snap_entries(&mut self) -> Result<Vec<(Bytes, Bytes)>, Stop> {
        let mut found = Vec::new();
        let mut cursor = Bytes::from_static(SNAPSHOT_PREFIX.as_bytes());
        loop {
            let (page, more) = self.work.omap_range(&cursor, SNAPSHOT_PREFIX.as_bytes(), OMAP_ENTRIES_MAX)?;
            let Some((last, _)) = page.last() else { return Ok(found) };
            cursor = last.clone();
            found.extend(page);
            if !more {
                return Ok(found);
            }
        }
    }

    /// All snapshots, oldest first.
    pub fn snaps(&mut self) -> Result<Vec<Snapshot>, Stop> {
        self.snap_entries()?.iter().map(|(_, value)| stored(value, Snapshot::decode)).collect()
    }

    /// Returns whether a name is free. It is looked up by a key of its own, because an image may have thousands of
    /// snapshots. Where these keys are missing, they are made, if the image has few enough.
    fn is_free(&mut self, name: &str, namespace: &[u8]) -> Result<bool, Stop> {
        let seq = self.need("snap_seq", u64_of)?;
        let is_it = |snap: &Snapshot| snap.name == name && snap.namespace == namespace;
        if namespace == USER_NAMESPACE && self.get(SNAP_NAMES, u64_of)?.unwrap_or(0) == seq {
            let Some(id) = self.get(&snap_name_key(name), u64_of)? else { return Ok(true) };
            return Ok(!self
                .get(&snapshot_key(SnapId(id)), Snapshot::decode)?
                .is_some_and(|snap| is_it(&snap)));
        }
        let snaps = self.snaps()?;
        if snaps.len() <= NAMED_AT_ONCE_MAX {
            for snap in &snaps {
                self.name_snap(snap)?;
            }
            self.set(SNAP_NAMES, |out| _ = out.u64(seq))?;
        }
        Ok(!snaps.iter().any(is_it))
    }

    /// Lets a snapshot be found by its name.
    fn name_snap(&mut self, snap: &Snapshot) -> Result<(), Stop> {
        if snap.namespace == USER_NAMESPACE {
            self.set(&snap_name_key(&snap.name), |out| _ = out.u64(snap.id.0))
        } else {
            Ok(())
        }
    }
}

fn number(input: &Bytes) -> Result<SnapId, Stop> {
    Ok(SnapId(Reader::new(input).u64()?))
}

pub fn get_context(call: &mut Call<'_, '_>, _: &Bytes) -> Answer {
    if call.unfinished()?.is_some() {
        return answer(|out| _ = out.u64(0).u32(0));
    }
    let seq = call.need("snap_seq", u64_of)?;
    let mut ids = Vec::new();
    for (key, _) in call.snap_entries()? {
        let digits = std::str::from_utf8(&key[SNAPSHOT_PREFIX.len()..]).ok();
        let id = digits.and_then(|digits| u64::from_str_radix(digits, 16).ok());
        ids.push(id.map_or_else(|| fail(ErrorCode::IO), Ok)?);
    }
    answer(|out| {
        out.u64(seq).u32(ids.len() as u32);
        for id in ids.iter().rev() {
            out.u64(*id);
        }
    })
}

pub fn get_protection(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let snap = number(input)?;
    call.work.need()?;
    if snap == SnapId::HEAD {
        return fail(ErrorCode::INVAL);
    }
    let status = call.need_snap(snap)?.protection;
    answer(|out| _ = out.u8(status))
}

pub fn set_protection(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let mut from = Reader::new(input);
    let (snap, status) = (SnapId(from.u64()?), from.u8()?);
    call.work.need()?;
    call.need_feature(feature::LAYERING)?;
    if snap == SnapId::HEAD || status > PROTECTED {
        return fail(ErrorCode::INVAL);
    }
    let mut found = call.need_snap(snap)?;
    found.protection = status;
    call.note_rbd_client()?;
    call.set_snap(&found)?;
    nothing()
}

pub fn get(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let snap = call.need_snap(number(input)?)?;
    answer(|out| {
        out.section(1, 1, |out| {
            out.u64(snap.id.0);
            out.section(1, 1, |out| _ = out.put(&snap.namespace));
            out.string(&snap.name).u64(snap.size).time(snap.created).u32(snap.children);
        });
    })
}

pub fn get_name(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let snap = call.need_snap(number(input)?)?;
    answer(|out| _ = out.string(&snap.name))
}

/// Adds a snapshot. ESTALE if a newer one was made meanwhile, EEXIST if the name or the number is taken, EDQUOT
/// if the image has as many as it may have.
pub fn add(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let mut from = Reader::new(input);
    let (name, id) = (from.string()?.to_owned(), SnapId(from.u64()?));
    let namespace =
        if from.is_empty() { USER_NAMESPACE.to_vec() } else { from.section(1)?.1.rest().to_vec() };
    if name.is_empty() || id > SNAP_MAX {
        return fail(ErrorCode::INVAL);
    }
    let keys = [snap_name_key(&name), snapshot_key(id)];
    let [by_name, by_id] = keys.each_ref().map(String::as_bytes);
    let names = SNAP_NAMES.as_bytes();
    call.work.omap_want(&[
        b"snap_seq",
        b"size",
        b"flags",
        b"snap_limit",
        b"parent",
        names,
        by_name,
        by_id,
    ])?;
    let seq = call.need("snap_seq", u64_of)?;
    if id.0 < seq {
        return fail(ErrorCode::STALE);
    }
    let size = call.need("size", u64_of)?;
    let flags = call.get("flags", u64_of)?.unwrap_or(0);
    let limit = call.get("snap_limit", u64_of)?.unwrap_or(u64::MAX);
    let parent_overlap = call.parent()?.and_then(|parent| parent.overlap);
    if call.get(&snapshot_key(id), Snapshot::decode)?.is_some() || !call.is_free(&name, &namespace)? {
        return fail(ErrorCode::EXIST);
    }
    if limit < u64::MAX && call.snap_entries()?.len() as u64 >= limit {
        return fail(ErrorCode::DQUOT);
    }
    let (protection, created, children) = (UNPROTECTED, call.now, 0);
    let snap = Snapshot { id, name, size, protection, flags, namespace, created, children, parent_overlap };
    if call.get(SNAP_NAMES, u64_of)?.unwrap_or(0) == seq {
        call.name_snap(&snap)?;
        call.set(SNAP_NAMES, |out| _ = out.u64(id.0))?;
    }
    if snap.is_in_trash() {
        call.set_op_features(SNAP_TRASH, SNAP_TRASH)?;
    }
    call.set("snap_seq", |out| _ = out.u64(id.0))?;
    call.set_snap(&snap)?;
    nothing()
}

/// Removes a snapshot. EBUSY if it is protected or has clones.
pub fn remove(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let snap = call.need_snap(number(input)?)?;
    if snap.protection != UNPROTECTED || snap.children > 0 {
        return fail(ErrorCode::BUSY);
    }
    call.remove(&snapshot_key(snap.id))?;
    if snap.namespace == USER_NAMESPACE {
        call.remove(&snap_name_key(&snap.name))?;
    }
    if snap.is_in_trash() && !call.snaps()?.iter().any(Snapshot::is_in_trash) {
        call.set_op_features(0, SNAP_TRASH)?;
    }
    call.forget_parent()?;
    nothing()
}

/// Frees the name of a snapshot, and lets it get no more clones. EBUSY if it is protected, EEXIST if this was done.
pub fn trash_add(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let snap = call.need_snap(number(input)?)?;
    if snap.protection != UNPROTECTED {
        return fail(ErrorCode::BUSY);
    }
    if snap.is_in_trash() {
        return fail(ErrorCode::EXIST);
    }
    call.set_op_features(SNAP_TRASH, SNAP_TRASH)?;
    if snap.is_users() {
        call.remove(&snap_name_key(&snap.name))?;
    }
    let kind = stored(&snap.namespace, |from| from.u32())?;
    let namespace = answer(|out| _ = out.put(&TRASH_NAMESPACE).string(&snap.name).u32(kind))?.to_vec();
    let name = trash_name(snap.id, call.now);
    call.set_snap(&Snapshot { name, namespace, ..snap })?;
    nothing()
}

pub fn rename(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let mut from = Reader::new(input);
    let (id, name) = (SnapId(from.u64()?), from.string()?.to_owned());
    if name.is_empty() {
        return fail(ErrorCode::INVAL);
    }
    let mut snap = call.need_snap(id)?;
    if !snap.is_users() {
        return fail(ErrorCode::INVAL);
    }
    if !call.is_free(&name, &snap.namespace)? {
        return fail(ErrorCode::EXIST);
    }
    call.remove(&snap_name_key(&snap.name))?;
    snap.name = name;
    call.name_snap(&snap)?;
    call.set_snap(&snap)?;
    nothing()
}

pub fn get_limit(call: &mut Call<'_, '_>, _: &Bytes) -> Answer {
    let limit = call.get("snap_limit", u64_of)?.unwrap_or(u64::MAX);
    answer(|out| _ = out.u64(limit))
}

/// Sets the largest number of snapshots; `u64::MAX` for no limit. ERANGE if there are more already.
pub fn set_limit(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let limit = Reader::new(input).u64()?;
    call.work.need()?;
    if limit == u64::MAX {
        call.remove("snap_limit")?;
    } else if call.snap_entries()?.len() as u64 > limit {
        return fail(ErrorCode::RANGE);
    } else {
        call.set("snap_limit", |out: &mut Writer| _ = out.u64(limit))?;
    }
    nothing()
}
