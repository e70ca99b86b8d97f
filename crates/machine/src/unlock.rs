//! Gets the key of an encrypted store: from the machines, or by what an operator gives. It is written to no file.

use super::device::about;
use super::opener::{Opener, RecoveryArg};
use anyhow::{Context, bail, ensure};
use cairn_command::session::Session;
use cairn_conf::{ClientConf, Layout};
use cairn_mon_api::keys::{KeyCommand, KeyState, OsdKey};
use cairn_node::authority::disk_key;
use cairn_store::device::file::{Access, FileMedium};
use cairn_store::format::superblock::Superblock;
use cairn_store::keys::{DiskKey, Locked};
use cairn_types::{OsdId, OsdUuid};
use cairn_wire::ErrorCode;
use rustix::fs::{CWD, Mode};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe;
use tokio::time::sleep;

/// Pause between two rounds of requests to the holders.
const ASK_INTERVAL: Duration = Duration::from_secs(1);
/// Time after which a waiting OSD tells the monitors. After a power cut, machines start some seconds apart.
const REPORT_AFTER: Duration = Duration::from_secs(5);
/// Longest time for a new process of an OSD to take its key.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the key of the store on a device, if that is sealed. Unless `opener` has it, it asks as the machine of
/// `layout`.
pub async fn key_of(
    device: &Path,
    superblock: &Superblock,
    opener: &Opener,
    layout: Option<&Layout>,
) -> anyhow::Result<Option<DiskKey>> {
    let Some(locked) = superblock.locked() else { return Ok(None) };
    let path = device.display();
    ensure!(!locked.area.is_erased(), "nothing opens {path}: its key was erased when its OSD was destroyed");
    if let Some(key) = opener.open(&locked).context(path.to_string())? {
        return Ok(Some(key));
    }
    let why = match layout {
        Some(layout) => match disk_key(layout, &locked).await {
            Ok(key) => return Ok(Some(key)),
            Err(error) => error.to_string(),
        },
        None => format!("it needs {}", locked.needs()),
    };
    let other = match locked.area.basic() {
        Some(_) => "another machine's disk, share or cluster.key with --unlock-with PATH, or ",
        None => "",
    };
    bail!("{path} is encrypted and locked: {why}. Give {other}the recovery key with --recovery-key FILE")
}

/// As [`key_of`], for an offline tool. It asks as the machine whose directory has the store, or else as that of `dir`.
pub fn key_for_tool(
    dir: Option<&Path>,
    device: &Path,
    recovery: &RecoveryArg,
) -> anyhow::Result<Option<DiskKey>> {
    let opener = recovery.read()?;
    let superblock =
        Superblock::read(&*super::device::open(device, Access::ReadOnly)?).map_err(about(device))?;
    if superblock.locked().is_none() {
        return Ok(None);
    }
    let own = std::path::absolute(device)?;
    let dirs = own.ancestors().nth(2).into_iter().chain(dir).chain([Path::new(super::NODE_DIR)]);
    let is_of_store = |layout: &Layout| {
        ClientConf::load(&layout.client_conf()).is_ok_and(|conf| conf.fsid.0 == superblock.cluster)
    };
    let layout = dirs.map(Layout::new).find(is_of_store);
    cairn_command::session::block_on(key_of(device, &superblock, &opener, layout.as_ref()))
}

/// The named pipe at which a locked OSD takes its key.
fn pipe_path(layout: &Layout, osd: OsdId) -> PathBuf {
    layout.entity_dir(&osd.into()).join("unlock")
}

/// Waits until the holders or an operator give an OSD its key. Without it the OSD has nothing else to do.
/// Returns `None` if the monitors say that this is no longer the OSD's store.
pub async fn wait_for_key(layout: &Layout, locked: &Locked) -> Option<DiskKey> {
    let path = pipe_path(layout, locked.osd);
    let by_operator = async {
        let error = match receive(&path, locked).await {
            Ok(key) => return key,
            Err(error) => error,
        };
        tracing::warn!("`cairn encryption unlock` will not work: cannot use {}: {error}", path.display());
        std::future::pending().await
    };
    let key = tokio::select! {
        key = by_operator => Some(key),
        key = ask_holders(layout, locked) => Some(key),
        () = report(layout, locked) => None,
    };
    // One that stays does no harm.
    let _ = std::fs::remove_file(path);
    key
}

