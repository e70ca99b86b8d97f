//! Encryption between a store and its device. All I/O of a store passes here, and only the superblocks stay readable.

use super::xts::{AES_BLOCK, Direction, Xts};
use super::{AlignedBuf, BlockingDevice, BufferPool, Completion, Device, Geometry, Io, Wait, WriteBuf};
use crate::error::StoreError;
use crate::format::superblock::{SUPERBLOCK_BYTES, Superblock};
use crate::keys::DiskKey;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use std::{fmt, io};

/// The ciphers that encrypt and decrypt with a key.
pub(crate) fn ciphers(key: &DiskKey) -> [Xts; 2] {
    let key = key.for_cipher();
    [Direction::Encrypt, Direction::Decrypt].map(|direction| Xts::new(&key, direction))
}

/// Both directions of one key, and the blocks that they leave out.
struct Cipher {
    encrypt: Xts,
    decrypt: Xts,
    superblocks: [u64; 2],
}

impl Cipher {
    fn new(key: &DiskKey, superblock: &Superblock) -> Self {
        let [encrypt, decrypt] = ciphers(key);
        Cipher { encrypt, decrypt, superblocks: superblock.places() }
    }

    /// Whether a transfer is encrypted. None has both a superblock and something else.
    fn covers(&self, offset: u64, len: usize) -> bool {
        let (start, end) = (offset / SUPERBLOCK_BYTES * SUPERBLOCK_BYTES, offset.saturating_add(len as u64));
        !self.superblocks.contains(&start) || end > start + SUPERBLOCK_BYTES
    }

    fn encrypt(&mut self, offset: u64, data: &mut [u8]) {
        if self.covers(offset, data.len()) {
            self.encrypt.in_place(offset, data);
        }
    }

    fn decrypt(&mut self, offset: u64, data: &mut [u8]) {
        if self.covers(offset, data.len()) {
            self.decrypt.in_place(offset, data);
        }
    }
}

/// The store on a device as its own code reads it: decrypted if it is encrypted.
///
/// # Errors
/// If the store needs a key, and `key` is not that one.
pub(crate) fn unlock(
    device: &Arc<dyn BlockingDevice>,
    superblock: &Superblock,
    key: Option<&DiskKey>,
) -> Result<Arc<dyn BlockingDevice>, StoreError> {
    Ok(match superblock.key(key)? {
        Some(key) => Arc::new(Blocking::new(Arc::clone(device), key, superblock)),
        None => Arc::clone(device),
    })
}

/// The blocking side of an encrypted device.
struct Blocking {
    device: Arc<dyn BlockingDevice>,
    key: DiskKey,
    superblock: Superblock,
    /// A thread takes one for each transfer, so that none waits for another.
    idle: Mutex<Vec<Cipher>>,
}

impl Blocking {
    fn new(device: Arc<dyn BlockingDevice>, key: DiskKey, superblock: &Superblock) -> Self {
        Blocking { device, key, superblock: superblock.clone(), idle: Mutex::default() }
    }

    fn with_cipher(&self, work: impl FnOnce(&mut Cipher)) {
        let idle = || self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        let taken = idle().pop();
        let mut cipher = taken.unwrap_or_else(|| Cipher::new(&self.key, &self.superblock));
        work(&mut cipher);
        idle().push(cipher);
    }

    /// Reads the whole AES blocks around a range. Returns their offset, their content, and the range within it.
    fn read_around(&self, offset: u64, len: usize) -> io::Result<(u64, Vec<u8>, Range<usize>)> {
        let skip = (offset % AES_BLOCK as u64) as usize;
        let (start, mut blocks) = (offset - skip as u64, vec![0; (skip + len).next_multiple_of(AES_BLOCK)]);
        self.read_at(start, &mut blocks)?;
        Ok((start, blocks, skip..skip + len))
    }

    /// The write that gives a range this content.
    fn encrypted(&self, offset: u64, data: &[u8]) -> io::Result<(u64, Vec<u8>)> {
        let (start, mut blocks) = if is_whole(offset, data.len()) {
            (offset, data.to_vec())
        } else {
            let (start, mut blocks, range) = self.read_around(offset, data.len())?;
            blocks[range].copy_from_slice(data);
            (start, blocks)
        };
        self.with_cipher(|cipher| cipher.encrypt(start, &mut blocks));
        Ok((start, blocks))
    }
}

fn is_whole(offset: u64, len: usize) -> bool {
    (offset | len as u64).is_multiple_of(AES_BLOCK as u64)
}

impl BlockingDevice for Blocking {
    fn geometry(&self) -> Geometry {
        self.device.geometry()
    }

