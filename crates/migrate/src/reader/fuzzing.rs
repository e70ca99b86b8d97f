//! The body of the fuzz target `legacy_format`.

use crate::reader::codec::Reader;
use crate::reader::image::{self, Header};
use crate::reader::map::Increment;
use crate::reader::mon::{Log, State};
use crate::reader::pg::{Info, Object, missing};
use crate::reader::store::format::{Head, ObjectKey, PG_KEY_LEN, RecordHeader, Superblock, shard};
use crate::reader::store::log::Changes;

/// Gives the bytes to every decoder, below the checksums that would reject them.
///
/// # Panics
/// If a decoder has a bug.
pub fn decode(bytes: &[u8]) {
    _ = Superblock::decode(bytes);
    _ = bytes.first_chunk().and_then(Superblock::version);
    _ = bytes.get(8..).and_then(<[u8]>::first_chunk).and_then(|store| RecordHeader::decode(bytes, store));
    _ = Head::decode(bytes);
    _ = shard(bytes);
    _ = Changes::default().apply(bytes, bytes.len() as u64);
    if let Ok(key) = ObjectKey::decode(bytes) {
        assert_eq!(key.encode(&bytes[..PG_KEY_LEN]), bytes);
    }
    _ = Info::decode(bytes);
    _ = missing(bytes);
    _ = Log::decode(bytes);
    _ = Log::default().base(bytes);
    _ = Log::default().batch(bytes);
    _ = Increment::decode(&mut Reader(bytes));
    if let Ok(mut state) = State::decode(bytes) {
        _ = state.apply(&bytes[bytes.len() / 2..]);
    }
    let field = |key: &str| (key.into(), bytes.to_vec());
    let omap = ["size", "order", "object_prefix", "features"].map(field).into();
    let object = Object { data: bytes.to_vec(), omap, ..Object::default() };
    _ = (image::id(&object), Header::decode(&object));
    _ = str::from_utf8(bytes).map(image::data_object);
}
