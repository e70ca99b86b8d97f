//! The import of a file as an image.

use crate::file::{Input, Peeked};
use crate::foreign::{Foreign, ForeignDisk};
use crate::{Origin, Told};
use anyhow::{Context, bail};
use cairn_client::Pool;
use cairn_client::image::{self, CreateOptions, IMAGE_BANNER, Image, ImageReader, Source};
use std::io;
use tokio::io::AsyncRead;

/// A disk that is ready to be copied to a new image.
pub struct Import {
    options: CreateOptions,
    content: Content,
}

enum Content {
    Raw(Peeked<Input>),
    Foreign(ForeignDisk),
    WithSnaps(Box<ImageReader<Box<dyn AsyncRead + Unpin + Send>>>),
}

impl Import {
    /// Finds the disk in a file. `name` is that of the image, for advice. `raw` takes the bytes as they are.
    pub async fn open(
        origin: &Origin,
        name: &str,
        size: Option<u64>,
        raw: bool,
        _told: Told<'_>,
    ) -> anyhow::Result<Import> {
        let Origin::Path(file) = origin else { bail!("cannot read {origin}: download it first") };
        let unreadable = || format!("cannot read {origin}");
        let mut input = Input::open(file).with_context(unreadable)?;
        let first = input.next().await.with_context(unreadable)?;
        let start = first.as_ref().filter(|chunk| chunk.offset == 0).map_or(&[][..], |chunk| &chunk.data);
        if start.starts_with(IMAGE_BANNER) && !raw {
            if size.is_some() {
                bail!("{origin} is an image with its own size; give none");
            }
            let reader = ImageReader::begin(input.into_stream(first)?).await?;
            let options = CreateOptions { size: reader.size(), order: reader.order };
            return Ok(Import { options, content: Content::WithSnaps(Box::new(reader)) });
        }
        let (len, content) = match (Foreign::of(start).filter(|_| !raw), input.len()) {
            (Some(disk @ Foreign::Disk(format)), Some(_)) => match ForeignDisk::open(file, format) {
                Err(error) if is_missing(&error) => bail!("{}", disk.advice(file, name)),
                opened => opened.map(|disk| (Some(disk.size), Content::Foreign(disk)))?,
            },
            (Some(foreign), _) => bail!("{}", foreign.advice(file, name)),
            (None, len) => (len, Content::Raw(Peeked { first, rest: input })),
        };
        let size = match (len, size) {
            (Some(len), Some(size)) if len > size => bail!(
                "{origin} has {len} bytes, more than the {size} of the image; without a size, it gets that of the file"
            ),
            (_, Some(size)) => size,
            (Some(len), None) => len.max(1).next_multiple_of(512),
            (None, None) => bail!("the size of {origin} is unknown; give one, such as --size 10GiB"),
        };
        Ok(Import { options: CreateOptions::of_size(size), content })
    }

    /// The options with which to begin the image.
    pub fn options(&self) -> CreateOptions {
        self.options
    }

    /// Fills an image that the caller has begun, and will finish or remove.
    pub async fn copy_to(self, image: &Image<Pool>, told: Told<'_>) -> anyhow::Result<()> {
        let done = |done| told("importing", done, image.size());
        match self.content {
            Content::Raw(mut source) => Ok(image::import(image, &mut source, &done).await?),
            Content::Foreign(disk) => disk.copy_to(image).await,
            Content::WithSnaps(reader) => Ok(reader.fill(image, &done).await?),
        }
    }
}

fn is_missing(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::NotFound)
}
