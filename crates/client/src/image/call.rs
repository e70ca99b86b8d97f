//! Calls to the object classes `rbd` and `lock`, and their encodings.

use super::error::ImageError;
use super::mirror::Mirror;
use super::names::{
    DATA_POOL, DEEP_COPIES, GENERATION, GLOBAL_ID, IMPORT, LEFT_SNAP_PREFIX, LINE, LOCK, LOCK_TAG, MIRROR,
    ROLLBACK, SHARED, SOURCE, UNFINISHED,
};
use super::readers::Generation;
use super::stream::ImportNote;
use crate::io::{ObjectIo, OpAnswer, OpError};
use bytes::Bytes;
use cairn_types::{EntityAddr, PoolId, SnapId};
use cairn_wire::Payload;
use cairn_wire::ceph::{Malformed, Reader, Writer};
use cairn_wire::op::{Op, OpFlags, OpKind, OpOutput, SnapContext};
use cairn_wire::rbd::{Parent, ParentSpec, optional};
use std::net::IpAddr;

/// Snapshot id of the current version of an image.
const HEAD: u64 = u64::MAX - 1;
/// Most numbers of left snapshots that are read with a header. The next reader gets the others.
const LEFT_SNAPS_AT_A_TIME: u32 = 64;
/// Lock type: exclusive.
const LOCK_EXCLUSIVE: u8 = 1;
/// Entity type of a lock owner that is a client.
const KIND_CLIENT: u8 = 8;

/// Returns a call to a class method. `fill` writes its input.
pub fn call(class: &str, method: &str, fill: impl FnOnce(&mut Writer)) -> Op {
    let mut input = Writer::default();
    fill(&mut input);
    OpKind::Call { class: class.into(), method: method.into(), input: input.finish() }.into()
}

/// Returns the content of an `rbd_id` object for this id, as the class stores it.
pub fn id_content(id: &str) -> Bytes {
    let mut content = Writer::default();
    content.string(id);
    content.finish()
}

/// Returns the output of operation `at`, which must be a successful call.
pub fn output(answer: &OpAnswer, at: usize) -> Result<&Bytes, Malformed> {
    match answer.results.get(at).map(|result| &result.output) {
        Some(OpOutput::Bytes(bytes)) => Ok(bytes),
        _ => Err(Malformed),
    }
}

/// Returns the omap entries that operation `at` read.
pub fn entries(answer: &OpAnswer, at: usize) -> Result<&[(Bytes, Bytes)], Malformed> {
    match answer.results.get(at).map(|result| &result.output) {
        Some(OpOutput::Entries { entries, .. }) => Ok(entries),
        _ => Err(Malformed),
    }
}

/// Returns the value of one of these entries.
pub fn value_of<'a>(entries: &'a [(Bytes, Bytes)], key: &str) -> Option<Reader<'a>> {
    entries.iter().find(|(found, _)| found == key.as_bytes()).map(|(_, value)| Reader::new(value))
}

fn data_pool(entries: &[(Bytes, Bytes)]) -> Result<Option<PoolId>, Malformed> {
    value_of(entries, DATA_POOL).map(|mut from| from.i64().map(PoolId)).transpose()
}

/// Executes a request without payload.
pub async fn run(io: &impl ObjectIo, object: &str, ops: Vec<Op>) -> Result<OpAnswer, OpError> {
    io.operate(object, ops, Payload::none(), OpFlags::default()).await
}

/// Executes a request without payload even in a full cluster. For operations that need almost no space;
/// without them, a full cluster could not be cleaned up.
pub async fn run_even_full(io: &impl ObjectIo, object: &str, ops: Vec<Op>) -> Result<OpAnswer, OpError> {
    io.operate(object, ops, Payload::none(), OpFlags::FULL_TRY).await
}

/// Content of an image's header.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Header {
    /// Size of the image in bytes.
    pub size: u64,
    /// Base-2 logarithm of the size of its data objects in bytes.
    pub order: u8,
    /// Feature bits of RBD.
    pub features: u64,
    /// Common prefix of the names of its data objects.
    pub object_prefix: String,
    /// Whether the image is being filled or removed, or that was interrupted.
    pub is_unfinished: bool,
    /// Its snapshots and its parent.
    pub links: Links,
}

