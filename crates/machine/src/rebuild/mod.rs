//! Rebuilds the monitors from the OSDs.

mod osds;

use super::exported::Exported;
use super::mon::remove;
use crate::machine::Machine;
use anyhow::{Context as _, bail};
use cairn_command::session::now_ms;
use cairn_command::session::wait_for_answer;
use cairn_command::table::columns;
use cairn_conf::{ClientConf, DaemonConf, DaemonPlan, Layout, NodeConf, Role, create_daemon, read_ca};
use cairn_mon::daemon::{self, Seed};
use cairn_mon::monitor::decode_state;
use cairn_mon::service::{ClusterState, Heir, Remains};
use cairn_mon_api::{OsdCommand, Request};
use cairn_net::{
    Config, ConnectError, Credentials, Endpoint, Expect, Identity, Receive, Validity, random_u64,
};
use cairn_types::{EntityAddr, EntityKind, EntityName, Epoch, OsdId, SessionId, SocketAddrs, Timestamp};
use cairn_wire::LaneSet;
use futures_util::future::join_all;
use osds::Found;
use std::fmt::Write as _;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::time::SystemTime;

/// Gets what is about to happen, and fails if it must not.
pub type Confirm<'a> = &'a dyn Fn(&str) -> anyhow::Result<()>;

/// Makes one monitor on this machine, which continues from the newest map. `without` has the OSDs to give up,
/// and `exported` the files with the maps of those that cannot run.
pub async fn rebuild(
    layout: &Layout,
    without: &[OsdId],
    exported: &[PathBuf],
    confirm: Option<Confirm<'_>>,
) -> anyhow::Result<(EntityName, SocketAddrs, Epoch)> {
    let conf = ClientConf::load(&layout.client_conf())?;
    let files = Exported::read_all(exported)?;
    if let Some((osd, _)) = files.iter().find(|(_, file)| file.newest.fsid != conf.fsid) {
        bail!("the maps of {osd} are of another cluster: leave that file out");
    }
    let identity = conf.load_identity()?;
    let session = SessionId::without_monitors(identity.name());
    let endpoint = Endpoint::bind(Config { incarnation: session.0, ..Config::new(identity, None) }).await?;
    refuse_running(&endpoint, &conf.monitors).await?;
    let (name, addr) = heir(layout, &conf.monitors)?;

    let credentials = new_credentials(layout, &name)?;
    let found = osds::ask_all(&endpoint, layout, &files).await?;
    let unknown = given_up(&found, without)?;
    found.check()?;
    let Some((_, maps)) = found.most_advanced() else {
        bail!("no OSD of this machine has maps: run this command on a machine with an OSD that runs")
    };
    let backup = read_backup(layout)?;
    let mut text = describe(&found, &unknown);
    if let pgs @ 1.. = cairn_balance::shards::lost_with(&maps.newest, &unknown).count() {
        let _ = writeln!(
            text,
            "\nWarning: without these OSDs, {} too few shards: their erasure-coded data is lost for good.",
            if pgs == 1 { "1 PG has".to_owned() } else { format!("{pgs} PGs have") }
        );
    }
    let _ = writeln!(
        text,
        "\n{name} at {addr} will continue from epoch {}. All other monitors are replaced for good: if more than half of them \
         can still be started, do that instead.\n{}",
        maps.newest.epoch,
        match &backup {
            Some((_, age)) => format!("Settings and the list of machines are known as of {age}."),
            None => "Settings and labels of machines are lost.".to_owned(),
        }
    );
    if let Some(confirm) = confirm {
        confirm(&text)?;
        // It may have taken long to answer.
        refuse_running(&endpoint, &conf.monitors).await?;
        if osds::ask_all(&endpoint, layout, &files).await?.epochs() != found.epochs() {
            bail!(
                "nothing was changed: other OSDs answer than before the question, or a monitor has given them newer maps; run the \
                 command again"
            );
        }
    }

    let remains = Remains {
        first: maps.first.clone(),
        increments: maps.increments.clone(),
        unknown,
        backup: backup.map(|(state, _)| state),
    };
    let new_key = match &credentials {
        Some(credentials) => Some((name.clone(), Identity::try_from(credentials)?.key())),
        None => None,
    };
    let addrs = vec![EntityAddr { socket: addr, nonce: 0 }];
    let heir = Heir { name: name.id().to_owned(), addrs, new_key };
    let state = ClusterState::rebuild(remains, heir, Timestamp(now_ms()), random_u64())?;
    let epoch = state.osd_map().epoch;
    install(layout, &name, addr, credentials, state).await?;
    let session = wait_for_answer(&ClientConf::load(&layout.client_conf())?).await?;
    if !found.offline.is_empty() {
        session.mon.change(Request::Osd(OsdCommand::Down { osds: found.offline.clone() })).await?;
    }
    Ok((name, addr, epoch))
}

/// Fails if a monitor runs: then not all of them are lost.
async fn refuse_running(endpoint: &Endpoint, monitors: &[SocketAddr]) -> anyhow::Result<()> {
    let running = monitors.iter().map(|&addr| async move {
        let receive = Receive::Channel(tokio::sync::mpsc::channel(1).0);
        let connected =
            endpoint.connect(addr, &Expect::Kind(EntityKind::Mon), LaneSet::CONTROL, receive).await;
        matches!(connected, Ok(_) | Err(ConnectError::Denied { .. })).then_some(addr)
    });
    if let Some(addr) = join_all(running).await.into_iter().flatten().next() {
        bail!(
            "a monitor still runs at {addr}: start the others, more than half of them are enough; if their data is lost, stop this \
             one with `cairn dev stop NAME` on its machine, and try again"
        );
    }
    Ok(())
}

