//! The process of one VM: the driver of `cairn_ha::guard`.
//!
//! Everything runs on the main thread. QEMU is killed when the thread that started it ends, and that one
//! stays. The same thread serves the disks, so that a guest whose guard hangs does not go on either.

mod attend;
mod changes;
mod firewall;
mod inside;
mod moves;
mod probe;
mod status;

use crate::control::{Action, Host, Request};
use crate::disks::{Disks, Sizes};
use crate::error::StartError;
use crate::firewall::Firewall;
use crate::host::cpu_choice::{self, CpuChoice};
use crate::migration::{LinkEvent, Receiver, Sent};
use crate::nat::Nat;
use crate::qemu::command::Accelerator;
use crate::qemu::network::{Port, PortSwitch, ports};
use crate::qemu::qmp::Qmp;
use crate::qemu::sandbox;
use crate::register::register;
use crate::run_dir::{RunDir, Start};
use attend::{attend, execute};
use cairn_client::{Client, ClientOptions};
use cairn_conf::Held;
use cairn_core::Core;
use cairn_ha::guard::{Effect, Event, Guard};
use cairn_ha::{End, Guest, Halt, Note};
use cairn_mon_api::Hardware;
use cairn_mon_api::hardware::DiskTransport;
use cairn_types::HostName;
use changes::Changes;
use moves::{Arrival, Departure};
use rustix::process::Signal;
use serde_json::Value;
use status::Observed;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

/// Time for the first attempt to reach the cluster. Each further one has twice as much.
const CONNECT_PATIENCE: Duration = Duration::from_millis(700);
const CONNECT_PATIENCE_MAX: Duration = Duration::from_secs(30);
/// Interval at which the sizes of the disks are compared with those that the guest knows.
const GROWTH_INTERVAL: Duration = Duration::from_secs(1);

enum Input {
    /// The monitors have accepted the session of this client, or rejected it.
    Registered(Option<Client>),
    /// The flags of the processors are chosen.
    Cpu(CpuChoice),
    /// The disks are served, or why they are not.
    Opened(Result<Disks, StartError>),
    /// The guest runs.
    Started(Arc<Qmp>),
    /// The cluster does not serve this session any more.
    Rejected(String),
    /// QEMU is gone.
    Ended(End),
    /// This process waits for a guest from another machine.
    Receiving(Client, Receiver),
    /// QEMU waits for the guest.
    Ready(Arc<Qmp>),
    /// The other machine waits for the guest.
    Sending(Sent),
    /// News of the process on the other machine.
    Link(LinkEvent),
    /// QEMU's state of a move.
    Migration(String),
    /// The guest's processors were stopped.
    Stopped,
    /// They run again.
    Resumed,
    /// QEMU's answer to `query-status`.
    State(Value),
    /// The guest waits after an error of a disk, or not any more.
    Disk(Option<Halt>),
    /// The guest's kernel has panicked, or was reset.
    Panicked(bool),
    /// The fence is back, or why it is missing.
    Fence(Result<(), String>),
    /// The firewall is up to date, or why it is not.
    Firewall(Result<(), String>),
    /// Why the probe of its service fails, if it does.
    Service(Option<Note>),
    /// Why the guest, or its migration, is about to end.
    Error(String),
    /// Why the guest cannot be sent.
    NotSent(String),
    /// A device was added, removed or changed.
    Hardware(Box<Hardware>),
    /// The guest has stopped feeding its watchdog.
    Watchdog,
    /// The guest has crashed in this way, and is to be ended.
    Crashed(&'static str),
    /// Something for the guard.
    Guard(Event),
}

/// Runs a VM until it has ended. Returns what became of it. Must be called on the main thread, in a runtime
/// that has only this thread.
pub async fn run(run: RunDir, options: ClientOptions) -> io::Result<End> {
    // The agent protects storage daemons when memory runs out. VMs are less important: they start again.
    if let Err(error) = std::fs::write("/proc/self/oom_score_adj", "0") {
        tracing::info!(%error, "the kernel may end storage daemons first when memory runs out");
    }
    let mut start = run.start()?;
    start.hardware = start.hardware.settled();
    if !Accelerator::select().suits_vhost(&start.hardware) {
        // A guest that migrates takes this choice along.
        start.hardware.disk_transport = DiskTransport::Nbd;
    }
    let node = options.identity.name().id().parse().map_err(io::Error::other)?;
    let mut host = Host::listen(&run)?;
    let (inputs, mut received) = mpsc::unbounded_channel();
    let ports = ports(&start);
    let mut driver = Driver {
        gate: PortSwitch::new(ports.iter().map(|port| port.name.clone()).collect()),
        guard: Guard::default(),
        run,
        start,
        options,
        node,
        ports,
        inputs,
        client: None,
        firewall: None,
        nat: Arc::default(),
        opening: None,
        disks: None,
        growing: None,
        changes: Changes::default(),
        qemu: None,
        qmp: None,
        arrival: Arrival::default(),
        departure: None,
        is_handed_over: false,
        is_paused: false,
        observed: Observed::default(),
        inside: inside::Inside::default(),
        ended: None,
    };
    let mut growth = interval(GROWTH_INTERVAL);
    growth.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let mut answer = None;
        let event = tokio::select! {
            asked = host.next() => match asked.request {
                Request::Order { order, until } => {
                    answer = Some(asked.answer);
                    Some(Event::Order { order, until })
                }
                Request::Act(action) => {
                    driver.act(action, asked.answer);
                    None
                }
            },
            Some(input) = received.recv() => driver.take(input),
            _ = growth.tick() => {
                driver.show_growth();
                driver.watch_guest();
                driver.follow_changes();
                None
            }
            () = cairn_net::clock::sleep_until(driver.guard.next_wakeup()) => Some(Guard::tick()),
        };
        host.report_status(driver.status());
        if let Some(event) = event {
            driver.handle(event, &host);
        }
        if let Some(answer) = answer {
            // The agent may have ended.
            let _ = answer.send(Ok(()));
        }
        if let Some(how) = driver.ended {
            if let Some(disks) = driver.disks.take() {
                disks.close().await;
            }
            tracing::info!(?how, "the VM has ended");
            if let Some(Err(error)) = driver.observed.error.as_ref().map(|why| driver.run.set_error(why)) {
                tracing::error!(%error, "cannot record why the VM has ended");
            }
            driver.run.set_guest(Guest::Ended(how))?;
            return Ok(how);
        }
    }
}

