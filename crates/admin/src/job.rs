//! Carries out jobs of many steps (`cairn_node::plan`), and shows how far they are.

mod lease;
mod up;

use super::progress::spinner;
use super::session::Session;
use super::task;
use anyhow::{Context as _, bail};
use cairn_conf::Layout;
use cairn_mon_api::{Request, TaskCommand, TaskId, TaskState, Work};
use cairn_node::plan::{Action, Job, Peek, STALLED_MAX, Seen, Step};
use cairn_types::{HostName, OsdId};
use lease::Lease;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Time between two looks at the cluster.
const INTERVAL: Duration = Duration::from_millis(500);
/// Longest time until the maps show what a machine has done.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest time for a machine to stop or restart a daemon. Other jobs wait meanwhile.
const STOP_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// Carries out a job. `command` is the one that does, and that goes on with it after an interruption.
pub async fn carry_out(session: &Session, plan: &mut (dyn Peek + Send), command: &str) -> anyhow::Result<()> {
    // Only machines tell others how far they are.
    carry_out_telling(session, plan, command, &watch::Sender::default()).await
}

/// Like [`carry_out`]. `told` gets the current step.
pub async fn carry_out_telling(
    session: &Session,
    plan: &mut (dyn Peek + Send),
    command: &str,
    told: &watch::Sender<String>,
) -> anyhow::Result<()> {
    let interrupt = async {
        tokio::signal::ctrl_c().await.context("cannot listen for Ctrl-C")?;
        bail!("interrupted; what is done stays so, and `{command}` goes on")
    };
    until(interrupt, session, plan, command, told, None).await
}

/// Carries out a job in the background. `told` gets the current step.
pub async fn steps(
    session: &Session,
    plan: &mut (dyn Peek + Send),
    command: &str,
    told: &watch::Sender<String>,
) -> anyhow::Result<()> {
    until(std::future::pending(), session, plan, command, told, None).await
}

/// Carries out a job for the OSDs of a cluster of `cairn up`. This process does the work of the agents, in its directory.
pub(crate) async fn carry_out_in(
    admin: &crate::Admin,
    layout: &Layout,
    plan: &mut (dyn Peek + Send),
) -> anyhow::Result<()> {
    let (interrupt, told) =
        (admin.interruptible(std::future::pending::<anyhow::Result<()>>()), watch::Sender::default());
    until(interrupt, &admin.session, plan, &admin.command(), &told, Some(layout)).await
}

/// Carries out a job until it ends or is interrupted, and leaves no daemon stopped.
async fn until(
    interrupt: impl Future<Output = anyhow::Result<()>>,
    session: &Session,
    plan: &mut (dyn Peek + Send),
    command: &str,
    told: &watch::Sender<String>,
    own: Option<&Layout>,
) -> anyhow::Result<()> {
    let (mut job, lease) = (Job::default(), Lease::new(session, command));
    let outcome = tokio::select! {
        outcome = drive(session, plan, &mut job, &lease, told, own) => outcome,
        outcome = interrupt => outcome,
        never = lease.keep() => match never {},
    };
    if let Some(layout) = own {
        up::start_stopped(layout, &job);
    }
    lease.end(&job).await;
    outcome
}

