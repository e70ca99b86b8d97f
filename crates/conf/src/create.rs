//! Creation of a cluster on disk: its CA, certificates, and a directory for each daemon.

use crate::document::{self, SECRET, write_new};
use crate::identity::{CERT, KEY};
use crate::layout::DAEMON_CONF;
use crate::{
    ClientConf, CreateError, DaemonConf, IdentityFiles, Layout, MgrConf, MonConf, NodeConf, OsdConf, Role,
    Staging,
};
use crate::{identity, ports};
use cairn_net::{ClusterCa, Credentials, Validity};
use cairn_types::{EntityKind, EntityName, Fsid, SocketAddrs};
use std::collections::BTreeMap;
use std::fs::{DirBuilder, create_dir};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// Address of all daemons of a cluster that runs on one machine.
const LOCALHOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
/// Name of the CA certificate's file in the directory of a client.
const CA: &str = "ca.pem";
/// Id of the client with all permissions.
const ADMIN: &str = "admin";
/// Number of ports by kind of daemon. A monitor has one. A mgr has a second one for metrics, an OSD has a
/// second one for other OSDs.
const PORTS_OF_MON: usize = 1;
const PORTS_OF_OTHERS: usize = 2;

/// Size and parameters of a new cluster.
#[derive(Clone, Copy, Debug)]
pub struct ClusterPlan {
    /// Id of the cluster, drawn at random.
    pub fsid: Fsid,
    /// Current time, from which the certificates are valid.
    pub now: SystemTime,
    /// Number of monitors, named `mon.a` and so on. Each has its own host, from `n1`, and a mgr beside it.
    pub mons: u8,
    /// Number of OSDs, named `osd.0` and so on. Each has its own host, from `n1`.
    pub osds: u32,
    /// Size of each OSD's store in bytes.
    pub osd_bytes: u64,
    /// Random number that selects the range of ports.
    pub seed: u64,
}

/// Parameters of a daemon to add to a cluster.
#[derive(Clone, Debug)]
pub struct DaemonPlan {
    pub name: EntityName,
    /// Addresses of the monitors.
    pub monitors: Vec<SocketAddr>,
    /// Addresses at which others reach it; [`DaemonPlan::ports`] says how many.
    pub listen: Vec<SocketAddrs>,
    /// Host of an OSD in the CRUSH hierarchy.
    pub host: String,
    /// Size of an OSD's store in bytes.
    pub store_bytes: u64,
}

impl DaemonPlan {
    /// Number of addresses on which a daemon of this kind listens.
    pub fn ports(kind: EntityKind) -> usize {
        if kind == EntityKind::Mon { PORTS_OF_MON } else { PORTS_OF_OTHERS }
    }

    fn role(&self) -> Role {
        // The last address. It equals the first for a kind with only one port.
        let second = self.listen[self.listen.len() - 1];
        match self.name.kind() {
            EntityKind::Mon => Role::Mon(MonConf { data: PathBuf::from("data") }),
            EntityKind::Osd => Role::Osd(OsdConf {
                cluster_listen: second,
                store: PathBuf::from("store"),
                store_bytes: self.store_bytes,
                read_cache_bytes: None,
                discard: None,
                index_cache_bytes: None,
                memory_target_bytes: None,
                location: [("root", "default"), ("host", self.host.as_str())]
                    .map(|(level, name)| (level.to_owned(), name.to_owned()))
                    .into(),
            }),
            EntityKind::Mgr | EntityKind::Client => {
                Role::Mgr(MgrConf { metrics_listen: second.first, web_listen: None })
            }
        }
    }
}

/// Returns `a`, `b`, … `z`, then `m26` and so on.
fn letter(n: u8) -> String {
    if n < 26 { char::from(b'a' + n).to_string() } else { format!("m{n}") }
}

fn name(kind: EntityKind, id: &str) -> EntityName {
    EntityName::new(kind, id).expect("a letter or a number is an id")
}

/// Creates the directory of a new cluster. `fill` can add files to it before it gets its final name.
pub fn create_cluster<E: From<CreateError>>(
    layout: &Layout,
    plan: &ClusterPlan,
    fill: impl FnOnce(&Layout) -> Result<(), E>,
) -> Result<(), E> {
    let staging = Staging::begin(layout.dir())?;
    let staged = Layout::new(staging.path());
    write_cluster(&staged, plan)?;
    fill(&staged)?;
    Ok(staging.finish()?)
}