struct Driver {
    run: RunDir,
    start: Start,
    options: ClientOptions,
    /// This machine.
    node: HostName,
    ports: Vec<Port>,
    guard: Guard,
    gate: PortSwitch,
    inputs: mpsc::UnboundedSender<Input>,
    client: Option<Client>,
    firewall: Option<Arc<Firewall>>,
    nat: Arc<Nat>,
    /// The task that opens the disks, or acquires their locks.
    opening: Option<AbortHandle>,
    disks: Option<Disks>,
    /// The task that tells the guest of a larger disk.
    growing: Option<JoinHandle<()>>,
    changes: Changes,
    /// QEMU's process.
    qemu: Option<Arc<Held>>,
    /// Connection to QEMU when the guest runs.
    qmp: Option<Arc<Qmp>>,
    arrival: Arrival,
    departure: Option<Departure>,
    /// The guest was stopped and its disks were given up, so that it can go on elsewhere.
    is_handed_over: bool,
    /// The owner of the guest has stopped its processors.
    is_paused: bool,
    observed: Observed,
    inside: inside::Inside,
    ended: Option<End>,
}

impl Driver {
    /// Keeps what a task has done, and returns what the guard has to know.
    fn take(&mut self, input: Input) -> Option<Event> {
        match input {
            Input::Registered(client) => {
                let is_accepted = client.is_some();
                self.client = client;
                Some(Event::Registered { is_accepted })
            }
            Input::Cpu(CpuChoice { extras, hides_arch_capabilities }) => {
                self.start.hides_arch_capabilities = hides_arch_capabilities;
                self.set_hardware(Hardware { cpu_extras: extras, ..self.start.hardware.clone() });
                None
            }
            Input::Opened(Ok(disks)) => {
                self.disks = Some(disks);
                // A guest that was killed meanwhile has no such task any more.
                self.opening.take()?;
                match self.spawn() {
                    Ok(()) => None,
                    Err(error) => Some(self.cannot_receive(&error)),
                }
            }
            Input::Opened(Err(error)) => self.opening.take().map(|_| self.cannot_receive(&error)),
            Input::Started(qmp) => {
                tracing::info!("the guest runs");
                self.qmp = Some(qmp);
                self.watch_ports();
                self.allow_changes();
                self.follow_firewall();
                Some(Event::Started)
            }
            Input::Rejected(why) => {
                if self.is_handed_over {
                    tracing::info!("the guest has moved")
                } else {
                    tracing::error!("the guest lost its disks and is killed: {why}")
                }
                self.gate.silence();
                self.fail(&format!("the guest lost its disks: {why}"));
                None
            }
            Input::Ended(how) => {
                self.changes = Changes::default();
                Some(Event::Ended(how))
            }
            Input::Hardware(hardware) => {
                self.set_hardware(*hardware);
                None
            }
            Input::Receiving(client, receiver) => {
                self.client = Some(client);
                self.receiving(receiver);
                None
            }
            Input::Ready(qmp) => {
                self.watch_ports();
                self.ready(qmp);
                None
            }
            Input::Sending(sent) => {
                self.sending(sent);
                None
            }
            Input::Link(news) => self.follow_link(news),
            Input::Migration(status) => self.follow_migration(&status),
            Input::Stopped => {
                self.stopped();
                self.query_state();
                None
            }
            Input::Resumed => {
                self.changes.is_asked = true;
                self.query_state();
                None
            }
            Input::State(state) => {
                self.follow_state(&state);
                None
            }
            Input::Disk(halt) => {
                self.observed.disk = halt;
                None
            }
            Input::Panicked(has_panicked) => {
                self.observed.has_panicked = has_panicked;
                None
            }
            Input::Fence(fenced) => {
                let why = fenced.err().map(|why| format!("its network fence is missing: {why}"));
                self.observed.unfenced = why.inspect(|why| tracing::error!("{why}")).map(Note::from);
                Some(Event::Fence { is_intact: self.observed.unfenced.is_none() })
            }
            Input::Service(fault) => {
                self.observed.service = fault;
                None
            }
            Input::Firewall(updated) => {
                self.observed.stale_firewall = updated.err().map(Note::from);
                None
            }
            Input::Error(why) => {
                self.report_failure(&why);
                None
            }
            Input::Watchdog => {
                self.watchdog_expired();
                None
            }
            Input::Crashed(why) => {
                self.fail(why);
                None
            }
            Input::NotSent(why) => self.not_sent(&why),
            Input::Guard(event) => Some(event),
        }
    }

