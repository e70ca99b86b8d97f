//! The usual values of the fast path, encoded as [`crate::codec`] would, at a fifth of its instructions.
//!
//! Any other value, and any doubtful input, is declined with `None` and left to the codec. Debug builds compare the two
//! on every use.

use crate::codec::List;
use crate::op::{Op, OpFlags, OpKind, OpOutput, OpReply, OpRequest, OpResult, SnapContext};
use crate::{ErrorCode, RequestId};
use cairn_types::{Epoch, ObjectId, PgId, PoolId, SnapId, Timestamp};

/// Most elements of a sequence.
const COUNT_MAX: u64 = 64;

/// A value with a fast encoding. That of a message has only fields of the first level.
pub trait Flat: Sized {
    /// Length of the shortest encoding. One check for it makes the compiler drop those of the single fields.
    const LEN_MIN: usize;

    /// [`Self::LEN_MIN`], for a value whose type is not named.
    #[inline(always)]
    fn len_min(&self) -> usize {
        Self::LEN_MIN
    }

    /// Writes the value to the front of `out`, and advances that.
    fn put(&self, out: &mut &mut [u8]) -> Option<()>;

    /// Reads a value from the front of `input`, and advances that.
    fn take(input: &mut &[u8]) -> Option<Self>;
}

/// [`Flat::LEN_MIN`] of a struct's field.
pub const fn len_min_of<S, T: Flat>(_field: fn(&S) -> &T) -> usize {
    T::LEN_MIN
}

/// Reads the next field of a struct, whose fields from this one on take at least `rest` bytes.
#[inline(always)]
pub fn take_field<T: Flat>(input: &mut &[u8], rest: &mut usize) -> Option<T> {
    (input.len() >= *rest).then_some(())?;
    *rest -= T::LEN_MIN;
    T::take(input)
}

/// Implements [`Flat`] for structs. Their fields must be listed in the order of their declaration.
#[macro_export]
macro_rules! flat {
    ($($name:ty { $($field:tt),* })*) => {$(
        impl $crate::flat::Flat for $name {
            const LEN_MIN: usize = 0 $(+ $crate::flat::len_min_of::<Self, _>(|value| &value.$field))*;

            #[inline(always)]
            fn put(&self, out: &mut &mut [u8]) -> Option<()> {
                let mut rest = Self::LEN_MIN;
                $(
                    (out.len() >= rest).then_some(())?;
                    $crate::flat::Flat::put(&self.$field, out)?;
                    rest -= $crate::flat::Flat::len_min(&self.$field);
                )*
                (rest == 0).then_some(())
            }

            #[inline(always)]
            fn take(input: &mut &[u8]) -> Option<Self> {
                let mut rest = Self::LEN_MIN;
                Some(Self { $($field: $crate::flat::take_field(input, &mut rest)?),* })
            }
        }
    )*};
}

macro_rules! integers {
    ($($name:ty)*) => {$(
        impl Flat for $name {
            const LEN_MIN: usize = size_of::<Self>();

            #[inline(always)]
            fn put(&self, out: &mut &mut [u8]) -> Option<()> {
                out.split_off_mut(..size_of::<Self>())?.copy_from_slice(&self.to_le_bytes());
                Some(())
            }

            #[inline(always)]
            fn take(input: &mut &[u8]) -> Option<Self> {
                Some(Self::from_le_bytes(input.split_off(..size_of::<Self>())?.try_into().ok()?))
            }
        }
    )*};
}

integers!(u8 u32 u64 i32 i64);

flat! {
    Epoch { 0 } ErrorCode { 0 } OpFlags { 0 } PoolId { 0 } SnapId { 0 } Timestamp { 0 }
    PgId { pool, seed }
    RequestId { client, incarnation, tid }
    ObjectId { pool, hash, namespace, key, name, snap }
    SnapContext { seq, ids, since }
    OpRequest { request, answered_below, age_ms, epoch, pg, object, snaps, mtime, flags, ops }
    OpResult { code, output }
    OpReply { request, epoch, code, user_version, results }
}

