//! One action for many VMs. A VM that fails does not keep the others from their turn.

use super::lifecycle;
use crate::actions::backup;
use crate::actions::prelude::*;
use crate::{Call, sentence};
use cairn_ha::{Phase, VmName};
use cairn_mon_api::VmOutline;
use cairn_mon_api::hardware::{Hold, parse_tag};
use cairn_mon_api::vm_schedules::parse_target_name;
use cairn_types::HostName;
use futures_util::{StreamExt, stream};
use std::collections::BTreeMap;

/// Starts or shutdowns that are waited for at a time.
const WIDTH: usize = 16;

outputs! {
    /// The VMs for which it was done, and those that were skipped. `summary` says why.
    Bulked { done: Vec<String>, skipped: Vec<String>, summary: String }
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
    /// Time that each guest has to shut down; 2m if omitted
    #[arg(long, value_name = "TIME", value_parser = text::parse_duration)]
    timeout: Option<Duration>,
    /// Cut the power of those that have not shut down after the timeout
    #[arg(long)]
    force: bool,
}

/// The VMs that are skipped for each reason.
type Skipped = BTreeMap<&'static str, Vec<String>>;

async fn one<A: Action>(admin: &Admin, arguments: Vec<String>) -> anyhow::Result<String> {
    Ok(Box::pin(Call::<A>::parse(arguments)?.request.run(admin)).await?.text)
}

/// The counts come first, since the audit log cuts long texts.
fn summary(done: usize, failed: usize, skipped: &Skipped) -> String {
    let count: usize = skipped.values().map(Vec::len).sum();
    let all = text::counted((done + failed + count) as u64, "VM");
    let mut text = match failed {
        0 => format!("{done} of {all} done"),
        _ => format!("{failed} of {all} failed, {done} done"),
    };
    if count > 0 {
        let reasons: Vec<_> =
            skipped.iter().map(|(why, names)| format!("{} ({why})", names.join(", "))).collect();
        text += &format!(", {count} skipped: {}", reasons.join("; "));
    }
    text
}

impl Bulk {
    fn why_skipped(&self, vm: &cairn_ha::Vm, hold: Option<&Hold>) -> Option<&'static str> {
        let node = vm.placement.occupies();
        match (self.operation, hold) {
            (Operation::Start, Some(Hold::Template)) => Some("template"),
            (Operation::Start | Operation::Backup, Some(Hold::Mirror)) => Some("mirror"),
            // One that is shutting down or has lost its machine has a node, too.
            (Operation::Start, _) if matches!(vm.placement.phase, Phase::Started | Phase::Migrate) => {
                Some("running")
            }
            (Operation::Shutdown, _) if node.is_none() && !vm.is_wanted() => Some("not running"),
            (Operation::Migrate, _) if node.is_none() => Some("not running"),
            (Operation::Migrate, _) if node == self.to.as_ref() => Some("on that machine"),
            _ => None,
        }
    }

    /// The selected VMs in their order, and those that are skipped.
    async fn select(&self, admin: &Admin) -> anyhow::Result<(Vec<VmOutline>, Skipped)> {
        let (outlines, state) = (admin.mon().vm_outlines().await?, admin.mon().vms().await?);
        if let Some(vm) = self.names.iter().find(|name| !state.vms.contains_key(*name)) {
            return Err(missing(cairn_ha::Refusal::NoVm { vm: vm.clone() }.to_string()));
        }
        let (mut due, mut skipped) = (Vec::new(), Skipped::new());
        for (vm, outline) in outlines.into_iter().filter_map(|it| Some((state.vms.get(&it.name)?, it))) {
            let is_selected = (self.names.is_empty() || self.names.contains(&outline.name))
                && self.tag.iter().all(|tag| outline.tags.contains(tag))
                && (self.node.is_none() || self.node == vm.placement.node);
            match self.why_skipped(vm, outline.hold.as_ref()) {
                _ if !is_selected => {}
                Some(why) => skipped.entry(why).or_default().push(outline.name.to_string()),
                None => due.push(outline),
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
        arguments.extend(self.timeout.map(|timeout| format!("--timeout={}s", timeout.as_secs())));
        arguments.extend(self.force.then(|| "--force".to_owned()));
        match self.operation {
            Operation::Start => one::<lifecycle::Start>(admin, arguments).await,
            Operation::Shutdown => one::<lifecycle::Shutdown>(admin, arguments).await,
            Operation::Backup => one::<backup::Create>(admin, arguments).await,
            Operation::Migrate => {
                // An affinity rule may have taken it along.
                let now = admin.mon().vm(name).await?.vm.placement;
                let has_left = before.vms.get(name).is_some_and(|vm| vm.placement.node != now.node);
                let to = now.migration.map(|it| it.to).or(now.node.filter(|_| has_left));
                match to.filter(|to| self.to.as_ref().is_none_or(|wanted| wanted == to)) {
                    Some(to) => lifecycle::arrived(admin, name, &to).await,
                    None => one::<lifecycle::Migrate>(admin, arguments).await,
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
        } else if (self.force || self.timeout.is_some()) && self.operation != Operation::Shutdown {
            "--force and --timeout are only for shutdown"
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
        let summary = summary(names.len(), failures.len(), &skipped);
        if !failures.is_empty() {
            let others =
                if names.is_empty() { String::new() } else { format!(". Done: {}", names.join(", ")) };
            bail!("{summary}. {}{others}", failures.join(". "));
        }
        let mut skipped: Vec<String> = skipped.into_values().flatten().collect();
        skipped.sort();
        lines.insert(0, format!("{summary}."));
        done(lines.join("\n"), Bulked { done: names, skipped, summary })
    }
}
