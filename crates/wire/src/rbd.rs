//! Metadata of images, snapshots and clones as RBD stores it in the omap of an image's header. OSDs write it in
//! the methods of the class `rbd`, and clients read it.

pub mod gaps;
pub mod object_map;

use crate::ceph::{Malformed, Reader, Writer};
use cairn_types::{PoolId, SnapId, Timestamp};

/// Start of the keys of snapshots.
pub const SNAPSHOT_PREFIX: &str = "snapshot_";
/// Snapshot that may be removed.
pub const UNPROTECTED: u8 = 0;
/// Snapshot that cannot be removed.
pub const PROTECTED: u8 = 2;
/// Namespace of snapshots that users make: type `u32` 0.
pub const USER_NAMESPACE: [u8; 4] = [0; 4];
/// Start of the namespace of snapshots that were removed while they had clones: type `u32` 2.
pub const TRASH_NAMESPACE: [u8; 4] = [2, 0, 0, 0];

/// Omap key in the header of an unfinished image; an extension by cairn. Its value is the header that the
/// image will have or had. The key `size` is missing meanwhile.
pub const UNFINISHED: &str = "cairn.unfinished";
/// Omap key in the header of an image that is being rolled back; an extension by cairn. Its value is the number
/// of the snapshot (`u64`). The image can be opened again when a rollback has ended.
pub const ROLLBACK: &str = "cairn.rollback";
/// Omap key in the header of an image that has a part of a diff; an extension by cairn. Its value says which diff.
pub const IMPORT: &str = "cairn.import";
/// Omap key in the header of a copy of an image in another cluster; an extension by cairn. Such an image is not
/// written by clients.
pub const MIRROR: &str = "cairn.mirror";
/// Omap key in the header of an image that an RBD client has ever locked or configured; an extension by cairn. Its
/// object maps may be flagged as invalid, and do not name deleted objects.
pub const SHARED: &str = "cairn.shared";
/// Key in the header of an image that is in an RBD group.
pub const GROUP_REF: &str = "rbd_group_ref";

const TRASH_NAME_MIDDLE: &str = "-0000-4000-8000-";

/// Name for a snapshot in the trash. RBD draws a UUID; the number is as unique, and needs no randomness.
pub fn trash_name(snap: SnapId, now: Timestamp) -> String {
    format!("{:08x}{TRASH_NAME_MIDDLE}{:012x}", now.0 as u32, snap.0)
}

/// Returns whether a name has the form of [`trash_name`].
pub fn is_trash_name(name: &str) -> bool {
    name.get(8..24) == Some(TRASH_NAME_MIDDLE)
}

pub fn snapshot_key(snap: SnapId) -> String {
    format!("{SNAPSHOT_PREFIX}{:016x}", snap.0)
}

/// Omap key in the header of an image; an extension by cairn. If its value (`u64`, 0 without it) is the number of
/// the newest snapshot that the image ever had, each snapshot of users can be found by [`snap_name_key`].
pub const SNAP_NAMES: &str = "cairn.snapnames";

/// Key that finds a user's snapshot by its name; an extension by cairn. Its value is the snapshot's number (`u64`).
pub fn snap_name_key(name: &str) -> String {
    format!("cairn.snapname.{name}")
}

/// Key of the list of a snapshot's clones.
pub fn children_key(snap: SnapId) -> String {
    format!("snap_children_{:016x}", snap.0)
}

/// Writes an optional number.
pub fn put_optional(out: &mut Writer, value: Option<u64>) {
    match value {
        Some(value) => out.u8(1).u64(value),
        None => out.u8(0),
    };
}

/// Reads an optional number.
pub fn optional(from: &mut Reader<'_>) -> Result<Option<u64>, Malformed> {
    Ok(if from.u8()? != 0 { Some(from.u64()?) } else { None })
}

