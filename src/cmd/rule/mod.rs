//! `cairn rule`: where VMs may run.

use super::output::columns;
use super::session::block_on;
use super::{Context, Format, print, print_json};
use crate::cmd::act;
use cairn_admin::Call;
use cairn_admin::actions::rule;
use cairn_ha::{Rule, RuleId};
use serde_json::{Value, json};

/// Subcommands of `cairn rule`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// Add a rule; it is rejected if it cannot be met together with the others
    #[command(subcommand)]
    Add(Add),
    /// List the rules
    Ls,
    Rm(Call<rule::Remove>),
}

/// Runs a subcommand of `cairn rule`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Add(command) => add(context, command),
        Command::Ls => ls(context),
        Command::Rm(call) => act(context, &call),
    }
}

/// Subcommands of `cairn rule add`.
#[derive(clap::Subcommand)]
pub enum Add {
    Nodes(Call<rule::Nodes>),
    Together(Call<rule::Together>),
    Apart(Call<rule::Apart>),
}

/// Runs a subcommand of `cairn rule add`.
pub fn add(context: &Context, command: Add) -> anyhow::Result<()> {
    match command {
        Add::Nodes(call) => act(context, &call),
        Add::Together(call) => act(context, &call),
        Add::Apart(call) => act(context, &call),
    }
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
