//! Encrypted files: AES-256-GCM in the STREAM construction, as in age and Tink. Each file has a key of its own.

use anyhow::{Context as _, anyhow};
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use aws_lc_rs::{hmac, rand};
use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use std::io::{self, Cursor, Read, Write};

pub const MAGIC: &[u8] = b"cairn-encrypted1";
const SALT_LEN: usize = 32;
/// Plain bytes of each chunk but the last, which has fewer.
const CHUNK_LEN: usize = 64 << 10;
const TAG_LEN: usize = 16;

/// The key of a backup target.
#[derive(Clone, PartialEq, Eq)]
pub struct Key([u8; 32]);

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "key {}", self.id())
    }
}

impl Key {
    /// A new random key.
    pub fn generate() -> anyhow::Result<Key> {
        let mut key = [0; 32];
        rand::fill(&mut key).map(|()| Key(key)).map_err(|_| anyhow!("the system gives no random numbers"))
    }

    /// Reads the text of [`Key::reveal`], in any case and with any white space.
    pub fn parse(text: &str) -> anyhow::Result<Key> {
        let digits: String = text.split_whitespace().collect();
        let key = HEXLOWER_PERMISSIVE.decode(digits.as_bytes()).ok().and_then(|bytes| bytes.try_into().ok());
        key.map(Key).context("a backup key has 64 hexadecimal digits")
    }

    /// The key with these bytes.
    pub fn from_bytes(bytes: [u8; 32]) -> Key {
        Key(bytes)
    }

    /// The secret.
    pub fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// The secret, in hexadecimal digits.
    pub fn reveal(&self) -> String {
        HEXLOWER.encode(&self.0)
    }

    /// Tells keys apart without revealing them.
    pub fn id(&self) -> String {
        HEXLOWER.encode(&hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), b"id").as_ref()[..8])
    }
}

struct Stream {
    key: LessSafeKey,
    chunks: u64,
}

impl Stream {
    fn new(key: &Key, salt: &[u8]) -> io::Result<Stream> {
        let secret = Salt::new(HKDF_SHA256, salt).extract(&key.0);
        let key = UnboundKey::from(secret.expand(&[MAGIC], &AES_256_GCM).map_err(io::Error::other)?);
        Ok(Stream { key: LessSafeKey::new(key), chunks: 0 })
    }

    fn next_nonce(&mut self, is_last: bool) -> Nonce {
        let mut nonce = [0; 12];
        nonce[3..11].copy_from_slice(&self.chunks.to_be_bytes());
        nonce[11] = is_last.into();
        self.chunks += 1;
        Nonce::assume_unique_for_key(nonce)
    }
}

/// Encrypts what passes, if it has a key.
pub struct Encryptor<W> {
    to: W,
    stream: Option<Stream>,
    chunk: Vec<u8>,
}

impl<W: Write> Encryptor<W> {
    pub fn new(mut to: W, key: Option<&Key>) -> io::Result<Self> {
        let mut salt = [0; SALT_LEN];
        if key.is_some() {
            rand::fill(&mut salt).map_err(io::Error::other)?;
            to.write_all(&[MAGIC, &salt].concat())?;
        }
        Ok(Encryptor { to, stream: key.map(|key| Stream::new(key, &salt)).transpose()?, chunk: Vec::new() })
    }

    fn seal(&mut self) -> io::Result<()> {
        let Some(stream) = &mut self.stream else { return Ok(()) };
        let nonce = stream.next_nonce(self.chunk.len() < CHUNK_LEN);
        stream
            .key
            .seal_in_place_append_tag(nonce, Aad::empty(), &mut self.chunk)
            .map_err(io::Error::other)?;
        let written = self.to.write_all(&self.chunk);
        self.chunk.clear();
        written
    }

    pub fn finish(mut self) -> io::Result<W> {
        self.seal().map(|()| self.to)
    }
}

