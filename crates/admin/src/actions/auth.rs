//! Who may connect, and what each may do.

use super::ceph_client;
use super::prelude::*;
use crate::document::ceph::CephStatus;
use crate::local::DEFAULT_DIR;
use cairn_conf::{ClientConf, CreateError, stage_client};
use cairn_mon_api::AuthCommand;
use cairn_mon_api::ceph::{CephCommand, Key};
use cairn_net::Identity;
use cairn_node::authority::credentials;
use cairn_types::{AuthKey, EntityKind, EntityName, HostName, Level, OsdMap, PoolAccess, PoolId, Rights};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

const WRITES_KEY: &str = "writes a private key to the caller's machine";

outputs! {
    /// A client, and the directory with its key.
    Keyed { name: String, dir: String }
    /// A client or daemon that is `allowed` or `revoked`.
    Revoked { name: String, state: String }
}

/// Parses the name of an entity. A client can be named without `client.`.
fn parse_name(text: &str) -> Result<EntityName, String> {
    let client = || EntityName::new(EntityKind::Client, text);
    text.parse()
        .or_else(|_| client())
        .map_err(|_| format!("invalid name '{text}': write a client as hv1 and a daemon as osd.3"))
}

/// Returns sentences about what the removal of a machine means for the CA key. Fails if the cluster would be left
/// without one, unless that `is_meant`.
pub(super) async fn key_after_removal(
    admin: &Admin,
    node: &HostName,
    is_meant: bool,
) -> anyhow::Result<String> {
    let (nodes, checks) = (admin.mon().nodes().await?.nodes, admin.mon().node_stop_checks().await?);
    if nodes.get(node).is_none_or(|info| info.authority.is_none()) {
        return Ok(String::new());
    }
    let runs = |name: &str| checks.get(name).is_some_and(|check| !check.is_down);
    let others = nodes.iter().filter(|(name, info)| *name != node && info.authority.is_some());
    let others: Vec<&str> = others.map(|(name, _)| name.as_str()).collect();
    let restore = "restore its ca/ca.key on another machine with `cairn auth recover --key FILE`";
    match others.iter().copied().any(runs) {
        false if is_meant => Ok(format!("\nNo running machine has the CA key now: {restore}.")),
        false => bail!(
            "no running machine but {node} has the CA key, without which no machine or OSD can be added and certificates \
             expire: first {restore}, or give --last-key"
        ),
        true => Ok(format!(
            "\nThe CA key stays on {}. {node} deletes its copy when its node agent next reaches the cluster. If somebody else \
             may get its system disk, run `cairn auth replace-authority`.",
            others.join(", ")
        )),
    }
}

/// A client or daemon.
#[derive(clap::Args)]
struct Entity {
    /// Its name, such as hv1 or osd.3
    #[arg(value_parser = parse_name)]
    name: EntityName,
}

/// Where the files of a client go.
#[derive(clap::Args)]
struct Target {
    /// Directory to create for the client's files [default: the name of the client]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Also write ceph.conf and a keyring, for clients of the Ceph protocol
    #[arg(long)]
    ceph: bool,
    /// Directory of the cluster
    #[arg(long, default_value = DEFAULT_DIR)]
    dir: PathBuf,
}

impl Target {
    /// Makes a directory with a new key, a certificate and a configuration for a client. `command` tells the monitors of
    /// the key. If anything fails, no file is left behind. Also returns the instructions for Ceph's clients.
    async fn write(
        &self,
        admin: &Admin,
        name: &EntityName,
        command: impl FnOnce(AuthKey) -> AuthCommand,
    ) -> anyhow::Result<(Keyed, String)> {
        if name.kind() != EntityKind::Client {
            bail!("{name} is a daemon: its machine makes its certificate");
        }
        let layout = admin.layout()?;
        let conf = ClientConf::load(&layout.client_conf())?;
        let dir = self.out.clone().unwrap_or_else(|| name.id().into());
        if self.ceph && admin.mon().osd_map().await?.levels.cluster == Level::FIRST {
            bail!("--ceph needs level 2, but the cluster has level 1: `cairn upgrade finish` raises it");
        }
        // Otherwise the client would lose the Ceph protocol with its old key.
        let ceph = Some(CephStatus::read(admin.mon()).await?);
        let ceph = ceph.filter(|ceph| self.ceph || ceph.clients.contains(&name.to_string()));
        let credentials = credentials(&layout, name).await?;
        let staging = stage_client(&dir, conf.fsid, conf.monitors.clone(), &credentials).map_err(
            |error| match error {
                CreateError::NotEmpty { path } | CreateError::Exists { path } => {
                    anyhow::anyhow!("{} already exists: name another directory with --out", path.display())
                }
                error => error.into(),
            },
        )?;
        let (own, key) = (Identity::try_from(&credentials)?.key(), Key(cairn_net::random_bytes()));
        ceph.iter().try_for_each(|ceph| ceph_client::write(&staging, &dir, ceph, name, &key))?;
        admin.change(Request::Auth(command(own))).await?;
        let (dir, mut instructions) = (dir.display().to_string(), String::new());
        if let Some(ceph) = &ceph {
            let retry =
                || format!("{name} has no usable key yet: run `cairn auth rotate {} --ceph`", name.id());
            let set = CephCommand::SetKey { name: name.clone(), beside: own.hash, key };
            admin.change(Request::Ceph(set)).await.with_context(retry)?;
            let map = admin.mon().osd_map().await.with_context(retry)?;
            let access = |pool| map.rights(name, &own.hash)?.on_pool(pool);
            if let Some((_, pool)) = map.pools.iter().rev().max_by_key(|(id, _)| access(**id)) {
                let usual = ceph_client::at_usual_port(&conf, ceph).await;
                instructions =
                    ceph_client::instructions(&dir, usual.as_ref().unwrap_or(ceph), name, &pool.name);
            }
        }
        staging.finish()?;
        Ok((Keyed { name: name.to_string(), dir }, instructions))
    }
}

