//! Object classes: methods that run on the OSD, over the same view of the object as the other operations of
//! their request.
//!
//! Names, arguments, answers and stored formats are those of Ceph's classes (`src/cls`), so that operators'
//! knowledge and tools for images and locks apply.

mod gaps;
mod lock;
mod lost;
mod rbd;

pub use gaps::fill_of;
pub use rbd::{begin_rollback, restored_map};

use super::Sender;
use super::work::{Stop, Work, fail};
use bytes::Bytes;
use cairn_types::Timestamp;
use cairn_wire::ErrorCode;
use cairn_wire::ceph::{Malformed, Reader, Writer};
use cairn_wire::op::{CALL_LEN_MAX, OBJECT_LEN_MAX};

/// Converts invalid arguments to EINVAL.
impl From<Malformed> for Stop {
    fn from(_: Malformed) -> Self {
        Stop::Fail(ErrorCode::INVAL)
    }
}

/// Context of a method call.
pub struct Call<'a, 'v> {
    /// Object that the method works on.
    pub work: &'a mut Work<'v>,
    /// Client that calls.
    pub sender: &'a Sender,
    /// Wall clock of the primary.
    pub now: Timestamp,
}

/// Result of a method.
type Answer = Result<Bytes, Stop>;

/// Registered method.
pub struct Method {
    name: &'static str,
    /// Whether it may change the object.
    pub writes: bool,
    /// Longest input and output, bytes.
    pub len_max: usize,
    /// Function that runs it on the given input.
    pub run: fn(&mut Call<'_, '_>, &Bytes) -> Answer,
}

const fn reads(name: &'static str, run: fn(&mut Call<'_, '_>, &Bytes) -> Answer) -> Method {
    Method { name, writes: false, len_max: CALL_LEN_MAX, run }
}

const fn writes(name: &'static str, run: fn(&mut Call<'_, '_>, &Bytes) -> Answer) -> Method {
    Method { name, writes: true, len_max: CALL_LEN_MAX, run }
}

/// A method that takes or returns the data of a whole object.
const fn large(method: Method) -> Method {
    Method { len_max: OBJECT_LEN_MAX as usize, ..method }
}

/// The class `cairn`.
const OWN_METHODS: &[Method] = &[
    reads("lost_get", lost::get),
    writes("lost_set", lost::set),
    reads(cairn_wire::rbd::gaps::GET, gaps::get),
    writes(cairn_wire::rbd::gaps::FILL, gaps::fill),
];

/// Method with these names.
pub fn find(class: &str, method: &str) -> Option<&'static Method> {
    let methods = match class {
        "cairn" => OWN_METHODS,
        "lock" => lock::METHODS,
        "rbd" => rbd::METHODS,
        _ => return None,
    };
    methods.iter().find(|known| known.name == method)
}

/// Empty answer.
fn nothing() -> Answer {
    Ok(Bytes::new())
}

/// Answer that `fill` writes.
fn answer(fill: impl FnOnce(&mut Writer)) -> Answer {
    let mut out = Writer::default();
    fill(&mut out);
    Ok(out.finish())
}

/// Decodes a stored value. EIO if it is damaged.
fn stored<T>(bytes: &[u8], decode: impl FnOnce(&mut Reader<'_>) -> Result<T, Malformed>) -> Result<T, Stop> {
    decode(&mut Reader::new(bytes)).map_err(|Malformed| Stop::Fail(ErrorCode::IO))
}

impl Call<'_, '_> {
    /// Decoded value of an omap key; `None` if the key does not exist.
    fn get<T>(
        &mut self,
        key: &str,
        decode: impl FnOnce(&mut Reader<'_>) -> Result<T, Malformed>,
    ) -> Result<Option<T>, Stop> {
        match self.work.omap_get(key.as_bytes())? {
            Some(value) => stored(&value, decode).map(Some),
            None => Ok(None),
        }
    }

    /// Decoded value of an omap key; ENOENT if the key does not exist.
    fn need<T>(
        &mut self,
        key: &str,
        decode: impl FnOnce(&mut Reader<'_>) -> Result<T, Malformed>,
    ) -> Result<T, Stop> {
        match self.get(key, decode)? {
            Some(value) => Ok(value),
            None => fail(ErrorCode::NOENT),
        }
    }

    fn set(&mut self, key: &str, fill: impl FnOnce(&mut Writer)) -> Result<(), Stop> {
        let mut value = Writer::default();
        fill(&mut value);
        self.work.omap_set(&[(key_bytes(key), value.finish())])
    }

    fn remove(&mut self, key: &str) -> Result<(), Stop> {
        self.work.omap_remove(&[key_bytes(key)])
    }
}

fn key_bytes(key: &str) -> Bytes {
    Bytes::copy_from_slice(key.as_bytes())
}
