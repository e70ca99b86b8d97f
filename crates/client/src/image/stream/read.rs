//! Reading of streams. Nothing is allocated before its length is checked.

use super::super::names::{NAME_LEN_MAX, OBJECTS_MAX, ORDER_MAX};
use super::origin::Origins;
use super::{DiffHeader, StreamError, Version, tag};
use crate::image::Change;
use bytes::{Bytes, BytesMut};
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncSeek, AsyncSeekExt, BufReader};

/// Largest size of an image, bytes.
const SIZE_MAX: u64 = OBJECTS_MAX << ORDER_MAX;

/// A stream, and the number of bytes that were read from it.
pub struct Stream<R> {
    inner: BufReader<R>,
    at: u64,
}

impl<R: AsyncRead + Unpin + Send> Stream<R> {
    pub fn new(inner: R) -> Self {
        Stream { inner: BufReader::new(inner), at: 0 }
    }

    pub fn malformed(&self, why: impl Into<String>) -> StreamError {
        StreamError::Malformed { at: self.at, why: why.into() }
    }

    /// Reads exactly as many bytes as `into` has.
    async fn fill(&mut self, into: &mut [u8]) -> Result<(), StreamError> {
        match self.inner.read_exact(into).await {
            Ok(len) => {
                self.at += len as u64;
                Ok(())
            }
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(StreamError::Cut { at: self.at + into.len() as u64 })
            }
            Err(error) => Err(StreamError::Read(error)),
        }
    }

    pub async fn u8(&mut self) -> Result<u8, StreamError> {
        let mut byte = [0];
        self.fill(&mut byte).await?;
        Ok(byte[0])
    }

    async fn u32(&mut self) -> Result<u32, StreamError> {
        let mut bytes = [0; 4];
        self.fill(&mut bytes).await?;
        Ok(u32::from_le_bytes(bytes))
    }

    pub async fn u64(&mut self) -> Result<u64, StreamError> {
        let mut bytes = [0; 8];
        self.fill(&mut bytes).await?;
        Ok(u64::from_le_bytes(bytes))
    }

    /// Number of bytes that were read.
    pub fn position(&self) -> u64 {
        self.at
    }

    /// Reads a byte string of at most `max` bytes.
    pub async fn bytes(&mut self, what: &str, max: usize) -> Result<Vec<u8>, StreamError> {
        let len = self.u32().await? as usize;
        if len > max {
            return Err(self.malformed(format!("{what} has {len} bytes: must be at most {max}")));
        }
        let mut bytes = vec![0; len];
        self.fill(&mut bytes).await?;
        Ok(bytes)
    }

    /// Reads the name of a snapshot.
    async fn name(&mut self) -> Result<String, StreamError> {
        let name = self.bytes("the name of a snapshot", NAME_LEN_MAX).await?;
        String::from_utf8(name).map_err(|_| self.malformed("the name of a snapshot is not UTF-8"))
    }

    /// Reads bytes that must be the beginning of a stream or of its next part.
    pub async fn banner(&mut self, banner: &[u8], wanted: &'static str) -> Result<(), StreamError> {
        let (start, mut found) = (self.at, vec![0; banner.len()]);
        match self.fill(&mut found).await {
            Ok(()) if found == banner => Ok(()),
            Err(error) if start > 0 || !matches!(error, StreamError::Cut { .. }) => Err(error),
            _ => Err(StreamError::Kind { wanted }),
        }
    }

    /// Skips `len` bytes.
    pub async fn skip(&mut self, len: u64) -> Result<(), StreamError> {
        let skipped = tokio::io::copy(&mut (&mut self.inner).take(len), &mut tokio::io::sink()).await;
        self.at = self.at.saturating_add(len);
        if skipped.map_err(StreamError::Read)? == len {
            Ok(())
        } else {
            Err(StreamError::Cut { at: self.at })
        }
    }
}

/// A diff whose header was read.
pub struct DiffReader<R> {
    pub stream: Stream<R>,
    pub header: DiffHeader,
    pub origins: Origins,
    version: Version,
    /// The range that follows the header.
    first: Option<Change>,
    has_ended: bool,
    /// Bytes of data of the last range that were not read yet.
    left: u64,
}

impl<R: AsyncRead + Unpin + Send> DiffReader<R> {
    /// Reads the header of a diff.
    pub async fn begin(mut stream: Stream<R>, version: Version) -> Result<Self, StreamError> {
        let wanted = "a diff of `cairn image export-diff` or `rbd export-diff`";
        stream.banner(version.banner(), wanted).await?;
        let (header, has_ended, left) = (DiffHeader::default(), false, 0);
        let mut diff =
            DiffReader { stream, header, origins: Origins::default(), version, first: None, has_ended, left };
        let mut size = None;
        loop {
            let (tag, len) = diff.tag().await?;
            let stream = &mut diff.stream;
            let read = match tag {
                tag::FROM | tag::TO => {
                    let name = stream.name().await?;
                    let len = 4 + name.len() as u64;
                    let target = if tag == tag::FROM { &mut diff.header.from } else { &mut diff.header.to };
                    if let Some(origins) = target.replace(name).as_deref().and_then(Origins::from_name) {
                        diff.origins = origins;
                        target.take_if(|name| name.is_empty());
                    }
                    len
                }
                tag::PROTECTION if version == Version::Two => {
                    diff.header.is_protected = stream.u8().await? != 0;
                    // Ceph 16 says that this byte is eight.
                    continue;
                }
                tag::SIZE => {
                    size = Some(stream.u64().await?);
                    8
                }
                tag => {
                    let Some(size) = size else {
                        return Err(stream.malformed("the size of the image is missing"));
                    };
                    if size > SIZE_MAX {
                        return Err(stream
                            .malformed(format!("the image has {size} bytes: must be at most {SIZE_MAX}")));
                    }
                    diff.header.size = size;
                    diff.first = diff.range(tag, len).await?;
                    return Ok(diff);
                }
            };
            diff.check_len(len, read)?;
        }
    }

