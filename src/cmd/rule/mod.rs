//! `cairn rule`: where VMs may run.

use super::Context;
use super::output::columns;
use crate::cmd::act;
use crate::cmd::ask;
use cairn_admin::Call;
use cairn_admin::actions::rule;
use cairn_admin::document::rules::HaRule;
use cairn_admin::queries::vms::ListRules;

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
    ask(context, &ListRules {}, |rules| {
        let rows = rules.iter().map(|rule| [rule.rule.to_string(), rule.vms.join(", "), describe(rule)]);
        columns([">RULE", "VMS", "RUN"], rows)
    })
}

fn describe(rule: &HaRule) -> String {
    let Some(nodes) = &rule.nodes else { return rule.kind.to_owned() };
    let nodes: Vec<String> = nodes.iter().map(|(node, priority)| format!("{node}={priority}")).collect();
    let strict = if rule.strict == Some(true) { ", and nowhere else" } else { "" };
    let failback = if rule.failback == Some(true) { "" } else { ", without failback" };
    format!("on {}{strict}{failback}", nodes.join(", "))
}
