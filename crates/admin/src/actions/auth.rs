//! Who may connect, and what each may do.

use super::ceph_client;
use super::prelude::*;
use crate::document::ceph::CephStatus;
use crate::document::clients::KeyOwner;
use cairn_ceph::namespaces::{access, rights_of};
use cairn_conf::{ClientConf, CreateError, stage_client};
use cairn_machine::DEFAULT_DIR;
use cairn_mon_api::ceph::{CephCommand, Key};
use cairn_mon_api::{AuthCommand, Hypervisor, PoolGrant};
use cairn_net::Identity;
use cairn_node::authority::credentials;
use cairn_types::{AuthKey, EntityKind, EntityName, HostName, OsdMap, PoolAccess, Rights};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

const WRITES_KEY: &str = "writes a private key to the caller's machine";
/// Where a caller of the API is told to put a client's files.
const REMOTE_DIR: &str = "/etc/ceph";

outputs! {
    /// A client, and the directory with its key.
    Keyed {
        name: String,
        dir: String,
        /// In the API: the texts of its files by name. The cluster does not keep them.
        #[serde(skip_serializing_if = "Option::is_none")]
        files: Option<BTreeMap<String, String>>,
        /// In the API: how Ceph's clients use them, once they are in `dir`.
        #[serde(skip_serializing_if = "Option::is_none")]
        instructions: Option<String>,
    }
    /// A hypervisor, and the pools or namespaces that it may write, and only read.
    Granted { name: String, pools: Vec<String>, read_pools: Vec<String> }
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
        let layout = admin.own_layout()?;
        let conf = ClientConf::load(&layout.client_conf())?;
        let (dir, staged) = if admin.is_local() {
            let dir = self.out.clone().unwrap_or_else(|| name.id().into());
            (dir.clone(), dir)
        } else {
            (REMOTE_DIR.into(), layout.run_dir().join(name.to_string()))
        };
        // Otherwise the client would lose the Ceph protocol with its old key.
        let ceph = Some(CephStatus::read(admin.mon()).await?);
        let ceph = ceph.filter(|ceph| self.ceph || ceph.clients.contains(&name.to_string()));
        let credentials = credentials(&layout, name).await?;
        let staging = stage_client(&staged, conf.fsid, conf.monitors.clone(), &credentials).map_err(
            |error| match error {
                CreateError::NotEmpty { path } | CreateError::Exists { path } => crate::error::exists(
                    format!("{} already exists: name another directory with --out", path.display()),
                ),
                error => error.into(),
            },
        )?;
        let (own, key) = (Identity::try_from(&credentials)?.key(), Key(cairn_net::random_bytes()));
        ceph.iter().try_for_each(|ceph| ceph_client::write(&staging, &dir, ceph, name, &key))?;
        let files = (!admin.is_local()).then(|| texts_in(staging.path())).transpose()?;
        admin.change(Request::Auth(command(own))).await?;
        let (dir, mut instructions) = (dir.display().to_string(), String::new());
        if let Some(ceph) = &ceph {
            let retry =
                || format!("{name} has no usable key yet: run `cairn auth rotate {} --ceph`", name.id());
            let set = CephCommand::SetKey { name: name.clone(), beside: own.hash, key };
            admin.change(Request::Ceph(set)).await.with_context(retry)?;
            let map = admin.mon().osd_map().await.with_context(retry)?;
            let owners = KeyOwner::all(admin.mon()).await.with_context(retry)?;
            let mut places = Vec::from_iter(
                owners.into_iter().filter(|it| it.name == name.to_string()).flat_map(|it| it.pools),
            );
            places.sort_by_key(|(place, access)| {
                (*access != PoolAccess::Write, grant(&map, place, *access).ok())
            });
            let any = map.pools.values().map(|pool| &pool.name);
            if let Some(pool) = places.iter().map(|(place, _)| place).chain(any).next().cloned() {
                let usual = ceph_client::at_usual_port(&conf, ceph).await;
                instructions = ceph_client::instructions(&dir, usual.as_ref().unwrap_or(ceph), name, &pool);
            }
        }
        if admin.is_local() {
            staging.finish()?;
        }
        let shown = files.as_ref().map(|_| instructions.trim().to_owned());
        Ok((Keyed { name: name.to_string(), dir, files, instructions: shown }, instructions))
    }
}

