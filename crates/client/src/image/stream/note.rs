//! The note in the header of an image that has a part of a diff.

use bytes::Bytes;
use cairn_wire::ceph::{Malformed, Reader, Writer};

/// The diff that is being imported. What it does not have is empty.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ImportNote {
    /// Name of the snapshot from which it starts.
    pub from: String,
    /// Name of the snapshot with which it ends.
    pub to: String,
    /// Size of the image at its end, bytes.
    pub size: u64,
    /// Origin of the snapshot with which it ends.
    pub origin: String,
}

impl ImportNote {
    pub fn encode(&self) -> Bytes {
        let mut out = Writer::default();
        out.string(&self.from).string(&self.to).u64(self.size).string(&self.origin);
        out.finish()
    }

    /// Returns `None` for a note of level 1. That did not close the image, which may have been in use ever since.
    pub fn decode(stored: &mut Reader<'_>) -> Result<Option<Self>, Malformed> {
        let (from, to, size) = (stored.string()?.to_owned(), stored.string()?.to_owned(), stored.u64()?);
        if stored.is_empty() {
            return Ok(None);
        }
        Ok(Some(ImportNote { from, to, size, origin: stored.string()?.to_owned() }))
    }
}
