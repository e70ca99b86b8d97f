//! Whether this machine's clock may date a certificate. It may if more than half of the monitors' clocks agree.

use super::canary::Canary;
use cairn_types::{IpAddrs, SocketAddrs};

/// Largest difference of clocks that agree. A certificate is valid from a day before it is signed.
const DIFFERENCE_MAX_MS: u64 = 3_600_000;

/// The clock of a machine.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    pub machine: IpAddrs,
    /// By how much it differs from this machine's.
    pub difference_ms: u64,
}

/// How this machine's clock compares with those of the monitors.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    Agrees,
    /// No majority agrees, and a monitor's clock differs by so many milliseconds.
    Differs(u64),
    /// Too few clocks are known.
    Unknown,
}

impl Verdict {
    /// Fails with a sentence unless the machine `node` may sign.
    pub(super) fn allow(self, node: &str) -> Result<(), String> {
        match self {
            Verdict::Agrees => Ok(()),
            Verdict::Differs(ms) => Err(format!(
                "{node} signs no certificates: its clock and a monitor's differ by {} h; set the wrong one, `cairn node ls` \
                 shows them",
                ms / 3_600_000
            )),
            Verdict::Unknown => Err(format!(
                "{node} signs no certificates: it cannot compare its clock with more than half of the monitors; start the \
                 node agents on their machines"
            )),
        }
    }
}

/// Whether something that listens at `addrs` is on this machine.
pub(super) fn is_on(addrs: SocketAddrs, machine: IpAddrs) -> bool {
    machine.all().any(|ip| addrs.ips().all().any(|other| other == ip))
}

/// Each monitor votes with the first of `clocks` that is of its machine.
pub(super) fn judge(monitors: &[SocketAddrs], clocks: &[Clock]) -> Verdict {
    let known = monitors.iter().filter_map(|mon| clocks.iter().find(|clock| is_on(*mon, clock.machine)));
    let (near, far): (Vec<u64>, Vec<u64>) =
        known.map(|clock| clock.difference_ms).partition(|ms| *ms <= DIFFERENCE_MAX_MS);
    match far.into_iter().min() {
        _ if near.len() > monitors.len() / 2 || Canary::AnyClock.is_on() => Verdict::Agrees,
        Some(ms) => Verdict::Differs(ms),
        None => Verdict::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::IpAddr;

    #[test]
    fn more_than_half_of_the_monitors_must_agree() {
        const FAR: u64 = DIFFERENCE_MAX_MS + 1;
        let machine = |n: u8| IpAddrs::from(IpAddr::from([127, 0, 0, n]));
        let of = |monitors: u8, clocks: &[(u8, u64)]| {
            let monitors: Vec<_> = (1..=monitors).map(|n| machine(n).at(1)).collect();
            let clock = |&(n, difference_ms): &(u8, u64)| Clock { machine: machine(n), difference_ms };
            judge(&monitors, &clocks.iter().map(clock).collect::<Vec<_>>())
        };
        assert_eq!(of(1, &[(1, 0)]), Verdict::Agrees);
        assert_eq!(of(3, &[(1, 0), (2, FAR), (3, FAR - 1)]), Verdict::Agrees);
        assert_eq!(of(3, &[(1, 0), (2, FAR), (3, FAR)]), Verdict::Differs(FAR));
        assert_eq!(of(3, &[(1, 0), (2, FAR), (2, 0)]), Verdict::Differs(FAR), "the first answer counts");
        assert_eq!(of(3, &[(1, 0), (1, 0), (4, 0)]), Verdict::Unknown, "only monitors vote, and once");
        assert_eq!(of(4, &[(1, 0), (2, 0)]), Verdict::Unknown);
    }
}
