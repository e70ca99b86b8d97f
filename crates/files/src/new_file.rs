//! Files that appear under their final name only when they are complete.

use crate::is_standard;
use anyhow::{Context, bail};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// A file that is written next to its final name. It is removed when dropped, unless it was
/// [published](Self::publish).
#[derive(Debug)]
pub struct NewFile {
    file: File,
    path: PathBuf,
    partial: PathBuf,
}

/// The treatment of an existing file with the final name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Existing {
    /// Keep the existing file and fail.
    Keep,
    /// Replace the existing file.
    Replace,
}

impl NewFile {
    /// Creates a temporary file next to `path`. Only its owner may read it, because it may get a guest's data.
    pub fn create(path: &Path) -> anyhow::Result<Self> {
        let Some(name) = path.file_name() else { bail!("{} is not a file name", path.display()) };
        if path.is_dir() {
            bail!("{} is a directory; name a file", path.display());
        }
        let mut partial = name.to_owned();
        partial.push(format!(".partial-{}", std::process::id()));
        let partial = path.with_file_name(partial);
        // A killed process with the same id may have left it. Whatever it is, it must not get the data.
        let _ = fs::remove_file(&partial);
        let file = File::options().write(true).create_new(true).mode(0o600).open(&partial);
        let file = file.with_context(|| format!("cannot create {}", path.display()))?;
        Ok(NewFile { file, path: path.to_owned(), partial })
    }

    /// The file to write to.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Syncs the file to disk and gives it its final name.
    pub fn publish(self, existing: Existing) -> anyhow::Result<()> {
        let publish = || {
            self.file.sync_all()?;
            match existing {
                Existing::Replace => fs::rename(&self.partial, &self.path)?,
                Existing::Keep => rename_to_new(&self.partial, &self.path)?,
            }
            let parent = self.path.parent().filter(|parent| !parent.as_os_str().is_empty());
            File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
        };
        publish().with_context(|| format!("cannot write {}", self.path.display()))
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        // A published file no longer has this name. Otherwise an earlier error is the one to report.
        let _ = fs::remove_file(&self.partial);
    }
}

fn rename_to_new(from: &Path, to: &Path) -> io::Result<()> {
    match renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        // Some network file systems do not support the flag.
        Err(rustix::io::Errno::INVAL) => fs::hard_link(from, to),
        outcome => Ok(outcome?),
    }
}

/// Writes a complete file and replaces an existing one. The standard output, a device or a pipe is written
/// directly.
pub fn write(path: &Path, fill: impl FnOnce(&mut dyn io::Write) -> io::Result<()>) -> anyhow::Result<()> {
    let context = || format!("cannot write {}", path.display());
    if is_standard(path) {
        return Ok(fill(&mut io::stdout().lock())?);
    }
    if fs::metadata(path).is_ok_and(|found| !found.is_file()) {
        return File::options()
            .write(true)
            .open(path)
            .and_then(|mut file| fill(&mut file))
            .with_context(context);
    }
    let new = NewFile::create(path)?;
    fill(&mut new.file()).with_context(context)?;
    new.publish(Existing::Replace)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use std::os::unix::fs::MetadataExt;

    fn names(dir: &Path) -> Vec<String> {
        let entries = fs::read_dir(dir).unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }

    #[test]
    fn a_file_gets_its_name_when_it_is_complete() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("copy");
        let new = NewFile::create(&path).unwrap();
        new.file().write_all(b"half").unwrap();
        assert!(!path.exists());
        drop(new);
        assert_eq!(names(dir.path()), [""; 0]);

        let new = NewFile::create(&path).unwrap();
        new.file().write_all(b"whole").unwrap();
        new.publish(Existing::Keep).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"whole");
        let error = NewFile::create(&path).unwrap().publish(Existing::Keep).unwrap_err();
        assert!(format!("{error:#}").contains("exists"), "{error:#}");
        assert_eq!(fs::read(&path).unwrap(), b"whole");
        write(&path, |out| out.write_all(b"other")).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"other");
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        assert_eq!(names(dir.path()), ["copy"]);
    }

    #[test]
    fn a_name_that_cannot_be_written_is_refused_before_any_work() {
        let dir = tempfile::tempdir().unwrap();
        assert!(
            NewFile::create(dir.path()).unwrap_err().to_string().ends_with("is a directory; name a file")
        );
        let path = dir.path().join("missing/copy");
        assert_eq!(
            NewFile::create(&path).unwrap_err().to_string(),
            format!("cannot create {}", path.display())
        );
    }

    #[test]
    fn an_incomplete_file_does_not_replace_the_old_one() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("map");
        fs::write(&path, "old").unwrap();
        write(&path, |out| out.write_all(b"ne").and(Err(io::Error::other("full")))).unwrap_err();
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert_eq!(names(dir.path()), ["map"]);
    }
}
