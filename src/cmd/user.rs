//! `cairn user`, `cairn group` and `cairn token`: who may use the page and the API.

use super::notify::secret;
use super::output::columns;
use super::session::{block_on, now_ms};
use super::{Context, Format, print, print_json, print_line, provider, text};
use anyhow::bail;
use cairn_api::accounts::{hash_password, make_token, random_password};
use cairn_api::document::{activity, users};
use cairn_mon_api::Request;
use cairn_mon_api::notices::Secret;
use cairn_mon_api::rights::{Grant, Path, Role};
use cairn_mon_api::users::{UserCommand, UserMap};
use cairn_types::Timestamp;
use serde::Serialize;
use serde_json::json;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// Subcommands of `cairn user`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// Add a user, and print their password
    Create {
        /// Name of the user
        name: String,
        #[command(flatten)]
        roles: Roles,
        /// Group whose roles they have as well. May be given several times
        #[arg(long, value_name = "NAME")]
        group: Vec<String>,
        /// File with the password, or - for the standard input [default: a random one]
        #[arg(long, value_name = "FILE")]
        password_file: Option<PathBuf>,
    },
    /// List the users
    Ls,
    /// Replace the roles or groups of a user
    Set {
        /// Name of the user
        name: String,
        #[command(flatten)]
        roles: Roles,
        /// Group whose roles they have as well. May be given several times
        #[arg(long, value_name = "NAME")]
        group: Vec<String>,
        /// Take them out of all groups
        #[arg(long, conflicts_with = "group")]
        no_groups: bool,
    },
    /// Give a user another password, and end their sessions
    Passwd {
        /// Name of the user
        name: String,
        /// File with the password, or - for the standard input [default: a random one]
        #[arg(long, value_name = "FILE")]
        password_file: Option<PathBuf>,
    },
    /// List what people and programs have changed by the API, the newest last
    Log,
    /// Manage the provider of identities, by which people sign in without a password of cairn
    #[command(subcommand)]
    Provider(provider::Command),
    /// Remove a user, and end their sessions
    Rm {
        /// Name of the user
        name: String,
    },
}

/// Subcommands of `cairn group`.
#[derive(clap::Subcommand)]
pub enum GroupCommand {
    /// Add a group, or replace its roles
    Set {
        /// Name of the group
        name: String,
        #[command(flatten)]
        roles: Roles,
    },
    /// List the groups
    Ls,
    /// Remove a group without users
    Rm {
        /// Name of the group
        name: String,
    },
}

/// Subcommands of `cairn token`.
#[derive(clap::Subcommand)]
pub enum TokenCommand {
    /// Add a token for a program, and print it
    Create {
        /// Name of the token
        name: String,
        #[command(flatten)]
        roles: Roles,
        /// Time after which it is refused, such as 90d [default: never]
        #[arg(long, value_name = "TIME", value_parser = text::parse_duration)]
        expires: Option<Duration>,
    },
    /// List the tokens, without their secrets
    Ls,
    /// Remove a token
    Rm {
        /// Name of the token
        name: String,
    },
}

/// Options for roles.
#[derive(clap::Args)]
pub struct Roles {
    /// What they may do: viewer, vm-operator, operator or admin, for everything or such as viewer@/pools/vms. May be given
    /// several times
    #[arg(long, value_name = "ROLE[@PATH]", value_parser = parse_grant)]
    role: Vec<Grant>,
}

fn parse_grant(text: &str) -> Result<Grant, String> {
    let (role, path) = text.split_once('@').unwrap_or((text, "/"));
    Ok(Grant { role: role.parse::<Role>()?, path: path.parse::<Path>()? })
}

