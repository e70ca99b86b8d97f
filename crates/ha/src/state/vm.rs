//! A VM: what its owner asks for, and where it runs.

use crate::limits::{MAX_BRIDGES, MAX_MEMORY_MIB, MAX_POOLS, MAX_TIMELINE, MAX_TRIES};
use crate::placement::NoPlace;
use crate::{Feature, Halt, Incarnation, Note, Refusal, RuleId, Status};
use cairn_types::{HostName, PoolId, SessionId, Since, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;

/// What placement has to know of a VM. Its disks, processors and console are no concern of this crate.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Spec {
    /// Memory of the guest, with that of its process.
    pub memory_mib: u64,
    /// Pools of its disks. It is not started while one of them does not serve.
    pub pools: BTreeSet<PoolId>,
    /// Network bridges that its machine must have.
    pub bridges: BTreeSet<String>,
    /// VMs with a higher priority are placed and started first.
    pub priority: i32,
    /// What to do when it fails or its machine is lost.
    pub restart: Restart,
    /// Failures in a row on one machine before the VM is started on another one.
    pub max_restart: u8,
    /// Machines that it leaves for failures before it stays in [`Phase::Error`].
    pub max_relocate: u8,
    /// How it leaves a machine that needs maintenance.
    pub leave: Leave,
    /// What its machine must have. It is neither stored nor sent: the leader derives it from the hardware.
    #[serde(skip)]
    pub needs: BTreeSet<Feature>,
    /// What no other VM on its machine may use, such as "a free TCP port 2222". It is derived like `needs`.
    #[serde(skip)]
    pub ports: BTreeSet<Feature>,
    /// What a live migration must keep. It is derived like `needs`.
    #[serde(skip)]
    pub cpu: super::CpuUse,
    /// It is derived like `needs`.
    #[serde(skip)]
    pub startup: Startup,
}

/// The turn of a VM among others that start at the same time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Startup {
    /// It waits for VMs with a lower number. Without one it waits for none, and none waits for it.
    pub order: Option<u16>,
    /// Seconds for which those with a higher number still wait when it runs.
    pub delay_s: u16,
}

impl Default for Spec {
    /// The defaults of Proxmox, where it has the setting.
    fn default() -> Self {
        Spec {
            memory_mib: 2048,
            pools: BTreeSet::new(),
            bridges: BTreeSet::new(),
            priority: 0,
            restart: Restart::Always,
            max_restart: 1,
            max_relocate: 1,
            leave: Leave::Migrate,
            needs: BTreeSet::new(),
            ports: BTreeSet::new(),
            cpu: super::CpuUse::default(),
            startup: Startup::default(),
        }
    }
}

impl Spec {
    /// Checks the limits.
    pub(crate) fn check(&self) -> Result<(), Refusal> {
        if !(1..=MAX_MEMORY_MIB).contains(&self.memory_mib) {
            return Err(Refusal::Memory { found_mib: self.memory_mib });
        }
        if self.max_restart > MAX_TRIES || self.max_relocate > MAX_TRIES {
            return Err(Refusal::Tries { found: self.max_restart.max(self.max_relocate) });
        }
        if self.pools.len() > MAX_POOLS {
            return Err(Refusal::TooMany { what: "pools of a VM", limit: MAX_POOLS });
        }
        crate::limits::check_bridges(&self.bridges, MAX_BRIDGES)
            .then_some(())
            .ok_or(Refusal::TooMany { what: "bridges of a VM", limit: MAX_BRIDGES })
    }
}

/// What to do with a VM that fails or loses its machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Restart {
    /// Start it again, elsewhere if necessary.
    Always,
    /// Leave it stopped.
    Never,
}

/// How a VM leaves a machine that it has to leave.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Leave {
    /// It is shut down and started on another machine.
    Restart,
    /// It is shut down until the machine is back.
    Stop,
    /// It moves to another machine while it runs.
    Migrate,
}

/// What the owner of a VM asked for last.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Requested {
    /// It shall run.
    Started,
    /// It shall be shut down by its operating system.
    ShutDown,
    /// It shall be stopped at once, as by pulling the plug.
    Killed,
}

