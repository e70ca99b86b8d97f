//! The directory that has a folder for each VM. Its marker tells it from an empty mount point.

use crate::names::hex;
use crate::{Folder, file};
use anyhow::{Context as _, bail, ensure};
use cairn_ha::VmName;
use std::fs::DirBuilder;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

const MARKER: &str = "cairn-backups";

/// A directory with backups.
#[derive(Clone, Debug)]
pub struct Target {
    path: PathBuf,
}

impl Target {
    /// Opens any directory. It is never created: that would hide a missing mount.
    pub fn open(path: &Path) -> anyhow::Result<Target> {
        match std::fs::read_dir(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                bail!("there is no directory {}: create or mount it", path.display())
            }
            listed => {
                listed.with_context(|| file::cannot_read(path)).map(|_| Target { path: path.to_owned() })
            }
        }
    }

    /// Opens the directory that has this id.
    pub fn open_marked(path: &Path, id: u64) -> anyhow::Result<Target> {
        let (target, path) = (Target::open(path)?, path.display());
        let found =
            target.id()?.with_context(|| format!("{path} lacks the file {MARKER}: is it mounted?"))?;
        ensure!(
            found == id,
            "{path} has another file {MARKER} than before: mount the right one, or add the target again"
        );
        Ok(target)
    }

    fn id(&self) -> anyhow::Result<Option<u64>> {
        let path = self.path.join(MARKER);
        if !path.try_exists().with_context(|| file::cannot_read(&path))? {
            return Ok(None);
        }
        let id = u64::from_str_radix(String::from_utf8_lossy(&file::read(&path, 64)?).trim(), 16).ok();
        id.map(Some)
            .with_context(|| format!("{} is damaged: delete it, and add the target again", path.display()))
    }

    /// Returns its id. A directory without one gets `new`.
    pub fn mark(&self, new: u64) -> anyhow::Result<u64> {
        match self.id()? {
            Some(id) => Ok(id),
            None => file::write(&self.path, MARKER, format!("{new:016x}\n").as_bytes()).map(|()| new),
        }
    }

    /// Free space in bytes, if the file system tells it.
    pub fn free(&self) -> Option<u64> {
        file::free(&self.path)
    }

    /// The folders of all VMs, by name. Links and other entries are ignored.
    pub fn folders(&self) -> anyhow::Result<Vec<Folder>> {
        let folder = |(name, entry): (String, std::fs::DirEntry)| {
            let (vm, uuid) = name.rsplit_once('-')?;
            let (first_name, uuid) = (vm.parse().ok()?, u128::from_str_radix(hex(uuid, 32)?, 16).ok()?);
            entry.file_type().ok()?.is_dir().then(|| Folder { path: entry.path(), first_name, uuid })
        };
        let mut folders: Vec<Folder> = file::list(&self.path)?.into_iter().filter_map(folder).collect();
        folders.sort_by(|one, other| one.path.cmp(&other.path));
        Ok(folders)
    }

    /// The folder of a VM, which is created if necessary.
    pub fn folder_for(&self, name: &VmName, uuid: u128) -> anyhow::Result<Folder> {
        if let Some(known) = self.folders()?.into_iter().find(|folder| folder.uuid == uuid) {
            return Ok(known);
        }
        let path = self.path.join(format!("{name}-{uuid:032x}"));
        let created = DirBuilder::new().mode(0o700).create(&path).and_then(|()| file::sync(&self.path));
        created.map_err(|error| file::cannot_write(&self.path, error))?;
        Ok(Folder { path, first_name: name.clone(), uuid })
    }
}
