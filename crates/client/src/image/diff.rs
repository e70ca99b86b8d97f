//! Differences between two versions of an image, and the space that each of its versions takes. Both come from
//! the objects: an OSD knows which blocks a version shares with an older one. The object map tells which objects need
//! not be asked.

use super::call::Header;
use super::data::Nested;
use super::names::data_object;
use super::object_map::ReadMap;
use super::snapshots::{self, full_name};
use super::transfer::CHUNK_LEN;
use super::{
    Image, ImageError, Inner, OBJECTS_AT_A_TIME, OpenMode, Piece, Purpose, header_of, id_of, object_map,
    unfinished,
};
use crate::io::{At, ObjectIo, OpError};
use cairn_types::{SnapId, intersect, subtract, union};
use cairn_wire::List;
use cairn_wire::op::{ObjectDiff, OpKind, OpOutput};
use cairn_wire::rbd::Snapshot;
use cairn_wire::rbd::object_map::{EXISTS, NONE, ObjectMap};
use futures_util::stream::{self, Stream, StreamExt, TryStreamExt};
use std::ops::Range;

/// A range of an image that differs from an older version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Change {
    /// Offset in bytes.
    pub offset: u64,
    /// Length in bytes, at least 1.
    pub len: u64,
    /// Whether the range has data. Otherwise it reads as zeros.
    pub has_data: bool,
}

/// An image, now or at a snapshot, and the older snapshot with which it is compared.
pub struct Comparison<I: ObjectIo> {
    /// Older version. Without it, the image is compared with one that is empty.
    pub(super) from: Option<(Snapshot, Image<I>)>,
    /// Snapshot that is compared; `None` for the current content.
    pub(super) at: Option<Snapshot>,
    pub(super) to: Image<I>,
    /// Objects that may differ; `None` if any may.
    differing: Option<ReadMap>,
}

impl<I: ObjectIo> Comparison<I> {
    /// Opens an image, or one of its snapshots, to compare it with an older snapshot.
    ///
    /// # Errors
    /// As for [`Image::open`]; [`ImageError::NoSnap`], or [`ImageError::SnapNotOlder`].
    pub async fn open(io: &I, name: &str, from: Option<&str>, at: Option<&str>) -> Result<Self, ImageError> {
        let id = id_of(io, name).await?;
        let header = header_of(io, name, &id).await?;
        if header.is_unfinished {
            return Err(unfinished(io, name));
        }
        let find = async |snap: Option<&str>| match snap {
            Some(snap) => snapshots::find(io, name, &id, snap).await.map(Some),
            None => Ok(None),
        };
        let (from, at) = (find(from).await?, find(at).await?);
        if let (Some(from), Some(at)) = (&from, &at)
            && from.id >= at.id
        {
            let (image, from, at) = (full_name(io, name), from.name.clone(), at.name.clone());
            return Err(ImageError::SnapNotOlder { image, from, at });
        }
        let open = async |snap: &Snapshot| {
            Image::at_snapshot(io, name, id.clone(), header.clone(), snap.clone()).await.map(Image::verifying)
        };
        let from = match from {
            Some(snap) => Some((snap.clone(), open(&snap).await?)),
            None => None,
        };
        let to = match &at {
            Some(snap) => open(snap).await?,
            None => Image::open_current(io, name, id.clone(), header.clone()).await?,
        };
        let differing = to.inner.read_once(differing(&to.inner, from.as_ref(), at.as_ref(), &header)).await?;
        Ok(Comparison { from, at, to, differing })
    }

    /// Size of the image in bytes, in the newer version.
    pub fn size(&self) -> u64 {
        self.to.size()
    }

