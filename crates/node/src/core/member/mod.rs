//! This machine as a member of a cluster of several: it enters itself in the list of machines, does its tasks, and
//! has a monitor if the cluster needs one.
//!
//! It is a core (`docs/internals/cores.md`): the driver has the session with the monitors and does the work.
//!
//! | decision | module |
//! |---|---|
//! | which tasks to claim, to begin and to give up | `tasks` |
//! | which machines get a monitor | `monitors` |
//! | what else this machine does for the cluster, and when to try again | here |

mod monitors;
mod tasks;
#[cfg(test)]
mod tests;

pub use tasks::Claimed;

use cairn_core::{Core, Now, Steady};
use cairn_mon_api::{Output, REPORT_INTERVAL, Sites, Task, TaskId, Work};
use cairn_types::{MgrMap, MonMap, MonStep, OsdMap, PoolId};
use monitors::next_monitors;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;
use tasks::Tasks;

/// Pause after a duty, until the maps show its effect or another machine has finished the same.
pub const PAUSE: Duration = Duration::from_secs(3);
/// Machines with an OSD from which on there is a first pool, with three copies.
const HOSTS_FOR_POOL: usize = 3;

/// Machines with an OSD that is up; `None` if there was ever a pool.
fn hosts_without_pool(map: &OsdMap) -> Option<usize> {
    let up = map.osds.values().filter(|osd| osd.up).filter_map(|osd| osd.public);
    (map.pool_max == PoolId(0)).then(|| up.map(|addr| addr.socket.ip()).collect::<BTreeSet<_>>().len())
}

/// Whether the machines are about to create the first pool.
pub fn is_first_pool_due(map: &OsdMap) -> bool {
    hosts_without_pool(map) >= Some(HOSTS_FOR_POOL)
}

/// Something that this machine does for the cluster without being asked.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Duty {
    /// Enter this machine in the list of machines.
    Register,
    /// Remove this machine's monitor, which an agent that has ended added without starting it.
    RemoveMonitor,
    /// Add this machine's monitor.
    AddMonitor,
    /// Create the first pool.
    CreatePool {
        /// Machines with an OSD that is up.
        hosts: usize,
    },
    /// Remove this machine's monitor, because a better placed one has joined.
    RetireMonitor,
}

/// An input of this core.
#[derive(Clone, Debug)]
pub enum Event {
    /// A wake-up.
    Tick,
    /// A new monitor map.
    MonMap(MonMap),
    MgrMap(MgrMap),
    /// A new OSD map. Needed while [`Member::needs_osd_maps`].
    OsdMap(OsdMap),
    /// Racks and witnesses. Needed with each report while [`Member::needs_sites`].
    Sites(Sites),
    /// All open tasks of this machine.
    Tasks(Vec<(TaskId, Task)>),
    /// The monitors' answer to [`Effect::Claim`].
    Claimed(TaskId, Claimed),
    /// A task that was begun has ended, also after [`Effect::Cancel`].
    Ended(TaskId, Result<Output, String>),
    /// The monitors have answered [`Effect::End`].
    EndReported(TaskId),
    /// The report was sent.
    Reported,
    DutyEnded {
        /// The duty that was begun.
        duty: Duty,
        /// Whether it was done.
        is_done: bool,
    },
}

/// An action for the driver.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Write these addresses of the monitors to the configuration files.
    SetMonitors(BTreeSet<SocketAddr>),
    /// Tell the monitors how this machine is: its load, its disks. Answer with [`Event::Reported`].
    SendReport,
    /// Begin a duty. Answer with [`Event::DutyEnded`].
    Begin(Duty),
    /// Claim a task. Answer with [`Event::Claimed`].
    Claim {
        /// The task to claim.
        task: TaskId,
        /// The incarnation of this agent that had claimed it and has ended.
        after: Option<u64>,
    },
    /// Do the work of a task. Answer with [`Event::Ended`].
    Work(TaskId, Work),
    /// Give up the work of a task. Answer with [`Event::Ended`].
    Cancel(TaskId),
    /// Tell the monitors how a task has ended. Answer with [`Event::EndReported`].
    End(TaskId, Result<Output, String>),
}

/// This machine as a member of a cluster.
#[derive(Debug)]
pub struct Member {
    name: String,
    /// Whether this machine creates the first pool.
    creates_pool: bool,
    is_registered: bool,
    monitors: Option<MonMap>,
    /// Machines with a mgr that runs.
    machines: BTreeSet<String>,
    sites: Sites,
    /// Addresses in the configuration files.
    addrs: BTreeSet<SocketAddr>,
    /// Machines with an OSD that is up; `None` if there was ever a pool.
    hosts: Option<usize>,
    duty: Option<Duty>,
    /// Duties that ended lately, each with the time until which it is not begun again.
    paused: BTreeMap<Duty, Steady>,
    /// Time of the next report; `None` while one is being made.
    report_at: Option<Steady>,
    tasks: Tasks,
}

