//! Frames of msgr2.1. A frame has a preamble, one to four segments, and with more than one segment an epilogue.
//!
//! | mode | on the wire |
//! |---|---|
//! | crc | preamble; first segment and its CRC, unless it is empty; the others; epilogue with their CRCs |
//! | secure | three units of AES-GCM: preamble with 48 bytes of the first segment; its rest; the others and the epilogue |

use crate::{Fault, crc};
use aws_lc_rs::aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use std::collections::VecDeque;

const PREAMBLE_LEN: usize = 32;
const INLINE_LEN: usize = 48;
const CRC_EPILOGUE_LEN: usize = 13;
/// Length of a GCM tag, of the epilogue in secure mode, and the unit to which segments are padded there.
const BLOCK_LEN: usize = 16;
/// The states in an epilogue. Linux aborts a frame whose request is withdrawn while it is sent.
const COMPLETE: u8 = 0xe;
const ABORTED: u8 = 0x1;
/// Pieces from this length on are sent from where they are.
const COPY_LEN_MAX: usize = 8 << 10;

/// The key of a connection and the first nonce of each direction; the rest is not used.
pub type ConnectionSecret = [u8; 64];

#[derive(PartialEq, Eq, Debug)]
pub struct Frame {
    pub tag: u8,
    pub segments: [Bytes; 4],
}

/// Encryption of one direction.
pub struct Cipher {
    key: LessSafeKey,
    fixed: u32,
    counter: u64,
}

impl Cipher {
    /// Returns the ciphers for what the server sends, and for what the client sends.
    pub fn pair(secret: &ConnectionSecret) -> [Cipher; 2] {
        [&secret[16..], &secret[28..]].map(|mut nonce| Cipher {
            key: gcm(&secret[..16]),
            fixed: nonce.get_u32_le(),
            counter: nonce.get_u64_le(),
        })
    }

    fn next_nonce(&mut self) -> Nonce {
        let mut nonce = [0; 12];
        nonce[..4].copy_from_slice(&self.fixed.to_le_bytes());
        nonce[4..].copy_from_slice(&self.counter.to_le_bytes());
        self.counter = self.counter.wrapping_add(1);
        Nonce::assume_unique_for_key(nonce)
    }

    /// Encrypts the end of `buf`, and appends the tag.
    fn seal(&mut self, buf: &mut BytesMut, from: usize) {
        let nonce = self.next_nonce();
        let tag = self.key.seal_in_place_separate_tag(nonce, Aad::empty(), &mut buf[from..]);
        buf.extend_from_slice(tag.expect("GCM takes 64 GiB").as_ref());
    }

    /// Takes a unit with `len` bytes before its tag from `input`.
    fn open(&mut self, input: &mut BytesMut, len: usize) -> Result<Bytes, Fault> {
        let (nonce, mut unit) = (self.next_nonce(), input.split_to(len + BLOCK_LEN));
        self.key.open_in_place(nonce, Aad::empty(), &mut unit).map_err(|_| Fault::Damaged)?;
        unit.truncate(len);
        Ok(unit.freeze())
    }
}

pub fn gcm(key: &[u8]) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&AES_128_GCM, key).expect("a key has 16 bytes"))
}

fn padded(len: usize) -> usize {
    len.next_multiple_of(BLOCK_LEN)
}

/// Turns frames into bytes; in crc mode without a cipher.
#[derive(Default)]
pub struct Encoder {
    pub cipher: Option<Cipher>,
}