/// Create a client with its own key, certificate and rights
///
/// Writes a directory with all that the client needs: copy it to where the client runs, and use it with
/// `cairn --conf DIR/cairn.toml`. It has a private key, so treat it as a password.
#[derive(clap::Args)]
pub struct Create {
    #[command(flatten)]
    entity: Entity,
    /// Type of client
    #[arg(long, value_enum)]
    kind: Kind,
    /// Pool whose images a hypervisor may use; more than one can be given
    #[arg(long, value_name = "POOL")]
    pool: Vec<String>,
    /// Pool whose images a hypervisor may only read
    #[arg(long, value_name = "POOL")]
    read_pool: Vec<String>,
    #[command(flatten)]
    to: Target,
}

/// Kind of a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
enum Kind {
    /// Uses the images of some pools
    Hypervisor,
    /// Reads the state of the cluster, but no data
    Monitoring,
    /// May do everything
    Operator,
}

fn pools(map: &OsdMap, args: &Create) -> anyhow::Result<BTreeMap<PoolId, PoolAccess>> {
    let read = args.read_pool.iter().map(|name| (name, PoolAccess::Read));
    let mut pools = BTreeMap::new();
    for (name, access) in read.chain(args.pool.iter().map(|name| (name, PoolAccess::Write))) {
        match map.pool_by_name(name) {
            Some((pool, _)) => pools.insert(pool, access),
            None => bail!("there is no pool '{name}': `cairn pool ls` lists them"),
        };
    }
    Ok(pools)
}

impl Action for Create {
    const COMMAND: &str = "auth create";
    const RIGHT: &str = USERS;
    const NO_ROUTE: Option<&str> = Some(WRITES_KEY);
    type Output = Keyed;

    fn dir(&self) -> Option<&Path> {
        Some(&self.to.dir)
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let has_pools = !self.pool.is_empty() || !self.read_pool.is_empty();
        if has_pools != (self.kind == Kind::Hypervisor) {
            bail!("a hypervisor needs --pool or --read-pool, and other kinds have none");
        }
        let rights = match self.kind {
            Kind::Operator => Rights::Operator,
            Kind::Monitoring => Rights::Monitoring,
            Kind::Hypervisor => Rights::Hypervisor { pools: pools(&admin.mon().osd_map().await?, self)? },
        };
        let name = &self.entity.name;
        let (keyed, ceph) =
            self.to.write(admin, name, |key| AuthCommand::Create { name: name.clone(), key, rights }).await?;
        done(
            format!("{name} may connect: `cairn --conf {}/cairn.toml` uses its key.{ceph}", keyed.dir),
            keyed,
        )
    }
}

/// Issue a new key and certificate for a client
///
/// Older keys stay valid until `cairn auth revoke NAME --old-key`.
#[derive(clap::Args)]
pub struct Rotate {
    #[command(flatten)]
    entity: Entity,
    #[command(flatten)]
    to: Target,
}

impl Action for Rotate {
    const COMMAND: &str = "auth rotate";
    const RIGHT: &str = USERS;
    const NO_ROUTE: Option<&str> = Some(WRITES_KEY);
    type Output = Keyed;

    fn dir(&self) -> Option<&Path> {
        Some(&self.to.dir)
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let name = &self.entity.name;
        let (keyed, ceph) =
            self.to.write(admin, name, |key| AuthCommand::AddKey { name: name.clone(), key }).await?;
        let text = format!(
            "The new key of {name} is in {0}, for `cairn --conf {0}/cairn.toml`. Older ones work until \
             `cairn auth revoke {1} --old-key`.{ceph}",
            keyed.dir,
            name.id()
        );
        done(text, keyed)
    }
}

/// Revoke the access of a client, daemon or machine
///
/// Its connections end within seconds. What it had open, such as the disks of its virtual machines, gets errors. With a
/// machine, all of its daemons are revoked.
#[derive(clap::Args)]
pub struct Revoke {
    #[command(flatten)]
    entity: Entity,
    /// Revoke only the keys from before the last `cairn auth rotate`
    #[arg(long)]
    old_key: bool,
}

impl Action for Revoke {
    const COMMAND: &str = "auth revoke";
    const RIGHT: &str = USERS;
    type Output = Revoked;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let name = self.entity.name.clone();
        let revoked = |state: &str| Revoked { name: name.to_string(), state: state.to_owned() };
        if self.old_key {
            admin.change(Request::Auth(AuthCommand::RevokeOldKeys { name: name.clone() })).await?;
            return done(format!("{name} may connect with its newest key alone."), revoked("allowed"));
        }
        if admin.session.name == name {
            bail!("{name} is who asks: revoke it as another operator");
        }
        admin.change(Request::Auth(AuthCommand::Revoke { name: name.clone() })).await?;
        done(format!("{name} is revoked: its connections end within seconds."), revoked("revoked"))
    }
}

/// Remove a revoked entity and free its name; the certificate of a daemon becomes valid again
#[derive(clap::Args)]
pub struct Remove {
    /// Its name, such as hv1 or osd.3
    #[arg(value_parser = parse_name)]
    name: EntityName,
}

impl Action for Remove {
    const COMMAND: &str = "auth rm";
    const RIGHT: &str = USERS;
    type Output = Removed;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        admin.change(Request::Auth(AuthCommand::Remove { name: self.name.clone() })).await?;
        done(format!("{} is forgotten.", self.name), Removed { removed: self.name.to_string() })
    }
}
