//! Operations on whole objects, for commands such as `cairn object put`, `get` and `ls`.

use crate::io::{ObjectIo, OpAnswer, OpError};
use bytes::Bytes;
use cairn_types::{ObjectId, Timestamp};
use cairn_wire::op::{OBJECT_LEN_MAX, OpFlags, OpKind, OpOutput};
use cairn_wire::{ErrorCode, Payload, Segment};

/// Maximum number of bytes read or written by one request: the size of an image's object.
pub const PIECE_LEN: usize = 4 << 20;
/// Maximum number of attempts to read an object that is written at the same time.
pub const GET_ATTEMPTS_MAX: u32 = 10;
/// Number of objects that [`ls`] requests at a time.
const LS_PAGE: u32 = 1024;

/// Error of an operation on a whole object.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ObjectError {
    /// The data exceeds the maximum size of an object.
    #[error("object '{object}' would have {len} bytes; the maximum is {OBJECT_LEN_MAX}: use an image")]
    TooLarge {
        object: String,
        /// Length of the data in bytes.
        len: u64,
    },
    /// The object changed during every attempt to read it.
    #[error("object '{object}' changed during each of {GET_ATTEMPTS_MAX} attempts to read it; retry later")]
    Unsteady { object: String },
    /// An operation failed.
    #[error(transparent)]
    Op(#[from] OpError),
}

/// Metadata of an object.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ObjectStat {
    /// Size in bytes.
    pub size: u64,
    /// Time of the last change, on the clock of the client that wrote it.
    pub mtime: Timestamp,
    /// Version of the object. Every change increases it.
    pub user_version: u64,
}

/// Replaces the data of an object. This is atomic up to [`PIECE_LEN`]. A larger object is temporarily shorter
/// than its final size.
pub async fn put(io: &impl ObjectIo, object: &str, data: Bytes) -> Result<(), ObjectError> {
    let len = data.len() as u64;
    if len > OBJECT_LEN_MAX {
        return Err(ObjectError::TooLarge { object: object.to_owned(), len });
    }
    let mut offset = 0;
    loop {
        let piece = data.slice(offset..data.len().min(offset + PIECE_LEN));
        let (piece_len, at) = (piece.len() as u64, offset as u64);
        let kind = match offset {
            0 => OpKind::WriteFull { len: piece_len },
            _ => OpKind::Write { offset: at, len: piece_len },
        };
        io.operate(object, vec![kind.into()], Payload::of(at, piece), OpFlags::default()).await?;
        offset += piece_len as usize;
        if offset >= data.len() {
            return Ok(());
        }
    }
}

/// Reads a whole object. All pieces belong to the same version.
pub async fn get(io: &impl ObjectIo, object: &str) -> Result<Vec<Bytes>, ObjectError> {
    for _ in 0..GET_ATTEMPTS_MAX {
        match get_once(io, object).await {
            Err(ObjectError::Op(error)) if error.code() == Some(ErrorCode::OVERFLOW) => {}
            done => return done,
        }
    }
    Err(ObjectError::Unsteady { object: object.to_owned() })
}

async fn get_once(io: &impl ObjectIo, object: &str) -> Result<Vec<Bytes>, ObjectError> {
    let mut pieces = Vec::new();
    let (mut offset, mut version) = (0, None);
    loop {
        let assert = version.map(|version| OpKind::AssertVersion { version }.into());
        let read = OpKind::Read { offset, len: PIECE_LEN as u64 }.into();
        let ops = assert.into_iter().chain([read]).collect();
        let OpAnswer { user_version, data, .. } =
            io.operate(object, ops, Payload::default(), OpFlags::default()).await?;
        let len = data.len() as u64;
        pieces.extend(data.segments().iter().map(Segment::data).cloned());
        offset += len;
        if len < PIECE_LEN as u64 || offset >= OBJECT_LEN_MAX {
            return Ok(pieces);
        }
        version = Some(user_version);
    }
}

/// Returns size, modification time and version of an object.
pub async fn stat(io: &impl ObjectIo, object: &str) -> Result<ObjectStat, ObjectError> {
    let ops = vec![OpKind::Stat.into()];
    let answer = io.operate(object, ops, Payload::default(), OpFlags::default()).await?;
    match answer.results.first().map(|result| &result.output) {
        Some(&OpOutput::Stat { size, mtime }) => {
            Ok(ObjectStat { size, mtime, user_version: answer.user_version })
        }
        _ => Err(OpError::BadAnswer { object: object.to_owned() }.into()),
    }
}

/// Removes an object. Fails if it does not exist.
pub async fn rm(io: &impl ObjectIo, object: &str) -> Result<(), ObjectError> {
    // Removal is possible in a full cluster, because it frees space.
    let ops = vec![OpKind::Delete.into()];
    io.operate(object, ops, Payload::default(), OpFlags::FULL_TRY).await?;
    Ok(())
}

/// Calls `each` for every object of the pool, in no particular order, until it returns false.
pub async fn ls(io: &impl ObjectIo, mut each: impl FnMut(ObjectId) -> bool) -> Result<(), ObjectError> {
    let mut after = None;
    loop {
        let page = io.list(after, LS_PAGE).await?;
        for object in page.objects {
            if !each(object) {
                return Ok(());
            }
        }
        match page.next {
            Some(next) => after = Some(next),
            None => return Ok(()),
        }
    }
}