impl Encoder {
    /// Appends a frame. Each segment after the first may have several pieces.
    pub fn encode(&mut self, tag: u8, first: &[u8], others: [&[Bytes]; 3], out: &mut VecDeque<Bytes>) {
        let lens = others.map(|pieces| pieces.iter().map(Bytes::len).sum::<usize>());
        let used = lens.iter().rposition(|len| *len > 0).map_or(0, |last| last + 1);
        let is_copied = |len: &usize| self.cipher.is_some() || *len < COPY_LEN_MAX;
        let copied: usize = others.iter().copied().flatten().map(Bytes::len).filter(is_copied).sum();
        let mut buf = BytesMut::with_capacity(first.len() + copied + 13 * BLOCK_LEN);
        buf.put_slice(&[tag, used as u8 + 1]);
        for len in [first.len()].iter().chain(&lens[..used]) {
            buf.put_u32_le(*len as u32);
            // The alignment that the receiver is to give it.
            buf.put_u16_le(8);
        }
        buf.resize(PREAMBLE_LEN - 4, 0);
        buf.put_u32_le(crc(0, &buf));
        match &mut self.cipher {
            Some(cipher) => write_secure(cipher, first, &others[..used], &mut buf),
            None => write_crc(first, &others[..used], &mut buf, out),
        }
        out.push_back(buf.freeze());
    }
}

fn write_crc(first: &[u8], others: &[&[Bytes]], buf: &mut BytesMut, out: &mut VecDeque<Bytes>) {
    if !first.is_empty() {
        buf.put_slice(first);
        buf.put_u32_le(crc(!0, first));
    }
    if others.is_empty() {
        return;
    }
    for piece in others.iter().copied().flatten() {
        if piece.len() < COPY_LEN_MAX {
            buf.put_slice(piece)
        } else {
            out.extend([buf.split().freeze(), piece.clone()].into_iter().filter(|part| !part.is_empty()))
        }
    }
    buf.put_u8(COMPLETE);
    for at in 0..3 {
        buf.put_u32_le(
            others.get(at).map_or(0, |pieces| pieces.iter().fold(!0, |sum, piece| crc(sum, piece))),
        );
    }
}

fn write_secure(cipher: &mut Cipher, first: &[u8], others: &[&[Bytes]], buf: &mut BytesMut) {
    let (inline, rest) = first.split_at(first.len().min(INLINE_LEN));
    buf.put_slice(inline);
    buf.resize(PREAMBLE_LEN + INLINE_LEN, 0);
    cipher.seal(buf, 0);
    if !rest.is_empty() {
        let from = buf.len();
        buf.put_slice(rest);
        buf.resize(padded(buf.len()), 0);
        cipher.seal(buf, from);
    }
    if !others.is_empty() {
        let from = buf.len();
        for pieces in others {
            pieces.iter().for_each(|piece| buf.put_slice(piece));
            buf.resize(padded(buf.len()), 0);
        }
        buf.put_u128_le(COMPLETE.into());
        cipher.seal(buf, from);
    }
}

/// The verified beginning of a frame.
struct Preamble {
    tag: u8,
    count: usize,
    /// Lengths of the segments; 0 from `count` on.
    lens: [usize; 4],
    inline: Bytes,
}

impl Preamble {
    fn parse(mut bytes: Bytes, len_max: usize) -> Result<Preamble, Fault> {
        let sum = crc(0, &bytes[..PREAMBLE_LEN - 4]);
        let (tag, count) = (bytes.get_u8(), usize::from(bytes.get_u8()));
        let mut lens = [(); 4].map(|()| (bytes.get_u32_le(), bytes.get_u16_le()).0 as usize);
        let flags = bytes.get_u16_le();
        if bytes.get_u32_le() != sum {
            return Err(Fault::Damaged);
        }
        if !(1..=4).contains(&count) || flags != 0 {
            return Err(Fault::Malformed);
        }
        lens[count..].fill(0);
        match lens.iter().map(|len| *len as u64).sum() {
            len if len > len_max as u64 => Err(Fault::TooLong(len)),
            _ => Ok(Preamble { tag, count, lens, inline: bytes }),
        }
    }

