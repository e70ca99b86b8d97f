//! The VMs of this machine: the driver of `cairn_ha::agent`. It renews the machine's lease, and starts and
//! tells the processes of VMs (`cairn_vm::control`).

mod capacity;
mod links;
mod statuses;
mod stop;

use anyhow::Context;
use cairn_admin::session;
use cairn_conf::{ClientConf, Layout};
use cairn_core::{Core, Steady};
use cairn_ha::agent::{Agent, Effect, Event};
use cairn_ha::{BootId, End, Guest, Incarnation, Note, Order, Status, VmName};
use cairn_mon_api::Hardware;
use cairn_types::{HostName, SocketAddrs};
use cairn_vm::control::{Action, Processes};
use cairn_vm::host::{self, Findings};
use cairn_vm::run_dir::boot_id;
use links::Links;
use statuses::Statuses;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
pub use stop::{RunningVms, Stops};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

/// Interval at which the machine looks at its memory.
const CAPACITY_INTERVAL: Duration = Duration::from_secs(10);

/// What the machine's session with the monitors knows.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Known {
    pub has_vms: bool,
    pub monitors: BTreeSet<SocketAddrs>,
}

/// Something that a user does to a VM on this machine.
pub struct Act {
    pub vm: VmName,
    pub action: Action,
    pub done: oneshot::Sender<std::io::Result<()>>,
}

/// Hardware of a VM that is to be started, or why there is none.
type Fetched = (Incarnation, anyhow::Result<Hardware>);

struct Driver {
    core: Agent,
    processes: Processes,
    links: Links,
    /// VMs whose hardware is being read, with their newest orders.
    starting: BTreeMap<Incarnation, (VmName, Option<(Order, Steady)>)>,
    fetched: mpsc::UnboundedSender<Fetched>,
    probes: JoinSet<Event>,
    known: Known,
    statuses: Statuses,
    /// The machine has been probed. Until then it asks for a lease only if it has guests.
    is_probed: bool,
}

/// Runs the VMs of this machine until the process ends.
pub async fn serve(
    layout: Layout,
    node: HostName,
    known: watch::Receiver<Known>,
    acts: mpsc::Receiver<Act>,
    stops: Stops,
) {
    if let Err(error) = run(&layout, node, known, acts, stops).await {
        tracing::error!("this machine runs no VMs: {error:#}: restart `cairn node run`");
    }
}

async fn run(
    layout: &Layout,
    node: HostName,
    mut known: watch::Receiver<Known>,
    mut acts: mpsc::Receiver<Act>,
    mut stops: Stops,
) -> anyhow::Result<()> {
    let (endpoint, _) = session::endpoint(&ClientConf::load(&layout.client_conf())?).await?;
    let (links, mut answers) = Links::new(endpoint, node);
    let (processes, found, mut events) =
        Processes::open(layout).context("cannot find the VMs of this machine")?;
    let boot = u128::from_str_radix(&boot_id()?.replace('-', ""), 16)
        .context("the kernel's boot_id is no number")?;
    let (fetched, mut hardware) = mpsc::unbounded_channel();
    let (reconciler, mut findings) = watch::channel(Findings::default());
    let mut reconciler = Some(reconciler);
    let mut driver = Driver {
        core: Agent::new(BootId(boot), capacity::read(layout, &Findings::default())),
        processes,
        links,
        starting: BTreeMap::new(),
        fetched,
        probes: JoinSet::new(),
        known: Known::default(),
        statuses: Statuses::default(),
        is_probed: false,
    };
    driver.handle(Event::HasVms(false));
    for (&incarnation, _) in found.iter().filter(|(_, guest)| **guest == Guest::Ended(End::Failed)) {
        driver.set_error(incarnation, driver.processes.error(incarnation));
    }
    driver.handle(Event::Found(found));
    driver.follow(known.borrow_and_update().clone());
    let mut looks = tokio::time::interval(CAPACITY_INTERVAL);
    // There are none while the cluster has no VMs.
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        if let Some(findings) = reconciler.take_if(|_| driver.known.has_vms || driver.core.needs_lease()) {
            host::reconcile(layout, findings).context("cannot watch the network of this machine")?;
        }
        let wake_at = driver.core.next_wakeup();
        stops.set_free(driver.core.may_stop(cairn_net::clock::now().steady));
        tokio::select! {
            () = cairn_net::clock::sleep_until(wake_at) => driver.handle(Agent::tick()),
            Some((by, answer)) = answers.recv() => {
                driver.links.answered(by);
                driver.handle(Event::Answer(answer));
                driver.forget();
            }
            Some(event) = events.recv() => driver.handle(event),
            Some(event) = driver.probes.join_next() => driver.handle(event?),
            Ok(()) = findings.changed() => {
                let findings = findings.borrow_and_update().clone();
                driver.follow_host(layout, findings);
            }
            Some((incarnation, hardware)) = hardware.recv() => driver.start(incarnation, hardware),
            Ok(()) = known.changed() => driver.follow(known.borrow_and_update().clone()),
            Some(Act { vm, action, done }) = acts.recv() => {
                let acts = driver.processes.act(&vm, action);
                tokio::spawn(async move { done.send(acts.await) });
            }
            () = stops.asked() => {
                tracing::info!("this machine shuts down: its VMs leave");
                driver.handle(Event::ShutDown);
            }
            _ = looks.tick(), if driver.core.needs_lease() => {
                driver.handle(Event::Capacity(capacity::read(layout, &findings.borrow())));
            }
        }
    }
}

