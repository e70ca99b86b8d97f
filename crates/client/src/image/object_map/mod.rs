//! The object map of an image: which of its objects may have data, and which may have changed since its newest
//! snapshot. It spares asking OSDs for all others.
//!
//! The owner of the lock marks an object before it first changes it. So the map may name too many objects, but never
//! too few. A snapshot gets a map of its own, with the changes since the snapshot before it; then the marks begin anew.
//! When a snapshot is removed, its changes count for the next one. Without a valid map, any object may have changed.
//!
//! A snapshot does not wait for its map, which grows with the image. Until that is stored, the map of the current
//! version keeps the earlier marks and stands in for it ([`Inner::map_of`]).
//!
//! [`cairn_wire::rbd::object_map`] has the format and the states.

mod ahead;
mod reads;
mod stored;
mod versions;

pub use stored::{any_changed, create_map};

use super::call::{call, run, run_even_full, well_formed};
use super::catalog::delete;
use super::names::{FEATURE_OBJECT_MAP, RESTORING, map_object, snap_map_object};
use super::writes::Write;
use super::{ImageError, Inner, LockPolicy, snapshots};
use crate::io::{ObjectIo, OpError};
use ahead::Ahead;
use bytes::Bytes;
use cairn_types::SnapId;
use cairn_wire::op::{OPS_MAX, Op, OpFlags, OpKind};
use cairn_wire::rbd::object_map::{EXISTS, EXISTS_CLEAN, HAS_PARENT, KEEPER, LOCK_XATTR, NONE, ObjectMap};
use cairn_wire::{ErrorCode, Payload};
use parking_lot::{Mutex, RwLock, RwLockUpgradableReadGuard};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use stored::{
    PIECE_OBJECTS, Stored, get_since, read_map, replacement, resize_map, set_objects, set_since, since_in,
    store_in_pieces, unmark,
};

/// Attempts to change a map that another request of this client has taken over.
const ATTEMPTS: usize = 4;

/// What the owner of the lock knows of the map.
#[derive(Debug, Default)]
pub struct Marks {
    /// Number of the image's objects. The map may have more.
    objects: AtomicU64,
    /// Whether any version of the image has a parent.
    has_parent: AtomicBool,
    /// Locked for writing while the map of a snapshot is stored, and for reading while such maps get marks.
    pub settling: tokio::sync::RwLock<()>,
    /// Whether this owner keeps the map of the current version. Not if there is no space for it.
    is_kept: AtomicBool,
    known: RwLock<Option<Known>>,
    /// The value of [`KEEPER`], while no request is uncertain. Locked while the map changes.
    keeper: tokio::sync::Mutex<Option<Bytes>>,
    /// Marks that wait for the change in progress. The next one has all of them.
    wanted: Mutex<Vec<Mark>>,
}

/// The stored map has at least what both have together.
#[derive(Debug)]
struct Known {
    /// Changes since the snapshot that is being made, or since the newest one.
    now: ObjectMap,
    /// Earlier changes, until the stored map is without them.
    before: Option<Arc<ObjectMap>>,
    /// A new snapshot of the image, whose map is to get the earlier changes, and its number of objects.
    due: Option<(SnapId, u64)>,
    ahead: Ahead,
}

impl Known {
    fn all(&self) -> ObjectMap {
        let mut all = self.now.clone();
        self.before.iter().for_each(|before| all.join(before));
        all
    }

    /// As [`Known::all`], but without a copy while a snapshot is being made.
    fn share_all(&mut self) -> Arc<ObjectMap> {
        let Some(before) = &mut self.before else { return self.now.clone().into() };
        Arc::make_mut(before).join(&self.now);
        before.clone()
    }
}

/// A map that a reader of an image has read once.
#[derive(Debug)]
pub struct ReadMap {
    map: ObjectMap,
    /// Changes of the image's parent before that.
    parent_changes: u64,
}

/// Objects that are to change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Mark {
    pub objects: Range<u64>,
    /// Whether only objects that exist will change.
    pub is_removal: bool,
}

impl Mark {
    fn state(&self, before: u8) -> u8 {
        if self.is_removal && before == NONE { NONE } else { EXISTS }
    }

    fn update(&self) -> Op {
        call("rbd", "object_map_update", |out| {
            out.u64(self.objects.start).u64(self.objects.end).u8(EXISTS);
            if self.is_removal {
                out.u8(1).u8(EXISTS_CLEAN)
            } else {
                out.u8(0)
            };
        })
    }
}

