//! Import of differences, and of images with their snapshots.

use super::super::call::{entries, run_even_full, well_formed};
use super::super::catalog;
use super::super::filling::SNAPS_MAX;
use super::super::layout::data_ranges;
use super::super::names::{IMPORT, ORDER_DEFAULT, ORDER_MAX, ORDER_MIN};
use super::super::transfer::{CHUNK_LEN, WRITES_AT_A_TIME};
use super::read::{DiffReader, Stream};
use super::{DIFFS_BANNER, DiffHeader, IMAGE_BANNER, StreamError, Version, tag};
use crate::image::{Comparison, Image, ImageError, Progress, snapshots};
use crate::io::ObjectIo;
use bytes::Bytes;
use cairn_wire::ceph::Writer;
use cairn_wire::op::OpKind;
use cairn_wire::rbd::Snapshot;
use futures_util::stream::{FuturesUnordered, TryStreamExt};
use std::ops::Range;
use tokio::io::AsyncRead;

/// Shortest run of zeros that is not written, bytes. Shorter ones would cost more requests than space.
const HOLE_MIN: usize = 64 << 10;

/// Applies a diff to an image, and creates the snapshot with which it ends. Nobody else may use the image. If this
/// is interrupted, it can be repeated.
///
/// # Errors
/// [`StreamError::NoStart`], [`StreamError::ChangedSinceStart`] or [`StreamError::EndExists`] if the diff
/// does not fit the image; [`StreamError::InPart`] if the image has been changed.
pub async fn import_diff<I: ObjectIo>(
    image: &Image<I>,
    source: impl AsyncRead + Unpin + Send,
    progress: &impl Progress,
) -> Result<DiffHeader, StreamError> {
    let inner = &*image.inner;
    let mut diff = DiffReader::begin(Stream::new(source), Version::One).await?;
    let header = diff.header.clone();
    catalog::check_size(header.size, inner.layout)?;
    image.acquire_lock().await?;
    let snaps = snapshots::all(&inner.io, &inner.name, &inner.id).await?;
    let exists =
        |name: &str| snaps.iter().filter(|snap| snap.is_users()).any(|snap: &Snapshot| snap.name == name);
    if let Some(snap) = header.from.clone().filter(|from| !exists(from)) {
        return Err(StreamError::NoStart { image: inner.full_name(), snap });
    }
    if let Some(snap) = &header.to {
        snapshots::check_name(snap)?;
        if exists(snap) {
            return Err(StreamError::EndExists { image: inner.full_name(), snap: snap.clone() });
        }
    }
    begin(image, &header).await?;
    let changed = async {
        if header.size != image.size() {
            image.resize(header.size, true).await?;
        }
        if header.from.is_none() {
            // Such a diff starts from an empty image, and names only data.
            image.discard(0, header.size).await?;
        }
        apply(image, &mut diff, false, progress).await?;
        if let Some(snap) = &header.to {
            image.create_snapshot(snap).await?;
        }
        Ok(())
    };
    match changed.await {
        Ok(()) => {
            let forget = OpKind::OmapRemove { keys: vec![IMPORT.into()].into() };
            run_even_full(&inner.io, &inner.header, vec![forget.into()]).await.map_err(ImageError::from)?;
            Ok(header)
        }
        Err(why) => Err(StreamError::InPart { image: inner.full_name(), why: Box::new(why) }),
    }
}

/// Checks that the image is as it was at the snapshot from which a diff starts, or has only a part of the same diff.
/// The diff would leave other changes in it. Notes in the header which diff it gets.
async fn begin<I: ObjectIo>(image: &Image<I>, diff: &DiffHeader) -> Result<(), StreamError> {
    let inner = &*image.inner;
    let run = async |op: OpKind| {
        run_even_full(&inner.io, &inner.header, vec![op.into()]).await.map_err(ImageError::from)
    };
    let [from, to] = [&diff.from, &diff.to].map(|snap| snap.as_deref().unwrap_or_default());
    let mut note = Writer::default();
    note.string(from).string(to).u64(diff.size);
    let note = note.finish();
    if diff.from.is_some() {
        let answer = run(OpKind::OmapGetValsByKeys { keys: vec![IMPORT.into()].into() }).await?;
        let found = well_formed(entries(&answer, 0), &inner.name, "header", &inner.header)?;
        let is_repeated = found.iter().any(|(_, found)| *found == note);
        if !is_repeated
            && !Comparison::open(&inner.io, &inner.name, Some(from), None).await?.is_same().await?
        {
            return Err(StreamError::ChangedSinceStart { image: inner.full_name(), snap: from.into() });
        }
    }
    run(OpKind::OmapSet { entries: vec![(IMPORT.into(), note)].into() }).await?;
    Ok(())
}

