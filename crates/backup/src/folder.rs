//! The backups of one VM, as readers see them. They need no right to write.

use crate::layer::Stamp;
use crate::names::{checksum, split};
use crate::{BackupId, Chains, Key, Layer, Manifest, SavedImage, cipher, file, layer};
use anyhow::{Context as _, anyhow, ensure};
use aws_lc_rs::digest::{SHA256, digest};
use cairn_client::image::{DiffPart, read_diff};
use cairn_ha::VmName;
use cairn_types::Timestamp;
use rustix::fs::{FallocateFlags, fallocate};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use tokio::io::DuplexStream;

pub const MANIFEST_EXTENSION: &str = ".json";
/// Readers share this lock. Layers are deleted only under the exclusive one.
pub const READ_LOCK: &str = "read.lock";

/// The directory with the backups of one VM.
#[derive(Clone, Debug)]
pub struct Folder {
    pub(crate) path: PathBuf,
    pub(crate) first_name: VmName,
    pub(crate) key: Option<Key>,
    /// The UUID of the VM's hardware, which a rename keeps and a namesake lacks.
    pub uuid: u128,
}

/// A backup in a folder.
#[derive(Clone, Debug)]
pub struct Backup {
    /// Its time.
    pub id: BackupId,
    /// The name that the VM, the image or the group had.
    pub name: String,
    /// Its description, or why that cannot be read.
    pub manifest: Result<Manifest, String>,
    /// Its manifest may be intact, and need another key, other permissions or a newer release.
    pub(crate) is_unreadable: bool,
    /// When all of it was last found to be intact.
    pub verified: Option<Timestamp>,
    pub(crate) file: String,
}

impl Backup {
    /// Its description, or an error that names the file.
    pub fn described(&self) -> anyhow::Result<&Manifest> {
        self.manifest.as_ref().map_err(|why| anyhow!("{why}"))
    }
}

/// Name of the file that has the time at which a backup was verified, or nothing. It also shows that a manifest is
/// missing.
pub fn verified_name(id: BackupId) -> String {
    format!("{id}.verified")
}

/// What a folder has.
#[derive(Debug)]
pub struct Contents {
    /// The backups, oldest first.
    pub backups: Vec<Backup>,
    /// The ways to the states of their images.
    pub chains: Chains,
    pub(crate) layers: Vec<Layer>,
    /// Those that differ from their stamp, and are not marked as damaged.
    pub(crate) touched: Vec<Layer>,
}

impl Contents {
    /// The layers of an image, in the order in which they are applied.
    pub fn chain(&self, saved: &SavedImage) -> anyhow::Result<Vec<&Layer>> {
        let name = saved.image.name.escape_debug();
        self.chains.to(saved.state).with_context(|| format!("a file with data of image {name} is missing"))
    }

    /// The layers of all images of a backup.
    pub fn layers_of(&self, backup: &Backup) -> anyhow::Result<Vec<&Layer>> {
        let chains = backup.described()?.images.iter().map(|saved| self.chain(saved));
        Ok(chains.collect::<anyhow::Result<Vec<_>>>()?.concat())
    }

    /// What is known to be wrong with a backup, without reading its data.
    pub fn problem(&self, backup: &Backup) -> Option<String> {
        match self.layers_of(backup) {
            Ok(layers) => {
                layers.iter().find(|layer| layer.is_damaged).map(|it| format!("{} is damaged", it.name()))
            }
            Err(error) => Some(error.to_string()),
        }
    }
}

impl Folder {
    /// `None` if its checksum is wrong.
    fn manifest(&self, name: &str, expected: &str) -> anyhow::Result<Option<Manifest>> {
        let path = self.path.join(name);
        let bytes = file::read(&path, Manifest::LEN_MAX)?;
        if checksum(digest(&SHA256, &bytes)) != expected {
            return Ok(None);
        }
        let is_locked = self.key.is_none() && bytes.starts_with(cipher::MAGIC);
        ensure!(!is_locked, "{} is encrypted: give its key with --key-file", path.display());
        let bytes = cipher::decrypt(&bytes, self.key.as_ref()).with_context(|| file::cannot_read(&path))?;
        let manifest = Manifest::decode(&bytes).with_context(|| file::cannot_read(&path))?;
        ensure!(manifest.subject()?.1 == self.uuid, "{} belongs to another VM's folder", path.display());
        Ok(Some(manifest))
    }

    fn backup(&self, name: &str) -> Option<Backup> {
        let (id, checksum) = split(name, MANIFEST_EXTENSION)?;
        let (id, read) =
            (id.parse().ok()?, self.manifest(name, checksum).map_err(|error| format!("{error:#}")));
        let is_unreadable = read.is_err();
        let damaged = || format!("{} is damaged: its checksum is wrong", self.path.join(name).display());
        let manifest = read.and_then(|manifest| manifest.ok_or_else(damaged));
        let verified = file::read(&self.path.join(verified_name(id)), 64).ok();
        Some(Backup {
            id,
            name: manifest
                .iter()
                .flat_map(Manifest::subject)
                .next()
                .map_or_else(|| self.first_name.to_string(), |(name, _)| name),
            manifest,
            is_unreadable,
            verified: verified.and_then(|time| String::from_utf8_lossy(&time).trim().parse().ok()),
            file: name.to_owned(),
        })
    }

