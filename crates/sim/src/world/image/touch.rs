//! What the operations of the image code do to images, as the checker needs to know it.

use super::super::client::{BLOCK_BYTES, value_of};
use super::super::{Kind, World};
use super::work::OBJECT_BLOCKS;
use crate::check::image::{Place, SnapKey};
use crate::check::register::Value;
use cairn_client::{OpAnswer, OpError};
use cairn_types::SnapId;
use cairn_wire::Payload;
use cairn_wire::ceph::Reader;
use cairn_wire::op::{Op, OpKind};
use std::ops::Range;

const DATA: &str = "rbd_data.";
const HEADER: &str = "rbd_header.";
/// Key of an image's header while the image is rolled back.
const ROLLBACK: &[u8] = b"cairn.rollback";

/// Key of the header of an image that is being created or removed.
const UNFINISHED: &[u8] = b"cairn.unfinished";

/// The effect of an operation of the image code.
#[derive(Debug)]
pub enum Touch {
    /// Has no effect that the checker follows.
    None,
    /// Acquires the lock of the image with this header.
    Lock(String),
    /// Adds a snapshot.
    Snapshot(SnapKey),
    /// Begins a rollback.
    RollsBack { to: SnapKey, holder: u64 },
    /// Ends a rollback.
    RolledBack { image: String, holder: u64 },
    /// Reads or changes a data object.
    Data { image: String, object: u64, holder: u64, writes: Vec<(Place, Value)> },
}

/// Splits the name of a data object into the image's id and the object's number.
fn data_object(name: &str) -> Option<(&str, u64)> {
    let (image, number) = name.strip_prefix(DATA)?.rsplit_once('.')?;
    Some((image, u64::from_str_radix(number, 16).ok()?))
}

/// The input of a method, if the operation calls it.
fn call<'a>(op: &'a Op, of: &str, name: &str) -> Option<Reader<'a>> {
    match &op.kind {
        OpKind::Call { class, method, input } if &**class == of && &**method == name => {
            Some(Reader::new(input))
        }
        _ => None,
    }
}

/// Name and number of the snapshot that an operation adds.
fn added(op: &Op) -> Option<(String, SnapId)> {
    let mut input = call(op, "rbd", "snapshot_add")?;
    let name = String::from_utf8(input.bytes().ok()?.to_vec()).ok()?;
    Some((name, SnapId(input.u64().ok()?)))
}

fn rollback_target(op: &Op) -> Option<SnapId> {
    let OpKind::OmapSet { entries } = &op.kind else { return None };
    let (_, snap) = entries.iter().find(|(key, _)| key == ROLLBACK)?;
    Reader::new(snap).u64().ok().map(SnapId)
}

fn ends_rollback(op: &Op) -> bool {
    matches!(&op.kind, OpKind::OmapRemove { keys } if keys.iter().any(|key| key == ROLLBACK))
}

/// Whether a request to a header begins the removal of its image. A creation creates the header, too.
fn begins_removal(ops: &[Op]) -> bool {
    let is_withdrawn = |op: &Op| match &op.kind {
        OpKind::OmapSet { entries } => entries.iter().any(|(key, _)| key == UNFINISHED),
        _ => false,
    };
    ops.iter().any(is_withdrawn) && !ops.iter().any(|op| matches!(op.kind, OpKind::Create { .. }))
}

/// The data of an operation as one sequence of bytes.
fn bytes_of(data: &Payload) -> Vec<u8> {
    data.segments().iter().flat_map(|segment| segment.data().to_vec()).collect()
}

