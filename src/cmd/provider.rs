//! `cairn user provider`: who else may say who somebody is.

use super::notify::secret;
use super::session::block_on;
use super::{Context, Format, print, print_json, print_line};
use cairn_mon_api::Request;
use cairn_mon_api::provider::{Provider, ProviderCommand};
use serde_json::json;
use std::path::PathBuf;

/// Subcommands of `cairn user provider`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// Let people sign in by OpenID Connect
    Set {
        /// Address of the provider, such as `https://id.example.org`
        issuer: String,
        /// Id that the provider has given to this cluster
        #[arg(long, value_name = "ID")]
        client_id: String,
        /// File with the secret that belongs to the id, or - for the standard input. It is not shown again
        #[arg(long, value_name = "FILE")]
        secret_file: Option<PathBuf>,
        /// Claim with the groups of a person, or "" to keep the groups that users have here
        #[arg(long, value_name = "NAME", default_value = "groups")]
        groups_claim: String,
    },
    /// Show the provider
    Show,
    /// Let people sign in by password only
    Rm,
}

/// Runs a subcommand.
pub fn run(context: &Context, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Set { issuer, client_id, secret_file, groups_claim } => {
            let client_secret = secret_file.as_deref().map(secret).transpose()?;
            let provider = Provider { issuer: issuer.clone(), client_id, client_secret, groups_claim };
            change(context, ProviderCommand::Set(provider))?;
            let line = format!(
                "{issuer} can sign people in. Allow it to send them back to https://MACHINE:{}/api/v1/login/answer, for each machine.",
                cairn_agent::web::PORT
            );
            print_line(context.format, &line, &json!({"issuer": issuer}))
        }
        Command::Show => {
            let map = block_on(async { Ok(context.session().await?.mon.provider().await?) })?;
            let document = map.provider.as_ref().map(|provider| {
                json!({
                    "issuer": provider.issuer,
                    "client_id": provider.client_id,
                    "has_secret": provider.client_secret.is_some(),
                    "groups_claim": provider.groups_claim,
                })
            });
            match (context.format, map.provider) {
                (Format::Json, _) => print_json(&document),
                (Format::Text, Some(Provider { issuer, client_id, groups_claim, .. }))
                    if groups_claim.is_empty() =>
                {
                    print(&format!("{issuer} knows this cluster as {client_id}, and tells no groups.\n"))
                }
                (Format::Text, Some(Provider { issuer, client_id, groups_claim, .. })) => print(&format!(
                    "{issuer} knows this cluster as {client_id}, and tells groups as {groups_claim}.\n"
                )),
                (Format::Text, None) => print("There is none: people sign in by password.\n"),
            }
        }
        Command::Rm => {
            change(context, ProviderCommand::Remove)?;
            print_line(context.format, "People sign in by password only.", &json!({"removed": true}))
        }
    }
}

fn change(context: &Context, command: ProviderCommand) -> anyhow::Result<()> {
    block_on(async { Ok(context.session().await?.mon.change(Request::Provider(command)).await?) })?;
    Ok(())
}
