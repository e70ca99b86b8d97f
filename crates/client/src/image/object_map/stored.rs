//! Object maps as OSDs have them: how they are read, and the requests that write them.

use crate::image::ImageError;
use crate::image::call::{call, output, run, run_even_full};
use crate::image::layout::data_ranges;
use crate::image::names::map_object;
use crate::io::{ObjectIo, OpAnswer, OpError};
use bytes::Bytes;
use cairn_types::SnapId;
use cairn_wire::ceph::{Malformed, Reader};
use cairn_wire::op::{OPS_MAX, Op, OpFlags, OpKind, OpOutput};
use cairn_wire::rbd::object_map::{
    BITS_AT, EXISTS, EXISTS_CLEAN, NONE, OBJECTS, ObjectMap, SINCE, bits_len, decode_header, encode_empty,
    map_len,
};
use cairn_wire::{ErrorCode, Payload, Segment};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// Bytes of a map that one request of a snapshot writes or changes: those of 4 TiB in objects of 4 MiB. The image's
/// writes may have to wait for one such request.
const PIECE_LEN: usize = 256 << 10;
pub const PIECE_OBJECTS: u64 = 4 * PIECE_LEN as u64;
/// Pause after a piece, about as long as OSDs work on it, so that other requests have their turn.
const PIECE_PAUSE: Duration = Duration::from_millis(1);

/// A map as OSDs have it.
pub struct Stored {
    pub map: ObjectMap,
    /// Version of its object.
    pub version: u64,
    /// Value of [`SINCE`].
    pub since: Option<SnapId>,
}