async fn drive(
    session: &Session,
    plan: &mut (dyn Peek + Send),
    job: &mut Job,
    lease: &Lease<'_>,
    told: &watch::Sender<String>,
    own: Option<&Layout>,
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
    let mut last_hint = None;
    let mut last: Option<(Work, Instant)> = None;
    loop {
        if let Some(versions) = plan.versions() {
            *versions = session.mon.versions().await?;
        }
        if let Some(checks) = plan.node_checks() {
            *checks = session.mon.node_stop_checks().await?;
        }
        let seen = look(session, plan.stops(), plan.needs_reports()).await?;
        let now = cairn_net::clock::now().steady;
        let step = match job.next(plan, &seen, now) {
            Action::Step(step) => step,
            Action::Take => match lease.take(&seen).await? {
                Ok(()) => {
                    job.granted();
                    continue;
                }
                Err(other) => job.wait(format!("waiting for its turn: {other}"), &seen, now),
            },
            Action::Release => {
                lease.release().await?;
                continue;
            }
        };
        match step {
            Step::Change(requests) => {
                // Without the lease, the monitors are starting what this step may give up.
                lease.renew().await?;
                for request in requests {
                    session.mon.change(request).await?;
                }
            }
            Step::Work(node, work @ Work::Shutdown(_)) => {
                lease.renew().await?;
                tell(&format!("shutting {node} down"));
                let id = lease.order(&node, work).await?;
                wait_for_shutdown(session, id)
                    .await
                    .with_context(|| format!("{node} stays in maintenance"))?;
            }
            Step::Work(node, work) => match last.as_ref().filter(|(done, _)| *done == work) {
                None => {
                    progress.finish_and_clear();
                    tell(&work.to_string());
                    if let Some(layout) = own {
                        up::work(session, layout, &node, &work).await?;
                    } else {
                        let id = match open_task(session, &work).await? {
                            Some(id) => id,
                            None => lease.order(&node, work.clone()).await?,
                        };
                        wait(session, id, &node, &work).await?;
                    }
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
                let locked = seen.nodes.keys.locked(&seen.osd_map).next();
                let hint = locked
                    .map(|osd| format!("{osd} is locked: run `cairn encryption unlock` on its machine"));
                if let Some(hint) = hint.as_ref().filter(|_| hint != last_hint) {
                    super::progress::note(hint);
                }
                last_hint = hint;
                tell(last_hint.as_ref().unwrap_or(&what));
                progress.set_message(what);
                progress.tick();
            }
            Step::Done => return Ok(()),
            Step::Blocked(why) => {
                for request in plan.undo(&seen) {
                    session
                        .mon
                        .change(request)
                        .await
                        .with_context(|| format!("{why}; cannot roll back the first steps"))?;
                }
                bail!(why)
            }
        }
        sleep(INTERVAL).await;
    }
}

/// A machine may be gone before it has reported the end of this task. Its plan looks at what happens then.
async fn wait_for_shutdown(session: &Session, id: TaskId) -> anyhow::Result<()> {
    loop {
        let has_begun = task::find(session, id).await?.state != TaskState::Waiting;
        match timeout(FOLLOW_TIMEOUT / 3, task::outcome(session, id)).await {
            Ok(outcome) => return outcome.map(drop),
            Err(_) if has_begun => return Ok(()),
            // It expires if nobody claims it.
            Err(_) => {}
        }
    }
}

/// Whether a task may take hours, and so outlast the job that asked for it.
fn is_long(work: &Work) -> bool {
    matches!(work, Work::EncryptOsd(_))
}

/// The long task that an interrupted job has left running.
async fn open_task(session: &Session, work: &Work) -> anyhow::Result<Option<TaskId>> {
    let tasks = if is_long(work) { session.mon.tasks(None).await? } else { Vec::new() };
    Ok(tasks.into_iter().find(|(_, task)| task.is_open() && task.work == *work).map(|(id, _)| id))
}

/// Waits for a task. One whose machine has died would stay open for ever.
async fn wait(session: &Session, id: TaskId, node: &HostName, work: &Work) -> anyhow::Result<()> {
    if is_long(work) {
        return task::wait(session, id).await.map(drop);
    }
    let limit = if work.stops().is_some() { STOP_TIMEOUT } else { STALLED_MAX };
    if let Ok(outcome) = timeout(limit, task::outcome(session, id)).await {
        return outcome.map(drop);
    }
    let minutes = limit.as_secs() / 60;
    let why = format!(
        "{node} did not {work} within {minutes} minutes: check that its agent runs, and read its log"
    );
    session.mon.change(Request::Task(TaskCommand::Stop { task: id })).await.context(why.clone())?;
    bail!(why)
}

/// Reads what a plan decides by.
pub(crate) async fn look(session: &Session, stops: Vec<OsdId>, needs_reports: bool) -> anyhow::Result<Seen> {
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
