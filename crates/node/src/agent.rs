//! The driver of the supervisor: starts, signals and watches processes. It makes no decisions.

use crate::NodeError;
use crate::core::{Daemon, Effect, Event, Restart, State, Supervisor};
use crate::directory::{all_running, hold, is_held, node_pid_file};
use crate::process::{Launcher, Process, START_INTERVAL, START_TIMEOUT};
use crate::systemd;
use cairn_conf::{Layout, running};
use cairn_core::Core;
use cairn_types::EntityName;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::Signal;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

/// Time between two looks at a process that the system cannot watch.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Longest time for a node agent to end that leaves its daemons running.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(10);

/// The way a daemon ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ended {
    /// It stopped normally.
    Stopped,
    /// It was killed, since it did not stop in time.
    Killed,
}

/// An input of the task.
enum Input {
    Event(Event),
    /// These run already.
    TakeOver(Vec<Process>),
    /// Other processes can find the daemon with this process id.
    Known(EntityName, i32),
    /// The process has ended.
    Ended(EntityName, i32),
}

/// The state of all daemons.
#[derive(Clone, Debug, Default)]
struct Shown {
    daemons: BTreeMap<EntityName, Daemon>,
    are_all_stopped: bool,
}

/// Keeps daemons of one directory running, on a task of its own. When it is dropped, they run on.
#[derive(Debug)]
pub struct Agent {
    layout: Layout,
    inputs: mpsc::UnboundedSender<Input>,
    shown: watch::Receiver<Shown>,
}

impl Agent {
    /// Starts the agent on the current runtime, without daemons. If `follow` is given, daemons that it starts end
    /// with that process.
    pub fn new(layout: Layout, restart: Restart, follow: Option<u32>) -> Result<Agent, NodeError> {
        let (inputs, received) = mpsc::unbounded_channel();
        let (shown, seen) = watch::channel(Shown::default());
        let task = Task {
            core: Supervisor::new(restart),
            launcher: Launcher::new(layout.clone(), follow)?,
            processes: BTreeMap::new(),
            pending: VecDeque::new(),
            inputs: inputs.downgrade(),
            shown,
        };
        tokio::spawn(task.run(received));
        Ok(Agent { layout, inputs, shown: seen })
    }

    fn tell(&self, input: Input) {
        // The task lives as long as this handle.
        let _ = self.inputs.send(input);
    }

    /// Sets the daemons that are to run. All others are stopped.
    pub fn want(&self, daemons: BTreeSet<EntityName>) {
        self.tell(Input::Event(Event::Want(daemons)));
    }

    /// Waits until `test` accepts the state of the daemons.
    async fn wait_for(&mut self, test: impl FnMut(&Shown) -> bool) -> Shown {
        match self.shown.wait_for(test).await {
            Ok(shown) => shown.clone(),
            Err(_) => Shown::default(),
        }
    }

    /// Waits until these daemons run and other commands can find them.
    pub async fn wait_until_known(&mut self, daemons: &BTreeSet<EntityName>) -> Result<(), NodeError> {
        let is_settled = |shown: &Shown| {
            let state = |name| shown.daemons.get(name).map(|daemon: &Daemon| daemon.state);
            daemons.iter().all(|name| !matches!(state(name), None | Some(State::Starting)))
        };
        if timeout(START_TIMEOUT, self.wait_for(is_settled)).await.is_err() {
            let shown = self.shown.borrow();
            let is_starting = |name: &&EntityName| {
                shown.daemons.get(*name).is_none_or(|daemon| daemon.state == State::Starting)
            };
            if let Some(name) = daemons.iter().find(is_starting) {
                return Err(NodeError::Silent { name: name.clone(), log: self.layout.log_file(name) });
            }
        }
        self.check()
    }

    /// Fails with the reason if a daemon has ended and is not started again.
    pub fn check(&self) -> Result<(), NodeError> {
        self.failed().into_iter().next().map_or(Ok(()), |(_, why)| Err(NodeError::Ended(why)))
    }

    /// The daemons that have ended by themselves and are not started again, with the reasons.
    pub fn failed(&self) -> Vec<(EntityName, String)> {
        let shown = self.shown.borrow();
        let failed = shown.daemons.iter().filter(|(_, daemon)| matches!(daemon.state, State::Stopped { .. }));
        let why = |daemon: &Daemon| daemon.last_failure.as_ref().map(|(_, why)| why.clone());
        failed.filter_map(|(name, daemon)| Some((name.clone(), why(daemon)?))).collect()
    }

