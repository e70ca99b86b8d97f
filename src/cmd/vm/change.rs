//! Commands that change a VM.

use super::wait::{until_it_runs, until_it_stops};
use crate::cmd::pool_client::client;
use crate::cmd::session::{Session, block_on, now_ms};
use crate::cmd::{Context, print_line, task, text};
use anyhow::bail;
use cairn_client::image::{self, ImageError};
use cairn_ha::{Command, Leave, Restart, Vm, VmName};
use cairn_mon_api::{Reply, Request, VmAction, VmCommand, WholeVm, Work};
use cairn_mon_client::CallError;
use cairn_types::{ShellWord, Timestamp};
use serde_json::json;

/// Selects a VM.
#[derive(clap::Args)]
pub struct One {
    /// Name of the VM
    pub name: VmName,
}

/// Change a VM
///
/// Memory and processors change with its next start.
#[derive(clap::Args)]
pub struct Set {
    /// Name of the VM
    name: VmName,
    /// Memory of the guest
    #[arg(long, value_name = "SIZE", value_parser = text::parse_size)]
    memory: Option<u64>,
    /// Number of processors
    #[arg(long, value_name = "NUMBER")]
    cpus: Option<u16>,
    /// Whether to start it again after a failure, elsewhere if necessary
    #[arg(long, value_name = "WHEN")]
    restart: Option<RestartArg>,
    /// VMs with a higher priority are placed and started first
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    priority: Option<i32>,
    /// Failures in a row on one machine before it is started on another one
    #[arg(long, value_name = "NUMBER")]
    max_restart: Option<u8>,
    /// Machines that it leaves for failures before it is given up
    #[arg(long, value_name = "NUMBER")]
    max_relocate: Option<u8>,
    /// What happens when its machine goes into maintenance
    #[arg(long, value_name = "HOW")]
    maintenance: Option<LeaveArg>,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum RestartArg {
    /// Keep it running
    Always,
    /// Leave it stopped
    Never,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum LeaveArg {
    /// It moves to another machine while it runs
    Migrate,
    /// It is restarted on another machine
    Restart,
    /// It is stopped until the machine is back
    Stop,
}

/// Remove a VM that is stopped
#[derive(clap::Args)]
pub struct Rm {
    /// Name of the VM
    name: VmName,
    /// Remove the images that were made for it, too: all of its data is lost
    #[arg(long)]
    disks: bool,
}

/// Asks the monitors for a change.
pub async fn ask(session: &Session, command: VmCommand) -> anyhow::Result<Reply> {
    Ok(session.mon.change(Request::Vm(command)).await?)
}

/// Whether an error says that the monitors refused a change, so nothing was changed.
pub fn is_refused(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(CallError::Refused { .. }))
}

fn print(context: &Context, name: &VmName, vm: &Vm, line: &str) -> anyhow::Result<()> {
    let placement = &vm.placement;
    let document = json!({"name": name, "state": placement.phase, "node": placement.occupies()});
    print_line(context.format, line, &document)
}

pub fn start(context: &Context, One { name }: &One) -> anyhow::Result<()> {
    let vm = block_on(async {
        let session = context.session().await?;
        ask(&session, VmCommand::Ha(Command::Start { vm: name.clone() })).await?;
        until_it_runs(&session, name).await
    })?;
    let node = vm.placement.occupies().map(ToString::to_string).unwrap_or_default();
    print(context, name, &vm, &format!("VM {name} runs on {node}."))
}

/// Stops a VM. `at_once` pulls its plug.
pub fn stop(context: &Context, One { name }: &One, at_once: bool) -> anyhow::Result<()> {
    let vm = block_on(async {
        let session = context.session().await?;
        ask(&session, VmCommand::Ha(Command::Stop { vm: name.clone(), at_once })).await?;
        until_it_stops(&session, name).await
    })?;
    print(context, name, &vm, &format!("VM {name} is stopped."))
}

pub fn act(context: &Context, One { name }: &One, action: VmAction) -> anyhow::Result<()> {
    let (word, done) = match action {
        VmAction::Reset => ("reset", "was reset"),
        VmAction::Pause => ("pause", "is paused"),
        VmAction::Resume => ("resume", "goes on"),
    };
    let vm = block_on(async {
        let session = context.session().await?;
        let vm = session.mon.vm(name).await?.vm;
        let Some(node) = vm.placement.occupies() else {
            bail!("VM {name} does not run: `cairn vm start {name}` starts it");
        };
        let work = Work::ActOnVm { vm: name.clone(), action };
        let task = task::create(&session, node, work, format!("cairn vm {word} {name}")).await?;
        task::wait(&session, task).await?;
        Ok(vm)
    })?;
    print(context, name, &vm, &format!("VM {name} {done}."))
}

pub fn set(context: &Context, args: &Set) -> anyhow::Result<()> {
    let Set { name, memory, cpus, restart, priority, max_restart, max_relocate, maintenance } = args;
    let numbers = [priority.is_some(), max_restart.is_some(), max_relocate.is_some()];
    let has_hardware = memory.is_some() || cpus.is_some();
    if !has_hardware && restart.is_none() && maintenance.is_none() && !numbers.contains(&true) {
        bail!("say what to change, such as `cairn vm set {name} --memory 4GiB`");
    }
    let vm = block_on(async {
        let session = context.session().await?;
        let WholeVm { vm, mut hardware } = session.mon.vm(name).await?;
        let mut spec = vm.spec.clone();
        hardware.memory_mib = memory.map_or(hardware.memory_mib, |bytes| bytes >> 20);
        hardware.cpus = cpus.unwrap_or(hardware.cpus);
        spec.priority = priority.unwrap_or(spec.priority);
        spec.max_restart = max_restart.unwrap_or(spec.max_restart);
        spec.max_relocate = max_relocate.unwrap_or(spec.max_relocate);
        spec.restart = match restart {
            None => spec.restart,
            Some(RestartArg::Always) => Restart::Always,
            Some(RestartArg::Never) => Restart::Never,
        };
        spec.leave = match maintenance {
            None => spec.leave,
            Some(LeaveArg::Migrate) => Leave::Migrate,
            Some(LeaveArg::Restart) => Leave::Restart,
            Some(LeaveArg::Stop) => Leave::Stop,
        };
        ask(&session, VmCommand::Set { vm: name.clone(), hardware: Box::new(hardware), spec }).await?;
        Ok(vm)
    })?;
    let hint = match has_hardware && vm.placement.occupies().is_some() {
        true => " Its hardware changes when it is stopped and started again.",
        false => "",
    };
    print(context, name, &vm, &format!("VM {name} is changed.{hint}"))
}

pub fn rm(context: &Context, Rm { name, disks }: &Rm) -> anyhow::Result<()> {
    let images = block_on(async {
        let session = context.session().await?;
        let WholeVm { hardware, .. } = session.mon.vm(name).await?;
        let map = session.mon.osd_map().await?;
        // Others, such as an ISO for several VMs, were not made for this one.
        let own = |image: &str| image == name.to_string() || image.starts_with(&format!("{name}."));
        let images: Vec<(String, String)> = hardware
            .images()
            .filter(|image| own(&image.name))
            .filter_map(|image| Some((map.pools.get(&image.pool)?.name.clone(), image.name.clone())))
            .collect();
        let mut pools = Vec::new();
        if *disks {
            let client = client(context).await?;
            for (pool, image) in &images {
                let io = client.pool(pool).await?;
                // An image with snapshots cannot be removed. Without the VM, nothing would lead to the rest.
                match image::info(&io, image).await {
                    Ok(info) if info.snapshots > 0 && image::trash_keeps(&io).await?.is_none() => {
                        let (image, count) = (format!("{pool}/{image}"), info.snapshots);
                        return Err(ImageError::HasSnapshots { image, count }.into());
                    }
                    Ok(_) | Err(ImageError::Unfinished { .. }) => pools.push((io, image)),
                    Err(ImageError::NotFound { .. }) => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        ask(&session, VmCommand::Ha(Command::Remove { vm: name.clone() })).await?;
        for (io, image) in pools {
            image::remove_or_keep(&io, image, Timestamp(now_ms()), |_, _| {}).await?;
        }
        Ok(images)
    })?;
    let names: Vec<String> = images.iter().map(|(pool, image)| format!("{pool}/{image}")).collect();
    let line = match (disks, &names[..]) {
        (true, _) | (false, []) => format!("VM {name} is removed."),
        (false, [first, ..]) => format!(
            "VM {name} is removed. Its images are left: {}. `cairn image rm {}` removes one.",
            names.join(", "),
            ShellWord(first)
        ),
    };
    print_line(context.format, &line, &json!({"removed": name, "images": names, "images_removed": disks}))
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_wire::ErrorCode;

    #[test]
    fn only_a_refusal_says_that_nothing_was_changed() {
        let refused = CallError::Refused { code: ErrorCode::EXIST, why: "VM web exists".to_owned() };
        assert!(is_refused(&refused.into()));
        // The images of a new VM have to stay after these: it may exist.
        let unanswered = [
            CallError::TimedOut { waited_ms: 60_000 },
            CallError::Unreachable { monitors: vec![], last: None },
        ];
        assert!(unanswered.into_iter().all(|error| !is_refused(&error.into())));
    }
}
