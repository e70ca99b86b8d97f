//! Import and export of whole images from and to files and pipes.

use super::data::all_ended;
use super::layout::data_ranges;
use super::{Image, ImageError, Piece};
use crate::io::ObjectIo;
use bytes::{Bytes, BytesMut};
use futures_util::stream::{self, FuturesUnordered, StreamExt, TryStreamExt};
use std::io;
use std::ops::Range;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;

/// Size in bytes of one read from the source or the image.
pub const CHUNK_LEN: usize = 1 << 20;
/// Most chunks that are written concurrently: 64 MiB of memory.
const WRITES_MAX: usize = 64;
/// Number of chunks read concurrently: 16 MiB of memory, enough to keep every OSD busy.
pub const READS_AT_A_TIME: usize = 16;
/// Number of objects whose existence is checked before any of them is read: 4 GiB with objects of 4 MiB.
const OBJECTS_AHEAD: usize = 1024;

/// Receives the progress of a transfer.
pub trait Progress: Send + Sync {
    /// Called with the number of bytes completed so far.
    fn done(&self, bytes: u64);
}

impl<F: Fn(u64) + Send + Sync> Progress for F {
    fn done(&self, bytes: u64) {
        self(bytes)
    }
}

/// Data from a source.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Chunk {
    /// Offset in the image: a multiple of 4 KiB, after all previous chunks.
    pub offset: u64,
    /// Data, at least one byte and at most [`CHUNK_LEN`].
    pub data: Bytes,
}

/// Source of an image's data.
pub trait Source: Send {
    /// Returns the next chunk, or `None` at the end. Gaps between chunks read as zeros.
    fn next(&mut self) -> impl Future<Output = io::Result<Option<Chunk>>> + Send;
}

/// A source or destination that can only be accessed sequentially.
#[derive(Debug)]
pub struct Pipe<T> {
    inner: T,
    offset: u64,
}

impl<T> Pipe<T> {
    /// Wraps `inner`, starting at its current position.
    pub fn new(inner: T) -> Self {
        Pipe { inner, offset: 0 }
    }

    /// Returns what was wrapped, at its current position.
    pub fn into_inner(self) -> T {
        self.inner
    }
}

impl<R: AsyncRead + Unpin + Send> Source for Pipe<R> {
    async fn next(&mut self) -> io::Result<Option<Chunk>> {
        let mut data = BytesMut::with_capacity(CHUNK_LEN);
        while data.len() < CHUNK_LEN {
            let room = (CHUNK_LEN - data.len()) as u64;
            if (&mut self.inner).take(room).read_buf(&mut data).await? == 0 {
                break;
            }
        }
        let offset = self.offset;
        self.offset += data.len() as u64;
        Ok((!data.is_empty()).then(|| Chunk { offset, data: data.freeze() }))
    }
}

/// Fills an image from a [`Source`]. Zeros are not written: the image must be new, so that it already reads as
/// zeros. Data beyond the end of the image is an error.
///
/// # Errors
/// If the source cannot be read, or the image cannot be written.
pub async fn import<I: ObjectIo>(
    image: &Image<I>,
    source: &mut impl Source,
    progress: &impl Progress,
) -> Result<(), ImageError> {
    // The next chunks are read while others are being written.
    let chunks = stream::try_unfold((source, 0), |(source, read_to)| async move {
        match source.next().await {
            Ok(None) => Ok(None),
            Ok(Some(chunk)) => {
                let end = chunk.offset + chunk.data.len() as u64;
                Ok(Some((chunk, (source, end))))
            }
            Err(error) => Err(ImageError::Source { offset: read_to, why: error.to_string() }),
        }
    });
    // Without the box, the compiler cannot prove that this function's future is `Send`.
    let mut writes =
        chunks.map_ok(|chunk| write_chunk(image, chunk)).try_buffer_unordered(image.bulk_writes()).boxed();
    let mut done = 0;
    while let Some(end) = writes.try_next().await? {
        done = end.max(done);
        progress.done(done);
    }
    image.flush().await
}

/// Writes the non-zero blocks of a chunk. Returns the offset of its end.
async fn write_chunk<I: ObjectIo>(image: &Image<I>, chunk: Chunk) -> Result<u64, ImageError> {
    let Chunk { offset, data } = chunk;
    let end = offset + data.len() as u64;
    if end > image.size() {
        return Err(ImageError::OutOfRange { size: image.size() });
    }
    let write = |range: Range<usize>| image.write_bulk(offset + range.start as u64, data.slice(range));
    let writes: FuturesUnordered<_> = data_ranges(&data).into_iter().map(write).collect();
    all_ended(writes).await.map(|()| end)
}

impl<I: ObjectIo> Image<I> {
    /// Number of calls of [`Image::write_bulk`] with 1 MiB each that keep the cluster busy: an object of 4 MiB for each
    /// OSD. More would only delay other clients.
    pub fn bulk_writes(&self) -> usize {
        (4 * self.inner.data.osds_up()).clamp(4, WRITES_MAX)
    }
}

