//! The machines of a cluster, and requests to change the list.

use crate::keys::{KeyCommand, KeyMap};
use crate::network_edit::Cidr;
use cairn_types::{EntityName, Epoch, HostName, SharedMap, Since, SocketAddrs, Timestamp, VariantSince};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

/// Number of a node. It is never reused, so that a machine that was removed cannot pass for a new one with
/// the same name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NodeId(pub u32);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A machine of the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeInfo {
    /// Number of the node.
    pub id: NodeId,
    /// Addresses at which clients reach its daemons, the preferred one first.
    pub public: Vec<IpAddr>,
    /// Addresses for traffic between OSDs. Empty if the public network carries it.
    pub cluster: Vec<IpAddr>,
    /// Address at which it signs certificates, on the machine that does.
    pub authority: Option<SocketAddrs>,
    /// Version of cairn on the machine, such as `0.1.0`.
    pub version: String,
    /// Labels that operators assign, such as `rack` = `r1`.
    pub labels: BTreeMap<String, String>,
    /// Time since which the machine is being serviced. Its OSDs are not marked out meanwhile.
    pub maintenance_since: Option<Timestamp>,
}

impl NodeInfo {
    pub const LOCAL_LABEL: &str = "cairn/local";
    /// The label of machines that have joined as witnesses.
    pub const WITNESS_LABEL: &str = "cairn/witness";

    /// Whether it is a node of `cairn up`. It shares its machine with the others, and has no monitor or mgr of its own.
    pub fn is_local(&self) -> bool {
        self.labels.contains_key(Self::LOCAL_LABEL)
    }
}

/// All machines of the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NodeMap {
    /// Version of the map. It increases with every change.
    pub epoch: Epoch,
    /// Number of the newest node, also if it was removed.
    pub last_id: u32,
    /// The machines by name.
    pub nodes: SharedMap<HostName, NodeInfo>,
    /// The newest crashes of daemons, by number.
    #[serde(default, with = "Since::<3>")]
    pub crashes: Vec<CrashRecord>,
    /// The protection of disk keys.
    #[serde(default, with = "Since::<3>")]
    pub keys: KeyMap,
    /// The subnet that live migrations prefer.
    #[serde(default, with = "Since::<3>")]
    pub migration_network: Option<Cidr>,
}

/// The crash of a daemon.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Crash {
    pub daemon: EntityName,
    /// Its machine.
    pub node: HostName,
    /// Time by the clock of that machine.
    pub time: Timestamp,
    /// Its panic, its last error, or the signal.
    pub reason: cairn_ha::Note,
}

/// One crash, or several of one daemon.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CrashRecord {
    /// Number of the record.
    pub id: u64,
    /// The newest of its crashes.
    pub last: Crash,
    /// Number of its crashes.
    pub count: u32,
    /// Whether an operator has acknowledged it.
    pub is_archived: bool,
}

/// A change to the list of machines.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum NodeCommand {
    /// Adds a node, or updates an existing one.
    Put {
        /// Name of the machine.
        name: HostName,
        /// Addresses for clients, the preferred one first.
        public: Vec<IpAddr>,
        /// Addresses for traffic between OSDs. May be empty.
        cluster: Vec<IpAddr>,
        /// Address at which it signs certificates.
        authority: Option<SocketAddrs>,
        /// Version of cairn on the machine.
        version: String,
        /// New labels. `None` keeps those that it has.
        labels: Option<BTreeMap<String, String>>,
    },
    /// Begins or ends the maintenance of a node.
    Maintenance {
        /// Name of the machine.
        name: HostName,
        /// Whether the machine is being serviced.
        on: bool,
    },
    Remove {
        /// Name of the machine.
        name: HostName,
    },
    /// Records the crash of a daemon.
    #[serde(with = "VariantSince::<3>")]
    Crashed(Crash),
    /// Acknowledges the crashes with these numbers.
    #[serde(with = "VariantSince::<3>")]
    ArchiveCrashes(Vec<u64>),
    /// A change to the protection of disk keys.
    #[serde(with = "VariantSince::<3>")]
    Keys(KeyCommand),
    /// Chooses the subnet for live migrations.
    #[serde(with = "VariantSince::<3>")]
    MigrationNetwork(Option<Cidr>),
}

impl From<KeyCommand> for crate::Request {
    fn from(command: KeyCommand) -> Self {
        crate::Request::Node(NodeCommand::Keys(command))
    }
}
