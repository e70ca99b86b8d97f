//! librbd does not change the header when it rolls an image back. But it first replaces the object map, and the OSD
//! notes that in attributes of the map.

use super::ImageError;
use super::call::{output, run};
use super::names::{RESTORED, RESTORING, map_object};
use crate::io::ObjectIo;
use bytes::Bytes;
use cairn_wire::ErrorCode;
use cairn_wire::op::{Op, OpKind};

/// The last rollback of an image by librbd.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RbdRollback {
    /// Differs from that of each earlier one.
    pub id: Bytes,
    /// Whether it is in progress, or was interrupted.
    pub is_unfinished: bool,
}

/// `None` if there was none, or the image has no map.
pub async fn last(io: &impl ObjectIo, id: &str) -> Result<Option<RbdRollback>, ImageError> {
    let get = |name: &str| Op { kind: OpKind::GetXattr { name: name.into() }, fail_ok: true };
    let answer = match run(io, &map_object(id), vec![get(RESTORED), get(RESTORING)]).await {
        // A map that is lost does not keep anybody from the data.
        Err(error) if matches!(error.code(), Some(ErrorCode::NOENT | ErrorCode::IO)) => return Ok(None),
        answer => answer?,
    };
    let is_unfinished = output(&answer, 1).is_ok();
    Ok(output(&answer, 0).ok().map(|id| RbdRollback { id: id.clone(), is_unfinished }))
}