/// Writes the ranges of a diff. An image that `is_empty` already has its zeros.
async fn apply<I: ObjectIo, R: AsyncRead + Unpin + Send>(
    image: &Image<I>,
    diff: &mut DiffReader<R>,
    is_empty: bool,
    progress: &impl Progress,
) -> Result<(), StreamError> {
    let mut writes = FuturesUnordered::new();
    let mut reached = 0;
    while let Some(range) = diff.next().await? {
        if range.offset < reached {
            // Only ranges that follow each other certainly do not overlap.
            while writes.try_next().await?.is_some() {}
        }
        let (mut offset, end) = (range.offset, range.offset + range.len);
        reached = reached.max(end);
        while offset < end {
            let data = if range.has_data { Some(diff.data(CHUNK_LEN).await?) } else { None };
            let len = data.as_ref().map_or(end - offset, |data| data.len() as u64);
            if writes.len() == WRITES_AT_A_TIME {
                writes.try_next().await?;
            }
            writes.push(write(image, offset, len, data, is_empty));
            offset += len;
        }
        progress.done(end);
    }
    while writes.try_next().await?.is_some() {}
    Ok(())
}

/// Writes data, or zeros.
pub async fn write<I: ObjectIo>(
    image: &Image<I>,
    offset: u64,
    len: u64,
    data: Option<Bytes>,
    is_empty: bool,
) -> Result<(), ImageError> {
    let data = data.unwrap_or_default();
    let mut done = 0;
    for Range { start, end } in filled(&data) {
        if start as u64 > done && !is_empty {
            image.discard(offset + done, start as u64 - done).await?;
        }
        image.write(offset + start as u64, data.slice(start..end)).await?;
        done = end as u64;
    }
    if done < len && !is_empty {
        image.discard(offset + done, len - done).await?;
    }
    Ok(())
}

/// Returns the parts of `data` between long runs of zeros.
fn filled(data: &[u8]) -> Vec<Range<usize>> {
    let mut parts: Vec<Range<usize>> = Vec::new();
    for range in data_ranges(data) {
        match parts.last_mut() {
            Some(last) if range.start - last.end < HOLE_MIN => last.end = range.end,
            _ => parts.push(range),
        }
    }
    parts
}

/// An image with its snapshots, as `rbd export --export-format 2` writes it. The first properties were read.
pub struct ImageReader<R> {
    /// Base-2 logarithm of the size of its objects in bytes.
    pub order: u8,
    diff: DiffReader<R>,
    /// Number of diffs after this one.
    more: u64,
}

impl<R: AsyncRead + Unpin + Send> ImageReader<R> {
    /// Reads the properties of the image. The names of its features and its metadata are skipped.
    ///
    /// # Errors
    /// If the source is not such an image, or cannot be read.
    pub async fn begin(source: R) -> Result<Self, StreamError> {
        let mut stream = Stream::new(source);
        let wanted = "an image of `cairn image export --export-format 2` or `rbd export --export-format 2`";
        stream.banner(IMAGE_BANNER, wanted).await?;
        let mut order = ORDER_DEFAULT;
        loop {
            match stream.u8().await? {
                tag::IMAGE_END => break,
                tag => match (tag, stream.u64().await?) {
                    (tag::IMAGE_ORDER, 8) => {
                        // RBD allows larger objects.
                        let found = u8::try_from(stream.u64().await?).ok();
                        let found = found.filter(|order| (ORDER_MIN..=ORDER_MAX).contains(order));
                        order = found.unwrap_or(order);
                    }
                    (_, len) => stream.skip(len).await?,
                },
            }
        }
        stream.banner(DIFFS_BANNER, wanted).await?;
        let count = stream.u64().await?;
        if !(1..=SNAPS_MAX as u64 + 1).contains(&count) {
            return Err(stream.malformed(format!(
                "the image has {} snapshots: must be at most {SNAPS_MAX}",
                count.wrapping_sub(1)
            )));
        }
        let diff = DiffReader::begin(stream, Version::Two).await?;
        Ok(ImageReader { order, diff, more: count - 1 })
    }

    /// Size of the image at its oldest snapshot, bytes.
    pub fn size(&self) -> u64 {
        self.diff.header.size
    }

    /// Fills an image that was created by [`begin`](crate::image::begin) with this order and size. It gets its
    /// snapshots when it is finished. Progress is that of the snapshot that is being read.
    ///
    /// # Errors
    /// If the stream is damaged or cannot be read, or the image cannot be written.
    pub async fn fill<I: ObjectIo>(
        self,
        image: &Image<I>,
        progress: &impl Progress,
    ) -> Result<(), StreamError> {
        let ImageReader { mut diff, mut more, .. } = self;
        let mut last: Option<String> = None;
        loop {
            let DiffHeader { from, to, is_protected, size } = diff.header.clone();
            if from != last || to.is_some() != (more > 0) {
                return Err(diff.stream.malformed("the snapshots are not in sequence"));
            }
            if size != image.size() {
                image.resize_unfinished(size).await?;
            }
            apply(image, &mut diff, from.is_none(), progress).await?;
            if let Some(snap) = &to {
                image.keep_snapshot(snap, is_protected).await?;
            }
            if more == 0 {
                return Ok(());
            }
            last = to;
            more -= 1;
            diff = DiffReader::begin(diff.into_stream(), Version::Two).await?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_runs_of_zeros_are_left_out() {
        let mut data = vec![0; 3 * HOLE_MIN];
        data[5000] = 1;
        data[HOLE_MIN] = 1;
        data[3 * HOLE_MIN - 1] = 1;
        assert_eq!(filled(&data), [4096..HOLE_MIN + 4096, 3 * HOLE_MIN - 4096..3 * HOLE_MIN]);
        assert_eq!(filled(&[0; 100]), []);
    }
}
