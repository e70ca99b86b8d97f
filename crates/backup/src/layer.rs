//! Layers: RBD diffs, compressed by zstd. Another thread does the compression and the file I/O, so that a slow NAS does
//! not stall the connections to the cluster.

use crate::cipher::{Decryptor, Encryptor};
use crate::names::{checksum, split};
use crate::{Key, State, file};
use anyhow::{Context as _, ensure};
use aws_lc_rs::digest::{Context, SHA256};
use std::fs::{File, Metadata};
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;

const EXTENSION: &str = ".diff.zst";
const BUFFER_LEN: usize = 1 << 20;
/// The fastest regular level: one thread has to keep up with the network.
const LEVEL: i32 = 1;
/// A file may ask for a window of at most 2 to this power, in bytes.
const WINDOW_LOG_MAX: u32 = 24;

/// A file with the changes of an image between two states.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Layer {
    /// The state to which it is applied.
    pub from: State,
    /// The state that results.
    pub to: State,
    /// Size of the file in bytes.
    pub len: u64,
    pub(crate) checksum: String,
    /// Whether the last attempt to read it has failed, or its length has changed.
    pub(crate) is_damaged: bool,
}

impl Layer {
    pub(crate) fn parse(name: &str) -> Option<Layer> {
        let (states, checksum) = split(name, EXTENSION)?;
        let (from, to) = states.split_once('-')?;
        let (from, to) = (State::parse(from)?, State::parse(to)?);
        Some(Layer { from, to, len: 0, checksum: checksum.to_owned(), is_damaged: false })
    }

    /// Fails if its diff is that of another layer.
    pub fn check_header(&self, header: cairn_client::image::DiffHeader) -> anyhow::Result<()> {
        let is_it = (header.from, header.to) == (self.from.snapshot(), self.to.snapshot());
        ensure!(is_it, "it has other changes than its name says");
        Ok(())
    }

    pub(crate) fn name(&self) -> String {
        format!("{}-{}-{}{EXTENSION}", self.from, self.to, self.checksum)
    }

    /// Name of the file that says that it is damaged.
    pub(crate) fn mark(&self) -> String {
        format!("{}.damaged", self.name())
    }

    /// Name of the file with the length and the modification time that it had when it was known to be intact.
    pub(crate) fn stamp_name(&self) -> String {
        format!("{}.stamp", self.checksum)
    }

    pub(crate) fn stamp(&self, dir: &Path) -> Option<Stamp> {
        let text = String::from_utf8(file::read(&dir.join(self.stamp_name()), 64).ok()?).ok()?;
        let (len, modified) = text.trim().split_once(' ')?;
        Some(Stamp { len: len.parse().ok()?, modified_ns: modified.parse().ok()? })
    }

    /// Without a stamp, the next backup only reads the layer once more. So errors are ignored.
    pub(crate) fn renew_stamp(&self, dir: &Path) {
        if let Ok(Stamp { len, modified_ns }) = dir.join(self.name()).metadata().map(|it| Stamp::of(&it)) {
            let _ = file::write(dir, &self.stamp_name(), format!("{len} {modified_ns}\n").as_bytes());
        }
    }
}

/// Shows without a read that a file was cut or overwritten.
#[derive(Clone, Copy, PartialEq)]
pub struct Stamp {
    pub len: u64,
    modified_ns: i128,
}

impl Stamp {
    pub fn of(file: &Metadata) -> Stamp {
        Stamp {
            len: file.len(),
            modified_ns: i128::from(file.mtime()) * 1_000_000_000 + i128::from(file.mtime_nsec()),
        }
    }
}

/// Computes the checksum of all that passes.
struct Summed<T>(T, Context);

impl<R: Read> Read for Summed<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.0.read(into).inspect(|len| self.1.update(&into[..*len]))
    }
}