impl Marks {
    fn is_kept(&self) -> bool {
        self.is_kept.load(Ordering::Acquire)
    }

    fn has(&self, mark: &Mark) -> bool {
        if !self.is_kept() {
            return true;
        }
        let known = self.known.read();
        let Some(Known { now, .. }) = &*known else { return false };
        let Range { start, end } = mark.objects;
        if end > now.objects() {
            return false;
        }
        if mark.is_removal {
            mark.objects.clone().all(|object| now.get(object) != EXISTS_CLEAN)
        } else if end - start == 1 {
            now.get(start) == EXISTS
        } else {
            now.is_all(start..end, EXISTS)
        }
    }

    /// Marks objects in memory if the stored map has them ahead. Returns whether it did.
    fn add_in_memory(&self, mark: &Mark) -> bool {
        let mut known = self.known.write();
        let Some(known) = known.as_mut().filter(|known| known.ahead.covers(&mark.objects)) else {
            return false;
        };
        known.now.replace(mark.objects.clone(), |state| mark.state(state));
        true
    }

    /// Lets all further marks wait for the stored map, which is about to get those that are in memory now.
    fn stop_marking_in_memory(&self) {
        self.known.write().iter_mut().for_each(|known| known.ahead.forget());
    }

    /// Returns what the stored map is to get for these marks, and its size if these are whole groups.
    fn to_store(&self, marks: &[Mark]) -> (Vec<Mark>, Option<u64>) {
        let mut known = self.known.write();
        let is_write = marks.iter().any(|mark| !mark.is_removal);
        let Some(known) = known.as_mut().filter(|_| is_write) else { return (marks.to_vec(), None) };
        if !known.ahead.begin_update() {
            return (marks.to_vec(), None);
        }
        // The map may be larger than the image, for the sake of its snapshots.
        let objects = known.now.objects().min(self.objects.load(Ordering::Acquire));
        let widen = |mark: &Mark| {
            if mark.is_removal {
                return mark.clone();
            }
            Mark { objects: ahead::widened(&mark.objects, objects), is_removal: false }
        };
        (merged(marks.iter().map(widen).collect()), Some(objects))
    }

    fn change(&self, change: impl FnOnce(&mut ObjectMap)) {
        if let Some(known) = &mut *self.known.write() {
            change(&mut known.now);
        }
    }

    /// Returns whether an object may exist. The caller has the lock.
    pub fn may_exist(&self, object: u64) -> bool {
        self.known.read().as_ref().is_none_or(|known| known.now.get(object) != NONE)
    }

    /// Begins the marks for a new snapshot. The caller then lets writes preserve objects for it.
    pub fn begin_snapshot(&self) {
        // Writes to marked objects go on during the copy.
        let known = self.known.upgradable_read();
        let before = known.as_ref().map(|known| Arc::new(known.all()));
        if let Some(known) = &mut *RwLockUpgradableReadGuard::upgrade(known) {
            (known.before, known.due) = (before, None);
            known.now.forget_changes();
        }
    }

    /// Leaves the map of a new snapshot to [`Inner::settle_map`]. All writes from before the snapshot have ended.
    pub fn end_snapshot(&self, snap: SnapId) {
        if let Some(known) = &mut *self.known.write() {
            known.due = Some((snap, self.objects.load(Ordering::Acquire)));
        }
    }
}

impl<I: ObjectIo> Inner<I> {
    /// Reads a map of this image, for [`Inner::state_in`].
    pub async fn read_once(
        &self,
        read: impl Future<Output = Result<Option<ObjectMap>, ImageError>>,
    ) -> Result<Option<ReadMap>, ImageError> {
        let parent_changes = self.parent_changes.load(Ordering::Acquire);
        Ok(read.await?.map(|map| ReadMap { map, parent_changes }))
    }

    /// State of an object. Once the image was flattened, any object may exist that the map does not have.
    pub fn state_in(&self, read: Option<&ReadMap>, object: u64) -> u8 {
        self.if_current(read).map_or(EXISTS, |read| read.map.get(object))
    }

    /// First object from the start of a range on for which [`Inner::state_in`] is [`EXISTS`]; or the end of the range.
    pub fn next_changed_in(&self, read: Option<&ReadMap>, objects: Range<u64>) -> u64 {
        let Some(ReadMap { map, .. }) = self.if_current(read) else { return objects.start };
        map.changed(objects.clone()).next().unwrap_or(map.objects().clamp(objects.start, objects.end))
    }