    fn handle(&mut self, event: Event, host: &Host) {
        let mut effects = Vec::new();
        self.guard.handle(cairn_net::clock::now(), event, &mut effects);
        for effect in effects {
            if !matches!(effect, Effect::Admit { .. }) {
                tracing::info!(?effect);
            }
            match effect {
                Effect::Register => self.register(),
                Effect::Start if self.arrival.is_expected => self.take_over(),
                Effect::Start => self.open_disks(None),
                Effect::Receive => self.receive(),
                Effect::Send => self.send(),
                Effect::Cancel => self.cancel(),
                Effect::HandOver => self.hand_over(),
                Effect::Return => self.ask_back(),
                Effect::Admit { until } => self.gate.admit(until),
                Effect::Silence => self.gate.silence(),
                Effect::Freeze => self.signal(Signal::STOP),
                Effect::Thaw => {
                    self.signal(Signal::CONT);
                    self.inside.held_up_at = Some(tokio::time::Instant::now());
                    self.go_on();
                }
                Effect::Announce => {
                    if let Some(qmp) = &self.qmp {
                        self.gate.announce(qmp.clone());
                    }
                }
                Effect::ShutDown => self.press_power_button(),
                Effect::Kill => self.kill(),
                Effect::Report(Guest::Ended(how)) => self.ended = Some(how),
                Effect::Report(guest) => {
                    if let Err(error) = self.run.set_guest(guest) {
                        tracing::error!(%error, "cannot record the state of the guest");
                    }
                    host.report(guest);
                }
            }
        }
    }

    fn register(&self) {
        let (options, start, inputs) = (self.options.clone(), self.start.clone(), self.inputs.clone());
        let (node, known) = (self.node.clone(), self.client.clone());
        tokio::spawn(async move {
            let client = match known {
                Some(client) => client,
                None => connect_client(&options).await,
            };
            let client = match register(&client, node, &start).await {
                Ok(()) => Some(client),
                Err(error) => {
                    tracing::error!("the monitors do not let this process use the disks: {error}");
                    None
                }
            };
            let _ = inputs.send(Input::Registered(client));
        });
    }

    fn open_disks(&mut self, arriving: Option<Sizes>) {
        let Some(client) = self.client.clone() else { return };
        let firewall = || Firewall::new(client.mon().clone(), self.start.vm.clone(), self.start.incarnation);
        self.firewall.get_or_insert_with(|| Arc::new(firewall()));
        self.nat.set_cards(&self.start.hardware.nets);
        let (nat, mon) = (self.nat.clone(), client.mon().clone());
        tokio::spawn(async move { nat.follow_machines(&mon).await });
        let (watched, rejected) = (client.clone(), self.inputs.clone());
        tokio::spawn(async move {
            let why = watched.rejected().await.to_string();
            let _ = rejected.send(Input::Rejected(why));
        });
        let (run, start, inputs) = (self.run.clone(), self.start.clone(), self.inputs.clone());
        let (is_cold, source, chosen) =
            (arriving.is_none(), self.arrival.processor.take(), self.inputs.clone());
        let open = async move {
            if let Some(source) = source {
                moves::check_processor(&source, &start.hardware).await?;
            }
            if is_cold {
                let _ = chosen.send(Input::Cpu(cpu_choice::choose(client.mon(), &start.hardware).await));
            }
            let disks = Disks::open(&client, &start.hardware, &run, arriving).await?;
            crate::guest::prepare(&client, &start, &run).await?;
            Ok(disks)
        };
        let open = tokio::spawn(async move { drop(inputs.send(Input::Opened(open.await))) });
        self.opening = Some(open.abort_handle());
    }

