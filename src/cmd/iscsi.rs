//! `cairn iscsi`.

use super::output::columns;
use super::{Context, act, ask};
use cairn_admin::Call;
use cairn_admin::actions::iscsi;
use cairn_admin::document::iscsi::Iscsi;
use cairn_admin::queries::cluster::ShowIscsi;

/// Subcommands of `cairn iscsi`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// List gateways, targets, LUNs and initiators
    Ls,
    Enable(Call<iscsi::Enable>),
    Disable(Call<iscsi::Disable>),
    Create(Call<iscsi::Create>),
    Set(Call<iscsi::Set>),
    Connect(Call<iscsi::Connect>),
    Secret(Call<iscsi::NewSecret>),
    Move(Call<iscsi::Move>),
    Rm(Call<iscsi::Remove>),
}

/// Runs a subcommand of `cairn iscsi`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Ls => ask(context, &ShowIscsi {}, |iscsi| tables(&iscsi)),
        Command::Enable(call) => act(context, &call),
        Command::Disable(call) => act(context, &call),
        Command::Create(call) => act(context, &call),
        Command::Set(call) => act(context, &call),
        Command::Connect(call) => act(context, &call),
        Command::Secret(call) => act(context, &call),
        Command::Move(call) => act(context, &call),
        Command::Rm(call) => act(context, &call),
    }
}

fn tables(Iscsi { gateways, targets }: &Iscsi) -> String {
    let mut text = if gateways.is_empty() {
        "No machine serves iSCSI: run `cairn iscsi enable MACHINE=ADDRESS`.\n".to_owned()
    } else {
        let rows = gateways.iter().map(|it| [it.machine.clone(), it.portals.join(" "), it.state.clone()]);
        columns(["MACHINE", "PORTALS", "STATE"], rows)
    };
    for (machine, refused) in gateways.iter().filter_map(|it| Some((&it.machine, it.refused.as_ref()?))) {
        text += &format!("{machine} last refused a login at {refused}\n");
    }
    for target in targets {
        let owner = target.owner.as_ref().map(|owner| format!(" on {owner}")).unwrap_or_default();
        text += &format!("\nTarget {} ({}): {}{owner}\n", target.name, target.iqn, target.state);
        let luns =
            target.luns.iter().map(|it| [it.number.to_string(), it.image.clone(), it.identifier.clone()]);
        text += &columns(["LUN", "IMAGE", "IDENTIFIER"], luns);
        for (number, fault) in target.luns.iter().filter_map(|it| Some((it.number, it.fault.as_ref()?))) {
            text += &format!("LUN {number} cannot be opened: {fault}\n");
        }
        let initiators = target.initiators.iter().map(|it| [it.name.clone(), it.sessions.to_string()]);
        text += &columns(["INITIATOR", "SESSIONS"], initiators);
    }
    text
}
