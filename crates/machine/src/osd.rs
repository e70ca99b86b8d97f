//! Creates and removes OSDs of this machine.

use super::disks::{Disks, stores};
use super::locate::{self, Owner};
use super::machine::Machine;
use super::store::{self, Disk, Found};
use anyhow::{Context, Error, bail};
use cairn_command::session::Session;
use cairn_conf::{ClientConf, CreateError, DaemonConf, DaemonPlan, Layout, Role, create_daemon};
use cairn_mon_api::{Content, OsdCommand, Request};
use cairn_node::NodeError;
use cairn_node::authority::credentials;
use cairn_node::disks::{check, disk_of};
use cairn_osd::daemon::CreateError as StoreCreateError;
use cairn_types::{EntityKind, EntityName, OsdId, OsdMap, Rights, Weight};
use cairn_wire::ErrorCode;
use std::fs::File;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

const SIZE_DEFAULT_BYTES: u64 = 10 << 30;

/// An OSD to create on this machine.
#[derive(Clone, Debug, Default)]
pub struct NewOsd {
    /// Number of a destroyed OSD whose place it takes. Default: a free number.
    pub id: Option<OsdId>,
    /// Size of its file. Default: 10 GiB, or the size of the device.
    pub size_bytes: Option<u64>,
    /// Block device, or a file that has its length already.
    pub device: Option<PathBuf>,
    /// Whether to lose what is on the device.
    pub wipe: bool,
    /// Serial number that the device must have.
    pub serial: Option<String>,
    /// Host on which CRUSH has it. Default: this machine.
    pub host: Option<String>,
    /// Device class. Default: that of the device.
    pub class: Option<String>,
    /// Whether its store is not encrypted.
    pub is_plain: bool,
    /// What it keeps of the OSD whose disk it takes.
    pub former: Option<Former>,
}

/// Values of an OSD that may have changed since its creation.
#[derive(Clone, Copy, Debug)]
pub struct Former {
    /// Length of its file or disk.
    pub len_bytes: u64,
    /// Its CRUSH weight.
    pub weight: Option<Weight>,
}

/// Creates an OSD and starts it.
pub async fn create(session: &Session, layout: &Layout, new: &NewOsd) -> anyhow::Result<OsdId> {
    let own = Machine::of(layout)?.name;
    let free = |map: &OsdMap| free_number(layout, map, own.as_deref());
    let mut map = session.mon.osd_map().await?;
    if let Some(device) = &new.device
        && let Some(osd) = interrupted(layout, &map, device)?
    {
        let osd = new.id.unwrap_or(osd);
        return create_as(session, layout, &map, osd, new).await.map(|()| osd);
    }
    loop {
        let osd = new.id.unwrap_or_else(|| free(&map));
        let Err(error) = create_as(session, layout, &map, osd, new).await else { return Ok(osd) };
        if new.id.is_some() || !is_refused(&error) {
            return Err(error);
        }
        // Another machine may have taken the number since. The newest map shows it then.
        map = session.mon.osd_map().await?;
        if free(&map) == osd {
            return Err(error);
        }
    }
}

/// Returns the OSD whose creation on this device was interrupted, and erases its incomplete store.
fn interrupted(layout: &Layout, map: &OsdMap, device: &Path) -> anyhow::Result<Option<OsdId>> {
    let Ok(device) = device.canonicalize() else { return Ok(None) };
    for name in layout.daemons()? {
        let Some(osd) = name.osd_id() else { continue };
        let conf = DaemonConf::load(&layout.daemon_conf(&name))?;
        let half = store::half_made(&store::path_of(&conf)?);
        let info = map.osds.get(&osd).filter(|info| !info.is_destroyed());
        if !half.is_symlink() || info.is_some_and(|info| info.up_from.0 > 0) {
            continue;
        }
        // Only the id in the map proves that a store has never had data.
        let owner = info.map(|info| Owner { fsid: conf.fsid, osd, uuid: info.uuid });
        if half.canonicalize().is_ok_and(|to| to == device) || owner.is_some_and(|owner| owner.is_on(&device))
        {
            let _creating = claim(layout, osd)?;
            // Its creation may have ended just before the claim.
            if half.is_symlink() {
                owner.map(|owner| store::erase_own(&device, owner)).transpose()?;
                return Ok(Some(osd));
            }
        }
    }
    Ok(None)
}

/// Locks the directory of an OSD, so that a creation in progress is not taken for an interrupted one.
fn claim(layout: &Layout, osd: OsdId) -> anyhow::Result<Claim> {
    let dir = layout.entity_dir(&osd.into());
    let file = File::open(&dir).with_context(|| format!("cannot open {}", dir.display()))?;
    match file.try_lock() {
        Err(std::fs::TryLockError::WouldBlock) => {
            bail!("{osd} is being created by another command; wait for that")
        }
        locked => locked.with_context(|| format!("cannot lock {}", dir.display()))?,
    }
    Ok(Claim(file))
}

struct Claim(File);

