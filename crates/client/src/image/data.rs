//! The data of an image, in its objects and in those of its parent.

use super::clones::ParentLink;
use super::gaps::get_gaps;
use super::layout::Extent;
use super::names::{FEATURE_DEEP_FLATTEN, data_object};
use super::object_map::{Mark, ReadMap};
use super::{ImageError, Inner, OBJECTS_AT_A_TIME, Piece, shape_of, snapshots};
use crate::io::{At, ObjectIo, OpAnswer, OpError};
use bytes::Bytes;
use cairn_wire::op::{Op, OpFlags, OpKind, OpOutput};
use cairn_wire::rbd::object_map::NONE;
use cairn_wire::{ErrorCode, Payload};
use futures_util::future::join;
use futures_util::stream::{self, Stream, StreamExt, TryStreamExt};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A change of a part of an object.
#[derive(Clone, Debug)]
pub enum Edit {
    /// Replaces it by as many bytes.
    Write(Bytes, OpFlags),
    /// Sets it to zeros and frees its space.
    Discard,
}

/// The first step of a read.
pub enum Look {
    /// The object is known to have nothing there.
    Parent,
    /// It may have gaps there.
    Gaps,
    /// It was asked for the data.
    Own(Result<OpAnswer, OpError>),
}

/// A future that may read the parent of an image, which may have a parent itself.
pub type Nested<'a, T> = Pin<Box<dyn Future<Output = Result<T, ImageError>> + Send + 'a>>;

/// Waits for all changes, even after an error: none may be in progress when the write ends.
pub async fn all_ended(changes: impl Stream<Item = Result<(), ImageError>>) -> Result<(), ImageError> {
    changes.fold(Ok(()), |outcome, changed| std::future::ready(outcome.and(changed))).await
}

impl<I: ObjectIo> Inner<I> {
    /// Version of the objects that is read.
    pub fn version(&self) -> At {
        self.snap.map_or(At::Head, At::Snap)
    }

    /// Reads an object; `None` if it does not exist.
    pub async fn read_object_at(
        &self,
        object: &str,
        at: At,
        op: OpKind,
    ) -> Result<Option<OpAnswer>, ImageError> {
        self.read_object_with(object, at, vec![op.into()], OpFlags::default()).await
    }

    pub async fn read_object_with(
        &self,
        object: &str,
        at: At,
        ops: Vec<Op>,
        flags: OpFlags,
    ) -> Result<Option<OpAnswer>, ImageError> {
        self.found(self.data.operate_at(object, at, ops, Payload::none(), flags).await)
    }

