//! Clones and templates of whole VMs.

use super::guest::{GuestOptions, UserData};
use super::lifecycle::{Placed, placed};
use super::snapshot::conclude;
use crate::actions::prelude::*;
use crate::vm::clone::Cloning;
use crate::vm::lease::Lease;
use crate::vm::snapshots::{Kind, unique_name};
use crate::vm::{Subject, identity};
use cairn_ha::VmName;
use cairn_mon_api::hardware::Hold;

/// Clone a VM, a template or a snapshot
///
/// A template or snapshot gives a linked clone, which shares its data. Any other VM gives a full clone, also
/// while it runs. The clone gets its own UUID and MAC addresses, and no forwarded ports.
#[derive(clap::Args)]
pub struct CloneVm {
    /// Name of the template or VM
    name: VmName,
    /// Name of the new VM
    new: VmName,
    /// Clone this snapshot of it
    #[arg(long)]
    snapshot: Option<String>,
    /// Make a full clone, which does not depend on a template or snapshot
    #[arg(long)]
    full: bool,
    /// Pool for its images [default: those of the original]
    #[arg(long)]
    pool: Option<String>,
    #[command(flatten)]
    guest: GuestOptions,
    #[command(flatten)]
    user_data: UserData,
    /// Start it afterwards
    #[arg(long)]
    start: bool,
}

impl Action for CloneVm {
    const COMMAND: &str = "vm clone";
    const RIGHT: &str = VMS;
    const IS_LONG: bool = true;
    type Output = Placed;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let CloneVm { name, new, .. } = self;
        if let Some(pool) = &self.pool {
            crate::actions::target::check_plain_pool(pool)?;
            admin.require(POOLS, Some(pool))?;
        }
        let vm = Subject::read(admin, name).await?;
        let user_data = self.user_data.read(admin)?;
        let cloning = Cloning {
            new,
            snapshot: self.snapshot.as_deref(),
            is_full: self.full,
            pool: self.pool.as_deref(),
            user_data: user_data.as_ref().map(Option::as_deref),
            force: self.guest.force,
        };
        let is_linked =
            cloning.run(&vm, async |hardware| self.guest.for_clone(admin, hardware).await).await?;
        let kind = if is_linked { "linked" } else { "full" };
        conclude(admin, new, format!("VM {new} is a {kind} clone of {name}."), self.start).await
    }
}

/// Convert a stopped VM to a template for linked clones
#[derive(clap::Args)]
pub struct Template {
    /// Name of the VM
    name: VmName,
    /// Convert the template back to a VM; its clones are not affected
    #[arg(long)]
    undo: bool,
}

impl Action for Template {
    const COMMAND: &str = "vm template";
    const RIGHT: &str = VMS;
    type Output = Placed;

    fn subject(&self) -> Option<String> {
        Some(self.name.to_string())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let name = &self.name;
        let vm = Subject::read(admin, name).await?;
        let changed = vm.alone(Lease::Snapshots, async |vm| {
            vm.check_whole()?;
            vm.check_stopped()?;
            // First, so that no clone ever gets an outdated state.
            for mut former in vm.snapshots().await?.into_iter().filter(|it| it.record.kind == Kind::Template)
            {
                former.record.kind = Kind::Manual;
                if former.obstacle().await?.is_some() {
                    former.store().await?
                } else {
                    former.remove().await?
                }
            }
            vm.set_hold((!self.undo).then_some(Hold::Template)).await
        });
        let held = changed.await?;
        if self.undo {
            // Only as a VM can it get other addresses, so a duplicate is no reason to refuse.
            identity::check(admin, name, &identity::claims(&held.whole.hardware), true).await?;
            return conclude(admin, name, format!("VM {name} is not a template any more."), false).await;
        }
        if let Err(error) = held
            .take(&unique_name(vm.client, "template"), Kind::Template, "linked clones share it", false)
            .await
        {
            held.set_hold(vm.hold().cloned()).await?;
            return Err(error);
        }
        done(
            format!("VM {name} is a template. `cairn vm clone {name} NAME` makes a VM from it."),
            placed(name, &held.whole.vm),
        )
    }
}