async fn receive(path: &Path, locked: &Locked) -> io::Result<DiskKey> {
    let _ = std::fs::remove_file(path);
    rustix::fs::mkfifoat(CWD, path, Mode::RUSR | Mode::WUSR)?;
    // As a writer too, so that it has no end.
    let mut pipe = pipe::OpenOptions::new().read_write(true).open_receiver(path)?;
    loop {
        let mut bytes = [0; 32];
        let len = pipe.read(&mut bytes).await?;
        let key = DiskKey::from_bytes(bytes);
        if len == bytes.len() && locked.area.has(&key) {
            return Ok(key);
        }
    }
}

async fn ask_holders(layout: &Layout, locked: &Locked) -> DiskKey {
    let mut logged = String::new();
    loop {
        match disk_key(layout, locked).await.map_err(|error| error.to_string()) {
            Ok(key) => return key,
            Err(why) if why != logged => {
                tracing::warn!("the disk is locked: {why}");
                logged = why;
            }
            Err(_) => {}
        }
        sleep(ASK_INTERVAL).await;
    }
}

/// Tells the monitors that an OSD is locked, until they refuse its store.
async fn report(layout: &Layout, locked: &Locked) {
    sleep(REPORT_AFTER).await;
    let (_, session) = Session::until_started(&layout.client_conf()).await;
    let record = OsdKey::new(OsdUuid(locked.store), KeyState::Locked);
    loop {
        // The monitors may be away, or be rebuilt meanwhile.
        match session.mon.change(KeyCommand::Report(locked.osd, record).into()).await {
            Err(error) if error.code() == ErrorCode::NOENT => return,
            Err(error) => tracing::debug!(%error, "cannot report that the disk is locked"),
            Ok(_) => {}
        }
        sleep(REPORT_AFTER).await;
    }
}

/// The pipe of an OSD that waits for its key.
fn waiting(layout: &Layout, osd: OsdId) -> anyhow::Result<Option<pipe::Sender>> {
    let path = pipe_path(layout, osd);
    match pipe::OpenOptions::new().open_sender(&path) {
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENXIO)) => Ok(None),
        opened => opened.map(Some).with_context(|| format!("cannot open {}", path.display())),
    }
}

/// Gives an OSD that was just started its key, unless it gets that from the holders.
pub(super) async fn hand_over(
    session: &Session,
    layout: &Layout,
    osd: OsdId,
    key: &DiskKey,
) -> anyhow::Result<()> {
    let until = Instant::now() + START_TIMEOUT;
    loop {
        if let Some(mut pipe) = waiting(layout, osd)?
            && pipe.write_all(key.as_bytes()).await.is_ok()
        {
            return Ok(());
        }
        if session.mon.osd_map().await?.is_up(osd) {
            return Ok(());
        }
        let log = layout.log_file(&osd.into());
        ensure!(Instant::now() < until, "{osd} does not start: see {}", log.display());
        sleep(Duration::from_millis(100)).await;
    }
}

/// Unlocks each OSD of this machine that waits for its key, and returns the outcomes. It needs no monitors.
pub async fn unlock_all(
    layout: &Layout,
    opener: &Opener,
) -> anyhow::Result<Vec<(OsdId, anyhow::Result<()>)>> {
    let unlock = async |osd: OsdId| {
        let Some(mut pipe) = waiting(layout, osd)? else { return Ok(false) };
        let store = super::store::path_of(&cairn_conf::DaemonConf::load(&layout.daemon_conf(&osd.into()))?)?;
        let superblock =
            Superblock::read(&*FileMedium::open(&store, Access::ReadOnly)?).map_err(about(&store))?;
        let Some(locked) = superblock.locked() else { return Ok(false) };
        let key = opener.open(&locked)?.context("no key was given")?;
        pipe.write_all(key.as_bytes()).await.context("it has stopped")?;
        anyhow::Ok(true)
    };
    let mut outcomes = Vec::new();
    for osd in layout.daemons()?.iter().filter_map(|daemon| daemon.osd_id()) {
        match unlock(osd).await {
            Ok(false) => {}
            outcome => outcomes.push((osd, outcome.map(drop))),
        }
    }
    Ok(outcomes)
}