/// What of a header only the owner of the lock changes, and all clients need.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Shape {
    /// Size of the image in bytes.
    pub size: u64,
    /// Feature bits of RBD.
    pub features: u64,
    /// As in [`Links`].
    pub parent: Option<Parent>,
}

/// Snapshots and parent of an image.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Links {
    /// All snapshots.
    pub snaps: SnapContext,
    /// Snapshot of which the image is a clone. It also stands here if only older snapshots need it.
    pub parent: Option<Parent>,
    /// Snapshot to which the image is being rolled back.
    pub rollback: Option<SnapId>,
    /// Diff of which the image has a part.
    pub import: Option<ImportNote>,
    /// Numbers of snapshots that are to be given back to the pool.
    pub left: Vec<SnapId>,
    /// What the image follows if it is a copy.
    pub mirror: Option<Mirror>,
    /// Number that the last promotion drew.
    pub line: Option<u32>,
    /// The value of [`GLOBAL_ID`].
    pub global_id: Option<u64>,
    /// Identity of the image that a mirror follows.
    pub source: Option<String>,
    /// Last change that replaced the content.
    pub generation: Option<Generation>,
    /// Pool of the data objects, if it is not that of the header.
    pub data_pool: Option<PoolId>,
    /// Whether the header has the key [`SHARED`].
    pub is_shared: bool,
    /// Whether it has the key [`DEEP_COPIES`].
    pub has_deep_copies: bool,
}

pub fn create_header(header: &Header) -> Op {
    call("rbd", "create", |out| {
        out.u64(header.size).u8(header.order).u64(header.features).string(&header.object_prefix).i64(-1);
    })
}

/// Value of the key [`UNFINISHED`].
fn unfinished_value(header: &Header) -> Bytes {
    let mut out = Writer::default();
    out.section(1, 1, |out| {
        out.u64(header.size).u8(header.order).u64(header.features).string(&header.object_prefix);
    });
    out.finish()
}

/// Creates the header of an image that is yet to be filled. It cannot be opened before [`finish_header`].
pub fn begin_header(header: &Header) -> Op {
    OpKind::OmapSet { entries: vec![(UNFINISHED.into(), unfinished_value(header))].into() }.into()
}

/// Makes an unfinished image a clone and available to all clients, if it still exists.
pub fn finish_clone(header: &Header, parent: &ParentSpec, overlap: u64) -> Vec<Op> {
    let attach = call("rbd", "parent_attach", |out| {
        parent.encode(out);
        out.u8(1).u64(overlap);
    });
    let mut ops = vec![
        OpKind::Stat.into(),
        OpKind::OmapCompare { key: UNFINISHED.into(), value: unfinished_value(header) }.into(),
    ];
    ops.extend(finish_header(header));
    ops.push(attach);
    ops
}

/// Makes a filled image available to all clients in one atomic request.
pub fn finish_header(header: &Header) -> Vec<Op> {
    vec![create_header(header), OpKind::OmapRemove { keys: vec![UNFINISHED.into()].into() }.into()]
}

/// Marks an image as unfinished before its removal.
pub fn withdraw_header(header: &Header) -> Vec<Op> {
    vec![begin_header(header), OpKind::OmapRemove { keys: vec!["size".into()].into() }.into()]
}

/// Deletes the header of an image if it is still unfinished. Otherwise the code is CANCELED.
pub fn delete_unfinished(header: &Header) -> Vec<Op> {
    let compare = OpKind::OmapCompare { key: UNFINISHED.into(), value: unfinished_value(header) };
    vec![compare.into(), OpKind::Delete.into()]
}

/// Reads the header of an unfinished image.
pub fn unfinished_header() -> Op {
    OpKind::OmapGetValsByKeys { keys: [SHARED, UNFINISHED, DATA_POOL].map(Bytes::from).to_vec().into() }
        .into()
}