    /// Waits until the state of a daemon changes.
    pub async fn changed(&mut self) {
        // The task lives as long as this handle.
        let _ = self.shown.changed().await;
    }

    /// Stops the daemons, monitors last. With `only_started`, those that were taken over run on.
    pub async fn stop(mut self, only_started: bool) -> Result<Vec<(EntityName, Ended)>, NodeError> {
        self.tell(Input::Event(Event::Stop { only_started }));
        let shown = self.wait_for(|shown| shown.are_all_stopped).await;
        let mut ended = Vec::new();
        for (name, daemon) in shown.daemons {
            match daemon.state {
                State::Stopped { is_killed: true } => ended.push((name, Ended::Killed)),
                State::Stuck => return Err(NodeError::Stuck { name }),
                _ => ended.push((name, Ended::Stopped)),
            }
        }
        Ok(ended)
    }
}

/// Stops all running daemons of a directory. A node agent ends first, so that it does not start them again.
pub async fn stop_all(layout: &Layout) -> Result<Vec<(EntityName, Ended)>, NodeError> {
    if let Some(agent) = running(&node_pid_file(layout))? {
        if systemd::runs(agent.pid) {
            // systemd would start the agent again. Asked to stop, the agent stops its daemons itself.
            let stopped = all_running(layout)?;
            systemd::stop_service()?;
            return Ok(stopped.into_iter().map(|(name, _)| (name, Ended::Stopped)).collect());
        }
        let failed = |source| NodeError::Agent { pid: agent.pid, source };
        agent.signal(Signal::HUP).map_err(failed)?;
        agent.wait(LEAVE_TIMEOUT).map_err(failed)?;
    }
    let names = all_running(layout)?.into_iter().map(|(name, _)| name);
    stop(layout, names).await
}

/// Stops one daemon. A node agent does not start it again. Returns `None` if it did not run.
pub async fn stop_one(layout: &Layout, name: &EntityName) -> Result<Option<Ended>, NodeError> {
    // One that keeps failing may just be between two starts.
    hold(layout, name)?;
    if running(&layout.pid_file(name))?.is_none() {
        return Ok(None);
    }
    Ok(stop(layout, [name.clone()]).await?.first().map(|(_, how)| *how))
}

async fn stop(
    layout: &Layout,
    names: impl IntoIterator<Item = EntityName>,
) -> Result<Vec<(EntityName, Ended)>, NodeError> {
    let launcher = Launcher::new(layout.clone(), None)?;
    let mut processes = Vec::new();
    for name in names {
        processes.extend(launcher.find(&name)?);
    }
    let agent = Agent::new(layout.clone(), Restart::Never, None)?;
    agent.tell(Input::TakeOver(processes));
    agent.stop(false).await
}

struct Task {
    core: Supervisor,
    launcher: Launcher,
    processes: BTreeMap<EntityName, Process>,
    /// Events that follow from effects.
    pending: VecDeque<Event>,
    /// For the tasks that watch processes. It does not keep this task alive.
    inputs: mpsc::WeakUnboundedSender<Input>,
    shown: watch::Sender<Shown>,
}

impl Task {
    async fn run(mut self, mut inputs: mpsc::UnboundedReceiver<Input>) {
        loop {
            tokio::select! {
                input = inputs.recv() => match input {
                    Some(input) => self.take(input),
                    None => return,
                },
                () = cairn_net::clock::sleep_until(self.core.next_wakeup()) => self.handle(Supervisor::tick()),
            }
        }
    }

    fn take(&mut self, input: Input) {
        match input {
            Input::Event(event) => self.handle(event),
            Input::TakeOver(processes) => {
                processes.into_iter().for_each(|process| self.attend(process));
                self.handle_pending();
            }
            Input::Known(name, pid) => {
                if self.processes.get(&name).is_some_and(|process| process.pid() == pid) {
                    self.handle(Event::Runs { name, is_taken_over: false });
                }
            }
            Input::Ended(name, pid) => {
                if self.processes.get(&name).is_none_or(|process| process.pid() != pid) {
                    return;
                }
                let Some(mut process) = self.processes.remove(&name) else { return };
                let why = match process.why_ended() {
                    Ok(why) => why.unwrap_or_else(|| format!("{name} has ended")),
                    Err(error) => error.to_string(),
                };
                tracing::info!("{why}");
                let by_operator = is_held(self.launcher.layout(), &name);
                if let Some(reason) = process.crash().filter(|_| !by_operator)
                    && let Err(error) = crate::crashes::save(
                        self.launcher.layout(),
                        &name,
                        cairn_net::clock::now().wall,
                        &reason,
                    )
                {
                    tracing::error!(%name, %reason, %error, "cannot record a crash");
                }
                self.handle(Event::Ended { name, why, by_operator });
            }
        }
    }

