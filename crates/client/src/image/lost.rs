//! Parts of images that no copy has any more. Reading them is an error, until they are written again.

use super::call::{call, output, well_formed};
use super::clones::{ImageRef, ref_of};
use super::data::Nested;
use super::gaps::get_gaps;
use super::layout::Layout;
use super::names::{HEADER_PREFIX, ORDER_DEFAULT, data_object};
use super::{Image, ImageError, Piece, header_of, snapshots};
use crate::io::{At, ObjectIo};
use cairn_types::{ObjectId, PoolId, SnapId, intersect, subtract, union};
use cairn_wire::ceph::Reader;
use cairn_wire::op::{Op, OpFlags, OpKind, OpOutput};
use cairn_wire::{ErrorCode, Payload};
use std::collections::BTreeMap;

/// Size of the parts in which data is lost, bytes: that of a block of the store.
const BLOCK_LEN: u64 = 4096;
/// Start of the names of all data objects.
const DATA_PREFIX: &str = "rbd_data.";

/// A lost part of an image.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LostPart {
    pub image: ImageRef,
    /// Snapshot whose data is lost; `None` for the current content.
    pub snap: Option<SnapId>,
    /// Offset in the image, bytes.
    pub offset: u64,
    /// Length in bytes.
    pub len: u64,
}

/// Returns the lost parts of an object that belongs to an image; none for other objects.
///
/// # Errors
/// If the object or the header of its image cannot be read.
pub async fn lost_parts(io: &impl ObjectIo, object: &ObjectId) -> Result<Vec<LostPart>, ImageError> {
    let Some((id, index)) = image_and_index(object) else { return Ok(Vec::new()) };
    let io = &io.in_namespace(&object.namespace)?;
    let (home, id) = home_of(io, id)?;
    let image = ref_of(&home, id).await?;
    let header = header_of(&home, &image.image, id).await?;
    let layout = Layout { order: header.order };
    let snap = Some(object.snap).filter(|snap| *snap != SnapId::HEAD);
    let at = snap.map_or(At::Head, At::Snap);
    // Halves of what cannot be read are read again, down to single blocks.
    let (mut left, mut lost) = (vec![(0, layout.object_len())], Vec::<(u64, u64)>::new());
    while let Some((offset, len)) = left.pop() {
        if can_read(io, &object.name, at.clone(), offset, len).await? {
            continue;
        }
        if len > BLOCK_LEN {
            left.extend([(offset + len / 2, len / 2), (offset, len / 2)]);
            continue;
        }
        match lost.last_mut() {
            Some((from, before)) if *from + *before == offset => *before += len,
            _ => lost.push((offset, len)),
        }
    }
    let start = index * layout.object_len();
    let part = |(offset, len)| LostPart { image: image.clone(), snap, offset: start + offset, len };
    Ok(lost.into_iter().map(part).collect())
}

/// Returns the names of the snapshots that read this version of a data object, oldest first. A version serves all
/// snapshots between two writes, so [`LostPart::snap`] is only the newest of them, and may have been removed.
///
/// # Errors
/// As for [`lost_parts`].
pub async fn lost_snapshots(io: &impl ObjectIo, object: &ObjectId) -> Result<Vec<String>, ImageError> {
    let Some((id, _)) = image_and_index(object) else { return Ok(Vec::new()) };
    let io = &io.in_namespace(&object.namespace)?;
    let (home, id) = home_of(io, id)?;
    let mut snaps = snapshots::all(&home, id, id).await?;
    snaps.retain(|snap| snap.id <= object.snap);
    let mut names = Vec::new();
    while let Some(snap) = snaps.pop() {
        let (at, diff) = (At::Snap(snap.id), vec![OpKind::Diff { since: SnapId(0) }.into()]);
        let answer = match io.operate_at(&object.name, at, diff, Payload::none(), OpFlags::default()).await {
            // It was removed meanwhile.
            Err(error) if error.code() == Some(ErrorCode::NODATA) => continue,
            answer => answer?,
        };
        match answer.results.first().map(|result| &result.output) {
            Some(OpOutput::Diff(diff)) if diff.exists && diff.until == object.snap => names.push(snap.name),
            _ => break,
        }
    }
    names.reverse();
    Ok(names)
}

