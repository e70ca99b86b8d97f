//! Adds and removes backups. No file ever changes, and after each step all backups can be restored.

use crate::folder::{MANIFEST_EXTENSION, READ_LOCK, verified_name};
use crate::names::checksum;
use crate::{Backup, BackupId, Contents, Folder, Layer, Manifest, State, cipher, file, layer};
use anyhow::{Context as _, bail, ensure};
use aws_lc_rs::digest::{SHA256, digest};
use cairn_client::image::merge_diffs;
use cairn_types::Timestamp;
use std::collections::BTreeSet;
use std::fs::{File, TryLockError};
use tokio::io::DuplexStream;

const WRITE_LOCK: &str = "write.lock";

/// The right to change a folder. It ends with its process at the latest.
#[derive(Debug)]
pub struct Writer {
    folder: Folder,
    _lock: File,
}

impl Folder {
    /// Takes an exclusive lock; `None` if somebody else has it.
    fn lock(&self, name: &str) -> anyhow::Result<Option<File>> {
        let path = self.path.join(name);
        let opened = file::open(File::options().read(true).write(true).create(true), &path);
        let lock = opened.map_err(|error| file::cannot_write(&self.path, error))?;
        match lock.try_lock() {
            Ok(()) => Ok(Some(lock)),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(error) => bail!("cannot lock {}: {error}; mount it with support for locks", path.display()),
        }
    }

    /// Locks it for changes, and deletes the partial files of killed processes.
    pub fn writer(&self) -> anyhow::Result<Writer> {
        let busy = || {
            format!("another backup or removal is changing {}; retry when it has ended", self.path.display())
        };
        let lock = self.lock(WRITE_LOCK)?.with_context(busy)?;
        // Readers do not create their lock.
        self.lock(READ_LOCK)?;
        for (_, entry) in file::list(&self.path)?.iter().filter(|(name, _)| name.starts_with(file::PARTIAL)) {
            file::remove(&entry.path())?;
        }
        Ok(Writer { folder: self.clone(), _lock: lock })
    }
}

/// The states that backups have. Fails if it is not certain which layers these need.
fn kept(contents: &Contents) -> anyhow::Result<BTreeSet<State>> {
    let mut states = BTreeSet::new();
    for backup @ Backup { id, name, .. } in &contents.backups {
        let blocked = || {
            format!("no space is freed until backup {id} of {} is repaired or removed", crate::in_words(name))
        };
        contents.layers_of(backup).with_context(blocked)?;
        states.extend(backup.described()?.images.iter().map(|saved| saved.state));
    }
    Ok(states)
}

impl Writer {
    /// What the folder has now.
    pub fn contents(&self) -> anyhow::Result<Contents> {
        self.folder.contents()
    }

    /// Reads the layers that were touched since they were last known to be intact, so that no backup builds on one that
    /// is damaged. Returns the damage.
    pub async fn check_touched(&self) -> anyhow::Result<Vec<anyhow::Error>> {
        let (Folder { path, key, .. }, mut damage) = (&self.folder, Vec::new());
        for layer in self.contents()?.touched {
            match layer::read(path, key.as_ref(), &layer, async |_| Ok(())).await {
                Ok(()) => layer.renew_stamp(path),
                // A reader's mark may fail, and a file that cannot be opened gets none.
                Err(error) => damage.push(file::write(path, &layer.mark(), b"").map(|()| error)?),
            }
        }
        Ok(damage)
    }

    /// The backups that are damaged now: files that were found damaged may have been repaired since. Fails if a file
    /// cannot be judged.
    pub async fn confirm_damage(&self) -> anyhow::Result<Vec<Backup>> {
        let (Folder { path, key, .. }, before) = (&self.folder, self.contents()?);
        for backup in before.backups.iter().filter(|it| it.is_unreadable) {
            backup.described().with_context(|| format!("backup {} may be intact", backup.id))?;
        }
        for layer in before.layers.iter().filter(|it| it.is_damaged) {
            let name = path.join(layer.name());
            file::open(File::options().read(true), &name).with_context(|| file::cannot_read(&name))?;
            if layer::read(path, key.as_ref(), layer, async |_| Ok(())).await.is_ok() {
                // A full directory takes no new stamp.
                file::remove(&path.join(layer.stamp_name()))?;
                file::remove(&path.join(layer.mark()))?;
            }
        }
        let now = self.contents()?;
        Ok(now.backups.iter().filter(|it| !it.is_unreadable && now.problem(it).is_some()).cloned().collect())
    }

