//! A job's side of the [lease](cairn_mon_api::StopLease) for stopping daemons.

use super::STOP_TIMEOUT;
use crate::session::{Session, unexpected};
use crate::task;
use cairn_mon_api::timing::STOP_LEASE_MS;
use cairn_mon_api::{LeaseCommand, Reply, Request, Task, TaskCommand, TaskId, Work};
use cairn_mon_client::CallError;
use cairn_node::plan::{Job, Seen};
use cairn_types::HostName;
use cairn_wire::ErrorCode;
use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

const RENEWAL_INTERVAL: Duration = Duration::from_millis(STOP_LEASE_MS / 6);

pub struct Lease<'a> {
    session: &'a Session,
    command: &'a str,
    job: u64,
    is_held: AtomicBool,
}

impl<'a> Lease<'a> {
    pub fn new(session: &'a Session, command: &'a str) -> Self {
        Lease { session, command, job: cairn_net::random_u64(), is_held: AtomicBool::new(false) }
    }

    async fn ask(&self, command: LeaseCommand) -> Result<Reply, CallError> {
        self.session.mon.change(Request::Task(TaskCommand::Lease(command))).await
    }

    /// Takes the lease. The inner error says who is stopping daemons instead.
    pub async fn take(&self, seen: &Seen) -> Result<Result<(), String>, CallError> {
        // Older commands stop daemons without a lease.
        let stops = |task: &Task| {
            let age = Duration::from_millis(seen.status.time.since_ms(task.asked_at));
            task.is_open()
                && (task.work.stops().is_some() || matches!(task.work, Work::Shutdown(_)))
                && age < STOP_TIMEOUT
        };
        if let Some((id, task)) = self.session.mon.tasks(None).await?.iter().find(|(_, task)| stops(task)) {
            return Ok(Err(format!("task {id} is to {}", task.work)));
        }
        let (command, asked_by) = (self.command.to_owned(), self.session.name.clone());
        let user = self.session.user.clone();
        match self.ask(LeaseCommand::Take { job: self.job, command, asked_by, user }).await {
            Err(CallError::Refused { code: ErrorCode::BUSY, why }) => return Ok(Err(why)),
            taken => taken?,
        };
        self.is_held.store(true, Relaxed);
        Ok(Ok(()))
    }

    pub async fn renew(&self) -> Result<(), CallError> {
        if self.is_held.load(Relaxed) {
            self.ask(LeaseCommand::Renew { job: self.job }).await?;
        }
        Ok(())
    }

    /// Renews the lease whenever the job has it. If it is lost, the job's next step fails.
    pub async fn keep(&self) -> Infallible {
        loop {
            tokio::time::sleep(RENEWAL_INTERVAL).await;
            if let Err(error) = self.renew().await {
                tracing::debug!(%error, "cannot renew the lease of a job");
            }
        }
    }

    pub async fn release(&self) -> Result<(), CallError> {
        if self.is_held.swap(false, Relaxed) {
            self.ask(LeaseCommand::Release { job: self.job }).await?;
        }
        Ok(())
    }

    /// Gives a machine a task, under the lease if it stops a daemon.
    pub async fn order(&self, node: &HostName, work: Work) -> anyhow::Result<TaskId> {
        if work.stops().is_none() || !self.is_held.load(Relaxed) {
            return task::create(self.session, node, work, self.command.to_owned()).await;
        }
        match self.ask(LeaseCommand::Stop { job: self.job, node: node.clone(), work }).await? {
            Reply::Task { task } => Ok(task),
            other => Err(unexpected(&other)),
        }
    }

    /// Has the daemons started that a job leaves stopped.
    pub async fn end(&self, job: &Job) {
        if !self.is_held.load(Relaxed) {
            for (daemon, node) in job.stopped() {
                if let Err(error) = self.order(node, Work::StartDaemon(daemon.clone())).await {
                    tracing::warn!("{daemon} stays stopped on {node}: {error:#}");
                }
            }
        } else if job.may_release()
            && let Err(error) = self.release().await
        {
            tracing::info!(%error, "the lease of a job is left to expire");
        }
    }
}
