//! What imports read and exports write.

use crate::image::{Chunk, Destination, Piece, Pipe, Source};
use std::io::{self, Cursor, SeekFrom};
use std::pin::Pin;
use tokio::fs::File;
use tokio::io::{
    AsyncRead, AsyncSeekExt, AsyncWriteExt, BufReader, Chain, DuplexStream, Empty, Stdin, Stdout, Take,
};
use tokio::net::{TcpStream, UnixStream};

/// What [`import`](crate::image::import) reads: a [`Source`], or one of tokio's common readers. Wrap other readers
/// in a [`Pipe`].
pub trait Input: Send {
    /// Returns the next chunk. The previous one ended at `offset`, which a reader does not know.
    fn chunk_after(&mut self, offset: u64) -> impl Future<Output = io::Result<Option<Chunk>>> + Send;
}

impl<S: Source> Input for S {
    fn chunk_after(&mut self, _offset: u64) -> impl Future<Output = io::Result<Option<Chunk>>> + Send {
        self.next()
    }
}

/// One implementation for every `AsyncRead` would overlap with that for every `Source`.
macro_rules! readers {
    ($([$($generics:tt)*] $reader:ty,)*) => {$(
        impl<$($generics)*> Input for $reader {
            async fn chunk_after(&mut self, offset: u64) -> io::Result<Option<Chunk>> {
                Ok(Pipe::new(self).next().await?.map(|chunk| Chunk { offset, ..chunk }))
            }
        }
    )*};
}

readers! {
    [] File,
    [] Stdin,
    [] Empty,
    [] TcpStream,
    [] UnixStream,
    [] DuplexStream,
    [] &[u8],
    [] Box<dyn AsyncRead + Unpin + Send + '_>,
    [] Pin<Box<dyn AsyncRead + Send + '_>>,
    [T: AsRef<[u8]> + Unpin + Send] Cursor<T>,
    [R: AsyncRead + Unpin + Send] BufReader<R>,
    [R: AsyncRead + Unpin + Send] Take<R>,
    [A: AsyncRead + Unpin + Send, B: AsyncRead + Unpin + Send] Chain<A, B>,
}

/// What [`export`](crate::image::export) writes to: a [`Destination`], a new file, or the standard output.
///
/// A file is no `Destination` itself, because `file.write(…)` would then be ambiguous.
pub trait Output: Send {
    /// As [`Destination::write`].
    fn write_piece(&mut self, piece: Piece) -> impl Future<Output = io::Result<()>> + Send;

    /// As [`Destination::end`].
    fn end_pieces(&mut self) -> impl Future<Output = io::Result<()>> + Send;
}

impl<D: Destination> Output for D {
    fn write_piece(&mut self, piece: Piece) -> impl Future<Output = io::Result<()>> + Send {
        self.write(piece)
    }

    fn end_pieces(&mut self) -> impl Future<Output = io::Result<()>> + Send {
        self.end()
    }
}

/// Zeros become holes. The caller sets the file's length, since it may end with a hole.
impl Output for File {
    async fn write_piece(&mut self, piece: Piece) -> io::Result<()> {
        match piece {
            Piece::Data(data) => self.write_all(&data).await,
            Piece::Zero(len) => {
                self.seek(SeekFrom::Current(len.try_into().map_err(io::Error::other)?)).await.map(drop)
            }
        }
    }

    async fn end_pieces(&mut self) -> io::Result<()> {
        self.flush().await
    }
}

impl Output for Stdout {
    async fn write_piece(&mut self, piece: Piece) -> io::Result<()> {
        Pipe::new(self).write(piece).await
    }

    async fn end_pieces(&mut self) -> io::Result<()> {
        self.flush().await
    }
}