/// Runs a subcommand of `cairn user`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Create { name, roles: Roles { role }, group, password_file } => {
            if role.is_empty() && group.is_empty() {
                bail!("say what {name} may do, such as `cairn user create {name} --role operator`");
            }
            let (password, shown) = new_password(password_file)?;
            let hash = hash(&password)?;
            change(
                context,
                UserCommand::Create { name: name.clone(), password: hash, grants: role, groups: group },
            )?;
            let line =
                format!("{name} can sign in at https://MACHINE:{}{}", cairn_agent::web::PORT, told(&shown));
            print_line(context.format, &line, &json!({"name": name, "password": shown}))?;
        }
        Command::Ls => {
            let users = users::users(&read(context)?);
            show(context, ["NAME", "ROLES", "GROUPS", ">AGE"], &users, |user| {
                [user.name.clone(), list(&user.roles), list(&user.groups), age(user.created_ms)]
            })?;
        }
        Command::Set { name, roles: Roles { role }, group, no_groups } => {
            let grants = (!role.is_empty()).then_some(role);
            let groups = (no_groups || !group.is_empty()).then_some(group);
            if grants.is_none() && groups.is_none() {
                bail!("say what to change, such as `cairn user set {name} --role viewer`");
            }
            change(context, UserCommand::Set { name: name.clone(), grants, groups })?;
            print_line(context.format, &format!("{name} is changed."), &json!({"name": name}))?;
        }
        Command::Passwd { name, password_file } => {
            let (password, shown) = new_password(password_file)?;
            change(context, UserCommand::SetPassword { name: name.clone(), password: hash(&password)? })?;
            let line = format!("{name} has another password, and has to sign in again{}", told(&shown));
            print_line(context.format, &line, &json!({"name": name, "password": shown}))?;
        }
        Command::Log => {
            let log = block_on(async { Ok(context.session().await?.mon.activity().await?) })?;
            let changes = activity::all(&log);
            if context.format == Format::Json {
                return print_json(&changes).map(|()| ExitCode::SUCCESS);
            }
            let rows = changes.into_iter().map(|change| {
                let outcome = change.failure.map_or("done".to_owned(), |why| format!("failed: {why}"));
                [age(change.at_ms), change.who, change.command, outcome]
            });
            print(&columns([">AGE", "WHO", "COMMAND THAT DOES THE SAME", "OUTCOME"], rows))?;
        }
        Command::Provider(command) => provider::run(context, command)?,
        Command::Rm { name } => {
            change(context, UserCommand::Remove { name: name.clone() })?;
            removed(context, &name)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs a subcommand of `cairn group`.
pub fn run_group(context: &Context, command: GroupCommand) -> anyhow::Result<ExitCode> {
    match command {
        GroupCommand::Set { name, roles: Roles { role } } => {
            change(context, UserCommand::SetGroup { name: name.clone(), grants: role })?;
            let line = format!("Group {name} is set. `cairn user set USER --group {name}` adds somebody.");
            print_line(context.format, &line, &json!({"name": name}))?;
        }
        GroupCommand::Ls => {
            let groups = users::groups(&read(context)?);
            show(context, ["NAME", "ROLES", "USERS"], &groups, |group| {
                [group.name.clone(), list(&group.roles), list(&group.users)]
            })?;
        }
        GroupCommand::Rm { name } => {
            change(context, UserCommand::RemoveGroup { name: name.clone() })?;
            removed(context, &name)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs a subcommand of `cairn token`.
pub fn run_token(context: &Context, command: TokenCommand) -> anyhow::Result<ExitCode> {
    match command {
        TokenCommand::Create { name, roles: Roles { role }, expires } => {
            if role.is_empty() {
                bail!("say what it may do, such as `cairn token create {name} --role viewer`");
            }
            let (token, hash) = make_token(&name, std::array::from_fn(|_| cairn_net::random_u64()));
            let expires = expires.map(|after| Timestamp(now_ms()).plus_ms(after.as_millis() as u64));
            change(context, UserCommand::CreateToken { name: name.clone(), hash, grants: role, expires })?;
            let line = format!("{token}\nIt is not shown again. Send it as 'Authorization: Bearer TOKEN'.");
            print_line(context.format, &line, &json!({"name": name, "token": token, "expires_ms": expires}))?;
        }
        TokenCommand::Ls => {
            let (tokens, now) = (users::tokens(&read(context)?), Timestamp(now_ms()));
            show(context, ["NAME", "ROLES", ">EXPIRES IN", ">AGE"], &tokens, |token| {
                let left = token.expires_ms.map(|expires| match expires.since_ms(now) {
                    0 => "expired".to_owned(),
                    left => text::age(left),
                });
                let left = left.unwrap_or("-".to_owned());
                [token.name.clone(), list(&token.roles), left, age(token.created_ms)]
            })?;
        }
        TokenCommand::Rm { name } => {
            change(context, UserCommand::RemoveToken { name: name.clone() })?;
            removed(context, &name)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn read(context: &Context) -> anyhow::Result<UserMap> {
    block_on(async { Ok(context.session().await?.mon.users().await?) })
}

fn change(context: &Context, command: UserCommand) -> anyhow::Result<()> {
    block_on(async { Ok(context.session().await?.mon.change(Request::User(command)).await?) })?;
    Ok(())
}

fn removed(context: &Context, name: &str) -> anyhow::Result<()> {
    print_line(context.format, &format!("{name} is removed."), &json!({"removed": name}))
}

/// Returns a password, and a random one again to show it.
fn new_password(file: Option<PathBuf>) -> anyhow::Result<(Secret, Option<String>)> {
    match file {
        Some(file) => Ok((secret(&file)?, None)),
        None => {
            let password = random_password();
            Ok((password.clone(), Some(password.0)))
        }
    }
}

fn hash(password: &Secret) -> anyhow::Result<Secret> {
    hash_password(&password.0).map_err(anyhow::Error::msg)
}

fn told(password: &Option<String>) -> String {
    match password {
        Some(password) => format!(". The password is {password}"),
        None => ".".to_owned(),
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn roles_are_read_as_they_are_written() {
        for text in ["admin", "vm-operator@/vms/web-1", "viewer@/pools"] {
            assert_eq!(users::Role::from(&parse_grant(text).unwrap()).to_string(), text);
        }
        for (text, says) in [("root", "invalid role 'root'"), ("admin@vms", "invalid path 'vms'")] {
            assert!(parse_grant(text).unwrap_err().starts_with(says), "{text}");
        }
    }
}