/// The monitor of this machine that continues. It takes the address of a lost one, which clients and OSDs
/// know.
fn heir(layout: &Layout, monitors: &[SocketAddr]) -> anyhow::Result<(EntityName, SocketAddrs)> {
    let own = match NodeConf::load(layout)? {
        Some(node) => node.entity(EntityKind::Mon),
        None => EntityName::new(EntityKind::Mon, "a")?,
    };
    if layout.daemon_conf(&own).exists() {
        return Ok((own.clone(), DaemonConf::load(&layout.daemon_conf(&own))?.listen));
    }
    let here = Machine::of(layout)?;
    let is_free = |addr: &&SocketAddr| {
        let bind = here.bind.unwrap_or(addr.ip());
        here.address.all().any(|ip| ip == addr.ip()) && TcpListener::bind((bind, addr.port())).is_ok()
    };
    match monitors.iter().find(is_free) {
        Some(addr) => Ok((own, here.address.at(addr.port()))),
        None => bail!(
            "this machine had no monitor, so no other would find a new one here: run this command on the machine of one of {}",
            monitors.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
        ),
    }
}

/// A new certificate for the monitor if its directory is lost. A machine that signs certificates asks the
/// monitors whether it may, so only one with the key can make one now.
fn new_credentials(layout: &Layout, name: &EntityName) -> anyhow::Result<Option<Credentials>> {
    if layout.daemon_conf(name).exists() {
        return Ok(None);
    }
    if !layout.ca_key().exists() {
        bail!("the certificate of {name} is lost, too: run this command on a machine that has ca/ca.key")
    }
    Ok(Some(read_ca(layout)?.issue(name, Validity::from_now(SystemTime::now()))?))
}

/// The OSDs to give up: those that do not answer, if the operator has named them all.
fn given_up(found: &Found, without: &[OsdId]) -> anyhow::Result<Vec<OsdId>> {
    if let Some(osd) = without.iter().find(|osd| found.maps.contains_key(osd)) {
        bail!(
            "{osd} has answered, or its maps are given: leave `--without {}` out, or stop it if it must not take part",
            osd.0
        );
    }
    let mut open = found.missing.iter().filter(|(osd, _)| !without.contains(osd));
    if let Some((osd, why)) = open.next() {
        let others = match open.count() {
            0 => String::new(),
            n => format!(" (and {n} more)"),
        };
        bail!(
            "{osd}{others} may have newer maps and writes than the others, and does not answer: {why}; start it. If its machine has \
             lost its system disk, run `cairn store export-maps` there and add --maps FILE. If its own disk is lost, give it up \
             for good with `--without {}`",
            osd.0
        );
    }
    Ok(found.missing.keys().copied().collect())
}

fn describe(found: &Found, unknown: &[OsdId]) -> String {
    let known = found.maps.iter().map(|(osd, maps)| {
        let addr = maps.newest.osds.get(osd).and_then(|info| info.public);
        let addr = addr.map_or_else(String::new, |addr| addr.socket.to_string());
        let addr = if found.offline.contains(osd) { "from a file".to_owned() } else { addr };
        [osd.to_string(), addr, maps.newest.epoch.to_string(), maps.newest.modified.to_string()]
    });
    let lost = unknown.iter().map(|osd| [osd.to_string(), "given up".into(), String::new(), String::new()]);
    columns(["OSD", "ADDRESS", ">NEWEST MAP", "MADE"], known.chain(lost))
}

/// The copy that the node agent keeps, and its time.
fn read_backup(layout: &Layout) -> anyhow::Result<Option<(ClusterState, Timestamp)>> {
    let path = layout.mon_backup();
    if !path.exists() {
        return Ok(None);
    }
    let read = || {
        let changed = path.metadata()?.modified()?.duration_since(std::time::UNIX_EPOCH)?;
        let state = decode_state(&std::fs::read(&path)?.into())?;
        anyhow::Ok((state, Timestamp(changed.as_millis() as u64)))
    };
    let unreadable = || format!("cannot read {}: remove it to go on without it", path.display());
    read().map(Some).with_context(unreadable)
}

/// Creates the monitor's files, and starts it.
async fn install(
    layout: &Layout,
    name: &EntityName,
    addr: SocketAddrs,
    credentials: Option<Credentials>,
    state: ClusterState,
) -> anyhow::Result<()> {
    let seed = Seed::Rebuilt(Box::new(state));
    for other in
        layout.daemons()?.into_iter().filter(|other| other.kind() == EntityKind::Mon && other != name)
    {
        remove(layout, &other).await?;
    }
    let Some(credentials) = credentials else {
        let Role::Mon(own) = DaemonConf::load(&layout.daemon_conf(name))?.role else {
            bail!("{name} is no monitor")
        };
        if own.data.exists() {
            let old = own.data.with_extension(format!("lost-{}", now_ms()));
            std::fs::rename(&own.data, &old)
                .with_context(|| format!("cannot rename {}", own.data.display()))?;
        }
        daemon::create(&own.data, name, seed)?;
        return start(layout, name, addr);
    };
    let plan = DaemonPlan {
        name: name.clone(),
        monitors: addr.all().collect(),
        listen: vec![addr],
        host: String::new(),
        store_bytes: 0,
    };
    create_daemon(layout, &plan, &credentials, |dir| {
        daemon::create(&dir.join("data"), name, seed).map_err(anyhow::Error::from)
    })?;
    start(layout, name, addr)
}

fn start(layout: &Layout, name: &EntityName, addr: SocketAddrs) -> anyhow::Result<()> {
    layout.set_monitors(&addr.all().collect::<Vec<_>>())?;
    cairn_node::start_one(layout, name)?;
    Ok(())
}
