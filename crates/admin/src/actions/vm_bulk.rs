//! One action for many VMs. A VM that fails does not keep the others from their turn.

use super::prelude::*;
use super::{backup, vm};
use crate::{Call, sentence};
use cairn_ha::VmName;
use cairn_mon_api::VmOutline;
use cairn_mon_api::hardware::{Hold, parse_tag};
use cairn_mon_api::vm_schedules::parse_target_name;
use cairn_types::HostName;
use futures_util::{StreamExt, stream};

/// Starts or shutdowns that are waited for at a time.
const WIDTH: usize = 16;

outputs! {
    /// The VMs for which it was done, and those that needed nothing.
    Bulked { done: Vec<String>, skipped: Vec<String> }
}

#[derive(Clone, Copy, PartialEq, clap::ValueEnum)]
enum Operation {
    /// Start those that are stopped, in their start order
    Start,
    /// Shut down those that run, in the reverse order
    Shutdown,
    /// Live-migrate those that run
    Migrate,
    /// Back them up
    Backup,
}

/// Start, shut down, migrate or back up many VMs
///
/// Names, --tag and --node narrow the selection together. It fails at the end if any VM has failed.
#[derive(clap::Args)]
pub struct Bulk {
    /// What to do with each
    operation: Operation,
    /// Names of the VMs
    names: Vec<VmName>,
    /// Only VMs with this tag; may be repeated
    #[arg(long, value_parser = parse_tag)]
    tag: Vec<String>,
    /// Only VMs that are on this machine, or were there last
    #[arg(long)]
    node: Option<HostName>,
    /// All VMs
    #[arg(long, conflicts_with_all = ["names", "tag", "node"])]
    all: bool,
    /// Target machine of the migrations
    #[arg(long, value_name = "NODE")]
    to: Option<HostName>,
    /// The backup target, if there are several
    #[arg(long, value_name = "NAME", value_parser = parse_target_name)]
    target: Option<String>,
}

async fn one<A: Action>(admin: &Admin, arguments: Vec<String>) -> anyhow::Result<String> {
    Ok(Box::pin(Call::<A>::parse(arguments)?.request.run(admin)).await?.text)
}

impl Bulk {
    /// The selected VMs in their order, and the names of those that need nothing.
    async fn select(&self, admin: &Admin) -> anyhow::Result<(Vec<VmOutline>, Vec<String>)> {
        let (outlines, state) = (admin.mon().vm_outlines().await?, admin.mon().vms().await?);
        if let Some(vm) = self.names.iter().find(|name| !state.vms.contains_key(*name)) {
            return Err(missing(cairn_ha::Refusal::NoVm { vm: vm.clone() }.to_string()));
        }
        let (mut due, mut skipped) = (Vec::new(), Vec::new());
        for (vm, outline) in outlines.into_iter().filter_map(|it| Some((state.vms.get(&it.name)?, it))) {
            let is_selected = (self.names.is_empty() || self.names.contains(&outline.name))
                && self.tag.iter().all(|tag| outline.tags.contains(tag))
                && (self.node.is_none() || self.node == vm.placement.node);
            let node = vm.placement.occupies();
            let is_due = match self.operation {
                Operation::Start => {
                    node.is_none() && !matches!(outline.hold, Some(Hold::Template | Hold::Mirror))
                }
                Operation::Shutdown => node.is_some() || vm.is_wanted(),
                Operation::Migrate => node.is_some() && node != self.to.as_ref(),
                Operation::Backup => outline.hold != Some(Hold::Mirror),
            };
            match (is_selected, is_due) {
                (true, true) => due.push(outline),
                (true, false) => skipped.push(outline.name.to_string()),
                _ => {}
            }
        }
        if due.is_empty() && skipped.is_empty() {
            return Err(missing("no VM matches; `cairn vm ls` lists all".to_owned()));
        }
        due.sort_by_key(|vm| (vm.startup.order.is_none(), vm.startup.order));
        if self.operation == Operation::Shutdown {
            due.reverse();
        }
        Ok((due, skipped))
    }

    async fn apply(&self, admin: &Admin, name: &VmName, before: &cairn_ha::State) -> anyhow::Result<String> {
        let mut arguments = vec![name.to_string()];
        arguments.extend(self.to.iter().map(|to| format!("--to={to}")));
        arguments.extend(self.target.iter().map(|target| format!("--target={target}")));
        match self.operation {
            Operation::Start => one::<vm::Start>(admin, arguments).await,
            Operation::Shutdown => one::<vm::Shutdown>(admin, arguments).await,
            Operation::Backup => one::<backup::Create>(admin, arguments).await,
            Operation::Migrate => {
                // An affinity rule may have taken it along.
                let now = admin.mon().vm(name).await?.vm.placement;
                match before.vms.get(name).is_some_and(|vm| vm.placement.node != now.node)
                    || now.migration.is_some()
                {
                    true => Ok(format!("VM {name} migrates with another VM.")),
                    false => one::<vm::Migrate>(admin, arguments).await,
                }
            }
        }
    }
}

impl Action for Bulk {
    const COMMAND: &str = "vm bulk";
    const RIGHT: &str = VMS;
    const IS_LONG: bool = true;
    type Output = Bulked;

    fn check(&self) -> anyhow::Result<()> {
        let why = if !self.all && self.names.is_empty() && self.tag.is_empty() && self.node.is_none() {
            "select VMs by name, with --tag or --node, or with --all"
        } else if self.to.is_some() && self.operation != Operation::Migrate {
            "--to is only for migrate"
        } else if self.target.is_some() && self.operation != Operation::Backup {
            "--target is only for backup"
        } else {
            return Ok(());
        };
        Err(invalid(why))
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let ((due, skipped), before) = (self.select(admin).await?, admin.mon().vms().await?);
        let width = if matches!(self.operation, Operation::Start | Operation::Shutdown) { WIDTH } else { 1 };
        let (mut lines, mut names, mut failures) = (Vec::new(), Vec::new(), Vec::new());
        let work = async {
            for group in due.chunk_by(|one, other| one.startup.order == other.startup.order) {
                let apply = async |vm: &VmOutline| self.apply(admin, &vm.name, &before).await;
                let outcomes: Vec<_> = stream::iter(group).map(apply).buffered(width).collect().await;
                for (vm, outcome) in group.iter().zip(outcomes) {
                    match outcome {
                        Ok(line) => {
                            lines.push(line);
                            names.push(vm.name.to_string());
                        }
                        Err(error) => failures.push(format!("{}: {}", vm.name, sentence(&error))),
                    }
                }
            }
            anyhow::Ok(())
        };
        // Otherwise Ctrl-C would end only one of the backups.
        admin.interruptible(work).await?;
        if !failures.is_empty() {
            bail!(
                "{} of {} failed{}. {}",
                failures.len(),
                text::counted(due.len() as u64, "VM"),
                if failures.len() < due.len() { "; the others are done" } else { "" },
                failures.join(". ")
            );
        }
        lines.extend((!skipped.is_empty()).then(|| format!("Nothing to do for {}.", skipped.join(", "))));
        done(lines.join("\n"), Bulked { done: names, skipped })
    }
}