    fn handle(&mut self, event: Event) {
        self.pending.push_back(event);
        self.handle_pending();
    }

    fn handle_pending(&mut self) {
        let (mut effects, mut are_all_stopped) = (Vec::new(), false);
        while let Some(event) = self.pending.pop_front() {
            self.core.handle(cairn_net::clock::now(), event, &mut effects);
            for effect in effects.drain(..) {
                match effect {
                    Effect::Start(name) => self.start(name),
                    Effect::Terminate(name) => {
                        self.signal(&name, Signal::TERM);
                        // A paused process handles SIGTERM only after it is resumed.
                        self.signal(&name, Signal::CONT);
                    }
                    Effect::Kill(name) => self.signal(&name, Signal::KILL),
                    Effect::AllStopped => are_all_stopped = true,
                }
            }
        }
        let daemons = self.core.daemons().clone();
        self.shown.send_modify(|shown| {
            shown.are_all_stopped |= are_all_stopped;
            shown.daemons = daemons;
        });
    }

    fn start(&mut self, name: EntityName) {
        let process = self.launcher.find(&name).and_then(|found| match found {
            Some(found) => Ok(found),
            None => self.launcher.start(&name),
        });
        match process {
            Ok(process) => self.attend(process),
            Err(error) => {
                self.pending.push_back(Event::Ended { name, why: error.to_string(), by_operator: false })
            }
        }
    }

    /// Watches a process on a task of its own.
    fn attend(&mut self, process: Process) {
        let (name, pid, is_taken_over) = (process.name().clone(), process.pid(), process.is_taken_over());
        let verb = if is_taken_over { "taken over" } else { "started" };
        tracing::info!(%name, pid, "{verb}");
        let pid_file = self.launcher.layout().pid_file(&name);
        if is_taken_over {
            self.pending.push_back(Event::Runs { name: name.clone(), is_taken_over });
        }
        match process.held().handle() {
            Ok(handle) => {
                let pid_file = (!is_taken_over).then_some(pid_file);
                tokio::spawn(watch_process(handle, name.clone(), pid, pid_file, self.inputs.clone()));
            }
            Err(error) => tracing::error!(%name, pid, %error, "cannot watch a process"),
        }
        self.processes.insert(name, process);
    }

    fn signal(&self, name: &EntityName, signal: Signal) {
        if let Some(Err(error)) = self.processes.get(name).map(|process| process.signal(signal)) {
            tracing::error!("{error}");
        }
    }
}

/// Reports when a process can be found by its pid file, if it is given, and when it ends.
async fn watch_process(
    handle: OwnedFd,
    name: EntityName,
    pid: i32,
    pid_file: Option<PathBuf>,
    inputs: mpsc::WeakUnboundedSender<Input>,
) {
    let tell = |input| inputs.upgrade().map(|inputs| inputs.send(input));
    let mut end = pin!(wait(handle));
    if let Some(path) = pid_file {
        let is_known = || running(&path).is_ok_and(|held| held.is_some_and(|held| held.pid == pid));
        let known = async {
            while !is_known() {
                sleep(START_INTERVAL).await;
            }
        };
        tokio::select! {
            () = &mut end => return drop(tell(Input::Ended(name, pid))),
            () = known => drop(tell(Input::Known(name.clone(), pid))),
        }
    }
    end.await;
    tell(Input::Ended(name, pid));
}

/// Waits until a process ends.
async fn wait(handle: OwnedFd) {
    // SAFETY: the descriptor is owned, so it stays open and the same until it is dropped with its registration.
    match unsafe { AsyncFd::register_with_interest(handle, Interest::READABLE) } {
        Ok(handle) => drop(handle.readable().await),
        Err(error) => {
            let (handle, error) = error.into_parts();
            tracing::warn!(%error, "checking a process every second instead of watching it");
            let now = Timespec { tv_sec: 0, tv_nsec: 0 };
            let is_over =
                || poll(&mut [PollFd::new(&handle, PollFlags::IN)], Some(&now)).is_ok_and(|n| n > 0);
            while !is_over() {
                sleep(POLL_INTERVAL).await;
            }
        }
    }
}