/// A snapshot of an image.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Snapshot {
    /// Number within the pool.
    pub id: SnapId,
    /// Name within the image.
    pub name: String,
    /// Size of the image at that time, bytes.
    pub size: u64,
    /// [`UNPROTECTED`], [`PROTECTED`], or 1 while it is being unprotected.
    pub protection: u8,
    /// Flags of the image at that time.
    pub flags: u64,
    /// Type of the snapshot (`u32`) and its details.
    pub namespace: Vec<u8>,
    /// Time of its creation.
    pub created: Timestamp,
    /// Number of its clones.
    pub children: u32,
    /// Part of the image, from its start, that showed the parent's data where it had none of its own. `None` if
    /// the image had no parent.
    pub parent_overlap: Option<u64>,
}

impl Snapshot {
    /// Returns whether a user made it, not a group or the trash.
    pub fn is_users(&self) -> bool {
        self.namespace.starts_with(&USER_NAMESPACE)
    }

    /// Returns whether it was removed, and stays only for its clones.
    pub fn is_in_trash(&self) -> bool {
        self.namespace.starts_with(&TRASH_NAMESPACE)
    }

    /// Decodes the stored form. The first seven versions of the format are from releases that cannot have
    /// written to a cluster of cairn.
    pub fn decode(from: &mut Reader<'_>) -> Result<Snapshot, Malformed> {
        let (version, mut from) = from.section(8)?;
        if version < 8 {
            return Err(Malformed);
        }
        let (id, name, size) = (SnapId(from.u64()?), from.string()?.to_owned(), from.u64()?);
        let (protection, flags) = (from.u8()?, from.u64()?);
        let (_, namespace) = from.section(1)?;
        let (namespace, created, children) = (namespace.rest().to_vec(), from.time()?, from.u32()?);
        let parent_overlap = optional(&mut from)?;
        Ok(Snapshot { id, name, size, protection, flags, namespace, created, children, parent_overlap })
    }

    /// Encodes the stored form.
    pub fn encode(&self, out: &mut Writer) {
        out.section(8, 8, |out| {
            out.u64(self.id.0).string(&self.name).u64(self.size).u8(self.protection).u64(self.flags);
            out.section(1, 1, |out| _ = out.put(&self.namespace));
            out.time(self.created).u32(self.children);
            put_optional(out, self.parent_overlap);
        });
    }
}

/// The snapshot of which an image is a clone.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ParentSpec {
    /// Pool of the parent; negative if there is no parent.
    pub pool: PoolId,
    /// Namespace of the parent within the pool.
    pub namespace: String,
    pub image: String,
    /// Snapshot of the parent.
    pub snap: SnapId,
}

impl ParentSpec {
    /// Value for an image without parent.
    pub fn none() -> ParentSpec {
        let (namespace, image) = (String::new(), String::new());
        ParentSpec { pool: PoolId(-1), namespace, image, snap: SnapId::HEAD }
    }

    /// Returns whether there is a parent.
    pub fn exists(&self) -> bool {
        self.pool.0 >= 0 && !self.image.is_empty() && self.snap != SnapId::HEAD
    }

    fn fields(from: &mut Reader<'_>) -> Result<ParentSpec, Malformed> {
        let (pool, namespace) = (PoolId(from.i64()?), from.string()?.to_owned());
        Ok(ParentSpec { pool, namespace, image: from.string()?.to_owned(), snap: SnapId(from.u64()?) })
    }

    fn put_fields(&self, out: &mut Writer) {
        out.i64(self.pool.0).string(&self.namespace).string(&self.image).u64(self.snap.0);
    }

    /// Decodes the form in messages.
    pub fn decode(from: &mut Reader<'_>) -> Result<ParentSpec, Malformed> {
        let (_, mut from) = from.section(1)?;
        Self::fields(&mut from)
    }

    /// Encodes the form in messages.
    pub fn encode(&self, out: &mut Writer) {
        out.section(1, 1, |out| self.put_fields(out));
    }
}

