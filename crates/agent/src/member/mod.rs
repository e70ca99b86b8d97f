//! This machine's session with the monitors, while its node agent runs: the driver of
//! `cairn_node::core::member`. `work` does the tasks and duties that the core decides on, `report` looks at
//! the machine, `addresses` at the addresses of others, `backup` keeps a copy of the monitors' data, `blink`
//! shows where a disk is, `bridges` and `uplink` check changes of the network, and `vms` runs VMs.

mod addresses;
mod backup;
mod blink;
mod bridges;
mod crashes;
mod guests;
mod report;
mod uplink;
mod vms;
mod work;

use anyhow::Context;
use cairn_admin::session::{Session, block_on};
use cairn_conf::{ClientConf, Layout, NodeConf};
use cairn_core::Core;
use cairn_mon_api::{
    DaemonNews, Need, Progress, Query, Reading, Request, Sites, Task, TaskCommand, TaskId, Work,
};
use cairn_mon_client::{CallError, MonClient, Update, Wants};
use cairn_node::core::member::{Claimed, Effect, Event, Member};
use cairn_types::{Epoch, HostName, SocketAddrs};
use report::Reporter;
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::sleep;
pub use vms::RunningVms;
use work::Machine;

/// Time between two attempts to start the session. The first fails if the configuration cannot be read.
const SESSION_INTERVAL: Duration = Duration::from_secs(3);
/// Shortest time between two steps of a task that the monitors are told.
const STEP_INTERVAL: Duration = Duration::from_secs(1);
/// Actions on VMs that may wait.
const ACTS_MAX: usize = 16;

/// Starts a thread that takes part in the cluster until the process ends, and returns a handle for its VMs. In a
/// cluster of `cairn up` only the agents of its local nodes have a part.
pub fn start(layout: &Layout) -> anyhow::Result<RunningVms> {
    let (running, stops) = RunningVms::new();
    let Some(node) = NodeConf::load(layout)? else { return Ok(running) };
    let layout = layout.clone();
    let work = move || {
        if let Err(error) = block_on(serve(layout, node, stops)) {
            tracing::error!("this machine does no tasks: {error:#}: restart `cairn node run`");
        }
    };
    // The node agent starts and stops daemons on its own thread while this one waits for them.
    std::thread::Builder::new().name("member".to_owned()).spawn(work).context("cannot start a thread")?;
    Ok(running)
}

async fn serve(layout: Layout, node: NodeConf, stops: vms::Stops) -> anyhow::Result<()> {
    bridges::keep(&layout).await;
    let mut session = loop {
        let conf = ClientConf::load(&layout.client_conf());
        match async { Session::start(&conf?).await }.await {
            Ok(session) => break session,
            Err(error) => tracing::warn!("cannot start a session with the cluster: {error:#}"),
        }
        sleep(SESSION_INTERVAL).await;
    };
    let (events, mut received) = mpsc::unbounded_channel();
    let agent = cairn_net::random_u64();
    let (to_vms, acts) = mpsc::channel(ACTS_MAX);
    let (known, follows) = watch::channel(vms::Known::default());
    let mut driver = Driver {
        // Any machine creates the first pool: the one that began the cluster may be gone by then.
        core: Member::new(node.name.clone(), agent, true),
        node: node.name.parse()?,
        agent,
        machine: Machine { session: session.share(), layout, node, vms: to_vms },
        events,
        listed: BTreeMap::new(),
        working: BTreeMap::new(),
        has_osd_maps: false,
        reporter: Arc::default(),
        others: Vec::new(),
        unwritten: None,
    };
    tokio::spawn(backup::keep(session.share(), driver.machine.layout.clone()));
    tokio::spawn(crashes::report(session.mon.clone(), driver.machine.layout.clone(), driver.node.clone()));
    let (layout, name) = (driver.machine.layout.clone(), driver.node.clone());
    tokio::spawn(cairn_node::authority::hold_keys(layout, name, session.mon.clone()));
    tokio::spawn(vms::serve(driver.machine.layout.clone(), driver.node.clone(), follows, acts, stops));
    driver.subscribe();
    driver.handle(Member::tick());
    loop {
        let event = tokio::select! {
            Some(event) = received.recv() => event,
            Some(update) = session.updates.recv() => match update {
                Update::MonMap(map) => {
                    let addrs = map.mons.values().flat_map(|mon| &mon.addrs).map(|addr| addr.socket).collect();
                    known.send_modify(|known| known.monitors = addrs);
                    Event::MonMap(map)
                }
                Update::MgrMap(map) => {
                    driver.others = addresses::neighbours(driver.node.as_str(), &map);
                    Event::MgrMap(map)
                }
                Update::Tasks(tasks) => {
                    driver.listed = tasks.iter().cloned().collect();
                    Event::Tasks(tasks)
                }
                Update::OsdMaps(_) => {
                    driver.read_osd_map();
                    continue;
                }
                Update::HasVms(has_vms) => {
                    known.send_modify(|known| known.has_vms = has_vms);
                    continue;
                }
                Update::Config { .. } | Update::Lease(_) | Update::Schedules => continue,
            },
            () = cairn_net::clock::sleep_until(driver.core.next_wakeup()) => Member::tick(),
        };
        driver.handle(event);
    }
}

