//! Adds and removes monitors.

use super::prelude::*;
use crate::session::Session;
use cairn_conf::{ClientConf, Layout};
use cairn_machine::{DEFAULT_DIR, mon};
use cairn_mon_api::MonCommand;
use cairn_types::{EntityKind, EntityName, Fsid, MonMap, MonStep};
use std::path::{Path, PathBuf};

/// Longest time until the other monitors can work without the removed one.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(30);
const LEAVE_INTERVAL: Duration = Duration::from_millis(100);

outputs! {
    /// A monitor that votes.
    AddedMon { name: String, addr: String }
}

/// Parses `a` or `mon.a` into `a`.
fn parse_name(text: &str) -> Result<String, String> {
    let id = text.strip_prefix("mon.").unwrap_or(text);
    match EntityName::new(EntityKind::Mon, id) {
        Ok(name) => Ok(name.id().to_owned()),
        Err(_) => Err("must be letters, digits, '-' or '_'".to_owned()),
    }
}

/// Create and start a monitor on this machine
///
/// Add two, one after the other: an even number of monitors tolerates no more failures than the odd number
/// below it.
#[derive(clap::Args)]
pub struct Add {
    /// Name of the monitor, such as d
    #[arg(value_parser = parse_name)]
    name: String,
    /// Directory of the cluster
    #[arg(long, default_value = DEFAULT_DIR)]
    dir: PathBuf,
}

impl Action for Add {
    const COMMAND: &str = "mon add";
    const RIGHT: &str = NODES;
    const NO_ROUTE: Option<&str> = Some("creates the files of a daemon on the caller's machine");
    type Output = AddedMon;

    fn dir(&self) -> Option<&Path> {
        Some(&self.dir)
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let name = EntityName::new(EntityKind::Mon, &self.name)?;
        let addr = mon::add(&admin.session, &admin.layout()?, &name).await?.socket.to_string();
        done(
            format!("Added {name} at {addr}; it has joined the quorum."),
            AddedMon { name: self.name.clone(), addr },
        )
    }
}

/// Remove a monitor from the cluster, or cancel its addition
///
/// The others continue without it. If it runs on this machine, it is stopped and its directory is removed.
#[derive(clap::Args)]
pub struct Remove {
    /// Name of the monitor, such as c
    #[arg(value_parser = parse_name)]
    name: String,
    /// Directory of the cluster on this machine
    #[arg(long, default_value = DEFAULT_DIR)]
    dir: PathBuf,
}

impl Action for Remove {
    const COMMAND: &str = "mon rm";
    const RIGHT: &str = NODES;
    type Output = Removed;

    fn dir(&self) -> Option<&Path> {
        (self.dir != Path::new(DEFAULT_DIR)).then_some(&self.dir)
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let name = EntityName::new(EntityKind::Mon, &self.name)?;
        admin.change(Request::Mon(MonCommand::Remove { name: self.name.clone() })).await?;
        let left = admin.mon().mon_map().await?;
        let here = Some(Layout::new(&self.dir)).filter(|layout| admin.is_local() && is_of(layout, left.fsid));
        // On a machine of several, the agent does this.
        let of_conf = || {
            admin
                .layout()
                .ok()
                .filter(|layout| layout.daemon_conf(&name).exists() && !layout.node_conf().exists())
        };
        let here = here.or_else(of_conf);
        if let Some(layout) = &here {
            layout.set_monitors(&left.sockets().collect::<Vec<_>>())?;
        }
        wait_until_not_needed(&admin.session, &name, left).await?;
        if let Some(layout) = &here
            && layout.daemons()?.contains(&name)
        {
            mon::remove(layout, &name).await?;
        }
        done(format!("Removed {name}."), Removed { removed: self.name.clone() })
    }
}

fn is_of(layout: &Layout, fsid: Fsid) -> bool {
    ClientConf::load(&layout.client_conf()).is_ok_and(|conf| conf.fsid == fsid)
}

/// Waits until the removed monitor is no longer needed. The others need its vote until a majority of the
/// remaining monitors knows of the removal. Of two monitors, both must agree that one is removed.
///
/// Any monitor that is asked forwards the query to the leader. The answer is never older than the state from
/// which the removal was answered.
async fn wait_until_not_needed(session: &Session, name: &EntityName, mut map: MonMap) -> anyhow::Result<()> {
    let until = Instant::now() + LEAVE_TIMEOUT;
    while map.change.is_some_and(|change| change.step == MonStep::Leaves && change.name == name.id()) {
        if Instant::now() > until {
            bail!(
                "{name} is removed, but the other monitors have no quorum without it yet. It keeps running until \
                 they have; see `cairn health`"
            );
        }
        sleep(LEAVE_INTERVAL).await;
        map = session.mon.mon_map().await?;
    }
    Ok(())
}
