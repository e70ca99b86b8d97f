//! The end at which a guest arrives.

use super::{INCOMING, Link, LinkEvent, MoveError};
use crate::run_dir::{RunDir, Start};
use cairn_client::{Client, ClientOptions};
use cairn_conf::free_ports;
use cairn_ha::Command;
use cairn_mon_api::{Request, VmCommand};
use cairn_net::PeerId;
use cairn_types::{HostName, Rights, SessionId};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener};
use std::time::Duration;
use tokio::sync::mpsc;

/// Attempts to get a port that nobody else takes meanwhile.
const PORT_TRIES: usize = 5;

/// A process that waits for a guest.
#[derive(Debug)]
pub struct Receiver {
    /// Connections with the process that sends it.
    pub link: Link,
    /// What they report.
    pub news: mpsc::UnboundedReceiver<LinkEvent>,
}

/// Listens on all addresses of this machine: the published ones may only lead to it.
fn listen() -> io::Result<TcpListener> {
    let mut outcome = Err(io::ErrorKind::AddrNotAvailable.into());
    for address in [IpAddr::V6(Ipv6Addr::UNSPECIFIED), IpAddr::V4(Ipv4Addr::UNSPECIFIED)].repeat(PORT_TRIES) {
        outcome = free_ports(address.into(), 1, cairn_net::random_u64())
            .map_err(io::Error::other)
            .and_then(|found| TcpListener::bind(found[0].first));
        if outcome.is_ok() {
            break;
        }
    }
    outcome
}

/// Waits for the guest at a port of this machine, and tells the monitors.
pub async fn receive(
    client: &Client,
    options: &ClientOptions,
    node: &HostName,
    start: &Start,
    run: &RunDir,
) -> Result<Receiver, MoveError> {
    let listener = listen()?;
    listener.set_nonblocking(true)?;
    let port = listener.local_addr()?.port();
    let (told, news) = mpsc::unbounded_channel();
    let map = client.clone();
    let is_machine = move |peer: &PeerId| {
        map.map().is_some_and(|map| map.rights(&peer.name, &peer.key) == Some(&Rights::Machine))
    };
    let link = Link::accept(options.identity.clone(), listener, is_machine, run.file(INCOMING), told)?;
    let (vm, session) = (start.vm.clone(), SessionId(client.session()));
    let listen = Command::Listen { vm, node: node.clone(), incarnation: start.incarnation, session, port };
    let mon = client.mon().with_timeout(Duration::MAX);
    mon.change(Request::Vm(VmCommand::Ha(listen))).await?;
    Ok(Receiver { link, news })
}
