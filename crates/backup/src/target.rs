//! The directory that has a folder for each VM. Its marker tells it from an empty mount point.

use crate::names::hex;
use crate::{Folder, Key, file};
use anyhow::{Context as _, bail, ensure};
use cairn_ha::VmName;
use std::fs::DirBuilder;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

const MARKER: &str = "cairn-backups";
/// With a copy, the loss of one small file does not end all backups.
const MARKERS: [&str; 2] = [MARKER, "cairn-backups.copy"];

/// The key of the backups, sealed to the recovery key of the cluster that has drawn it.
const SEALED_KEY: &str = "cairn-backups.key";
const SEALED_KEY_LEN_MAX: u64 = 8192;

/// The content of a marker.
#[derive(Clone, PartialEq)]
struct Marker {
    id: u64,
    /// Releases without encryption cannot read such a marker, so they write nothing in the clear.
    key_id: Option<String>,
}

/// A directory with backups. Either all of them are encrypted with one key, or none is.
#[derive(Clone, Debug)]
pub struct Target {
    path: PathBuf,
    key: Option<Key>,
}

impl Target {
    /// Opens any directory. It is never created: that would hide a missing mount.
    pub fn open(path: &Path) -> anyhow::Result<Target> {
        match std::fs::read_dir(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                bail!("there is no directory {}: create or mount it", path.display())
            }
            listed => listed
                .with_context(|| file::cannot_read(path))
                .map(|_| Target { path: path.to_owned(), key: None }),
        }
    }

    /// Sets the key. Fails if the directory has backups, and its markers ask for another key or for none.
    pub fn with_key(self, key: Option<Key>) -> anyhow::Result<Target> {
        let (given, path) = (key.as_ref().map(Key::id), self.path.display());
        let wanted: Vec<_> =
            MARKERS.iter().filter_map(|name| Some(self.marker(name).ok()??.key_id)).collect();
        match (wanted.first().filter(|_| !wanted.contains(&given)), &given) {
            (Some(Some(_)), None) => {
                bail!(
                    "the backups in {path} are encrypted: give their key, or their cluster's recovery key, with --key-file"
                )
            }
            (Some(Some(wanted)), Some(given)) if !self.folders()?.is_empty() => {
                bail!("wrong key: the backups in {path} have key {wanted}, and this is key {given}")
            }
            (Some(None), _) if !self.folders()?.is_empty() => {
                bail!("the backups in {path} are not encrypted: leave the key out, or use a new directory")
            }
            _ => Ok(Target { key, ..self }),
        }
    }

    /// Checks that it has this id and this key. If only one marker says so, the other is repaired.
    pub fn marked(self, id: u64, key: Option<Key>) -> anyhow::Result<Target> {
        let (wanted, path) = (Marker { id, key_id: key.as_ref().map(Key::id) }, self.path.display());
        if !MARKERS.iter().any(|name| self.has(name, &wanted)) {
            let found = self
                .marker(MARKER)?
                .with_context(|| format!("{path} lacks the file {MARKER}: is it mounted?"))?;
            ensure!(
                found.id != id || key.is_some(),
                "{path} is encrypted, and this client does not have the key"
            );
            bail!(
                "{path} has another file {MARKER} than before: mount the right one, or add the target again"
            );
        }
        // A reader may not write.
        let _ = self.write_markers(&wanted);
        Ok(Target { key, ..self })
    }

    fn marker(&self, name: &str) -> anyhow::Result<Option<Marker>> {
        let path = self.path.join(name);
        if !path.try_exists().with_context(|| file::cannot_read(&path))? {
            return Ok(None);
        }
        let text = String::from_utf8_lossy(&file::read(&path, 64)?).into_owned();
        let mut words = text.split_whitespace();
        let id = words.next().and_then(|id| u64::from_str_radix(id, 16).ok());
        id.map(|id| Some(Marker { id, key_id: words.next().map(|word| word.escape_debug().to_string()) }))
            .with_context(|| format!("{} is damaged: delete it, and add the target again", path.display()))
    }

    fn has(&self, name: &str, marker: &Marker) -> bool {
        self.marker(name).is_ok_and(|found| found.as_ref() == Some(marker))
    }

    fn write_markers(&self, marker: &Marker) -> anyhow::Result<()> {
        let key = marker.key_id.as_ref().map(|id| format!(" {id}")).unwrap_or_default();
        let text = format!("{:016x}{key}\n", marker.id);
        let mut wrong = MARKERS.iter().filter(|name| !self.has(name, marker));
        wrong.try_for_each(|name| file::write(&self.path, name, text.as_bytes()))
    }

    /// Returns its id. A directory without one gets `new`.
    pub fn mark(&self, new: u64) -> anyhow::Result<u64> {
        let known = self.marker(MARKER)?;
        if known.is_none() {
            // Only the manifests can tell the key. With a wrong one, all layers would count as damaged.
            let all: Vec<_> =
                self.folders()?.iter().flat_map(Folder::contents).flat_map(|it| it.backups).collect();
            if let Some(first) = all.first().filter(|_| all.iter().all(|it| it.manifest.is_err())) {
                first.described()?;
            }
        }
        let id = known.map_or(new, |marker| marker.id);
        self.write_markers(&Marker { id, key_id: self.key.as_ref().map(Key::id) }).map(|()| id)
    }

    /// Whether it has never been a target, and has no backups.
    pub fn is_new(&self) -> anyhow::Result<bool> {
        Ok(MARKERS.iter().all(|name| matches!(self.marker(name), Ok(None))) && self.folders()?.is_empty())
    }

    /// Reads its sealed key, if it has one.
    pub fn sealed_key(&self) -> anyhow::Result<Option<Vec<u8>>> {
        let path = self.path.join(SEALED_KEY);
        let exists = path.try_exists().with_context(|| file::cannot_read(&path))?;
        exists.then(|| file::read(&path, SEALED_KEY_LEN_MAX)).transpose()
    }

    /// Replaces its sealed key.
    pub fn set_sealed_key(&self, sealed: &[u8]) -> anyhow::Result<()> {
        file::write(&self.path, SEALED_KEY, sealed)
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
            entry.file_type().ok()?.is_dir().then(|| Folder {
                path: entry.path(),
                key: self.key.clone(),
                first_name,
                uuid,
            })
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
        Ok(Folder { path, key: self.key.clone(), first_name: name.clone(), uuid })
    }
}
