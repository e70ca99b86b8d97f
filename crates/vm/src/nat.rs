//! What a guest behind NAT may reach. QEMU makes its connections, and the sandbox asks here before each.

use cairn_mon_api::hardware::{AllowedPort, Link, Net, Protocol};
use cairn_mon_api::network_edit::Cidr;
use cairn_mon_client::{CallError, MonClient};
use cairn_sandbox::Network;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// QEMU passes the guest's questions on to the name server that this file names.
pub const RESOLVER: &str = "/etc/resolv.conf";
const DNS_PORT: u16 = 53;
/// Age at which this machine's addresses are read again. Each datagram needs them.
const HOST_AGE_MAX: Duration = Duration::from_secs(1);
/// Interval at which the cluster's machines are read.
const MACHINES_INTERVAL: Duration = Duration::from_secs(10);
/// The same for their reports, which are large, and add only the addresses that no daemon uses.
const REPORTS_INTERVAL: Duration = Duration::from_secs(60);
/// Pause before the monitors are asked again, or the cards are looked at again.
const RETRY: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Nat(Mutex<State>);

#[derive(Default)]
struct State {
    has_card: bool,
    allowed: BTreeSet<AllowedPort>,
    forwarded: BTreeSet<u16>,
    /// The addresses of the cluster's machines. Until they are known, any address may be one.
    machines: Option<BTreeSet<IpAddr>>,
    host: Option<Host>,
}

struct Host {
    addresses: Vec<IpAddr>,
    name_servers: Vec<IpAddr>,
    read_at: Instant,
}

impl Host {
    fn read() -> Option<Host> {
        let interfaces = if_addrs::get_if_addrs().ok()?;
        Some(Host {
            addresses: interfaces.iter().map(if_addrs::Interface::ip).collect(),
            name_servers: name_servers(&std::fs::read_to_string(RESOLVER).unwrap_or_default()),
            read_at: Instant::now(),
        })
    }
}

fn name_servers(resolver: &str) -> Vec<IpAddr> {
    let named =
        resolver.lines().filter_map(|line| line.strip_prefix("nameserver")?.split_whitespace().next());
    named.filter_map(|server| server.split('%').next()?.parse().ok()).collect()
}

