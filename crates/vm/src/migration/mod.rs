//! The way of a running guest to the process of its VM on another machine.
//!
//! ```text
//! QEMU ── unix socket ── process ══ TLS ══ process ── unix socket ── QEMU
//! ```
//!
//! The two processes have two connections: one for [`Message`]s, and one that carries QEMU's stream as it is. Each
//! proves by its certificate that it belongs to a machine of the cluster.

mod converge;
mod link;
mod receive;
mod send;

pub(crate) use converge::{PATIENCE, converge};
pub use link::{Link, LinkEvent};
pub use receive::{Receiver, receive};
pub(crate) use send::prepare_with;
pub use send::{Sent, begin, cancel, finish, prepare, progress, resume, settle, wait};

use crate::qemu::command::Accelerator;
use cairn_client::{Client, ClientError};
use cairn_mon_api::{Hardware, Query, Reading};
use cairn_mon_client::CallError;
use cairn_types::{HostName, Since, UnitSince};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;

/// Socket at which QEMU takes a guest from another machine.
pub const INCOMING: &str = "incoming";
/// Socket to which QEMU sends a guest to another machine.
pub const OUTGOING: &str = "outgoing";

/// What the two processes tell each other.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Message {
    /// The guest that is to come.
    Guest {
        /// What it consists of now. Its owner may have changed that for the next start.
        hardware: Box<Hardware>,
        /// How its instructions are executed. It must be the same on both machines.
        accelerator: Accelerator,
        /// Its owner has stopped its processors.
        is_paused: bool,
        /// The size that it knows of the disk in each slot, in bytes. A paused guest has not learnt of a new one.
        #[serde(default, with = "Since::<2>")]
        sizes: BTreeMap<u8, u64>,
        /// The processor on which it runs.
        #[serde(default, with = "Since::<3>")]
        processor: Option<cairn_ha::Processor>,
        /// See [`crate::run_dir::Start::hides_arch_capabilities`].
        #[serde(default, with = "Since::<4>")]
        hides_arch_capabilities: bool,
    },
    /// QEMU waits for the guest.
    Ready,
    /// The guest cannot be received, for this reason.
    Failed(String),
    /// The guest does not run here any more. What is sent to it should reach the other machine.
    Stopped,
    /// The guest's kernel has panicked. QEMU does not remember that.
    #[serde(with = "UnitSince::<2>")]
    Panicked,
}

/// The reason why a guest cannot be sent or received.
#[derive(Debug, thiserror::Error)]
pub enum MoveError {
    /// The monitors do not answer, or reject the request.
    #[error(transparent)]
    Monitors(#[from] CallError),
    /// The cluster rejected the client.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The move was ended meanwhile.
    #[error("the VM does not move any more")]
    Over,
    /// The monitors do not list the machine.
    #[error("machine {0} has no address; `cairn node ls` shows all machines")]
    NoAddress(HostName),
    /// The connection cannot be made.
    #[error("cannot connect the two machines: {0}")]
    Connect(#[from] io::Error),
    /// The other machine cannot take the guest.
    #[error("the other machine cannot take it: {0}")]
    Refused(String),
    /// QEMU waits to write UEFI variables, and takes no commands.
    #[error("{0}; `cairn health` shows more")]
    Halted(cairn_ha::Halt),
    /// Nothing was sent for so many seconds.
    #[error("nothing was sent for {0} s; check the network between the machines, and `cairn health`")]
    Stalled(u64),
    /// The deadline has passed, after so many seconds.
    #[error(
        "after {0} s the guest still changes its memory faster than the network carries it; retry when it is less busy, or pause it first"
    )]
    TooBusy(u64),
    /// QEMU rejected a command.
    #[error(transparent)]
    Qmp(#[from] crate::qemu::qmp::QmpError),
}

/// Where a machine receives guests, the best first: in the migration network, in that between OSDs, and in the public one.
async fn addresses(client: &Client, node: &HostName, port: u16) -> Result<Vec<SocketAddr>, MoveError> {
    let map = match client.mon().read(Query::Nodes).await? {
        Reading::Nodes(map) => map,
        _ => return Err(MoveError::NoAddress(node.clone())),
    };
    let all = map.nodes.get(node).map(|node| [&node.cluster[..], &node.public].concat()).unwrap_or_default();
    let mut chosen = None;
    if let Some(subnet) = map.migration_network {
        let report = client
            .mon()
            .node_reports()
            .await?
            .into_iter()
            .find(|it| it.name == *node)
            .and_then(|it| it.report);
        chosen = all
            .iter()
            .copied()
            .find(|it| subnet.contains(*it))
            .or(report.and_then(|it| it.address_in(subnet)));
    }
    let all = chosen.iter().chain(all.iter().filter(|it| Some(**it) != chosen));
    let all: Vec<SocketAddr> = all.map(|address| SocketAddr::new(*address, port)).collect();
    if all.is_empty() { Err(MoveError::NoAddress(node.clone())) } else { Ok(all) }
}
