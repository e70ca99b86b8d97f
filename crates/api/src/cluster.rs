//! The cluster, as handlers see it.

use crate::accounts::Accounts;
use crate::uploads::Uploads;
use crate::{Identity, Problem};
use axum::http::StatusCode;
use cairn_admin::catalog::Entry;
use cairn_admin::query::Reader;
use cairn_admin::session::block_on;
use cairn_admin::{Action, Admin, Call, Caller};
use cairn_client::{ClientOptions, Pool};
use cairn_mon_api::activity::ActivityCommand;
use cairn_mon_api::users::UserCommand;
use cairn_mon_api::{Reply, Request};
use cairn_mon_client::MonClient;
use cairn_types::Timestamp;
use serde_json::Value;
use std::fmt::Display;
use std::future::Future;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};

/// Pieces of uploads that are in memory at a time, 4 MiB each.
const PIECES_MAX: usize = 8;
/// Longest wait for an answer to a question.
const READ_TIMEOUT: Duration = Duration::from_secs(4);
/// Longest wait for a change. It may still happen afterwards.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);
/// Work on images that is done at the same time.
const WORK_MAX: usize = 4;
/// Actions on pools and images at the same time, as many long ones, and as many others, so that copies never keep a VM
/// from stopping.
const ACTIONS_MAX: usize = 16;
/// Actions that have answered, and wait for their VMs without taking the place of another action.
const UNFINISHED_MAX: usize = 128;
/// As much as a command's thread has.
const STACK_BYTES: usize = 8 << 20;

/// A session with the monitors, and one with the OSDs once it is needed. Cheap to clone.
#[derive(Clone)]
pub struct Cluster {
    /// For reading. Changes go through [`Cluster::act`].
    pub mon: MonClient,
    /// Those who can sign in here.
    pub accounts: Option<Arc<Accounts>>,
    /// For images and figures. It has no roles: queries use [`Cluster::reader_for`].
    pub reader: Reader,
    /// Images that are being uploaded here.
    pub uploads: Uploads,
    /// Permits for the pieces of uploads that are in memory.
    pub pieces: Arc<Semaphore>,
    /// The server's configuration.
    conf: PathBuf,
    work: Arc<Semaphore>,
    actions: [Arc<Semaphore>; 3],
    unfinished: Arc<Semaphore>,
}

impl Cluster {
    /// Uses a session that exists.
    pub fn new(
        mon: &MonClient,
        options: ClientOptions,
        accounts: Option<Arc<Accounts>>,
        conf: PathBuf,
    ) -> Cluster {
        Cluster {
            mon: mon.with_timeout(READ_TIMEOUT),
            accounts,
            reader: Reader::new(mon.with_timeout(READ_TIMEOUT), options).with_grants(Vec::new()),
            uploads: Uploads::default(),
            pieces: Arc::new(Semaphore::new(PIECES_MAX)),
            conf,
            work: Arc::new(Semaphore::new(WORK_MAX)),
            actions: std::array::from_fn(|_| Arc::new(Semaphore::new(ACTIONS_MAX))),
            unfinished: Arc::new(Semaphore::new(UNFINISHED_MAX)),
        }
    }

    /// Carries out an action, without waiting for what it begins. `fields` is its request.
    pub async fn act<A: Action>(&self, caller: &Identity, fields: Value) -> Result<A::Output, Problem> {
        let call = Call::<A>::from_json(&fields)?;
        // These routes answer with a task, which the OSDs of `cairn up` do not get.
        self.on_thread(caller, &Entry::of::<A>(), false, None, async move |admin| {
            Ok(admin.carry_out(&call).await?.output)
        })
        .await
        .map(|(output, _)| output)
    }

    /// Carries out any action. Its output gets the field `warnings` if there are any.
    pub async fn act_as(
        &self,
        action: &Entry,
        caller: &Identity,
        fields: &Value,
        waits: bool,
    ) -> Result<Value, Problem> {
        let call = (action.parse)(fields)?;
        let (mut output, warnings) = self
            .on_thread(caller, action, waits, Some(self.conf.clone()), async move |admin| {
                call.carry_out(admin).await
            })
            .await?;
        if let Some(fields) = output.as_object_mut().filter(|_| !warnings.is_empty()) {
            fields.entry("warnings").or_insert(warnings.into());
        }
        Ok(output)
    }

