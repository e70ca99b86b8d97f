//! Carries out actions for somebody.

use crate::action::Outcome;
use crate::audit::Audit;
use crate::call::Content;
use crate::session::{OPERATION_TIMEOUT, Session, options_of};
use crate::stopping::unless_asked_to;
use crate::{Action, Call, Refused, progress, sentence};
use anyhow::Context as _;
use cairn_client::{Client, ClientError, ClientOptions, Pool};
use cairn_conf::{ClientConf, Layout};
use cairn_machine::nodes;
use cairn_mon_api::activity::STOPPED;
use cairn_mon_api::notices::Secret;
use cairn_mon_api::rights::{Grant, Path, Right};
use cairn_mon_api::{Reply, Request};
use cairn_mon_client::{CallError, MonClient};
use futures_util::FutureExt as _;
use futures_util::future::{LocalBoxFuture, join_all};
use std::cell::RefCell;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::{Notify, OnceCell, mpsc};

/// Somebody who asks by the API.
#[derive(Clone, Debug)]
pub struct Caller {
    /// Name in the audit log.
    pub name: String,
    /// What they may do.
    pub grants: Vec<Grant>,
    /// Whether this is a user of the cluster, who could take away their own rights.
    pub is_user: bool,
    /// Whether an action returns only when VMs and machines have done what it began.
    pub waits: bool,
}

/// Who asks. Only a local caller reaches the files, the network and the signals of this process.
enum Asker {
    /// The owner of this configuration. Monitors and OSDs check the rights of its certificate.
    Local(PathBuf),
    /// With the server's configuration, if actions may create and replace OSDs of `cairn up` there.
    Remote(Caller, Option<PathBuf>),
}

/// Waits for what an action has begun, and returns its result for people.
type Wait = Box<dyn for<'a> FnOnce(&'a Admin) -> LocalBoxFuture<'a, anyhow::Result<String>> + Send>;

/// A session with a cluster, for one caller. It carries out one action at a time.
pub struct Admin {
    pub(crate) session: Session,
    asker: Asker,
    options: ClientOptions,
    client: OnceCell<Client>,
    /// The command line of the current action.
    command: RefCell<String>,
    /// What the caller of the current action does not wait for.
    waits: RefCell<Vec<Wait>>,
    /// The audit entry that these keep open, with the action's result and notes so far.
    unfinished: RefCell<Option<(Audit, String)>>,
    /// Gets a permit when somebody stops the current action.
    stop: RefCell<Arc<Notify>>,
}

impl Admin {
    /// For a command on this machine. It needs no mgr.
    pub async fn local(conf: &ClientConf) -> anyhow::Result<Admin> {
        Ok(Admin::new(Session::start(conf).await?, options_of(conf)?, Asker::Local(conf.path.clone())))
    }

    /// For a caller of the API, with the server's certificate.
    pub fn remote(mon: MonClient, options: ClientOptions, caller: Caller) -> Admin {
        let (name, user) = (options.identity.name().clone(), Some(caller.name.clone()));
        let session = Session { mon, name, updates: mpsc::channel(1).1, user };
        Admin::new(session, options, Asker::Remote(caller, None))
    }

    /// Tells where the server of a remote caller has its configuration.
    pub fn served_from(mut self, conf: Option<PathBuf>) -> Admin {
        if let Asker::Remote(_, own) = &mut self.asker {
            *own = conf;
        }
        self
    }

    pub(crate) fn options(&self) -> &ClientOptions {
        &self.options
    }

    fn new(session: Session, options: ClientOptions, asker: Asker) -> Admin {
        let (command, waits, unfinished, stop) = Default::default();
        Admin { session, asker, options, client: OnceCell::new(), command, waits, unfinished, stop }
    }