/// Reads a map. `None` if there is none, or it is damaged.
pub async fn read_map(io: &impl ObjectIo, object: &str) -> Result<Option<Stored>, ImageError> {
    let answer =
        match run(io, object, vec![OpKind::SparseRead { offset: 0, len: 0 }.into(), get_since()]).await {
            Ok(answer) => answer,
            Err(error) if error.is_not_found() || error.code() == Some(ErrorCode::IO) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
    Ok(decode(&answer).ok().map(|map| Stored {
        map,
        version: answer.user_version,
        // Without it the map stands in for no snapshot, which is safe.
        since: since_in(&answer, 1).ok(),
    }))
}

pub fn get_since() -> Op {
    Op { kind: OpKind::GetXattr { name: SINCE.into() }, fail_ok: true }
}

/// Returns what operation `at`, a [`get_since`], has read.
pub fn since_in(answer: &OpAnswer, at: usize) -> Result<SnapId, Malformed> {
    Reader::new(output(answer, at)?).u64().map(SnapId)
}

pub fn set_since(snap: SnapId) -> Op {
    OpKind::SetXattr { name: SINCE.into(), value: Bytes::copy_from_slice(&snap.0.to_le_bytes()) }.into()
}

/// Decodes a map from the parts that are stored.
fn decode(answer: &OpAnswer) -> Result<ObjectMap, Malformed> {
    let Some(OpOutput::Extents(extents)) = answer.results.first().map(|result| &result.output) else {
        return Err(Malformed);
    };
    let mut bytes = Vec::new();
    for ((offset, _), segment) in extents.iter().zip(answer.data.segments()) {
        bytes.resize(bytes.len().max(*offset as usize), 0);
        bytes.extend_from_slice(segment.data());
    }
    let (objects, _) = decode_header(&mut Reader::new(&bytes))?;
    bytes.resize(bytes.len().max(map_len(objects) as usize), 0);
    // Only a map in a message may lack its checksums.
    if bytes[BITS_AT + bits_len(objects)..].starts_with(&[0; 4]) {
        return Err(Malformed);
    }
    ObjectMap::decode(&mut Reader::new(&bytes))
}

/// Offset and bytes of a part of an encoded map.
type Part = (u64, Bytes);

/// Returns the operations that write parts of an encoded map.
fn writes(parts: impl IntoIterator<Item = Part>) -> (Vec<Op>, Payload) {
    let (mut ops, mut payload) = (Vec::new(), Payload::none());
    for (offset, data) in parts {
        let len = data.len() as u64;
        // The first one begins with the header.
        ops.push(if offset == 0 { OpKind::WriteFull { len } } else { OpKind::Write { offset, len } }.into());
        Segment::new(offset, data).into_iter().for_each(|part| payload.push(part));
    }
    (ops, payload)
}

/// Returns the request that replaces a map, if a condition holds. Most of the map of a large image is zeros, which take
/// neither time nor space.
pub fn replacement(condition: OpKind, map: &ObjectMap) -> (Vec<Op>, Payload) {
    let data = map.encode(true);
    let mut ranges = data_ranges(&data);
    // Three more for the condition, the size and an attribute.
    if ranges.len() + 3 > OPS_MAX {
        ranges.clear();
        ranges.push(0..data.len());
    }
    let (writes, payload) = writes(ranges.into_iter().map(|range| (range.start as u64, data.slice(range))));
    let size = OpKind::Truncate { size: data.len() as u64 };
    ([condition.into()].into_iter().chain(writes).chain([size.into()]).collect(), payload)
}

/// Divides the parts of an encoded map that are not zeros among requests, which have room for two more operations.
fn pieces(map: Arc<ObjectMap>) -> Vec<Vec<Part>> {
    let (mut pieces, mut len) = (Vec::<Vec<Part>>::new(), 0);
    let cut = |range: Range<usize>| {
        range.clone().step_by(PIECE_LEN).map(move |at| at..range.end.min(at + PIECE_LEN))
    };
    for (offset, data) in map.encode_in_parts() {
        for range in data_ranges(&data).into_iter().flat_map(cut) {
            len += range.len();
            let part = (offset + range.start as u64, data.slice(range));
            match pieces.last_mut() {
                Some(piece) if len <= PIECE_LEN && piece.len() + 2 < OPS_MAX => piece.push(part),
                _ => {
                    len = part.1.len();
                    pieces.push(vec![part]);
                }
            }
        }
    }
    pieces
}

/// Stores the map of a snapshot, one piece after the other. Until all are there, it counts as damaged.
pub async fn store_in_pieces(
    io: &impl ObjectIo,
    object: &str,
    map: Arc<ObjectMap>,
    objects: u64,
) -> Result<(), OpError> {
    // No request with content may create the object. A late one could bring back a map that was deleted.
    let mut create = vec![OpKind::Create { exclusive: false }.into()];
    create.extend((objects < map.objects()).then(|| set_objects(objects)));
    run_even_full(io, object, create).await?;
    let mut size = Some(OpKind::Truncate { size: map_len(map.objects()) }.into());
    for (writes, payload) in pieces(map).into_iter().map(writes) {
        let is_long = payload.len() > PIECE_LEN / 2;
        let ops = [OpKind::Stat.into()].into_iter().chain(writes).chain(size.take()).collect();
        io.operate(object, ops, payload, OpFlags::FULL_TRY).await?;
        if is_long {
            io.sleep(PIECE_PAUSE).await;
        }
    }
    Ok(())
}

/// Creates the map of a new image.
pub async fn create_map(io: &impl ObjectIo, id: &str, objects: u64) -> Result<(), OpError> {
    let (mut ops, payload) = writes(encode_empty(objects));
    ops.extend([OpKind::Truncate { size: map_len(objects) }.into(), set_since(SnapId(0))]);
    io.operate(&map_object(id), ops, payload, OpFlags::default()).await.map(drop)
}

/// Returns operations that mark the objects in a range as unchanged, except for those that have changed in `now`. If
/// these are very many, the map keeps too many marks.
pub fn unmark(objects: Range<u64>, now: &ObjectMap) -> impl Iterator<Item = Op> {
    let mut start = objects.start;
    let ends = now.changed(objects.clone()).chain([objects.end]);
    let between =
        ends.map(move |end| std::mem::replace(&mut start, end + 1)..end).filter(|run| !run.is_empty());
    between.take(OPS_MAX - 2).map(|run| {
        call("rbd", "object_map_update", |out| {
            _ = out.u64(run.start).u64(run.end).u8(EXISTS_CLEAN).u8(1).u8(EXISTS)
        })
    })
}

/// Returns the operation that gives a map more objects. These do not exist.
pub fn resize_map(objects: u64) -> Op {
    call("rbd", "object_map_resize", |out| _ = out.u64(objects).u8(NONE))
}

pub fn set_objects(objects: u64) -> Op {
    OpKind::SetXattr { name: OBJECTS.into(), value: Bytes::copy_from_slice(&objects.to_le_bytes()) }.into()
}

/// Marks all objects that may exist.
pub fn any_changed(map: &mut ObjectMap) {
    map.replace(0..map.objects(), |state| if state == NONE { NONE } else { EXISTS });
}