impl<W: Write> Write for Encryptor<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.stream.is_none() {
            return self.to.write(bytes);
        }
        let len = bytes.len().min(CHUNK_LEN - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..len]);
        if self.chunk.len() == CHUNK_LEN {
            self.seal()?;
        }
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

/// Decrypts what passes, if it has a key. It then refuses a plain file, which anybody could have written.
pub struct Decryptor<R> {
    from: R,
    stream: Option<Stream>,
    chunk: Cursor<Vec<u8>>,
    has_ended: bool,
}

impl<R: Read> Decryptor<R> {
    pub fn new(mut from: R, key: Option<&Key>) -> io::Result<Self> {
        let mut stream = None;
        if let Some(key) = key {
            let mut header = [0; MAGIC.len() + SALT_LEN];
            from.read_exact(&mut header)?;
            let salt = header.strip_prefix(MAGIC).ok_or_else(|| io::Error::other("it is not encrypted"))?;
            stream = Some(Stream::new(key, salt)?);
        }
        Ok(Decryptor { from, stream, chunk: Cursor::default(), has_ended: false })
    }
}

impl<R: Read> Read for Decryptor<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let Some(stream) = &mut self.stream else { return self.from.read(into) };
        if !self.has_ended && self.chunk.position() == self.chunk.get_ref().len() as u64 {
            let mut chunk = Vec::with_capacity(CHUNK_LEN + TAG_LEN);
            (&mut self.from).take((CHUNK_LEN + TAG_LEN) as u64).read_to_end(&mut chunk)?;
            let is_last = chunk.len() < CHUNK_LEN + TAG_LEN;
            let nonce = stream.next_nonce(is_last);
            let opened = stream.key.open_in_place(nonce, Aad::empty(), &mut chunk);
            let len = opened.map_err(|_| io::Error::other("it was changed, or has another key"))?.len();
            chunk.truncate(len);
            (self.chunk, self.has_ended) = (Cursor::new(chunk), is_last);
        }
        self.chunk.read(into)
    }
}

pub fn encrypt(plain: &[u8], key: Option<&Key>) -> io::Result<Vec<u8>> {
    let mut encryptor = Encryptor::new(Vec::new(), key)?;
    encryptor.write_all(plain)?;
    encryptor.finish()
}

pub fn decrypt(bytes: &[u8], key: Option<&Key>) -> io::Result<Vec<u8>> {
    let mut plain = Vec::new();
    Decryptor::new(bytes, key)?.read_to_end(&mut plain).map(|_| plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_cannot_be_dropped_swapped_or_added() {
        let (key, other) = (Key([1; 32]), Key([2; 32]));
        for len in [0, 1, CHUNK_LEN - 1, CHUNK_LEN, 2 * CHUNK_LEN + 5] {
            let sealed = encrypt(&vec![7; len], Some(&key)).unwrap();
            assert_eq!(decrypt(&sealed, Some(&key)).unwrap(), vec![7; len]);
            assert!(decrypt(&sealed, Some(&other)).is_err());
        }
        let sealed = encrypt(&vec![7; 2 * CHUNK_LEN], Some(&key)).unwrap();
        let (header, rest) = sealed.split_at(MAGIC.len() + SALT_LEN);
        let chunks: Vec<&[u8]> = rest.chunks(CHUNK_LEN + TAG_LEN).collect();
        for order in [&[][..], &[0, 1], &[0, 2], &[1, 0, 2], &[0, 1, 2, 2]] {
            let parts: Vec<&[u8]> = [header].into_iter().chain(order.iter().map(|at| chunks[*at])).collect();
            assert!(decrypt(&parts.concat(), Some(&key)).is_err(), "{order:?}");
        }
    }

    /// Python's `cryptography` made this file by the documented format.
    #[test]
    fn a_recorded_file_is_read() {
        let key = Key::parse(&"0A ".repeat(32)).unwrap();
        assert_eq!(decrypt(include_bytes!("../tests/data/encrypted"), Some(&key)).unwrap(), b"recorded");
    }
}
