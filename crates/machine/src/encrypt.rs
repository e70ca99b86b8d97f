//! Erases the disk of a destroyed OSD, and creates that OSD on it again, encrypted.
//!
//! Meanwhile its store is `store.old`, so that a repeated task knows the disk. The first superblock is erased last: it
//! proves that the link still leads to this OSD's disk.

use super::locate::{self, Owner};
use super::osd::{self, Former, NewOsd};
use super::store;
use anyhow::{Context, bail, ensure};
use cairn_command::session::Session;
use cairn_conf::{DaemonConf, Layout};
use cairn_store::StoreError;
use cairn_store::device::BlockingDevice;
use cairn_store::device::file::{Access, FileMedium};
use cairn_store::format::superblock::{SUPERBLOCK_BYTES, Superblock};
use cairn_types::{EntityName, OsdId};
use std::path::Path;
use tokio::sync::watch;

/// Bytes that are erased between two chances to stop.
const STEP_BYTES: u64 = 256 << 20;

/// Does what is left of that. `told` gets the current step.
pub async fn encrypt(
    session: &Session,
    layout: &Layout,
    osd: OsdId,
    told: &watch::Sender<String>,
) -> anyhow::Result<()> {
    let name = EntityName::from(osd);
    let anew = format!("create it with `cairn osd create --id {}`", osd.0);
    ensure!(layout.daemons()?.contains(&name), "this machine no longer has the disk of {osd}: {anew}");
    let conf = DaemonConf::load(&layout.daemon_conf(&name))?;
    let (path, map) = (store::path_of(&conf)?, session.mon.osd_map().await?);
    let old = path.with_extension("old");
    let info = map.osds.get(&osd).with_context(|| format!("{osd} does not exist"))?;
    let exists = |path: &Path| path.symlink_metadata().is_ok();
    if info.is_destroyed() && exists(&path) {
        cairn_node::stop_one(layout, &name).await?;
        locate::before_start(&conf).await?;
        let renamed = std::fs::rename(&path, &old).and_then(|()| store::sync_name(&old));
        renamed.with_context(|| format!("cannot rename {}", path.display()))?;
    }
    if exists(&path) {
        cairn_node::start_one(layout, &name)?;
    } else {
        ensure!(
            old.exists() && (info.is_destroyed() || info.up_from.0 == 0),
            "the disk of {osd} is missing: {anew}"
        );
        let len_bytes = erase(&old, Owner { fsid: conf.fsid, osd, uuid: None }, told).await?;
        told.send_replace(format!("creating {osd}"));
        let place = session.mon.osd_tree().await?.into_iter().find(|item| item.id == osd.0);
        let former = Former { len_bytes, weight: place.as_ref().map(|place| place.weight) };
        let (device, class) = (old.read_link().ok(), place.and_then(|place| place.class));
        let new = NewOsd { id: Some(osd), device, class, former: Some(former), ..NewOsd::default() };
        osd::create(session, layout, &new).await?;
    }
    match std::fs::remove_file(&old) {
        Err(error) if exists(&old) => Err(error).with_context(|| format!("cannot remove {}", old.display())),
        _ => Ok(()),
    }
}

/// Sets a whole disk to zeros, or the new store's free space would keep the old data. Returns its length.
async fn erase(path: &Path, owner: Owner, told: &watch::Sender<String>) -> anyhow::Result<u64> {
    let medium = FileMedium::open(path, Access::ReadWrite)?;
    let len_bytes = medium.geometry().len_bytes;
    match Superblock::read(&*medium) {
        Ok(found) if owner.owns(&found) => {}
        // It is erased already, or another disk. Creation refuses one with data.
        Err(StoreError::NotAStore) => return Ok(len_bytes),
        Ok(_) => bail!("{} leads to the disk of another OSD now: correct that link", path.display()),
        Err(error) => return Err(super::device::about(path)(error)),
    }
    let failed = || format!("cannot erase {}", path.display());
    for offset in (SUPERBLOCK_BYTES..len_bytes).step_by(STEP_BYTES as usize) {
        told.send_replace(format!("erasing the disk of {}: {} %", owner.osd, offset * 100 / len_bytes));
        medium.zero(offset, STEP_BYTES.min(len_bytes - offset)).with_context(failed)?;
        tokio::task::yield_now().await;
    }
    medium
        .sync()
        .and_then(|()| medium.zero(0, SUPERBLOCK_BYTES))
        .and_then(|()| medium.sync())
        .with_context(failed)?;
    Ok(len_bytes)
}
