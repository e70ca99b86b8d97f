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
    /// Writes the value to the front of `out`, and advances that.
    fn put(&self, out: &mut &mut [u8]) -> Option<()>;

    /// Reads a value from the front of `input`, and advances that.
    fn take(input: &mut &[u8]) -> Option<Self>;
}

/// Implements [`Flat`] for structs. Their fields must be listed in the order of their declaration.
#[macro_export]
macro_rules! flat {
    ($($name:ty { $($field:tt),* })*) => {$(
        impl $crate::flat::Flat for $name {
            #[inline(always)]
            fn put(&self, out: &mut &mut [u8]) -> Option<()> {
                $($crate::flat::Flat::put(&self.$field, out)?;)*
                Some(())
            }

            #[inline(always)]
            fn take(input: &mut &[u8]) -> Option<Self> {
                Some(Self { $($field: $crate::flat::Flat::take(input)?),* })
            }
        }
    )*};
}

macro_rules! integers {
    ($($name:ty)*) => {$(
        impl Flat for $name {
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
    all.iter().try_for_each(|one| one.put(out))
}

impl<T: Flat> Flat for Vec<T> {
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