impl Driver {
    fn handle(&mut self, mut event: Event) {
        match &mut event {
            Event::Status { incarnation, status } => {
                self.statuses.report(*incarnation, status.clone());
                *status = self.statuses.of(*incarnation);
            }
            Event::Guest { incarnation, guest: Guest::Ended(_) } => self.statuses.end(*incarnation),
            _ => {}
        }
        self.dispatch(event);
    }

    fn set_error(&mut self, incarnation: Incarnation, error: Option<Note>) {
        let halt = self.statuses.of(incarnation).halt;
        self.handle(Event::Status { incarnation, status: Status { error, halt, ..Status::default() } });
    }

    fn follow_host(&mut self, layout: &Layout, findings: Findings) {
        self.dispatch(Event::Capacity(capacity::read(layout, &findings)));
        for incarnation in self.statuses.set_faults(findings.faults) {
            self.dispatch(Event::Status { incarnation, status: self.statuses.of(incarnation) });
        }
        if !self.is_probed && findings.host.is_some() {
            self.is_probed = true;
            self.follow(self.known.clone());
        }
    }

    fn dispatch(&mut self, event: Event) {
        let mut effects = Vec::new();
        self.core.handle(cairn_net::clock::now(), event, &mut effects);
        effects.into_iter().for_each(|effect| self.carry_out(effect));
    }

    fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::Renew(renewal) => self.links.renew(renewal),
            Effect::Probe(addr) => {
                self.probes.spawn(async move { Event::Probed(addr, cairn_net::probe_path(addr).await) });
            }
            Effect::Spawn { vm, incarnation } => {
                tracing::info!(%vm, %incarnation, "starts a VM");
                let (hardware, fetched) = (self.links.hardware(vm.clone()), self.fetched.clone());
                self.starting.insert(incarnation, (vm, None));
                tokio::spawn(async move { fetched.send((incarnation, hardware.await)) });
            }
            Effect::Tell { incarnation, order, until } => match self.starting.get_mut(&incarnation) {
                Some(_) if order == Order::Kill => self.give_up(incarnation, End::Killed),
                Some((_, newest)) => *newest = Some((order, until)),
                None => self.processes.tell(incarnation, order, until),
            },
            Effect::Kill { incarnation } if self.starting.contains_key(&incarnation) => {
                self.give_up(incarnation, End::Failed);
            }
            Effect::Kill { incarnation } => {
                tracing::warn!(%incarnation, "kills the process of a VM that hangs");
                self.set_error(incarnation, Some(Note::new("the VM's process hung, and was killed")));
                self.statuses.end(incarnation);
                if let Err(error) = self.processes.kill(incarnation) {
                    tracing::error!(%incarnation, %error, "cannot kill the process of a VM");
                }
            }
        }
    }

    /// Starts the process of a VM, unless it is not to run any more.
    fn start(&mut self, incarnation: Incarnation, hardware: anyhow::Result<Hardware>) {
        let Some((vm, newest)) = self.starting.get(&incarnation).cloned() else { return };
        let spawned = hardware.and_then(|hardware| Ok(self.processes.spawn(&vm, incarnation, &hardware)?));
        if let Err(error) = spawned {
            tracing::error!(%vm, "cannot start a VM: {error:#}");
            self.set_error(incarnation, Some(format!("cannot start its process: {error:#}").into()));
            return self.give_up(incarnation, End::Failed);
        }
        self.starting.remove(&incarnation);
        if let Some((order, until)) = newest {
            self.processes.tell(incarnation, order, until);
        }
    }

    /// Reports a VM that has no process yet as ended.
    fn give_up(&mut self, incarnation: Incarnation, how: End) {
        self.starting.remove(&incarnation);
        self.handle(Event::Guest { incarnation, guest: Guest::Ended(how) });
    }

    /// Removes what is left of processes for which the monitors do not ask any more.
    fn forget(&mut self) {
        let core = &self.core;
        self.statuses.retain(|incarnation| core.knows(incarnation));
        if let Err(error) = self.processes.forget_unless(|incarnation| core.knows(incarnation)) {
            tracing::warn!(%error, "cannot remove the files of ended VMs");
        }
    }

    fn follow(&mut self, known: Known) {
        self.known = known;
        // A cluster without VMs needs none of these connections.
        let is_needed = self.known.has_vms || self.core.needs_lease();
        let none = BTreeSet::new();
        self.links.set(if is_needed { &self.known.monitors } else { &none });
        self.handle(Event::HasVms(self.known.has_vms && self.is_probed));
    }
}