    /// The backup whose manifest is missing, if this file is all that is left of one.
    fn vanished<T>(&self, name: &str, entries: &BTreeMap<String, T>) -> Option<Backup> {
        let id: BackupId = name.strip_suffix(".verified")?.parse().ok()?;
        let mut namesakes = entries.range(format!("{id}-")..format!("{id}."));
        let is_gone = !namesakes.any(|(name, _)| split(name, MANIFEST_EXTENSION).is_some());
        // A removal deletes this file first, and may have overlapped the listing.
        (is_gone && self.path.join(name).exists()).then(|| Backup {
            id,
            name: self.first_name.to_string(),
            manifest: Err(format!("its manifest is missing in {}", self.path.display())),
            is_unreadable: false,
            verified: None,
            file: name.to_owned(),
        })
    }

    /// Lists it, and reads the manifests.
    pub fn contents(&self) -> anyhow::Result<Contents> {
        let first = file::list(&self.path)?;
        let mut backups: Vec<Backup> = first.iter().filter_map(|(name, _)| self.backup(name)).collect();
        // A second listing, because one that overlaps a backup may have its manifest and lack its layers.
        let entries = BTreeMap::from_iter(file::list(&self.path)?);
        backups.retain(|backup| backup.manifest.is_ok() || entries.contains_key(&backup.file));
        backups.extend(first.iter().filter_map(|(name, _)| self.vanished(name, &entries)));
        backups.sort_by_key(|backup| backup.id);
        let (mut layers, mut touched) = (Vec::new(), Vec::new());
        for (layer, entry) in entries.iter().filter_map(|(name, entry)| Some((Layer::parse(name)?, entry))) {
            let now = match entry.metadata() {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                found => Stamp::of(&found.with_context(|| file::cannot_read(&entry.path()))?),
            };
            let (is_marked, stamp) = (entries.contains_key(&layer.mark()), layer.stamp(&self.path));
            let layer = Layer {
                len: now.len,
                is_damaged: is_marked || stamp.is_some_and(|it| it.len != now.len),
                ..layer
            };
            touched.extend((!is_marked && stamp != Some(now)).then(|| layer.clone()));
            layers.push(layer);
        }
        Ok(Contents { backups, chains: Chains::new(&layers), layers, touched })
    }

    /// Lists it, and keeps its layers from being deleted.
    pub fn reader(&self) -> anyhow::Result<Reader> {
        // A copy may lack the file, or be where nothing can be locked. That must not prevent a restore.
        let lock = file::open(File::options().read(true), &self.path.join(READ_LOCK)).ok();
        let lock = lock.filter(|lock| lock.lock_shared().is_ok());
        Ok(Reader { path: self.path.clone(), key: self.key.clone(), contents: self.contents()?, _lock: lock })
    }
}

/// Reads the data of a folder.
#[derive(Debug)]
pub struct Reader {
    path: PathBuf,
    key: Option<Key>,
    /// What the folder had when it was opened.
    pub contents: Contents,
    _lock: Option<File>,
}

impl Reader {
    /// Gives `consume` the diff of a layer. Damage may show only at the end, so nothing may be used before that.
    pub async fn read<T>(
        &self,
        layer: &Layer,
        consume: impl AsyncFnOnce(&mut DuplexStream) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        layer::read(&self.path, self.key.as_ref(), layer, consume).await
    }

    /// Writes the content of an image to an empty file, which stays sparse.
    pub async fn unpack(&self, saved: &SavedImage, to: &File) -> anyhow::Result<()> {
        for layer in self.contents.chain(saved)? {
            let write = |part: DiffPart<'_>| match part {
                DiffPart::Size(len) => to.set_len(len),
                DiffPart::Data(offset, data) => to.write_all_at(data, offset),
                DiffPart::Zeros(offset, len) if len > 0 => {
                    Ok(fallocate(to, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, len)?)
                }
                _ => Ok(()),
            };
            self.read(layer, async |diff| layer.check_header(read_diff(diff, write).await?)).await?;
        }
        Ok(())
    }

    /// Reads each file of some backups once, and returns those that cannot be restored. `told` gets the bytes that are
    /// done, and their total.
    pub async fn verify(
        &self,
        backups: &[&Backup],
        now: Timestamp,
        told: impl Fn(u64, u64),
    ) -> Vec<(BackupId, String)> {
        let layers: BTreeSet<&Layer> =
            backups.iter().flat_map(|it| self.contents.layers_of(it)).flatten().collect();
        let (mut done, total) = (0, layers.iter().map(|layer| layer.len).sum());
        let mut damage = BTreeMap::new();
        for layer in layers {
            told(done, total);
            if let Err(error) = self.read(layer, async |_| Ok(())).await {
                damage.insert(layer, format!("{error:#}"));
            }
            done += layer.len;
        }
        let mut failed = Vec::new();
        for backup in backups {
            let problem = match self.contents.layers_of(backup) {
                Ok(layers) => layers.iter().find_map(|layer| damage.get(layer).cloned()),
                Err(error) => Some(error.to_string()),
            };
            let (name, time) = (
                verified_name(backup.id),
                if problem.is_none() { format!("{now}\n") } else { String::new() },
            );
            // The directory may be full or read-only, and the backup may have been removed meanwhile.
            if backup.file != name
                && file::write(&self.path, &name, time.as_bytes()).is_ok()
                && !self.path.join(&backup.file).exists()
            {
                let _ = file::remove(&self.path.join(name));
            }
            failed.extend(problem.map(|problem| (backup.id, problem)));
        }
        failed
    }
}
