//! Prepares the whole cluster for being switched off.

use super::prelude::*;
use crate::vm::actions::lifecycle::{ask, timeout_s};
use crate::vm::actions::wait::until_all_stop;
use cairn_ha::{Command, VmName};

outputs! {
    /// The VMs that have shut down, those whose power was cut, and those on machines that are lost.
    ShutDown { safe: bool, stopped: Vec<String>, power_cut: Vec<String>, unreachable: Vec<String> }
}

/// Shut down all VMs, so that all machines can be switched off
///
/// Monitors and OSDs keep running. When the command has ended, switch the machines off in any order. The VMs start again
/// at power-on: as soon as cairn has restarted on half of the machines that are up. The exit code is 3 if a VM
/// could not be reached.
#[derive(clap::Args)]
pub struct Shutdown {
    /// Timeout after which a guest is powered off
    #[arg(long, value_name = "TIME", value_parser = text::parse_duration, default_value = "2m")]
    timeout: Duration,
    /// Start the VMs again without a restart of the machines
    #[arg(long)]
    pub cancel: bool,
}

impl Action for Shutdown {
    const COMMAND: &str = "cluster shutdown";
    const RIGHT: &str = NODES;
    type Output = ShutDown;

    fn check(&self) -> anyhow::Result<()> {
        timeout_s(self.timeout).map(drop)
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        admin.require(VMS, None)?;
        let mut output = ShutDown::default();
        if self.cancel {
            ask(admin, Command::CancelShutdown).await?;
            return done("The shutdown is cancelled. The VMs start again.", output);
        }
        let before = admin.mon().vms().await?;
        ask(admin, Command::ShutDownAll(timeout_s(self.timeout)?)).await?;
        if !admin.waits() {
            return done("The VMs are shutting down.", output);
        }
        let has_run = |name: &VmName| before.vms.get(name).is_some_and(|vm| !vm.placement.is_gone);
        for (name, vm) in &until_all_stop(&admin.session, self.timeout).await?.vms {
            let list = match &vm.placement {
                it if !it.is_gone => &mut output.unreachable,
                _ if !has_run(name) => continue,
                it if it.was_cut_off() => &mut output.power_cut,
                _ => &mut output.stopped,
            };
            list.push(name.to_string());
        }
        output.safe = output.unreachable.is_empty();
        let mut text = String::new();
        for (what, vms) in [
            ("Shut down", &output.stopped),
            ("Did not shut down, and had their power cut", &output.power_cut),
            ("Not shut down, because their machines are lost", &output.unreachable),
        ] {
            text.extend((!vms.is_empty()).then(|| format!("{what}: {}.\n", vms.join(", "))));
        }
        text += if output.safe {
            "No VM runs. Stop other clients of the storage, then switch the machines off in any order.\n"
        } else {
            "Bring those machines back and repeat the command, or their guests lose unsaved data.\n"
        };
        text += "The VMs start again at power-on, or after `cairn cluster shutdown --cancel`.";
        done(text, output)
    }
}