/// The state of a VM, in the words of Proxmox.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// It does not run and is not to run.
    Stopped,
    /// It has a machine, and is being started there.
    Starting,
    /// It runs.
    Started,
    /// It is being stopped.
    Stopping,
    /// It is being shut down in order to start on another machine.
    Relocate,
    /// It shall run and waits for a machine. [`Placement::waits_for`] says what is missing.
    Recovery,
    /// It failed too often. It is tried again when its owner starts it.
    Error,
    /// It runs, and is moving to another machine. Only in this phase it has a [`Migration`].
    Migrate,
}

impl Phase {
    /// The words that follow "the VM is".
    pub fn in_words(self) -> &'static str {
        match self {
            Phase::Stopped => "stopped",
            Phase::Starting => "starting",
            Phase::Started => "started",
            Phase::Stopping => "stopping",
            Phase::Relocate => "shutting down to start elsewhere",
            Phase::Recovery => "waiting to start",
            Phase::Error => "in error",
            Phase::Migrate => "migrating",
        }
    }
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Phase::Stopped => "stopped",
            Phase::Starting => "starting",
            Phase::Started => "started",
            Phase::Stopping => "stopping",
            Phase::Relocate => "relocate",
            Phase::Recovery => "recovery",
            Phase::Error => "error",
            Phase::Migrate => "migrate",
        })
    }
}

/// How a process of a VM ended.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum End {
    /// The guest has shut down by itself.
    ShutDown,
    /// The guest has shut down because it was asked to.
    Asked,
    /// It was killed, as ordered.
    Killed,
    /// It could not be started, or failed.
    Failed,
    /// The machine has no such process, because it was restarted.
    Missing,
}

/// The reason for the latest change of a VM's phase or machine.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Reason {
    /// Its owner asked for it.
    Asked,
    /// The guest has shut down by itself.
    ShutDownInside,
    /// Its machine was silent until the lease was over.
    MachineLost(HostName),
    /// Its machine was restarted.
    MachineRestarted(HostName),
    /// Its process failed there.
    Failed(HostName),
    /// This machine needs maintenance.
    Maintenance(HostName),
    /// Its machine is back from maintenance.
    Home(HostName),
    /// This rule does not allow its machine.
    Rule(RuleId),
    /// A machine that a rule prefers is back.
    Failback(HostName),
    /// All monitors were lost, and rebuilt.
    Rebuilt,
    /// Its machine is being shut down.
    ShutsDown(HostName),
    /// It could not move to this machine, and goes on where it was.
    NotMoved(HostName),
}

impl Reason {
    /// The machine to which a VM returns, if nothing forces it to leave its present one.
    pub(crate) fn returns_to(&self) -> Option<&HostName> {
        match self {
            Reason::Home(node) | Reason::Failback(node) => Some(node),
            _ => None,
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reason::Asked => f.write_str("requested"),
            Reason::ShutDownInside => f.write_str("the guest shut down by itself"),
            Reason::MachineLost(node) => write!(f, "lost contact with {node}"),
            Reason::MachineRestarted(node) => write!(f, "{node} restarted"),
            Reason::Failed(node) => write!(f, "the VM failed on {node}"),
            Reason::Maintenance(node) => write!(f, "maintenance of {node}"),
            Reason::Home(node) => write!(f, "returns to {node} after its maintenance"),
            Reason::Rule(rule) => write!(f, "rule {rule} does not allow its node"),
            Reason::Rebuilt => f.write_str("the monitors were rebuilt"),
            Reason::ShutsDown(node) => write!(f, "{node} is shutting down"),
            Reason::Failback(node) => write!(f, "{node} is back and preferred by a rule"),
            Reason::NotMoved(node) => write!(f, "could not move to {node}"),
        }
    }
}

/// One step of an interruption.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Moment {
    /// The VM stopped running, or had to.
    Interrupted(Reason),
    /// There was no place for it.
    Waits(NoPlace),
    /// Its earlier sessions were fenced, and a machine was chosen.
    Placed(HostName),
    /// Its new process may write to its disks.
    Registered,
    /// It runs.
    Started,
    /// It stood still, because the lease of its machine was over.
    Frozen,
    /// It began to move to this machine while it runs.
    Moves(HostName),
    /// The process on that machine waits for the guest's memory.
    Listens,
    /// The guest is complete on this machine, and only its process there may write to its disks.
    TakenOver(HostName),
    /// The move ended without a change: it goes on where it was.
    Stays,
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Moment::Interrupted(why) => why.fmt(f),
            Moment::Waits(what) => what.fmt(f),
            Moment::Placed(node) => write!(f, "placed on {node}"),
            Moment::Registered => f.write_str("its process may write to its disks"),
            Moment::Started => f.write_str("it runs"),
            Moment::Frozen => f.write_str("it was frozen while its machine had no lease, and has resumed"),
            Moment::Moves(node) => write!(f, "begins a live migration to {node}"),
            Moment::Listens => f.write_str("the process there waits for it"),
            Moment::TakenOver(node) => {
                write!(f, "it is complete on {node}, and fenced on its former machine")
            }
            Moment::Stays => f.write_str("goes on where it was"),
        }
    }
}

