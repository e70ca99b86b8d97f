//! Ranges of the guest's memory as one sequence of bytes. A guest may split a request anywhere.

use crate::vhost::memory::Ram;
use smallvec::SmallVec;
use vm_memory::{Bytes, GuestAddress, GuestMemory, Permissions};

pub static ZEROS: [u8; 4096] = [0; 4096];

/// The buffers are too short, or not in the guest's memory.
pub struct BadBuffer;

#[derive(Default)]
pub struct Buffers {
    /// Addresses and lengths. None is empty.
    parts: SmallVec<(u64, usize), 2>,
    /// Number of parts that are used up.
    used: usize,
}

impl Buffers {
    pub fn push(&mut self, address: GuestAddress, len: u32) {
        if len > 0 {
            self.parts.push((address.0, len as usize));
        }
    }

    fn rest(&self) -> &[(u64, usize)] {
        &self.parts[self.used..]
    }

    pub fn len(&self) -> u64 {
        self.rest().iter().map(|(_, len)| *len as u64).sum()
    }

    /// The methods that copy or skip rely on this check for their sums of addresses.
    pub fn is_in(&self, ram: &Ram) -> bool {
        self.rest().iter().all(|&(at, len)| ram.check_range(GuestAddress(at), len, Permissions::ReadWrite))
    }

    /// Removes the last byte, and returns its address.
    pub fn pop_byte(&mut self) -> Option<GuestAddress> {
        let (at, len) = self.parts.pop()?;
        self.push(GuestAddress(at), len as u32 - 1);
        at.checked_add(len as u64 - 1).map(GuestAddress)
    }

    /// Uses up `len` bytes. `each` gets the address of each piece, and its range within these bytes.
    fn consume(
        &mut self,
        len: usize,
        mut each: impl FnMut(GuestAddress, std::ops::Range<usize>) -> vm_memory::GuestMemoryResult<()>,
    ) -> Result<(), BadBuffer> {
        let mut done = 0;
        while done < len {
            let (at, left) = self.parts.get_mut(self.used).ok_or(BadBuffer)?;
            let piece = (len - done).min(*left);
            each(GuestAddress(*at), done..done + piece).map_err(|_| BadBuffer)?;
            (*at, *left, done) = (*at + piece as u64, *left - piece, done + piece);
            self.used += usize::from(*left == 0);
        }
        Ok(())
    }

    pub fn skip(&mut self, len: usize) -> Result<(), BadBuffer> {
        self.consume(len, |_, _| Ok(()))
    }

    pub fn read<const LEN: usize>(&mut self, ram: &Ram) -> Result<[u8; LEN], BadBuffer> {
        let mut bytes = [0; LEN];
        self.consume(LEN, |at, range| ram.read_slice(&mut bytes[range], at))?;
        Ok(bytes)
    }

    pub fn write(&mut self, ram: &Ram, bytes: &[u8]) -> Result<(), BadBuffer> {
        self.consume(bytes.len(), |at, range| ram.write_slice(&bytes[range], at))
    }

    pub fn write_zeros(&mut self, ram: &Ram, len: usize) -> Result<(), BadBuffer> {
        (0..len)
            .step_by(ZEROS.len())
            .try_for_each(|done| self.write(ram, &ZEROS[..ZEROS.len().min(len - done)]))
    }

    /// Copies the next bytes without using them up.
    pub fn peek(&self, ram: &Ram, len: usize) -> Result<Vec<u8>, BadBuffer> {
        let (mut bytes, mut parts) = (Vec::with_capacity(len), self.rest().iter());
        while bytes.len() < len {
            let &(at, part) = parts.next().ok_or(BadBuffer)?;
            let piece = part.min(len - bytes.len());
            ram.write_all_volatile_to(GuestAddress(at), &mut bytes, piece).map_err(|_| BadBuffer)?;
        }
        Ok(bytes)
    }
}