    /// During a migration, this is left to the machine on which the guest runs afterwards.
    fn show_growth(&mut self) {
        let is_idle = self.departure.is_none() && self.growing.as_ref().is_none_or(JoinHandle::is_finished);
        if is_idle && let (Some(disks), Some(qmp)) = (&self.disks, &self.qmp) {
            self.growing = disks.show_growth(qmp.clone());
        }
    }

    /// Starts QEMU, which waits for `cont`.
    fn spawn(&mut self) -> Result<(), StartError> {
        let accelerator = Accelerator::select();
        tracing::info!(?accelerator, "starting QEMU");
        self.observed.is_emulated = accelerator.is_fallback();
        let is_incoming = self.arrival.is_expected;
        let (child, identity) =
            sandbox::spawn(&self.run, &self.start, accelerator, is_incoming, self.nat.clone())?;
        let attended = self.qemu.insert(Arc::new(Held::of_child(&child).map_err(sandbox::failed)?)).clone();
        let (run, ports, inputs) = (self.run.clone(), self.ports.clone(), self.inputs.clone());
        let firewall = self.firewall.clone().expect("it is created with the disks");
        let hardware = self.start.hardware.clone();
        tokio::spawn(async move {
            let how =
                attend(child, &attended, &run, (&ports, &hardware), &firewall, &inputs, is_incoming).await;
            drop(identity);
            let _ = inputs.send(Input::Ended(how));
        });
        Ok(())
    }

    fn kill(&mut self) {
        if self.qemu.is_some() {
            return self.signal(Signal::KILL);
        }
        // It has not been started yet.
        if let Some(opening) = self.opening.take() {
            opening.abort();
        }
        let _ = self.inputs.send(Input::Ended(End::Killed));
    }

    fn signal(&self, signal: Signal) {
        if let Some(Err(error)) = self.qemu.as_ref().map(|qemu| qemu.signal(signal)) {
            tracing::error!(%error, ?signal, "cannot signal QEMU");
        }
    }

    /// Does something that a user wants.
    fn act(&mut self, action: Action, answer: oneshot::Sender<Result<(), String>>) {
        let command = match action {
            Action::Reconfigure => {
                self.changes.is_asked = true;
                self.follow_changes();
                return drop(answer.send(Ok(())));
            }
            Action::UpdateFirewall => return self.update_firewall(answer),
            Action::Reset => "system_reset",
            // The move stops the guest, and lets it go on.
            _ if self.departure.is_some() => {
                return drop(
                    answer.send(Err("it is moving to another machine; retry afterwards".to_owned())),
                );
            }
            Action::Pause => "stop",
            Action::Resume => "cont",
        };
        let qmp = self.qmp.clone();
        tokio::spawn(async move {
            let done = match qmp {
                Some(qmp) => execute(&qmp, command).await.map(drop),
                None => Err("the guest does not run yet".to_owned()),
            };
            // Whoever asked may have gone.
            let _ = answer.send(done);
        });
    }

    /// A paused guest would not notice the button.
    fn press_power_button(&self) {
        let Some(qmp) = self.qmp.clone() else { return };
        let resume = self.is_paused.then_some("cont");
        tokio::spawn(async move {
            for command in resume.into_iter().chain(["system_powerdown"]) {
                if let Err(error) = execute(&qmp, command).await {
                    tracing::warn!("{error}");
                }
            }
        });
    }
}

/// Connects to the cluster, however long it takes.
///
/// A client begins with any of the monitors. One of them may have died with the machine from which the VM comes,
/// so the next attempt does not wait for the end of the first.
async fn connect_client(options: &ClientOptions) -> Client {
    let mut patience = CONNECT_PATIENCE;
    loop {
        match timeout(patience, Client::connect(options)).await {
            Ok(Ok(client)) => return client,
            Ok(Err(error)) => {
                tracing::warn!("cannot connect to the cluster: {error}; retrying");
                sleep(patience).await;
            }
            Err(_) => tracing::info!(?patience, "no monitor has answered; trying again"),
        }
        patience = (2 * patience).min(CONNECT_PATIENCE_MAX);
    }
}

fn cannot_start(error: &StartError) -> Event {
    tracing::error!("cannot start the VM: {error}");
    Event::Ended(End::Failed)
}