    /// Reads the kind of the next record, and in version 2 its length.
    async fn tag(&mut self) -> Result<(u8, Option<u64>), StreamError> {
        let tag = self.stream.u8().await?;
        match self.version {
            Version::Two if tag != tag::END => Ok((tag, Some(self.stream.u64().await?))),
            _ => Ok((tag, None)),
        }
    }

    fn check_len(&self, said: Option<u64>, found: u64) -> Result<(), StreamError> {
        match said {
            Some(said) if said != found => {
                Err(self.stream.malformed(format!("a record of {found} bytes has {said} as its length")))
            }
            _ => Ok(()),
        }
    }

    /// Reads the position of a range; `None` at the end.
    async fn range(&mut self, tag: u8, len_said: Option<u64>) -> Result<Option<Change>, StreamError> {
        let has_data = match tag {
            tag::DATA => true,
            tag::ZEROS => false,
            tag::END => {
                self.has_ended = true;
                return Ok(None);
            }
            tag => return Err(self.stream.malformed(format!("a record of unknown type {tag:#x}"))),
        };
        let (offset, len) = (self.stream.u64().await?, self.stream.u64().await?);
        let size = self.header.size;
        if offset.checked_add(len).is_none_or(|end| end > size) {
            return Err(self.stream.malformed(format!(
                "a range of {len} bytes at {offset} exceeds the image's size of {size} bytes"
            )));
        }
        self.left = if has_data { len } else { 0 };
        self.check_len(len_said, 16 + self.left)?;
        Ok(Some(Change { offset, len, has_data }))
    }

    /// Returns the next range, or `None` at the end. All data of the last one must have been read.
    pub async fn next(&mut self) -> Result<Option<Change>, StreamError> {
        debug_assert!(self.left == 0 || self.first.is_some());
        loop {
            let range = match self.first.take() {
                None if self.has_ended => return Ok(None),
                None => {
                    let (tag, len) = self.tag().await?;
                    self.range(tag, len).await?
                }
                first => first,
            };
            if range.is_none_or(|range| range.len > 0) {
                return Ok(range);
            }
        }
    }

    /// Reads the next data of the last range, at most `max` bytes.
    pub async fn data(&mut self, max: usize) -> Result<Bytes, StreamError> {
        let mut data = BytesMut::zeroed(self.left.min(max as u64) as usize);
        self.stream.fill(&mut data).await?;
        self.left -= data.len() as u64;
        Ok(data.freeze())
    }

    /// Skips the next `len` bytes of data of the last range.
    pub async fn skip(&mut self, len: u64) -> Result<(), StreamError> {
        self.left -= len;
        self.stream.skip(len).await
    }

    /// Fails if the stream goes on after the end of the diff, as after `cat *.diff`.
    pub async fn check_end(&mut self) -> Result<(), StreamError> {
        match self.stream.u8().await {
            Err(StreamError::Cut { .. }) => Ok(()),
            Err(error) => Err(error),
            Ok(_) => Err(StreamError::AfterDiff { at: self.stream.at - 1 }),
        }
    }

    /// Returns to the stream after the end of the diff.
    pub fn into_stream(self) -> Stream<R> {
        self.stream
    }
}

/// Checks whether a file has a complete diff, without reading the data. Returns to where the diff begins.
///
/// # Errors
/// If it is incomplete or damaged.
pub async fn check_diff<R: AsyncRead + AsyncSeek + Unpin + Send>(
    file: &mut R,
) -> Result<DiffHeader, StreamError> {
    let start = file.stream_position().await.map_err(StreamError::Read)?;
    let mut diff = DiffReader::begin(Stream::new(&mut *file), Version::One).await?;
    while diff.next().await?.is_some() {
        let len = std::mem::take(&mut diff.left);
        // The size of the image, which is its limit, is far below the largest offset.
        diff.stream.inner.seek(io::SeekFrom::Current(len as i64)).await.map_err(StreamError::Read)?;
        diff.stream.at += len;
    }
    diff.check_end().await?;
    let header = diff.header;
    file.seek(io::SeekFrom::Start(start)).await.map_err(StreamError::Read)?;
    Ok(header)
}

/// A part of a diff. Offsets and lengths are in bytes.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum DiffPart<'a> {
    /// The new size of the image. It comes first.
    Size(u64),
    /// Data at an offset.
    Data(u64, &'a [u8]),
    /// Zeros at an offset, and their number.
    Zeros(u64, u64),
}

/// Reads a diff for a receiver that is not an image.
///
/// # Errors
/// If it is incomplete or damaged, or if `write` fails.
pub async fn read_diff(
    source: impl AsyncRead + Unpin + Send,
    mut write: impl FnMut(DiffPart<'_>) -> io::Result<()>,
) -> Result<DiffHeader, StreamError> {
    let mut diff = DiffReader::begin(Stream::new(source), Version::One).await?;
    write(DiffPart::Size(diff.header.size)).map_err(StreamError::Write)?;
    while let Some(Change { offset, len, has_data }) = diff.next().await? {
        if !has_data {
            write(DiffPart::Zeros(offset, len)).map_err(StreamError::Write)?;
        }
        while diff.left > 0 {
            let at = offset + len - diff.left;
            write(DiffPart::Data(at, &diff.data(crate::image::CHUNK_LEN).await?))
                .map_err(StreamError::Write)?;
        }
    }
    Ok(diff.header)
}
