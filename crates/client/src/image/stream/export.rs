//! Export of differences, and of images with their snapshots.

use super::super::names::FEATURES_DEFAULT;
use super::super::transfer::READS_AT_A_TIME;
use super::origin::{self, Origins};
use super::{DIFFS_BANNER, DiffHeader, IMAGE_BANNER, StreamError, Version, tag};
use crate::image::{
    Change, Comparison, ImageError, Moment, Piece, Progress, is_temporary, is_zero, metadata, snapshots,
};
use crate::io::ObjectIo;
use cairn_wire::ceph::Writer;
use cairn_wire::rbd::{PROTECTED, Snapshot};
use futures_util::stream::TryStreamExt;
use tokio::io::{AsyncWrite, AsyncWriteExt, BufWriter};

/// Writes a diff.
pub struct DiffWriter<W> {
    inner: BufWriter<W>,
    version: Version,
}

impl<W: AsyncWrite + Unpin + Send> DiffWriter<W> {
    /// Writes a diff after what the stream has already.
    pub fn new(inner: W, version: Version) -> Self {
        DiffWriter { inner: BufWriter::new(inner), version }
    }

    pub async fn put(&mut self, bytes: &[u8]) -> Result<(), StreamError> {
        self.inner.write_all(bytes).await.map_err(StreamError::Write)
    }

    pub async fn begin(&mut self, header: &DiffHeader, origins: &Origins) -> Result<(), StreamError> {
        let mut out = Writer::default();
        header.encode(origins, self.version, &mut out);
        self.put(&out.finish()).await
    }

    /// Writes the position of a range. Its data must follow, if it has any.
    pub async fn range(&mut self, range: Change) -> Result<(), StreamError> {
        let Change { offset, len, has_data } = range;
        let mut out = Writer::default();
        out.u8(if has_data { tag::DATA } else { tag::ZEROS });
        if self.version == Version::Two {
            out.u64(16 + if has_data { len } else { 0 });
        }
        out.u64(offset).u64(len);
        self.put(&out.finish()).await
    }

    pub async fn end(&mut self) -> Result<(), StreamError> {
        self.put(&[tag::END]).await
    }

    pub async fn flush(&mut self) -> Result<(), StreamError> {
        self.inner.flush().await.map_err(StreamError::Write)
    }
}

/// Writes how an image differs from an older snapshot of it, as `rbd export-diff` does.
///
/// # Errors
/// If the image cannot be read, or the stream cannot be written.
pub async fn export_diff<I: ObjectIo>(
    comparison: &Comparison<I>,
    out: impl AsyncWrite + Unpin + Send,
    progress: &impl Progress,
) -> Result<(), StreamError> {
    let mut out = DiffWriter::new(out, Version::One);
    write_diff(comparison, &mut out, progress).await?;
    out.flush().await
}

/// As [`export_diff`], with other names for the two snapshots. Returns the bytes of data that were read.
///
/// # Errors
/// As there.
pub async fn export_diff_as<I: ObjectIo>(
    comparison: &Comparison<I>,
    [from, to]: [Option<String>; 2],
    out: impl AsyncWrite + Unpin + Send,
    progress: &impl Progress,
) -> Result<u64, StreamError> {
    let mut out = DiffWriter::new(out, Version::One);
    out.begin(&DiffHeader { from, to, is_protected: false, size: comparison.size() }, &Origins::default())
        .await?;
    let read = write_ranges(comparison, &mut out, progress).await?;
    out.flush().await.map(|()| read)
}

async fn write_diff<I: ObjectIo, W: AsyncWrite + Unpin + Send>(
    comparison: &Comparison<I>,
    out: &mut DiffWriter<W>,
    progress: &impl Progress,
) -> Result<(), StreamError> {
    let Comparison { from, at, to, .. } = comparison;
    let name = |snap: &Snapshot| snap.name.clone();
    let mut origins = Origins::default();
    if out.version == Version::One {
        origins.from = origin::of(&to.inner, from.as_ref().map(|(snap, _)| snap)).await?;
        origins.to = origin::of(&to.inner, at.as_ref()).await?;
    }
    let header = DiffHeader {
        from: from.as_ref().map(|(snap, _)| name(snap)),
        to: at.as_ref().map(name),
        is_protected: at.as_ref().is_some_and(|snap| snap.protection == PROTECTED),
        size: to.size(),
    };
    out.begin(&header, &origins).await?;
    write_ranges(comparison, out, progress).await.map(drop)
}

