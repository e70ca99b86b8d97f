//! Notifications between the clients of an image, sent through its header, in RBD's encodings. The owner of the
//! lock also does work for others: see [`Task`].

use super::error::ImageError;
use super::names::GROUP_SNAP;
use bytes::Bytes;
use cairn_wire::ErrorCode;
use cairn_wire::ceph::{Malformed, Reader, Writer};
use cairn_wire::rbd::{TRASH_NAMESPACE, USER_NAMESPACE, is_trash_name};

/// The number of [`Notice::Who`], far from those of RBD.
const WHO: u32 = u32::from_le_bytes(*b"who?");

/// A notification between the clients of an image.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Notice {
    /// The sender has acquired the lock.
    AcquiredLock,
    /// The sender has released the lock.
    ReleasedLock,
    /// The sender asks the owner to release the lock.
    RequestLock,
    /// The header has changed.
    HeaderUpdate,
    /// The sender asks the owner of the lock to do something.
    Ask(Task, AskId),
    /// The owner still works on a request.
    Progress(AskId, Part),
    /// The owner has ended a request.
    Complete(AskId, ErrorCode),
    /// The sender asks all clients who they are; an extension by cairn. Others acknowledge it as an unknown request.
    Who,
    /// A request to the owner that only librbd carries out.
    Unsupported,
    /// Any notification that this version does not use.
    Other,
}

/// Identifies a request to the owner of the lock: the client, its handle of the image, and a number. A
/// repeated notification has the same.
pub type AskId = [u64; 3];

/// Work that only the owner of the lock can do, because it changes which snapshots writes preserve, or competes
/// with writes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Task {
    /// Creates a snapshot.
    CreateSnap { name: String },
    /// Removes a snapshot.
    RemoveSnap { name: String },
    /// Copies the next objects from the parent. After the last, the image no longer needs it.
    Flatten,
    /// Makes the image larger.
    Grow {
        /// New size in bytes.
        size: u64,
    },
    /// Holds back the ends of writes, for a short time at most, until [`Task::Unquiesce`] with the same id.
    Quiesce,
    /// Lets writes end again. Fails if they were not held back since [`Task::Quiesce`].
    Unquiesce,
}

/// The part of a task that is done, and the whole. They are equal at the end.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Part {
    /// Number of objects that are done.
    pub done: u64,
    /// Number of all objects.
    pub total: u64,
}

impl Notice {
    /// Encodes the notification. `client` is the session of the sender.
    pub fn encode(&self, client: u64) -> Bytes {
        let request = |out: &mut Writer, [client, handle, number]: &AskId| {
            out.u64(*client).u64(*handle).u64(*number);
        };
        let snap = |out: &mut Writer, name: &str, id: &AskId| {
            out.string(name).section(1, 1, |out| {
                if is_trash_name(name) && !matches!(self, Notice::Ask(Task::CreateSnap { .. }, _)) {
                    // librbd does not compare the former name and type.
                    out.put(&TRASH_NAMESPACE).string("");
                }
                out.put(&USER_NAMESPACE);
            });
            request(out, id);
        };
        let mut out = Writer::default();
        out.section(7, 1, |out| match self {
            Notice::AcquiredLock => _ = out.u32(0).u64(client).u64(0),
            Notice::ReleasedLock => _ = out.u32(1).u64(client).u64(0),
            Notice::RequestLock => _ = out.u32(2).u64(client).u64(0).u8(0),
            Notice::HeaderUpdate | Notice::Unsupported | Notice::Other => _ = out.u32(3),
            Notice::Who => _ = out.u32(WHO),
            Notice::Progress(id, part) => {
                request(out.u32(4), id);
                out.u64(part.done).u64(part.total);
            }
            Notice::Complete(id, code) => {
                request(out.u32(5), id);
                out.u32(code.0 as u32);
            }
            Notice::Ask(Task::Flatten, id) => request(out.u32(6), id),
            Notice::Ask(Task::Grow { size }, id) => {
                request(out.u32(7).u64(*size), id);
                // RBD's permission to shrink.
                out.u8(0);
            }
            Notice::Ask(Task::CreateSnap { name }, id) => {
                snap(out.u32(8), name, id);
                out.u64(0);
            }
            Notice::Ask(Task::RemoveSnap { name }, id) => snap(out.u32(9), name, id),
            Notice::Ask(Task::Quiesce, id) => request(out.u32(18), id),
            Notice::Ask(Task::Unquiesce, id) => request(out.u32(19), id),
        });
        out.finish()
    }

    /// Decodes a notification. Unknown and malformed requests become [`Notice::Unsupported`].
    pub fn decode(bytes: &[u8]) -> Notice {
        let Ok((_, mut from)) = Reader::new(bytes).section(7) else { return Notice::Other };
        let Ok(kind) = from.u32() else { return Notice::Other };
        Self::read(kind, from).unwrap_or(if kind > 5 { Notice::Unsupported } else { Notice::Other })
    }

