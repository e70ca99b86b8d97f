//! Erases the keys on the disks of destroyed OSDs. Their data then opens for nobody.

use super::device::about;
use super::locate::{self, Owner};
use super::store;
use anyhow::{Context, ensure};
use cairn_command::session::Session;
use cairn_conf::{DaemonConf, Layout};
use cairn_store::device::file::{Access, FileMedium};
use cairn_store::format::superblock::Superblock;
use cairn_types::{EntityName, OsdId, OsdUuid};

/// Erases the key of an OSD of this machine, unless the cluster still uses its store.
pub async fn key(session: &Session, layout: &Layout, osd: OsdId) -> anyhow::Result<()> {
    let name = EntityName::from(osd);
    let conf = DaemonConf::load(&layout.daemon_conf(&name))?;
    let is_used = async |store: Option<OsdUuid>| {
        let used = session.mon.osd_map().await?.osds.get(&osd).and_then(|info| info.uuid);
        anyhow::Ok(used.is_some_and(|used| store.is_none_or(|store| store == used)))
    };
    ensure!(!is_used(None).await?, "{osd} has a store again");
    cairn_node::stop_one(layout, &name).await?;
    locate::before_start(&conf).await?;
    let path = store::path_of(&conf)?;
    let medium = FileMedium::open(&path, Access::ReadWrite)?;
    let superblock = Superblock::read(&*medium).map_err(about(&path))?;
    let owner = Owner { fsid: conf.fsid, osd, uuid: None };
    ensure!(owner.owns(&superblock), "{} has the store of another OSD", path.display());
    // Another command may have created it anew meanwhile. The disk's lock keeps that from happening now.
    ensure!(!is_used(Some(OsdUuid(superblock.store))).await?, "{osd} has a store again");
    superblock.erase_key(&*medium).with_context(|| format!("cannot write to {}", path.display()))
}

/// The same for each OSD of this machine that the cluster has given up. A dead disk must not keep its machine from
/// being removed, so failures are only logged.
pub async fn all_keys(session: &Session, layout: &Layout) -> anyhow::Result<()> {
    let map = session.mon.osd_map().await?;
    for osd in layout.daemons()?.iter().filter_map(EntityName::osd_id) {
        if map.osds.get(&osd).is_none_or(|info| info.is_destroyed())
            && let Err(error) = key(session, layout, osd).await
        {
            tracing::warn!(%osd, "the key stays on its disk: {error:#}");
        }
    }
    Ok(())
}
