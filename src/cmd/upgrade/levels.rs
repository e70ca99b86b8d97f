//! `cairn upgrade finish` and `cairn upgrade require-clients`.

use crate::cmd::session::{Session, block_on};
use crate::cmd::{Context, print_line, versions};
use anyhow::bail;
use cairn_mon_api::{ClusterCommand, Process, Request, Versions};
use cairn_types::{Level, Levels};
use cairn_wire::ErrorCode;
use serde_json::json;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Time for which processes whose builds are unknown are waited for. A new leader learns them within seconds.
const UNKNOWN_MAX: Duration = Duration::from_secs(15);
const INTERVAL: Duration = Duration::from_secs(1);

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

pub fn finish(context: &Context) -> anyhow::Result<()> {
    let level = Level::NEWEST;
    let before = block_on(async {
        let session = context.session().await?;
        let listing = versions::read(&session).await?;
        let versions = &listing.versions;
        if versions.levels.cluster < level {
            // The leader checks this too, but an old one could not even read the request.
            let old = below(versions, level, Process::is_daemon_or_agent);
            if !old.is_empty() {
                bail!("level {level} is too new for {}: first {}", old.join(", "), listing.how_to_restart());
            }
            raise(&session, Levels { cluster: level, ..versions.levels }).await?;
        }
        Ok(versions.levels.cluster)
    })?;
    let line = match before < level {
        true => format!("The cluster now has level {level}."),
        false => format!("The cluster has level {before} already."),
    };
    print_line(context.format, &line, &json!({"level": before.max(level), "raised": before < level}))
}

pub fn require_clients(context: &Context, yes: bool) -> anyhow::Result<()> {
    let (level, old) = block_on(async {
        let session = context.session().await?;
        let versions = versions::read(&session).await?.versions;
        let Levels { cluster, clients } = versions.levels;
        if cluster < Level::NEWEST {
            bail!(
                "this needs level {}, but the cluster has level {cluster}: `cairn upgrade finish` raises it",
                Level::NEWEST
            );
        }
        let old = below(&versions, cluster, |_| true);
        if clients < cluster {
            if !yes {
                let who = if old.is_empty() { "none that is connected".to_owned() } else { old.join(", ") };
                bail!(
                    "this shuts out all clients below level {cluster}, now {who}, and also old clusters that mirror \
                     to this one: upgrade them, or add --yes"
                );
            }
            raise(&session, Levels { cluster, clients: cluster }).await?;
        }
        Ok((cluster, old))
    })?;
    let line = format!("Clients need level {level}.");
    print_line(context.format, &line, &json!({"client_level": level, "shut_out": old}))
}