    fn physical_sector_bytes(&self) -> u32 {
        self.device.physical_sector_bytes()
    }

    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        if is_whole(offset, out.len()) {
            self.device.read_at(offset, out)?;
            self.with_cipher(|cipher| cipher.decrypt(offset, out));
        } else {
            let (_, blocks, range) = self.read_around(offset, out.len())?;
            out.copy_from_slice(&blocks[range]);
        }
        Ok(())
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let (offset, data) = self.encrypted(offset, data)?;
        self.device.write_at(offset, &data)
    }

    fn write_each(&self, pieces: &[(u64, Vec<u8>)]) -> io::Result<()> {
        if !pieces.iter().all(|(offset, data)| is_whole(*offset, data.len())) {
            // Two of them may share a block.
            return pieces.iter().try_for_each(|(offset, data)| self.write_at(*offset, data));
        }
        let pieces = pieces.iter().map(|(offset, data)| self.encrypted(*offset, data));
        self.device.write_each(&pieces.collect::<io::Result<Vec<_>>>()?)
    }

    fn sync(&self) -> io::Result<()> {
        self.device.sync()
    }
}

impl fmt::Debug for Blocking {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Encrypted").field(&self.device).finish()
    }
}

/// The engine's device. It encrypts if the store is encrypted, and otherwise passes everything on.
///
/// A write's own buffer is encrypted in place, so it returns with other content. Shared bytes stay as they are.
pub(crate) struct Crypt<D> {
    device: D,
    blocking: Arc<dyn BlockingDevice>,
    cipher: Option<Cipher>,
    pool: BufferPool,
    /// The offsets of the reads in flight, by tag. The engine's tags are small.
    reads: Vec<Option<u64>>,
}

impl<D: Device> Crypt<D> {
    /// # Errors
    /// As [`unlock`].
    pub fn new(
        device: D,
        superblock: &Superblock,
        key: Option<&DiskKey>,
        pool: BufferPool,
    ) -> Result<Self, StoreError> {
        let blocking = unlock(&device.blocking(), superblock, key)?;
        let cipher = superblock.key(key)?.map(|key| Cipher::new(&key, superblock));
        Ok(Crypt { device, blocking, cipher, pool, reads: Vec::new() })
    }

    /// The device below, which has the ciphertext.
    pub fn raw(&self) -> &D {
        &self.device
    }

    pub fn raw_mut(&mut self) -> &mut D {
        &mut self.device
    }

    pub fn blocking(&self) -> Arc<dyn BlockingDevice> {
        Arc::clone(&self.blocking)
    }

    /// The source of a write of whole blocks: the data itself, unless the device needs an aligned copy.
    pub fn write_buf(&self, data: &bytes::Bytes) -> WriteBuf {
        let align = self.device.geometry().memory_align_bytes as usize;
        // Encryption makes that copy.
        if self.cipher.is_some() || data.as_ptr().addr().is_multiple_of(align) {
            return WriteBuf::Shared(data.clone());
        }
        let mut buf = self.pool.get(data.len());
        buf.copy_from_slice(data);
        buf.into()
    }

    /// See [`Device::submit`].
    #[inline(always)]
    pub fn submit(&mut self, tag: u64, mut io: Io) {
        if self.cipher.is_some()
            && !matches!(io, Io::Write { buf: WriteBuf::Final(_) | WriteBuf::Lent(_), .. })
        {
            self.prepare(tag, &mut io);
        }
        self.device.submit(tag, io);
    }

    /// Encrypts a write, or notes a read for its decryption.
    #[inline(never)]
    fn prepare(&mut self, tag: u64, io: &mut Io) {
        let Some(cipher) = &mut self.cipher else { return };
        match io {
            Io::Read { offset, .. } => {
                if self.reads.len() <= tag as usize {
                    self.reads.resize(tag as usize + 1, None);
                }
                self.reads[tag as usize] = Some(*offset);
            }
            Io::Write { offset, buf: WriteBuf::Own(buf), .. } => cipher.encrypt(*offset, buf),
            Io::Write { offset, buf, .. } => {
                let mut encrypted = self.pool.get(buf.len());
                encrypted.set_len(buf.len());
                cipher.encrypt.copy(*offset, buf, &mut encrypted);
                *buf = encrypted.into();
            }
            Io::Flush | Io::Discard { .. } => {}
        }
    }

    /// See [`Device::poll`].
    #[inline]
    pub fn poll(&mut self, wait: Wait, done: &mut Vec<Completion>) -> io::Result<()> {
        let before = done.len();
        let polled = self.device.poll(wait, done);
        if let Some(cipher) = &mut self.cipher {
            for Completion { tag, buf, result } in &mut done[before..] {
                let offset = self.reads.get_mut(*tag as usize).and_then(Option::take);
                if let (Some(offset), Some(buf), Ok(())) = (offset, buf, result) {
                    cipher.decrypt(offset, buf);
                }
            }
        }
        polled
    }

    /// See [`Device::write_durable_now`].
    pub fn write_durable_now(&mut self, offset: u64, mut buf: AlignedBuf) -> io::Result<()> {
        if let Some(cipher) = &mut self.cipher {
            cipher.encrypt(offset, &mut buf);
        }
        self.device.write_durable_now(offset, &buf)
    }
}

impl<D: fmt::Debug> fmt::Debug for Crypt<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.device.fmt(f)
    }
}
