//! Import of differences, and of images with their snapshots.

use super::super::call::run_even_full;
use super::super::catalog;
use super::super::filling::SNAPS_MAX;
use super::super::layout::data_ranges;
use super::super::names::{IMPORT, ORDER_DEFAULT, ORDER_MAX, ORDER_MIN, ROLLBACK};
use super::super::transfer::CHUNK_LEN;
use super::read::{DiffReader, Stream};
use super::{DIFFS_BANNER, DiffHeader, IMAGE_BANNER, ImportNote, StreamError, Version, origin, tag};
use crate::image::{
    Comparison, Image, ImageError, Inner, Metadata, Progress, header_of, set_metadata, snapshots,
};
use crate::io::ObjectIo;
use bytes::Bytes;
use cairn_wire::op::{OMAP_KEY_LEN_MAX, OMAP_VALUE_LEN_MAX, OpKind};
use cairn_wire::rbd::Snapshot;
use futures_util::stream::{FuturesUnordered, TryStreamExt};
use std::ops::Range;
use tokio::io::AsyncRead;

/// Shortest run of zeros that is not written, bytes. Shorter ones would cost more requests than space.
const HOLE_MIN: usize = 64 << 10;
/// Most bytes for the properties of an image, which are kept in memory.
const PROPERTIES_LEN_MAX: u64 = 16 << 20;

/// Applies a diff to an image, and creates the snapshot with which it ends. Nobody else may use the image. If this
/// is interrupted, the image cannot be used until it is repeated, or undone by a rollback.
///
/// # Errors
/// [`StreamError::NoStart`], [`StreamError::OtherStart`], [`StreamError::UnknownStart`],
/// [`StreamError::WouldReplace`], [`StreamError::ChangedSinceStart`] or [`StreamError::EndExists`] if the diff
/// does not fit the image; [`StreamError::InPart`] if the image has been changed.
pub async fn import_diff<I: ObjectIo>(
    image: &Image<I>,
    source: impl AsyncRead + Unpin + Send,
    progress: &impl Progress,
) -> Result<DiffHeader, StreamError> {
    import(image, source, false, progress).await
}

/// As [`import_diff`], but trusts the name of the snapshot from which the diff starts. A diff that starts from none
/// replaces the image's data.
///
/// # Errors
/// As there, without [`StreamError::UnknownStart`] and [`StreamError::WouldReplace`].
pub async fn force_diff<I: ObjectIo>(
    image: &Image<I>,
    source: impl AsyncRead + Unpin + Send,
    progress: &impl Progress,
) -> Result<DiffHeader, StreamError> {
    import(image, source, true, progress).await
}

async fn import<I: ObjectIo>(
    image: &Image<I>,
    source: impl AsyncRead + Unpin + Send,
    force: bool,
    progress: &impl Progress,
) -> Result<DiffHeader, StreamError> {
    let inner = &*image.inner;
    let mut diff = DiffReader::begin(Stream::new(source), Version::One).await?;
    let header = diff.header.clone();
    catalog::check_size(header.size, inner.layout)?;
    inner.writable()?;
    inner.held().await.map(drop)?;
    let [from, to] = [&header.from, &header.to].map(|snap| snap.clone().unwrap_or_default());
    let note = ImportNote { from, to, size: header.size, origin: diff.origins.to.clone() };
    let earlier = header_of(&inner.io, &inner.name, &inner.id).await?.links.import;
    let snaps = snapshots::all(&inner.io, &inner.name, &inner.id).await?;
    let exists =
        |name: &str| snaps.iter().filter(|snap| snap.is_users()).any(|snap: &Snapshot| snap.name == name);
    if let Some(snap) = header.from.clone().filter(|from| !exists(from)) {
        return Err(StreamError::NoStart { image: inner.full_name(), snap });
    }
    if let Some(start) = snaps.iter().find(|snap| snap.name == note.from) {
        origin::check_start(inner, start, &diff.origins, force).await?;
    }
    if let Some(snap) = &header.to {
        snapshots::check_name(snap)?;
        if exists(snap) {
            if earlier.as_ref() == Some(&note) && snaps.last().is_some_and(|newest| newest.name == *snap) {
                // Only this step was missing.
                end(inner, &note).await?;
            }
            return Err(StreamError::EndExists { image: inner.full_name(), snap: snap.clone() });
        }
    }
    if header.from.is_none() && !force {
        // What an interrupted import of all data has left is of no use.
        let has_data = match &earlier {
            Some(earlier) => !earlier.from.is_empty(),
            None => image.has_data().await?,
        };
        if has_data {
            return Err(StreamError::WouldReplace { image: inner.full_name() });
        }
    }
    begin(inner, &note, earlier).await?;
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
        Ok(end(inner, &note).await?)
    };
    let Err(why) = changed.await else { return diff.check_end().await.map(|()| header) };
    inner.meet(ImageError::ImportedInPart { image: inner.full_name() })?;
    Err(StreamError::InPart { image: inner.full_name(), why: Box::new(why) })
}

/// Applies the next of a chain of diffs to an image that was created by [`begin`](crate::image::begin). It creates no
/// snapshot. The caller checks by the returned header that this was the right diff.
///
/// # Errors
/// If the stream is damaged or cannot be read, or the image cannot be written.
pub async fn fill_from_diff<I: ObjectIo>(
    image: &Image<I>,
    source: impl AsyncRead + Unpin + Send,
    progress: &impl Progress,
) -> Result<DiffHeader, StreamError> {
    let mut diff = DiffReader::begin(Stream::new(source), Version::One).await?;
    if diff.header.size != image.size() {
        image.resize_unfinished(diff.header.size).await?;
    }
    let is_empty = diff.header.from.is_none();
    apply(image, &mut diff, is_empty, progress).await?;
    Ok(diff.header)
}