/// The parent of an image, and the part of the image that it still covers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Parent {
    pub spec: ParentSpec,
    /// Part of the image, from its start, that shows the parent's data where it has none of its own. `None` if
    /// only older snapshots of the image need the parent.
    pub overlap: Option<u64>,
}

impl Parent {
    /// Decodes the stored form.
    pub fn decode(from: &mut Reader<'_>) -> Result<Parent, Malformed> {
        let (version, mut from) = from.section(2)?;
        if version < 2 {
            // An earlier format, of releases that cannot have written to this cluster.
            return Err(Malformed);
        }
        Ok(Parent { spec: ParentSpec::fields(&mut from)?, overlap: optional(&mut from)? })
    }

    /// Encodes the stored form.
    pub fn encode(&self, out: &mut Writer) {
        out.section(2, 2, |out| {
            self.spec.put_fields(out);
            put_optional(out, self.overlap);
        });
    }
}

/// A clone of a snapshot.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Child {
    /// Pool of the clone.
    pub pool: PoolId,
    /// Id of the clone.
    pub image: String,
    /// Namespace of the clone within its pool.
    pub namespace: String,
}

impl Child {
    /// Decodes the stored form, which is also the form in messages.
    pub fn decode(from: &mut Reader<'_>) -> Result<Child, Malformed> {
        let (version, mut from) = from.section(2)?;
        let (pool, image) = (PoolId(from.i64()?), from.string()?.to_owned());
        let namespace = if version >= 2 { from.string()?.to_owned() } else { String::new() };
        Ok(Child { pool, image, namespace })
    }

    /// Encodes the stored form.
    pub fn encode(&self, out: &mut Writer) {
        out.section(2, 1, |out| {
            out.i64(self.pool.0).string(&self.image).string(&self.namespace);
        });
    }

    /// Decodes a list.
    pub fn decode_all(from: &mut Reader<'_>) -> Result<Vec<Child>, Malformed> {
        (0..from.count(18)?).map(|_| Child::decode(from)).collect()
    }

    /// Encodes a list. RBD keeps it ordered and without duplicates.
    pub fn encode_all(all: &[Child], out: &mut Writer) {
        out.u32(all.len() as u32);
        all.iter().for_each(|child| child.encode(out));
    }
}

/// Start of the keys of images in the trash. The id of the image follows.
pub const TRASH_PREFIX: &str = "id_";

/// An image in the trash.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Trashed {
    /// Who removed it: 0 for a user.
    pub source: u8,
    /// Name that it had.
    pub name: String,
    /// Time of its removal.
    pub removed: Timestamp,
    /// Time until which it is to be kept.
    pub kept_until: Timestamp,
    /// One of [`Trashed::KEPT`], [`Trashed::MOVES`], [`Trashed::IS_DELETED`] and [`Trashed::RETURNS`].
    pub state: u8,
}

impl Trashed {
    /// Nothing is being done with it.
    pub const KEPT: u8 = 0;
    /// It is being moved to the trash, and may still have its name.
    pub const MOVES: u8 = 1;
    /// It is being deleted.
    pub const IS_DELETED: u8 = 2;
    /// It is being restored, and may have a name again.
    pub const RETURNS: u8 = 3;

    /// Decodes the stored form, which is also the form in messages.
    pub fn decode(from: &mut Reader<'_>) -> Result<Trashed, Malformed> {
        let (version, mut from) = from.section(2)?;
        Ok(Trashed {
            source: from.u8()?,
            name: from.string()?.to_owned(),
            removed: from.time()?,
            kept_until: from.time()?,
            // Version 1 did not have this field.
            state: if version >= 2 { from.u8()? } else { Trashed::KEPT },
        })
    }

    /// Encodes the stored form.
    pub fn encode(&self, out: &mut Writer) {
        out.section(2, 1, |out| {
            out.u8(self.source).string(&self.name).time(self.removed).time(self.kept_until).u8(self.state);
        });
    }
}