/// A move of a running guest to another machine.
///
/// The VM keeps its machine and its incarnation until the process on the other machine has all of the guest and
/// registers its session. Until then, that process writes nothing.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Migration {
    /// The machine to which it moves.
    pub to: HostName,
    /// Its next incarnation, there.
    pub incarnation: Incarnation,
    /// Session of the process there, and the port at which it waits for the guest. Not set before it does.
    pub listens: Option<(SessionId, u16)>,
    /// Share of the memory that was sent, in percent.
    pub percent: u8,
}

/// Where a VM runs. Only the monitors' leader changes it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Placement {
    /// What the VM is doing.
    pub phase: Phase,
    /// Reason for the phase.
    pub why: Reason,
    /// Time since which it is in that phase, by the clock of the leader.
    pub since: Timestamp,
    /// What it needs in order to start, if it cannot.
    pub waits_for: Option<NoPlace>,
    /// Machine of the newest incarnation.
    pub node: Option<HostName>,
    /// The newest incarnation. No other one may use the disks.
    pub incarnation: Incarnation,
    /// Whether the process of the newest incarnation is known to be gone, or there was none.
    pub is_gone: bool,
    /// Session with which the newest incarnation uses its disks. An incarnation registers one, once.
    pub session: Option<SessionId>,
    /// Failures in a row on the current machine.
    pub restarts: u8,
    /// Machines that it left because it failed there.
    pub failed: BTreeSet<HostName>,
    /// Machine that it left for maintenance, and returns to.
    pub home: Option<HostName>,
    /// The move in progress.
    pub migration: Option<Migration>,
    /// Moves in a row that have failed.
    pub failed_moves: u8,
    /// The latest interruption, oldest moment first, by the clocks of the leaders.
    pub timeline: Vec<(Timestamp, Moment)>,
    /// Seconds that its owner has given the guest to shut down.
    #[serde(default, with = "Since::<2>")]
    pub timeout_s: Option<u32>,
    /// The cause of the latest interruption, in the words of QEMU or of the VM's process.
    #[serde(default, with = "Since::<2>")]
    pub error: Option<Note>,
    /// What is wrong with the guest now. It is not stored: the leader adds it to its answers.
    #[serde(default, with = "Since::<2>")]
    pub status: Status,
    /// When the guest was asked to shut down, and the seconds after which it is left running instead of being killed.
    #[serde(default, with = "Since::<4>")]
    pub asked: Option<(Timestamp, u32)>,
    /// The last incarnation that was asked so. Its process has no deadline until it is given a new one.
    #[serde(default, with = "Since::<4>")]
    pub spared: Option<Incarnation>,
}

impl Placement {
    pub(crate) fn new(now: Timestamp) -> Self {
        Placement {
            phase: Phase::Stopped,
            why: Reason::Asked,
            since: now,
            waits_for: None,
            node: None,
            incarnation: Incarnation(0),
            is_gone: true,
            session: None,
            restarts: 0,
            failed: BTreeSet::new(),
            home: None,
            migration: None,
            failed_moves: 0,
            timeline: Vec::new(),
            timeout_s: None,
            error: None,
            status: Status::default(),
            asked: None,
            spared: None,
        }
    }

    /// Whether its newest incarnation was asked to shut down without a deadline.
    pub fn was_spared(&self) -> bool {
        self.spared == Some(self.incarnation)
    }

    /// The machine on which its process may still exist.
    pub fn occupies(&self) -> Option<&HostName> {
        self.node.as_ref().filter(|_| !self.is_gone)
    }

    /// Whether its last guest ended without shutting down. Only a clean end gives the session up; that of a lost
    /// machine is fenced.
    pub fn was_cut_off(&self) -> bool {
        self.is_gone && (self.session.is_some() || matches!(self.why, Reason::MachineLost(_)))
    }