fn write_cluster(layout: &Layout, plan: &ClusterPlan) -> Result<(), CreateError> {
    let ca = ClusterCa::create(plan.fsid, plan.now)?;
    let kinds = [
        (EntityKind::Mon, plan.mons.into()),
        (EntityKind::Osd, plan.osds),
        (EntityKind::Mgr, plan.mons.into()),
    ];
    let wanted = kinds.iter().map(|(kind, count)| DaemonPlan::ports(*kind) * *count as usize).sum();
    let mut free = ports::free_ports(LOCALHOST.into(), wanted, plan.seed)?.into_iter();
    let founders: BTreeMap<String, SocketAddrs> = (0..plan.mons).map(letter).zip(free.by_ref()).collect();
    let monitors: Vec<SocketAddr> = founders.values().map(|addrs| addrs.first).collect();

    for dir in [layout.run_dir(), layout.log_dir()] {
        create_dir(&dir).map_err(CreateError::io("create", &dir))?;
    }
    write_ca(layout, ca.certificate_pem(), Some(&ca.key_pem()))?;
    for (kind, count) in kinds {
        for n in 0..count {
            let id = if kind == EntityKind::Osd { n.to_string() } else { letter(n as u8) };
            let listen = match kind {
                EntityKind::Mon => vec![founders[&id]],
                _ => free.by_ref().take(DaemonPlan::ports(kind)).collect(),
            };
            let daemon = DaemonPlan {
                name: name(kind, &id),
                monitors: monitors.clone(),
                listen,
                host: format!("n{}", n + 1),
                store_bytes: plan.osd_bytes,
            };
            let dir = layout.entity_dir(&daemon.name);
            make_private(&dir)?;
            let credentials = ca.issue(&daemon.name, Validity::from_now(plan.now))?;
            write_daemon(&dir, &daemon, None, ca.fsid(), &credentials)?;
        }
    }
    let admin = name(EntityKind::Client, ADMIN);
    let credentials = ca.issue(&admin, Validity::from_now(plan.now))?;
    write_client(layout, &admin, ca.fsid(), monitors, &credentials)
}

fn write_ca(layout: &Layout, certificate_pem: &str, key_pem: Option<&str>) -> Result<(), CreateError> {
    let (cert, key) = (layout.ca_cert(), layout.ca_key());
    make_private(&layout.dir().join("ca"))?;
    write_new(&cert, certificate_pem.as_bytes(), document::PUBLIC)
        .map_err(CreateError::io("write", &cert))?;
    match key_pem {
        Some(pem) => write_new(&key, pem.as_bytes(), SECRET).map_err(CreateError::io("write", &key)),
        None => Ok(()),
    }
}

fn write_client(
    layout: &Layout,
    name: &EntityName,
    fsid: Fsid,
    monitors: Vec<SocketAddr>,
    credentials: &Credentials,
) -> Result<(), CreateError> {
    let dir = layout.entity_dir(name);
    make_private(&dir)?;
    identity::write(&dir, credentials).map_err(CreateError::io("write to", &dir))?;
    let own = |file| PathBuf::from(name.to_string()).join(file);
    let identity = IdentityFiles { ca: PathBuf::from("ca/ca.pem"), cert: own(CERT), key: own(KEY) };
    Ok(ClientConf { path: layout.client_conf(), fsid, monitors, identity }.write()?)
}

/// Creates a directory that only its owner can access.
fn make_private(dir: &Path) -> Result<(), CreateError> {
    DirBuilder::new().mode(0o700).create(dir).map_err(CreateError::io("create", dir))
}

