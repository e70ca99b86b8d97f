//! Adapters for programs that were written for release 0.1.0. Those of `Store` are in `store::bounded`.

use crate::device::sim::Image;
use crate::format::codec::{Malformed, Reader};
use crate::txn::{Edit, Op};
use bytes::Bytes;
use cairn_types::{ObjectId, PgId};

/// Constructors in place of former tuple variants. As variants they would break every exhaustive `match`.
#[allow(non_snake_case)]
impl Op {
    /// A single [`Edit::Touch`].
    #[deprecated(note = "use `Op::edit` with `Edit::Touch`")]
    pub fn Touch(pg: PgId, object: ObjectId) -> Op {
        Op::edit(pg, object.into(), Edit::Touch)
    }

    /// A single [`Edit::Remove`].
    #[deprecated(note = "use `Op::edit` with `Edit::Remove`")]
    pub fn Remove(pg: PgId, object: ObjectId) -> Op {
        Op::edit(pg, object.into(), Edit::Remove)
    }

    /// A single [`Edit::SetXattrs`].
    #[deprecated(note = "use `Op::edit` with `Edit::SetXattrs`")]
    pub fn SetXattrs(pg: PgId, object: ObjectId, xattrs: Vec<(String, Bytes)>) -> Op {
        Op::edit(pg, object.into(), Edit::SetXattrs(xattrs))
    }

    /// A single [`Edit::RemoveXattr`].
    #[deprecated(note = "use `Op::edit` with `Edit::RemoveXattr`")]
    pub fn RemoveXattr(pg: PgId, object: ObjectId, name: String) -> Op {
        Op::edit(pg, object.into(), Edit::RemoveXattr(name))
    }

    /// A single [`Edit::OmapSet`].
    #[deprecated(note = "use `Op::edit` with `Edit::OmapSet`")]
    pub fn OmapSet(pg: PgId, object: ObjectId, entries: Vec<(Bytes, Bytes)>) -> Op {
        Op::edit(pg, object.into(), Edit::OmapSet(entries))
    }

    /// A single [`Edit::OmapRemove`].
    #[deprecated(note = "use `Op::edit` with `Edit::OmapRemove`")]
    pub fn OmapRemove(pg: PgId, object: ObjectId, keys: Vec<Bytes>) -> Op {
        Op::edit(pg, object.into(), Edit::OmapRemove(keys))
    }

    /// A single [`Edit::OmapClear`].
    #[deprecated(note = "use `Op::edit` with `Edit::OmapClear`")]
    pub fn OmapClear(pg: PgId, object: ObjectId) -> Op {
        Op::edit(pg, object.into(), Edit::OmapClear)
    }

    /// A single [`Edit::OmapSetHeader`].
    #[deprecated(note = "use `Op::edit` with `Edit::OmapSetHeader`")]
    pub fn OmapSetHeader(pg: PgId, object: ObjectId, header: Bytes) -> Op {
        Op::edit(pg, object.into(), Edit::OmapSetHeader(header))
    }
}

impl Image {
    /// An image with the given content.
    #[deprecated(note = "use `Image::zeroed` and `write`")]
    pub fn from_bytes(bytes: &[u8]) -> Self {
        let mut image = Image::zeroed(bytes.len() as u64);
        image.write(0, bytes);
        image
    }
}

impl Reader {
    /// As [`Self::bytes`], for UTF-8 text.
    #[deprecated(note = "use `bytes` and `String::from_utf8`")]
    pub fn string(&mut self, limit: usize) -> Result<String, Malformed> {
        String::from_utf8(self.bytes(limit)?.to_vec()).map_err(|_| Malformed)
    }
}
