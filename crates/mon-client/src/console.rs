//! Consoles of VMs, on whichever machine they run.
//!
//! ```text
//! whoever watches ── connection ── mgr of the VM's machine ── unix socket ── VM
//! ```
//!
//! QEMU listens on no network. Its sockets belong to its machine, and the mgr there opens them to operators and to other
//! machines of the cluster.

use crate::{CallError, MonClient};
use bytes::Bytes;
use cairn_ha::{Phase, VmName};
use cairn_net::{Connection, Delivery, Expect, Receive};
use cairn_types::{EntityKind, EntityName, HostName, MgrMap, SocketAddrs};
use cairn_wire::console::{ConsoleData, ConsoleKind, ConsoleReply, ConsoleRequest};
use cairn_wire::{Frame, GoodbyeReason, Lane, LaneSet, Message, Payload};
use std::io;
use std::time::Duration;
use thiserror::Error;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio::time::timeout;

/// Longest time until a console is connected.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Bytes that are passed on at a time.
const CHUNK_LEN: usize = 32 << 10;
/// The lane of a console. A viewer that reads slowly must not make the connection look lost, as on the control lane.
const LANE: Lane = Lane::Client;

/// The reason why a console cannot be connected.
#[derive(Debug, Error)]
pub enum ConsoleError {
    /// The monitors do not know where the VM is.
    #[error(transparent)]
    Call(#[from] CallError),
    /// The VM is on no machine.
    #[error("VM {vm} is {}: `cairn vm start {vm}` starts it", .phase.in_words())]
    NotRunning {
        vm: VmName,
        /// Its state.
        phase: Phase,
    },
    /// The mgr of its machine cannot be reached, or has no such console.
    #[error("{node} does not show VM {vm}: {why}")]
    NotShown {
        vm: VmName,
        /// Its machine.
        node: HostName,
        /// What failed.
        why: String,
    },
}

impl MonClient {
    /// Connects to a console of a VM. What is written to the socket goes there, and what the console says can be read.
    pub async fn console(&self, vm: &VmName, kind: ConsoleKind) -> Result<UnixStream, ConsoleError> {
        let placement = self.vm(vm).await?.vm.placement;
        let Some(node) = placement.occupies() else {
            return Err(ConsoleError::NotRunning { vm: vm.clone(), phase: placement.phase });
        };
        let request = ConsoleRequest { incarnation: placement.incarnation.0, kind };
        let opened = self.open_on(node, &request).await?;
        opened.map_err(|why| ConsoleError::NotShown { vm: vm.clone(), node: node.clone(), why })
    }

    /// Connects to a service of a machine itself, such as its logs. The inner error says why its mgr does not serve.
    pub async fn host_service(
        &self,
        node: &HostName,
        request: Bytes,
    ) -> Result<Result<UnixStream, String>, CallError> {
        self.open_on(node, &ConsoleData { bytes: request }).await
    }

    /// The same for the mgr with this name and address, without asking the monitors.
    pub async fn host_service_at(
        &self,
        mgr: &str,
        addr: SocketAddrs,
        request: Bytes,
    ) -> Result<UnixStream, String> {
        let opened = timeout(CONNECT_TIMEOUT, self.open(mgr, addr, &ConsoleData { bytes: request })).await;
        opened.unwrap_or_else(|_| Err("its mgr does not answer".to_owned()))
    }

    async fn open_on(
        &self,
        node: &HostName,
        request: &impl Message,
    ) -> Result<Result<UnixStream, String>, CallError> {
        let (mgrs, mut mgr) = (self.mgr_map().await?, node.as_str());
        if address(&mgrs, mgr).is_none()
            && let Some((active, _)) = &mgrs.active
            && self.nodes().await?.nodes.get(node).is_some_and(|node| node.is_local())
        {
            mgr = active;
        }
        let opened = match address(&mgrs, mgr) {
            Some(addr) => timeout(CONNECT_TIMEOUT, self.open(mgr, addr, request)).await,
            None => Ok(Err("its mgr does not run".to_owned())),
        };
        Ok(opened.unwrap_or_else(|_| Err("its mgr does not answer".to_owned())))
    }