/// Whether an address means this machine or its link, wherever it is used. A cloud's metadata service has such an address.
fn is_local(address: IpAddr) -> bool {
    let is_on_link = match address {
        IpAddr::V4(address) => address.is_link_local() || address.is_broadcast(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    is_on_link || address.is_loopback() || address.is_unspecified() || address.is_multicast()
}

impl State {
    fn may_reach(&self, protocol: Protocol, to: SocketAddr) -> bool {
        let address = to.ip().to_canonical();
        let Some(host) = self.host.as_ref().filter(|_| self.has_card) else { return false };
        let is_dns = to.port() == DNS_PORT && host.name_servers.contains(&address);
        if is_dns || self.allowed.contains(&AllowedPort { protocol, port: to.port() }) {
            return true;
        }
        let is_machine = self.machines.as_ref().is_none_or(|machines| machines.contains(&address));
        !(is_local(address) || host.addresses.contains(&address) || is_machine)
    }
}

impl Nat {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// All cards of a guest share their ports, since one process makes their connections.
    pub fn set_cards<'a>(&self, cards: impl IntoIterator<Item = &'a Net>) {
        let state = &mut *self.state();
        (state.has_card, state.allowed, state.forwarded) = Default::default();
        for card in cards {
            let Link::User { forwards } = &card.link else { continue };
            state.has_card = true;
            state.allowed.extend(&card.allowed_ports);
            state.forwarded.extend(forwards.iter().map(|forward| forward.host_port));
        }
    }

    /// Keeps the addresses of the cluster's machines up to date, while the guest has a card behind NAT.
    pub async fn follow_machines(&self, mon: &MonClient) -> Infallible {
        let mut reported = None;
        loop {
            if !self.state().has_card {
                sleep(RETRY).await;
                continue;
            }
            match read_machines(mon, &mut reported).await {
                Ok(machines) => {
                    self.state().machines = Some(machines);
                    sleep(MACHINES_INTERVAL).await;
                }
                Err(error) => {
                    tracing::info!("cannot read which machines the guest must not reach: {error}");
                    sleep(RETRY).await;
                }
            }
        }
    }
}

/// `reported` keeps the addresses in the machines' reports, with the time at which they were read.
async fn read_machines(
    mon: &MonClient,
    reported: &mut Option<(Vec<IpAddr>, Instant)>,
) -> Result<BTreeSet<IpAddr>, CallError> {
    if reported.as_ref().is_none_or(|(_, at)| at.elapsed() >= REPORTS_INTERVAL) {
        let reports = mon.node_reports().await?.into_iter().filter_map(|status| status.report);
        let addresses =
            reports.flat_map(|report| report.interfaces).flat_map(|interface| interface.addresses);
        let addresses = addresses.filter_map(|text| Some(text.parse::<Cidr>().ok()?.address));
        *reported = Some((addresses.collect(), Instant::now()));
    }
    let map = mon.nodes().await?;
    let of_daemons = map.nodes.values().flat_map(|node| node.public.iter().chain(&node.cluster));
    Ok(of_daemons.chain(reported.iter().flat_map(|(addresses, _)| addresses)).copied().collect())
}

impl Network for Nat {
    fn may_reach(&self, protocol: cairn_sandbox::Protocol, to: SocketAddr) -> bool {
        let mut state = self.state();
        if state.host.as_ref().is_none_or(|host| host.read_at.elapsed() >= HOST_AGE_MAX) {
            state.host = Host::read();
        }
        match protocol {
            cairn_sandbox::Protocol::Tcp => state.may_reach(Protocol::Tcp, to),
            cairn_sandbox::Protocol::Udp => state.may_reach(Protocol::Udp, to),
        }
    }

    fn may_listen(&self, port: u16) -> bool {
        self.state().forwarded.contains(&port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guest_reaches_of_the_clusters_machines_only_dns_and_allowed_ports() {
        let resolver = "# nameserver 127.0.0.1\nnameserver\t127.0.0.53\r\nnameserver fe80::1%eth0\n";
        let addresses = vec!["192.0.2.1".parse().unwrap(), "2001:db8::1".parse().unwrap()];
        let mut state = State {
            has_card: true,
            allowed: [AllowedPort { protocol: Protocol::Tcp, port: 3142 }].into(),
            machines: Some(["192.0.2.2".parse().unwrap()].into()),
            host: Some(Host { addresses, name_servers: name_servers(resolver), read_at: Instant::now() }),
            ..State::default()
        };
        let reaches = |state: &State, to: &str| {
            [Protocol::Tcp, Protocol::Udp].map(|protocol| state.may_reach(protocol, to.parse().unwrap()))
        };
        for to in ["192.0.2.3:80", "[2001:db8::3]:443", "127.0.0.53:53", "[fe80::1]:53"] {
            assert_eq!(reaches(&state, to), [true; 2], "{to}");
        }
        let own =
            ["127.0.0.1:53", "127.0.0.53:80", "0.0.0.0:80", "[::]:80", "[::1]:80", "[::ffff:127.0.0.1]:80"];
        let near = ["192.0.2.1:80", "[2001:db8::1]:80", "192.0.2.2:80", "[::ffff:192.0.2.2]:80"];
        let on_link = ["169.254.7.7:80", "[fe80::1]:80", "224.0.0.1:5353", "255.255.255.255:67"];
        for to in [&own[..], &near, &on_link].concat() {
            assert_eq!(reaches(&state, to), [false; 2], "{to}");
        }
        for to in ["127.0.0.1:3142", "192.0.2.2:3142"] {
            assert_eq!(reaches(&state, to), [true, false], "{to}");
        }
        state.machines = None;
        assert_eq!(reaches(&state, "192.0.2.3:80"), [false; 2], "it may be a machine");
    }
}
