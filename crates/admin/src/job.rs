//! Carries out jobs of many steps (`cairn_node::plan`), and shows how far they are.

use super::progress::spinner;
use super::session::Session;
use super::task;
use anyhow::{Context as _, bail};
use cairn_mon_api::Work;
use cairn_node::plan::{Plan, Seen, Step};
use cairn_types::{EntityKind, OsdId};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::time::sleep;

/// Time between two looks at the cluster.
const INTERVAL: Duration = Duration::from_millis(500);
/// Longest time until the maps show what a machine has done.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(30);

/// Carries out a job. `command` is the one that does, and that goes on with it after an interruption.
pub async fn carry_out(session: &Session, plan: &mut (dyn Plan + Send), command: &str) -> anyhow::Result<()> {
    // Only machines tell others how far they are.
    carry_out_telling(session, plan, command, &watch::Sender::default()).await
}

/// Like [`carry_out`]. `told` gets the current step.
pub async fn carry_out_telling(
    session: &Session,
    plan: &mut (dyn Plan + Send),
    command: &str,
    told: &watch::Sender<String>,
) -> anyhow::Result<()> {
    tokio::select! {
        outcome = steps(session, plan, command, told) => outcome,
        interrupt = tokio::signal::ctrl_c() => {
            interrupt.context("cannot listen for Ctrl-C")?;
            bail!("interrupted; what is done stays so, and `{command}` goes on")
        }
    }
}

/// Carries out a job in the background. `told` gets the current step.
pub async fn steps(
    session: &Session,
    plan: &mut (dyn Plan + Send),
    command: &str,
    told: &watch::Sender<String>,
) -> anyhow::Result<()> {
    let tell = |step: &str| {
        told.send_if_modified(|last| {
            last != step && {
                step.clone_into(last);
                true
            }
        })
    };
    let mut progress = spinner();
    let mut last: Option<(Work, Instant)> = None;
    loop {
        if let Some(versions) = plan.versions() {
            *versions = session.mon.builds(&[EntityKind::Mon, EntityKind::Mgr]).await?;
        }
        match plan.next(&look(session, plan.stops(), plan.needs_reports()).await?) {
            Step::Change(requests) => {
                for request in requests {
                    session.mon.change(request).await?;
                }
            }
            Step::Work(node, work) => match last.as_ref().filter(|(done, _)| *done == work) {
                None => {
                    progress.finish_and_clear();
                    tell(&work.to_string());
                    let id = task::create(session, &node, work.clone(), command.to_owned()).await?;
                    task::wait(session, id).await?;
                    last = Some((work, Instant::now()));
                    progress = spinner();
                }
                Some((_, since)) if since.elapsed() > FOLLOW_TIMEOUT => {
                    bail!(
                        "{node} says that it did this, but the maps do not show it: {work}. Look at its log"
                    )
                }
                Some(_) => {}
            },
            Step::Wait(what) => {
                tell(&what);
                progress.set_message(what);
                progress.tick();
            }
            Step::Done => return Ok(()),
            Step::Blocked(why) => bail!(why),
        }
        sleep(INTERVAL).await;
    }
}

async fn look(session: &Session, stops: Vec<OsdId>, needs_reports: bool) -> anyhow::Result<Seen> {
    Ok(Seen {
        stop_check: session.mon.osd_stop_check(stops).await?,
        osd_map: session.mon.osd_map().await?,
        mon_map: session.mon.mon_map().await?,
        osd_tree: session.mon.osd_tree().await?,
        nodes: session.mon.nodes().await?,
        digest: session.mon.digest().await?,
        vms: session.mon.vms().await?,
        status: session.mon.status().await?,
        reports: if needs_reports { session.mon.node_reports().await? } else { Vec::new() },
    })
}