impl Drop for Claim {
    fn drop(&mut self) {
        // Closing is not enough while another thread starts a process.
        let _ = self.0.unlock();
    }
}

/// Whether the monitors refused the number, or the authority refused its certificate.
fn is_refused(error: &Error) -> bool {
    let by_monitors = matches!(
        error.downcast_ref(),
        Some(StoreCreateError::Monitors(error)) if error.code() == ErrorCode::EXIST
    );
    by_monitors || matches!(error.downcast_ref(), Some(NodeError::Rejected(_)))
}

async fn create_as(
    session: &Session,
    layout: &Layout,
    map: &OsdMap,
    osd: OsdId,
    new: &NewOsd,
) -> anyhow::Result<()> {
    let name = EntityName::from(osd);
    if let Some(info) = map.osds.get(&osd)
        && !info.is_destroyed()
        && info.up_from.0 > 0
    {
        bail!(
            "{osd} exists already: `cairn osd destroy {} --yes` gives up its data and frees its number",
            osd.0
        );
    }
    let recipients = session.mon.nodes().await?.keys.policy.recipients();
    if new.is_plain && recipients.is_some() {
        bail!("key protection is on, so each new OSD must be encrypted: leave --no-encryption out");
    }
    if let Some(path) = &new.device {
        check_device(layout, path, new.serial.as_deref(), new.wipe)?;
    }
    let disk = new.device.as_ref().map(|path| Disk::open(path, new.wipe)).transpose()?;
    // There is a directory if the creation was interrupted, or if only the store was removed.
    let is_new = !layout.daemons()?.contains(&name);
    let claimed = (!is_new).then(|| claim(layout, osd)).transpose()?;
    let plan = if is_new {
        Some(plan(layout, osd, new, disk.as_ref())?)
    } else {
        check_directory(layout, map, osd, new)?;
        None
    };
    let mut identity = credentials(layout, &name).await?;
    if map.osds.get(&osd).is_some_and(|info| !info.is_destroyed()) {
        // Its creation was interrupted. This revokes the certificate as well.
        session.mon.change(Request::Osd(OsdCommand::Destroy { osd, confirmed: true })).await?;
        identity = credentials(layout, &name).await?;
    }
    match &plan {
        Some(plan) => create_daemon(layout, plan, &identity, |_| Ok::<_, CreateError>(()))?,
        None => DaemonConf::load(&layout.daemon_conf(&name))?.identity.replace(&identity)?,
    }
    let conf = DaemonConf::load(&layout.daemon_conf(&name))?;
    let _creating = claimed.map_or_else(|| claim(layout, osd), Ok)?;
    let key = match store::make(layout, &conf, map, osd, disk.as_ref(), new).await {
        Ok(key) => key,
        Err(error) => {
            let owner = Owner { fsid: conf.fsid, osd, uuid: None };
            if !is_refused(&error) && new.device.as_ref().is_some_and(|device| owner.is_on(device)) {
                // The directory stays, so that the next attempt knows the store.
                bail!("{error:#}; repeat the command to create it anew");
            }
            if is_new {
                undo(session, layout, map, osd, &error).await;
            }
            return Err(error);
        }
    };
    cairn_node::start_one(layout, &name)?;
    match (recipients, key) {
        // No two holders can unlock it.
        (Some(to), Some(key)) if to.holders.len() < 2 => {
            super::unlock::hand_over(session, layout, osd, &key).await
        }
        _ => Ok(()),
    }
}

pub(super) fn plan(
    layout: &Layout,
    osd: OsdId,
    new: &NewOsd,
    disk: Option<&Disk>,
) -> anyhow::Result<DaemonPlan> {
    let machine = Machine::of(layout)?;
    Ok(DaemonPlan {
        name: osd.into(),
        monitors: ClientConf::load(&layout.client_conf())?.monitors,
        listen: machine.listen(EntityKind::Osd)?,
        host: new.host.clone().or(machine.name).unwrap_or_else(|| made_up_host(osd)),
        store_bytes: disk.map(|disk| disk.len_bytes).or(new.size_bytes).unwrap_or(SIZE_DEFAULT_BYTES),
    })
}

/// The CRUSH host of an OSD in a cluster of `cairn up`.
pub(super) fn made_up_host(osd: OsdId) -> String {
    format!("n{}", osd.0 + 1)
}

/// Checks that an OSD with a directory has no store, and is configured as wanted.
fn check_directory(layout: &Layout, map: &OsdMap, osd: OsdId, new: &NewOsd) -> anyhow::Result<()> {
    let conf = DaemonConf::load(&layout.daemon_conf(&osd.into()))?;
    if let Role::Osd(found) = &conf.role {
        let has_host = |host: &String| found.location.get("host") == Some(host);
        if new.size_bytes.is_some_and(|size| size != found.store_bytes) || !new.host.iter().all(has_host) {
            bail!(
                "{osd} has its size and host from {}: change them there, or leave --size and --host out",
                conf.path.display()
            );
        }
    }
    if store::look(&conf, osd, map)? == Found::Store {
        bail!(
            "{} is there still: remove it if the data of {osd} is given up, and try again",
            store::path_of(&conf)?.display()
        );
    }
    Ok(())
}