/// Writes a byte string with its length.
#[inline(always)]
pub fn put_bytes(bytes: &[u8], out: &mut &mut [u8]) -> Option<()> {
    (bytes.len() as u64).put(out)?;
    if !bytes.is_empty() {
        out.split_off_mut(..bytes.len())?.copy_from_slice(bytes);
    }
    Some(())
}

/// Reads a byte string with its length.
#[inline(always)]
pub fn take_bytes<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = u64::take(input)?.try_into().ok()?;
    input.split_off(..len)
}

impl Flat for String {
    const LEN_MIN: usize = 8;

    #[inline(always)]
    fn put(&self, out: &mut &mut [u8]) -> Option<()> {
        put_bytes(self.as_bytes(), out)
    }

    #[inline(always)]
    fn take(input: &mut &[u8]) -> Option<Self> {
        match take_bytes(input)? {
            [] => Some(String::new()),
            text => String::from_utf8(text.to_vec()).ok(),
        }
    }
}

#[inline(always)]
fn put_all<T: Flat>(all: &[T], out: &mut &mut [u8]) -> Option<()> {
    (all.len() as u64).put(out)?;
    for one in all {
        one.put(out)?;
    }
    Some(())
}

impl<T: Flat> Flat for Vec<T> {
    const LEN_MIN: usize = 8;

    #[inline(always)]
    fn put(&self, out: &mut &mut [u8]) -> Option<()> {
        put_all(self, out)
    }

    #[inline(always)]
    fn take(input: &mut &[u8]) -> Option<Self> {
        let count = u64::take(input).filter(|count| *count <= COUNT_MAX)?;
        match count {
            0 => return Some(Vec::new()),
            1 => return Some(vec![T::take(input)?]),
            _ => {}
        }
        let mut all = Vec::with_capacity(count as usize);
        for _ in 0..count {
            all.push(T::take(input)?);
        }
        Some(all)
    }
}

impl<T: Flat> Flat for List<T> {
    const LEN_MIN: usize = 8;

    #[inline(always)]
    fn put(&self, out: &mut &mut [u8]) -> Option<()> {
        put_all(self, out)
    }

    #[inline(always)]
    fn take(input: &mut &[u8]) -> Option<Self> {
        Vec::take(input).map(List::from)
    }
}

/// Positions of variants in [`OpKind`].
const READ: u32 = 1;
const WRITE: u32 = 4;

impl Flat for Op {
    const LEN_MIN: usize = 21;

    #[inline(always)]
    fn put(&self, out: &mut &mut [u8]) -> Option<()> {
        let (variant, offset, len) = match self.kind {
            OpKind::Read { offset, len } => (READ, offset, len),
            OpKind::Write { offset, len } => (WRITE, offset, len),
            _ => return None,
        };
        variant.put(out)?;
        offset.put(out)?;
        len.put(out)?;
        u8::from(self.fail_ok).put(out)
    }

    #[inline(always)]
    fn take(input: &mut &[u8]) -> Option<Self> {
        let kind = match (u32::take(input)?, u64::take(input)?, u64::take(input)?, u8::take(input)?) {
            (READ, offset, len, 0) => OpKind::Read { offset, len },
            (WRITE, offset, len, 0) => OpKind::Write { offset, len },
            _ => return None,
        };
        Some(Op { kind, fail_ok: false })
    }
}

impl Flat for OpOutput {
    const LEN_MIN: usize = 4;

    #[inline(always)]
    fn put(&self, out: &mut &mut [u8]) -> Option<()> {
        match self {
            OpOutput::None => 0_u32.put(out),
            OpOutput::Data { len } => 1_u32.put(out).and_then(|()| len.put(out)),
            _ => None,
        }
    }

    #[inline(always)]
    fn take(input: &mut &[u8]) -> Option<Self> {
        match u32::take(input)? {
            0 => Some(OpOutput::None),
            1 => Some(OpOutput::Data { len: u64::take(input)? }),
            _ => None,
        }
    }
}
