//! `cairn firewall`: the rules of VMs and tags, and a rule set for the machines.

mod host;

use super::output::columns;
use super::session::block_on;
use super::{Context, Format, act, print, print_json};
use crate::cmd::answer_to;
use cairn_admin::Call;
use cairn_admin::actions::firewall;
use cairn_admin::document::firewall::{FirewallRule, VmFirewall};
use cairn_admin::queries::vms::ListFirewallRules;
use cairn_ha::VmName;

/// Subcommands of `cairn firewall`.
#[derive(clap::Subcommand)]
pub enum Command {
    Add(Call<firewall::Add>),
    /// List the firewall rules of all tags, or those that apply to a VM
    Ls {
        /// List the rules of this VM and its tags, in the order in which they are tried
        #[arg(long, value_name = "NAME")]
        vm: Option<VmName>,
    },
    Rm(Call<firewall::Remove>),
    Host(host::Args),
}

/// Runs a subcommand of `cairn firewall`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Add(call) => act(context, &call),
        Command::Ls { vm } => ls(context, vm.as_ref()),
        Command::Rm(call) => act(context, &call),
        Command::Host(args) => host::run(context, &args),
    }
}

fn ls(context: &Context, vm: Option<&VmName>) -> anyhow::Result<()> {
    let rules = match vm {
        Some(vm) => {
            block_on(async { Ok(VmFirewall::new(&context.session().await?.mon.vm(vm).await?).rules) })?
        }
        None => answer_to(context, &ListFirewallRules {})?,
    };
    if context.format == Format::Json {
        return print_json(&rules);
    }
    if rules.is_empty() {
        return print(&match vm {
            Some(vm) => format!("VM {vm} has no firewall rules.\n"),
            None => {
                "No tag has firewall rules. `cairn firewall ls --vm NAME` lists those of a VM.\n".to_owned()
            }
        });
    }
    let any = |text: Option<String>| text.filter(|text| !text.is_empty()).unwrap_or_else(|| "any".to_owned());
    let row = |rule: FirewallRule| {
        [
            rule.tag.unwrap_or_else(|| "-".to_owned()),
            rule.position.to_string(),
            rule.action.to_owned(),
            rule.direction.to_owned(),
            any(rule.protocol),
            any(Some(rule.ports.join(","))),
            any(rule.network),
            rule.comment,
        ]
    };
    let names = ["TAG", ">POSITION", "ACTION", "DIRECTION", "PROTOCOL", "PORTS", "NETWORK", "COMMENT"];
    print(&columns(names, rules.into_iter().map(row)))
}