/// Decodes the result of [`unfinished_header`]. Returns `None` if the image is not unfinished.
pub fn read_unfinished_header(answer: &OpAnswer) -> Result<Option<Header>, Malformed> {
    let notes = entries(answer, 0)?;
    let Some(mut value) = value_of(notes, UNFINISHED) else { return Ok(None) };
    let (_, mut from) = value.section(1)?;
    let (size, order, features) = (from.u64()?, from.u8()?, from.u64()?);
    let object_prefix = from.string()?.to_owned();
    let links = Links {
        data_pool: data_pool(notes)?,
        is_shared: value_of(notes, SHARED).is_some(),
        ..Links::default()
    };
    Ok(Some(Header { size, order, features, object_prefix, is_unfinished: true, links }))
}

/// Returns the operations that read a header.
pub fn header_ops() -> Vec<Op> {
    vec![
        call("rbd", "get_size", |out| _ = out.u64(HEAD)),
        call("rbd", "get_features", |out| _ = out.u64(HEAD).u8(0)),
        call("rbd", "get_object_prefix", |_| {}),
        call("rbd", "get_snapcontext", |_| {}),
        call("rbd", "parent_get", |_| {}),
        call("rbd", "parent_overlap_get", |out| _ = out.u64(HEAD)),
        OpKind::OmapGetValsByKeys {
            keys: [
                DEEP_COPIES,
                GENERATION,
                GLOBAL_ID,
                IMPORT,
                LINE,
                MIRROR,
                ROLLBACK,
                SHARED,
                SOURCE,
                DATA_POOL,
            ]
            .map(Bytes::from)
            .to_vec()
            .into(),
        }
        .into(),
        left_snaps(),
    ]
}

/// Returns the operations that read only size, parent and features. They take the same time however many snapshots the
/// image has.
pub fn shape_ops() -> Vec<Op> {
    vec![
        call("rbd", "get_size", |out| _ = out.u64(HEAD)),
        call("rbd", "parent_get", |_| {}),
        call("rbd", "parent_overlap_get", |out| _ = out.u64(HEAD)),
        call("rbd", "get_features", |out| _ = out.u64(HEAD).u8(0)),
    ]
}

/// Decodes the result of [`shape_ops`].
pub fn read_shape(answer: &OpAnswer) -> Result<Shape, Malformed> {
    let mut size = Reader::new(output(answer, 0)?);
    let (_order, size) = (size.u8()?, size.u64()?);
    Ok(Shape { size, features: Reader::new(output(answer, 3)?).u64()?, parent: read_parent(answer, 1)? })
}

/// Decodes the results of `parent_get` at `at` and of `parent_overlap_get` after it.
fn read_parent(answer: &OpAnswer, at: usize) -> Result<Option<Parent>, Malformed> {
    let spec = ParentSpec::decode(&mut Reader::new(output(answer, at)?))?;
    let overlap = optional(&mut Reader::new(output(answer, at + 1)?))?;
    Ok(spec.exists().then_some(Parent { spec, overlap }))
}

/// Reads numbers of snapshots that are to be given back to the pool.
pub fn left_snaps() -> Op {
    let (after, prefix) = (Bytes::new(), LEFT_SNAP_PREFIX.into());
    OpKind::OmapGetVals { after, prefix, max: LEFT_SNAPS_AT_A_TIME }.into()
}

/// Decodes the result of [`left_snaps`].
pub fn read_left_snaps(answer: &OpAnswer, at: usize) -> Result<Vec<SnapId>, Malformed> {
    Ok(entries(answer, at)?.iter().filter_map(|(key, _)| left_snap(key)).collect())
}

