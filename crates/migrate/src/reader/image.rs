//! The objects that describe an image.

use crate::reader::Object;
use crate::reader::codec::{Reader, text};

/// The object that lists the images of a pool.
pub const DIRECTORY: &str = "rbd_directory";
/// Start of the name of the object that has an image's id. The image's name follows.
pub const ID_PREFIX: &str = "rbd_id.";
/// Start of the name of an image's header. The id follows.
pub const HEADER_PREFIX: &str = "rbd_header.";

/// Layering and the exclusive lock: the features with which that release created images.
const FEATURES: u64 = 1 | 4;

/// The id in an object `rbd_id.NAME`; `None` if it has other content.
pub fn id(object: &Object) -> Option<String> {
    let mut from = Reader(&object.data);
    let id = text(from.blob().ok()?).ok()?;
    (from.0.is_empty() && !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_alphanumeric())).then_some(id)
}

/// Splits the name of a data object into the prefix of its image and its index.
pub fn data_object(name: &str) -> Option<(&str, u64)> {
    let (prefix, digits) = name.rsplit_once('.')?;
    let index = u64::from_str_radix(digits, 16).ok()?;
    (format!("{index:016x}") == digits).then_some((prefix, index))
}

/// The header of an image, without its lock.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Header {
    /// Size in bytes.
    pub size: u64,
    /// Base-2 logarithm of the size of its data objects in bytes.
    pub order: u8,
    /// Start of the names of its data objects.
    pub object_prefix: String,
    /// The omap entries that have its creation time and the metadata of users.
    pub metadata: Vec<(Vec<u8>, Vec<u8>)>,
    /// Whether it has nothing that the client of 8da68bb could not create: snapshots, a parent or other features.
    pub is_plain: bool,
}

impl Header {
    /// `None` if the object is not a header.
    pub fn decode(object: &Object) -> Option<Header> {
        let field = |key: &str| object.omap.get(key.as_bytes()).map(|value| Reader(value));
        let is_link = |key: &Vec<u8>| key == b"parent" || key.starts_with(b"snapshot_");
        let is_metadata = |key: &[u8]| key == b"create_timestamp" || key.starts_with(b"metadata_");
        let metadata = object.omap.iter().filter(|(key, _)| is_metadata(key));
        Some(Header {
            size: field("size")?.u64().ok()?,
            order: field("order")?.u8().ok().filter(|order| *order < 64)?,
            object_prefix: text(field("object_prefix")?.blob().ok()?).ok()?,
            metadata: metadata.map(|(key, value)| (key.clone(), value.clone())).collect(),
            is_plain: field("features")?.u64().ok()? & !FEATURES == 0 && !object.omap.keys().any(is_link),
        })
    }
}