/// Destination for an image's data.
pub trait Destination: Send {
    /// Writes the next piece. Pieces come in order.
    fn write(&mut self, piece: Piece) -> impl Future<Output = io::Result<()>> + Send;

    /// Called after the last piece.
    fn end(&mut self) -> impl Future<Output = io::Result<()>> + Send;
}

/// Writes zeros explicitly.
impl<W: AsyncWrite + Unpin + Send> Destination for Pipe<W> {
    async fn write(&mut self, piece: Piece) -> io::Result<()> {
        const ZEROS: &[u8] = &[0; 64 << 10];
        match piece {
            Piece::Data(data) => self.inner.write_all(&data).await,
            Piece::Zero(mut left) => {
                while left > 0 {
                    let part = left.min(ZEROS.len() as u64);
                    self.inner.write_all(&ZEROS[..part as usize]).await?;
                    left -= part;
                }
                Ok(())
            }
        }
    }

    async fn end(&mut self) -> io::Result<()> {
        self.inner.flush().await
    }
}

/// Copies an image to a [`Destination`].
///
/// # Errors
/// If the image cannot be read, or the destination cannot be written.
pub async fn export<I: ObjectIo>(
    image: &Image<I>,
    destination: &mut impl Destination,
    progress: &impl Progress,
) -> Result<(), ImageError> {
    let size = image.size();
    let inner = &*image.inner;
    let known = inner.read_once(inner.map_of(inner.snap)).await?;
    let mut offset = 0;
    let failed = |offset, error: io::Error| ImageError::Destination { offset, why: error.to_string() };
    while offset < size {
        let mut parts = Vec::new();
        for (len, is_stored) in
            image.allocated_in(offset, size - offset, OBJECTS_AHEAD, known.as_ref()).await?
        {
            let first = parts.last().map_or(offset, |(from, len, _)| from + len);
            let step = if is_stored { CHUNK_LEN as u64 } else { len };
            let starts = (first..first + len).step_by(step as usize);
            parts.extend(starts.map(|from| (from, (first + len - from).min(step), is_stored)));
        }
        let pieces = |(from, len, is_stored)| async move {
            if is_stored { image.read_to_copy(from, len).await } else { Ok(vec![Piece::Zero(len)]) }
        };
        let mut reads = stream::iter(parts).map(pieces).buffered(READS_AT_A_TIME);
        while let Some(pieces) = reads.try_next().await? {
            for piece in pieces {
                let len = piece.len();
                if offset + len == size {
                    // The receiver of a pipe takes a stream of the right length for the whole disk.
                    inner.check_unwritten().await?;
                }
                destination.write(piece).await.map_err(|error| failed(offset, error))?;
                offset += len;
            }
            progress.done(offset);
        }
    }
    destination.end().await.map_err(|error| failed(offset, error))
}

/// Copies the data and the metadata of an image to another one, which must be new.
///
/// # Errors
/// If an image cannot be read or written, or the new one is smaller.
pub async fn copy<I: ObjectIo>(
    from: &Image<I>,
    to: &Image<I>,
    progress: &impl Progress,
) -> Result<(), ImageError> {
    to.copy_metadata_from(from).await?;
    let (chunks, queue) = mpsc::channel(READS_AT_A_TIME);
    let read = async move { export(from, &mut Sender { chunks, offset: 0 }, &|_| {}).await };
    let mut queue = Receiver(queue);
    // If one side fails, the other must not wait for it.
    tokio::try_join!(read, import(to, &mut queue, progress)).map(drop)
}

/// Passes an image's data on.
struct Sender {
    chunks: mpsc::Sender<Chunk>,
    offset: u64,
}

impl Destination for Sender {
    async fn write(&mut self, piece: Piece) -> io::Result<()> {
        let offset = self.offset;
        self.offset += piece.len();
        match piece {
            Piece::Data(data) => self.chunks.send(Chunk { offset, data }).await.map_err(io::Error::other),
            Piece::Zero(_) => Ok(()),
        }
    }

    async fn end(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct Receiver(mpsc::Receiver<Chunk>);

impl Source for Receiver {
    async fn next(&mut self) -> io::Result<Option<Chunk>> {
        Ok(self.0.recv().await)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn a_pipe_is_read_in_full_chunks_and_written_with_its_zeros() {
        let bytes = vec![7; CHUNK_LEN + 5];
        let mut pipe = Pipe::new(tokio::io::join(&bytes[..], tokio::io::sink()));
        let mut next = || pipe.next().now_or_never().unwrap().unwrap();
        assert_eq!(next().map(|chunk| (chunk.offset, chunk.data.len())), Some((0, CHUNK_LEN)));
        assert_eq!(next().map(|chunk| (chunk.offset, chunk.data.len())), Some((CHUNK_LEN as u64, 5)));
        assert_eq!(next(), None);

        let mut written = Pipe::new(Vec::new());
        for piece in [Piece::Zero(70_000), Piece::Data(Bytes::from_static(b"ab")), Piece::Zero(1)] {
            written.write(piece).now_or_never().unwrap().unwrap();
        }
        assert_eq!(written.inner.len(), 70_003);
        assert_eq!(written.inner[70_000..], *b"ab\0");
    }
}
