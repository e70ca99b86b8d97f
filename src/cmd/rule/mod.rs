//! `cairn rule`: where VMs may run.

use super::output::columns;
use super::session::block_on;
use super::{Context, Format, print, print_json};
use crate::cmd::act;
use cairn_admin::Call;
use cairn_admin::actions::rule;
use cairn_admin::document::rules;
use cairn_ha::Rule;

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
        Format::Json => print_json(&rules::all(&state)),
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