/// Removes what an OSD without a store has left, so that its number is free again, or destroyed as before.
async fn undo(session: &Session, layout: &Layout, map: &OsdMap, osd: OsdId, error: &Error) {
    let dir = layout.entity_dir(&osd.into());
    if let Err(error) = std::fs::remove_dir_all(&dir) {
        tracing::warn!("cannot remove {}: {error}", dir.display());
    }
    // Before these errors, the monitors have given the number to this store.
    if let Some(StoreCreateError::Store { .. } | StoreCreateError::Transaction(_)) = error.downcast_ref() {
        let command = if map.osds.contains_key(&osd) {
            OsdCommand::Destroy { osd, confirmed: true }
        } else {
            OsdCommand::Purge { osd, confirmed: true }
        };
        if let Err(error) = session.mon.change(Request::Osd(command)).await {
            tracing::warn!("{osd} stays in the map, though it has no store: {error}");
        }
    }
}

/// Checks that an OSD may have a device, by what is known of the disks and OSDs of this machine.
fn check_device(layout: &Layout, path: &Path, serial: Option<&str>, wipe: bool) -> anyhow::Result<()> {
    let device = path.canonicalize().with_context(|| format!("cannot find {}", path.display()))?;
    if let Some(osd) = stores(layout)?.get(&device) {
        bail!("{} is in use: {osd}", path.display());
    }
    let is_device = device.metadata()?.file_type().is_block_device();
    let disks = if is_device { Disks::default().list(layout)? } else { Vec::new() };
    let whole = disk_of(&device);
    match disks.into_iter().find(|disk| Path::new(&disk.path) == whole.as_ref().unwrap_or(&device)) {
        Some(mut disk) => {
            if whole.is_some() {
                // The path of a partition changes with that of its disk. What is beside it does not matter.
                (disk.path, disk.content) = (device.display().to_string(), Content::Empty);
            }
            check(&disk, serial, wipe).map_err(Error::msg)
        }
        None if serial.is_some() => bail!("{} is on no disk with a serial number", path.display()),
        None => Ok(()),
    }
}

/// The first number that is used neither in the map nor in the directory, and of which no machine but `own` has the
/// certificate. A machine gets that before its OSD is in the map.
fn free_number(layout: &Layout, map: &OsdMap, own: Option<&str>) -> OsdId {
    let is_others = |name: &EntityName| match map.auth.get(name) {
        Some(entry) => match &entry.rights {
            Rights::Daemon { machine: Some(machine) } => entry.is_revoked() || Some(machine.as_str()) != own,
            _ => false,
        },
        None => false,
    };
    let is_free = |osd: &OsdId| {
        let name = EntityName::from(*osd);
        !map.osds.contains_key(osd) && !layout.entity_dir(&name).exists() && !is_others(&name)
    };
    (0..i32::MAX).map(OsdId).find(is_free).unwrap_or(OsdId(i32::MAX))
}

/// Removes the files of an OSD that was destroyed, and its store from its disk. Does nothing if they are gone.
/// An OSD that another machine has adopted keeps its store.
pub async fn remove(session: &Session, layout: &Layout, osd: OsdId) -> anyhow::Result<()> {
    let map = session.mon.osd_map().await?;
    let own = Machine::of(layout)?.name;
    let has_moved =
        super::adopt::machine_of(&map, osd).zip(own).is_some_and(|(now, own)| now.as_str() != own);
    let exists = map.osds.get(&osd).is_some_and(|info| !info.is_destroyed());
    if exists && !has_moved {
        bail!("{osd} still counts as a place of data: `cairn osd destroy {} --yes` gives it up", osd.0);
    }
    let name = EntityName::from(osd);
    let dir = layout.entity_dir(&name);
    if !dir.exists() {
        return Ok(());
    }
    cairn_node::stop_one(layout, &name).await?;
    let conf = DaemonConf::load(&layout.daemon_conf(&name))?;
    let (path, owner) = (store::path_of(&conf)?, Owner { fsid: conf.fsid, osd, uuid: None });
    if exists {
        // The other machine may use this very file. The OSD stays stopped here.
        if path.exists() && !path.is_symlink() {
            return Ok(());
        }
    } else if let Err(error) = locate::before_start(&conf).await.and_then(|()| store::erase_own(&path, owner))
    {
        // The disk may be dead, which is why the OSD was destroyed.
        tracing::warn!(%osd, "the store stays on its disk: {error:#}");
    }
    if !exists && let Err(error) = super::flash_log::release(layout, &path) {
        tracing::warn!(%osd, "its volume stays: {error:#}");
    }
    std::fs::remove_dir_all(&dir).with_context(|| format!("cannot remove {}", dir.display()))?;
    Ok(cairn_node::release(layout, &name)?)
}
