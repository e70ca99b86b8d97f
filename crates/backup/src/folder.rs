//! The backups of one VM, as readers see them. They need no right to write.

use crate::names::{checksum, split};
use crate::{BackupId, Chains, Layer, Manifest, SavedImage, file, layer};
use anyhow::{Context as _, anyhow, ensure};
use aws_lc_rs::digest::{SHA256, digest};
use cairn_ha::VmName;
use cairn_types::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::ErrorKind;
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
    /// The UUID of the VM's hardware, which a rename keeps and a namesake lacks.
    pub uuid: u128,
}

/// A backup in a folder.
#[derive(Clone, Debug)]
pub struct Backup {
    /// Its time.
    pub id: BackupId,
    /// The name that the VM had.
    pub vm: VmName,
    /// Its description, or why that cannot be read.
    pub manifest: Result<Manifest, String>,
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

/// Name of the file that has the time at which a backup was verified.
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
    fn manifest(&self, name: &str, expected: &str) -> anyhow::Result<Manifest> {
        let path = self.path.join(name);
        let bytes = file::read(&path, Manifest::LEN_MAX)?;
        ensure!(
            checksum(digest(&SHA256, &bytes)) == expected,
            "{} is damaged: its checksum is wrong",
            path.display()
        );
        let manifest = Manifest::decode(&bytes).with_context(|| file::cannot_read(&path))?;
        ensure!(manifest.vm.hardware.uuid == self.uuid, "{} belongs to another VM's folder", path.display());
        Ok(manifest)
    }

    fn backup(&self, name: &str) -> Option<Backup> {
        let (id, checksum) = split(name, MANIFEST_EXTENSION)?;
        let (id, manifest) =
            (id.parse().ok()?, self.manifest(name, checksum).map_err(|error| format!("{error:#}")));
        let verified = file::read(&self.path.join(verified_name(id)), 64).ok();
        Some(Backup {
            id,
            vm: manifest.as_ref().map_or(&self.first_name, |manifest| &manifest.vm.name).clone(),
            manifest,
            verified: verified.and_then(|time| String::from_utf8_lossy(&time).trim().parse().ok()),
            file: name.to_owned(),
        })
    }

    /// Lists it, and reads the manifests.
    pub fn contents(&self) -> anyhow::Result<Contents> {
        let mut backups: Vec<Backup> =
            file::list(&self.path)?.iter().filter_map(|(name, _)| self.backup(name)).collect();
        backups.sort_by_key(|backup| backup.id);
        // A second listing, because one that overlaps a backup may have its manifest and lack its layers.
        let entries = BTreeMap::from_iter(file::list(&self.path)?);
        backups.retain(|backup| backup.manifest.is_ok() || entries.contains_key(&backup.file));
        let mut layers = Vec::new();
        for (layer, entry) in entries.iter().filter_map(|(name, entry)| Some((Layer::parse(name)?, entry))) {
            let len = match entry.metadata() {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                found => found.with_context(|| file::cannot_read(&entry.path()))?.len(),
            };
            layers.push(Layer { len, is_damaged: entries.contains_key(&layer.mark()), ..layer });
        }
        Ok(Contents { backups, chains: Chains::new(&layers), layers })
    }

    /// Lists it, and keeps its layers from being deleted.
    pub fn reader(&self) -> anyhow::Result<Reader> {
        // A copy may lack the file, or be where nothing can be locked. That must not prevent a restore.
        let lock = file::open(File::options().read(true), &self.path.join(READ_LOCK)).ok();
        let lock = lock.filter(|lock| lock.lock_shared().is_ok());
        Ok(Reader { path: self.path.clone(), contents: self.contents()?, _lock: lock })
    }
}

/// Reads the data of a folder.
#[derive(Debug)]
pub struct Reader {
    path: PathBuf,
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
        layer::read(&self.path, layer, consume).await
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
            // The directory may be full or read-only.
            let _ = match problem {
                None => file::write(&self.path, &verified_name(backup.id), format!("{now}\n").as_bytes()),
                Some(_) => file::remove(&self.path.join(verified_name(backup.id))),
            };
            failed.extend(problem.map(|problem| (backup.id, problem)));
        }
        failed
    }
}