    /// Lengths of the two further units in secure mode, without their tags; 0 for one that is absent.
    fn units(&self) -> [usize; 2] {
        let others = self.lens[1..].iter().copied().map(padded).sum::<usize>();
        [padded(self.lens[0]).saturating_sub(INLINE_LEN), others + usize::from(self.count > 1) * BLOCK_LEN]
    }

    fn read_secure(&self, cipher: &mut Cipher, input: &mut BytesMut) -> Result<([Bytes; 4], u8), Fault> {
        let (mut segments, [rest, others]) = (<[Bytes; 4]>::default(), self.units());
        segments[0] = match rest {
            0 => self.inline.clone(),
            _ => [self.inline.clone(), cipher.open(input, rest)?].concat().into(),
        };
        let mut state = COMPLETE;
        if others > 0 {
            let mut unit = cipher.open(input, others)?;
            (1..4).for_each(|at| segments[at] = unit.split_to(padded(self.lens[at])));
            state = unit[0];
        }
        segments.iter_mut().zip(self.lens).for_each(|(segment, len)| segment.truncate(len));
        Ok((segments, state))
    }

    fn read_crc(&self, input: &mut BytesMut) -> Result<([Bytes; 4], u8), Fault> {
        let (mut segments, mut sums, mut state) = (<[Bytes; 4]>::default(), [!0; 4], COMPLETE);
        if self.lens[0] > 0 {
            (segments[0], sums[0]) = (input.split_to(self.lens[0]).freeze(), input.get_u32_le());
        }
        if self.count > 1 {
            (1..4).for_each(|at| segments[at] = input.split_to(self.lens[at]).freeze());
            state = input.get_u8();
            sums[1..].fill_with(|| input.get_u32_le());
        }
        let checked = if state & 0xf == ABORTED { 1 } else { self.count };
        let is_whole = (0..checked).all(|at| crc(!0, &segments[at]) == sums[at]);
        is_whole.then_some((segments, state)).ok_or(Fault::Damaged)
    }
}

/// Turns bytes into frames. It must not be used after an error.
pub struct Decoder {
    pub cipher: Option<Cipher>,
    /// Limit on the sum of a frame's segments.
    pub len_max: usize,
    begun: Option<Preamble>,
}

impl Decoder {
    pub fn new(len_max: usize) -> Decoder {
        Decoder { cipher: None, len_max, begun: None }
    }

    /// Length that the input must have for the next step.
    pub fn wanted(&self) -> usize {
        match (&self.begun, &self.cipher) {
            (None, None) => PREAMBLE_LEN,
            (None, Some(_)) => PREAMBLE_LEN + INLINE_LEN + BLOCK_LEN,
            (Some(Preamble { count, lens, .. }), None) => {
                lens.iter().sum::<usize>()
                    + usize::from(lens[0] > 0) * 4
                    + usize::from(*count > 1) * CRC_EPILOGUE_LEN
            }
            (Some(begun), Some(_)) => {
                begun.units().iter().filter(|len| **len > 0).map(|len| len + BLOCK_LEN).sum()
            }
        }
    }

    /// Takes the next frame from `input`, if all of it has arrived.
    pub fn decode(&mut self, input: &mut BytesMut) -> Result<Option<Frame>, Fault> {
        while input.len() >= self.wanted() {
            let Some(begun) = self.begun.take() else {
                let bytes = match &mut self.cipher {
                    Some(cipher) => cipher.open(input, PREAMBLE_LEN + INLINE_LEN)?,
                    None => input.split_to(PREAMBLE_LEN).freeze(),
                };
                self.begun = Some(Preamble::parse(bytes, self.len_max)?);
                continue;
            };
            let (segments, state) = match &mut self.cipher {
                Some(cipher) => begun.read_secure(cipher, input)?,
                None => begun.read_crc(input)?,
            };
            match state & 0xf {
                COMPLETE => return Ok(Some(Frame { tag: begun.tag, segments })),
                ABORTED => {}
                _ => return Err(Fault::Damaged),
            }
        }
        Ok(None)
    }
}
