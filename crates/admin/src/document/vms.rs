//! VMs and where they run.

use cairn_ha::{Incarnation, Leave, Phase, Restart, State, Vm as VmState, VmName};
use cairn_types::{HostName, Timestamp};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A VM, and where it runs.
#[derive(Debug, Serialize, ToSchema)]
pub struct Vm {
    /// Name of the VM.
    #[schema(value_type = String)]
    pub name: VmName,
    /// `stopped`, `starting`, `started`, `stopping`, `relocate`, `recovery`, `error` or `migrate`.
    #[schema(value_type = String)]
    pub state: Phase,
    /// What the guest does: `running`, `starting`, `off`, `paused`, `out-of-space`, `disk-error`,
    /// `waits-for-storage`, `panicked`,
    /// `unfenced`, `frozen`, `machine-silent` or `machine-lost`.
    pub condition: String,
    /// The cause of its latest failure, in the words of QEMU or of its process.
    pub error: Option<String>,
    /// What is wrong with its network.
    pub network_fault: Option<String>,
    /// Why the probe of its service fails.
    pub service_fault: Option<String>,
    /// Whether it is emulated because its machine lacks KVM.
    pub emulated: bool,
    /// The machine that it occupies.
    #[schema(value_type = Option<String>)]
    pub node: Option<HostName>,
    /// Time since which it has this state, in milliseconds since 1970.
    #[schema(value_type = u64)]
    pub since_ms: Timestamp,
    /// Grows with each start.
    #[schema(value_type = u64)]
    pub incarnation: Incarnation,
    /// Why it has this state, or what it waits for.
    pub reason: String,
    /// Where it moves, while it does.
    pub migration: Option<Migration>,
    /// Whether it is started again after a failure.
    pub restart: RestartWhen,
    /// What it does when its machine goes into maintenance.
    pub maintenance: LeaveHow,
}

/// Whether a VM is started again after a failure.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum RestartWhen {
    /// On another machine if necessary.
    Always,
    /// It stays stopped.
    Never,
}

/// What a VM does when its machine goes into maintenance.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum LeaveHow {
    /// It is live-migrated to another machine.
    Migrate,
    /// It is restarted on another machine.
    Restart,
    /// It is stopped until the machine is back.
    Stop,
}

impl RestartWhen {
    /// The word of the command line.
    pub fn as_str(self) -> &'static str {
        match self {
            RestartWhen::Always => "always",
            RestartWhen::Never => "never",
        }
    }
}

impl LeaveHow {
    /// The word of the command line.
    pub fn as_str(self) -> &'static str {
        match self {
            LeaveHow::Migrate => "migrate",
            LeaveHow::Restart => "restart",
            LeaveHow::Stop => "stop",
        }
    }
}

impl From<Restart> for RestartWhen {
    fn from(restart: Restart) -> RestartWhen {
        match restart {
            Restart::Always => RestartWhen::Always,
            Restart::Never => RestartWhen::Never,
        }
    }
}

impl From<RestartWhen> for Restart {
    fn from(restart: RestartWhen) -> Restart {
        match restart {
            RestartWhen::Always => Restart::Always,
            RestartWhen::Never => Restart::Never,
        }
    }
}

impl From<Leave> for LeaveHow {
    fn from(leave: Leave) -> LeaveHow {
        match leave {
            Leave::Migrate => LeaveHow::Migrate,
            Leave::Restart => LeaveHow::Restart,
            Leave::Stop => LeaveHow::Stop,
        }
    }
}

impl From<LeaveHow> for Leave {
    fn from(leave: LeaveHow) -> Leave {
        match leave {
            LeaveHow::Migrate => Leave::Migrate,
            LeaveHow::Restart => Leave::Restart,
            LeaveHow::Stop => Leave::Stop,
        }
    }
}

/// A move to another machine.
#[derive(Debug, Serialize, ToSchema)]
pub struct Migration {
    /// The other machine.
    #[schema(value_type = String)]
    pub to: HostName,
    /// Share of its memory that is there.
    pub percent: u8,
}

impl Vm {
    /// Describes a VM.
    pub fn new(name: &VmName, vm: &VmState) -> Vm {
        let placement = &vm.placement;
        Vm {
            name: name.clone(),
            state: placement.phase,
            condition: vm.condition().to_owned(),
            error: placement.cause().map(ToString::to_string),
            network_fault: placement.status.network.as_ref().map(ToString::to_string),
            service_fault: placement.status.service.as_ref().map(ToString::to_string),
            emulated: placement.status.is_emulated,
            node: placement.occupies().cloned(),
            since_ms: placement.since,
            incarnation: placement.incarnation,
            reason: vm.describe(),
            migration: placement
                .migration
                .as_ref()
                .map(|migration| Migration { to: migration.to.clone(), percent: migration.percent }),
            restart: vm.spec.restart.into(),
            maintenance: vm.spec.leave.into(),
        }
    }
}

/// All VMs.
pub fn all(state: &State) -> Vec<Vm> {
    state.vms.iter().map(|(name, vm)| Vm::new(name, vm)).collect()
}