    /// Runs an action as a command does: on its own thread, with its own session. It goes on if the caller leaves.
    async fn on_thread<T: Send + 'static>(
        &self,
        caller: &Identity,
        action: &Entry,
        waits: bool,
        conf: Option<PathBuf>,
        work: impl AsyncFnOnce(&Admin) -> anyhow::Result<T> + Send + 'static,
    ) -> Result<(T, Vec<String>), Problem> {
        let busy =
            |why: String| Problem::new(StatusCode::SERVICE_UNAVAILABLE, format!("{why}: try again later"));
        let kind = if action.is_long { 2 } else { usize::from(action.right == "/pools") };
        let place = self.actions[kind].clone().try_acquire_owned();
        let place = place.map_err(|_| busy(format!("{ACTIONS_MAX} other actions are in progress")))?;
        let is_user = self.accounts.is_some() && !caller.is_program;
        let caller = Caller { name: caller.name.clone(), grants: caller.grants.clone(), is_user, waits };
        let admin =
            Admin::remote(self.mon.with_timeout(CHANGE_TIMEOUT), (*self.reader.options).clone(), caller)
                .served_from(conf);
        let (sender, ended) = oneshot::channel();
        let unfinished = self.unfinished.clone();
        let run = async move || {
            let outcome = cairn_admin::progress::with_notes(Box::pin(work(&admin))).await;
            let _place = unfinished.try_acquire_owned().unwrap_or(place);
            // The audit log has the outcome if nobody waits for it.
            let _ = sender.send(outcome);
            admin.finish().await;
            Ok(())
        };
        let thread =
            std::thread::Builder::new().name("action".to_owned()).stack_size(STACK_BYTES).spawn(move || {
                if let Err(error) = block_on(run()) {
                    tracing::error!(%error, "cannot run an action");
                }
            });
        thread.map_err(|error| busy(format!("cannot start a thread ({error})")))?;
        let crashed = |_| {
            Problem::new(
                StatusCode::INTERNAL_SERVER_ERROR,
                "the action has failed; see the mgr's log".to_owned(),
            )
        };
        let output = match ended.await.map_err(crashed)? {
            (Ok(output), warnings) => (output, warnings),
            (Err(error), warnings) => return Err(Problem::from(error).with_warnings(warnings)),
        };
        // Roles also change with the pools and VMs that they name. The next round catches up after a failure.
        let _ = self.reload_users().await;
        Ok(output)
    }

    /// Changes something for a caller, whose right was checked. `command` is the one that does the same.
    pub async fn change(&self, caller: &Identity, command: &str, request: Request) -> Result<Reply, Problem> {
        let outcome = self.mon.with_timeout(CHANGE_TIMEOUT).change(request).await;
        self.log(caller, command, &outcome).await;
        Ok(outcome?)
    }

    /// Changes users, groups or tokens. What has changed counts here at once, and at other machines soon.
    pub async fn change_users(
        &self,
        caller: &Identity,
        command: &str,
        change: UserCommand,
    ) -> Result<(), Problem> {
        self.change(caller, command, Request::User(change)).await?;
        self.reload_users().await
    }

    /// Ends the sign-in that a user began at this time. Below the level that tells them apart, it ends all of theirs.
    pub async fn end_sign_in(&self, name: String, since: Timestamp) -> Result<(), Problem> {
        let command = if self.mon.osd_map().await?.levels.cluster >= UserCommand::END_SIGN_IN_LEVEL {
            UserCommand::EndSignIn((name, since))
        } else {
            UserCommand::SignOut { name }
        };
        self.mon.with_timeout(CHANGE_TIMEOUT).change(Request::User(command)).await?;
        self.reload_users().await
    }

    async fn reload_users(&self) -> Result<(), Problem> {
        if let Some(accounts) = &self.accounts
            && let Some(map) = self.mon.users_to_check(accounts.map().version).await?
        {
            accounts.set(map);
        }
        Ok(())
    }

    /// Does work that may take long. It goes on if the caller does not wait for its end.
    pub async fn work<T: Send + 'static, E: Into<Problem> + Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, E>> + Send + 'static,
    ) -> Result<T, Problem> {
        let Ok(place) = self.work.clone().try_acquire_owned() else {
            let why =
                format!("{WORK_MAX} other changes of images are in progress: try again when one has ended");
            return Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, why));
        };
        let task = tokio::spawn(async move {
            let outcome = work.await;
            drop(place);
            outcome
        });
        let ended = task.await.map_err(|error| {
            Problem::new(StatusCode::INTERNAL_SERVER_ERROR, format!("the change has failed: {error}"))
        });
        ended?.map_err(Into::into)
    }

    /// What answers the queries of a caller.
    pub fn reader_for(&self, caller: &Identity) -> Reader {
        self.reader.clone().with_grants(caller.grants.clone())
    }

    /// The objects of a pool, for a route that has checked its right on that pool.
    pub async fn pool(&self, name: &str) -> Result<Pool, Problem> {
        Ok(self.reader.pool(name).await?)
    }

    /// Records in the cluster who has changed something, with the command that does the same.
    pub async fn log<T>(&self, caller: &Identity, command: &str, outcome: &Result<T, impl Display>) {
        let failure = outcome.as_ref().err().map(ToString::to_string);
        let (who, command) = (caller.name.clone(), command.to_owned());
        tracing::info!(user = who, command, failure, "change by the API");
        let entry = Request::Activity(ActivityCommand::Record { who, command, failure });
        if let Err(error) = self.mon.change(entry).await {
            tracing::warn!(%error, "a change is missing in the log of the cluster");
        }
    }
}
