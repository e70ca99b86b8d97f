//! Free ports for daemons that keep their port across restarts.

use crate::CreateError;
use cairn_types::{IpAddrs, SocketAddrs};
use std::net::{SocketAddr, TcpListener, UdpSocket};

/// First port of the range.
const FIRST: u16 = 10_000;
/// Last port of the range. It is below those that Linux uses for outgoing connections (32,768 and up), which
/// could otherwise take a daemon's port while the daemon is down.
const LAST: u16 = 29_999;
/// The ports on which daemons may listen.
pub const DAEMON_PORTS: std::ops::RangeInclusive<u16> = FIRST..=LAST;

/// Finds `wanted` ports that are free for TCP and UDP on all these addresses of this machine. The search starts at a port
/// selected by `seed` and ascends. With random seeds, several clusters on one machine rarely choose the same ports.
pub fn free_ports(address: IpAddrs, wanted: usize, seed: u64) -> Result<Vec<SocketAddrs>, CreateError> {
    let count = u64::from(LAST - FIRST) + 1;
    let start = seed % count;
    let candidates = (0..count).map(|step| FIRST + ((start + step) % count) as u16);
    let is_free = |addr: SocketAddr| TcpListener::bind(addr).is_ok() && UdpSocket::bind(addr).is_ok();
    // No port of another machine's address is free.
    let missing = address.all().find(|ip| UdpSocket::bind((*ip, 0)).is_err());
    let candidates = candidates.take_while(|_| missing.is_none());
    let free: Vec<SocketAddrs> = candidates
        .map(|port| address.at(port))
        .filter(|addrs| addrs.all().all(is_free))
        .take(wanted)
        .collect();
    if free.len() == wanted {
        Ok(free)
    } else {
        Err(CreateError::NoPorts { address: missing.unwrap_or(address.first), wanted, from: FIRST, to: LAST })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use std::net::{IpAddr, Ipv4Addr};

    const HERE: IpAddrs = IpAddrs { first: IpAddr::V4(Ipv4Addr::LOCALHOST), second: None };

    #[test]
    fn a_port_in_use_is_skipped() {
        let taken = free_ports(HERE, 1, 7).unwrap()[0];
        let _listener = TcpListener::bind(taken.first).unwrap();
        let next = free_ports(HERE, 3, u64::from(taken.port() - FIRST)).unwrap();
        assert!(!next.contains(&taken));
        assert_eq!(next.iter().collect::<BTreeSet<_>>().len(), 3);
    }

    #[test]
    fn the_range_is_searched_from_end_to_end() {
        let ports = free_ports(HERE, 2, u64::from(LAST - FIRST)).unwrap();
        assert!(ports.iter().all(|addr| (FIRST..=LAST).contains(&addr.port())), "{ports:?}");
        assert!(matches!(free_ports(HERE, 20_001, 0), Err(CreateError::NoPorts { wanted: 20_001, .. })));
    }
}
