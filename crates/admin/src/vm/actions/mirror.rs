//! Which of two clusters runs a VM. Both actions hold the VM first, and can be repeated after any step.

use super::lifecycle::Placed;
use super::snapshot::conclude;
use crate::actions::prelude::*;
use crate::dependants::schedules;
use crate::vm::Subject;
use crate::vm::failover::{Promotion, demote};
use crate::vm::heads::Origin;
use crate::vm::lease::Lease;
use cairn_client::image::ImageError;
use cairn_ha::VmName;
use cairn_mon_api::Query;
use cairn_mon_api::vm_schedules::VmJob;

outputs! {
    /// A VM that is a mirror now. `arrived` says whether the other cluster has its last state.
    DemotedVm { name: String, snapshot: String, arrived: bool }
}

/// Demote a stopped VM to a mirror, and send its last changes to the other cluster
///
/// It cannot start here until it is promoted again. If the changes do not arrive, repeat the command.
#[derive(clap::Args)]
pub struct Demote {
    /// Name of the VM
    name: VmName,
}

impl Action for Demote {
    const COMMAND: &str = "vm demote";
    const RIGHT: &str = VMS;
    const IS_LONG: bool = true;
    type Output = DemotedVm;

    fn subject(&self) -> Option<String> {
        Some(self.name.to_string())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let name = &self.name;
        let map = schedules(admin.mon(), Query::Schedules).await?;
        let to = map.vms.get(&VmJob::own(name.clone(), None)).and_then(|it| it.plan.to.as_ref());
        let work = async |vm: Subject<'_>| {
            let snapshot = vm.alone(Lease::Snapshots, demote).await?;
            let (arrived, next) = match to {
                None => (false, "No schedule sends it to another cluster.".to_owned()),
                Some(to) => match async { vm.send(&snapshot, &vm.shelf_in(to).await?, Origin::Demoted).await }.await {
                    Ok(()) => (true, format!("{} has it: next, `cairn vm promote {name}` there.", to.0.peer)),
                    Err(error) => match error.downcast_ref() {
                        Some(ImageError::GivenUp { since, .. } | ImageError::SplitBrain { since, .. }) => {
                            (false, format!("{} runs the VM, and replaces what was changed here since {since}.", to.0.peer))
                        }
                        _ => return Err(error.context(format!(
                            "VM {name} is a mirror now, but its last changes have not arrived (`cairn vm demote {name}` tries again)"
                        ))),
                    },
                },
            };
            let snapshot = snapshot.record.name;
            let text = format!("VM {name} is a mirror now. Its last state is snapshot {snapshot}. {next}");
            done(text, DemotedVm { name: name.to_string(), snapshot, arrived })
        };
        Subject::read(admin, name).await?.alone(Lease::Mirror, work).await
    }
}

/// Promote the mirror of another cluster's VM, and start it here (failover)
///
/// The VM gets the definition that it has there, with its MAC addresses. First use `cairn vm demote` in the other
/// cluster, so that nothing is lost.
#[derive(clap::Args)]
pub struct Promote {
    /// Name of the VM, as `cairn vm mirror ls` shows it
    name: VmName,
    /// Promote without the other cluster, from the newest complete snapshot; cancel a demotion; or accept an
    /// address that another VM has
    #[arg(long)]
    force: bool,
    /// The pool of the mirror, if there are several of this name
    #[arg(long)]
    pool: Option<String>,
    /// The UUID of the mirror, if several VMs had this name; NAME may then be a new one
    #[arg(long, value_parser = parse_uuid)]
    uuid: Option<String>,
    /// Leave it stopped
    #[arg(long)]
    no_start: bool,
}

fn parse_uuid(text: &str) -> Result<String, String> {
    text::parse_fsid(text).map(|_| text.replace('-', "").to_ascii_lowercase())
}

impl Action for Promote {
    const COMMAND: &str = "vm promote";
    const RIGHT: &str = VMS;
    const IS_LONG: bool = true;
    type Output = Placed;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        admin.require_node().await?;
        let (name, pool, uuid) = (self.name.clone(), self.pool.clone(), self.uuid.clone());
        let (vm, snapshot) = Promotion { name, force: self.force, pool, uuid }.run(admin).await?;
        let text = format!(
            "VM {} is promoted, as it was at snapshot {}.{}",
            vm.name,
            snapshot,
            vm.detached().await?
        );
        conclude(admin, &vm.name, text, !self.no_start).await
    }
}
