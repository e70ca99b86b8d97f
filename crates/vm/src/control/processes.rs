//! The node agent's end: starts, finds, tells and kills the processes of the VMs of a machine.

use super::{Action, Message, Request, SOCKET, encode_order, known, lines, send};
use crate::program::describe_end;
use crate::run_dir::{RunDir, Start, boot_id};
use cairn_conf::Layout;
use cairn_core::Steady;
use cairn_ha::agent::Event;
use cairn_ha::{End, Guest, Halt, Incarnation, Note, Order, Status, VmName};
use cairn_mon_api::Hardware;
use rustix::process::{Pid, Signal, kill_process_group, setsid};
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tokio::net::UnixStream;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

/// Pause before the next attempt to reach a process that has just been started.
const CONNECT_INTERVAL: Duration = Duration::from_millis(20);
/// Longest time for an action of a user.
const ACTION_TIMEOUT: Duration = Duration::from_secs(10);

/// The processes of the VMs on this machine.
///
/// Its methods are the effects of `cairn_ha::agent`. What happens comes out of the channel of
/// [`Processes::open`], ready for that core. Must be used within a tokio runtime.
#[derive(Debug)]
pub struct Processes {
    layout: Layout,
    dir: PathBuf,
    boot: String,
    program: PathBuf,
    running: BTreeMap<Incarnation, Running>,
    events: mpsc::UnboundedSender<Event>,
}

#[derive(Debug)]
struct Running {
    /// `None` if its files do not tell. It still gets its orders and its lease.
    vm: Option<VmName>,
    /// The newest order. Older ones that the process has not read do not matter any more.
    orders: watch::Sender<Option<(Order, Steady)>>,
}

/// What [`Processes::open`] returns: the processes, the state of those that were found, and a channel for
/// what happens to them.
pub type Opened = (Processes, BTreeMap<Incarnation, Guest>, mpsc::UnboundedReceiver<Event>);

impl Processes {
    /// Finds all processes that an earlier agent has started, also those that have ended since.
    pub fn open(layout: &Layout) -> io::Result<Opened> {
        let (events, received) = mpsc::unbounded_channel();
        let mut processes = Processes {
            layout: layout.clone(),
            dir: std::path::absolute(RunDir::parent(layout))?,
            boot: boot_id()?,
            program: std::env::current_exe()?,
            running: BTreeMap::new(),
            events,
        };
        std::fs::create_dir_all(&processes.dir)?;
        let mut found = BTreeMap::new();
        for entry in std::fs::read_dir(&processes.dir)? {
            let name = entry?.file_name();
            let Some(number) = name.to_str().and_then(|name| name.parse().ok()) else { continue };
            let (incarnation, run) = (Incarnation(number), processes.run_dir(Incarnation(number)));
            let is_alive = run.is_alive()?;
            let name = run.name();
            // A live VM is kept whatever its files say: another release may have written them.
            if is_alive || name.as_ref().is_ok_and(|name| name.boot == processes.boot) {
                found.insert(incarnation, run.guest(is_alive));
                if is_alive {
                    processes.attend(name.ok().map(|name| name.vm), incarnation, None)?;
                }
            } else {
                // The machine was restarted, or an agent ended before it started the process.
                run.remove()?;
            }
        }
        Ok((processes, found, received))
    }

    /// Starts another program instead of this one.
    #[cfg(test)]
    pub(super) fn with_program(self, program: PathBuf) -> Self {
        Processes { program, ..self }
    }

    fn run_dir(&self, incarnation: Incarnation) -> RunDir {
        RunDir::new(&self.dir, incarnation)
    }

    /// Starts the process of a VM. It waits for orders. An error means that there is none; report the
    /// incarnation as failed.
    pub fn spawn(&mut self, vm: &VmName, incarnation: Incarnation, hardware: &Hardware) -> io::Result<()> {
        let run = self.run_dir(incarnation);
        let start = Start {
            vm: vm.clone(),
            incarnation,
            hardware: hardware.clone(),
            boot: self.boot.clone(),
            hides_arch_capabilities: false,
        };
        let alive = run.create(&start)?;
        let log_file = self.layout.log_dir().join(format!("vm.{vm}.log"));
        let log = File::options().append(true).create(true).open(log_file)?;
        let mut command = Command::new(&self.program);
        command.args(["vm", "run"]).arg(run.path()).arg("--conf");
        command.arg(std::path::absolute(self.layout.client_conf())?);
        command.stdin(Stdio::from(alive)).stdout(log.try_clone()?).stderr(log);
        // QEMU belongs to the same group, so that both can be killed at once. The group has a session of its own: in
        // the agent's, the kernel would end a frozen guest with SIGHUP when the agent ends.
        // SAFETY: the function only makes a system call. It allocates nothing and takes no locks.
        unsafe { command.pre_exec(|| Ok(setsid().map(drop)?)) };
        let child = command.spawn()?;
        std::fs::write(run.file("pid"), child.id().to_string())?;
        self.attend(Some(vm.clone()), incarnation, Some(child))
    }

