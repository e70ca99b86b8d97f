//! Takes over the OSD on a disk that another machine had, or this one before it was reinstalled.

use super::device::about;
use super::disks::stores;
use super::machine::Machine;
use super::opener::Opener;
use super::osd::{NewOsd, plan};
use super::{store, unlock};
use anyhow::{Context, bail};
use cairn_command::session::Session;
use cairn_conf::{DaemonConf, Layout, create_daemon};
use cairn_mon_api::keys::BASIC_LEVEL;
use cairn_mon_api::{Adoption, OsdCommand, Request, Work};
use cairn_node::authority::credentials;
use cairn_osd::persist::{Host, load_host};
use cairn_store::device::file::{Access, FileDevice, FileMedium};
use cairn_store::engine::runner::Inline;
use cairn_store::format::superblock::Superblock;
use cairn_store::keys::{DiskKey, HolderKey};
use cairn_store::{Engine, OpenOptions, StoreError};
use cairn_types::{EntityName, Fsid, HostName, OsdId, OsdMap, Rights};
use std::path::Path;

/// Reads the superblock of a disk that is to be adopted, and writes nothing.
pub fn identify(device: &Path) -> anyhow::Result<Superblock> {
    match Superblock::read(&*FileMedium::open(device, Access::ReadOnly)?) {
        Err(StoreError::NotAStore) => bail!(
            "{} has no OSD: name the partitions of a disk that has several, or make a new one with `cairn osd create`",
            device.display()
        ),
        found => found.map_err(about(device)),
    }
}

pub(super) fn load(device: &Path, key: Option<&DiskKey>) -> anyhow::Result<Host> {
    let engine = Engine::open_with_key(
        FileDevice::open(device)?,
        key,
        &OpenOptions::default(),
        Box::new(Inline::default()),
    );
    load_host(&mut engine.map_err(about(device))?)
        .with_context(|| format!("cannot read the OSD on {}", device.display()))
}

/// The machine that has the certificate of an OSD.
pub fn machine_of(map: &OsdMap, osd: OsdId) -> Option<&HostName> {
    match &map.auth.get(&osd.into())?.rights {
        Rights::Daemon { machine } => machine.as_ref(),
        _ => None,
    }
}

/// Fails unless the cluster misses the store with this superblock.
pub(super) fn check_wanted(map: &OsdMap, device: &Path, found: &Superblock) -> anyhow::Result<()> {
    let (path, osd) = (device.display(), OsdId(found.osd));
    let why = match map.osds.get(&osd).map(|info| info.uuid) {
        _ if found.cluster != map.fsid.0 => {
            bail!("{path} has {osd} of another cluster, {}: adopt it there", Fsid(found.cluster))
        }
        None => "was removed from the cluster".to_owned(),
        Some(None) => "was destroyed".to_owned(),
        Some(Some(uuid)) if uuid.0 != found.store => "was destroyed, and has another disk now".to_owned(),
        Some(Some(_)) => return Ok(()),
    };
    bail!("{path} has {osd}, which {why}: it can only become a new OSD, with `cairn osd create --wipe`")
}

/// Makes the OSD on a disk one of this machine, and starts it. After an interruption it can be repeated. `host` is its
/// place in CRUSH, by default this machine. Unless `opener` does, the machines unlock a protected disk.
pub async fn adopt(
    session: &Session,
    layout: &Layout,
    device: &Path,
    host: Option<String>,
    opener: &Opener,
) -> anyhow::Result<OsdId> {
    let device = &device.canonicalize().with_context(|| format!("cannot find {}", device.display()))?;
    let device = &super::flash_log::store_of(device)?;
    let (map, own) = (session.mon.osd_map().await?, Machine::of(layout)?.name);
    let other_machine = |osd| machine_of(&map, osd).filter(|name| Some(name.as_str()) != own.as_deref());
    if let Some(osd) = stores(layout)?.get(device).and_then(EntityName::osd_id)
        && map.is_up(osd)
        && other_machine(osd).is_none()
    {
        return Ok(osd);
    }
    let found = identify(device)?;
    check_wanted(&map, device, &found)?;
    if found.locked().is_some() {
        // A machine that has just joined knows only one of them.
        cairn_node::authority::remember_signers(layout, &session.mon.nodes().await?)?;
    }
    let key = match by_cluster_key(session, &map, &found).await? {
        Some(key) => Some(key),
        None => unlock::key_of(device, &found, opener, Some(layout)).await?,
    };
    let (osd, stored) = (OsdId(found.osd), load(device, key.as_ref())?.superblock);
    let (name, host) = (EntityName::from(osd), host.or(own.clone()));
    let location = host
        .clone()
        .map(|host| [("root".to_owned(), "default".to_owned()), ("host".to_owned(), host)].into());
    let adoption =
        Adoption { osd, uuid: stored.uuid, incarnations: stored.incarnations.iter().collect(), location };
    session
        .mon
        .change(Request::Osd(OsdCommand::Adopt(adoption)))
        .await
        .with_context(|| format!("cannot adopt {}", device.display()))?;
    let identity = credentials(layout, &name).await?;
    if layout.daemons()?.contains(&name) {
        cairn_node::stop_one(layout, &name).await?;
        let conf = DaemonConf::load(&layout.daemon_conf(&name))?;
        conf.identity.replace(&identity)?;
        link(&store::path_of(&conf)?, device)?;
    } else {
        let new = NewOsd { host, size_bytes: Some(found.device_bytes), ..NewOsd::default() };
        create_daemon(layout, &plan(layout, osd, &new, None)?, &identity, |dir| {
            link(&dir.join("store"), device)
        })?;
    }
    cairn_node::start_one(layout, &name)?;
    if let Some(former) = other_machine(osd) {
        // It fails if that machine was removed, and its files are gone then.
        let _ =
            cairn_command::task::create(session, former, Work::RemoveOsd(osd), "cairn osd adopt".to_owned())
                .await;
    }
    if let Some(key) = key {
        unlock::hand_over(session, layout, osd, &key).await?;
    }
    Ok(osd)
}

/// Opens a disk with the monitors' cluster keys. A machine that has just joined has not stored them yet.
async fn by_cluster_key(
    session: &Session,
    map: &OsdMap,
    found: &Superblock,
) -> anyhow::Result<Option<DiskKey>> {
    let Some(locked) = found.locked().filter(|_| map.levels.cluster >= BASIC_LEVEL) else { return Ok(None) };
    let secrets = session.mon.cluster_keys().await?;
    Ok(locked.open_with(&secrets.iter().map(|key| HolderKey::from_bytes(key.private)).collect::<Vec<_>>()))
}

fn link(store: &Path, device: &Path) -> anyhow::Result<()> {
    if store.canonicalize().is_ok_and(|to| to == device) {
        return Ok(());
    }
    if store.exists() && !store.is_symlink() {
        bail!("{} is another copy of this OSD: move it away, and repeat the command", store.display());
    }
    store::relink(store, device).with_context(|| format!("cannot create {}", store.display()))
}
