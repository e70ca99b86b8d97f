//! The destination of an export. A partial file never gets its final name.

use crate::file::ZeroedFile;
use crate::new_file::{Existing, NewFile};
use crate::{Told, is_standard};
use anyhow::{Context, bail};
use cairn_client::Pool;
use cairn_client::image::{self, Image, Pipe};
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

/// The destination of an export.
#[derive(Debug)]
pub enum Output {
    /// A file that does not exist yet.
    New(NewFile),
    /// The standard output, a device or a pipe, which is written directly.
    InPlace(File),
}

impl Output {
    /// Opens a path; `-` is the standard output.
    pub fn open(path: &Path) -> anyhow::Result<Output> {
        let cannot = || format!("cannot create {}", path.display());
        if is_standard(path) {
            return Ok(Output::InPlace(io::stdout().as_fd().try_clone_to_owned()?.into()));
        }
        match std::fs::metadata(path) {
            Ok(found) if found.is_file() || found.is_dir() => {
                bail!("{}: it already exists; remove it or choose another name", cannot())
            }
            Ok(_) => Ok(Output::InPlace(File::options().write(true).open(path).with_context(cannot)?)),
            Err(_) => Ok(Output::New(NewFile::create(path)?)),
        }
    }

    /// Writes a stream. A new file gets its name when it is complete.
    pub async fn stream<T, F: Future<Output = anyhow::Result<T>>>(
        self,
        write: impl FnOnce(tokio::fs::File) -> F,
    ) -> anyhow::Result<T> {
        let (file, new) = match self {
            Output::InPlace(file) => (file, None),
            Output::New(new) => (new.file().try_clone()?, Some(new)),
        };
        let written = write(tokio::fs::File::from_std(file)).await?;
        new.map_or(Ok(()), |new| new.publish(Existing::Keep))?;
        Ok(written)
    }

    /// Writes an image as a raw disk.
    pub async fn fill(self, image: &Image<Pool>, told: Told<'_>) -> anyhow::Result<()> {
        let done = |done| told("exporting", done, image.size());
        match self {
            Output::InPlace(file) => {
                let mut pipe = Pipe::new(tokio::fs::File::from_std(file));
                Ok(image::export(image, &mut pipe, &done).await?)
            }
            Output::New(new) => {
                let file = new.file().try_clone()?;
                file.set_len(image.size()).context("cannot set the file's size")?;
                image::export(image, &mut ZeroedFile::new(file), &done).await?;
                new.publish(Existing::Keep)
            }
        }
    }
}