struct Driver {
    core: Member,
    node: HostName,
    /// Incarnation of this agent.
    agent: u64,
    machine: Machine,
    /// Leads back to [`serve`].
    events: mpsc::UnboundedSender<Event>,
    /// The open tasks of this machine.
    listed: BTreeMap<TaskId, Task>,
    /// The tasks that are being done. Dropping the sender gives one up.
    working: BTreeMap<TaskId, oneshot::Sender<()>>,
    has_osd_maps: bool,
    reporter: Arc<Mutex<Reporter>>,
    /// Machines with two addresses that this one tries.
    others: Vec<SocketAddrs>,
    /// Addresses of monitors that could not be written, as on a full disk. Each report comes with another attempt.
    unwritten: Option<BTreeSet<SocketAddr>>,
}

impl Driver {
    fn subscribe(&mut self) {
        self.has_osd_maps = self.core.needs_osd_maps();
        let osd_map = self.has_osd_maps.then_some((Epoch(0), Need::Newest));
        let wants =
            Wants { osd_map, mon_map: true, mgr_map: true, tasks: true, vms: true, ..Wants::default() };
        self.machine.session.mon.subscribe(wants);
    }

    fn handle(&mut self, event: Event) {
        let mut effects = Vec::new();
        self.core.handle(cairn_net::clock::now(), event, &mut effects);
        effects.into_iter().for_each(|effect| self.carry_out(effect));
        if self.has_osd_maps != self.core.needs_osd_maps() {
            self.subscribe();
        }
    }

    fn carry_out(&mut self, effect: Effect) {
        let (node, agent) = (self.node.clone(), self.agent);
        match effect {
            Effect::SetMonitors(addrs) => {
                self.unwritten = None;
                if let Err(error) = set_monitors(&self.machine.layout, &addrs) {
                    tracing::warn!("{error:#}");
                    self.unwritten = Some(addrs);
                }
            }
            Effect::SendReport => {
                if let Some(addrs) = self.unwritten.take() {
                    self.carry_out(Effect::SetMonitors(addrs));
                }
                self.report(node);
                if self.core.needs_sites() {
                    self.read_sites();
                }
            }
            Effect::Begin(duty) => {
                let machine = self.machine.share();
                self.work(async move { machine.do_duty(duty).await }, move |done| {
                    if let Err(error) = &done {
                        // The core tries again. Another machine may be doing the same.
                        tracing::info!("{error:#}");
                    }
                    Event::DutyEnded { duty, is_done: done.is_ok() }
                });
            }
            Effect::Claim { task, after } => {
                self.tell(TaskCommand::Claim { task, node, agent, after }, move |told| {
                    let claimed = if told.is_ok() { Claimed::Accepted } else { Claimed::Rejected };
                    Event::Claimed(task, claimed)
                });
            }
            Effect::Work(task, work) => {
                tracing::info!(%task, "begins to {work}");
                let (cancel, cancelled) = oneshot::channel();
                self.working.insert(task, cancel);
                let (mut machine, asked) = (self.machine.share(), self.listed.get(&task));
                // The tasks of a job are those of who has asked for it.
                machine.session.user =
                    asked.map(|it| it.user.clone().unwrap_or_else(|| it.asked_by.to_string()));
                let command = asked.map(|it| it.command.clone()).unwrap_or_default();
                let changes_report = matches!(
                    work,
                    Work::EditNetwork(_)
                        | Work::ChangeBridge(_)
                        | Work::CreateOsd { .. }
                        | Work::AdoptOsd(_)
                        | Work::RemoveOsd(_)
                );
                let report = changes_report.then(|| self.reporting(node.clone()));
                let (told, steps) = watch::channel(String::new());
                tokio::spawn(tell_steps(machine.session.mon.clone(), task, node, agent, steps));
                let work = async move {
                    let result = tokio::select! {
                        result = machine.work(work, &command, &told) => result,
                        _ = cancelled => Err(anyhow::anyhow!("it was stopped")),
                    };
                    // Before the end of the task, so that the next command sees the change.
                    if let Some(report) = report {
                        let _ = tokio::time::timeout(
                            cairn_mon_api::REPORT_INTERVAL,
                            tokio::task::spawn_blocking(report),
                        )
                        .await;
                    }
                    result
                };
                self.work(work, move |result| {
                    match &result {
                        Ok(output) => tracing::info!(%task, ?output, "done"),
                        Err(error) => tracing::warn!(%task, "failed: {error:#}"),
                    }
                    Event::Ended(task, result.map_err(|error| cairn_admin::sentence(&error)))
                });
            }
            Effect::Cancel(task) => drop(self.working.remove(&task)),
            Effect::End(task, result) => {
                self.working.remove(&task);
                self.tell(TaskCommand::End { task, node, agent, result }, move |_| Event::EndReported(task));
            }
        }
    }

