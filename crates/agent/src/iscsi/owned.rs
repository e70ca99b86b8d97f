//! The thread of a target that this gateway owns, for one term.

use cairn_admin::session::block_on;
use cairn_client::{Client, ClientOptions};
use cairn_core::Steady;
use cairn_gateway::iscsi::{LoggedIn, Report, serve};
use cairn_mon_api::Request;
use cairn_mon_api::iscsi::{IscsiCommand, Served, Target};
use cairn_net::clock;
use cairn_types::SessionId;
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// Sessions that may wait for the target's thread.
const LOGINS_MAX: usize = 256;
/// Longest wait for the monitors at the end. They replace an owner that says nothing.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// Least time between two starts.
const RESTART_PAUSE: Duration = Duration::from_secs(1);
/// Time without the monitors and without progress after which the target probably has another owner, in milliseconds.
const CUT_OFF_MS: u64 = 10_000;

pub struct Owned {
    /// The term in which it was started. Its registration begins the next one.
    term: u64,
    started_at: Steady,
    session: Arc<OnceLock<SessionId>>,
    specs: watch::Sender<Option<Target>>,
    pub logins: mpsc::Sender<LoggedIn>,
    dismissals: watch::Sender<()>,
    is_cut_off: bool,
    reports: watch::Receiver<Report>,
    thread: JoinHandle<()>,
}

impl Owned {
    pub fn start(options: ClientOptions, name: &str, target: &Target) -> std::io::Result<Owned> {
        let (term, started_at, session) =
            (target.ownership.term, clock::now().steady, Arc::new(OnceLock::new()));
        let (specs, mut follows) = watch::channel(Some(target.clone()));
        let (logins, arrivals) = mpsc::channel(LOGINS_MAX);
        let (report, reports) = watch::channel((Served::default(), started_at));
        let (dismissals, dismissed) = watch::channel(());
        let (name, known) = (name.to_owned(), session.clone());
        let own = async move |name: String| {
            let client = tokio::select! {
                client = Client::connect(&options) => client?,
                _ = follows.wait_for(Option::is_none) => return Ok(()),
            };
            let (session, mon) = (*known.get_or_init(|| SessionId(client.session())), client.mon().clone());
            mon.change(Request::Iscsi(IscsiCommand::Register { name: name.clone(), term, session })).await?;
            tracing::info!(name, %session, "serves an iSCSI target");
            // Before it wakes its main future, the runtime makes one more system call.
            let served = tokio::spawn(serve(client, follows, arrivals, dismissed, report)).await?;
            let release = IscsiCommand::Release { name, session, is_idle: served.is_ok() };
            let released = mon.with_timeout(RELEASE_TIMEOUT).change(Request::Iscsi(release)).await;
            served.map_err(anyhow::Error::msg)?;
            Ok(released.map(drop)?)
        };
        let work = move || match block_on(own(name.clone())) {
            Ok(()) => tracing::info!(name, "has released an iSCSI target"),
            Err(error) => tracing::warn!(name, "no longer serves an iSCSI target: {error:#}"),
        };
        let thread = std::thread::Builder::new().name("iscsi-target".to_owned()).spawn(work)?;
        Ok(Owned { term, started_at, session, specs, logins, dismissals, is_cut_off: false, reports, thread })
    }

    pub fn runs(&self) -> bool {
        !self.thread.is_finished()
    }

    pub fn session(&self) -> Option<SessionId> {
        self.session.get().copied()
    }

    /// Whether it takes logins.
    pub fn serves(&self, target: &Target) -> bool {
        !self.is_cut_off
            && self.specs.borrow().is_some()
            && self.session().is_some_and(|own| target.ownership.session == Some(own))
    }

    /// Passes a change of the target on. Returns whether this is still its thread.
    pub fn follow(&self, target: Option<&Target>, listens: bool) -> bool {
        let is_own = |it: &&Target| {
            it.ownership.term == self.term
                || it.ownership.session.is_some_and(|it| Some(it) == self.session())
        };
        let own = target.filter(is_own);
        // A handover in the first term was asked of an earlier process.
        let stays =
            own.filter(|it| listens && (it.ownership.next.is_none() || it.ownership.term == self.term));
        self.specs.send_if_modified(|spec| {
            spec.is_some() && spec.as_ref() != stays && std::mem::replace(spec, stays.cloned()).is_some()
        });
        own.is_some() && (self.runs() || clock::now().steady < self.started_at + RESTART_PAUSE)
    }

    /// An owner that is cut off from the cluster never learns of its fence. It still answers pings, so its initiators
    /// would wait for it. It keeps its locks, since the cause may also be a lost quorum.
    pub fn follow_silence(&mut self, without_monitors_ms: u64) {
        self.is_cut_off = self.served().stalled_ms.min(without_monitors_ms) >= CUT_OFF_MS;
        if self.is_cut_off {
            self.dismissals.send_replace(());
        }
    }

    pub fn served(&self) -> Served {
        let (served, at) = self.reports.borrow().clone();
        Served { stalled_ms: served.stalled_ms + clock::now().steady.ms_since(at), ..served }
    }
}
