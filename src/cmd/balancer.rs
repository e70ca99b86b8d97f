//! `cairn balancer`.

use super::{Context, act, table};
use crate::cmd::ask;
use cairn_admin::Call;
use cairn_admin::actions::balancer;
use cairn_admin::queries::cluster::ShowBalancer;
use cairn_api::document::balancer::progress;

/// Subcommands of `cairn balancer`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// Show the balancer's status
    Status,
    On(Call<balancer::On>),
    Off(Call<balancer::Off>),
}

/// Runs a subcommand of `cairn balancer`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Status => status(context),
        Command::On(call) => act(context, &call),
        Command::Off(call) => act(context, &call),
    }
}

fn status(context: &Context) -> anyhow::Result<()> {
    ask(context, &ShowBalancer {}, |balancer| {
        let fills = balancer.emptiest.zip(balancer.fullest);
        let fills = fills.map(|(low, high)| format!("{:.1} to {:.1} % full", low * 100.0, high * 100.0));
        table(&[
            ("state", format!("{}: {}", balancer.state, balancer.reason)),
            ("OSDs", fills.unwrap_or_else(|| "unknown".to_owned())),
            ("upmaps", balancer.upmaps.to_string()),
            ("movement", balancer.movement.as_ref().map_or("none".to_owned(), progress)),
        ])
    })
}