/// Decodes the result of [`header_ops`].
pub fn read_header(answer: &OpAnswer) -> Result<Header, Malformed> {
    let mut size = Reader::new(output(answer, 0)?);
    let (order, size) = (size.u8()?, size.u64()?);
    let features = Reader::new(output(answer, 1)?).u64()?;
    let object_prefix = Reader::new(output(answer, 2)?).string()?.to_owned();
    let mut context = Reader::new(output(answer, 3)?);
    let seq = context.u64()?;
    let ids: Result<Vec<SnapId>, Malformed> =
        (0..context.count(8)?).map(|_| Ok(SnapId(context.u64()?))).collect();
    let notes = entries(answer, 6)?;
    let note = |key: &str| value_of(notes, key);
    let rollback = note(ROLLBACK).map(|mut from| from.u64()).transpose()?;
    let links = Links {
        snaps: SnapContext { seq, ids: ids?.into(), since: 0 },
        parent: read_parent(answer, 4)?,
        rollback: rollback.map(SnapId),
        import: note(IMPORT).map(|mut from| ImportNote::decode(&mut from)).transpose()?.flatten(),
        left: read_left_snaps(answer, 7)?,
        mirror: note(MIRROR).map(|mut from| Mirror::decode(&mut from)).transpose()?,
        global_id: note(GLOBAL_ID).map(|mut from| from.u64()).transpose()?,
        source: note(SOURCE).map(|from| String::from_utf8_lossy(from.rest()).into_owned()),
        generation: note(GENERATION).map(|mut from| Generation::decode(&mut from)).transpose()?,
        data_pool: data_pool(notes)?,
        is_shared: note(SHARED).is_some(),
        has_deep_copies: note(DEEP_COPIES).is_some(),
        line: note(LINE).map(|mut from| from.u32()).transpose()?,
    };
    Ok(Header { size, order, features, object_prefix, is_unfinished: false, links })
}

/// Number in a key of [`LEFT_SNAP_PREFIX`]; `None` for other keys.
fn left_snap(key: &[u8]) -> Option<SnapId> {
    let digits = std::str::from_utf8(key).ok()?.strip_prefix(LEFT_SNAP_PREFIX)?;
    u64::from_str_radix(digits, 16).ok().map(SnapId)
}

/// Sets the size of an image in bytes.
pub fn set_size(size: u64) -> Op {
    call("rbd", "set_size", |out| {
        out.u64(size);
    })
}

/// Decodes the string that a call returned.
pub fn read_string(answer: &OpAnswer, at: usize) -> Result<String, Malformed> {
    Ok(Reader::new(output(answer, at)?).string()?.to_owned())
}

/// Lists at most `max` images in the directory after the name `after`.
pub fn dir_list(after: &str, max: u64) -> Op {
    call("rbd", "dir_list", |out| {
        out.string(after).u64(max);
    })
}

/// Decodes the result of [`dir_list`]: names and ids, ordered by name.
pub fn read_dir_list(answer: &OpAnswer) -> Result<Vec<(String, String)>, Malformed> {
    let mut from = Reader::new(output(answer, 0)?);
    let count = from.count(8)?;
    (0..count).map(|_| Ok((from.string()?.to_owned(), from.string()?.to_owned()))).collect()
}

/// Acquires the exclusive lock.
pub fn lock(cookie: &str) -> Op {
    call("lock", "lock", |out| {
        out.section(1, 1, |out| {
            out.string(LOCK).u8(LOCK_EXCLUSIVE).string(cookie).string(LOCK_TAG).string("").u64(0).u8(0);
        });
    })
}

/// Releases the exclusive lock.
pub fn unlock(cookie: &str) -> Op {
    call("lock", "unlock", |out| {
        out.section(1, 1, |out| {
            out.string(LOCK).string(cookie);
        });
    })
}

/// Removes the lock of another owner.
pub fn break_lock(owner: &Owner) -> Op {
    call("lock", "break_lock", |out| {
        out.section(1, 1, |out| {
            out.string(LOCK).u8(KIND_CLIENT).u64(owner.client).string(&owner.cookie);
        });
    })
}

/// Reads the current owner of the lock.
pub fn lock_info() -> Op {
    call("lock", "get_info", |out| {
        out.section(1, 1, |out| {
            out.string(LOCK);
        });
    })
}

/// Owner of the exclusive lock.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Owner {
    /// Session of the client.
    pub client: u64,
    /// Id of the lock, chosen by its owner.
    pub cookie: String,
    /// Address of the owner when it acquired the lock.
    pub addr: EntityAddr,
}

