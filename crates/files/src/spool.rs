//! Temporary files. They have no name, so nothing stays behind after a kill, and no name in an archive reaches
//! the file system.

use anyhow::{Context, ensure};
use cairn_client::image::{CHUNK_LEN, data_ranges};
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::{Arc, Weak};

/// Bytes that one import may unpack to temporary files, including zeros, which take no space.
const UNPACKED_MAX: u64 = 2 << 40;
/// A twentieth of the file system stays free, up to this many bytes. A monitor may have its store there.
const RESERVE_MAX: u64 = 2 << 30;

/// The temporary space of one import.
pub struct Spool {
    pub dir: PathBuf,
    /// Bytes that may still be unpacked.
    pub allowed: u64,
    wanted: Weak<()>,
}

impl Spool {
    /// Saving fails once `wanted` is dropped.
    pub fn new(wanted: &Arc<()>) -> Spool {
        // `/tmp` is often in memory.
        let dir = std::env::var_os("TMPDIR").filter(|dir| !dir.is_empty()).unwrap_or("/var/tmp".into());
        Spool { dir: dir.into(), allowed: UNPACKED_MAX, wanted: Arc::downgrade(wanted) }
    }

    /// Saves a stream, with holes for its zeros. It must have the length that was `announced`.
    pub fn save(&mut self, reader: &mut dyn Read, announced: Option<u64>) -> anyhow::Result<File> {
        let file = self.create(0)?;
        let len = self.save_at(&file, 0, reader, announced)?;
        file.set_len(len).with_context(|| self.cannot())?;
        Ok(file)
    }

    /// Creates a file that is one hole.
    pub fn create(&self, len: u64) -> anyhow::Result<File> {
        let file = tempfile::tempfile_in(&self.dir).with_context(|| self.cannot())?;
        file.set_len(len).with_context(|| self.cannot())?;
        Ok(file)
    }

    pub fn check_len(&self, len: u64) -> anyhow::Result<()> {
        ensure!(
            len <= self.allowed,
            "it unpacks to more than {} TiB; unpack it yourself, and import the disk",
            UNPACKED_MAX >> 40
        );
        Ok(())
    }

    fn cannot(&self) -> String {
        format!(
            "cannot write a temporary file in {} (set TMPDIR to use another directory)",
            self.dir.display()
        )
    }

    /// Like [`Spool::save`], into a hole of a file. Returns the length of the stream.
    pub fn save_at(
        &mut self,
        file: &File,
        offset: u64,
        reader: &mut dyn Read,
        announced: Option<u64>,
    ) -> anyhow::Result<u64> {
        let (mut chunk, mut len) = (Vec::with_capacity(CHUNK_LEN), 0);
        loop {
            ensure!(self.wanted.strong_count() > 0, "the import was cancelled");
            self.check_len(announced.unwrap_or(0).max(len))?;
            chunk.clear();
            if reader.take(CHUNK_LEN as u64).read_to_end(&mut chunk)? == 0 {
                break;
            }
            write(file, offset + len, &chunk).with_context(|| self.cannot())?;
            len += chunk.len() as u64;
        }
        let announced = announced.unwrap_or(len);
        ensure!(len == announced, "it is truncated or damaged: it has {len} of {announced} bytes");
        self.allowed -= len;
        Ok(len)
    }
}

fn write(file: &File, offset: u64, chunk: &[u8]) -> io::Result<()> {
    let space = rustix::fs::fstatvfs(file)?;
    let [free, all] = [space.f_bavail, space.f_blocks].map(|blocks| blocks.saturating_mul(space.f_frsize));
    if free < (all / 20).min(RESERVE_MAX) {
        return Err(io::Error::other(format!("the file system is nearly full: {} MiB are free", free >> 20)));
    }
    for range in data_ranges(chunk) {
        file.write_all_at(&chunk[range.clone()], offset + range.start as u64)?;
    }
    Ok(())
}
