//! `cairn rule`: where VMs may run.

use super::output::columns;
use super::session::{block_on, unexpected};
use super::{Context, Format, print, print_json, print_line};
use cairn_ha::{Command as HaCommand, Rule, RuleId, VmName};
use cairn_mon_api::{Reply, Request, VmCommand};
use cairn_types::HostName;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

/// Subcommands of `cairn rule`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// Add a rule; it is rejected if it cannot be met together with the others
    #[command(subcommand)]
    Add(Add),
    /// List the rules
    Ls,
    /// Remove a rule
    Rm {
        /// Number of the rule
        #[arg(value_name = "RULE")]
        rule: u32,
    },
}

/// Kinds of rules.
#[derive(clap::Subcommand)]
pub enum Add {
    /// VMs run on these machines
    Nodes {
        #[command(flatten)]
        vms: Vms,
        /// Machine, with its priority: of those that are up, the one with the highest wins
        #[arg(long = "on", value_name = "NODE[=PRIORITY]", value_parser = parse_node, required = true)]
        nodes: Vec<(HostName, i32)>,
        /// Wait if none of them is up, instead of using others
        #[arg(long)]
        strict: bool,
        /// Do not return when a machine with a higher priority is back
        #[arg(long)]
        no_failback: bool,
    },
    /// VMs always run on the same machine
    Together(Vms),
    /// No two of these VMs run on the same machine
    Apart(Vms),
}

/// The VMs of a rule.
#[derive(clap::Args)]
pub struct Vms {
    /// Names of the VMs
    #[arg(value_name = "VM", required = true)]
    vms: Vec<VmName>,
    /// Add the rule even if VMs have to move because of it: they are restarted
    #[arg(long)]
    move_vms: bool,
}

fn parse_node(text: &str) -> Result<(HostName, i32), String> {
    let (name, priority) = text.split_once('=').unwrap_or((text, "0"));
    let name = name.parse().map_err(|_| format!("'{name}' is not the name of a machine"))?;
    Ok((name, priority.parse().map_err(|_| format!("'{priority}' is not a priority, such as 10"))?))
}

/// Runs a subcommand of `cairn rule`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Add(add) => run_add(context, add)?,
        Command::Ls => ls(context)?,
        Command::Rm { rule } => {
            let command = VmCommand::Ha(HaCommand::RemoveRule { rule: RuleId(rule) });
            block_on(async { Ok(context.session().await?.mon.change(Request::Vm(command)).await?) })?;
            print_line(context.format, &format!("Rule {rule} is removed."), &json!({"removed": rule}))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn run_add(context: &Context, add: Add) -> anyhow::Result<()> {
    let set = |vms: Vec<VmName>| vms.into_iter().collect::<BTreeSet<VmName>>();
    let (rule, accepts_moves) = match add {
        Add::Nodes { vms: Vms { vms, move_vms }, nodes, strict: is_strict, no_failback } => {
            let nodes: BTreeMap<HostName, i32> = nodes.into_iter().collect();
            (Rule::Nodes { vms: set(vms), nodes, is_strict, has_failback: !no_failback }, move_vms)
        }
        Add::Together(Vms { vms, move_vms }) => (Rule::Together(set(vms)), move_vms),
        Add::Apart(Vms { vms, move_vms }) => (Rule::Apart(set(vms)), move_vms),
    };
    let command = VmCommand::Ha(HaCommand::AddRule { rule, accepts_moves });
    let reply = block_on(async { Ok(context.session().await?.mon.change(Request::Vm(command)).await?) })?;
    let Reply::Rule { rule } = reply else { return Err(unexpected(&reply)) };
    print_line(context.format, &format!("Rule {rule} is added."), &json!({"rule": rule}))
}

fn ls(context: &Context) -> anyhow::Result<()> {
    let state = block_on(async { Ok(context.session().await?.mon.vms().await?) })?;
    match context.format {
        Format::Json => print_json(&state.rules.iter().map(document).collect::<Vec<_>>()),
        Format::Text => print(&columns(
            [">RULE", "VMS", "RUN"],
            state.rules.iter().map(|(id, rule)| {
                let vms: Vec<String> = rule.vms().iter().map(ToString::to_string).collect();
                [id.to_string(), vms.join(", "), describe(rule)]
            }),
        )),
    }
}

fn describe(rule: &Rule) -> String {
    match rule {
        Rule::Together(_) => "together".to_owned(),
        Rule::Apart(_) => "apart".to_owned(),
        Rule::Nodes { nodes, is_strict, has_failback, .. } => {
            let nodes: Vec<String> =
                nodes.iter().map(|(node, priority)| format!("{node}={priority}")).collect();
            let strict = if *is_strict { ", and nowhere else" } else { "" };
            let failback = if *has_failback { "" } else { ", without failback" };
            format!("on {}{strict}{failback}", nodes.join(", "))
        }
    }
}

fn document((id, rule): (&RuleId, &Rule)) -> Value {
    let (kind, nodes, strict, failback) = match rule {
        Rule::Together(_) => ("together", None, None, None),
        Rule::Apart(_) => ("apart", None, None, None),
        Rule::Nodes { nodes, is_strict, has_failback, .. } => {
            ("nodes", Some(nodes), Some(is_strict), Some(has_failback))
        }
    };
    json!({"rule": id, "kind": kind, "vms": rule.vms(), "nodes": nodes, "strict": strict, "failback": failback})
}