fn texts_in(dir: &Path) -> std::io::Result<BTreeMap<String, String>> {
    let text = |file: std::fs::DirEntry| {
        Ok((file.file_name().display().to_string(), std::fs::read_to_string(file.path())?))
    };
    dir.read_dir()?.map(|file| text(file?)).collect()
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
    #[command(flatten)]
    pools: Pools,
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

/// What a hypervisor may use.
#[derive(clap::Args)]
struct Pools {
    /// Pool, or POOL/NAMESPACE, whose images a hypervisor may use; more than one can be given
    #[arg(long, value_name = "POOL")]
    pool: Vec<String>,
    /// Pool, or POOL/NAMESPACE, whose images a hypervisor may only read
    #[arg(long, value_name = "POOL")]
    read_pool: Vec<String>,
}

fn grant(map: &OsdMap, place: &str, access: PoolAccess) -> anyhow::Result<PoolGrant> {
    let (name, namespace) =
        place.split_once('/').map_or((place, None), |(pool, rest)| (pool, Some(rest.into())));
    match map.pool_by_name(name) {
        Some((pool, _)) => Ok(PoolGrant { pool, namespace, access }),
        None => Err(missing(format!("there is no pool '{name}': `cairn pool ls` lists them"))),
    }
}

impl Pools {
    /// A sentence for each. It is no error, because a key may come before its namespace.
    async fn missing_namespaces(&self, admin: &Admin) -> String {
        let mut text = String::new();
        for place in self.pool.iter().chain(&self.read_pool) {
            if place.contains('/')
                && let Ok(client) = admin.client().await
                && let Err(cairn_client::ClientError::NoPool { .. }) = client.pool_or_namespace(place).await
            {
                text += &format!(
                    "\nThe namespace {place} does not exist yet: `rbd namespace create {place}` makes it."
                );
            }
        }
        text
    }

    fn grants(&self, map: &OsdMap) -> anyhow::Result<Vec<PoolGrant>> {
        let read = self.read_pool.iter().map(|place| grant(map, place, PoolAccess::Read));
        self.pool.iter().map(|place| grant(map, place, PoolAccess::Write)).chain(read).collect()
    }
}

impl Action for Create {
    const COMMAND: &str = "auth create";
    const RIGHT: &str = USERS;
    type Output = Keyed;

    fn dir(&self) -> Option<&Path> {
        Some(&self.to.dir)
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        // Such a key would also open the monitors' secrets and the machines' disks, which no role does.
        if self.kind == Kind::Operator && !admin.is_local() {
            return Err(invalid(
                "the key of an operator is made only on a machine of the cluster, with `cairn auth create`",
            ));
        }
        let grants = self.pools.grants(&admin.mon().osd_map().await?)?;
        if grants.is_empty() == (self.kind == Kind::Hypervisor) {
            return Err(invalid("a hypervisor needs --pool or --read-pool, and other kinds have none"));
        }
        let rights = match self.kind {
            Kind::Operator => Rights::Operator,
            Kind::Monitoring => Rights::Monitoring,
            Kind::Hypervisor => rights_of(&grants),
        };
        let name = &self.entity.name;
        let command = |key| {
            if grants.iter().any(|grant| grant.namespace.is_some()) {
                AuthCommand::Put(Hypervisor { name: name.clone(), grants, key: Some(key), cephx_key: None })
            } else {
                AuthCommand::Create { name: name.clone(), key, rights }
            }
        };
        let (keyed, ceph) = self.to.write(admin, name, command).await?;
        let missing = self.pools.missing_namespaces(admin).await;
        done(
            format!(
                "{name} may connect: `cairn --conf {}/cairn.toml` uses its key.{missing}{ceph}",
                keyed.dir
            ),
            keyed,
        )
    }
}

/// Set the pools and namespaces of a hypervisor, which keeps its keys
///
/// Give all that it may use from now on. Running clients need no restart.
#[derive(clap::Args)]
pub struct Set {
    /// Its name, such as hv1
    #[arg(value_parser = parse_name)]
    name: EntityName,
    #[command(flatten)]
    pools: Pools,
    /// Also take rights away; disks that it has open there get errors
    #[arg(long)]
    force: bool,
}

impl Action for Set {
    const COMMAND: &str = "auth set";
    const RIGHT: &str = USERS;
    type Output = Granted;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (name, map) = (&self.name, admin.mon().osd_map().await?);
        let grants = self.pools.grants(&map)?;
        if grants.is_empty() {
            bail!("give --pool or --read-pool; `cairn auth revoke` takes all rights away");
        }
        if let Some(both) = self.pools.pool.iter().find(|place| self.pools.read_pool.contains(place)) {
            bail!("'{both}' is given with --pool and with --read-pool: choose one");
        }
        let (rights, owners) = (rights_of(&grants), KeyOwner::all(admin.mon()).await?);
        let is_meant = |owner: &KeyOwner| owner.name == name.to_string() && !owner.keys.is_empty();
        if let Some(mut lost) = owners.into_iter().find(is_meant).filter(|_| !self.force) {
            lost.pools.retain(|place, had| {
                grant(&map, place, *had)
                    .is_ok_and(|it| access(&rights, it.pool, &it.namespace.unwrap_or_default()) < Some(*had))
            });
            if !lost.pools.is_empty() {
                bail!(
                    "{name} would lose its rights on {}, and its disks there would fail: list them too, or add --force",
                    lost.places()
                );
            }
        }
        admin.change(Request::Auth(AuthCommand::set_grants(&map, name.clone(), grants))).await?;
        let (pools, read_pools) = (self.pools.pool.clone(), self.pools.read_pool.clone());
        let missing = self.pools.missing_namespaces(admin).await;
        done(
            format!("The pools of {name} are set. Its keys stay the same.{missing}"),
            Granted { name: name.to_string(), pools, read_pools },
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
