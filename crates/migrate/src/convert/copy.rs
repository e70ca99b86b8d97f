//! Writes the objects and images of one pool through the client.
//!
//! Images are created anew, not copied as objects. So they get an object map, and no lock of a dead client.

use super::survey::{Fate, OldImage, PoolSurvey};
use crate::reader::image::HEADER_PREFIX;
use crate::reader::{Entry, Object, ObjectName, PoolReader};
use anyhow::Context;
use bytes::Bytes;
use cairn_client::Pool;
use cairn_client::image::{self, CHUNK_LEN, CreateOptions, Image, LockPolicy, OpenMode, data_ranges};
use cairn_command::progress::Progress;
use cairn_wire::op::{OMAP_ENTRIES_MAX, OPS_MAX, OpKind};
use cairn_wire::{Payload, Segment};
use futures_util::{StreamExt, TryStreamExt, stream};

/// Objects in memory at a time. Each has at most 15 MiB.
const OBJECTS_AT_A_TIME: usize = 16;
/// Writes to one data object at a time.
const WRITES_AT_A_TIME: usize = 8;
/// Bytes after which a request gets no further operation. The log of a small store takes no large transactions.
const REQUEST_BYTES: usize = 256 << 10;

pub async fn copy_pool(
    from: &PoolReader<'_>,
    survey: &PoolSurvey,
    to: &Pool,
    bar: &Progress,
) -> anyhow::Result<()> {
    let mut images = Vec::new();
    for old in &survey.images {
        images.push(
            create_image(to, old).await.with_context(|| format!("cannot create image '{}'", old.name))?,
        );
    }
    let copy = async |entry: Entry| {
        let fate = survey.fate(&entry.name);
        if matches!(fate, Fate::Replaced) {
            return Ok(());
        }
        let Some(object) = from.read(&entry)? else { return Ok(()) };
        let written = match fate {
            Fate::Data(owners, index) => {
                let data = Bytes::from(object.data);
                let write = |owner: &usize| write_data(&images[*owner], index, data.clone(), bar);
                stream::iter(owners).then(write).try_collect().await
            }
            _ => write_object(to, &entry.name, object, bar).await,
        };
        written.with_context(|| format!("cannot write object {}", entry.name))
    };
    let entries = stream::iter(from.entries()).err_into::<anyhow::Error>();
    entries.try_for_each_concurrent(OBJECTS_AT_A_TIME, copy).await?;
    for image in images {
        image.close().await?;
    }
    Ok(())
}

async fn create_image(pool: &Pool, old: &OldImage) -> anyhow::Result<Image<Pool>> {
    image::create(pool, &old.name, CreateOptions { size: old.header.size, order: old.header.order }).await?;
    let image = Image::open(pool, &old.name, OpenMode::ReadWrite(LockPolicy::Keep)).await?;
    let name = ObjectName { name: format!("{HEADER_PREFIX}{}", image.info().id), ..ObjectName::default() };
    let omap = old.header.metadata.iter().cloned().collect();
    let metadata = Object { xattrs: old.xattrs.clone(), omap, ..Object::default() };
    write_object(pool, &name, metadata, &Progress::hidden()).await?;
    Ok(image)
}

/// The parts of the data that are not zeros, each with its offset.
fn pieces(data: &Bytes) -> impl Iterator<Item = (u64, Bytes)> {
    data_ranges(data).into_iter().flat_map(move |range| {
        let end = range.end;
        range.step_by(CHUNK_LEN).map(move |at| (at as u64, data.slice(at..end.min(at + CHUNK_LEN))))
    })
}

async fn write_data(image: &Image<Pool>, index: u64, mut data: Bytes, bar: &Progress) -> anyhow::Result<()> {
    let start = index.saturating_mul(image.object_len());
    // No client could read what lies behind the end of the image.
    data.truncate(image.size().saturating_sub(start).min(image.object_len()) as usize);
    let write = |(offset, piece): (u64, Bytes)| {
        bar.inc(piece.len() as u64);
        image.write(start + offset, piece)
    };
    Ok(stream::iter(pieces(&data)).map(Ok).try_for_each_concurrent(WRITES_AT_A_TIME, write).await?)
}

/// The operations of the next request for an object.
struct Request<'a> {
    pool: &'a Pool,
    name: &'a ObjectName,
    ops: Vec<cairn_wire::op::Op>,
    data: Payload,
    bytes: usize,
}

impl Request<'_> {
    /// Adds an operation that carries `len` bytes. Sends the earlier ones first if it does not fit.
    async fn add(&mut self, op: OpKind, len: usize) -> anyhow::Result<()> {
        if self.ops.len() == OPS_MAX || (self.bytes > 0 && self.bytes + len > REQUEST_BYTES) {
            self.send().await?;
        }
        self.ops.push(op.into());
        self.bytes += len;
        Ok(())
    }

    async fn send(&mut self) -> anyhow::Result<()> {
        let ObjectName { namespace, locator, name } = self.name;
        let (ops, data) = (std::mem::take(&mut self.ops), std::mem::take(&mut self.data));
        self.bytes = 0;
        self.pool.operate_in(namespace, locator, name, ops, data).await?;
        Ok(())
    }
}

async fn write_object(pool: &Pool, name: &ObjectName, object: Object, bar: &Progress) -> anyhow::Result<()> {
    let mut request = Request { pool, name, ops: Vec::new(), data: Payload::none(), bytes: 0 };
    request.add(OpKind::Create { exclusive: false }, 0).await?;
    let (data, mut end) = (Bytes::from(object.data), 0);
    for (offset, piece) in pieces(&data) {
        let len = piece.len() as u64;
        request.add(OpKind::Write { offset, len }, piece.len()).await?;
        request.data.push(Segment::new(offset, piece)?);
        end = offset + len;
        bar.inc(len);
    }
    if end < data.len() as u64 {
        request.add(OpKind::Truncate { size: data.len() as u64 }, 0).await?;
    }
    for (name, value) in object.xattrs {
        let len = name.len() + value.len();
        request.add(OpKind::SetXattr { name, value: value.into() }, len).await?;
    }
    if !object.omap_header.is_empty() {
        let len = object.omap_header.len();
        request.add(OpKind::OmapSetHeader { value: object.omap_header.into() }, len).await?;
    }
    let mut omap = object.omap.into_iter().peekable();
    while omap.peek().is_some() {
        let (mut entries, mut len) = (Vec::new(), 0);
        while let Some((key, value)) =
            omap.next_if(|_| len < REQUEST_BYTES && entries.len() < OMAP_ENTRIES_MAX as usize)
        {
            len += key.len() + value.len();
            entries.push((key.into(), value.into()));
        }
        request.add(OpKind::OmapSet { entries: entries.into() }, len).await?;
    }
    request.send().await
}
