//! The bytes of one layer of an import: a file, or a stream that can be read only once.

use crate::decompress::Reader;
use crate::format::START_LEN;
use crate::is_standard;
use crate::spool::Spool;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use tokio::sync::watch;

/// A step, the bytes done and the bytes in all.
pub type Meter = watch::Sender<(&'static str, u64, u64)>;

pub enum Data {
    /// A part of a regular file or a block device, up to its end.
    File(File, Range<u64>),
    /// A stream, and its length if that is known.
    Stream(Reader, Option<u64>),
}

impl Data {
    /// Opens a path; `-` is the standard input. A character device may never end, so it needs a size.
    pub fn open(path: &Path, has_size: bool, meter: &Meter) -> io::Result<Data> {
        let mut file = if is_standard(path) {
            File::from(io::stdin().as_fd().try_clone_to_owned()?)
        } else {
            File::open(path)?
        };
        let kind = file.metadata()?.file_type();
        if kind.is_dir() {
            return Err(rustix::io::Errno::ISDIR.into());
        }
        if kind.is_char_device() && !has_size {
            return Err(io::Error::other("its size is unknown; give one, such as --size 10GiB"));
        }
        if !kind.is_file() && !kind.is_block_device() {
            return Ok(Data::Stream(metered(file, "reading", None, meter), None));
        }
        crate::writers::exclude(&file).map_err(io::Error::other)?;
        // Another process may have read a part of the standard input.
        let start = file.stream_position()?;
        let end = file.seek(SeekFrom::End(0))?.max(start);
        Ok(Data::File(file, start..end))
    }

    pub fn whole(file: File) -> io::Result<Data> {
        let len = file.metadata()?.len();
        Ok(Data::File(file, 0..len))
    }

    pub fn len(&self) -> Option<u64> {
        match self {
            Data::File(_, range) => Some(range.end - range.start),
            Data::Stream(_, len) => *len,
        }
    }

    /// Whether it is a block device, or a file that an export has written.
    pub fn is_known_raw(&self) -> io::Result<bool> {
        let Data::File(file, range) = self else { return Ok(false) };
        Ok(file.metadata()?.file_type().is_block_device()
            || crate::mark::is_raw(file, range.end - range.start))
    }

    /// Returns the first bytes without consuming them.
    pub fn peek(&mut self) -> io::Result<Vec<u8>> {
        self.peek_up_to(START_LEN as u64)
    }

    pub fn peek_up_to(&mut self, len: u64) -> io::Result<Vec<u8>> {
        match self {
            Data::File(file, range) => part_of(file, range.start, len),
            Data::Stream(reader, _) => {
                let mut start = Vec::new();
                reader.take(len).read_to_end(&mut start)?;
                let rest = std::mem::replace(reader, Box::new(io::empty()));
                *reader = Box::new(io::Cursor::new(start.clone()).chain(rest));
                Ok(start)
            }
        }
    }

    pub fn into_reader(self, meter: &Meter) -> io::Result<Reader> {
        let len = self.len();
        match self {
            Data::File(mut file, range) => {
                file.seek(SeekFrom::Start(range.start))?;
                Ok(metered(file, "unpacking", len, meter))
            }
            Data::Stream(reader, _) => Ok(reader),
        }
    }

    /// Returns a file with exactly these bytes.
    pub fn into_file(self, spool: &mut Spool, meter: &Meter) -> anyhow::Result<File> {
        let len = self.len();
        match self {
            Data::File(file, Range { start: 0, .. }) => Ok(file),
            data => spool.save(&mut data.into_reader(meter)?, len),
        }
    }
}

/// The bytes from `offset` on by which a format is recognised.
pub fn start_of(file: &File, offset: u64) -> io::Result<Vec<u8>> {
    part_of(file, offset, START_LEN as u64)
}

/// Reads `len` bytes, or fewer at the end of the file.
pub fn part_of(mut file: &File, offset: u64, len: u64) -> io::Result<Vec<u8>> {
    let mut start = Vec::new();
    file.seek(SeekFrom::Start(offset))?;
    file.take(len).read_to_end(&mut start)?;
    Ok(start)
}

/// Begins a step, whose progress is that of `reader`.
pub fn metered(
    reader: impl Read + Send + 'static,
    step: &'static str,
    len: Option<u64>,
    meter: &Meter,
) -> Reader {
    meter.send_replace((step, 0, len.unwrap_or(0)));
    Box::new(Metered(reader, meter.clone()))
}

/// Lets a stream fail if it ends before `len` bytes. Nothing else shows that a raw disk was cut.
pub fn at_least(reader: Reader, len: u64) -> Reader {
    Box::new(Expected { reader, len, read: 0 })
}

struct Expected {
    reader: Reader,
    len: u64,
    read: u64,
}

impl Read for Expected {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.reader.read(buffer)?;
        self.read += len as u64;
        if len == 0 && !buffer.is_empty() && self.read < self.len {
            return Err(io::Error::other(format!(
                "the stream ends after {} of {} bytes; if it is complete, give no size, and resize the image afterwards",
                self.read, self.len
            )));
        }
        Ok(len)
    }
}

struct Metered<R>(R, Meter);

impl<R: Read> Read for Metered<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.0.read(buffer)?;
        self.1.send_modify(|(_, done, _)| *done += len as u64);
        Ok(len)
    }
}
