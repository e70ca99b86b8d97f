//! Files in a directory that others may write, and that may vanish or fill up at any moment.

use anyhow::{Context as _, anyhow, ensure};
use rustix::fs::OFlags;
use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use tempfile::NamedTempFile;

/// Start of the names of files that are not complete.
pub const PARTIAL: &str = "partial-";

/// Opens a regular file. A link could lead to this machine's own files, and a pipe would block.
pub fn open(options: &mut OpenOptions, path: &Path) -> io::Result<File> {
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
    let file = options.custom_flags(flags).mode(0o600).open(path)?;
    if file.metadata()?.is_file() { Ok(file) } else { Err(io::Error::other("not a regular file")) }
}

pub fn read(path: &Path, len_max: u64) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let file = open(File::options().read(true), path);
    file.and_then(|file| file.take(len_max + 1).read_to_end(&mut bytes))
        .with_context(|| cannot_read(path))?;
    ensure!(bytes.len() as u64 <= len_max, "{} is damaged: it has more than {len_max} bytes", path.display());
    Ok(bytes)
}

/// The entries of a directory whose names are text.
pub fn list(dir: &Path) -> anyhow::Result<Vec<(String, std::fs::DirEntry)>> {
    let entries: io::Result<Vec<_>> = std::fs::read_dir(dir).and_then(Iterator::collect);
    let entries = entries.with_context(|| cannot_read(dir))?.into_iter();
    Ok(entries.filter_map(|entry| Some((entry.file_name().into_string().ok()?, entry))).collect())
}

pub fn cannot_read(path: &Path) -> String {
    format!("cannot read {}", path.display())
}

pub fn cannot_write(dir: &Path, error: io::Error) -> anyhow::Error {
    let dir = dir.display();
    match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => anyhow!(
            "{dir} is full; older backups are intact: free space there, or remove some (see `cairn backup rm --help`)"
        ),
        ErrorKind::NotFound | ErrorKind::StaleNetworkFileHandle => {
            anyhow!("{dir} has vanished: check that its file system is mounted")
        }
        _ => anyhow!("cannot write to {dir}: {error}"),
    }
}

/// A new file that only its owner may read. It is deleted when it is dropped.
pub fn partial(dir: &Path) -> io::Result<NamedTempFile> {
    tempfile::Builder::new().prefix(PARTIAL).tempfile_in(dir)
}

/// Gives a complete file its name, so that it survives a power cut.
pub fn publish(file: NamedTempFile, dir: &Path, name: &str) -> io::Result<()> {
    file.as_file().sync_all()?;
    // SMB cannot always rename a file that is open.
    file.into_temp_path().persist(dir.join(name))?;
    sync(dir)
}

pub fn write(dir: &Path, name: &str, content: &[u8]) -> anyhow::Result<()> {
    let written = partial(dir).and_then(|mut file| {
        file.as_file_mut().write_all(content)?;
        publish(file, dir, name)
    });
    written.map_err(|error| cannot_write(dir, error))
}

pub fn sync(dir: &Path) -> io::Result<()> {
    match File::open(dir)?.sync_all() {
        // Some network file systems have no such call for directories.
        Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => Ok(()),
        synced => synced,
    }
}

pub fn remove(path: &Path) -> anyhow::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.with_context(|| format!("cannot remove {}", path.display())),
    }
}

/// Free space in bytes, if the file system tells it.
pub fn free(dir: &Path) -> Option<u64> {
    let space = rustix::fs::statvfs(dir).ok().filter(|space| space.f_blocks > 0)?;
    Some(space.f_bavail.saturating_mul(space.f_frsize))
}
