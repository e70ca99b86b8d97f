//! The import of a file as an image.

use crate::channel::{Chunks, read_image};
use crate::container::PADDING_MAX;
use crate::data::{Data, Meter, metered, part_of};
use crate::file::SparseFile;
use crate::foreign::ForeignDisk;
use crate::format::{Format, START_LEN};
use crate::qemu_img::Target;
use crate::rootfs::Role;
use crate::spool::Spool;
use crate::unpack::{Findings, Found, Place, Treatment, Unpacker};
use crate::{OnProgress, Origin};
use anyhow::{Context, bail, ensure};
use cairn_client::Pool;
use cairn_client::image::{self, CreateOptions, Image, ImageError, ImageReader, Pipe, Source};
use cairn_fetch::Download;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

const SECTOR_LEN: u64 = 512;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// A disk that is ready to be copied to a new image. Dropping it, or one of its futures, frees its temporary
/// files.
pub struct Import {
    options: CreateOptions,
    content: Content,
    findings: Findings,
}

enum Content {
    File(SparseFile),
    Stream(Chunks),
    Foreign(ForeignDisk),
    WithSnaps(Box<ImageReader<Chunks>>),
}

impl Import {
    /// Finds the disk in a file, and checks it. `name` is that of the image, for advice. A raw stream of unknown
    /// length must have `size` bytes.
    pub async fn open(
        origin: &Origin,
        name: &str,
        size: Option<u64>,
        treatment: Treatment,
        on_progress: OnProgress<'_>,
    ) -> anyhow::Result<Import> {
        let (wanted, meter) = (Arc::new(()), Meter::new(("reading", 0, 0)));
        let data = open(origin, size.is_some(), &meter, on_progress).await?;
        let unpacker = Unpacker {
            spool: Spool::new(&wanted),
            meter,
            image: name.into(),
            size,
            treatment,
            must_save: false,
        };
        let found = Import::find(unpacker, data, Place::of(origin), on_progress).await;
        let found = found.with_context(|| format!("cannot import {origin}"))?;
        let len = found.options.size;
        if let Some(size) = size.map(whole_sectors).filter(|size| len > *size) {
            bail!(
                "{origin} has {len} bytes, more than the {size} of the image; without a size, it gets that of the file"
            );
        }
        Ok(found.sized(size))
    }

    /// Whether an uploaded file of this name is plainly a raw disk. Any other needs [`Import::of_upload`].
    pub async fn is_raw(upload: &Image<Pool>, file: &str) -> Result<bool, ImageError> {
        let format = Format::of(&read_image(upload, 0, START_LEN).await?, file);
        Ok(format == Format::Raw || format.is_named_raw(file, Some(upload.size())))
    }

    /// Like [`Import::open`], for a file that was uploaded into an image. That is not needed afterwards.
    pub async fn of_upload(
        upload: &Image<Pool>,
        file: &str,
        on_progress: OnProgress<'_>,
    ) -> anyhow::Result<Import> {
        let (wanted, meter, len) = (Arc::new(()), Meter::default(), Some(upload.size()));
        let data = Data::Stream(metered(Chunks::of_image(upload.clone()), "unpacking", len, &meter), len);
        let (spool, image, treatment) = (Spool::new(&wanted), upload.info().name, Treatment::Detect);
        let unpacker = Unpacker { spool, meter, image, size: None, treatment, must_save: true };
        let found = Import::find(unpacker, data, Place::Alone(file.into()), on_progress).await;
        Ok(found.context("cannot import the file")?.sized(None))
    }

    /// Makes an ext4 disk of `size` bytes from the archive of a root file system.
    pub async fn of_template(
        origin: &Origin,
        size: u64,
        on_progress: OnProgress<'_>,
    ) -> anyhow::Result<Import> {
        let meter = Meter::new(("reading", 0, 0));
        let data = open(origin, false, &meter, on_progress).await?;
        Import::build(data, Role::Template, size, &meter, on_progress)
            .await
            .with_context(|| format!("cannot use {origin} as a template"))
    }

    /// Like [`Import::of_template`], for an archive that was copied into an image as it is.
    pub async fn of_stored_template(
        image: &Image<Pool>,
        size: u64,
        on_progress: OnProgress<'_>,
    ) -> anyhow::Result<Import> {
        let (meter, len) = (Meter::default(), Some(image.size()));
        let data = Data::Stream(metered(Chunks::of_image(image.clone()), "unpacking", len, &meter), len);
        Import::build(data, Role::Template, size, &meter, on_progress)
            .await
            .with_context(|| format!("cannot use image {} as a template", image.info().name))
    }

    pub(crate) async fn build(
        data: Data,
        role: Role,
        size: u64,
        meter: &Meter,
        on_progress: OnProgress<'_>,
    ) -> anyhow::Result<Import> {
        let wanted = Arc::new(());
        let (spool, own) = (Spool::new(&wanted), meter.clone());
        Import::of_disk(
            on_thread(move || crate::rootfs::build(data, role, size, spool, &own), meter, on_progress)
                .await?,
        )
    }

    pub(crate) fn of_disk(file: std::fs::File) -> anyhow::Result<Import> {
        let len = file.metadata()?.len();
        Ok(Import {
            options: CreateOptions::of_size(len),
            content: Content::File(SparseFile::new(file, 0, len)),
            findings: Findings::default(),
        })
    }