/// Whether an object is the header of an image.
pub fn is_header(object: &ObjectId) -> bool {
    object.name.starts_with(HEADER_PREFIX)
}

/// Whether an object is the header of an image, or has its data.
pub fn is_part_of_image(object: &ObjectId) -> bool {
    is_header(object) || image_and_index(object).is_some()
}

/// The sizes of the data objects of images. Each header is read once.
#[derive(Debug, Default)]
pub struct ObjectLens(BTreeMap<(String, String), Option<u64>>);

impl ObjectLens {
    /// Bytes of an image that an object stands for, which are 0 unless it is a data object. `None` if the header cannot
    /// be read now.
    pub async fn of(&mut self, io: &impl ObjectIo, object: &ObjectId) -> Option<u64> {
        let Some((id, _)) = image_and_index(object) else { return Some(0) };
        let key = (object.namespace.clone(), id.to_owned());
        if let Some(known) = self.0.get(&key) {
            return *known;
        }
        let order = async {
            let (home, id) = home_of(&io.in_namespace(&object.namespace)?, id)?;
            Ok::<_, ImageError>(header_of(&home, id, id).await?.order)
        };
        let order = match order.await {
            Ok(order) => Some(order),
            Err(ImageError::Op(error)) if !error.is_not_found() => None,
            // No client reads an image without a valid header.
            Err(_) => Some(ORDER_DEFAULT),
        };
        *self.0.entry(key).or_insert(order.map(|order| Layout { order }.object_len()))
    }
}

/// Id of the image to which a data object belongs, and its index there.
fn image_and_index(object: &ObjectId) -> Option<(&str, u64)> {
    let (id, index) = object.name.strip_prefix(DATA_PREFIX)?.rsplit_once('.')?;
    Some((id, u64::from_str_radix(index, 16).ok()?))
}

/// Pool of the header, and the plain id. In a data pool, the names of objects have `POOL.ID`.
fn home_of<'a, I: ObjectIo>(io: &I, id: &'a str) -> Result<(I, &'a str), ImageError> {
    match id.split_once('.').and_then(|(pool, id)| Some((PoolId(pool.parse().ok()?), id))) {
        Some((pool, id)) => Ok((io.in_pool(pool)?, id)),
        None => Ok((io.clone(), id)),
    }
}

/// Ranges as offset and length, ascending.
type Ranges = Vec<(u64, u64)>;

/// Operation that marks ranges of a new object, or of filled gaps, as lost.
pub(super) fn mark_lost(ranges: &[(u64, u64)]) -> Op {
    call("cairn", "lost_set", |out| {
        out.u32(ranges.len() as u32);
        ranges.iter().for_each(|(offset, len)| _ = out.u64(*offset).u64(*len));
    })
}

