//! Internal to cairn's daemons and commands; not a library for other programs.
//!
//! High availability of VMs: where they run, when they are started elsewhere, and what keeps the old one
//! silent.
//!
//! | part | runs | decides |
//! |---|---|---|
//! | [`State`] | in all monitors, as data | whether a change is valid |
//! | [`placement`] | | the machine for a VM |
//! | [`health`] | in the leading monitor | what is wrong, and whether a machine may be stopped |
//! | [`manager`] | in the leading monitor | leases, lost machines, starts, moves |
//! | [`agent`] | on each machine | which processes of VMs there have to be |
//! | [`guard`] | in each VM's process | when the guest is frozen, silenced, thawed and killed |
//!
//! `docs/internals/ha.md` has the design and its reasons, and says what is connected already.

pub mod agent;
mod canary;
pub mod guard;
pub mod health;
pub mod limits;
pub mod manager;
mod message;
mod names;
pub mod placement;
mod refusal;
mod report;
mod state;
pub mod timing;

pub use canary::Canary;
pub use message::{Answer, Assignment, BootId, Guest, Order, Renewal};
pub use names::{Incarnation, ParseVmNameError, RuleId, VmName};
pub use placement::{Capacity, Machines, NoPlace};
pub use refusal::Refusal;
pub use report::{Feature, Halt, Host, Line, Note, Status};
pub use state::{
    Batch, Command, CpuUse, Done, End, Fence, Leave, Migration, Moment, Phase, Placement, Processor, Reason,
    Requested, Restart, Rule, Shutdown, Sites, Spec, Startup, State, Step, Vm,
};