    /// Returns the ranges that differ, in order. Of a larger older version, what is behind the end of the newer one
    /// is left out.
    pub fn changes(&self) -> impl Stream<Item = Result<Change, ImageError>> + '_ {
        self.changes_from(0)
    }

    /// Returns whether both versions have the same size and bytes. What was written again may be the same.
    ///
    /// # Errors
    /// If an operation fails.
    pub async fn is_same(&self) -> Result<bool, ImageError> {
        let Some((_, from)) = self.from.as_ref().filter(|(_, from)| from.size() == self.size()) else {
            return Ok(false);
        };
        let mut parts = std::pin::pin!(self.parts(0));
        while let Some(Change { offset, len, .. }) = parts.try_next().await? {
            if Piece::concat(from.read(offset, len).await?) != Piece::concat(self.to.read(offset, len).await?)
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// As [`Comparison::changes`], in parts of which each can be read at once. Leaves objects out that end before an
    /// offset.
    pub(super) fn parts(&self, offset: u64) -> impl Stream<Item = Result<Change, ImageError>> + '_ {
        let parts = self.changes_from(offset).map_ok(|change| {
            let step = if change.has_data { CHUNK_LEN as u64 } else { change.len };
            let starts = (0..change.len).step_by(step as usize);
            stream::iter(starts.map(move |at| {
                Ok::<_, ImageError>(Change {
                    offset: change.offset + at,
                    len: step.min(change.len - at),
                    ..change
                })
            }))
        });
        parts.try_flatten()
    }

    fn changes_from(&self, offset: u64) -> impl Stream<Item = Result<Change, ImageError>> + '_ {
        let to = &*self.to.inner;
        let from = self.from.as_ref().map(|(_, from)| &*from.inner);
        let (mut next, end) = (offset / to.layout.object_len(), to.layout.object_count(self.size()));
        let objects = std::iter::from_fn(move || {
            let object = to.next_to_compare(next.min(end)..end, from, self.differing.as_ref());
            next = object + 1;
            (object < end).then_some(object)
        });
        let changes =
            move |object| to.with_one_parent(move || to.changes(object, from, self.differing.as_ref()));
        // Objects that were deleted meanwhile look like objects without changes.
        let verified: Nested<'_, Vec<Change>> = Box::pin(async move {
            if let Some(from) = from {
                from.verify().await?;
            }
            to.verify().await.map(|()| Vec::new())
        });
        stream::iter(objects.map(changes))
            .buffered(OBJECTS_AT_A_TIME)
            .chain(stream::once(verified))
            .map_ok(|changes| stream::iter(changes.into_iter().map(Ok)))
            .try_flatten()
    }
}

/// Comparison of two versions in which an object does not exist.
fn no_object() -> ObjectDiff {
    let (data, zeros, until) = (List::default(), List::default(), SnapId::HEAD);
    ObjectDiff { existed: false, exists: false, data, zeros, until }
}

/// Returns which objects may differ between two versions of an image. `None` if any may.
async fn differing<I: ObjectIo>(
    image: &Inner<I>,
    from: Option<&(Snapshot, Image<I>)>,
    at: Option<&Snapshot>,
    header: &Header,
) -> Result<Option<ObjectMap>, ImageError> {
    let at = at.map(|snap| snap.id);
    let Some(mut newest) = image.map_of(at).await? else { return Ok(None) };
    // The list of snapshots must be that of the map. If one came since, the map lacks its changes; if one went, they
    // may have passed on later.
    let snaps = &header.links.snaps;
    let is_listed = match at {
        Some(at) => at.0 <= snaps.seq,
        None => {
            let is_same = |now: Header| now.links.snaps == *snaps && now.links.is_shared == image.is_shared();
            from.is_some() && is_same(header_of(&image.io, &image.name, &image.id).await?)
        }
    };
    // RBD clients leave no mark where they delete an object.
    if let Some((from, _)) = from.filter(|_| image.is_shared() || !is_listed) {
        let Some(older) = image.map_of(Some(from.id)).await? else { return Ok(None) };
        newest.mark_differences(&older);
    }
    let Some((from, _)) = from.filter(|_| is_listed) else {
        object_map::any_changed(&mut newest);
        return Ok(Some(newest));
    };
    let is_between = |snap: &SnapId| *snap > from.id && at.is_none_or(|at| *snap < at);
    let snaps: Vec<SnapId> = snaps.ids.iter().copied().filter(is_between).collect();
    let changed = image.changed_in(snaps.into_iter(), newest.objects()).await?;
    Ok(changed.map(|mut changed| {
        changed.join(&newest);
        changed
    }))
}

/// Space that one version of an image takes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Usage {
    /// Name of the snapshot; `None` for the current content.
    pub snap: Option<String>,
    /// Size of the image, bytes.
    pub size: u64,
    /// Data that this version does not share with the one before it, bytes. Copies of it do not count.
    pub used: u64,
}