    /// The cause of its latest failure or failed migration, if its machine has told one.
    pub fn cause(&self) -> Option<&Note> {
        self.error.as_ref().or(self.status.error.as_ref())
    }

    /// The timeline in words.
    pub fn describe_timeline(&self) -> Vec<(Timestamp, String)> {
        let was_frozen = matches!(self.timeline.get(1), Some((_, Moment::Frozen)));
        let describe = |moment: &Moment| match moment {
            // No leader has declared that machine lost. The lost one may be that of the former leader.
            Moment::Interrupted(Reason::MachineLost(_)) if was_frozen => {
                "its lease was not renewed in time: the leading monitor failed or was not reached".to_owned()
            }
            moment => moment.to_string(),
        };
        self.timeline.iter().map(|(at, moment)| (*at, describe(moment))).collect()
    }

    /// Whether the last thing known of it is that it stood still.
    pub(crate) fn is_frozen(&self) -> bool {
        matches!(self.timeline.last(), Some((_, Moment::Frozen)))
    }

    /// The machine on which it is, or to which it is moving.
    pub(crate) fn heads_for(&self) -> Option<&HostName> {
        self.migration.as_ref().map(|migration| &migration.to).or(self.occupies())
    }

    /// Whether it needs memory on a machine: it is there, or moving there.
    pub(crate) fn is_on(&self, node: &HostName) -> bool {
        self.occupies() == Some(node) || self.heads_for() == Some(node)
    }

    /// Changes the phase. A move in progress ends with it.
    pub(crate) fn enter(&mut self, phase: Phase, why: Reason, now: Timestamp) {
        (self.phase, self.why, self.since, self.waits_for) = (phase, why, now, None);
        (self.migration, self.timeout_s, self.asked) = (None, None, None);
    }

    /// Begins a new timeline.
    pub(crate) fn interrupt(&mut self, now: Timestamp) {
        self.error = None;
        self.timeline = vec![(now, Moment::Interrupted(self.why.clone()))];
    }

    pub(crate) fn note(&mut self, now: Timestamp, moment: Moment) {
        if self.timeline.len() == MAX_TIMELINE {
            self.timeline.remove(1); // The cause stays.
        }
        self.timeline.push((now, moment));
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Vm {
    /// What placement has to know of it.
    pub spec: Spec,
    /// What its owner asked for.
    pub requested: Requested,
    /// Where it runs.
    pub placement: Placement,
}

impl Vm {
    /// Says why it is in its phase, or what it waits for.
    pub fn describe(&self) -> String {
        let Placement { phase, why, waits_for, migration, status, .. } = &self.placement;
        let why = match (why, self.placement.cause()) {
            (Reason::Failed(_) | Reason::NotMoved(_), Some(cause)) => format!("{why}: {cause}"),
            (Reason::Failed(_), None) => format!("{why}; its log there has the cause"),
            (Reason::NotMoved(_), None) => format!("{why}; the VM's logs on both machines have the cause"),
            (Reason::Asked | Reason::ShutsDown(_), _)
                if self.placement.was_cut_off() && (*phase == Phase::Stopped || *why != Reason::Asked) =>
            {
                format!("{why}; its power was cut")
            }
            _ => why.to_string(),
        };
        match (waits_for, migration, status.halt) {
            (Some(what), ..) if *phase == Phase::Recovery => format!("{why}; {what}"),
            (_, Some(migration), _) => format!("moves to {}, {} %: {why}", migration.to, migration.percent),
            (.., Some(halt)) if *phase == Phase::Started => halt.to_string(),
            _ => why,
        }
    }

    /// What the guest does, whatever the phase: `off`, `starting`, `running`, or the name of a [`Halt`].
    pub fn condition(&self) -> &'static str {
        match (self.placement.status.halt, self.placement.phase) {
            _ if self.placement.is_gone => "off",
            (Some(halt), _) => halt.name(),
            (None, Phase::Recovery) => Halt::MachineLost.name(),
            (None, Phase::Starting) => "starting",
            (None, _) => "running",
        }
    }

    /// Whether the monitors keep it running.
    pub fn is_wanted(&self) -> bool {
        self.requested == Requested::Started && self.placement.phase != Phase::Error
    }
}
