//! Parts of images that no copy has any more. Reading them is an error, until they are written again.

use super::clones::{ImageRef, ref_of};
use super::layout::Layout;
use super::{Image, ImageError, Piece, header_of, snapshots};
use crate::io::{At, ObjectIo};
use cairn_types::{ObjectId, SnapId};
use cairn_wire::op::{OpFlags, OpKind, OpOutput};
use cairn_wire::{ErrorCode, Payload};

/// Size of the parts in which data is lost, bytes: that of a block of the store.
const BLOCK_LEN: u64 = 4096;
/// Start of the names of all data objects.
const DATA_PREFIX: &str = "rbd_data.";

/// A lost part of an image.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LostPart {
    /// The image.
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
    let image = ref_of(io, id).await?;
    let header = header_of(io, &image.image, id).await?;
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
    let mut snaps = snapshots::all(io, id, id).await?;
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

/// Id of the image to which a data object belongs, and its index there.
fn image_and_index(object: &ObjectId) -> Option<(&str, u64)> {
    let (id, index) = object.name.strip_prefix(DATA_PREFIX)?.rsplit_once('.')?;
    Some((id, u64::from_str_radix(index, 16).ok()?))
}

impl<I: ObjectIo> Image<I> {
    /// Reads a range in order to copy it. If a part of it is lost, the error names the first such part.
    pub(super) async fn read_to_copy(&self, offset: u64, len: u64) -> Result<Vec<Piece>, ImageError> {
        let is_unreadable = |read: &Result<_, ImageError>| match read {
            Err(ImageError::Op(error)) => error.code() == Some(ErrorCode::IO),
            _ => false,
        };
        let read = self.read(offset, len).await;
        if !is_unreadable(&read) {
            return read;
        }
        let (mut from, mut end) = (offset, offset + len);
        while end - from > BLOCK_LEN {
            let middle = (from + (end - from) / 2).next_multiple_of(BLOCK_LEN);
            if middle >= end {
                break;
            }
            match is_unreadable(&self.read(from, middle - from).await) {
                true => end = middle,
                false => from = middle,
            }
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
    let read = vec![OpKind::Read { offset, len }.into()];
    match io.operate_at(object, at, read, Payload::none(), OpFlags::default()).await {
        Err(error) if error.code() == Some(ErrorCode::IO) => Ok(false),
        Err(error) if error.is_not_found() => Ok(true),
        answer => {
            Ok(matches!(answer?.results.first().map(|result| &result.output), Some(OpOutput::Data { .. })))
        }
    }
}