    async fn open(&self, mgr: &str, addr: SocketAddrs, request: &impl Message) -> Result<UnixStream, String> {
        let name = EntityName::new(EntityKind::Mgr, mgr).map_err(|error| error.to_string())?;
        let (inbox, mut frames) = mpsc::channel(1);
        let (expect, receive) = (Expect::Entity(name), Receive::Channel(inbox));
        let connected = self.endpoint().connect(addr, &expect, LaneSet::CLIENT, receive).await;
        let carried = Carried(connected.map_err(|error| error.to_string())?, self.clone());
        let sent = send(&carried.0, request).await;
        sent.map_err(|error| error.to_string())?;
        let reply = match frames.recv().await {
            Some(Delivery::Frame { frame, .. }) => frame.message::<ConsoleReply>().ok(),
            _ => None,
        };
        let reply = reply.ok_or("its mgr has an older version of cairn: restart it")?;
        if let Some(failure) = reply.failure {
            return Err(failure);
        }
        let (near, far) = UnixStream::pair().map_err(|error| error.to_string())?;
        tokio::spawn(async move { carry(&carried.0, &mut frames, far).await });
        Ok(near)
    }
}

/// Where the mgr of a machine listens. It has the name of its machine.
fn address(map: &MgrMap, node: &str) -> Option<SocketAddrs> {
    let active = map.active.iter().filter(|(name, _)| name == node).map(|(_, info)| info);
    active.chain(map.standbys.get(node)).next().map(|info| info.addr.socket)
}

/// A connection that ends with this. It needs the endpoint of its session.
struct Carried(Connection, #[expect(dead_code, reason = "it is only kept")] MonClient);

impl Drop for Carried {
    fn drop(&mut self) {
        self.0.close(GoodbyeReason::Done);
    }
}

/// Sends a message on the lane of consoles.
pub async fn send(connection: &Connection, message: &impl Message) -> io::Result<()> {
    let frame = Frame::new(message, Payload::none()).map_err(io::Error::other)?;
    connection.send(LANE, frame).await.map_err(io::Error::other)
}

/// Passes on what a socket and the other end of a connection say, until one of them ends.
pub async fn carry(connection: &Connection, frames: &mut mpsc::Receiver<Delivery>, socket: UnixStream) {
    let (mut output, mut input) = socket.into_split();
    let there = async {
        let mut chunk = vec![0; CHUNK_LEN];
        while let Ok(len @ 1..) = output.read(&mut chunk).await {
            let bytes = Bytes::copy_from_slice(&chunk[..len]);
            if send(connection, &ConsoleData { bytes }).await.is_err() {
                return;
            }
        }
    };
    let back = async {
        while let Some(Delivery::Frame { frame, .. }) = frames.recv().await {
            let Ok(ConsoleData { bytes }) = frame.message() else { return };
            if input.write_all(&bytes).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = there => {}
        () = back => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_types::{EntityAddr, MgrInfo, Timestamp};
    use std::net::SocketAddr;

    #[test]
    fn the_mgr_of_a_machine_is_found_active_or_not() {
        let info = |port: u16| {
            let socket = SocketAddr::from(([10, 0, 0, 1], port)).into();
            MgrInfo { addr: EntityAddr { socket, nonce: 1 }, since: Timestamp(0) }
        };
        let standbys = [("n2".to_owned(), info(2))].into();
        let map = MgrMap { active: Some(("n1".to_owned(), info(1))), standbys, ..MgrMap::default() };
        let port = |node| address(&map, node).map(|addrs| addrs.first.port());
        assert_eq!([port("n1"), port("n2"), port("n3")], [Some(1), Some(2), None]);
    }
}
