//! `node.toml`: the name and the addresses of a machine.

use crate::document::{self, Document};
use crate::{ConfError, Layout};
use cairn_net::Listen;
use cairn_types::{EntityKind, EntityName, IpAddrs, ParseEntityNameError, SocketAddrs};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::path::Path;

/// Configuration of a machine that belongs to a cluster of several.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeConf {
    /// Name of the machine. Its monitor and mgr have the same id, and CRUSH knows it as a host.
    pub name: String,
    /// Addresses for clients and daemons.
    pub address: IpAddrs,
    /// Addresses for other OSDs.
    pub cluster_address: IpAddrs,
    /// Address on which its daemons listen instead, if the others only lead to it.
    pub bind: Option<IpAddr>,
    /// Address of a node agent that signs certificates: this machine's, if it has the CA key.
    pub authority: SocketAddrs,
    /// Whether the machine has a monitor and no data.
    pub witness: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Form {
    version: u32,
    name: String,
    address: IpAddrs,
    cluster_address: IpAddrs,
    #[serde(skip_serializing_if = "Option::is_none")]
    bind: Option<IpAddr>,
    authority: SocketAddrs,
    #[serde(default)]
    witness: bool,
}

impl Document for Form {
    fn version(&self) -> u32 {
        self.version
    }
}

impl NodeConf {
    /// Checks that `name` can be the name of a machine.
    pub fn check_name(name: &str) -> Result<(), ParseEntityNameError> {
        EntityName::new(EntityKind::Client, name).map(drop)
    }

    /// Loads the configuration of a machine; `None` for a cluster of `cairn up`.
    pub fn load(layout: &Layout) -> Result<Option<Self>, ConfError> {
        let path = layout.node_conf();
        if !path.exists() {
            return Ok(None);
        }
        let Form { name, address, cluster_address, bind, authority, witness, .. } = document::read(&path)?;
        match NodeConf::check_name(&name) {
            Ok(()) => Ok(Some(NodeConf { name, address, cluster_address, bind, authority, witness })),
            Err(error) => Err(ConfError::Value { path, key: "name", why: error.to_string() }),
        }
    }

    /// Name of the machine's client.
    pub fn client(&self) -> EntityName {
        self.entity(EntityKind::Client)
    }

    /// Name of the machine's entity of this kind, which is not an OSD.
    pub fn entity(&self, kind: EntityKind) -> EntityName {
        EntityName::new(kind, &self.name).expect("the name was checked")
    }

    /// Replaces the address of the authority in the configuration of a machine.
    pub fn set_authority(&self, layout: &Layout, authority: SocketAddrs) -> Result<(), ConfError> {
        NodeConf { authority, ..self.clone() }.write(&layout.node_conf())
    }

    /// The addresses on which the authority of this machine listens.
    pub fn authority_listen(&self) -> SocketAddrs {
        Listen { published: self.authority, bind: self.bind }.sockets()
    }

    pub(crate) fn write(&self, path: &Path) -> Result<(), ConfError> {
        let NodeConf { name, address, cluster_address, bind, authority, witness } = self.clone();
        let version = document::VERSION;
        let form = Form { version, name, address, cluster_address, bind, authority, witness };
        document::write(path, "This machine, as the cluster knows it.", &form)
            .map_err(|source| ConfError::Write { path: path.to_owned(), source })
    }
}