    pub(crate) async fn find(
        unpacker: Unpacker,
        data: Data,
        place: Place,
        on_progress: OnProgress<'_>,
    ) -> anyhow::Result<Import> {
        let (size, meter, treatment) = (unpacker.size, unpacker.meter.clone(), unpacker.treatment);
        let unpack = move || {
            let mut findings = Findings::default();
            Ok((unpacker.unpack(data, place, &mut findings)?, findings))
        };
        let (found, findings) = on_thread(unpack, &meter, on_progress).await?;
        let (len, content) = match found {
            Found::Raw(Data::File(file, part)) => {
                (part.end - part.start, Content::File(SparseFile::new(file, part.start, part.end)))
            }
            Found::Raw(Data::Stream(reader, len)) => {
                (len.unwrap_or(0), Content::Stream(Chunks::of_reader(reader)?))
            }
            Found::Foreign(files) => {
                on_progress("checking", 0, 0);
                let disk = ForeignDisk::open(files).await?;
                (disk.size, Content::Foreign(disk))
            }
            Found::WithSnaps(reader) => {
                ensure!(size.is_none(), "it is an image with its own size; give none");
                let mut reader = ImageReader::begin(Chunks::of_reader(reader)?).await?;
                if treatment == Treatment::Detect {
                    reader.limit_rest(PADDING_MAX);
                }
                let options = CreateOptions { size: reader.size(), order: reader.order };
                return Ok(Import { options, content: Content::WithSnaps(Box::new(reader)), findings });
            }
        };
        Ok(Import { options: CreateOptions::of_size(len), content, findings })
    }

    /// Replaces the length of the disk by the size of the image.
    pub(crate) fn sized(mut self, size: Option<u64>) -> Import {
        let len = self.options.size;
        if !matches!(self.content, Content::WithSnaps(_)) {
            self.options.size = whole_sectors(size.unwrap_or(len.max(1)));
        }
        self
    }

    /// The options with which to begin the image.
    pub fn options(&self) -> CreateOptions {
        self.options
    }

    /// Whether the archive of the disk also describes a VM.
    pub fn has_definition(&self) -> bool {
        self.findings.has_definition
    }

    /// Whether it is taken for a raw disk, although it begins as an archive, as compressed data or as another format.
    pub fn looks_packed(&self) -> bool {
        self.findings.looks_packed
    }

    pub(crate) fn needs_conversion(&self) -> bool {
        matches!(self.content, Content::Foreign(_))
    }

    /// Reads the disk into memory. The caller limits its size.
    pub(crate) async fn into_bytes(self) -> anyhow::Result<Vec<u8>> {
        let size = self.options.size;
        match self.content {
            Content::File(mut file) => {
                let mut bytes = vec![0; size as usize];
                while let Some(chunk) = file.next().await? {
                    bytes[chunk.offset as usize..][..chunk.data.len()].copy_from_slice(&chunk.data);
                }
                Ok(bytes)
            }
            Content::Foreign(disk) => {
                let file = Spool::new(&Arc::default()).create(size)?;
                disk.convert(Target::File(&file), &|_, _, _| {}).await?;
                Ok(part_of(&file, 0, size)?)
            }
            Content::Stream(_) | Content::WithSnaps(_) => bail!("it must be a raw or qcow2 file"),
        }
    }

    /// Fills an image that the caller has begun, and will finish or remove.
    pub async fn copy_to(self, image: &Image<Pool>, on_progress: OnProgress<'_>) -> anyhow::Result<()> {
        let done = |done| on_progress("importing", done, image.size());
        match self.content {
            Content::File(mut file) => Ok(image::import(image, &mut file, &done).await?),
            Content::Stream(chunks) => Ok(image::import(image, &mut Pipe::new(chunks), &done).await?),
            Content::Foreign(disk) => disk.copy_to(image, on_progress).await,
            Content::WithSnaps(reader) => Ok(reader.fill(image, &done).await?),
        }
    }
}

fn whole_sectors(len: u64) -> u64 {
    len.checked_next_multiple_of(SECTOR_LEN).unwrap_or(len)
}

pub async fn open(
    origin: &Origin,
    has_size: bool,
    meter: &Meter,
    on_progress: OnProgress<'_>,
) -> anyhow::Result<Data> {
    Ok(match origin.clone() {
        Origin::Path(path) => {
            // Opening a named pipe waits for its writer.
            let meter = meter.clone();
            let opened = spawn_blocking(move || Data::open(&path, has_size, &meter)).await?;
            opened.with_context(|| format!("cannot read {origin}"))?
        }
        Origin::Url(url) => {
            on_progress("downloading", 0, 0);
            let download = Download::begin(&url).await.map_err(anyhow::Error::msg);
            let download = download.with_context(|| format!("cannot download {origin}"))?;
            let len = download.remaining();
            Data::Stream(metered(Chunks::of_download(download), "downloading", len, meter), len)
        }
    })
}

pub async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
    meter: &Meter,
    on_progress: OnProgress<'_>,
) -> anyhow::Result<T> {
    let (sender, mut outcome) = oneshot::channel();
    // A runtime would wait for a thread of its own that reads from a silent pipe.
    std::thread::Builder::new().name("unpack".into()).spawn(move || drop(sender.send(work())))?;
    loop {
        if let Ok(done) = timeout(PROGRESS_INTERVAL, &mut outcome).await {
            return done.context("unpacking has failed")?;
        }
        let (step, done, all) = *meter.borrow();
        on_progress(step, done, all);
    }
}

#[cfg(test)]
mod tests;
