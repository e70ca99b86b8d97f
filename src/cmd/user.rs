//! `cairn user`, `cairn group` and `cairn token`: who may use the page and the API.

use super::output::columns;
use super::session::{block_on, now_ms};
use super::{Context, Format, print, print_json, provider, text};
use crate::cmd::act;
use cairn_admin::Call;
use cairn_admin::actions::user;
use cairn_api::document::{activity, users};
use cairn_mon_api::users::UserMap;
use cairn_types::Timestamp;
use serde::Serialize;

/// Subcommands of `cairn user`.
#[derive(clap::Subcommand)]
pub enum Command {
    Create(Call<user::Create>),
    /// List the users
    Ls,
    Set(Call<user::Set>),
    Passwd(Call<user::Passwd>),
    RotateSessionKey(Call<user::RotateSessionKey>),
    /// Show the audit log, newest entry last
    Log,
    /// Manage the identity provider for single sign-on (OpenID Connect)
    #[command(subcommand)]
    Provider(provider::Command),
    Rm(Call<user::Remove>),
}

/// Runs a subcommand of `cairn user`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Create(call) => act(context, &call),
        Command::Ls => ls(context),
        Command::Set(call) => act(context, &call),
        Command::Passwd(call) => act(context, &call),
        Command::RotateSessionKey(call) => act(context, &call),
        Command::Log => log(context),
        Command::Provider(command) => provider::run(context, command),
        Command::Rm(call) => act(context, &call),
    }
}

/// Subcommands of `cairn group`.
#[derive(clap::Subcommand)]
pub enum GroupCommand {
    Create(Call<user::CreateGroup>),
    Set(Call<user::SetGroup>),
    /// List the groups
    Ls,
    Rm(Call<user::RemoveGroup>),
}

/// Runs a subcommand of `cairn group`.
pub fn run_group(context: &Context, command: GroupCommand) -> anyhow::Result<()> {
    match command {
        GroupCommand::Create(call) => act(context, &call),
        GroupCommand::Set(call) => act(context, &call),
        GroupCommand::Ls => ls_groups(context),
        GroupCommand::Rm(call) => act(context, &call),
    }
}

/// Subcommands of `cairn token`.
#[derive(clap::Subcommand)]
pub enum TokenCommand {
    Create(Call<user::CreateToken>),
    /// List the tokens, without their secrets
    Ls,
    Rm(Call<user::RemoveToken>),
}

/// Runs a subcommand of `cairn token`.
pub fn run_token(context: &Context, command: TokenCommand) -> anyhow::Result<()> {
    match command {
        TokenCommand::Create(call) => act(context, &call),
        TokenCommand::Ls => ls_tokens(context),
        TokenCommand::Rm(call) => act(context, &call),
    }
}

fn ls(context: &Context) -> anyhow::Result<()> {
    let users = users::users(&read(context)?);
    show(context, ["NAME", "ROLES", "GROUPS", ">AGE"], &users, |user| {
        [user.name.clone(), list(&user.roles), list(&user.groups), age(user.created_ms)]
    })
}

fn log(context: &Context) -> anyhow::Result<()> {
    let changes = block_on(async { Ok(activity::read(&context.session().await?.mon).await?) })?;
    if context.format == Format::Json {
        return print_json(&changes);
    }
    let rows = changes.into_iter().map(|change| {
        let why = change.failure.filter(|_| change.state == "failed");
        let outcome = why.map_or(change.state.to_owned(), |why| format!("failed: {why}"));
        [age(change.at_ms), change.who, change.command, outcome]
    });
    print(&columns([">AGE", "WHO", "COMMAND THAT DOES THE SAME", "OUTCOME"], rows))
}

fn ls_groups(context: &Context) -> anyhow::Result<()> {
    let groups = users::groups(&read(context)?);
    show(context, ["NAME", "ROLES", "USERS"], &groups, |group| {
        [group.name.clone(), list(&group.roles), list(&group.users)]
    })
}

fn ls_tokens(context: &Context) -> anyhow::Result<()> {
    let (tokens, now) = (users::tokens(&read(context)?), Timestamp(now_ms()));
    show(context, ["NAME", "ROLES", ">EXPIRES IN", ">AGE"], &tokens, |token| {
        let left = token.expires_ms.map(|expires| match expires.since_ms(now) {
            0 => "expired".to_owned(),
            left => text::age(left),
        });
        let left = left.unwrap_or("-".to_owned());
        [token.name.clone(), list(&token.roles), left, age(token.created_ms)]
    })
}

fn read(context: &Context) -> anyhow::Result<UserMap> {
    block_on(async { Ok(context.session().await?.mon.users().await?) })
}

fn age(since: Timestamp) -> String {
    text::age(Timestamp(now_ms()).since_ms(since))
}

fn list(items: &[impl ToString]) -> String {
    let items: Vec<String> = items.iter().map(ToString::to_string).collect();
    if items.is_empty() { "-".to_owned() } else { items.join(", ") }
}

fn show<T: Serialize, const N: usize>(
    context: &Context,
    names: [&str; N],
    items: &[T],
    row: impl Fn(&T) -> [String; N],
) -> anyhow::Result<()> {
    match context.format {
        Format::Json => print_json(&items),
        Format::Text => print(&columns(names, items.iter().map(row))),
    }
}
