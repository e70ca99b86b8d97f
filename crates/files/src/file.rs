//! Files and block devices as source or destination of a copy. Holes are neither read nor written.

use cairn_client::image::{CHUNK_LEN, Chunk, Destination, Piece, Source};
use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::SystemTime;
use tokio::task::spawn_blocking;

/// Alignment of chunks.
const BLOCK_BYTES: u64 = 4096;

/// A part of a file or device.
#[derive(Debug)]
pub struct SparseFile {
    file: Arc<File>,
    /// Offset at which the image begins.
    start: u64,
    /// Offset at which the image ends.
    end: u64,
    next: u64,
    /// There is no hole between `next` and this offset.
    data_end: u64,
    /// Time of its last change before the copy.
    modified: Option<SystemTime>,
}

fn modified_at(file: &File) -> Option<SystemTime> {
    file.metadata().ok().filter(|it| it.is_file())?.modified().ok()
}

impl SparseFile {
    /// Reads the range `[start, end)`.
    pub fn new(file: File, start: u64, end: u64) -> Self {
        SparseFile {
            modified: modified_at(&file),
            file: Arc::new(file),
            start,
            end,
            next: start,
            data_end: start,
        }
    }

    /// Skips a hole. Returns whether any data is left.
    fn skip_hole(&mut self) -> io::Result<bool> {
        if self.next >= self.data_end && self.next < self.end {
            match seek(&self.file, SeekFrom::Data(self.next)) {
                Ok(data) => {
                    // Go back to the start of the block, since file systems may have smaller holes.
                    let into_block = data.saturating_sub(self.start) % BLOCK_BYTES;
                    self.next = (data - into_block).max(self.next);
                    self.data_end = seek(&self.file, SeekFrom::Hole(data))?.min(self.end);
                }
                // Only a hole is left.
                Err(Errno::NXIO) => self.next = self.end,
                // Devices and some file systems do not support holes.
                Err(Errno::INVAL | Errno::OPNOTSUPP) => self.data_end = self.end,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(self.next < self.end)
    }

    fn read(&mut self) -> io::Result<Option<Chunk>> {
        if !self.skip_hole()? {
            if modified_at(&self.file) != self.modified {
                return Err(io::Error::other("another program wrote to the file while it was read"));
            }
            return Ok(None);
        }
        // Read up to the end of a block, so that the next chunk is aligned. A hole reads as zeros.
        let data_end = (self.data_end - self.start).next_multiple_of(BLOCK_BYTES) + self.start;
        let len = (data_end.min(self.end) - self.next).min(CHUNK_LEN as u64);
        let mut data = Vec::with_capacity(len as usize);
        seek(&self.file, SeekFrom::Start(self.next))?;
        (&*self.file).take(len).read_to_end(&mut data)?;
        if data.len() as u64 != len {
            return Err(io::Error::other("the file was truncated while it was read"));
        }
        let offset = self.next - self.start;
        self.next += len;
        Ok(Some(Chunk { offset, data: data.into() }))
    }
}

impl Source for SparseFile {
    async fn next(&mut self) -> io::Result<Option<Chunk>> {
        let SparseFile { start, end, next, data_end, modified, .. } = *self;
        let mut reader = SparseFile { file: self.file.clone(), start, end, next, data_end, modified };
        let (reader, read) = spawn_blocking(move || {
            let read = reader.read();
            (reader, read)
        })
        .await?;
        *self = reader;
        read
    }
}

/// A new file. Parts that are not written read as zeros.
#[derive(Debug)]
pub struct ZeroedFile {
    file: Arc<File>,
    at: u64,
}

impl ZeroedFile {
    /// Writes from the start of the file.
    pub fn new(file: File) -> Self {
        ZeroedFile { file: Arc::new(file), at: 0 }
    }
}

impl Destination for ZeroedFile {
    async fn write(&mut self, piece: Piece) -> io::Result<()> {
        let at = self.at;
        self.at += piece.len();
        let Piece::Data(data) = piece else { return Ok(()) };
        let file = self.file.clone();
        spawn_blocking(move || file.write_all_at(&data, at)).await?
    }

    async fn end(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunks(mut source: SparseFile) -> Vec<(u64, usize)> {
        std::iter::from_fn(|| source.read().unwrap()).map(|chunk| (chunk.offset, chunk.data.len())).collect()
    }

    #[test]
    fn a_file_that_changes_while_it_is_read_is_no_disk() {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(&[1; 4096], 0).unwrap();
        file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        let mut source = SparseFile::new(file.try_clone().unwrap(), 0, 4096);
        source.read().unwrap().unwrap();
        file.write_all_at(&[2], 0).unwrap();
        assert!(source.read().is_err_and(|error| error.to_string().contains("another program wrote")));
    }

    #[test]
    fn holes_are_not_read_and_nothing_is_left_out() {
        let file = tempfile::tempfile().unwrap();
        file.set_len(1 << 30).unwrap();
        assert_eq!(chunks(SparseFile::new(file.try_clone().unwrap(), 0, 1 << 30)), []);
        let marks = [(5000, 10_u64), (100 << 20, 3 << 20), ((1 << 30) - 7, 7)];
        for (offset, len) in marks {
            file.write_all_at(&vec![1; len as usize], offset).unwrap();
        }
        // Also begin in the middle of the first data.
        for start in [0, 5003] {
            let chunks = chunks(SparseFile::new(file.try_clone().unwrap(), start, 1 << 30));
            assert!(chunks.iter().all(|(offset, _)| offset.is_multiple_of(BLOCK_BYTES)), "{chunks:?}");
            assert!(chunks.iter().map(|(_, len)| len).sum::<usize>() < 4 << 20, "{chunks:?}");
            for (offset, len) in marks {
                let (first, last) = (offset.max(start) - start, offset + len - 1 - start);
                let has =
                    |byte| chunks.iter().any(|(offset, len)| (*offset..offset + *len as u64).contains(&byte));
                assert!(has(first) && has(last), "{chunks:?}");
            }
        }
    }
}
