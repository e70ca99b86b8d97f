//! Whether this machine's default gateways and name servers work.

use cairn_machine::network::bridges::Bridges;
use cairn_mon_api::network_edit::Settings;
use cairn_vm::program;
use serde_json::Value;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::time::{sleep, timeout};

const TIMEOUT: Duration = Duration::from_secs(2);
const DISCARD_PORT: u16 = 9;
const DNS_PORT: u16 = 53;
/// The response codes of a resolver that works: NOERROR and NXDOMAIN.
const ANSWERED: [u8; 2] = [0, 3];

pub struct Uplink {
    /// With whether each answers ARP or neighbour discovery. Many drop pings.
    gateways: BTreeMap<IpAddr, bool>,
    /// Whether names resolve outside, and in the search domain.
    resolves: [bool; 2],
}

async fn send(to: SocketAddr, bytes: &[u8]) -> io::Result<UdpSocket> {
    let any: IpAddr = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(to).await?;
    socket.send(bytes).await.map(|_| socket)
}

async fn is_neighbour(gateway: IpAddr, link: u32) -> anyhow::Result<bool> {
    let ip = async |verb| {
        program::output(
            "ip",
            "iproute2",
            &["-j", "neighbour", verb, "to", &gateway.to_string()],
            String::new(),
        )
        .await
    };
    ip("flush").await?;
    let to = match gateway {
        IpAddr::V6(address) => SocketAddrV6::new(address, DISCARD_PORT, 0, link).into(),
        IpAddr::V4(_) => SocketAddr::new(gateway, DISCARD_PORT),
    };
    // Any packet makes the kernel ask. Where the firewall drops this one, others may.
    let _ = send(to, &[]).await;
    sleep(TIMEOUT / 2).await;
    Ok(serde_json::from_str::<Vec<Value>>(&ip("show").await?)?
        .iter()
        .any(|entry| entry["lladdr"].is_string()))
}

/// Asks for a random name, which no cache has. The C library would not tell a missing name from a missing server reliably.
async fn resolves(server: IpAddr, domain: &str) -> io::Result<bool> {
    let random = cairn_net::random_u64();
    // RFC 1035: an id, recursion desired, and one question for an A record.
    let mut query = [&random.to_le_bytes()[..2], &[1, 0, 0, 1, 0, 0, 0, 0, 0, 0]].concat();
    for label in format!("cairn-{random:x}.{domain}").split('.').filter(|label| !label.is_empty()) {
        query.push(label.len() as u8);
        query.extend(label.bytes());
    }
    query.extend([0, 0, 1, 0, 1]);
    let (socket, mut header) = (send((server, DNS_PORT).into(), &query).await?, [0; 4]);
    timeout(TIMEOUT, socket.recv(&mut header)).await??;
    Ok(header[..2] == query[..2] && ANSWERED.contains(&(header[3] & 15)))
}

impl Uplink {
    pub async fn measure() -> anyhow::Result<Uplink> {
        let mut uplink = Uplink { gateways: BTreeMap::new(), resolves: [false; 2] };
        for (gateway, link) in Bridges::gateways().await? {
            uplink.gateways.insert(gateway, is_neighbour(gateway, link).await.unwrap_or(false));
        }
        let conf = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
        let values = |key: &str| -> Vec<&str> {
            conf.lines().filter_map(|line| line.strip_prefix(key)?.split_whitespace().next()).collect()
        };
        let own = [values("search"), values("domain")].concat().into_iter().find(|domain| *domain != ".");
        for (works, domain) in uplink.resolves.iter_mut().zip([Some("example.com"), own]) {
            for server in values("nameserver").into_iter().take(3) {
                if let (false, Ok(server), Some(domain)) = (*works, server.parse(), domain) {
                    *works = resolves(server, domain).await.unwrap_or(false);
                }
            }
        }
        Ok(uplink)
    }

    /// What a change to these settings has broken.
    pub fn lost_since(&self, before: &Uplink, settings: &Settings) -> Option<String> {
        if let Some((gateway, _)) = self
            .gateways
            .iter()
            .find(|(gateway, works)| !**works && before.gateways.get(*gateway) != Some(&false))
        {
            return Some(format!("gateway {gateway} does not answer"));
        }
        let is_gone = |(gateway, works): &(&IpAddr, &bool)| {
            **works && !self.gateways.keys().any(|it| it.is_ipv6() == gateway.is_ipv6())
        };
        if let Some((gateway, _)) =
            before.gateways.iter().find(is_gone).filter(|_| settings.gateways.is_none())
        {
            return Some(format!("the route to gateway {gateway} is gone; to give it up, use --no-gateway"));
        }
        before
            .resolves
            .iter()
            .zip(self.resolves)
            .any(|(did, does)| *did && !does)
            .then(|| "names are no longer resolved".to_owned())
    }
}
