//! Atomic creation of a directory.
//!
//! The directory is filled under the name `PATH.new`, synced, and then renamed. The creating process holds a
//! lock on it. This distinguishes a directory left by a crash from one that is still being filled.
//!
//! A mount point cannot be replaced. It is filled as `PATH/.new`, whose entries then move up.

use crate::CreateError;
use crate::document::sync_parent;
use rustix::fs::{AtFlags, StatxAttributes, StatxFlags};
use rustix::fs::{FlockOperation, flock};
use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// Name of the directory that is filled within a mount point.
const INSIDE: &str = ".new";

/// A directory that is being filled. Dropping it removes the directory, unless it was finished.
#[derive(Debug)]
pub struct Staging {
    target: PathBuf,
    path: PathBuf,
    _lock: File,
    finished: bool,
}

impl Staging {
    /// Starts creating `target`, which must not exist or must be an empty directory.
    pub fn begin(target: &Path) -> Result<Self, CreateError> {
        let target = with_name(target)?;
        check_free(&target)?;
        let path = staged(&target);
        match DirBuilder::new().mode(0o700).create(&path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                return Err(match lock(&path) {
                    Ok(_) => CreateError::HalfMade { path },
                    Err(_) => CreateError::BeingMade { path },
                });
            }
            made => made.map_err(CreateError::io("create", &path))?,
        }
        let lock = lock(&path).map_err(CreateError::io("lock", &path))?;
        Ok(Staging { target, path, _lock: lock, finished: false })
    }

    /// Temporary path of the directory, under which it is filled.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether a directory has entries, besides those of a new file system.
    pub fn has_content(dir: &Path) -> bool {
        let is_ignored =
            |name: &std::ffi::OsStr| (name == "lost+found" || name == INSIDE) && is_mount_point(dir);
        dir.read_dir().is_ok_and(|mut entries| {
            entries.any(|entry| !entry.is_ok_and(|entry| is_ignored(&entry.file_name())))
        })
    }

    /// Adds a file that only its owner can read.
    pub fn write_secret(&self, name: &str, text: &str) -> io::Result<()> {
        crate::document::write_new(&self.path.join(name), text.as_bytes(), crate::document::SECRET)
    }

    /// Syncs the directories and renames the result to its final name. The files in it must already be
    /// synced.
    pub fn finish(mut self) -> Result<(), CreateError> {
        sync_tree(&self.path).map_err(CreateError::io("sync", &self.path))?;
        let is_inside = self.path.parent() == Some(&self.target);
        let moved = if is_inside {
            move_up(&self.path, &self.target)
        } else {
            std::fs::rename(&self.path, &self.target)
        };
        moved.map_err(|source| match source.kind() {
            io::ErrorKind::DirectoryNotEmpty | io::ErrorKind::AlreadyExists => {
                CreateError::Exists { path: self.target.clone() }
            }
            _ => CreateError::Io { what: "create", path: self.target.clone(), source },
        })?;
        self.finished = true;
        sync_parent(&self.target).map_err(CreateError::io("sync", &self.target))
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        if !self.finished {
            // If this fails, the next attempt reports the directory as half made.
            let _ = std::fs::remove_dir_all(&self.path);
        }
    }
}

/// Returns a path to the same directory that ends in its name.
fn with_name(target: &Path) -> Result<PathBuf, CreateError> {
    // With a slash at its end, a link counts as its directory.
    let target = target.components().as_path();
    if target.file_name().is_some() && !target.is_symlink() {
        return Ok(target.to_owned());
    }
    // The path is a link, `.`, `..` or the root. The root has no name.
    let full = target.canonicalize().map_err(CreateError::io("find", target))?;
    match full.file_name() {
        Some(_) => Ok(full),
        None => Err(CreateError::NoName { path: target.to_owned() }),
    }
}

fn staged(target: &Path) -> PathBuf {
    if is_mount_point(target) {
        return target.join(INSIDE);
    }
    let mut name = target.as_os_str().to_owned();
    name.push(".new");
    PathBuf::from(name)
}

fn is_mount_point(dir: &Path) -> bool {
    let stat = rustix::fs::statx(rustix::fs::CWD, dir, AtFlags::empty(), StatxFlags::empty());
    stat.is_ok_and(|stat| stat.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

fn move_up(dir: &Path, parent: &Path) -> io::Result<()> {
    std::fs::set_permissions(parent, dir.metadata()?.permissions())?;
    let mut names = dir.read_dir()?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()?;
    // This file says that the directory is complete.
    names.sort_by_key(|name| name == "cairn.toml");
    for name in names {
        std::fs::rename(dir.join(&name), parent.join(name))?;
        File::open(parent)?.sync_all()?;
    }
    std::fs::remove_dir(dir)
}

fn check_free(target: &Path) -> Result<(), CreateError> {
    match std::fs::read_dir(target) {
        Ok(_) if Staging::has_content(target) => Err(CreateError::NotEmpty { path: target.to_owned() }),
        Ok(_) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
            Err(CreateError::Exists { path: target.to_owned() })
        }
        Err(error) => Err(CreateError::io("access", target)(error)),
    }
}

fn lock(path: &Path) -> io::Result<File> {
    let dir = File::open(path)?;
    flock(&dir, FlockOperation::NonBlockingLockExclusive)?;
    Ok(dir)
}

/// Syncs all directories of a tree, so that their entries are durable.
fn sync_tree(dir: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            sync_tree(&entry.path())?;
        }
    }
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_appears_only_when_it_is_complete() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("cluster");
        let staging = Staging::begin(&target).unwrap();
        std::fs::write(staging.path().join("file"), "x").unwrap();
        assert!(!target.exists());
        assert!(matches!(Staging::begin(&target), Err(CreateError::BeingMade { .. })));
        drop(staging);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);

        let staging = Staging::begin(&target).unwrap();
        std::fs::write(staging.path().join("file"), "x").unwrap();
        staging.finish().unwrap();
        assert!(target.join("file").exists());
        assert!(matches!(Staging::begin(&target), Err(CreateError::NotEmpty { .. })));
    }

    #[test]
    fn remains_of_an_interrupted_creation_are_reported() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("cluster");
        // The directory of a killed process: no lock is held.
        std::fs::create_dir(staged(&target)).unwrap();
        let error = Staging::begin(&target).unwrap_err();
        assert!(matches!(error, CreateError::HalfMade { .. }), "{error}");
        assert!(error.to_string().contains("cluster.new` and retry"), "{error}");
        assert!(staged(&target).exists(), "it is the operator's to remove");
    }

    #[test]
    fn an_empty_directory_is_used_and_a_file_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let (empty, file) = (dir.path().join("empty"), dir.path().join("file"));
        std::fs::create_dir(&empty).unwrap();
        std::fs::write(&file, "").unwrap();
        Staging::begin(&empty).unwrap().finish().unwrap();
        assert!(matches!(Staging::begin(&file), Err(CreateError::Exists { .. })));
        assert!(matches!(Staging::begin(Path::new("/")), Err(CreateError::NoName { .. })));
    }
}