    /// Stores the diff that `produce` writes.
    pub async fn add_layer<T>(
        &self,
        from: State,
        to: State,
        produce: impl AsyncFnOnce(&mut DuplexStream) -> anyhow::Result<T>,
    ) -> anyhow::Result<(Layer, T)> {
        layer::write(&self.folder.path, self.folder.key.as_ref(), from, to, produce).await
    }

    /// Makes a backup of layers that were added. It gets the first free second from `time` on.
    pub fn commit(&self, time: Timestamp, manifest: &Manifest) -> anyhow::Result<BackupId> {
        let contents = self.contents()?;
        manifest.images.iter().try_for_each(|saved| contents.chain(saved).map(drop))?;
        let mut id = BackupId::at(time);
        while contents.backups.iter().any(|backup| backup.id == id) {
            id = BackupId::at(id.time().plus_ms(1_000));
        }
        let bytes = cipher::encrypt(&serde_json::to_vec(manifest)?, self.folder.key.as_ref())?;
        ensure!(
            bytes.len() as u64 <= Manifest::LEN_MAX,
            "the VM's settings and the metadata of its images have more than 1 MiB; remove some with `rbd image-meta`"
        );
        let name = format!("{id}-{}{MANIFEST_EXTENSION}", checksum(digest(&SHA256, &bytes)));
        file::write(&self.folder.path, &name, &bytes)?;
        // The backup exists, whatever becomes of this file.
        let _ = file::write(&self.folder.path, &verified_name(id), b"");
        Ok(id)
    }

    /// Removes a backup. [`Writer::compact`] frees its space.
    pub fn remove(&self, backup: &Backup) -> anyhow::Result<()> {
        let dir = &self.folder.path;
        file::remove(&dir.join(verified_name(backup.id)))?;
        file::remove(&dir.join(&backup.file))?;
        file::sync(dir).map_err(|error| file::cannot_write(dir, error))
    }

    /// Deletes the layers that no backup needs. Returns false if a reader prevents that.
    pub fn collect(&self) -> anyhow::Result<bool> {
        let contents = self.contents()?;
        self.collect_in(&contents, &kept(&contents)?)
    }

    fn collect_in(&self, contents: &Contents, kept: &BTreeSet<State>) -> anyhow::Result<bool> {
        let Some(_alone) = self.folder.lock(READ_LOCK)? else { return Ok(false) };
        let needed = contents.chains.needed(kept);
        for layer in contents.layers.iter().filter(|layer| !needed.contains(layer)) {
            file::remove(&self.folder.path.join(layer.name()))?;
            file::remove(&self.folder.path.join(layer.mark()))?;
            file::remove(&self.folder.path.join(layer.stamp_name()))?;
        }
        Ok(true)
    }

    /// Frees the space of removed backups, as far as that is worth the work.
    pub async fn compact(&self) -> anyhow::Result<()> {
        loop {
            let contents = self.contents()?;
            let kept = kept(&contents)?;
            let is_alone = self.collect_in(&contents, &kept)?;
            match contents.chains.next_merge(&kept) {
                Some((first, second)) if is_alone => self.merge(first, second).await?,
                _ => return Ok(()),
            }
        }
    }

    async fn merge(&self, first: &Layer, second: &Layer) -> anyhow::Result<()> {
        let (dir, key, len) = (&self.folder.path, self.folder.key.as_ref(), first.len + second.len);
        // Filling it up would fail the backups of other VMs.
        ensure!(
            file::free(dir).is_none_or(|free| free > len),
            "{} needs {} MiB of free space to merge the files of removed backups",
            dir.display(),
            len.div_ceil(1 << 20)
        );
        let merge = async |out: &mut DuplexStream| {
            layer::read(dir, key, first, async |older| {
                layer::read(dir, key, second, async |newer| Ok(merge_diffs(older, newer, out).await?)).await
            })
            .await
        };
        let (merged, _) = self.add_layer(first.from, second.to, merge).await?;
        // It replaces files that were just found to be intact.
        layer::read(dir, key, &merged, async |_| Ok(())).await
    }
}
