//! Bytes between tasks and threads. Decompressors block, while downloads and images are asynchronous.
//!
//! An empty chunk marks the end, so that a sender that has died is not taken for a complete file.

use bytes::{Buf, Bytes};
use cairn_client::Pool;
use cairn_client::image::{CHUNK_LEN, Image, ImageError, Piece};
use cairn_fetch::Download;
use std::io::{self, BufRead, BufReader, Read};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::sync::mpsc::{Receiver, Sender, channel};

const CHUNKS_AHEAD: usize = 4;

/// The receiving end, for a thread or a task. Dropping it stops the sender.
pub struct Chunks {
    queue: Receiver<io::Result<Bytes>>,
    current: Bytes,
    has_ended: bool,
}

impl Chunks {
    fn new() -> (Sender<io::Result<Bytes>>, Chunks) {
        let (sender, queue) = channel(CHUNKS_AHEAD);
        (sender, Chunks { queue, current: Bytes::new(), has_ended: false })
    }

    pub fn of_download(mut download: Download) -> Chunks {
        let (sender, chunks) = Chunks::new();
        tokio::spawn(async move {
            loop {
                let chunk = match download.chunk().await {
                    Ok(Some(chunk)) if chunk.is_empty() => continue,
                    chunk => chunk.map(Option::unwrap_or_default).map_err(io::Error::other),
                };
                if is_last(&chunk) | sender.send(chunk).await.is_err() {
                    return;
                }
            }
        });
        chunks
    }

    pub fn of_image(image: Image<Pool>) -> Chunks {
        let (sender, chunks) = Chunks::new();
        tokio::spawn(async move {
            for offset in (0..).step_by(CHUNK_LEN) {
                let chunk = read_image(&image, offset, CHUNK_LEN).await.map_err(io::Error::other);
                if is_last(&chunk) | sender.send(chunk).await.is_err() {
                    return;
                }
            }
        });
        chunks
    }

    pub fn of_reader(reader: Box<dyn Read + Send>) -> io::Result<Chunks> {
        let (sender, chunks) = Chunks::new();
        let mut reader = BufReader::new(reader);
        let mut next = move || {
            let mut chunk = Vec::with_capacity(CHUNK_LEN);
            reader.by_ref().take(CHUNK_LEN as u64).read_to_end(&mut chunk)?;
            // A checksum at the end must be verified before the last bytes leave: the receiver may stop there.
            reader.fill_buf()?;
            Ok(Bytes::from(chunk))
        };
        std::thread::Builder::new().name("import".into()).spawn(move || {
            loop {
                let chunk = next();
                if is_last(&chunk) | sender.blocking_send(chunk).is_err() {
                    return;
                }
            }
        })?;
        Ok(chunks)
    }

    fn needs_more(&self) -> bool {
        self.current.is_empty() && !self.has_ended
    }

    fn accept(&mut self, chunk: Option<io::Result<Bytes>>) -> io::Result<()> {
        self.current = chunk.ok_or_else(|| io::Error::other("the transfer has stopped"))??;
        self.has_ended = self.current.is_empty();
        Ok(())
    }
}

fn is_last(chunk: &io::Result<Bytes>) -> bool {
    chunk.as_ref().map_or(true, Bytes::is_empty)
}

/// Reads `len` bytes of an image, or fewer at its end.
pub async fn read_image(image: &Image<Pool>, offset: u64, len: usize) -> Result<Bytes, ImageError> {
    let len = image.size().saturating_sub(offset).min(len as u64);
    let mut bytes = Vec::with_capacity(len as usize);
    if len > 0 {
        for piece in image.read(offset, len).await? {
            match piece {
                Piece::Data(data) => bytes.extend_from_slice(&data),
                Piece::Zero(len) => bytes.resize(bytes.len() + len as usize, 0),
            }
        }
    }
    Ok(bytes.into())
}

impl Read for Chunks {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.needs_more() {
            let chunk = self.queue.blocking_recv();
            self.accept(chunk)?;
        }
        (&mut self.current).reader().read(buffer)
    }
}

impl AsyncRead for Chunks {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.needs_more() {
            let chunk = ready!(self.queue.poll_recv(cx));
            self.accept(chunk)?;
        }
        let len = self.current.len().min(buffer.remaining());
        buffer.put_slice(&self.current.split_to(len));
        Poll::Ready(Ok(()))
    }
}
