//! Names, keys and feature bits of RBD format 2. They must never change, because images created by other
//! software use them.

use bytes::Bytes;
use cairn_crush::placement::{NameHasher, object_hash};
use cairn_types::SnapId;
pub use cairn_wire::rbd::gaps::FEATURE_PARTIAL_COPY_UP;
pub use cairn_wire::rbd::{IMPORT, MIRROR, ROLLBACK, SHARED, UNFINISHED};

/// Object with the list of the pool's images: omap `name_NAME` → id, `id_ID` → name.
pub const DIRECTORY: &str = "rbd_directory";
/// Start of the omap keys in the directory for temporary snapshots; an extension by cairn. See `temporary`.
pub const COPY_PREFIX: &str = "cairn.copy.";
/// Object with the images in the pool's trash: omap `id_ID` → former name and times.
pub const TRASH: &str = "rbd_trash";
/// Object with the settings of the pool: omap `metadata_KEY`.
pub const POOL_INFO: &str = "rbd_info";
/// Object in the default namespace with the other ones: omap `name_NAME`.
pub const NAMESPACES: &str = "rbd_namespace";
/// Type of the snapshots that are parts of a group's snapshot, and the beginning of their names.
pub const GROUP_SNAP: ([u8; 4], &str) = ([1, 0, 0, 0], ".group.");
/// Object with the pool's clones of RBD's format 1.
pub const CHILDREN: &str = "rbd_children";
/// Omap key in a header with the pool of the data objects (`i64`), if that is another one.
pub const DATA_POOL: &str = "data_pool_id";
/// Omap key in the header of an image that RBD clients made without deep-flatten; an extension by cairn.
pub const DEEP_COPIES: &str = "cairn.deep";
/// Omap key in the header of an image that has ever had a snapshot with an invalid map. The OSD sets it.
pub const INVALID_MAPS: &str = "cairn.invalid_maps";
/// Attribute of the object map that the OSD changes with each rollback by librbd.
pub const RESTORED: &str = "cairn.restored";
/// Attribute of the object map until such a rollback has ended.
pub const RESTORING: &str = "cairn.restoring";
/// Name of the exclusive lock. It is stored in the attribute `lock.rbd_lock` of the header.
pub const LOCK: &str = "rbd_lock";
/// Tag of locks that clients acquire automatically.
pub const LOCK_TAG: &str = "internal";
/// Start of the cookie of such a lock. The cookie of the owner's watch follows.
pub const LOCK_COOKIE_PREFIX: &str = "auto ";

/// Start of the omap keys for numbers of snapshots that the image does not have, or not yet; an extension by
/// cairn. The number follows, with 16 hexadecimal digits. Whoever gets the lock gives them back to the pool.
pub const LEFT_SNAP_PREFIX: &str = "cairn.snap.";
/// Omap key in a header that changes before content is replaced; an extension by cairn. See `readers`.
pub const GENERATION: &str = "cairn.generation";

/// Omap key in a header with the time of the last loss that an operator has accepted; an extension by cairn.
pub const ACCEPTED_LOSS: &str = "cairn.lost_at";

/// Omap key in the header of a mirror with the identity of its source; an extension by cairn. See `pairing`.
pub const SOURCE: &str = "cairn.source";
/// Omap key in the header of an image with copies in other clusters; an extension by cairn. Its value (`u32`) is
/// drawn anew when the image is promoted. The names of its scheduled snapshots have it.
pub const LINE: &str = "cairn.line";
/// Omap key in the header of an image that is mirrored as one of a group; an extension by cairn. Its value (`u64`) is
/// random, never changes, and is passed on to its mirrors.
pub const GLOBAL_ID: &str = "cairn.global_id";

/// Feature bit of images whose snapshots can be cloned.
pub const FEATURE_LAYERING: u64 = 1;
/// Feature bit of images with an exclusive lock.
pub const FEATURE_EXCLUSIVE_LOCK: u64 = 4;
/// Feature bit of images with an object map.
pub const FEATURE_OBJECT_MAP: u64 = 8;
/// Feature bit of images whose object map also tells what has changed since a snapshot.
pub const FEATURE_FAST_DIFF: u64 = 16;
/// Feature bit of clones whose snapshots, too, lose the parent when they are flattened.
pub const FEATURE_DEEP_FLATTEN: u64 = 1 << 5;
/// Feature bit of images whose data is in another pool.
pub const FEATURE_DATA_POOL: u64 = 1 << 7;
/// Feature bit of both images of an `rbd migration`.
pub const FEATURE_MIGRATING: u64 = 1 << 9;
/// Feature bit of images that have clones or are one.
pub const FEATURE_OPERATIONS: u64 = 1 << 8;
/// Features of images that this code creates.
pub const FEATURES_DEFAULT: u64 =
    FEATURE_LAYERING | FEATURE_EXCLUSIVE_LOCK | FEATURE_OBJECT_MAP | FEATURE_FAST_DIFF;
