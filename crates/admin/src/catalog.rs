//! All actions, for those who offer them by name.

use crate::actions::{
    auth, backup, backup_job, backup_restore, backup_target, balancer, bridge, ceph, clone, cluster, config,
    crash, crush, encryption, firewall, image, iscsi, limits, loss, mirror, mon, network, node, node_check,
    notify, osd, osd_disk, peer, pg, pool, power, pull, rule, schedule, snap, stretch, transfer, trash,
    unfound, upgrade, user,
};
use crate::call::{parser, schema};
use crate::vm::actions as vm;
use crate::{Action, Admin, Call, Refused};
use futures_util::future::LocalBoxFuture;
use serde_json::Value;
use utoipa::PartialSchema;
use utoipa::openapi::{RefOr, Schema};

/// A request for any action.
pub trait AnyCall: Send {
    /// As [`Admin::carry_out`]. Returns the output as JSON.
    fn carry_out<'a>(&'a self, admin: &'a Admin) -> LocalBoxFuture<'a, anyhow::Result<Value>>;
}

impl<A: Action> AnyCall for Call<A> {
    fn carry_out<'a>(&'a self, admin: &'a Admin) -> LocalBoxFuture<'a, anyhow::Result<Value>> {
        Box::pin(async { Ok(serde_json::to_value(admin.carry_out(self).await?.output)?) })
    }
}

type Parsed = Result<Box<dyn AnyCall>, Refused>;

/// An [`Action`] without its type.
#[derive(Clone, Copy)]
pub struct Entry {
    /// See [`Action::COMMAND`].
    pub command: &'static str,
    /// See [`Action::RIGHT`].
    pub right: &'static str,
    /// See [`Action::NO_ROUTE`].
    pub no_route: Option<&'static str>,
    /// See [`Action::IS_LONG`].
    pub is_long: bool,
    /// See [`Call::from_json`].
    pub parse: fn(&Value) -> Parsed,
    /// Describes the JSON of its result.
    pub output: fn() -> RefOr<Schema>,
    parser: fn() -> clap::Command,
}

impl Entry {
    /// The entry of an action.
    pub const fn of<A: Action>() -> Entry {
        Entry {
            command: A::COMMAND,
            right: A::RIGHT,
            no_route: A::NO_ROUTE,
            is_long: A::IS_LONG,
            parse: |fields| Ok(Box::new(Call::<A>::from_json(fields)?)),
            output: A::Output::schema,
            parser: parser::<A>,
        }
    }

    /// What it does, in one line.
    pub fn summary(&self) -> Option<String> {
        (self.parser)().get_about().map(ToString::to_string)
    }

    /// Describes the JSON of its request.
    pub fn request(&self) -> RefOr<Schema> {
        schema(&(self.parser)())
    }
}

macro_rules! entries {
    ($($module:path: $($Action:ident),+;)*) => {
        &[$($({ use $module as module; Entry::of::<module::$Action>() },)+)*]
    };
}

/// Every action of this library.
pub static ALL: &[Entry] = entries! {
    auth: Create, Set, Rotate, Revoke, Remove;
    backup: Create, Verify, Remove;
    backup_job: Add, Set, Remove;
    backup_restore: Restore;
    backup_target: Add, Remove;
    balancer: On, Off;
    bridge: Create, Convert, Remove;
    ceph: Enable, Disable;
    clone: CloneImage, Flatten, CopyImage;
    cluster: Shutdown;
    stretch: Stretch;
    config: Set, Remove, Ratios;
    crash: Archive;
    crush: Class, Rack, SetWeight, Set;
    encryption: Protect, Unprotect, Convert;
    firewall: Add, Remove;
    image: Create, Resize, Remove, Rename;
    iscsi: Enable, Disable, Create, Set, Connect, NewSecret, Move, Remove;
    limits: OfImage, OfPool;
    mirror: Promote, Demote;
    mon: Add, Remove;
    network: CreateBond, CreateVlan, Set, Remove, MigrationNetwork;
    node: Maintenance, Restart, Remove, Blink, StopTask;
    node_check: Check;
    notify: Mail, Webhook, Test, Remove;
    osd: Out, In, Down, Destroy, Lost, Reweight, Set, Unset, Block, Unblock;
    osd_disk: Create, Replace, Adopt;
    loss: GiveUp, AcceptHoles;
    peer: Invite, Add, Remove;
    pg: Scrub, ScrubOsd;
    unfound: MarkLost;
    pool: Create, Set, Remove;
    power: Reboot, PowerOff;
    rule: Nodes, Together, Apart, Remove, Lease;
    schedule: Add, Set, Run, Remove;
    snap: Create, Remove, Rollback, Protect, Unprotect, Rename;
    pull: Pull;
    transfer: Import, Download, ImportDiff;
    trash: Move, Restore, Remove, Purge;
    upgrade: Finish, RequireClients;
    user: Create, Set, Passwd, RotateSessionKey, Remove, CreateGroup, SetGroup, RemoveGroup, CreateToken,
        RemoveToken, SetProvider, RemoveProvider;
    vm::lifecycle: Start, Shutdown, Stop, Reset, Pause, Resume, Migrate, Remove;
    vm::bulk: Bulk;
    vm::cd: Insert, Eject;
    vm::clone: CloneVm, Template;
    vm::container: ImportKernel;
    vm::create: Create;
    vm::disk: Add, Resize, Set, Detach;
    vm::disk_move: Move;
    vm::guest: ShowUserData;
    vm::import: Import;
    vm::mirror: Promote, Demote;
    vm::net: Add, Set, Remove;
    vm::rename: Rename;
    vm::schedule: Add, Set, Run, Remove;
    vm::settings: Set;
    vm::snapshot: Create, Remove, Rollback;
};