impl Member {
    /// Creates the core for the machine `name`. `agent` is the incarnation of this node agent: a number that none
    /// had before.
    pub fn new(name: String, agent: u64, creates_pool: bool) -> Self {
        Member {
            name,
            creates_pool,
            is_registered: false,
            monitors: None,
            machines: BTreeSet::new(),
            sites: Sites::default(),
            addrs: BTreeSet::new(),
            hosts: creates_pool.then_some(0),
            duty: None,
            paused: BTreeMap::new(),
            report_at: Some(Steady(0)),
            tasks: Tasks::new(agent),
        }
    }

    /// Whether decisions depend on the OSD map.
    pub fn needs_osd_maps(&self) -> bool {
        self.creates_pool && self.hosts.is_some()
    }

    /// Whether there is a choice of machines for the monitors.
    pub fn needs_sites(&self) -> bool {
        self.machines.len() > 3
    }

    fn take_mon_map(&mut self, map: MonMap, effects: &mut Vec<Effect>) {
        let addrs: BTreeSet<_> = map.sockets().collect();
        if addrs != self.addrs {
            self.addrs.clone_from(&addrs);
            effects.push(Effect::SetMonitors(addrs));
        }
        self.monitors = Some(map);
    }

    fn take_osd_map(&mut self, map: &OsdMap) {
        self.hosts = hosts_without_pool(map);
    }

    /// The duties that are due by the newest maps, the most urgent first.
    fn due(&self) -> impl Iterator<Item = Duty> {
        let register = (!self.is_registered).then_some(Duty::Register);
        let monitor = self.monitors.as_ref().and_then(|map| {
            let members = map.mons.keys().cloned().collect();
            let is_wanted = next_monitors(&self.machines, &members, &self.sites).contains(&self.name);
            match &map.change {
                _ if is_wanted == members.contains(&self.name) => None,
                None if !is_wanted => Some(Duty::RetireMonitor),
                None => Some(Duty::AddMonitor),
                Some(change) => {
                    let is_own = change.step == MonStep::Joins && change.name == self.name;
                    // Monitors join one at a time.
                    is_own.then_some(Duty::RemoveMonitor)
                }
            }
        });
        let hosts = self.hosts.filter(|hosts| *hosts >= HOSTS_FOR_POOL);
        let pool = hosts.map(|hosts| Duty::CreatePool { hosts });
        [register, monitor, pool].into_iter().flatten()
    }

    fn begin_duty(&mut self, now: Now, effects: &mut Vec<Effect>) {
        self.paused.retain(|_, until| *until > now.steady);
        if self.duty.is_none() {
            let next = self.due().find(|duty| !self.paused.contains_key(duty));
            self.duty = next;
            effects.extend(next.map(Effect::Begin));
        }
    }
}

impl Core for Member {
    type Event = Event;
    type Effect = Effect;

    fn tick() -> Event {
        Event::Tick
    }

    fn handle(&mut self, now: Now, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::Tick => {}
            Event::MonMap(map) => self.take_mon_map(map, effects),
            Event::MgrMap(map) => {
                let active = map.active.into_iter().map(|(name, _)| name);
                self.machines = active.chain(map.standbys.keys().cloned()).collect();
            }
            Event::OsdMap(map) => self.take_osd_map(&map),
            Event::Sites(sites) => self.sites = sites,
            Event::Tasks(tasks) => self.tasks.listed(tasks, effects),
            Event::Claimed(task, claimed) => self.tasks.claimed(task, claimed, effects),
            Event::Ended(task, result) => self.tasks.ended(task, result, effects),
            Event::EndReported(task) => {
                self.tasks.told(task);
                // It may have changed a disk.
                self.report_at = self.report_at.map(|at| at.min(now.steady));
            }
            Event::Reported => self.report_at = Some(now.steady + REPORT_INTERVAL),
            Event::DutyEnded { duty, is_done } => {
                self.is_registered |= duty == Duty::Register && is_done;
                self.duty = None;
                self.paused.insert(duty, now.steady + PAUSE);
            }
        }
        self.tasks.go_on(effects);
        self.begin_duty(now, effects);
        // The monitors take reports of machines that they know.
        if self.is_registered && self.report_at.take_if(|at| *at <= now.steady).is_some() {
            effects.push(Effect::SendReport);
        }
    }

    fn next_wakeup(&self) -> Option<Steady> {
        let is_idle = self.duty.is_none();
        let duty = self.due().filter(|_| is_idle).filter_map(|duty| self.paused.get(&duty).copied()).min();
        let report = self.report_at.filter(|_| self.is_registered);
        duty.into_iter().chain(report).min()
    }
}