/// Features of images that this code can read and write.
pub const FEATURES_KNOWN: u64 = FEATURES_DEFAULT
    | FEATURE_DEEP_FLATTEN
    | FEATURE_DATA_POOL
    | FEATURE_OPERATIONS
    | FEATURE_PARTIAL_COPY_UP;

/// Base-2 logarithm of the minimum object size: 4 KiB.
pub const ORDER_MIN: u8 = 12;
/// Base-2 logarithm of the maximum object size: 8 MiB.
pub const ORDER_MAX: u8 = 23;
/// Base-2 logarithm of the default object size: 4 MiB.
pub const ORDER_DEFAULT: u8 = 22;
/// Maximum length of an image's name in bytes.
pub const NAME_LEN_MAX: usize = 255;
/// Maximum number of objects in an image: 64 TiB with objects of 4 MiB. The 16 digits of the index in object
/// names would allow far more.
pub const OBJECTS_MAX: u64 = 1 << 24;

/// Name of the object that contains the id of an image.
pub fn id_object(name: &str) -> String {
    format!("rbd_id.{name}")
}

/// Start of the names of header objects.
pub const HEADER_PREFIX: &str = "rbd_header.";

/// Name of the header object, which contains the metadata of an image.
pub fn header_object(id: &str) -> String {
    format!("{HEADER_PREFIX}{id}")
}

/// Name of the object with the object map of an image.
pub fn map_object(id: &str) -> String {
    format!("rbd_object_map.{id}")
}

/// Name of the object with the object map of a snapshot.
pub fn snap_map_object(id: &str, snap: SnapId) -> String {
    format!("{}.{:016x}", map_object(id), snap.0)
}

/// Common prefix of the names of an image's data objects.
pub fn object_prefix(id: &str) -> String {
    format!("rbd_data.{id}")
}

/// Key for the number of a snapshot that the image does not have.
pub fn left_snap_key(snap: SnapId) -> Bytes {
    format!("{LEFT_SNAP_PREFIX}{:016x}", snap.0).into()
}

/// Key for the origin of a snapshot that came with a diff.
pub fn origin_key(snap: SnapId) -> Bytes {
    format!("cairn.origin.{:016x}", snap.0).into()
}

/// Name of a data object.
pub fn data_object(prefix: &str, index: u64) -> String {
    format!("{prefix}.{index:016x}")
}

/// Names the data objects of an image, and hashes these names. Doing that from scratch would take a tenth of the client's
/// instructions for a read.
#[derive(Debug)]
pub struct DataObjects {
    namespace: String,
    prefix: String,
    /// What the names of the first 2^32 have in common.
    beginning: String,
    hasher: NameHasher,
}

impl DataObjects {
    pub(super) fn new(namespace: &str, prefix: &str) -> DataObjects {
        let beginning = format!("{prefix}.00000000");
        let hasher = NameHasher::new(namespace, &beginning);
        DataObjects { namespace: namespace.into(), prefix: prefix.into(), beginning, hasher }
    }

    pub(crate) fn name(&self, index: u64) -> String {
        self.name_and_hash(index).0
    }

    #[inline(always)]
    pub(crate) fn name_and_hash(&self, index: u64) -> (String, u32) {
        let Ok(index) = u32::try_from(index) else { return self.of_far_object(index) };
        let mut name = String::with_capacity(self.beginning.len() + 8);
        name.push_str(&self.beginning);
        name.push_str(str::from_utf8(&hex_digits(index)).expect("digits are ASCII"));
        let hash = self.hasher.hash(&name);
        (name, hash)
    }

    #[cold]
    fn of_far_object(&self, index: u64) -> (String, u32) {
        let name = data_object(&self.prefix, index);
        let hash = object_hash(&self.namespace, "", &name);
        (name, hash)
    }
}

/// Spreads the eight nibbles to bytes, and converts all at once.
#[inline]
fn hex_digits(number: u32) -> [u8; 8] {
    const ONES: u64 = u64::MAX / 0xff;
    let halves = (u64::from(number) << 16 | u64::from(number)) & 0x0000_ffff_0000_ffff;
    let bytes = (halves << 8 | halves) & 0x00ff_00ff_00ff_00ff;
    let nibbles = (bytes << 4 | bytes) & (0x0f * ONES);
    let is_letter = ((nibbles + 6 * ONES) >> 4) & ONES;
    (nibbles + u64::from(b'0') * ONES + is_letter * u64::from(b'a' - b'9' - 1)).to_be_bytes()
}

#[test]
fn data_objects_are_named_by_sixteen_hexadecimal_digits() {
    for (namespace, prefix) in [("", "rbd_data.10226b8b4567"), ("tenant", "rbd_data.1"), ("a", ""), ("", "r")]
    {
        for index in [0, 9, 10, 0x89ab_cdef, 0x0123_4567_89ab_cdef, u64::MAX] {
            let name = format!("{prefix}.{index:016x}");
            let hash = object_hash(namespace, "", &name);
            assert_eq!(DataObjects::new(namespace, prefix).name_and_hash(index), (name, hash));
        }
    }
}