impl<I: ObjectIo> Image<I> {
    /// Reads a range with zeros in place of its lost parts, and returns these, relative to `offset`.
    pub(super) fn read_what_is_left(&self, offset: u64, len: u64) -> Nested<'_, (Vec<u8>, Ranges)> {
        Box::pin(async move {
            let error = match self.read(offset, len).await {
                Err(ImageError::Op(error)) if error.code() == Some(ErrorCode::IO) => error,
                read => return Ok((Piece::concat(read?), Vec::new())),
            };
            // Only the OSD can tell lost data from an error that passes.
            let lost = match self.lost_in(offset, len).await {
                Err(ImageError::Op(old)) if old.code() == Some(ErrorCode::OPNOTSUPP) => {
                    return Err(error.into());
                }
                lost => lost?,
            };
            let mut content = vec![0; len as usize];
            for (at, len) in subtract(&[(0, len)], &lost) {
                let part = Piece::concat(self.read(offset + at, len).await?);
                content[at as usize..][..part.len()].copy_from_slice(&part);
            }
            Ok((content, lost))
        })
    }

    /// Lost parts of a range, also those of parents, relative to `offset`.
    fn lost_in(&self, offset: u64, len: u64) -> Nested<'_, Ranges> {
        Box::pin(async move {
            let (inner, mut all) = (&*self.inner, Vec::new());
            for extent in inner.layout.extents(offset, len) {
                let (object, get) =
                    (data_object(&inner.object_prefix, extent.object), call("cairn", "lost_get", |_| {}));
                let mut shown = inner.gap_ranges(extent.object).await?;
                let mut lost = Vec::new();
                match inner.read_object_at(&object, inner.version(), get.kind).await? {
                    Some(answer) => {
                        let own = output(&answer, 0).and_then(|list| {
                            let mut from = Reader::new(list);
                            (0..from.count(16)?).map(|_| Ok((from.u64()?, from.u64()?))).collect()
                        });
                        lost = well_formed(own, &inner.name, "lost ranges", &object)?;
                    }
                    None => shown = vec![(0, self.object_len())],
                }
                if let Some((parent, covered)) = inner.parent_of(extent.object).filter(|_| !shown.is_empty())
                {
                    let inherited = parent.image.lost_in(extent.object * self.object_len(), covered).await?;
                    lost = union(&lost, &intersect(&inherited, &shown));
                }
                for (at, len) in lost {
                    let (from, to) =
                        (at.max(extent.offset), at.saturating_add(len).min(extent.offset + extent.len));
                    all.extend((from < to).then(|| (extent.at + from - extent.offset, to - from)));
                }
            }
            Ok(all)
        })
    }

    /// Reads a range in order to copy it. If a part of it is lost, the error names the first such part.
    pub(super) async fn read_to_copy(&self, offset: u64, len: u64) -> Result<Vec<Piece>, ImageError> {
        let is_unreadable = |read: &Result<_, ImageError>| match read {
            Err(ImageError::Op(error)) => error.code() == Some(ErrorCode::IO),
            _ => false,
        };
        self.inner.admit(false, len).await;
        let read = self.read_with(offset, len, OpFlags::BACKGROUND).await;
        if !is_unreadable(&read) {
            return read;
        }
        let (mut from, mut end) = (offset, offset + len);
        while end - from > BLOCK_LEN {
            let middle = (from + (end - from) / 2).next_multiple_of(BLOCK_LEN);
            if middle >= end {
                break;
            }
            if is_unreadable(&self.read(from, middle - from).await) { end = middle } else { from = middle }
        }
        // The error may have been a passing one.
        if is_unreadable(&self.read(from, end - from).await) {
            let (image, offset, len) = (self.inner.full_name(), from, end - from);
            return Err(ImageError::DataLost { image, offset, len });
        }
        self.read(offset, len).await
    }
}

async fn can_read(
    io: &impl ObjectIo,
    object: &str,
    at: At,
    offset: u64,
    len: u64,
) -> Result<bool, ImageError> {
    let operate = |ops| io.operate_at(object, at.clone(), ops, Payload::none(), OpFlags::default());
    let read = || OpKind::Read { offset, len }.into();
    let answer = match operate(vec![read()]).await {
        Err(error) if error.code() == Some(ErrorCode::REMOTE) => operate(vec![get_gaps(), read()]).await,
        answer => answer,
    };
    match answer {
        Err(error) if error.code() == Some(ErrorCode::IO) => Ok(false),
        Err(error) if error.is_not_found() => Ok(true),
        answer => {
            Ok(matches!(answer?.results.last().map(|result| &result.output), Some(OpOutput::Data { .. })))
        }
    }
}