/// Returns the space that the snapshots of an image take, the oldest first, and then the image itself. Calls `told`
/// with the number of objects examined so far and their total.
///
/// # Errors
/// As for [`Image::open`], or if a snapshot is removed meanwhile.
pub async fn usage<I: ObjectIo>(
    io: &I,
    name: &str,
    told: impl Fn(u64, u64),
) -> Result<Vec<Usage>, ImageError> {
    let image = Image::open_as(io, name, OpenMode::ReadOnly, Purpose::Removal).await?;
    let inner = &*image.inner;
    let snaps = snapshots::all(io, name, &inner.id).await?;
    let ids: Vec<SnapId> = snaps.iter().map(|snap| snap.id).collect();
    let mut all: Vec<Usage> = snaps
        .into_iter()
        .map(|snap| Usage { snap: Some(snap.name), size: snap.size, used: 0 })
        .chain([Usage { snap: None, size: image.size(), used: 0 }])
        .collect();
    let size_max = all.iter().map(|usage| usage.size).max().unwrap_or(0);
    let objects = inner.layout.object_count(size_max);
    let mut existing = inner.map_of(None).await?;
    if inner.is_shared() {
        existing =
            existing.zip(inner.changed_in(ids.iter().copied(), objects).await?).map(|(mut all, older)| {
                all.join(&older);
                all
            });
    }
    let may_exist = |object: &u64| existing.as_ref().is_none_or(|map| map.get(*object) != NONE);
    let used = stream::iter((0..objects).filter(may_exist).map(|object| inner.usage_of(object, &ids)));
    let objects = (0..objects).filter(may_exist).count() as u64;
    let mut used = used.buffer_unordered(OBJECTS_AT_A_TIME);
    let mut done = 0;
    while let Some(used) = used.try_next().await? {
        used.into_iter().for_each(|(at, bytes)| all[at].used += bytes);
        done += 1;
        told(done, objects);
    }
    Ok(all)
}

impl<I: ObjectIo> Inner<I> {
    /// Compares a version of an object with what it was at an older snapshot, or with nothing.
    async fn diff_object(
        &self,
        object: u64,
        at: At,
        since: Option<SnapId>,
    ) -> Result<ObjectDiff, ImageError> {
        let object = data_object(&self.object_prefix, object);
        let diff = OpKind::Diff { since: since.unwrap_or(SnapId(0)) };
        let answer = self.read_object_at(&object, at, diff).await?;
        match answer.and_then(|answer| answer.results.into_iter().next()).map(|result| result.output) {
            Some(OpOutput::Diff(diff)) => Ok(*diff),
            _ => Err(OpError::BadAnswer { object }.into()),
        }
    }

    /// First object in a range for which [`Inner::changes`] may find any; or the end of the range. An image has up to
    /// 16 million, and most have none.
    fn next_to_compare(
        &self,
        objects: Range<u64>,
        from: Option<&Inner<I>>,
        differing: Option<&ReadMap>,
    ) -> u64 {
        let overlap = |image: &Inner<I>| image.parent.read().as_ref().map_or(0, |parent| parent.overlap);
        let (now, before) = (overlap(self), from.map_or(0, overlap));
        let changed = |objects| self.next_changed_in(differing, objects);
        // Between the two overlaps, one version shows the parent and the other one does not.
        let first = objects.start.max(now.min(before) / self.layout.object_len());
        if now != before && first < self.layout.object_count(now.max(before)) {
            changed(objects.start..first.min(objects.end))
        } else {
            changed(objects)
        }
    }

