//! Keeps the key area of an encrypted store as the cluster's policy wants it.

use cairn_mon_api::keys::{Follow, KeyCommand, OsdKey};
use cairn_mon_client::MonClient;
use cairn_store::Store;
use cairn_store::format::superblock::Superblock;
use cairn_store::keys::{DiskKey, HolderKey, KeyArea};
use cairn_types::{KeyRecipients, OsdId, OsdUuid};
use std::convert::Infallible;
use std::error::Error;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::oneshot;

/// Time between two questions to the monitors.
const INTERVAL: Duration = Duration::from_secs(5);

/// The machine of an OSD, as basic protection needs it.
#[derive(Clone, Debug, Default)]
pub struct Machine {
    /// Its name. All its disks have the same share of a cluster key.
    pub name: String,
    /// The file in which its node agent keeps the cluster keys.
    pub cluster_keys: PathBuf,
}

/// Whether a store is a file on the disk that has the cluster keys. A link leads to a disk of its own.
fn is_beside(store: &Path, cluster_keys: &Path) -> bool {
    let both = store.symlink_metadata().ok().zip(cluster_keys.with_file_name(".").metadata().ok());
    both.is_some_and(|(store, dir)| store.is_file() && store.dev() == dir.dev())
}

/// The key of the running store.
pub(super) struct Sealer {
    osd: OsdId,
    uuid: OsdUuid,
    key: DiskKey,
    /// What the disk has. Only this struct changes it.
    area: KeyArea,
    store: Store,
    machine: Machine,
    is_beside_key: bool,
}

impl Sealer {
    /// `None` for a store that is not encrypted.
    pub fn new(
        osd: OsdId,
        superblock: &Superblock,
        key: Option<&DiskKey>,
        store: Store,
        path: &Path,
        machine: Machine,
    ) -> Option<Self> {
        let (key, area) = (superblock.key(key).ok()??, superblock.key_area()?.clone());
        let is_beside_key = is_beside(path, &machine.cluster_keys);
        Some(Sealer { osd, uuid: OsdUuid(superblock.store), key, area, store, machine, is_beside_key })
    }

    pub async fn run(sealer: Option<Self>, mon: MonClient) -> Infallible {
        let Some(mut sealer) = sealer else { std::future::pending().await };
        let mut logged = None;
        loop {
            let stepped = sealer.step(&mon).await.map_err(|error| error.to_string());
            if let Some(why) = stepped.as_ref().err().filter(|why| Some(*why) != logged.as_ref()) {
                tracing::info!("cannot compare the disk's key slots with the cluster's policy: {why}");
            }
            if stepped != Ok(true) {
                tokio::time::sleep(INTERVAL).await;
            }
            logged = stepped.err();
        }
    }

    /// Returns whether it has changed anything.
    async fn step(&mut self, mon: &MonClient) -> Result<bool, Box<dyn Error + Send + Sync>> {
        let (policy, record) = mon.key_policy(self.osd).await?;
        let recorded = record.filter(|record| record.uuid == self.uuid).map(|record| record.state);
        match policy.follow(&self.machine.name, self.area.recipients(), recorded) {
            Follow::Nothing => return Ok(false),
            Follow::Report(state) => {
                let is_beside_key = self.is_beside_key && policy.basic.is_some();
                mon.change(
                    KeyCommand::Report(self.osd, OsdKey { uuid: self.uuid, state, is_beside_key }).into(),
                )
                .await?;
            }
            Follow::Seal(recipients) => {
                let cluster_keys = HolderKey::load_all(&self.machine.cluster_keys)?;
                let area = KeyArea::new(&self.key, self.uuid.0, recipients.as_ref(), &cluster_keys)?;
                let ((done, written), new) = (oneshot::channel(), area.clone());
                self.store.query(|engine| engine.set_key_area(new), |result| drop(done.send(result)))?;
                if !written.await??? {
                    return Ok(false);
                }
                self.area = area;
                tracing::info!(
                    policy = policy.version,
                    protected = recipients.as_ref().is_some_and(KeyRecipients::is_sealed),
                    "the key slots are replaced"
                );
            }
        }
        Ok(true)
    }
}
