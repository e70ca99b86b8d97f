//! Extended attributes of an object, kept as they are encoded. Almost every change sets one or two of them, and
//! copies all others.

use super::codec::{Malformed, Put, Reader, len_field};
use crate::limits::{XATTR_NAME_BYTES_MAX, XATTRS_BYTES_MAX};
use bytes::Bytes;
use smallvec::SmallVec;
use std::collections::BTreeMap;

/// Attributes in ascending order of their names.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Xattrs {
    count: u32,
    /// Name and value of each, with their lengths.
    encoded: Box<[u8]>,
}

/// Splits a field with its length off the front of `rest`.
fn field<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (len, after) = rest.split_first_chunk::<4>()?;
    let (field, after) = after.split_at_checked(u32::from_le_bytes(*len) as usize)?;
    *rest = after;
    Some(field)
}

impl Xattrs {
    /// Number of attributes.
    pub fn count(&self) -> usize {
        self.count as usize
    }

    /// Length of all names and values, in bytes.
    pub fn bytes(&self) -> usize {
        self.encoded.len() - 8 * self.count()
    }

    /// Length of all names and values, with their length fields, in bytes.
    pub fn encoded_bytes(&self) -> usize {
        self.encoded.len()
    }

    /// Names and values, in order.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut rest = &self.encoded[..];
        std::iter::from_fn(move || Some((field(&mut rest)?, field(&mut rest)?)))
    }

    /// Names and values by name.
    pub fn to_map(&self) -> BTreeMap<String, Bytes> {
        let entry =
            |(name, value)| (String::from_utf8_lossy(name).into_owned(), Bytes::copy_from_slice(value));
        self.iter().map(entry).collect()
    }

    /// These attributes after others were set. Of several with the same name, the last counts.
    pub fn with(&self, changes: &[(impl AsRef<str>, Bytes)]) -> Xattrs {
        let mut set: SmallVec<(&[u8], &[u8]), 4> =
            changes.iter().map(|(name, value)| (name.as_ref().as_bytes(), &value[..])).collect();
        set.sort_by_key(|(name, _)| *name);
        let added: usize = set.iter().map(|(name, value)| 8 + name.len() + value.len()).sum();
        let mut out = Xattrs::builder(self.encoded.len() + added);
        let mut old = self.iter().peekable();
        for (at, (name, value)) in set.iter().enumerate() {
            if set.get(at + 1).is_some_and(|(next, _)| next == name) {
                continue;
            }
            while let Some(entry) = old.next_if(|(before, _)| before < name) {
                out.put(entry);
            }
            old.next_if(|(before, _)| before == name);
            out.put((name, value));
        }
        old.for_each(|entry| out.put(entry));
        out.finish()
    }

    /// Positions of the values of two attributes in the encoded form, if they have these lengths. The names must be in
    /// order.
    #[inline(always)]
    pub(crate) fn places_for(&self, wanted: [(&str, usize); 2]) -> Option<[usize; 2]> {
        /// Lengths of a name of two bytes and of its value, with that name.
        const HEAD_BYTES: usize = 10;
        let is_at = |at: usize, (name, len): (&str, usize)| match self
            .encoded
            .get(at..)
            .and_then(<[u8]>::first_chunk::<HEAD_BYTES>)
        {
            Some(&[2, 0, 0, 0, a, b, ref own_len @ ..]) => {
                name.as_bytes() == [a, b] && *own_len == len_field(len)
            }
            _ => false,
        };
        // Most objects have no others before them.
        let second = HEAD_BYTES + wanted[0].1;
        if is_at(0, wanted[0]) && is_at(second, wanted[1]) {
            return Some([HEAD_BYTES, second + HEAD_BYTES]);
        }
        self.search_places(wanted)
    }

    #[inline(never)]
    fn search_places(&self, [first, second]: [(&str, usize); 2]) -> Option<[usize; 2]> {
        let mut all = self.iter();
        let mut place = |(name, len): (&str, usize)| {
            let (_, value) = all.find(|(own, _)| *own == name.as_bytes())?;
            (value.len() == len).then(|| value.as_ptr().addr() - self.encoded.as_ptr().addr())
        };
        Some([place(first)?, place(second)?])
    }

    /// Replaces the value at a position of [`Self::places_for`].
    #[inline]
    pub(crate) fn overwrite(&mut self, at: usize, value: &[u8]) {
        self.encoded[at..at + value.len()].copy_from_slice(value);
    }

    /// These attributes without one of them; `None` if there is no such attribute.
    pub fn without(&self, name: &str) -> Option<Xattrs> {
        let mut out = Xattrs::builder(self.encoded.len());
        self.iter().filter(|(other, _)| *other != name.as_bytes()).for_each(|entry| out.put(entry));
        (out.count < self.count).then(|| out.finish())
    }

    fn builder(capacity: usize) -> Builder {
        Builder { count: 0, encoded: Vec::with_capacity(capacity) }
    }

    /// Appends number and attributes.
    #[inline(always)]
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_fields([&self.count.to_le_bytes(), &self.encoded]);
    }

    /// Reads what [`Self::encode`] has written.
    pub fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        let count = reader.u32()?;
        let all = reader.rest();
        let mut room = XATTRS_BYTES_MAX;
        let mut last: Option<Bytes> = None;
        for _ in 0..count {
            let name = reader.bytes(XATTR_NAME_BYTES_MAX)?;
            let value = reader.bytes(XATTRS_BYTES_MAX)?;
            room = room.checked_sub(name.len() + value.len()).ok_or(Malformed)?;
            if std::str::from_utf8(&name).is_err() || last.is_some_and(|last| last >= name) {
                return Err(Malformed);
            }
            last = Some(name);
        }
        Ok(Xattrs { count, encoded: all[..all.len() - reader.left()].into() })
    }
}

struct Builder {
    count: u32,
    encoded: Vec<u8>,
}

impl Builder {
    fn put(&mut self, (name, value): (&[u8], &[u8])) {
        self.count += 1;
        self.encoded.put_bytes(name);
        self.encoded.put_bytes(value);
    }

    fn finish(self) -> Xattrs {
        Xattrs { count: self.count, encoded: self.encoded.into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(entries: &[(&str, &'static str)]) -> Xattrs {
        let entries: Vec<_> =
            entries.iter().map(|(name, value)| (*name, Bytes::from_static(value.as_bytes()))).collect();
        Xattrs::default().with(&entries)
    }

    #[test]
    fn the_last_value_of_a_name_counts() {
        let before = of(&[("c", "1"), ("a", "1"), ("a", "2")]);
        assert_eq!(before, of(&[("a", "2"), ("c", "1")]));
        let after = before.with(&[("b", Bytes::from_static(b"3")), ("c", Bytes::from_static(b"4"))]);
        assert_eq!(after, of(&[("a", "2"), ("b", "3"), ("c", "4")]));
        assert_eq!((after.count(), after.bytes(), after.encoded_bytes()), (3, 6, 30));
        assert_eq!(after.without("b"), Some(of(&[("a", "2"), ("c", "4")])));
        assert_eq!(after.without("d"), None);
        assert_eq!(after.to_map()["c"], "4");
    }
}