impl World {
    /// Tells the checker about an operation that is being sent.
    pub(super) fn image_touch(&mut self, n: u16, name: &str, ops: &[Op], data: &Payload) -> Touch {
        let now = self.now();
        let image = name.strip_prefix(HEADER).or(data_object(name).map(|(image, _)| image));
        let Some(image) = image.map(str::to_owned) else { return Touch::None };
        let holders = self.image_user(n).map(|user| &user.holders);
        let holder = holders.and_then(|all| all.get(&format!("{HEADER}{image}"))).copied().unwrap_or(0);
        let Some((_, object)) = data_object(name) else {
            if ops.iter().any(|op| call(op, "lock", "lock").is_some()) {
                return Touch::Lock(name.to_owned());
            }
            if let Some((name, snap)) = ops.iter().find_map(added) {
                let snap = (image, snap);
                self.checks.images.snapshot_sent(snap.clone(), &name, holder, now);
                return Touch::Snapshot(snap);
            }
            if begins_removal(ops) {
                self.checks.images.removal_sent(&image);
            }
            if let Some(snap) = ops.iter().find_map(rollback_target) {
                return Touch::RollsBack { to: (image, snap), holder };
            }
            if ops.iter().any(ends_rollback) {
                return Touch::RolledBack { image, holder };
            }
            return Touch::None;
        };
        let writes = self.image_changes(&image, object, holder, ops, &bytes_of(data));
        Touch::Data { image, object, holder, writes }
    }

    /// Tells the checker about changes of a data object. Returns the writes of new values.
    fn image_changes(
        &mut self,
        image: &str,
        object: u64,
        holder: u64,
        ops: &[Op],
        mut data: &[u8],
    ) -> Vec<(Place, Value)> {
        let (now, images) = (self.line.now(), &mut self.checks.images);
        let first = object * OBJECT_BLOCKS;
        let blocks = |offset: u64, end: u64| -> Range<u64> {
            first + offset / BLOCK_BYTES..first + end.div_ceil(BLOCK_BYTES).min(OBJECT_BLOCKS)
        };
        let mut writes = Vec::new();
        for op in ops {
            let gone = match op.kind {
                OpKind::Write { offset, len } => {
                    let (here, rest) = data.split_at(data.len().min(len as usize));
                    data = rest;
                    for (block, content) in
                        blocks(offset, offset + len).zip(here.chunks(BLOCK_BYTES as usize))
                    {
                        let place = Place { image: image.to_owned(), object, block };
                        // Clients here write whole blocks, each filled with one number. Clones copy others.
                        let Some(value) = value_of(content).filter(|value| images.is_of(*value, image))
                        else {
                            continue;
                        };
                        images.write_sent(&place, value, holder, now);
                        writes.push((place, value));
                    }
                    continue;
                }
                OpKind::Rollback { snap } => {
                    images.rollback_sent(image, snap, holder);
                    continue;
                }
                OpKind::Delete => blocks(0, u64::MAX),
                OpKind::Truncate { size } => blocks(size, u64::MAX),
                OpKind::Zero { offset, len } => blocks(offset, offset + len),
                _ => continue,
            };
            gone.for_each(|block| images.discarded(image, block));
        }
        writes
    }

    /// Tells the checker about the answer to an operation.
    pub(super) fn image_touched(&mut self, n: u16, touch: Touch, result: &Result<OpAnswer, OpError>) {
        let now = self.now();
        match (touch, result) {
            (Touch::Lock(header), Ok(answer)) => {
                if let Some(user) = self.image_user(n) {
                    user.holders.insert(header, answer.user_version);
                }
            }
            (Touch::Snapshot(snap), Ok(_)) => self.checks.images.snapshot_made(&snap, now),
            (Touch::RollsBack { to, holder }, Ok(_)) => {
                self.checks.images.rollback_begun(&to.0, to.1, holder)
            }
            (Touch::RolledBack { image, holder }, Ok(_)) => {
                self.checks.images.rollback_ended(&image, holder, now);
            }
            (Touch::Data { image, object, holder, writes }, Ok(_)) => {
                for (place, value) in writes {
                    if let Err(why) = self.checks.images.write_answered(&place, value, now) {
                        self.fail(Kind::Safety, format!("client.{n}: {why}"));
                    }
                }
                self.checks.images.carried_out(&image, object, holder, now);
            }
            (Touch::Data { image, object, holder, .. }, Err(error)) if error.is_not_found() => {
                self.checks.images.carried_out(&image, object, holder, now);
            }
            _ => {}
        }
    }
}