    /// Sends a request, again until it is answered, and hands in the event that follows.
    fn tell(
        &self,
        command: TaskCommand,
        event: impl FnOnce(Result<(), CallError>) -> Event + Send + 'static,
    ) {
        let (mon, events) = (self.machine.session.mon.with_timeout(Duration::MAX), self.events.clone());
        tokio::spawn(async move {
            let told = mon.change(Request::Task(command)).await.map(drop);
            // The receiver lives as long as this runtime.
            let _ = events.send(event(told));
        });
    }

    /// Works on a thread of its own, because much of it waits for disks and processes.
    fn work<T>(
        &self,
        work: impl Future<Output = anyhow::Result<T>> + Send + 'static,
        event: impl FnOnce(anyhow::Result<T>) -> Event + Send + 'static,
    ) {
        let (runtime, events) = (Handle::current(), self.events.clone());
        tokio::task::spawn_blocking(move || drop(events.send(event(runtime.block_on(work)))));
    }

    /// A function that sends a report. It blocks while a disk hangs.
    fn reporting(&self, name: HostName) -> impl FnOnce() + Send + use<> {
        let Machine { session, layout, .. } = self.machine.share();
        let (reporter, others) = (self.reporter.clone(), self.others.clone());
        move || {
            let mut reporter = reporter.lock().unwrap_or_else(PoisonError::into_inner);
            session.mon.tell(DaemonNews::Node { name, report: Box::new(reporter.report(&layout, &others)) });
        }
    }

    fn report(&self, name: HostName) {
        let (report, events) = (self.reporting(name), self.events.clone());
        tokio::task::spawn_blocking(move || {
            report();
            let _ = events.send(Event::Reported);
        });
    }

    fn read_sites(&self) {
        let (mon, events) = (self.machine.session.mon.clone(), self.events.clone());
        tokio::spawn(async move {
            // The next report comes with another chance.
            if let (Ok(nodes), Ok(Reading::OsdTree(tree))) =
                tokio::join!(mon.nodes(), mon.read(Query::OsdTree))
            {
                let _ = events.send(Event::Sites(Sites::of(&nodes, &tree)));
            }
        });
    }

    /// Asks for the whole OSD map: only a new cluster needs it, until there is a pool.
    fn read_osd_map(&self) {
        let (session, events) = (self.machine.session.share(), self.events.clone());
        tokio::spawn(async move {
            match session.mon.osd_map().await {
                Ok(map) => drop(events.send(Event::OsdMap(map))),
                // The next map comes with another chance.
                Err(error) => tracing::info!("{error:#}"),
            }
        });
    }
}

/// Tells the monitors which step a task has reached, until it ends.
async fn tell_steps(
    mon: MonClient,
    task: TaskId,
    node: HostName,
    agent: u64,
    mut steps: watch::Receiver<String>,
) {
    while steps.changed().await.is_ok() {
        let progress = Progress { percent: None, step: steps.borrow_and_update().clone() };
        let command = TaskCommand::Progress { task, node: node.clone(), agent, progress };
        if let Err(error) = mon.change(Request::Task(command)).await {
            // The next step comes with another chance.
            tracing::debug!(%task, %error, "cannot tell the step of a task");
        }
        sleep(STEP_INTERVAL).await;
    }
}

/// Writes the monitors' addresses to the configuration files, unless they have them.
fn set_monitors(layout: &Layout, addrs: &BTreeSet<SocketAddr>) -> anyhow::Result<()> {
    let known: BTreeSet<_> = ClientConf::load(&layout.client_conf())?.monitors.into_iter().collect();
    if known != *addrs {
        layout.set_monitors(&addrs.iter().copied().collect::<Vec<_>>())?;
    }
    Ok(())
}
