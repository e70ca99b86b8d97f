//! Snapshots of whole VMs.

use super::lifecycle::{Placed, placed, start};
use crate::actions::prelude::*;
use crate::vm::Subject;
use crate::vm::heads::Link;
use crate::vm::lease::Lease;
use crate::vm::snapshots::{Kind, parse_note};
use cairn_ha::VmName;
use cairn_mon_api::hardware::Hold;
use cairn_mon_api::schedules::snapshot_time;

outputs! {
    /// A new snapshot of a VM. `frozen` says whether the guest's file systems were.
    VmSnap { name: String, snapshot: String, frozen: bool }
}

/// Ends an action that leaves a VM stopped, and starts it on request.
pub(crate) async fn conclude(
    admin: &Admin,
    name: &VmName,
    text: String,
    starts: bool,
) -> anyhow::Result<Done<Placed>> {
    if starts {
        let started = start(admin, name).await.with_context(|| format!("{text} Its start has failed"))?;
        return done(format!("{text} {}", started.text), started.output);
    }
    done(format!("{text} `cairn vm start {name}` starts it."), placed(name, &admin.mon().vm(name).await?.vm))
}

/// What a user has to know about the moment that was saved.
pub(crate) fn consistency(vm: &Subject<'_>, is_frozen: bool) -> &'static str {
    match vm.whole.vm.placement.occupies() {
        None => "",
        Some(_) if is_frozen => " The guest's file systems were frozen.",
        Some(_) => " It is crash-consistent: no guest agent froze the file systems.",
    }
}

/// Take a snapshot of a VM: its disks, firmware state and definition, but not its memory
///
/// The VM keeps running. A guest agent, if it has one, freezes its file systems for that moment.
#[derive(clap::Args)]
pub struct Create {
    /// Name of the VM
    name: VmName,
    /// Name of the snapshot, such as before-upgrade
    snapshot: String,
    /// Comment to show in the list
    #[arg(long, value_name = "TEXT", value_parser = parse_note)]
    note: Option<String>,
    /// Do not ask the guest agent to freeze the file systems
    #[arg(long)]
    no_freeze: bool,
}

impl Action for Create {
    const COMMAND: &str = "vm snap create";
    const RIGHT: &str = VMS;
    type Output = VmSnap;

    fn subject(&self) -> Option<String> {
        Some(self.name.to_string())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let Create { name, snapshot, note, no_freeze } = self;
        if snapshot_time(snapshot).is_some() {
            return Err(invalid(format!("invalid name {snapshot}: such names are for schedules")));
        }
        let vm = Subject::read(admin, name).await?;
        let frozen = vm
            .take(snapshot, Kind::Manual, note.as_deref().unwrap_or_default(), !no_freeze)
            .await?
            .record
            .frozen;
        let text = format!("Created snapshot {snapshot} of VM {name}.{}", consistency(&vm, frozen));
        done(text, VmSnap { name: name.to_string(), snapshot: snapshot.clone(), frozen })
    }
}

/// Remove a snapshot of a VM
#[derive(clap::Args)]
pub struct Remove {
    /// Name of the VM
    name: VmName,
    /// Name of the snapshot
    snapshot: String,
    /// Remove it even if it is the base of backups or a mirror; they then read whole disks again
    #[arg(long)]
    force: bool,
}

impl Action for Remove {
    const COMMAND: &str = "vm snap rm";
    const RIGHT: &str = VMS;
    type Output = Removed;

    fn subject(&self) -> Option<String> {
        Some(self.name.to_string())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let Remove { name, snapshot: snap, force } = self;
        let remove = async |vm: Subject<'_>| {
            // Others may have to go, so that a rollback gets the space to end.
            if !matches!(vm.hold(), Some(Hold::Rollback(needed)) if needed != snap) {
                vm.check_whole()?;
            }
            let snapshot = vm.snapshot(snap).await?;
            let user = match snapshot.record.kind {
                Kind::Backup => Some("the next backup"),
                Kind::Template => Some("each new clone"),
                _ => Link::load(&vm.store().await?)
                    .await?
                    .needs(snap)
                    .then_some("the next transfer to its mirror"),
            };
            if let Some(user) = user.filter(|_| !force && snapshot.is_complete()) {
                bail!(
                    "without snapshot {snap} of VM {name}, {user} may read whole disks: add --force to remove it"
                );
            }
            snapshot.remove().await
        };
        Subject::read(admin, name).await?.alone(Lease::Snapshots, remove).await?;
        done(format!("Removed snapshot {snap} of VM {name}."), Removed { removed: snap.clone() })
    }
}

/// Roll a stopped VM back to a snapshot
///
/// What was written since is lost. Disks that were added since are detached. All snapshots stay, also newer ones.
#[derive(clap::Args)]
pub struct Rollback {
    /// Name of the VM
    name: VmName,
    /// Name of the snapshot
    snapshot: String,
    /// Start it afterwards
    #[arg(long)]
    start: bool,
    /// Also roll back disks that the VM no longer has, and accept an address that another VM has by now
    #[arg(long)]
    force: bool,
}

impl Action for Rollback {
    const COMMAND: &str = "vm snap rollback";
    const RIGHT: &str = VMS;
    const IS_LONG: bool = true;
    type Output = Placed;

    fn subject(&self) -> Option<String> {
        Some(self.name.to_string())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let Rollback { name, snapshot, start, force } = self;
        let roll_back = async |vm: Subject<'_>| {
            vm.roll_back_to(snapshot, *force).await?;
            vm.detached().await
        };
        let left = Subject::read(admin, name).await?.alone(Lease::Snapshots, roll_back).await?;
        conclude(admin, name, format!("VM {name} is rolled back to snapshot {snapshot}.{left}"), *start).await
    }
}
