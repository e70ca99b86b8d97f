//! The key of a backup target. One that the cluster has drawn also lies in the target, sealed to the recovery key: an
//! operator who has saved no other key can still restore.

use super::targets;
use crate::{Admin, progress, sentence};
use anyhow::Context as _;
use cairn_backup::{Key, Target};
use cairn_store::keys::{DiskKey, KEY_AREA_BYTES, KeyArea, Locked, RecoveryKey};
use cairn_types::{KeyRecipients, OsdId};
use std::path::Path;

/// The sealed key has the form of a disk's key area, with this in place of the store's id.
const OWNER: [u8; 16] = *b"cairn-backup-key";

/// Reads a file with the key of the backups in `target`, or with the recovery key that opens it.
pub fn read(file: &Path, target: &Target) -> anyhow::Result<Key> {
    let text = cairn_files::text::read(file)?;
    // It may be the saved output of `backup target add`.
    let word = || text.split([' ', '\r', '\n', '"']).find_map(|word| Key::parse(word).ok());
    let error = match Key::parse(&text).or_else(|error| word().ok_or(error)) {
        Ok(key) => return Ok(key),
        Err(error) => error,
    };
    let Some(sealed) = target.sealed_key()? else {
        return Err(error).with_context(|| format!("{} has no key", file.display()));
    };
    let unseal = || {
        let (recovery, areas) = (RecoveryKey::find(text.as_bytes())?, decode(&sealed));
        let area = areas.iter().find(|area| recipient(area) == Some(recovery.public())).or(areas.last());
        let area = area.context("the file cairn-backups.key is damaged")?.clone();
        anyhow::Ok(Locked { osd: OsdId(0), store: OWNER, area }.recover(&recovery)?)
    };
    let key = unseal()
        .with_context(|| format!("{} has no backup key, and no recovery key that works", file.display()))?;
    Ok(Key::from_bytes(*key.as_bytes()))
}

fn decode(sealed: &[u8]) -> Vec<KeyArea> {
    sealed.chunks(KEY_AREA_BYTES).filter_map(|area| KeyArea::decode(area, &OWNER).ok()).collect()
}

fn recipient(area: &KeyArea) -> Option<[u8; 32]> {
    Some(area.recipients()?.recovery)
}

/// Writes the key to its target, sealed to each of these recovery keys.
pub fn seal(target: &Target, key: &Key, recovery_keys: &[[u8; 32]]) -> anyhow::Result<()> {
    let mut sealed = Vec::new();
    for recovery in recovery_keys {
        let recipients = KeyRecipients::new(*recovery, Default::default());
        sealed.extend(
            KeyArea::new(&DiskKey::from_bytes(*key.as_bytes()), OWNER, Some(&recipients), &[])?
                .encode(&OWNER),
        );
    }
    target.set_sealed_key(&sealed)
}

/// Lets a recovery key open all targets before it replaces the `former` one, which works until their next backup.
/// Returns the targets that cannot be reached.
pub async fn add_recovery_key(
    admin: &Admin,
    former: Option<[u8; 32]>,
    new: [u8; 32],
) -> anyhow::Result<Vec<String>> {
    let mut missed = Vec::new();
    for (name, known) in &targets::all(admin.mon()).await? {
        let Some(key) = targets::key_of(known) else { continue };
        let add = || {
            let target = targets::open(name, known)?;
            let Some(sealed) = target.sealed_key()? else { return Ok(()) };
            let former = former.or_else(|| decode(&sealed).last().and_then(recipient));
            seal(&target, &key, &Vec::from_iter(former.into_iter().chain([new])))
        };
        if let Err(error) = add() {
            progress::note(&sentence(&error));
            missed.push(name.clone());
        }
    }
    Ok(missed)
}

/// Seals a sealed key to the present recovery key alone. A failure must not cost a backup.
pub async fn reseal(admin: &Admin, target: &Target, key: Option<&Key>) {
    let resealed = async {
        let Some((key, sealed)) = key.zip(target.sealed_key()?) else { return Ok(()) };
        let has: Vec<_> = decode(&sealed).iter().filter_map(recipient).collect();
        match admin.mon().nodes().await?.keys.policy.recovery() {
            Some(wanted) if has != [wanted] => seal(target, key, &[wanted]),
            _ => Ok(()),
        }
    };
    if let Err(error) = resealed.await {
        progress::note(&format!("the backups may still need a former recovery key: {}", sentence(&error)));
    }
}