    fn read(kind: u32, mut from: Reader<'_>) -> Result<Notice, Malformed> {
        // Only snapshots of users are made on request, not those of groups. Those are removed, too: after a refusal
        // librbd would keep a group's snapshot that only some of its images have.
        let name = |from: &mut Reader<'_>| {
            let name = from.string()?.to_owned();
            let (_, namespace) = from.section(1)?;
            let is_purge = kind == 9
                && [TRASH_NAMESPACE, GROUP_SNAP.0].iter().any(|it| namespace.rest().starts_with(it));
            if namespace.rest() == USER_NAMESPACE || is_purge { Ok(name) } else { Err(Malformed) }
        };
        let id = |from: &mut Reader<'_>| -> Result<AskId, Malformed> {
            Ok([from.u64()?, from.u64()?, from.u64()?])
        };
        Ok(match kind {
            0 => Notice::AcquiredLock,
            1 => Notice::ReleasedLock,
            2 => Notice::RequestLock,
            3 => Notice::HeaderUpdate,
            4 => Notice::Progress(id(&mut from)?, Part { done: from.u64()?, total: from.u64()? }),
            5 => Notice::Complete(id(&mut from)?, ErrorCode(from.u32()? as i32)),
            6 => Notice::Ask(Task::Flatten, id(&mut from)?),
            7 => Notice::Ask(Task::Grow { size: from.u64()? }, id(&mut from)?),
            8 => Notice::Ask(Task::CreateSnap { name: name(&mut from)? }, id(&mut from)?),
            9 => Notice::Ask(Task::RemoveSnap { name: name(&mut from)? }, id(&mut from)?),
            18 => Notice::Ask(Task::Quiesce, id(&mut from)?),
            19 => Notice::Ask(Task::Unquiesce, id(&mut from)?),
            WHO => Notice::Who,
            _ => Notice::Unsupported,
        })
    }
}

/// Encodes the owner's reply to [`Notice::RequestLock`]: 0 or an errno.
pub fn encode_response(code: i32) -> Bytes {
    let mut out = Writer::default();
    out.section(1, 1, |out| _ = out.u32(code as u32));
    out.finish()
}

/// Decodes the owner's reply; `None` if it is empty or malformed.
pub fn decode_response(bytes: &[u8]) -> Option<i32> {
    let (_, mut from) = Reader::new(bytes).section(1).ok()?;
    from.u32().ok().map(|code| code as i32)
}

/// Encodes the owner's reply to [`Notice::Ask`]: that of RBD, with the progress or a sentence for the user.
pub fn encode_outcome(outcome: &Result<Part, ImageError>) -> Bytes {
    let (code, part, why) = match outcome {
        Ok(part) => (ErrorCode::OK, *part, String::new()),
        Err(error) => (error.code(), Part::default(), error.to_string()),
    };
    let mut out = Writer::default();
    out.section(1, 1, |out| {
        out.u32(code.0 as u32).u64(part.done).u64(part.total).string(&why);
    });
    out.finish()
}

/// Decodes the owner's reply to [`Notice::Ask`]; `None` if it is empty or malformed.
pub fn decode_outcome(bytes: &[u8]) -> Option<Result<Part, ImageError>> {
    let (_, mut from) = Reader::new(bytes).section(1).ok()?;
    let code = ErrorCode(from.u32().ok()? as i32);
    let part = Part { done: from.u64().ok()?, total: from.u64().ok()? };
    match code {
        ErrorCode::OK => Some(Ok(part)),
        code => Some(Err(ImageError::Refused { code, why: from.string().ok()?.to_owned() })),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notices_are_as_other_clients_send_them() {
        assert_eq!(Notice::HeaderUpdate.encode(9)[..], [7, 1, 4, 0, 0, 0, 3, 0, 0, 0]);
        let request = Notice::RequestLock.encode(0x0102);
        assert_eq!(request[..10], [7, 1, 21, 0, 0, 0, 2, 0, 0, 0]);
        assert_eq!(request[10..], [2, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
        let name = "monday".to_owned();
        let create = Notice::Ask(Task::CreateSnap { name: name.clone() }, [5, 0, 3]);
        let golden = [
            &[7, 1, 56, 0, 0, 0, 8, 0, 0, 0, 6, 0, 0, 0][..],
            b"monday",
            &[1, 1, 4, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0],
            &[0, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0],
            &[0; 8],
        ];
        assert_eq!(create.encode(5)[..], golden.concat());
        for notice in [
            Notice::AcquiredLock,
            Notice::ReleasedLock,
            Notice::RequestLock,
            Notice::HeaderUpdate,
            Notice::Who,
            Notice::Ask(Task::Flatten, [7, 1, 2]),
            Notice::Ask(Task::Grow { size: 1 << 40 }, [7, 1, 3]),
            Notice::Ask(Task::Quiesce, [7, 0, 5]),
            Notice::Ask(Task::Unquiesce, [7, 0, 5]),
            Notice::Ask(Task::RemoveSnap { name }, [7, 0, 4]),
            Notice::Progress([7, 1, 2], Part { done: 1, total: 2 }),
            Notice::Complete([7, 1, 2], ErrorCode::EXIST),
            create,
        ] {
            assert_eq!(Notice::decode(&notice.encode(7)), notice);
        }
        assert_eq!(Notice::decode(b"garbage"), Notice::Other);
        assert_eq!(decode_response(&encode_response(-30)), Some(-30));
        assert_eq!(decode_response(b""), None);
    }

    #[test]
    fn an_owner_answers_with_its_progress_or_a_sentence() {
        let part = Part { done: 64, total: 256 };
        assert_eq!(decode_outcome(&encode_outcome(&Ok(part))), Some(Ok(part)));
        let error = ImageError::SnapExists { image: "disk".into(), snap: "monday".into() };
        let Some(Err(told)) = decode_outcome(&encode_outcome(&Err(error.clone()))) else { panic!() };
        assert_eq!((told.to_string(), told.code()), (error.to_string(), ErrorCode::EXIST));
        // Clients that hand the lock over answer without progress, and others not at all.
        assert_eq!(decode_outcome(&encode_response(0)), None);
        assert_eq!(decode_outcome(b""), None);
    }
}
