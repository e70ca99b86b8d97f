//! `cairn user provider`: who else may say who somebody is.

use super::session::block_on;
use super::{Context, Format, print, print_json};
use crate::cmd::act;
use cairn_admin::Call;
use cairn_admin::actions::user;
use cairn_mon_api::provider::Provider;
use serde_json::json;

/// Subcommands of `cairn user provider`.
#[derive(clap::Subcommand)]
pub enum Command {
    Set(Call<user::SetProvider>),
    /// Show the identity provider
    Show,
    Rm(Call<user::RemoveProvider>),
}

/// Runs a subcommand of `cairn user provider`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Set(call) => act(context, &call),
        Command::Show => show(context),
        Command::Rm(call) => act(context, &call),
    }
}

fn show(context: &Context) -> anyhow::Result<()> {
    let map = block_on(async { Ok(context.session().await?.mon.provider().await?) })?;
    let document = map.provider.as_ref().map(|provider| {
        json!({
            "issuer": provider.issuer,
            "client_id": provider.client_id,
            "has_secret": provider.client_secret.is_some(),
            "groups_claim": provider.groups_claim,
            "trust_email": provider.trusts_email,
            "scopes": provider.scopes,
        })
    });
    match (context.format, map.provider) {
        (Format::Json, _) => print_json(&document),
        (Format::Text, Some(Provider { issuer, client_id, groups_claim, trusts_email, scopes, .. })) => {
            let groups = if groups_claim.is_empty() {
                "no groups".to_owned()
            } else {
                format!("groups as {groups_claim}")
            };
            let trust = if trusts_email { "Unverified e-mail addresses are accepted.\n" } else { "" };
            let scopes = if scopes.is_empty() { scopes } else { format!("More scopes: {scopes}\n") };
            print(&format!(
                "{issuer} knows this cluster as {client_id}, and tells {groups}.\n{trust}{scopes}"
            ))
        }
        (Format::Text, None) => print("There is none: people sign in by password.\n"),
    }
}
