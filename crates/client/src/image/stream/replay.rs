//! Compares an image with a diff of `rbd export-diff`, to verify it or to write only what differs.
//!
//! The first diff of a clone has all data of its parent. Written as it is, it would flatten the copy.

use super::import::apply;
use super::read::{DiffReader, Stream};
use super::{DiffHeader, StreamError, Version};
use crate::image::{CHUNK_LEN, Image, ImageError, Piece, Progress, is_zero};
use crate::io::ObjectIo;
use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, TryStreamExt};
use std::ops::Range;
use tokio::io::AsyncRead;

const BLOCK_LEN: usize = 4096;
/// Bytes that are read at a time where zeros are expected. Most of them are holes.
const ZEROS_LEN: u64 = 4 << 20;

/// Gives an image the size and the content at the end of a diff. It must have those of its start, or for a diff without
/// one be new. A clone keeps sharing the blocks that are equal.
///
/// # Errors
/// If the stream is damaged or cannot be read, or the image cannot be written.
pub async fn replay_diff<I: ObjectIo>(
    image: &Image<I>,
    source: impl AsyncRead + Unpin + Send,
    progress: &impl Progress,
) -> Result<DiffHeader, StreamError> {
    let mut diff = DiffReader::begin(Stream::new(source), Version::One).await?;
    if diff.header.size != image.size() {
        image.resize(diff.header.size, true).await?;
    }
    if image.info().parent.is_some() {
        compare(image, &mut diff, true, progress).await?;
    } else {
        let is_empty = diff.header.from.is_none();
        apply(image, &mut diff, is_empty, progress).await?;
    }
    Ok(diff.header)
}

/// Returns the lowest offset at which an image differs from a diff that has no start.
///
/// # Errors
/// If the stream is damaged or cannot be read, or the image cannot be read.
pub async fn first_difference<I: ObjectIo>(
    image: &Image<I>,
    source: impl AsyncRead + Unpin + Send,
    progress: &impl Progress,
) -> Result<Option<u64>, StreamError> {
    let mut diff = DiffReader::begin(Stream::new(source), Version::One).await?;
    if diff.header.size != image.size() {
        return Ok(Some(diff.header.size.min(image.size())));
    }
    compare(image, &mut diff, false, progress).await
}

/// Returns the lowest offset that differs. With `repairs`, it writes what does.
async fn compare<I: ObjectIo, R: AsyncRead + Unpin + Send>(
    image: &Image<I>,
    diff: &mut DiffReader<R>,
    repairs: bool,
    progress: &impl Progress,
) -> Result<Option<u64>, StreamError> {
    let (mut running, mut first, mut reached) = (FuturesUnordered::new(), u64::MAX, 0);
    let (size, has_all) = (diff.header.size, diff.header.from.is_none());
    loop {
        let range = diff.next().await?;
        let (start, end) =
            range.as_ref().map_or((size, size), |range| (range.offset, range.offset + range.len));
        if start < reached {
            return Err(diff.stream.malformed("its ranges are not in order"));
        }
        // A diff without a start leaves out zeros.
        let mut offset = if has_all { reached } else { start };
        while offset < end {
            let has_data = offset >= start && range.as_ref().is_some_and(|range| range.has_data);
            let data = if has_data { Some(diff.data(CHUNK_LEN).await?) } else { None };
            let zeros =
                (if offset < start { start } else { end } - offset).min(ZEROS_LEN - offset % ZEROS_LEN);
            let len = data.as_ref().map_or(zeros, |data| data.len() as u64);
            if running.len() >= image.bulk_writes() {
                first = first.min(running.try_next().await?.unwrap_or(u64::MAX));
            }
            running.push(compare_part(image, offset..offset + len, data, repairs));
            offset += len;
            progress.done(offset);
        }
        reached = end;
        if range.is_none() {
            break;
        }
    }
    while let Some(offset) = running.try_next().await? {
        first = first.min(offset);
    }
    Ok((first < u64::MAX).then_some(first))
}

/// Compares a part with data, or else with zeros. Returns `u64::MAX` if they are equal.
async fn compare_part<I: ObjectIo>(
    image: &Image<I>,
    part: Range<u64>,
    data: Option<Bytes>,
    repairs: bool,
) -> Result<u64, ImageError> {
    let pieces = image.read_to_copy(part.start, part.end - part.start).await?;
    if data.is_none() && pieces.iter().all(|piece| matches!(piece, Piece::Zero(_))) {
        return Ok(u64::MAX);
    }
    let own = Piece::concat(pieces);
    let wanted = data.unwrap_or_else(|| vec![0; own.len()].into());
    let runs = differing(&own, &wanted);
    for run in runs.iter().filter(|_| repairs) {
        let (offset, data) = (part.start + run.start as u64, wanted.slice(run.clone()));
        if is_zero(&data) {
            image.discard(offset, data.len() as u64).await?;
        } else {
            image.write_bulk(offset, data).await?;
        }
    }
    Ok(runs.first().map_or(u64::MAX, |run| part.start + run.start as u64))
}

/// The runs of blocks that differ.
fn differing(one: &[u8], other: &[u8]) -> Vec<Range<usize>> {
    let mut runs: Vec<Range<usize>> = Vec::new();
    let blocks = one.chunks(BLOCK_LEN).zip(other.chunks(BLOCK_LEN)).enumerate();
    for (index, (block, _)) in blocks.filter(|(_, (one, other))| one != other) {
        let start = index * BLOCK_LEN;
        match runs.last_mut() {
            Some(last) if last.end == start => last.end += block.len(),
            _ => runs.push(start..start + block.len()),
        }
    }
    runs
}