    /// Ranges of an object that differ from an older version of the image.
    async fn changes(
        &self,
        object: u64,
        from: Option<&Inner<I>>,
        differing: Option<&ReadMap>,
    ) -> Result<Vec<Change>, ImageError> {
        let state = self.state_in(differing, object);
        let covered = |image: &Inner<I>| image.parent_of(object).map_or(0, |(_, covered)| covered);
        if state != EXISTS && from.is_some_and(|from| covered(from) == covered(self)) {
            return Ok(Vec::new());
        }
        // Before the diff: a gap that is filled meanwhile must be in one of the two.
        let gaps_now = if state == NONE { Vec::new() } else { self.gap_ranges(object).await? };
        let gaps_before = match from {
            Some(from) if state != NONE => from.gap_ranges(object).await?,
            _ => Vec::new(),
        };
        let diff = match state {
            NONE => no_object(),
            _ => self.diff_object(object, self.version(), from.and_then(|from| from.snap)).await?,
        };
        // Where each version shows the parent. It may not be the same part of it: an image may become smaller, and a
        // rollback undoes that.
        let shown = |image: &Inner<I>, exists: bool, gaps: &[(u64, u64)]| {
            let covered = [(0, covered(image))];
            intersect(&covered, if exists { gaps } else { &covered })
        };
        let now = shown(self, diff.exists, &gaps_now);
        let before = from.map_or_else(Vec::new, |from| shown(from, diff.existed, &gaps_before));
        let data = union(&diff.data, &self.parent_data(object, &subtract(&now, &before)).await?);
        let hidden = match from {
            Some(from) => from.parent_data(object, &subtract(&before, &now)).await?,
            None => Vec::new(),
        };
        // A gap that both have shows the same, whatever has happened to its object.
        let emptied = subtract(&diff.zeros, &intersect(&now, &before));
        let zeros = subtract(&union(&emptied, &hidden), &data);
        let (start, size) =
            (object * self.layout.object_len(), self.size.load(std::sync::atomic::Ordering::Acquire));
        let change = |has_data| {
            move |(offset, len): (u64, u64)| {
                let offset = start + offset;
                Change { offset, len: len.min(size.saturating_sub(offset)), has_data }
            }
        };
        let mut changes: Vec<Change> =
            data.into_iter().map(change(true)).chain(zeros.into_iter().map(change(false))).collect();
        changes.retain(|change| change.len > 0);
        changes.sort_unstable_by_key(|change| change.offset);
        Ok(changes)
    }

    /// The gaps of an object as ranges.
    pub(super) async fn gap_ranges(&self, object: u64) -> Result<Vec<(u64, u64)>, ImageError> {
        let gaps = if self.has_gaps() { self.gaps_of(object).await? } else { None };
        Ok(gaps.unwrap_or_default().ranges())
    }

    /// Those of some ranges of an object in which the parent has data.
    pub(super) fn parent_data<'a>(
        &'a self,
        object: u64,
        ranges: &'a [(u64, u64)],
    ) -> Nested<'a, Vec<(u64, u64)>> {
        Box::pin(async move {
            let Some((parent, covered)) = self.parent_of(object).filter(|_| !ranges.is_empty()) else {
                return Ok(Vec::new());
            };
            let (parent, start) = (&*parent.image.inner, object * self.layout.object_len());
            let mut found = Vec::new();
            // The objects of the parent may have another size.
            for extent in parent.layout.extents(start, covered) {
                let gaps = parent.gap_ranges(extent.object).await?;
                let diff = parent.diff_object(extent.object, parent.version(), None).await?;
                let shown = if diff.exists { gaps } else { vec![(extent.offset, extent.len)] };
                for (offset, len) in union(&diff.data, &parent.parent_data(extent.object, &shown).await?) {
                    let (from, to) =
                        (offset.max(extent.offset), (offset + len).min(extent.offset + extent.len));
                    if from < to {
                        found.push((extent.at + from - extent.offset, to - from));
                    }
                }
            }
            Ok(intersect(&found, ranges))
        })
    }

    /// Space that each version of an object takes, bytes, with the index of its oldest snapshot in `snaps`. The
    /// index of the current version is the length of `snaps`.
    async fn usage_of(&self, object: u64, snaps: &[SnapId]) -> Result<Vec<(usize, u64)>, ImageError> {
        let (mut used, mut at, mut since) = (Vec::new(), 0, None);
        loop {
            let snap = snaps.get(at).copied();
            let diff = self.diff_object(object, snap.map_or(At::Head, At::Snap), since).await?;
            used.push((at, diff.data.iter().map(|(_, len)| len).sum()));
            if snap.is_none() || diff.until == SnapId::HEAD {
                return Ok(used);
            }
            since = snap;
            at = snaps.partition_point(|snap| *snap <= diff.until).max(at + 1);
        }
    }
}
