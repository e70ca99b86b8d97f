//! The key of a backup target. One that the cluster has drawn also lies in the target, sealed to the recovery key: an
//! operator who has saved no other key can still restore.

use crate::{Admin, progress, sentence};
use anyhow::{Context as _, anyhow};
use cairn_backup::{Key, Target};
use cairn_store::keys::{DiskKey, KeyArea, Locked, RecoveryKey};
use cairn_types::{KeyRecipients, OsdId};
use std::path::Path;

/// The sealed key has the form of a disk's key area, with this in place of the store's id.
const OWNER: [u8; 16] = *b"cairn-backup-key";

/// Reads a file with the key of the backups in `target`, or with the recovery key that opens it.
pub fn read(file: &Path, target: &Target) -> anyhow::Result<Key> {
    let text = cairn_files::text::read(file)?;
    let error = match Key::parse(&text) {
        Ok(key) => return Ok(key),
        Err(error) => error,
    };
    let Some(sealed) = target.sealed_key()? else {
        return Err(error).with_context(|| format!("{} has no key", file.display()));
    };
    let unseal = || {
        let recovery = RecoveryKey::find(text.as_bytes())?;
        let area =
            KeyArea::decode(&sealed, &OWNER).map_err(|_| anyhow!("the file cairn-backups.key is damaged"))?;
        anyhow::Ok(Locked { osd: OsdId(0), store: OWNER, area }.recover(&recovery)?)
    };
    let key = unseal()
        .with_context(|| format!("{} has no backup key, and no recovery key that works", file.display()))?;
    Ok(Key::from_bytes(*key.as_bytes()))
}

/// Writes the key to its target, sealed to this recovery key.
pub fn seal(target: &Target, key: &Key, recovery: [u8; 32]) -> anyhow::Result<()> {
    let recipients = KeyRecipients::new(recovery, Default::default());
    let area = KeyArea::new(&DiskKey::from_bytes(*key.as_bytes()), OWNER, Some(&recipients), &[])?;
    target.set_sealed_key(&area.encode(&OWNER))
}

/// Seals a sealed key again if the cluster has another recovery key by now. A failure must not cost a backup.
pub async fn reseal(admin: &Admin, target: &Target, key: Option<&Key>) {
    let resealed = async {
        let Some((key, sealed)) = key.zip(target.sealed_key()?) else { return Ok(()) };
        let has = KeyArea::decode(&sealed, &OWNER).ok().and_then(|area| Some(area.recipients()?.recovery));
        match admin.mon().nodes().await?.keys.policy.recovery() {
            Some(wanted) if Some(wanted) != has => seal(target, key, wanted),
            _ => Ok(()),
        }
    };
    if let Err(error) = resealed.await {
        progress::note(&format!("the backups may still need a former recovery key: {}", sentence(&error)));
    }
}
