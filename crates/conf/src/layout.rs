//! Paths within the directory of a cluster.
//!
//! ```text
//! DIR/cairn.toml              configuration of the client; its existence marks the directory of a cluster
//! DIR/node.toml              name and addresses of the machine, in a cluster of several
//! DIR/ca/{ca.pem,ca.key}      certificate and private key of the cluster's CA
//! DIR/client.admin/           certificate and key of the client
//! DIR/mon.a/daemon.toml …     one directory for each daemon: configuration, certificate, key, data
//! DIR/n1/ …                   local nodes of `cairn up`: each like DIR, with a file `local` and no daemons
//! DIR/mon.backup            copy of what only the monitors have, for `cairn mon rebuild`
//! DIR/run/NAME.pid            process id of a daemon
//! DIR/log/NAME.log            log of a daemon
//! ```

use crate::document;
use crate::{ClientConf, ConfError, DaemonConf, IdentityFiles, NodeConf};
use cairn_types::{EntityKind, EntityName, IpAddrs};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

/// Name of a daemon's configuration file in its directory.
pub(crate) const DAEMON_CONF: &str = "daemon.toml";

/// The hosts of `cairn up` that become nodes.
pub const LOCAL_NODES: [&str; 3] = ["n1", "n2", "n3"];

/// Directory of a cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Layout {
    dir: PathBuf,
}

