//! `cairn notify`: who is told by mail or webhook when something happens.

use super::output::columns;
use super::session::{block_on, now_ms};
use super::{Context, Format, print, print_json, text};
use crate::cmd::act;
use cairn_admin::Call;
use cairn_admin::actions::notify::{self, read};
use cairn_mon_api::notices::{Address, Target};
use cairn_types::Timestamp;
use serde_json::{Value, json};

/// Subcommands of `cairn notify`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// Add a notification target
    #[command(subcommand)]
    Add(Add),
    /// List notification targets with their delivery status
    Ls,
    Test(Call<notify::Test>),
    Rm(Call<notify::Remove>),
}

/// Runs a subcommand of `cairn notify`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Add(command) => add(context, command),
        Command::Ls => ls(context),
        Command::Test(call) => act(context, &call),
        Command::Rm(call) => act(context, &call),
    }
}

/// Subcommands of `cairn notify add`.
#[derive(clap::Subcommand)]
pub enum Add {
    Mail(Call<notify::Mail>),
    Webhook(Call<notify::Webhook>),
}

/// Runs a subcommand of `cairn notify add`.
pub fn add(context: &Context, command: Add) -> anyhow::Result<()> {
    match command {
        Add::Mail(call) => act(context, &call),
        Add::Webhook(call) => act(context, &call),
    }
}

/// Kind of a target, and where it is.
fn place(target: &Target) -> (&'static str, String) {
    match &target.address {
        Address::Mail { to, server, port, .. } => ("mail", format!("{} by {server}:{port}", to.join(", "))),
        Address::Webhook { url, .. } => ("webhook", url.0.clone()),
    }
}

fn ls(context: &Context) -> anyhow::Result<()> {
    let map = block_on(async { read(&context.session().await?).await })?;
    if context.format == Format::Json {
        let document = |(name, target): (&String, &Target)| {
            let (kind, to) = place(target);
            let failure = target.failure.as_ref();
            let failure = failure.map(|failure| json!({"since_ms": failure.since, "why": failure.why}));
            json!({
                "name": name,
                "kind": kind,
                "to": to,
                "sent_ms": target.sent_at,
                "waiting": map.waiting(name).count(),
                "failure": failure,
            })
        };
        return print_json(&map.targets.iter().map(document).collect::<Vec<Value>>());
    }
    let now = Timestamp(now_ms());
    print(&columns(
        ["NAME", "KIND", "TO", ">LAST SENT", ">WAITING", "PROBLEM"],
        map.targets.iter().map(|(name, target)| {
            let (kind, to) = place(target);
            [
                name.clone(),
                kind.to_owned(),
                to,
                target.sent_at.map_or("-".to_owned(), |at| format!("{} ago", text::age(now.since_ms(at)))),
                map.waiting(name).count().to_string(),
                target.failure.as_ref().map_or("-".to_owned(), |failure| failure.why.clone()),
            ]
        }),
    ))
}
