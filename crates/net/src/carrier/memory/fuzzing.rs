//! The body of the fuzz target `shared_ring`.

use super::ring::{HEADER_LEN, Reader, Ring, Writer};
use bytes::BytesMut;
use memmap2::{MmapMut, MmapRaw};
use std::collections::VecDeque;
use std::sync::Arc;

const LEN: usize = 64;
/// Bytes behind the ring, which must stay zero and never be read.
const GUARD_LEN: usize = 4096;

/// Each three bytes are a step: a write, a read, a close, or a byte that the peer scribbles.
pub(super) fn shared_ring(input: &[u8]) {
    let memory = Arc::new(MmapRaw::from(MmapMut::map_anon(HEADER_LEN + LEN + GUARD_LEN).expect("memory")));
    let ring = Ring::new(memory.clone(), 0, LEN);
    let (mut writer, mut reader) = (Writer::new(ring.clone()), Reader::new(ring.clone()));
    // What is under way, as long as nobody has scribbled.
    let (mut expected, mut is_closed) = (Some(VecDeque::<u8>::new()), false);
    for &[step, a, b] in input.as_chunks().0 {
        match step % 8 {
            0..=2 if !is_closed => {
                let Ok(room) = writer.room() else { return assert!(expected.is_none()) };
                assert!(room <= LEN && expected.as_ref().is_none_or(|bytes| bytes.len() + room == LEN));
                let bytes: Vec<u8> = (0..a).take(room).map(|n| n.wrapping_add(b) | 1).collect();
                writer.write(&bytes);
                expected.iter_mut().for_each(|expected| expected.extend(&bytes));
                let sleeps = step & 8 != 0 && reader.announce_sleep();
                assert!(writer.publish() || !sleeps, "a sleeping reader is woken");
            }
            3..=5 => {
                let Ok(available) = reader.available() else { return assert!(expected.is_none()) };
                let (len, mut out) = (available.unwrap_or(0).min(a.into()), BytesMut::new());
                if let Some(expected) = &expected {
                    assert_eq!(available, Some(expected.len()).filter(|len| *len > 0 || !is_closed));
                    assert_eq!(ring.has_news(), available != Some(0));
                }
                let sleeps = step & 8 != 0 && writer.announce_sleep();
                assert!(reader.read(len, &mut out) || !sleeps, "a sleeping writer is woken");
                assert!(out.len() == len && len <= LEN);
                assert!(expected.as_mut().is_none_or(|expected| expected.drain(..len).eq(out)));
            }
            6 if a == 0 => {
                writer.close();
                is_closed = true;
            }
            7 if step > 127 => {
                let at = if a < 128 {
                    usize::from(a % 5) * 128 + usize::from(a / 5 % 8)
                } else {
                    HEADER_LEN + usize::from(a) % LEN
                };
                // SAFETY: it is within the mapping, and this is the only thread.
                unsafe { memory.as_mut_ptr().add(at).write(b) };
                expected = None;
            }
            _ => {}
        }
    }
    // SAFETY: the same.
    let guard = unsafe { std::slice::from_raw_parts(memory.as_ptr().add(HEADER_LEN + LEN), GUARD_LEN) };
    assert!(guard.iter().all(|byte| *byte == 0));
}