fn write_daemon(
    dir: &Path,
    plan: &DaemonPlan,
    bind: Option<IpAddr>,
    fsid: Fsid,
    credentials: &Credentials,
) -> Result<(), CreateError> {
    identity::write(dir, credentials).map_err(CreateError::io("write to", dir))?;
    let conf = DaemonConf {
        path: dir.join(DAEMON_CONF),
        name: plan.name.clone(),
        fsid,
        monitors: plan.monitors.clone(),
        listen: plan.listen[0],
        bind,
        pid_file: Some(PathBuf::from(format!("../run/{}.pid", plan.name))),
        identity: IdentityFiles {
            ca: PathBuf::from("../ca/ca.pem"),
            cert: PathBuf::from(CERT),
            key: PathBuf::from(KEY),
        },
        role: plan.role(),
    };
    Ok(conf.write()?)
}

/// Creates the directory of a new daemon in an existing cluster. `fill` can add files to it before it gets
/// its final name.
pub fn create_daemon<E: From<CreateError>>(
    layout: &Layout,
    plan: &DaemonPlan,
    credentials: &Credentials,
    fill: impl FnOnce(&Path) -> Result<(), E>,
) -> Result<(), E> {
    let fsid = ClientConf::load(&layout.client_conf()).map_err(CreateError::from)?.fsid;
    let bind = NodeConf::load(layout).map_err(CreateError::from)?.and_then(|node| node.bind);
    let staging = match Staging::begin(&layout.entity_dir(&plan.name)) {
        // An agent that was killed here tries again, without an operator to clean up.
        Err(CreateError::HalfMade { path })
            if !layout
                .daemons()
                .map_err(CreateError::from)?
                .iter()
                .any(|name| layout.entity_dir(name) == path) =>
        {
            std::fs::remove_dir_all(&path).map_err(CreateError::io("remove", &path))?;
            Staging::begin(&layout.entity_dir(&plan.name))?
        }
        begun => begun?,
    };
    write_daemon(staging.path(), plan, bind, fsid, credentials)?;
    fill(staging.path())?;
    Ok(staging.finish()?)
}

/// Fills a directory with everything that a client needs: `cairn.toml`, the CA certificate, its own certificate and key.
/// It gets its name with [`Staging::finish`].
pub fn stage_client(
    dir: &Path,
    fsid: Fsid,
    monitors: Vec<SocketAddr>,
    credentials: &Credentials,
) -> Result<Staging, CreateError> {
    let staging = Staging::begin(dir)?;
    let ca = staging.path().join(CA);
    write_new(&ca, credentials.ca_pem.as_bytes(), document::PUBLIC).map_err(CreateError::io("write", &ca))?;
    identity::write(staging.path(), credentials).map_err(CreateError::io("write to", staging.path()))?;
    let identity = IdentityFiles { ca: CA.into(), cert: CERT.into(), key: KEY.into() };
    ClientConf { path: staging.path().join("cairn.toml"), fsid, monitors, identity }.write()?;
    Ok(staging)
}

/// Files of a machine that belongs to a cluster of several.
#[derive(Clone, Debug)]
pub struct NodePlan {
    /// The machine.
    pub node: NodeConf,
    /// Id of the cluster.
    pub fsid: Fsid,
    /// Addresses of the monitors.
    pub monitors: Vec<SocketAddr>,
    /// Private key of the CA, on the machine that signs certificates.
    pub ca_key_pem: Option<String>,
    /// Certificate and key of the machine's client, `client.NAME`.
    pub client: Credentials,
    /// The first daemons.
    pub daemons: Vec<(DaemonPlan, Credentials)>,
}

/// Creates the directory of a machine. `fill` can add files to it before it gets its final name.
pub fn create_node<E: From<CreateError>>(
    layout: &Layout,
    plan: &NodePlan,
    fill: impl FnOnce(&Layout) -> Result<(), E>,
) -> Result<(), E> {
    let staging = Staging::begin(layout.dir())?;
    let staged = Layout::new(staging.path());
    write_node(&staged, plan)?;
    fill(&staged)?;
    Ok(staging.finish()?)
}

fn write_node(layout: &Layout, plan: &NodePlan) -> Result<(), CreateError> {
    for dir in [layout.run_dir(), layout.log_dir()] {
        create_dir(&dir).map_err(CreateError::io("create", &dir))?;
    }
    write_ca(layout, &plan.client.ca_pem, plan.ca_key_pem.as_deref())?;
    for (daemon, credentials) in &plan.daemons {
        let dir = layout.entity_dir(&daemon.name);
        make_private(&dir)?;
        write_daemon(&dir, daemon, plan.node.bind, plan.fsid, credentials)?;
    }
    plan.node.write(&layout.node_conf())?;
    write_client(layout, &plan.node.client(), plan.fsid, plan.monitors.clone(), &plan.client)
}

