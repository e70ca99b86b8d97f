//! `cairn user`, `cairn group` and `cairn token`: who may use the page and the API.

use super::output::columns;
use super::session::now_ms;
use super::{Context, provider, text};
use crate::cmd::act;
use crate::cmd::ask;
use cairn_admin::Call;
use cairn_admin::actions::user;
use cairn_admin::queries::users::{ListChanges, ListGroups, ListTokens, ListUsers};
use cairn_admin::query::Query;
use cairn_types::Timestamp;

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
    show(context, &ListUsers {}, ["NAME", "ROLES", "GROUPS", ">AGE"], |user| {
        [user.name.clone(), list(&user.roles), list(&user.groups), age(user.created_ms)]
    })
}

fn log(context: &Context) -> anyhow::Result<()> {
    ask(context, &ListChanges { last: None }, |changes| {
        let rows = changes.into_iter().map(|change| {
            let why = change.failure.filter(|_| change.state == "failed");
            let outcome = why.map_or(change.state.to_owned(), |why| format!("failed: {why}"));
            [age(change.at_ms), change.who, change.command, outcome]
        });
        columns([">AGE", "WHO", "COMMAND THAT DOES THE SAME", "OUTCOME"], rows)
    })
}

fn ls_groups(context: &Context) -> anyhow::Result<()> {
    show(context, &ListGroups {}, ["NAME", "ROLES", "USERS"], |group| {
        [group.name.clone(), list(&group.roles), list(&group.users)]
    })
}

fn ls_tokens(context: &Context) -> anyhow::Result<()> {
    let now = Timestamp(now_ms());
    show(context, &ListTokens {}, ["NAME", "ROLES", ">EXPIRES IN", ">AGE"], |token| {
        let left = token.expires_ms.map(|expires| match expires.since_ms(now) {
            0 => "expired".to_owned(),
            left => text::age(left),
        });
        let left = left.unwrap_or("-".to_owned());
        [token.name.clone(), list(&token.roles), left, age(token.created_ms)]
    })
}

fn age(since: Timestamp) -> String {
    text::age(Timestamp(now_ms()).since_ms(since))
}

fn list(items: &[impl ToString]) -> String {
    let items: Vec<String> = items.iter().map(ToString::to_string).collect();
    if items.is_empty() { "-".to_owned() } else { items.join(", ") }
}

fn show<T, const N: usize>(
    context: &Context,
    query: &impl Query<Output = Vec<T>>,
    names: [&str; N],
    row: impl Fn(&T) -> [String; N],
) -> anyhow::Result<()> {
    ask(context, query, |items| columns(names, items.iter().map(row)))
}
