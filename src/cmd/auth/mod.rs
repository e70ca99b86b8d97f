//! `cairn auth`: manages who may connect, and what each may do.

mod authority;
mod create;
mod ls;

use super::session::{Session, block_on};
use super::{Context, done, print_line};
use crate::local::{self, DEFAULT_DIR};
use anyhow::bail;
use cairn_conf::{ClientConf, Layout, stage_client};
use cairn_mon_api::{AuthCommand, Request};
use cairn_net::Identity;
use cairn_node::authority::credentials;
use cairn_types::{AuthKey, EntityKind, EntityName};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Subcommands of `cairn auth`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// List who may connect, and what each may do
    Ls,
    Create(create::Args),
    Rotate(Rotate),
    Revoke(Revoke),
    /// Forget a revoked entity, so that its name is free; the certificate of a daemon works again
    Rm(Entity),
    ReplaceAuthority(authority::Args),
}

/// A client or daemon.
#[derive(clap::Args)]
pub struct Entity {
    /// Its name, such as hv1 or osd.3
    #[arg(value_parser = parse_name)]
    name: EntityName,
}

/// Make a new key and certificate for a client
///
/// Older keys work on until `cairn auth revoke NAME --old-key`.
#[derive(clap::Args)]
pub struct Rotate {
    #[command(flatten)]
    entity: Entity,
    #[command(flatten)]
    to: Target,
}

/// Refuse an entity from now on, whatever certificate it shows
///
/// Its connections end within seconds. What it had open, such as the disks of its virtual machines, gets errors. With a
/// machine, all of its daemons are revoked.
#[derive(clap::Args)]
pub struct Revoke {
    #[command(flatten)]
    entity: Entity,
    /// Refuse only the keys from before the last `cairn auth rotate`
    #[arg(long)]
    old_key: bool,
}

/// Where the files of a client go.
#[derive(clap::Args)]
struct Target {
    /// Directory to make for the client's files [default: the name of the client]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Directory of the cluster
    #[arg(long, default_value = DEFAULT_DIR)]
    dir: PathBuf,
}

/// Parses the name of an entity. A client can be named without `client.`.
fn parse_name(text: &str) -> Result<EntityName, String> {
    let client = || EntityName::new(EntityKind::Client, text);
    text.parse()
        .or_else(|_| client())
        .map_err(|_| format!("invalid name '{text}': write a client as hv1 and a daemon as osd.3"))
}

/// Runs a subcommand of `cairn auth`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<ExitCode> {
    done(match command {
        Command::Ls => ls::run(context),
        Command::ReplaceAuthority(args) => authority::run(context, &args),
        Command::Create(args) => create::run(context, &args),
        Command::Rotate(Rotate { entity: Entity { name }, to }) => rotate(context, &name, &to),
        Command::Revoke(args) => revoke(context, args),
        Command::Rm(Entity { name }) => {
            change(context, AuthCommand::Remove { name: name.clone() })?;
            print_line(context.format, &format!("{name} is forgotten."), &json!({"removed": name}))
        }
    })
}

fn revoke(context: &Context, Revoke { entity: Entity { name }, old_key }: Revoke) -> anyhow::Result<()> {
    if *super::session::conf(context)?.load_identity()?.name() == name && !old_key {
        bail!("{name} is who asks: revoke it as another operator");
    }
    let (command, line) = match old_key {
        true => (
            AuthCommand::RevokeOldKeys { name: name.clone() },
            format!("{name} may connect with its newest key alone."),
        ),
        false => (
            AuthCommand::Revoke { name: name.clone() },
            format!("{name} is revoked: its connections end within seconds."),
        ),
    };
    change(context, command)?;
    print_line(
        context.format,
        &line,
        &json!({"name": name, "state": if old_key { "allowed" } else { "revoked" }}),
    )
}

fn change(context: &Context, command: AuthCommand) -> anyhow::Result<()> {
    block_on(async {
        context.session().await?.mon.change(Request::Auth(command)).await?;
        Ok(())
    })
}

fn rotate(context: &Context, name: &EntityName, to: &Target) -> anyhow::Result<()> {
    let layout = local::open(&to.dir)?;
    let add_key = async |_: &Session, key| Ok(AuthCommand::AddKey { name: name.clone(), key });
    let dir = block_on(write_files(&layout, name, to.out.as_deref(), add_key))?;
    let line = format!(
        "The new key of {name} is in {0}, for `cairn --conf {0}/cairn.toml`. Older ones work until \
         `cairn auth revoke {1} --old-key`.",
        dir.display(),
        name.id()
    );
    print_line(context.format, &line, &json!({"name": name, "dir": dir}))
}

/// Makes a directory with a new key, a certificate and a configuration for a client. `command` tells the monitors of the
/// key. If anything fails, nothing is left behind.
async fn write_files(
    layout: &Layout,
    name: &EntityName,
    out: Option<&Path>,
    command: impl AsyncFnOnce(&Session, AuthKey) -> anyhow::Result<AuthCommand>,
) -> anyhow::Result<PathBuf> {
    if name.kind() != EntityKind::Client {
        bail!("{name} is a daemon: its machine makes its certificate");
    }
    let conf = ClientConf::load(&layout.client_conf())?;
    let session = Session::start(&conf).await?;
    let dir = out.map_or_else(|| PathBuf::from(name.id()), Path::to_owned);
    let credentials = credentials(layout, name).await?;
    let staging = stage_client(&dir, conf.fsid, conf.monitors, &credentials)?;
    let key = Identity::try_from(&credentials)?.key();
    session.mon.change(Request::Auth(command(&session, key).await?)).await?;
    staging.finish()?;
    Ok(dir)
}