impl<W: Write> Write for Summed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes).inspect(|len| self.1.update(&bytes[..*len]))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Stores the diff that `produce` writes. The file gets its name only if that succeeds.
pub async fn write<T>(
    dir: &Path,
    key: Option<&Key>,
    from: State,
    to: State,
    produce: impl AsyncFnOnce(&mut DuplexStream) -> anyhow::Result<T>,
) -> anyhow::Result<(Layer, T)> {
    let failed = |error| file::cannot_write(dir, error);
    let partial = file::partial(dir).map_err(failed)?;
    let (mut near, mut far) = duplex(BUFFER_LEN);
    let out = Summed(partial.as_file().try_clone().map_err(failed)?, Context::new(&SHA256));
    let out = Encryptor::new(out, key).map_err(failed)?;
    let compressor = spawn_blocking(move || {
        let (mut encoder, mut buffer) = (zstd::Encoder::new(out, LEVEL)?, vec![0; BUFFER_LEN]);
        encoder.include_checksum(true)?;
        while let len @ 1.. = Handle::current().block_on(far.read(&mut buffer))? {
            encoder.write_all(&buffer[..len])?;
        }
        let Summed(out, sum) = encoder.finish()?.finish()?;
        out.sync_all()?;
        Ok(Layer {
            from,
            to,
            len: out.metadata()?.len(),
            checksum: checksum(sum.finish()),
            is_damaged: false,
        })
    });
    let produced = produce(&mut near).await;
    drop(near);
    // In this order: of a full disk, the producer sees only a broken pipe.
    let (layer, value) = (compressor.await?.map_err(failed)?, produced?);
    file::publish(partial, dir, &layer.name()).map_err(failed)?;
    file::remove(&dir.join(layer.mark()))?;
    layer.renew_stamp(dir);
    Ok((layer, value))
}

pub fn decompress(from: impl Read) -> io::Result<impl Read> {
    let mut decoder = zstd::Decoder::new(from)?;
    decoder.window_log_max(WINDOW_LOG_MAX)?;
    Ok(decoder)
}

/// Sends the diff in a file, and checks the file. It ends early if the receiver does.
fn send(file: File, key: Option<&Key>, expected: &str, mut to: DuplexStream) -> anyhow::Result<()> {
    // What counts is what the disk has, not what this machine remembers of it.
    let _ = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
    let mut summed = Summed(file, Context::new(&SHA256));
    let (mut diff, mut buffer) = (decompress(Decryptor::new(&mut summed, key)?)?, vec![0; BUFFER_LEN]);
    while let len @ 1.. = diff.read(&mut buffer)? {
        if Handle::current().block_on(to.write_all(&buffer[..len])).is_err() {
            return Ok(());
        }
    }
    drop(diff);
    ensure!(checksum(summed.1.finish()) == expected, "its checksum is wrong");
    Ok(())
}

/// Gives `consume` the diff of a layer. The checksum is known only at the end, so nothing may be used before that.
pub async fn read<T>(
    dir: &Path,
    key: Option<&Key>,
    layer: &Layer,
    consume: impl AsyncFnOnce(&mut DuplexStream) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let (path, key, expected) = (dir.join(layer.name()), key.cloned(), layer.checksum.clone());
    let opened = file::open(File::options().read(true), &path).with_context(|| file::cannot_read(&path))?;
    let (mut near, far) = duplex(BUFFER_LEN);
    let sender = spawn_blocking(move || send(opened, key.as_ref(), &expected, far));
    let consumed = consume(&mut near).await;
    if consumed.is_ok() {
        tokio::io::copy(&mut near, &mut tokio::io::sink()).await?;
    }
    drop(near);
    // The mark keeps later backups from building on it. The directory may be read-only.
    if let Err(error) = sender.await? {
        let _ = file::write(dir, &layer.mark(), b"");
        return Err(error.context(format!("{} is damaged", path.display())));
    }
    let value = consumed.with_context(|| format!("cannot apply {}", path.display()))?;
    if layer.is_damaged {
        let _ = file::remove(&dir.join(layer.mark()));
        layer.renew_stamp(dir);
    }
    Ok(value)
}
