//! The destination of an export. A partial file never gets its final name.
//!
//! Needs: root

use crate::file::ZeroedFile;
use crate::new_file::{Existing, NewFile};
use crate::{OnProgress, is_standard, mark};
use anyhow::{Context, bail};
use cairn_client::Pool;
use cairn_client::image::{self, Image, Pipe};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use std::fs::File;
use std::io::{self, Seek};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, FileTypeExt};
use std::path::Path;
use tokio::task::spawn_blocking;

/// Bytes at each end of a device in which partition tables, file systems, RAID and LVM have their signatures.
const PROBE_LEN: u64 = 4 << 20;

/// The destination of an export.
#[derive(Debug)]
pub enum Output {
    /// A file that does not exist yet.
    New(NewFile),
    /// The standard output, a character device or a pipe, which is written directly.
    InPlace(File),
    /// A block device, claimed against mounts and OSDs, and its size in bytes.
    Device(File, u64),
}

impl Output {
    /// Opens a path; `-` is the standard output. A block device must not be in use, and without `force` it
    /// must be empty.
    pub fn open(path: &Path, force: bool) -> anyhow::Result<Output> {
        let cannot = || format!("cannot create {}", path.display());
        if is_standard(path) {
            return Ok(Output::InPlace(io::stdout().as_fd().try_clone_to_owned()?.into()));
        }
        match std::fs::metadata(path) {
            Ok(found) if found.is_file() || found.is_dir() => {
                bail!("{}: it already exists; remove it or choose another name", cannot())
            }
            Ok(found) if found.file_type().is_block_device() => {
                claim(path, force).with_context(|| format!("cannot write to {}", path.display()))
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
        let written = write(self.file()?.into()).await?;
        self.complete().await?;
        Ok(written)
    }

    /// Writes an image as a raw disk.
    pub async fn fill(self, image: &Image<Pool>, on_progress: OnProgress<'_>) -> anyhow::Result<()> {
        let (file, size) = (self.file()?, image.size());
        let done = |done| on_progress("exporting", done, size);
        match self {
            Output::Device(_, len) if len < size => {
                bail!("the device has {len} bytes, fewer than the {size} of the image; nothing was written")
            }
            Output::InPlace(_) | Output::Device(..) => {
                mark::set_raw(&file, size);
                image::export(image, &mut Pipe::new(tokio::fs::File::from_std(file)), &done).await?;
            }
            Output::New(_) => {
                file.set_len(size).context("cannot set the file's size")?;
                mark::set_raw(&file, size);
                image::export(image, &mut ZeroedFile::new(file), &done).await?;
            }
        }
        self.complete().await
    }

    fn file(&self) -> io::Result<File> {
        match self {
            Output::New(new) => new.file().try_clone(),
            Output::InPlace(file) | Output::Device(file, _) => file.try_clone(),
        }
    }

    async fn complete(self) -> anyhow::Result<()> {
        // Only a sync reports the errors of a device.
        if !matches!(self, Output::InPlace(_)) {
            let file = self.file()?;
            spawn_blocking(move || file.sync_all()).await?.context("cannot write the export to its disk")?;
        }
        match self {
            Output::New(new) => new.publish(Existing::Keep),
            _ => Ok(()),
        }
    }
}

fn claim(path: &Path, force: bool) -> anyhow::Result<Output> {
    let mut file = match rustix::fs::open(path, OFlags::RDWR | OFlags::EXCL | OFlags::CLOEXEC, Mode::empty())
    {
        Err(Errno::BUSY) => bail!("it is in use by a mount, an OSD, LVM, RAID or swap; name another device"),
        opened => File::from(opened?),
    };
    let len = file.seek(io::SeekFrom::End(0))?;
    file.rewind()?;
    let mut probe = vec![0; PROBE_LEN.min(len) as usize];
    if !force {
        for offset in [0, len - probe.len() as u64] {
            file.read_exact_at(&mut probe, offset)?;
            if !image::is_zero(&probe) {
                bail!("it is not empty; check its content, or overwrite it with --force");
            }
        }
    }
    Ok(Output::Device(file, len))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn a_loop_device_is_never_written_in_use_and_with_content_only_by_force() {
        let disk = tempfile::NamedTempFile::new().unwrap();
        disk.as_file().set_len(16 << 20).unwrap();
        let made = Command::new("losetup").args(["--find", "--show"]).arg(disk.path()).output().unwrap();
        assert!(made.status.success(), "{made:?}");
        let path = Path::new(str::from_utf8(&made.stdout).unwrap().trim());
        let device = File::options().write(true).open(path).unwrap();
        // It disappears when it is closed.
        assert!(Command::new("losetup").arg("--detach").arg(path).status().unwrap().success());
        let refusal = |force| format!("{:#}", Output::open(path, force).unwrap_err());
        for offset in [0, (16 << 20) - 1] {
            device.write_all_at(&[1], offset).unwrap();
            assert!(refusal(false).ends_with("overwrite it with --force"));
            Output::open(path, true).unwrap();
            device.write_all_at(&[0], offset).unwrap();
        }
        let _user = Output::open(path, false).unwrap();
        assert!(refusal(true).contains("it is in use"));
    }
}