    fn if_current<'a>(&self, read: Option<&'a ReadMap>) -> Option<&'a ReadMap> {
        read.filter(|read| read.parent_changes == self.parent_changes.load(Ordering::Acquire))
    }

    /// Reads the map for a new owner of the lock.
    pub async fn load_map(&self, has_parent: bool) -> Result<(), ImageError> {
        let mut keeper = self.marks.keeper.lock().await;
        *self.marks.known.write() = None;
        *keeper = None;
        self.marks
            .objects
            .store(self.layout.object_count(self.size.load(Ordering::Acquire)), Ordering::Release);
        self.marks.has_parent.store(has_parent, Ordering::Release);
        self.marks.is_kept.store(self.has_feature(FEATURE_OBJECT_MAP), Ordering::Release);
        if !self.marks.is_kept() {
            return Ok(());
        }
        let loaded = self.keep_map(&mut keeper).await.map(drop);
        self.unless_full(loaded).await
    }

    /// Deletes the map if there is no space to change it. Whoever needs space must be able to remove data, and a missing
    /// map names all objects. The next owner of the lock makes a new one.
    async fn unless_full(&self, changed: Result<(), ImageError>) -> Result<(), ImageError> {
        match changed {
            Err(ImageError::Op(error)) if error.code() == Some(ErrorCode::NOSPC) => {
                delete(&self.io, &map_object(&self.id)).await?;
                self.marks.is_kept.store(false, Ordering::Release);
                *self.marks.known.write() = None;
                Ok(())
            }
            changed => changed,
        }
    }

    /// Returns the condition under which this client may change the map. Takes the map over if a request is uncertain.
    async fn keep_map(&self, keeper: &mut Option<Bytes>) -> Result<OpKind, ImageError> {
        let name = || KEEPER.to_owned();
        if let Some(value) = keeper {
            return Ok(OpKind::CompareXattr { name: name(), value: value.clone() });
        }
        let object = map_object(&self.id);
        let value = Bytes::from(format!("{:x}.{:x}", self.io.client_id(), self.io.next_number()));
        let take = OpKind::SetXattr { name: name(), value: value.clone() };
        let has_parent = vec![u8::from(self.marks.has_parent.load(Ordering::Acquire))];
        let mut ops = vec![
            OpKind::Stat.into(),
            take.clone().into(),
            set_objects(self.marks.objects.load(Ordering::Acquire)),
            OpKind::SetXattr { name: HAS_PARENT.into(), value: has_parent.into() }.into(),
        ];
        // Late requests of an RBD client then fail, too.
        let unlock = || Op { kind: OpKind::RemoveXattr { name: LOCK_XATTR.into() }, fail_ok: true };
        ops.extend(self.is_shared().then(unlock));
        // Whoever keeps the lock uses or replaces what an interrupted rollback by librbd has left.
        if self.is_shared() && self.lock.policy() != LockPolicy::HandOver {
            ops.push(Op { kind: OpKind::RemoveXattr { name: RESTORING.into() }, fail_ok: true });
        }
        let stored = match run_even_full(&self.io, &object, ops).await {
            Ok(_) => self.valid_map(None).await?,
            Err(error) if error.is_not_found() => None,
            Err(error) => return Err(error.into()),
        };
        let objects = self.layout.object_count(self.size.load(Ordering::Acquire));
        let map = match stored {
            Some(Stored { map, .. }) if map.objects() >= objects => map,
            _ => {
                // Snapshots may be larger than the image.
                let snaps = snapshots::all(&self.io, &self.name, &self.id).await?;
                let sizes = snaps.iter().map(|snap| self.layout.object_count(snap.size));
                let map = ObjectMap::new(sizes.max().unwrap_or(0).max(objects), EXISTS);
                let (ops, data) = replacement(take, &map);
                self.io.operate(&object, ops, data, OpFlags::FULL_TRY).await?;
                map
            }
        };
        let mut known = self.marks.known.write();
        match &mut *known {
            Some(known) => known.now.join(&map),
            None => *known = Some(Known { now: map, before: None, due: None, ahead: Ahead::default() }),
        }
        *keeper = Some(value.clone());
        Ok(OpKind::CompareXattr { name: name(), value })
    }

    /// Begins a write to objects that are marked.
    pub async fn begin_write(&self, mark: Mark) -> Result<Write<'_>, ImageError> {
        loop {
            // In this order: marks of a write that begins after a snapshot must not be from before it.
            let write = self.writes.begin();
            if self.marks.has(&mark) {
                return Ok(write);
            }
            write.end();
            self.mark(mark.clone()).await?;
        }
    }

    /// Marks objects that are to change.
    pub async fn mark(&self, mark: Mark) -> Result<(), ImageError> {
        if self.marks.has(&mark) || self.marks.add_in_memory(&mark) {
            return Ok(());
        }
        self.marks.wanted.lock().push(mark.clone());
        let mut keeper = self.marks.keeper.lock().await;
        // Whoever changed the map before has marked what was waiting.
        if self.marks.has(&mark) || self.marks.add_in_memory(&mark) {
            return Ok(());
        }
        let mut wanted = std::mem::take(&mut *self.marks.wanted.lock());
        wanted.push(mark);
        for marks in merged(wanted).chunks(OPS_MAX - 1) {
            let (stored, map_objects) = self.marks.to_store(marks);
            self.update_map(&mut keeper, |condition| {
                let ops = [condition.into()].into_iter().chain(stored.iter().map(Mark::update)).collect();
                (ops, Payload::none())
            })
            .await?;
            let mut known = self.marks.known.write();
            let Some(known) = &mut *known else { continue };
            for mark in marks {
                known.now.replace(mark.objects.clone(), |state| mark.state(state));
                if let (Some(map_objects), false) = (map_objects, mark.is_removal) {
                    known.ahead.add(&mark.objects, map_objects);
                }
            }
        }
        Ok(())
    }

    /// Makes the stored map exact again, for whoever reads it after this owner. Does not acquire the lock.
    pub async fn remove_marks_ahead(&self) {
        let Some(_held) = self.lock.if_held().await else { return };
        if !self.marks.known.read().as_ref().is_some_and(|known| known.ahead.has_surplus) {
            return;
        }
        // The map then names more objects than have changed.
        if let Err(error) = self.add_changes(|_| {}).await {
            tracing::info!(image = self.name, %error, "cannot store the exact object map");
        }
    }

    /// Changes the stored map. `request` gets the condition for its operations.
    async fn update_map(
        &self,
        keeper: &mut Option<Bytes>,
        request: impl Fn(OpKind) -> (Vec<Op>, Payload) + Send,
    ) -> Result<(), ImageError> {
        // It may have been given up while the caller waited. A new one would not get the marks of later writes.
        if !self.marks.is_kept() {
            return Ok(());
        }
        let updated = self.try_to_update_map(keeper, request).await;
        self.unless_full(updated).await
    }

    async fn try_to_update_map(
        &self,
        keeper: &mut Option<Bytes>,
        request: impl Fn(OpKind) -> (Vec<Op>, Payload) + Send,
    ) -> Result<(), ImageError> {
        for attempt in 1.. {
            let (ops, data) = request(self.keep_map(keeper).await?);
            // If the caller gives up now, nobody knows whether the request takes effect.
            let value = keeper.take();
            match self.io.operate(&map_object(&self.id), ops, data, OpFlags::FULL_TRY).await {
                Ok(_) => {
                    *keeper = value;
                    break;
                }
                Err(error) if error.code() == Some(ErrorCode::CANCELED) && attempt < ATTEMPTS => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Notes a new size of the image, and adds objects to the map if it has too few.
    pub async fn fit_map(&self, size: u64) -> Result<(), ImageError> {
        let objects = self.layout.object_count(size);
        let known = || self.marks.known.read().as_ref().map_or(objects, |known| known.now.objects());
        let is_new = self.marks.objects.swap(objects, Ordering::AcqRel) != objects;
        if !is_new && known() >= objects {
            return Ok(());
        }
        let mut keeper = self.marks.keeper.lock().await;
        let fit = |condition: OpKind| {
            let mut ops = vec![condition.into(), set_objects(objects)];
            // Another request may have been uncertain until now.
            ops.extend((known() < objects).then(|| resize_map(objects)));
            (ops, Payload::none())
        };
        self.update_map(&mut keeper, fit).await?;
        self.marks.change(|now| now.resize(now.objects().max(objects), NONE));
        Ok(())
    }

    /// Moves the changes from before a new snapshot to a map of its own. The caller has the lock, and no snapshot begins
    /// or is removed meanwhile.
    ///
    /// There is one attempt. A late request of the first one could undo what was added to the map after a second one.
    pub async fn settle_map(&self) {
        let _settling = self.marks.settling.write().await;
        let due =
            self.marks.known.write().as_mut().and_then(|known| Some((known.due.take()?, known.share_all())));
        let Some(((snap, objects), map)) = due else { return };
        let moved = async {
            store_in_pieces(&self.io, &snap_map_object(&self.id, snap), map, objects).await?;
            self.remove_earlier_marks(snap).await
        };
        match moved.await {
            Ok(()) => self.marks.known.write().iter_mut().for_each(|known| known.before = None),
            // The maps name more objects than have changed.
            Err(error) => {
                tracing::info!(image = self.name, %error, "cannot store the object map of a snapshot")
            }
        }
    }

    /// As [`Inner::settle_map`], for a caller that only has [`Inner::alone`]. Does not acquire the lock.
    pub async fn settle_map_if_owner(&self) {
        if let Some(_held) = self.lock.if_held().await {
            self.settle_map().await;
        }
    }

    /// Settles the map in the background.
    pub fn settle_map_soon(self: &Arc<Self>) {
        let image = self.clone();
        self.io.spawn(async move {
            // The end of a snapshot of several images must not wait for this.
            image.writes.may_end().await;
            let _alone = image.alone.lock().await;
            image.settle_map_if_owner().await;
        });
    }

    /// Removes the changes that the map of a snapshot has from that of the current version.
    async fn remove_earlier_marks(&self, snap: SnapId) -> Result<(), ImageError> {
        let objects = self.marks.known.read().as_ref().map_or(0, |known| known.now.objects());
        if objects <= PIECE_OBJECTS {
            // OSDs need not read anything for this.
            let without_earlier = |condition| {
                self.marks.stop_marking_in_memory();
                let known = self.marks.known.read();
                let (mut ops, data) =
                    replacement(condition, known.as_ref().map_or(&ObjectMap::default(), |known| &known.now));
                ops.push(set_since(snap));
                (ops, data)
            };
            return self.update_map(&mut *self.marks.keeper.lock().await, without_earlier).await;
        }
        for first in (0..objects).step_by(PIECE_OBJECTS as usize) {
            let marked = self.marks.known.read().as_ref().and_then(|known| {
                let mut marked = known.before.as_ref()?.changed(first..first + PIECE_OBJECTS);
                let first = marked.next()?;
                Some(first..marked.next_back().unwrap_or(first) + 1)
            });
            let Some(marked) = marked else { continue };
            // New marks have their turn between the pieces.
            let without_earlier = |condition: OpKind| {
                self.marks.stop_marking_in_memory();
                let known = self.marks.known.read();
                let updates = known.iter().flat_map(|known| unmark(marked.clone(), &known.now));
                ([condition.into(), set_since(snap)].into_iter().chain(updates).collect(), Payload::none())
            };
            self.update_map(&mut *self.marks.keeper.lock().await, without_earlier).await?;
        }
        Ok(())
    }

    /// Returns which objects may have changed since a snapshot, and marks them: they are to change back.
    pub async fn mark_changed_since(
        &self,
        snap: SnapId,
        snaps: &[SnapId],
        objects: u64,
    ) -> Result<ObjectMap, ImageError> {
        let newer = &snaps[..snaps.partition_point(|id| *id > snap)];
        let changed = self.changed_in(newer.iter().copied(), objects).await?;
        // RBD clients leave no mark where they delete an object.
        let target = if self.is_shared() { Some(self.map_of(Some(snap)).await?) } else { None };
        let join = |map: &mut ObjectMap| {
            match &target {
                Some(Some(target)) => map.mark_differences(target),
                Some(None) => map.replace(0..objects, |_| EXISTS),
                None => {}
            }
            match &changed {
                Some(changed) => map.inherit(changed),
                None => any_changed(map),
            }
        };
        self.add_changes(join).await?;
        // Without the map of the current version, any object may have changed.
        Ok(self.marks.known.read().as_ref().map_or_else(ObjectMap::default, |known| {
            let mut changed = known.all();
            join(&mut changed);
            changed
        }))
    }

    /// Marks what `join` adds to the map.
    pub async fn add_changes(&self, join: impl Fn(&mut ObjectMap) + Send + Sync) -> Result<(), ImageError> {
        if !self.marks.is_kept() {
            return Ok(());
        }
        let mut keeper = self.marks.keeper.lock().await;
        let joined = |condition| {
            self.marks.stop_marking_in_memory();
            let mut all = self.marks.known.read().as_ref().map(Known::all).unwrap_or_default();
            join(&mut all);
            replacement(condition, &all)
        };
        self.update_map(&mut keeper, joined).await?;
        if let Some(known) = &mut *self.marks.known.write() {
            join(&mut known.now);
            known.ahead.has_surplus = false;
        }
        Ok(())
    }

    /// Lets the changes of a snapshot that is to be removed count for the next one.
    pub async fn pass_changes_on(&self, snap: SnapId) -> Result<(), ImageError> {
        // Nobody can ask what has changed before the oldest one.
        if !self.has_feature(FEATURE_OBJECT_MAP) || self.writes.snaps().ids.last() == Some(&snap) {
            return Ok(());
        }
        // Writes may preserve objects for more snapshots than the image has.
        let next = snapshots::next_newer(&self.io, &self.name, &self.id, snap).await?;
        let changes = self.map_of(Some(snap)).await?;
        let join = |map: &mut ObjectMap| match &changes {
            Some(changes) => map.inherit(changes),
            None => any_changed(map),
        };
        let Some(next) = next else { return self.add_changes(join).await };
        self.stop_standing_in_for(next).await?;
        let next = snap_map_object(&self.id, next);
        loop {
            let Some(Stored { map: before, version, .. }) = read_map(&self.io, &next).await? else {
                // A request that was given up may still complete it, without these changes.
                return Ok(delete(&self.io, &next).await?);
            };
            let mut map = before.clone();
            join(&mut map);
            if map == before {
                return Ok(());
            }
            // A request that an earlier owner of the lock has given up may still take effect.
            let is_same = OpKind::AssertVersion { version };
            let (ops, data) = replacement(is_same, &map);
            match self.io.operate(&next, ops, data, OpFlags::FULL_TRY).await {
                Err(error) if matches!(error.code(), Some(ErrorCode::RANGE | ErrorCode::OVERFLOW)) => {}
                // As for the current version.
                Err(error) if error.code() == Some(ErrorCode::NOSPC) => {
                    return Ok(delete(&self.io, &next).await?);
                }
                written => return Ok(written.map(drop)?),
            }
        }
    }

    /// Makes sure that nobody takes the map of the current version for that of a snapshot, which is to get more changes.
    async fn stop_standing_in_for(&self, snap: SnapId) -> Result<(), ImageError> {
        let object = map_object(&self.id);
        let since = match run(&self.io, &object, vec![get_since()]).await {
            Ok(answer) => match answer.results.first().map_or(ErrorCode::OK, |result| result.code) {
                ErrorCode::NODATA | ErrorCode::NOENT => None,
                ErrorCode::OK => Some(well_formed(since_in(&answer, 0), &self.name, "object map", &object)?),
                code => return Err(OpError::Code { object, code, results: answer.results }.into()),
            },
            Err(error) if error.is_not_found() => None,
            Err(error) => return Err(error.into()),
        };
        if since.is_none_or(|since| since >= snap) {
            return Ok(());
        }
        // A request that was given up may have raised it meanwhile, and it must never fall.
        let newest = SnapId(self.writes.snaps().seq).max(snap);
        let raise = |condition: OpKind| (vec![condition.into(), set_since(newest)], Payload::none());
        self.update_map(&mut *self.marks.keeper.lock().await, raise).await
    }
}

/// Joins marks of neighbouring objects.
fn merged(mut marks: Vec<Mark>) -> Vec<Mark> {
    marks.sort_unstable_by_key(|mark| (mark.is_removal, mark.objects.start));
    let mut merged: Vec<Mark> = Vec::with_capacity(marks.len());
    for mark in marks {
        match merged.last_mut() {
            Some(last) if last.is_removal == mark.is_removal && last.objects.end >= mark.objects.start => {
                last.objects.end = last.objects.end.max(mark.objects.end);
            }
            _ => merged.push(mark),
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_of_neighbours_are_one() {
        let mark = |start, end, is_removal| Mark { objects: start..end, is_removal };
        let marks = vec![
            mark(5, 6, false),
            mark(1, 2, false),
            mark(2, 4, true),
            mark(2, 3, false),
            mark(1, 3, false),
        ];
        assert_eq!(merged(marks), [mark(1, 3, false), mark(5, 6, false), mark(2, 4, true)]);
    }
}