/// Loads the CA with its private key. Only machines that sign certificates have it.
pub fn read_ca(layout: &Layout) -> Result<ClusterCa, CreateError> {
    let (cert, key) = (document::read_text(&layout.ca_cert())?, document::read_text(&layout.ca_key())?);
    let chain = layout.ca_chain();
    let chain = if chain.exists() { document::read_text(&chain)? } else { String::new() };
    Ok(ClusterCa::from_pem(&cert, &chain, &key)?)
}

/// Replaces the CA of this machine. The key is written last: until then the old CA goes on.
pub fn replace_ca(layout: &Layout, ca: &ClusterCa) -> Result<(), CreateError> {
    let replace = |path: PathBuf, text: &str, mode| {
        document::replace(&path, text.as_bytes(), mode).map_err(CreateError::io("write", path))
    };
    replace(layout.ca_chain(), ca.chain_pem(), document::PUBLIC)?;
    replace(layout.ca_cert(), ca.certificate_pem(), document::PUBLIC)?;
    replace(layout.ca_key(), &ca.key_pem(), SECRET)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ConfError;
    use std::collections::BTreeSet;
    use std::os::unix::fs::PermissionsExt;

    fn plan() -> ClusterPlan {
        ClusterPlan {
            fsid: Fsid([7; 16]),
            now: SystemTime::now(),
            mons: 3,
            osds: 12,
            osd_bytes: 1 << 30,
            seed: 1234,
        }
    }

    fn made() -> (tempfile::TempDir, Layout) {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path().join("cluster"));
        create_cluster(&layout, &plan(), |_| Ok::<_, CreateError>(())).unwrap();
        (dir, layout)
    }

    fn files(dir: &Path, found: &mut Vec<PathBuf>) {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() { files(&path, found) } else { found.push(path) }
        }
    }

    #[test]
    fn every_daemon_can_be_started_from_its_directory() {
        let (_dir, layout) = made();
        let names: Vec<String> = layout.daemons().unwrap().iter().map(ToString::to_string).collect();
        let osds: Vec<String> = (0..12).map(|n| format!("osd.{n}")).collect();
        let wanted = [
            &["mon.a", "mon.b", "mon.c"].map(String::from)[..],
            &osds,
            &["mgr.a", "mgr.b", "mgr.c"].map(String::from),
        ];
        assert_eq!(names, wanted.concat());

        let client = ClientConf::load(&layout.client_conf()).unwrap();
        assert_eq!(client.load_identity().unwrap().name().to_string(), "client.admin");
        let mut listens = BTreeSet::new();
        for name in layout.daemons().unwrap() {
            let conf = DaemonConf::load(&layout.daemon_conf(&name)).unwrap();
            assert_eq!(conf.name, name);
            conf.load_identity().unwrap();
            assert_eq!(conf.monitors, client.monitors);
            assert!(listens.insert(conf.listen.first));
            match conf.role {
                Role::Mon(_) => assert!(client.monitors.contains(&conf.listen.first)),
                Role::Osd(osd) => {
                    assert!(listens.insert(osd.cluster_listen.first));
                    assert_eq!(osd.location["host"], format!("n{}", name.osd_id().unwrap().0 + 1));
                }
                Role::Mgr(mgr) => assert!(listens.insert(mgr.metrics_listen)),
            }
        }
    }

    #[test]
    fn only_the_owner_can_read_private_keys() {
        let (_dir, layout) = made();
        let mut all = Vec::new();
        files(layout.dir(), &mut all);
        let secret: Vec<_> = all
            .iter()
            .filter(|path| std::fs::read_to_string(path).unwrap().contains("PRIVATE KEY"))
            .collect();
        assert_eq!(secret.len(), 3 + 12 + 3 + 2);
        for path in secret {
            assert_eq!(std::fs::metadata(path).unwrap().permissions().mode() & 0o777, 0o600, "{path:?}");
        }
    }

    #[test]
    fn a_failed_creation_leaves_no_files() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path().join("cluster"));
        let failed = create_cluster(&layout, &plan(), |staged| {
            assert!(staged.exists() && !layout.exists());
            Err(CreateError::Exists { path: PathBuf::from("store") })
        });
        assert!(failed.is_err());
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_daemon_is_added_to_a_cluster() {
        let (_dir, layout) = made();
        let client = ClientConf::load(&layout.client_conf()).unwrap();
        let plan = DaemonPlan {
            name: "mon.d".parse().unwrap(),
            monitors: client.monitors.clone(),
            listen: ports::free_ports(LOCALHOST.into(), 1, 99).unwrap(),
            host: "n4".to_owned(),
            store_bytes: 0,
        };
        let credentials =
            read_ca(&layout).unwrap().issue(&plan.name, Validity::from_now(SystemTime::now())).unwrap();
        create_daemon(&layout, &plan, &credentials, |_| Ok::<_, CreateError>(())).unwrap();
        let again = create_daemon(&layout, &plan, &credentials, |_| Ok::<_, CreateError>(()));
        assert!(matches!(again, Err(CreateError::NotEmpty { .. })), "{again:?}");
        let conf = DaemonConf::load(&layout.daemon_conf(&plan.name)).unwrap();
        conf.load_identity().unwrap();
        assert_eq!(conf.listen, plan.listen[0]);

        let more = [client.monitors, vec![plan.listen[0].first]].concat();
        layout.set_monitors(&more).unwrap();
        for name in layout.daemons().unwrap() {
            assert_eq!(DaemonConf::load(&layout.daemon_conf(&name)).unwrap().monitors, more);
        }
        assert_eq!(ClientConf::load(&layout.client_conf()).unwrap().monitors, more);
    }

    #[test]
    fn a_daemon_that_is_being_created_is_not_listed() {
        let (_dir, layout) = made();
        let before = layout.daemons().unwrap();
        let create = |name: &str| {
            let listen = ports::free_ports(LOCALHOST.into(), 1, 99).unwrap();
            let (name, monitors) = (name.parse().unwrap(), vec![listen[0].first]);
            let plan = DaemonPlan { name, monitors, listen, host: String::new(), store_bytes: 0 };
            let credentials =
                read_ca(&layout).unwrap().issue(&plan.name, Validity::from_now(SystemTime::now()));
            let listed = layout.daemons().unwrap();
            create_daemon(&layout, &plan, &credentials.unwrap(), |_| {
                assert_eq!(layout.daemons().unwrap(), listed);
                Ok::<_, CreateError>(())
            })
        };
        // A crash has left this.
        create_dir(layout.dir().join("mon.d.new")).unwrap();
        create("mon.d").unwrap();
        create("mon.e.new").unwrap();
        assert!(create("mon.e").is_err(), "it must not remove mon.e.new");
        assert_eq!(layout.daemons().unwrap().len(), before.len() + 2);
    }

    #[test]
    fn a_certificate_of_another_cluster_or_daemon_is_refused() {
        let (_dir, layout) = made();
        let other = tempfile::tempdir().unwrap();
        let second = Layout::new(other.path().join("cluster"));
        let plan = ClusterPlan { fsid: Fsid([8; 16]), ..plan() };
        create_cluster(&second, &plan, |_| Ok::<_, CreateError>(())).unwrap();

        let [zero, one]: [EntityName; 2] = ["osd.0", "osd.1"].map(|name| name.parse().unwrap());
        let mut conf = DaemonConf::load(&layout.daemon_conf(&zero)).unwrap();
        conf.identity = DaemonConf::load(&layout.daemon_conf(&one)).unwrap().identity;
        assert!(matches!(conf.load_identity(), Err(ConfError::OtherName { .. })));
        conf.identity = DaemonConf::load(&second.daemon_conf(&zero)).unwrap().identity;
        assert!(matches!(conf.load_identity(), Err(ConfError::OtherCluster { .. })));
        conf.identity.ca = layout.ca_cert();
        let error = conf.load_identity().unwrap_err().to_string();
        assert!(error.contains("of cluster 08080808-"), "{error}");
    }
}