impl Layout {
    /// Returns the layout of `dir`, which need not exist.
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Layout { dir: dir.into() }
    }

    /// Path of the directory itself.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns whether the directory contains a cluster.
    pub fn exists(&self) -> bool {
        self.client_conf().exists()
    }

    /// Path of the client's configuration.
    pub fn client_conf(&self) -> PathBuf {
        self.dir.join("cairn.toml")
    }

    /// Path of the machine's configuration. A cluster of `cairn up` has none.
    pub fn node_conf(&self) -> PathBuf {
        self.dir.join("node.toml")
    }

    /// Path of the empty file that marks a local node of `cairn up`.
    pub fn local_mark(&self) -> PathBuf {
        self.dir.join("local")
    }

    /// For a local node, the cluster's directory, which has its OSDs.
    pub fn local_cluster(&self) -> Option<Layout> {
        Some(Layout::new(self.dir.parent().filter(|_| self.local_mark().is_file())?))
    }

    /// The local nodes in this directory.
    pub fn local_nodes(&self) -> Vec<Layout> {
        let all = LOCAL_NODES.into_iter().map(|name| Layout::new(self.dir.join(name)));
        all.filter(|node| node.local_mark().is_file()).collect()
    }

    /// Path of the CA certificate.
    pub fn ca_cert(&self) -> PathBuf {
        self.dir.join("ca/ca.pem")
    }

    /// Path of the CA's certificate by its predecessor.
    pub fn ca_chain(&self) -> PathBuf {
        self.dir.join("ca/chain.pem")
    }

    /// Path of the CA's private key.
    pub fn ca_key(&self) -> PathBuf {
        self.dir.join("ca/ca.key")
    }

    /// The keys that open all disks with basic protection.
    pub fn cluster_keys(&self) -> PathBuf {
        self.dir.join("cluster.key")
    }

    /// Path of the copy of what only the monitors have. The node agent keeps it.
    pub fn mon_backup(&self) -> PathBuf {
        self.dir.join("mon.backup")
    }

    /// Directory of a daemon or client.
    pub fn entity_dir(&self, name: &EntityName) -> PathBuf {
        self.dir.join(name.to_string())
    }

    /// Path of a daemon's configuration.
    pub fn daemon_conf(&self, name: &EntityName) -> PathBuf {
        self.entity_dir(name).join(DAEMON_CONF)
    }

    /// Directory of the pid files.
    pub fn run_dir(&self) -> PathBuf {
        self.dir.join("run")
    }

    /// Directory of the logs.
    pub fn log_dir(&self) -> PathBuf {
        self.dir.join("log")
    }

    /// Path of a daemon's pid file.
    pub fn pid_file(&self, name: &EntityName) -> PathBuf {
        self.run_dir().join(format!("{name}.pid"))
    }

    /// Path of a daemon's log.
    pub fn log_file(&self, name: &EntityName) -> PathBuf {
        self.log_dir().join(format!("{name}.log"))
    }

    /// Names of the daemons in this directory: monitors, OSDs, mgrs, each kind in order.
    pub fn daemons(&self) -> Result<Vec<EntityName>, ConfError> {
        let read = || -> io::Result<Vec<EntityName>> {
            let mut found = Vec::new();
            for entry in std::fs::read_dir(&self.dir)? {
                let Some(name) = entry?.file_name().to_str().and_then(|name| name.parse().ok()) else {
                    continue;
                };
                if self.daemon_conf(&name).is_file() && !self.is_staged(&name) {
                    found.push(name);
                }
            }
            Ok(found)
        };
        let mut names = read().map_err(|source| ConfError::Read { path: self.dir.clone(), source })?;
        names.retain(|name| name.kind() != EntityKind::Client);
        names.sort_by_key(|name| (name.kind(), name.osd_id(), name.id().to_owned()));
        Ok(names)
    }

    /// Whether this is the directory in which another daemon is being created. A real name may end in `.new`, too.
    fn is_staged(&self, name: &EntityName) -> bool {
        name.id().ends_with(".new")
            && !DaemonConf::load(&self.daemon_conf(name)).is_ok_and(|conf| conf.name == *name)
    }

    /// Certificates and keys of the client and the daemons in this directory.
    pub fn identities(&self) -> Result<Vec<IdentityFiles>, ConfError> {
        let daemons = self.daemons()?;
        let of_daemons = daemons.iter().map(|name| Ok(DaemonConf::load(&self.daemon_conf(name))?.identity));
        let of_client = ClientConf::load(&self.client_conf())?.identity;
        std::iter::once(Ok(of_client)).chain(of_daemons).collect()
    }

    /// Replaces the CA certificates that the daemons and the client trust, if they differ.
    pub fn trust(&self, ca_pem: &str) -> Result<(), ConfError> {
        let path = self.ca_cert();
        if document::read_text(&path)? == ca_pem {
            return Ok(());
        }
        document::replace(&path, ca_pem.as_bytes(), document::PUBLIC)
            .map_err(|source| ConfError::Write { path, source })
    }

    /// Replaces the monitor addresses in all configurations of this directory.
    pub fn set_monitors(&self, monitors: &[SocketAddr]) -> Result<(), ConfError> {
        for name in self.daemons()? {
            DaemonConf::set_monitors(&self.daemon_conf(&name), monitors)?;
        }
        ClientConf::set_monitors(&self.client_conf(), monitors)
    }

    /// Replaces the addresses of this machine in all configurations of this directory. Ports stay. A second
    /// call completes one that was interrupted.
    pub fn set_addresses(
        &self,
        address: IpAddrs,
        cluster_address: IpAddrs,
        bind: Option<IpAddr>,
    ) -> Result<(), ConfError> {
        let Some(node) = NodeConf::load(self)? else { return Ok(()) };
        let mut monitors = Vec::new();
        for addr in ClientConf::load(&self.client_conf())?.monitors {
            let is_own = node.address.all().any(|ip| ip == addr.ip());
            let new = if is_own { address.at(addr.port()) } else { addr.into() };
            monitors.extend(new.all().filter(|addr| !monitors.contains(addr)).collect::<Vec<_>>());
        }
        for name in self.daemons()? {
            DaemonConf::set_addresses(&self.daemon_conf(&name), (address, cluster_address), bind)?;
        }
        self.set_monitors(&monitors)?;
        let is_authority = node.authority.ips() == node.address;
        let authority = if is_authority { address.at(node.authority.port()) } else { node.authority };
        // Last, since it has the former address until then.
        NodeConf { address, cluster_address, bind, authority, ..node }.write(&self.node_conf())
    }
}