    /// Watches a process, and connects to it.
    fn attend(
        &mut self,
        vm: Option<VmName>,
        incarnation: Incarnation,
        child: Option<Child>,
    ) -> io::Result<()> {
        let (orders, told) = watch::channel(None);
        self.running.insert(incarnation, Running { vm, orders });
        let (run, events) = (self.run_dir(incarnation), self.events.clone());
        let socket = run.file(SOCKET);
        let (halts, halt) = watch::channel(None);
        tokio::spawn(keep_telling(socket, incarnation, told, events.clone(), halts));
        // One thread for each VM: the kernel has no other way to wait for a lock.
        let wait = move || {
            // Only its parent learns how a process has ended.
            let end = child
                .map_or("ended without recording a cause".to_owned(), |mut child| describe_end(child.wait()));
            if let Err(error) = run.wait_for_end() {
                tracing::error!(%incarnation, %error, "cannot watch the process of a VM");
                return;
            }
            let guest = run.guest(false);
            if guest == Guest::Ended(End::Failed) {
                let error = run.error().or_else(|| Some(format!("the VM's process {end}").into()));
                // Without its halt, the guest would seem to run again until its end is recorded.
                let status = Status { error, halt: *halt.borrow(), ..Status::default() };
                let _ = events.send(Event::Status { incarnation, status });
            }
            let _ = events.send(Event::Guest { incarnation, guest });
        };
        std::thread::Builder::new().name(format!("vm-{incarnation}")).spawn(wait).map(drop)
    }

    /// Why a VM has failed, if its process could say so.
    pub fn error(&self, incarnation: Incarnation) -> Option<Note> {
        self.run_dir(incarnation).error()
    }

    /// Passes an order on. The event `Handled` follows.
    pub fn tell(&self, incarnation: Incarnation, order: Order, until: Steady) {
        if let Some(running) = self.running.get(&incarnation) {
            running.orders.send_replace(Some((order, until)));
        }
    }

    /// Kills the process of a VM and its QEMU.
    pub fn kill(&self, incarnation: Incarnation) -> io::Result<()> {
        let run = self.run_dir(incarnation);
        let pid = std::fs::read_to_string(run.file("pid"))?.trim().parse().ok().and_then(Pid::from_raw);
        // As long as one of them exists, the system gives the number of their group to nobody else.
        match pid.filter(|_| run.is_alive().unwrap_or(true)) {
            Some(group) => Ok(kill_process_group(group, Signal::KILL)?),
            None => Ok(()),
        }
    }

    /// Forgets the ended processes for which the monitors do not ask any more.
    pub fn forget_unless(&mut self, is_asked_for: impl Fn(Incarnation) -> bool) -> io::Result<()> {
        let entries: Vec<_> = std::fs::read_dir(&self.dir)?.collect::<Result<_, _>>()?;
        for entry in entries {
            let name = entry.file_name();
            let Some(incarnation) = name.to_str().and_then(|name| name.parse().ok()).map(Incarnation) else {
                continue;
            };
            let run = self.run_dir(incarnation);
            if !is_asked_for(incarnation) && !run.is_alive()? {
                self.running.remove(&incarnation);
                run.remove()?;
            }
        }
        Ok(())
    }

    /// Does something to a VM that runs on this machine.
    pub fn act(&self, vm: &VmName, action: Action) -> impl Future<Output = io::Result<()>> + use<> {
        let running = self.running.iter().rev().find(|(_, running)| running.vm.as_ref() == Some(vm));
        let socket = running.map(|(&incarnation, _)| self.run_dir(incarnation).file(SOCKET));
        async move {
            let socket = socket.ok_or_else(|| io::Error::other("the VM does not run on this machine"))?;
            match timeout(ACTION_TIMEOUT, act(socket, action)).await {
                Ok(done) => done,
                Err(_) => Err(io::Error::other("the VM's process does not answer; its disks may wait")),
            }
        }
    }
}

async fn act(socket: PathBuf, action: Action) -> io::Result<()> {
    let (read, mut write) = UnixStream::connect(socket).await?.into_split();
    let mut lines = lines(read);
    send(&mut write, &Request::Act(action)).await?;
    while let Some(message) = lines.next().await? {
        match known(message) {
            Some(Message::Guest(_) | Message::Status(_)) | None => {}
            Some(Message::Done) => return Ok(()),
            Some(Message::Failed(why)) => return Err(io::Error::other(why)),
        }
    }
    Err(io::Error::other("the VM's process has ended"))
}

/// Passes orders on until the process is forgotten. Connects again after an error.
async fn keep_telling(
    socket: PathBuf,
    incarnation: Incarnation,
    mut orders: watch::Receiver<Option<(Order, Steady)>>,
    events: mpsc::UnboundedSender<Event>,
    halts: watch::Sender<Option<Halt>>,
) {
    while orders.has_changed().is_ok() {
        if let Ok(stream) = UnixStream::connect(&socket).await {
            // A new connection begins with the newest order.
            orders.mark_changed();
            if let Err(error) = tell(stream, incarnation, &mut orders, &events, &halts).await {
                tracing::info!(%incarnation, %error, "lost the connection to the process of a VM");
            }
        }
        sleep(CONNECT_INTERVAL).await;
    }
}

async fn tell(
    stream: UnixStream,
    incarnation: Incarnation,
    orders: &mut watch::Receiver<Option<(Order, Steady)>>,
    events: &mpsc::UnboundedSender<Event>,
    halts: &watch::Sender<Option<Halt>>,
) -> io::Result<()> {
    let (read, mut write) = stream.into_split();
    let mut lines = lines(read);
    loop {
        tokio::select! {
            changed = orders.changed() => {
                if changed.is_err() {
                    return Ok(());
                }
                let newest = *orders.borrow_and_update();
                if let Some((order, until)) = newest {
                    send(&mut write, &encode_order(order, until)).await?;
                }
            }
            line = lines.next() => {
                let Some(line) = line? else { return Ok(()) };
                let event = match known(line) {
                    Some(Message::Guest(guest)) => Event::Guest { incarnation, guest },
                    Some(Message::Status(status)) => { halts.send_replace(status.halt); Event::Status { incarnation, status } }
                    Some(Message::Done | Message::Failed(_)) => Event::Handled { incarnation },
                    None => continue,
                };
                // The agent has ended if nobody receives it.
                let _ = events.send(event);
            }
        }
    }
}