/// Decodes the result of [`lock_info`]; `None` if the lock is free.
pub fn read_lock_info(answer: &OpAnswer, at: usize) -> Result<Option<Owner>, Malformed> {
    let (_, mut from) = Reader::new(output(answer, at)?).section(1)?;
    let mut owner = None;
    for _ in 0..from.count(12)? {
        let (_, mut id) = from.section(1)?;
        let (_kind, client, cookie) = (id.u8()?, id.u64()?, id.string()?.to_owned());
        let (_, mut info) = from.section(1)?;
        let _expiration = info.time()?;
        let addr = read_addr(&mut info)?;
        owner.get_or_insert(Owner { client, cookie, addr });
    }
    Ok(owner)
}

/// Decodes an address as the class `lock` stores it (`entity_addr_t`). The upper half of cairn's nonce is in
/// bytes that the socket address leaves unused.
fn read_addr(from: &mut Reader<'_>) -> Result<EntityAddr, Malformed> {
    const INET: u16 = 2;
    const INET6: u16 = 10;
    if from.u8()? != 1 {
        return Err(Malformed);
    }
    let (_, mut addr) = from.section(1)?;
    let (_type, nonce_low, _len) = (addr.u32()?, addr.u32()?, addr.u32()?);
    let family = addr.u16()?;
    let port = u16::from_be_bytes(addr.take(2)?.try_into().map_err(|_| Malformed)?);
    let (ip, nonce_high) = match family {
        INET => {
            let ip: [u8; 4] = addr.take(4)?.try_into().map_err(|_| Malformed)?;
            (IpAddr::from(ip), addr.u32()?)
        }
        INET6 => {
            let _flow = addr.u32()?;
            let ip: [u8; 16] = addr.take(16)?.try_into().map_err(|_| Malformed)?;
            (IpAddr::from(ip), addr.u32()?)
        }
        _ => return Err(Malformed),
    };
    let nonce = u64::from(nonce_low) | u64::from(nonce_high) << 32;
    Ok(EntityAddr { socket: (ip, port).into(), nonce })
}

/// Converts a decoding error into an error that names the image and the object.
pub fn well_formed<T>(
    read: Result<T, Malformed>,
    name: &str,
    what: &'static str,
    object: &str,
) -> Result<T, ImageError> {
    read.map_err(|Malformed| ImageError::Malformed { name: name.into(), what, object: object.into() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_wire::ErrorCode;
    use cairn_wire::op::OpResult;

    fn answered(bytes: &[u8]) -> OpAnswer {
        let output = OpOutput::Bytes(Bytes::copy_from_slice(bytes));
        OpAnswer { results: vec![OpResult { code: ErrorCode::OK, output }], ..OpAnswer::default() }
    }

    #[test]
    fn the_header_of_an_unfinished_image_has_its_documented_form() {
        let header = Header {
            size: 1 << 30,
            order: 22,
            features: 5,
            object_prefix: "rbd_data.1a".into(),
            is_unfinished: true,
            links: Links::default(),
        };
        let OpKind::OmapSet { entries } = begin_header(&header).kind else { panic!("not an omap entry") };
        assert_eq!(entries[0].0, "cairn.unfinished");
        let mut golden =
            vec![1, 1, 32, 0, 0, 0, 0, 0, 0, 0x40, 0, 0, 0, 0, 22, 5, 0, 0, 0, 0, 0, 0, 0, 11, 0, 0, 0];
        golden.extend(b"rbd_data.1a");
        assert_eq!(entries[0].1, golden);
        let output = OpOutput::Entries { entries, more: false };
        let answer =
            OpAnswer { results: vec![OpResult { code: ErrorCode::OK, output }], ..OpAnswer::default() };
        assert_eq!(read_unfinished_header(&answer), Ok(Some(header)));
    }

    #[test]
    fn a_lock_without_holder_is_free() {
        // Encoding of a free lock that was held before: no lockers, type 1, tag "internal".
        let mut out = Writer::default();
        out.section(1, 1, |out| {
            out.u32(0).u8(1).string("internal");
        });
        assert_eq!(read_lock_info(&answered(&out.finish()), 0), Ok(None));
        assert!(read_lock_info(&answered(b"x"), 0).is_err());
    }
}