/// Writes all that follows the header. Returns the bytes of data that were read.
async fn write_ranges<I: ObjectIo, W: AsyncWrite + Unpin + Send>(
    comparison: &Comparison<I>,
    out: &mut DiffWriter<W>,
    progress: &impl Progress,
) -> Result<u64, StreamError> {
    let (Comparison { from, to, .. }, mut bytes) = (comparison, 0);
    let read = |part: Change| async move {
        let pieces = if part.has_data {
            to.read_to_copy(part.offset, part.len).await?
        } else {
            vec![Piece::Zero(part.len)]
        };
        Ok::<_, ImageError>((part.offset, pieces))
    };
    let mut reads = std::pin::pin!(comparison.parts(0).map_ok(read).try_buffered(READS_AT_A_TIME));
    while let Some((mut offset, pieces)) = reads.try_next().await? {
        for piece in pieces {
            let len = piece.len();
            bytes += if matches!(piece, Piece::Data(_)) { len } else { 0 };
            let data =
                if let Piece::Data(data) = piece { Some(data).filter(|data| !is_zero(data)) } else { None };
            // Without an older version, everything is zero that is not named.
            if data.is_some() || from.is_some() {
                out.range(Change { offset, len, has_data: data.is_some() }).await?;
            }
            if let Some(data) = data {
                out.put(&data).await?;
            }
            offset += len;
        }
        progress.done(offset);
    }
    to.inner.check_unwritten().await?;
    out.end().await.map(|()| bytes)
}

/// Writes an image with its snapshots, as `rbd export --export-format 2` does. Progress is that of the snapshot
/// that is being written.
///
/// # Errors
/// As for [`export_diff`].
pub async fn export_image<I: ObjectIo>(
    io: &I,
    name: &str,
    out: impl AsyncWrite + Unpin + Send,
    progress: &impl Progress,
) -> Result<(), StreamError> {
    let moment = Moment::open(io, name, None).await?;
    let exported = export_moment(&moment, out, progress).await;
    let closed = moment.close().await;
    exported?;
    Ok(closed?)
}

/// As [`export_image`], for the current content of an image that the caller has opened.
///
/// # Errors
/// As there.
pub async fn export_moment<I: ObjectIo>(
    moment: &Moment<I>,
    out: impl AsyncWrite + Unpin + Send,
    progress: &impl Progress,
) -> Result<(), StreamError> {
    let (io, info) = (&moment.image().inner.io, moment.image().info());
    let name = info.name.as_str();
    let mut snaps = snapshots::all(io, name, &info.id).await?;
    snaps.retain(|snap| {
        snap.is_users() && !is_temporary(&snap.name) && moment.taken().is_none_or(|taken| snap.id < taken)
    });
    let mut header = Writer::default();
    header.put(IMAGE_BANNER);
    for (tag, value) in [
        (tag::IMAGE_ORDER, info.order.into()),
        (tag::IMAGE_FEATURES, info.features & FEATURES_DEFAULT),
        (tag::IMAGE_STRIPE_UNIT, 1 << info.order),
        (tag::IMAGE_STRIPE_COUNT, 1),
    ] {
        header.u8(tag).u64(8).u64(value);
    }
    for (key, value) in metadata(io, &info.id).await? {
        header.u8(tag::IMAGE_METADATA).u64((8 + key.len() + value.len()) as u64).string(&key).bytes(&value);
    }
    header.u8(tag::IMAGE_END).put(DIFFS_BANNER).u64(snaps.len() as u64 + 1);
    let mut out = DiffWriter::new(out, Version::Two);
    out.put(&header.finish()).await?;
    let mut from: Option<&Snapshot> = None;
    for index in 0..=snaps.len() {
        let at = snaps.get(index);
        let [start, end] = [from, at].map(|snap| snap.map(|snap| snap.name.as_str()));
        let comparison = match end {
            Some(_) => Comparison::open(io, name, start, end).await?,
            None => moment.compare(start).await?,
        };
        let opened = comparison.from.as_ref().map(|(snap, _)| snap.id);
        if comparison.to.inner.id != info.id || opened != from.map(|snap| snap.id) {
            return Err(
                ImageError::Replaced { image: snapshots::full_name(io, name), how: "replaced" }.into()
            );
        }
        write_diff(&comparison, &mut out, progress).await?;
        from = at;
    }
    out.flush().await
}
