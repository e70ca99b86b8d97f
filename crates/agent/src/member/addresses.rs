//! Whether other machines answer at both of their addresses. Daemons use one at a time, so nobody else would notice
//! that the other has no connection.

use cairn_types::{MgrMap, SocketAddrs};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::ops::Bound::{Excluded, Unbounded};
use std::thread;
use std::time::Duration;

/// Longest wait for an answer.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Machines that one machine tries. Each is tried by as many others.
const TRIED_MAX: usize = 4;

/// The machines for `own` to try: those after it in the order of names that have two addresses. Each machine has a mgr.
pub fn neighbours(own: &str, map: &MgrMap) -> Vec<SocketAddrs> {
    let active = map.active.iter().map(|(name, info)| (name.as_str(), info.addr.socket));
    let standbys = map.standbys.iter().map(|(name, info)| (name.as_str(), info.addr.socket));
    let all: BTreeMap<&str, SocketAddrs> =
        active.chain(standbys).filter(|(_, addrs)| addrs.second.is_some()).collect();
    let after = all.range::<str, _>((Excluded(own), Unbounded));
    let before = all.range::<str, _>((Unbounded, Excluded(own)));
    after.chain(before).map(|(_, addrs)| *addrs).take(TRIED_MAX).collect()
}

/// Returns the addresses that do not answer, of machines that answer at their other one.
pub fn unreachable(machines: &[SocketAddrs]) -> Vec<IpAddr> {
    let answers = thread::scope(|scope| {
        let tried: Vec<Vec<_>> = machines
            .iter()
            .map(|addrs| addrs.all().map(|addr| (addr, scope.spawn(move || answers(addr)))).collect())
            .collect();
        let wait = |(addr, answer): (SocketAddr, thread::ScopedJoinHandle<'_, bool>)| {
            // A thread that panics has not reached anybody.
            (addr.ip(), answer.join().unwrap_or(false))
        };
        tried.into_iter().map(|of_one| of_one.into_iter().map(wait).collect()).collect::<Vec<Vec<_>>>()
    });
    judge(&answers)
}

pub fn answers(addr: SocketAddr) -> bool {
    match TcpStream::connect_timeout(&addr, TIMEOUT) {
        Ok(_) => true,
        // The machine has answered, though the mgr does not run.
        Err(error) => error.kind() == ErrorKind::ConnectionRefused,
    }
}

/// Decides by the answers of each machine at its addresses.
fn judge(machines: &[Vec<(IpAddr, bool)>]) -> Vec<IpAddr> {
    let silent = |machine: &Vec<(IpAddr, bool)>| {
        // One that does not answer at all is down, which is reported elsewhere.
        let is_up = machine.iter().any(|(_, answers)| *answers);
        machine.iter().find(|(_, answers)| is_up && !answers).map(|(addr, _)| *addr)
    };
    let found: Vec<IpAddr> = machines.iter().filter_map(silent).collect();
    // If this holds for each of several, the cable of this machine is the one that is cut.
    let is_own = machines.len() > 1 && found.len() == machines.len();
    if is_own { Vec::new() } else { found }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_types::{EntityAddr, MgrInfo, Timestamp};

    fn ip(n: u8) -> IpAddr {
        [10, 0, 0, n].into()
    }

    #[test]
    fn each_machine_tries_the_next_ones() {
        let info = |n: u8, second: Option<IpAddr>| {
            let socket = SocketAddrs { second, ..(ip(n), 6800).into() };
            MgrInfo { addr: EntityAddr { socket, nonce: 1 }, since: Timestamp(0) }
        };
        let mut map = MgrMap { active: Some(("n3".to_owned(), info(3, Some(ip(13))))), ..MgrMap::default() };
        for n in [1, 2, 4, 5, 6, 7] {
            map.standbys.insert(format!("n{n}"), info(n, (n != 4).then_some(ip(10 + n))));
        }
        let of = |own| neighbours(own, &map).iter().map(SocketAddrs::ip).collect::<Vec<_>>();
        assert_eq!(of("n3"), [ip(5), ip(6), ip(7), ip(1)], "n4 has one address");
        assert_eq!(of("n7"), [ip(1), ip(2), ip(3), ip(5)]);
    }

    #[test]
    fn a_machine_does_not_blame_others_for_its_own_cable() {
        let machine = |n: u8, first, second| vec![(ip(n), first), (ip(10 + n), second)];
        assert_eq!(judge(&[machine(1, true, true), machine(2, true, false)]), [ip(12)]);
        assert!(judge(&[machine(1, true, false), machine(2, true, false)]).is_empty());
        assert!(judge(&[machine(1, true, true), machine(2, false, false)]).is_empty(), "it is down");
        assert_eq!(judge(&[machine(1, false, true)]), [ip(1)], "there is only one other");
    }
}