/// Makes sure that the image is as it was at the snapshot from which a diff starts: the diff would leave other changes
/// in it. Closes the image for all others.
async fn begin<I: ObjectIo>(
    inner: &Inner<I>,
    diff: &ImportNote,
    earlier: Option<ImportNote>,
) -> Result<(), StreamError> {
    let (image, from) = (inner.full_name(), diff.from.as_str());
    match inner.usable() {
        Err(ImageError::ImportedInPart { .. }) => {}
        usable => usable?,
    }
    match earlier {
        _ if from.is_empty() => {}
        // Equal names do not prove that this diff overwrites all that the earlier one wrote.
        Some(earlier) if earlier.from == from => {
            inner.roll_back(from, |_, _| {}).await?;
            inner.refresh().await?;
        }
        Some(_) => return Err(ImageError::ImportedInPart { image }.into()),
        None if Comparison::open(&inner.io, &inner.name, Some(from), None).await?.is_same().await? => {}
        None => return Err(StreamError::ChangedSinceStart { image, snap: from.into() }),
    }
    let note = OpKind::OmapSet { entries: vec![(IMPORT.into(), diff.encode())].into() };
    run_even_full(&inner.io, &inner.header, vec![note.into(), inner.fail_readers(false)])
        .await
        .map_err(ImageError::from)?;
    inner.tell_of_change().await;
    *inner.obstacle.write() = None;
    Ok(())
}

/// Opens the image for others again.
async fn end<I: ObjectIo>(inner: &Inner<I>, diff: &ImportNote) -> Result<(), ImageError> {
    // A diff with all data also replaces half a rollback.
    let forget = OpKind::OmapRemove { keys: vec![IMPORT.into(), ROLLBACK.into()].into() };
    let mut ops = vec![forget.into()];
    if !diff.to.is_empty() {
        let snap = snapshots::find(&inner.io, &inner.name, &inner.id, &diff.to).await?;
        ops.push(origin::note(snap.id, &diff.origin));
    }
    run_even_full(&inner.io, &inner.header, ops).await?;
    *inner.obstacle.write() = None;
    Ok(())
}

/// Writes the ranges of a diff. An image that `is_empty` already has its zeros.
pub(super) async fn apply<I: ObjectIo, R: AsyncRead + Unpin + Send>(
    image: &Image<I>,
    diff: &mut DiffReader<R>,
    is_empty: bool,
    progress: &impl Progress,
) -> Result<(), StreamError> {
    let mut writes = FuturesUnordered::new();
    let (mut reached, at_a_time) = (0, image.bulk_writes());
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
            if writes.len() >= at_a_time {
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
        image.write_bulk(offset + start as u64, data.slice(start..end)).await?;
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
    metadata: Metadata,
    diff: DiffReader<R>,
    /// Number of diffs after this one.
    more: u64,
    /// Most bytes that may follow the image.
    rest_max: Option<u64>,
}

/// Returns the length of the image with its snapshots with which a source begins. Other bytes may follow it.
///
/// # Errors
/// If it is incomplete or damaged.
pub async fn image_stream_len(source: impl AsyncRead + Unpin + Send) -> Result<u64, StreamError> {
    let ImageReader { mut diff, mut more, .. } = ImageReader::begin(source).await?;
    loop {
        while let Some(range) = diff.next().await? {
            diff.skip(if range.has_data { range.len } else { 0 }).await?;
        }
        if more == 0 {
            return Ok(diff.stream.position());
        }
        more -= 1;
        diff = DiffReader::begin(diff.into_stream(), Version::Two).await?;
    }
}

impl<R: AsyncRead + Unpin + Send> ImageReader<R> {
    /// Reads the properties of the image. Its features and its striping are skipped.
    ///
    /// # Errors
    /// If the source is not such an image, or cannot be read.
    pub async fn begin(source: R) -> Result<Self, StreamError> {
        let mut stream = Stream::new(source);
        let wanted = "an image of `cairn image export --export-format 2` or `rbd export --export-format 2`";
        stream.banner(IMAGE_BANNER, wanted).await?;
        let (mut order, mut metadata) = (ORDER_DEFAULT, Metadata::new());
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
                    (tag::IMAGE_METADATA, _) => {
                        let key = stream.bytes("a key of the metadata", OMAP_KEY_LEN_MAX).await?;
                        let value = stream.bytes("a value of the metadata", OMAP_VALUE_LEN_MAX).await?;
                        let Ok(key) = String::from_utf8(key) else {
                            return Err(stream.malformed("a key of the metadata is not UTF-8"));
                        };
                        if stream.position() > PROPERTIES_LEN_MAX {
                            return Err(stream.malformed("the metadata have more than 16 MiB"));
                        }
                        metadata.insert(key, value);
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
        Ok(ImageReader { order, metadata, diff, more: count - 1, rest_max: None })
    }

    /// Lets [`ImageReader::fill`] fail if more than `len` bytes follow the image.
    pub fn limit_rest(&mut self, len: u64) {
        self.rest_max = Some(len);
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
        let ImageReader { metadata, mut diff, mut more, rest_max, .. } = self;
        set_metadata(&image.inner.io, &image.inner.id, &metadata).await?;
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
                break;
            }
            last = to;
            more -= 1;
            diff = DiffReader::begin(diff.into_stream(), Version::Two).await?;
        }
        let (Some(rest_max), at) = (rest_max, diff.stream.position()) else { return Ok(()) };
        match diff.stream.skip(rest_max.saturating_add(1)).await {
            Ok(()) => Err(StreamError::Trailing { at }),
            Err(StreamError::Cut { .. }) => Ok(()),
            Err(error) => Err(error),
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