    /// Checks the caller's right, does the action, and writes its audit entry.
    pub async fn carry_out<A: Action>(&self, call: &Call<A>) -> Outcome<A> {
        self.require(A::RIGHT, call.request.subject().as_deref())?;
        call.request.check()?;
        self.set_command(call.command.clone());
        if call.request.only_shows() {
            return call.request.run(self).await;
        }
        let audit = Audit::begin(self.mon(), self.who(), A::COMMAND, self.command());
        self.stop.replace(audit.stop());
        let mut outcome = None;
        // Without its type, one copy of `follow` serves all actions.
        audit.follow(async { outcome = Some(call.request.run(self).await) }.boxed_local()).await;
        let outcome = outcome.expect("the action has ended");
        let text = outcome.as_ref().map_or("", |done| &done.text);
        if outcome.is_ok() && !self.waits.borrow().is_empty() {
            audit.announce(text).await;
            self.unfinished
                .replace(Some((audit, [vec![text.to_owned()], progress::notes()].concat().join("\n"))));
        } else {
            self.audit(audit, text, outcome.as_ref().err()).await;
        }
        outcome
    }

    /// For a caller that does not wait: has [`Admin::finish`] do so.
    pub(crate) fn wait_later(
        &self,
        wait: impl for<'a> FnOnce(&'a Admin) -> LocalBoxFuture<'a, anyhow::Result<String>> + Send + 'static,
    ) {
        self.waits.borrow_mut().push(Box::new(wait));
    }

    /// Waits for what the caller of the last action has not waited for, and writes the audit entry with the real outcome.
    pub async fn finish(&self) {
        let (waits, Some((audit, mut text))) = (self.waits.take(), self.unfinished.take()) else { return };
        let mut failures = Vec::new();
        for outcome in audit.follow(join_all(waits.into_iter().map(|wait| wait(self)))).await {
            match outcome {
                Ok(result) => text += &format!("\n{result}"),
                Err(error) => failures.push(sentence(&error)),
            }
        }
        let failure = (!failures.is_empty()).then(|| anyhow::anyhow!(failures.join(". ")));
        self.audit(audit, if failure.is_some() { "" } else { &text }, failure.as_ref()).await;
    }

    /// Does work that is no action, and writes its audit entry. `words` are those after `cairn`.
    pub async fn audited<T>(
        &self,
        words: &str,
        arguments: &str,
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<T> {
        self.set_command(format!("cairn {words} {arguments}"));
        let audit = Audit::begin(self.mon(), self.who(), words, self.command());
        let outcome = audit.follow(work).await;
        self.audit(audit, "", outcome.as_ref().err()).await;
        outcome
    }

    fn who(&self) -> String {
        self.caller().map_or_else(|| self.session.name.to_string(), |caller| caller.name.clone())
    }

    async fn audit(&self, audit: Audit, result: &str, error: Option<&anyhow::Error>) {
        // Those without rights must not push entries out of the log, and silent monitors would be waited for twice.
        let is_skipped = |error: &anyhow::Error| {
            let of_monitors = match error.downcast_ref() {
                Some(ClientError::Monitors(error)) => Some(error),
                _ => error.downcast_ref::<CallError>(),
            };
            of_monitors.is_some_and(|error| !matches!(error, CallError::Refused { .. }))
                || matches!(error.downcast_ref(), Some(Refused::Forbidden(_)))
        };
        let (command, failure) = (self.command(), error.map(sentence));
        tracing::info!(user = self.who(), command, failure, "action");
        if error.is_some_and(is_skipped) {
            return;
        }
        match audit.end(result, failure).await {
            // Old monitors take entries only from operators.
            Ok(_) | Err(CallError::Refused { .. }) => {}
            Err(why) if error.is_none() => {
                progress::note(&format!("this change is missing in the audit log: {why}"))
            }
            Err(_) => {}
        }
    }

    /// Fails unless the caller may change a path, or the thing of this name below it.
    pub(crate) fn require(&self, path: &str, name: Option<&str>) -> Result<(), Refused> {
        let Some(caller) = self.caller() else { return Ok(()) };
        let text = name.map_or_else(|| path.to_owned(), |name| format!("{path}/{name}"));
        // A name with a slash would be a path below another name.
        let path = text.parse::<Path>().ok().filter(|_| !name.is_some_and(|name| name.contains('/')));
        let path = path.ok_or_else(|| Refused::Missing("there is nothing with such a name".to_owned()))?;
        if caller.grants.iter().any(|grant| grant.includes(Right::Change, &path)) {
            Ok(())
        } else {
            Err(Refused::Forbidden(format!(
                "{} may not change {path}: ask an admin for a role there",
                caller.name
            )))
        }
    }

    /// Who asks by the API; `None` for a command.
    pub(crate) fn caller(&self) -> Option<&Caller> {
        match &self.asker {
            Asker::Local(_) => None,
            Asker::Remote(caller, _) => Some(caller),
        }
    }

    pub(crate) fn is_local(&self) -> bool {
        self.caller().is_none()
    }

    pub(crate) fn waits(&self) -> bool {
        self.caller().is_none_or(|caller| caller.waits)
    }

    pub(crate) fn command(&self) -> String {
        self.command.borrow().clone()
    }

    /// For work that is not an action: the command that would do the same.
    pub(crate) fn set_command(&self, command: String) {
        self.command.replace(command);
    }

    /// The directory in which the configuration lies.
    pub(crate) fn layout(&self) -> anyhow::Result<Layout> {
        match &self.asker {
            Asker::Local(conf) => {
                Ok(Layout::new(conf.parent().context("a configuration lies in a directory")?))
            }
            Asker::Remote(..) => Err(Refused::Invalid("name the machine with --node".to_owned()).into()),
        }
    }

    /// The directory of the configuration with which this process runs, whoever asks.
    pub(crate) fn own_layout(&self) -> anyhow::Result<Layout> {
        match &self.asker {
            Asker::Remote(_, Some(conf)) => Ok(Layout::new(conf.canonicalize()?.with_file_name(""))),
            _ => self.layout(),
        }
    }

    /// The directory of the cluster, if it is one of `cairn up` on this machine. No agent manages its OSDs.
    pub(crate) fn layout_of_up(&self) -> Option<Layout> {
        let (Asker::Local(conf) | Asker::Remote(_, Some(conf))) = &self.asker else { return None };
        conf.parent().map(Layout::new).filter(nodes::is_of_up)
    }

    /// Makes sure that the cluster has a node for a new VM.
    pub(crate) async fn require_node(&self) -> anyhow::Result<()> {
        if !self.mon().nodes().await?.nodes.is_empty() {
            return Ok(());
        }
        match self.layout() {
            Ok(cluster) if nodes::is_of_up(&cluster) => {
                nodes::start_all(&self.session, &cluster, nodes::foreground(&cluster)?).await
            }
            _ => anyhow::bail!(
                "this cluster has no nodes for VMs: start them with `cairn up --detach --nodes` on its machine"
            ),
        }
    }

    pub(crate) fn mon(&self) -> &MonClient {
        &self.session.mon
    }

    pub(crate) async fn change(&self, request: Request) -> Result<Reply, CallError> {
        self.mon().change(request).await
    }

    pub(crate) async fn client(&self) -> Result<&Client, ClientError> {
        self.client.get_or_try_init(|| Client::connect(&self.options)).await
    }

    pub(crate) async fn pool(&self, name: &str) -> Result<Pool, ClientError> {
        if let Some(client) = self.client.get() {
            // Another pool may have the name by now.
            client.refresh().await?;
        }
        Ok(self.client().await?.pool_or_namespace(name).await?.with_timeout(OPERATION_TIMEOUT))
    }

    /// Lets Ctrl-C or a request to stop end `work` with an error, so that the action can clean up.
    pub(crate) async fn interruptible<T, E: Into<anyhow::Error>>(
        &self,
        work: impl Future<Output = Result<T, E>>,
    ) -> anyhow::Result<T> {
        let stop = self.stop.borrow().clone();
        let work = async {
            tokio::select! {
                outcome = work => outcome.map_err(Into::into),
                () = stop.notified() => Err(anyhow::anyhow!(STOPPED)),
            }
        };
        if self.is_local() { unless_asked_to(work).await } else { work.await }
    }

    /// Returns a text that the API has sent, or reads it from the file that a command names.
    pub(crate) fn read(
        &self,
        content: Option<&Content>,
        read: fn(&std::path::Path) -> anyhow::Result<String>,
    ) -> anyhow::Result<Option<Secret>> {
        let Some(Content(given)) = content else { return Ok(None) };
        let text = if self.is_local() { read(given.as_ref())? } else { given.to_string_lossy().into_owned() };
        Ok(Some(Secret(text)))
    }
}
