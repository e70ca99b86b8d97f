//! Raises the levels of a cluster.

use super::encryption::{present, protect_by_default};
use super::prelude::*;
use crate::session::Session;
use crate::versions;
use cairn_mon_api::{ClusterCommand, Process, Versions};
use cairn_types::{Level, Levels};
use cairn_wire::ErrorCode;

/// Time for which processes whose builds are unknown are waited for. A new leader learns them within seconds.
const UNKNOWN_MAX: Duration = Duration::from_secs(15);
const INTERVAL: Duration = Duration::from_secs(1);

outputs! {
    /// The level of the cluster, and the recovery key of the basic protection that it has just got.
    Raised {
        level: u8,
        raised: bool,
        recovery_key: Option<String>,
    }
    /// The level that clients need, and those that lack it.
    Required { client_level: u8, shut_out: Vec<String> }
}

fn below(versions: &Versions, level: Level, is_meant: impl Fn(&Process) -> bool) -> Vec<String> {
    let old = versions.processes.iter().filter(|process| process.build.level < level && is_meant(process));
    old.map(ToString::to_string).collect()
}

async fn raise(session: &Session, levels: Levels) -> anyhow::Result<()> {
    let since = Instant::now();
    loop {
        match session.mon.change(Request::Cluster(ClusterCommand::Raise(levels))).await {
            Err(error) if error.code() == ErrorCode::AGAIN && since.elapsed() < UNKNOWN_MAX => {
                sleep(INTERVAL).await
            }
            done => return Ok(done.map(drop)?),
        }
    }
}

/// Finish an upgrade: raise the cluster's level to enable new features; this cannot be undone
///
/// It names the daemons that are still too old. Old clients, gateways and VM processes keep working. A cluster of machines
/// without key protection gets the basic one, and the command prints its recovery key.
#[derive(clap::Args)]
pub struct Finish {}

impl Action for Finish {
    const COMMAND: &str = "upgrade finish";
    const RIGHT: &str = SETTINGS;
    type Output = Raised;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let listing = versions::read(&admin.session).await?;
        let levels = listing.versions.levels;
        let (level, raised) = (levels.cluster.max(Level::NEWEST), levels.cluster < Level::NEWEST);
        let mut text = format!("The cluster has level {level} already.");
        if raised {
            // The leader checks this too, but an old one could not even read the request.
            let old = below(&listing.versions, level, Process::is_daemon_or_agent);
            if !old.is_empty() {
                bail!("level {level} is too new for {}: first {}", old.join(", "), listing.how_to_restart());
            }
            raise(&admin.session, Levels { cluster: level, ..levels }).await?;
            text = format!("The cluster now has level {level}.");
        }
        let key = protect_by_default(admin).await;
        let key = key.with_context(|| {
            format!("the cluster has level {level}, but no key protection; repeat the command")
        })?;
        if let Some((key, effect)) = &key {
            text += &format!(" {effect}\n{}", present(key));
        }
        done(text, Raised { level: level.0, raised, recovery_key: key.map(|(key, _)| key.text()) })
    }
}

/// Refuse clients below the cluster's level; this cannot be undone
///
/// Only a feature that old clients would misread asks for this. Without --yes it lists the connected ones.
#[derive(clap::Args)]
pub struct RequireClients {
    /// Confirm that the I/O of older clients stops
    #[arg(long)]
    yes: bool,
    /// The level that clients need [default: the cluster's]
    #[arg(long, value_parser = clap::value_parser!(u8).range(2..=i64::from(Level::NEWEST.0)))]
    level: Option<u8>,
}

impl Action for RequireClients {
    const COMMAND: &str = "upgrade require-clients";
    const RIGHT: &str = SETTINGS;
    type Output = Required;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let versions = versions::read(&admin.session).await?.versions;
        let Levels { cluster, clients } = versions.levels;
        let level = self.level.map_or(cluster, Level).max(clients);
        if cluster < level {
            bail!(
                "this needs level {level}, but the cluster has level {cluster}: `cairn upgrade finish` raises it"
            );
        }
        let old = below(&versions, level, |_| true);
        if clients < level {
            if !self.yes {
                let who = if old.is_empty() { "none that is connected".to_owned() } else { old.join(", ") };
                bail!(
                    "this refuses all clients below level {level}, now {who}, and also old clusters that mirror \
                     to this one: upgrade them, or add --yes"
                );
            }
            raise(&admin.session, Levels { cluster, clients: level }).await?;
        }
        done(format!("Clients need level {level}."), Required { client_level: level.0, shut_out: old })
    }
}