    #[inline]
    fn found(&self, answer: Result<OpAnswer, OpError>) -> Result<Option<OpAnswer>, ImageError> {
        match answer {
            Ok(answer) => Ok(Some(answer)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) if error.code() == Some(ErrorCode::NODATA) => {
                Err(ImageError::SnapRemoved { image: self.full_name() })
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Parent that shows through where an object does not exist, and how many bytes of the object it covers.
    pub fn parent_of(&self, object: u64) -> Option<(Arc<ParentLink<I>>, u64)> {
        let parent = self.parent.read();
        let covered = parent.as_ref()?.overlap.saturating_sub(object * self.layout.object_len());
        let covered = covered.min(self.layout.object_len());
        (covered > 0).then(|| parent.clone()).flatten().map(|parent| (parent, covered))
    }

    /// Returns whether a request that failed can be repeated. The image may have been flattened, so that the
    /// parent's snapshot or pool could be removed. Clients that only read are not told.
    async fn has_left_parent(&self, error: &ImageError) -> Result<bool, ImageError> {
        let removed_pool = match error {
            ImageError::SnapRemoved { .. } => None,
            ImageError::Orphan { pool, .. } => Some(*pool),
            ImageError::Op(OpError::NoPool { pool })
                if ![self.io.pool_id(), self.data.pool_id()].contains(pool) =>
            {
                Some(*pool)
            }
            _ => return Ok(false),
        };
        let overlap = match self.snap {
            None => shape_of(&self.io, &self.name, &self.id).await?.parent.and_then(|parent| parent.overlap),
            Some(snap) if self.has_feature(FEATURE_DEEP_FLATTEN) => {
                match snapshots::by_id(&self.io, &self.name, &self.id, snap).await {
                    // It is this snapshot that is gone, so the clone that reads it has to look.
                    Err(ImageError::NoSnap { .. }) => return Ok(false),
                    Err(ImageError::Op(error)) if error.is_not_found() => return Ok(false),
                    snap => snap?.parent_overlap,
                }
            }
            // It keeps its parent.
            Some(_) => Some(0),
        };
        if overlap.is_none() {
            self.set_parent(None);
            return Ok(true);
        }
        removed_pool.map_or(Ok(false), |pool| Err(ImageError::Orphan { image: self.full_name(), pool }))
    }

    /// Makes sure that the parent is up to date, after an object was not found. The owner of the lock may have
    /// flattened or shrunk the image, and then removed the object. Readers get no notification, and writers can miss it.
    async fn check_parent(&self, object: u64, version: Option<u64>) -> Result<(), ImageError> {
        if self.verifies() {
            self.verify_object(object, version).await
        } else if self.snap.is_some() || self.lock.is_held() {
            Ok(())
        } else {
            // Boxed, so that the future of each read stays small.
            Box::pin(self.refresh()).await
        }
    }

    /// Reads something, and again if the parent has changed meanwhile. An object that was not found may have been
    /// copied from the parent since.
    pub async fn with_one_parent<T, F>(&self, read: impl Fn() -> F) -> Result<T, ImageError>
    where
        F: Future<Output = Result<T, ImageError>>,
    {
        loop {
            let before = self.parent_changes.load(Ordering::Acquire);
            if let Some(read) = self.if_same_parent(before, read().await).await {
                return read;
            }
        }
    }

    /// The result of a read, unless the parent has changed since it had changed so often.
    async fn if_same_parent<T>(
        &self,
        changes: u64,
        read: Result<T, ImageError>,
    ) -> Option<Result<T, ImageError>> {
        if let Err(error) = &read
            && let Err(error) = self.has_left_parent(error).await
        {
            return Some(Err(error));
        }
        (self.parent_changes.load(Ordering::Acquire) == changes).then_some(read)
    }

    /// Reads a range of any number of objects.
    pub async fn read_extents(
        &self,
        offset: u64,
        len: u64,
        flags: OpFlags,
    ) -> Result<Vec<Piece>, ImageError> {
        let reads = self.layout.extents(offset, len).map(|extent| self.read_extent(extent, flags));
        stream::iter(reads).buffered(OBJECTS_AT_A_TIME).try_concat().await
    }

    fn read_extent(
        &self,
        extent: Extent,
        flags: OpFlags,
    ) -> impl Future<Output = Result<Vec<Piece>, ImageError>> {
        self.with_one_parent(move || async move {
            let look = match self.look_without_request(extent) {
                Some(look) => look,
                None => Look::Own(self.read_own(extent, flags).await),
            };
            self.read_after(extent, look, flags).await
        })
    }

    /// Ends a read that began when the parent had changed so often.
    pub async fn finish_read(
        &self,
        extent: Extent,
        look: Look,
        parent_changes: u64,
        flags: OpFlags,
    ) -> Result<Vec<Piece>, ImageError> {
        match self.if_same_parent(parent_changes, self.read_after(extent, look, flags).await).await {
            Some(read) => read,
            None => Box::pin(self.read_extent(extent, flags)).await,
        }
    }

    #[inline(always)]
    pub fn look_without_request(&self, extent: Extent) -> Option<Look> {
        if self.is_absent(extent.object) {
            return Some(Look::Parent);
        }
        if self.has_gaps() { self.look_at_gaps(extent) } else { None }
    }

    fn look_at_gaps(&self, extent: Extent) -> Option<Look> {
        self.parent_of(extent.object)?;
        match self.certain_gaps(extent.object) {
            Some(gaps) if !(self.gaps.all() - gaps).touches(extent.bytes()) => Some(Look::Parent),
            Some(gaps) if !gaps.touches(extent.bytes()) => None,
            _ => Some(Look::Gaps),
        }
    }

    #[inline(always)]
    pub fn read_own(
        &self,
        extent: Extent,
        flags: OpFlags,
    ) -> impl Future<Output = Result<OpAnswer, OpError>> {
        let ops = vec![OpKind::Read { offset: extent.offset, len: extent.len }.into()];
        self.data.operate_on_data(
            (&self.data_objects, extent.object),
            self.version(),
            ops,
            Payload::none(),
            flags,
        )
    }

    async fn read_after(&self, extent: Extent, look: Look, flags: OpFlags) -> Result<Vec<Piece>, ImageError> {
        let has_gaps = match look {
            Look::Parent => false,
            Look::Gaps => true,
            Look::Own(answer) => match self.found(answer) {
                Ok(Some(answer)) => {
                    self.verify_object(extent.object, Some(answer.user_version)).await?;
                    return self.pieces_of(extent, answer);
                }
                Ok(None) => false,
                Err(error) if error.is_gap() => true,
                Err(error) => return Err(error),
            },
        };
        // Boxed, so that the future of each read stays small.
        if has_gaps && let Some(pieces) = Box::pin(self.read_around_gaps(extent, flags)).await? {
            return Ok(pieces);
        }
        self.read_parent(extent, None, flags).await
    }

    /// The data of an answer whose last operation has read an extent.
    #[inline(always)]
    pub fn pieces_of(&self, extent: Extent, answer: OpAnswer) -> Result<Vec<Piece>, ImageError> {
        let said = match answer.results.last().map(|result| &result.output) {
            Some(OpOutput::Data { len }) => *len,
            _ => 0,
        };
        match answer.data.segments() {
            [only] if said == extent.len && said == only.data().len() as u64 => Ok(answer
                .data
                .into_segment()
                .map_or_else(Vec::new, |only| vec![Piece::Data(only.into_data())])),
            _ => self.pieces_of_parts(extent, said, &answer.data),
        }
    }

    fn pieces_of_parts(&self, extent: Extent, said: u64, data: &Payload) -> Result<Vec<Piece>, ImageError> {
        if said != data.len() as u64 || said > extent.len {
            return Err(OpError::BadAnswer { object: data_object(&self.object_prefix, extent.object) }.into());
        }
        let pieces = data.segments().iter().map(|segment| Piece::Data(segment.data().clone()));
        Ok(pieces.chain((said < extent.len).then(|| Piece::Zero(extent.len - said))).collect())
    }

    /// What an extent shows where its object has nothing. That was found in this `version`, or it does not exist.
    pub async fn read_parent(
        &self,
        extent: Extent,
        version: Option<u64>,
        flags: OpFlags,
    ) -> Result<Vec<Piece>, ImageError> {
        let shown = self.parent_of(extent.object).filter(|(_, covered)| extent.offset < *covered);
        let Some((parent, covered)) = shown else {
            self.verify_object(extent.object, version).await?;
            return Ok(vec![Piece::Zero(extent.len)]);
        };
        let len = extent.len.min(covered - extent.offset);
        let read = parent.read(extent.object * self.layout.object_len() + extent.offset, len, flags);
        let (read, checked) = join(read, self.check_parent(extent.object, version)).await;
        let mut pieces = checked.and(read)?;
        pieces.extend((len < extent.len).then(|| Piece::Zero(extent.len - len)));
        Ok(pieces)
    }

    /// Parts of an extent as pairs of length and whether there may be data.
    pub async fn allocated(
        &self,
        extent: Extent,
        known: Option<&ReadMap>,
    ) -> Result<Vec<(u64, bool)>, ImageError> {
        self.with_one_parent(|| self.allocated_once(extent, known)).await
    }

    async fn allocated_once(
        &self,
        extent: Extent,
        known: Option<&ReadMap>,
    ) -> Result<Vec<(u64, bool)>, ImageError> {
        let object = data_object(&self.object_prefix, extent.object);
        let found = match self.state_in(known, extent.object) {
            NONE => None,
            _ => self.read_object_at(&object, self.version(), OpKind::Stat).await?,
        };
        match found {
            Some(_) => Ok(vec![(extent.len, true)]),
            None => match self.parent_of(extent.object) {
                Some((parent, covered)) if extent.offset < covered => {
                    let len = extent.len.min(covered - extent.offset);
                    let start = extent.object * self.layout.object_len() + extent.offset;
                    let mut parts = parent.allocated(start, len).await?;
                    parts.extend((len < extent.len).then_some((extent.len - len, false)));
                    Ok(parts)
                }
                _ => Ok(vec![(extent.len, false)]),
            },
        }
    }

    /// Changes a range. `edit` returns the change of each of its parts.
    pub async fn edit_range(
        &self,
        offset: u64,
        len: u64,
        is_discard: bool,
        edit: impl Fn(Extent) -> Edit,
    ) -> Result<(), ImageError> {
        // The image may have become smaller while this waited for the lock. The map may lack objects behind its end.
        self.check_range(offset, len)?;
        let mut extents = self.layout.extents(offset, len);
        let (Some(first), second) = (extents.next(), extents.next()) else { return Ok(()) };
        let objects = first.object..self.layout.object_count(offset + len);
        if self.has_gaps() && self.parent_of(first.object).is_some() {
            [first].into_iter().chain(second).for_each(|extent| self.expect_edit(extent));
        }
        // An object that hides the parent's data is created to remove it.
        let is_removal = is_discard && self.parent.read().is_none();
        let write = self.begin_write(Mark { objects, is_removal }).await?;
        // From now on, a change of the size waits for this write.
        if let Err(error) = self.check_range(offset, len) {
            write.end();
            return Err(error);
        }
        let change = |extent: Extent| self.edit(extent, edit(extent), write.at.clone());
        let outcome = match second {
            None => change(first).await,
            Some(second) => {
                let all = [first, second].into_iter().chain(extents);
                all_ended(stream::iter(all.map(change)).buffer_unordered(OBJECTS_AT_A_TIME)).await
            }
        };
        write.end();
        self.writes.may_end().await;
        outcome
    }

    async fn edit(&self, extent: Extent, edit: Edit, at: At) -> Result<(), ImageError> {
        if let Some((parent, covered)) = self.parent_of(extent.object) {
            let edited = if self.has_gaps() {
                // Boxed, so that the future of each write stays small.
                Box::pin(self.edit_around_gaps(extent, &edit, at.clone())).await
            } else {
                self.edit_clone(extent, &edit, at.clone(), &parent, covered).await
            };
            match edited {
                Err(error) if self.has_left_parent(&error).await? => {}
                edited => return edited,
            }
        }
        if matches!(edit, Edit::Discard) && !self.marks.may_exist(extent.object) {
            return Ok(());
        }
        let flags = if let Edit::Write(_, flags) = edit { flags } else { OpFlags::default() };
        let (op, data) = match edit {
            Edit::Discard if extent.len == self.layout.object_len() => (OpKind::Delete, Payload::none()),
            _ => self.operation(extent, &edit),
        };
        match self.change(extent.object, at.clone(), vec![op.into()], (data, flags)).await {
            // A gap where the parent has no data outlasts a flatten.
            Err(error) if error.is_gap() => Box::pin(self.edit_around_gaps(extent, &edit, at)).await,
            changed => changed,
        }
    }

    /// Operation that carries out an edit of an existing object.
    pub fn operation(&self, extent: Extent, edit: &Edit) -> (OpKind, Payload) {
        let Extent { offset, len, .. } = extent;
        match edit {
            Edit::Write(data, _) => (OpKind::Write { offset, len }, Payload::of(offset, data.clone())),
            Edit::Discard if offset + len == self.layout.object_len() => {
                (OpKind::Truncate { size: offset }, Payload::none())
            }
            Edit::Discard => (OpKind::Zero { offset, len }, Payload::none()),
        }
    }

    /// Changes one object. Removing data from an object that does not exist succeeds.
    pub async fn change(
        &self,
        object: u64,
        at: At,
        ops: Vec<Op>,
        (data, flags): (Payload, OpFlags),
    ) -> Result<(), ImageError> {
        let takes_away = matches!(
            ops.last().map(|op| &op.kind),
            Some(OpKind::Delete | OpKind::Truncate { .. } | OpKind::Zero { .. } | OpKind::Rollback { .. })
        );
        let flags = if takes_away { OpFlags::FULL_TRY } else { flags };
        match self.data.operate_on_data((&self.data_objects, object), at, ops, data, flags).await {
            Ok(_) => Ok(()),
            Err(error) if takes_away && error.is_not_found() => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Removes the data in `[from, to)` when an image shrinks to `from` bytes. Calls `told` with the number
    /// of objects removed so far and their total.
    pub async fn trim(&self, from: u64, to: u64, told: impl Fn(u64, u64)) -> Result<(), ImageError> {
        let object_len = self.layout.object_len();
        let objects = from / object_len..self.layout.object_count(to);
        let write = self.begin_write(Mark { objects, is_removal: true }).await?;
        let trimmed = async {
            let within = from % object_len;
            if within != 0 {
                let ops = self
                    .has_gaps()
                    .then(get_gaps)
                    .into_iter()
                    .chain([OpKind::Truncate { size: within }.into()]);
                self.change(from / object_len, write.at.clone(), ops.collect(), Default::default()).await?;
            }
            let objects = from.div_ceil(object_len)..self.layout.object_count(to);
            let existing = || objects.clone().filter(|object| self.marks.may_exist(*object));
            let total = existing().count() as u64;
            self.change_all(existing(), total, OpKind::Delete, write.at.clone(), told).await
        };
        let trimmed = trimmed.await;
        write.end();
        trimmed
    }

    /// Executes the same operation on `total` objects. After an error, begins no others, but waits for those in
    /// progress.
    pub async fn change_all(
        &self,
        objects: impl Iterator<Item = u64>,
        total: u64,
        op: OpKind,
        at: At,
        told: impl Fn(u64, u64),
    ) -> Result<(), ImageError> {
        let change = |object| self.change(object, at.clone(), vec![op.clone().into()], Default::default());
        let has_failed = AtomicBool::new(false);
        let objects = objects.take_while(|_| !has_failed.load(Ordering::Relaxed));
        let mut done = 0;
        let changes = stream::iter(objects.map(change)).buffer_unordered(OBJECTS_AT_A_TIME);
        let changes = changes.inspect(|changed| match changed {
            Ok(()) => {
                done += 1;
                told(done, total);
            }
            Err(_) => has_failed.store(true, Ordering::Relaxed),
        });
        all_ended(changes).await
    }
}

impl<I: ObjectIo> ParentLink<I> {
    fn read(&self, offset: u64, len: u64, flags: OpFlags) -> Nested<'_, Vec<Piece>> {
        Box::pin(async move {
            if let Some(source) =
                std::iter::successors(self.passes(offset, len), |link| link.passes(offset, len)).last()
            {
                match source.image.read_with(offset, len, flags).await {
                    // An ancestor in between may have been flattened. It has to find that out itself.
                    Err(
                        ImageError::SnapRemoved { .. }
                        | ImageError::Orphan { .. }
                        | ImageError::Op(OpError::NoPool { .. }),
                    ) => {}
                    read => return read,
                }
            }
            self.image.read_with(offset, len, flags).await
        })
    }

    /// The next ancestor, if this one is known to show it in all of a range.
    fn passes(&self, offset: u64, len: u64) -> Option<Arc<ParentLink<I>>> {
        let (inner, end) = (&*self.image.inner, offset + len);
        let next = inner.parent.read().clone().filter(|next| end <= next.overlap)?;
        let mut objects = offset >> inner.layout.order..inner.layout.object_count(end);
        (objects.all(|object| inner.is_absent(object)) && inner.usable().is_ok()).then_some(next)
    }

    fn allocated(&self, offset: u64, len: u64) -> Nested<'_, Vec<(u64, bool)>> {
        Box::pin(self.image.allocated(offset, len, usize::MAX))
    }
}
