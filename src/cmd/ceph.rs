//! `cairn ceph`.

use super::{Context, act, table};
use crate::cmd::ask;
use cairn_admin::Call;
use cairn_admin::actions::ceph;
use cairn_admin::queries::cluster::ShowCeph;

/// Subcommands of `cairn ceph`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// Show whether the protocol is on, where clients connect, and which have a key
    Status,
    Enable(Call<ceph::Enable>),
    Disable(Call<ceph::Disable>),
}

/// Runs a subcommand of `cairn ceph`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Status => status(context),
        Command::Enable(call) => act(context, &call),
        Command::Disable(call) => act(context, &call),
    }
}

fn status(context: &Context) -> anyhow::Result<()> {
    ask(context, &ShowCeph {}, |ceph| {
        let protocol = match ceph.incomplete_clones {
            Some(count @ 1..) => {
                format!("on, but its clients refuse {count} of the clones: run `cairn ceph enable` again")
            }
            _ => if ceph.enabled { "on" } else { "off" }.to_owned(),
        };
        table(&[
            ("protocol", protocol),
            ("fsid", ceph.fsid),
            ("monitors", ceph.monitors.join(" ")),
            ("clients", if ceph.clients.is_empty() { "none".to_owned() } else { ceph.clients.join(" ") }),
        ])
    })
}
