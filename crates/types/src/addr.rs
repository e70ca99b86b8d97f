//! Addresses of a machine, of a process, and of one incarnation of it.

use crate::text::serde_as_text;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::{IpAddr, SocketAddr, SocketAddrV4, SocketAddrV6};
use std::str::FromStr;

/// The addresses at which a machine is reached: one, or two, such as IPv4 and IPv6 or two networks. The first is
/// preferred. Printed `10.0.0.1` or `10.0.0.1,fd00::1`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct IpAddrs {
    /// The preferred address.
    pub first: IpAddr,
    /// Another address of the same machine.
    pub second: Option<IpAddr>,
}

impl IpAddrs {
    /// Returns the addresses in their order.
    pub fn all(self) -> impl Iterator<Item = IpAddr> + Clone {
        std::iter::once(self.first).chain(self.second)
    }

    /// Returns the addresses of a process that uses the same port on all of them.
    #[must_use]
    pub fn at(self, port: u16) -> SocketAddrs {
        SocketAddrs { first: SocketAddr::new(self.first, port), second: self.second }
    }

    /// Returns the first two of these addresses; `None` if there is none.
    pub fn of(addrs: &[IpAddr]) -> Option<Self> {
        addrs.first().map(|&first| IpAddrs { first, second: addrs.get(1).copied() })
    }
}

impl From<IpAddr> for IpAddrs {
    fn from(first: IpAddr) -> Self {
        IpAddrs { first, second: None }
    }
}

impl fmt::Display for IpAddrs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.first.fmt(f)?;
        self.second.map_or(Ok(()), |second| write!(f, ",{second}"))
    }
}

/// The socket addresses at which a process is reached: the same port on the addresses of its machine. Printed
/// `10.0.0.1:6802` or `10.0.0.1:6802,[fd00::1]:6802`.
///
/// In binary formats, a single one has the same form as a [`SocketAddr`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct SocketAddrs {
    /// The preferred address, with the port.
    pub first: SocketAddr,
    /// Another address that leads to the same process.
    pub second: Option<IpAddr>,
}

impl SocketAddrs {
    /// Returns the socket addresses in their order.
    pub fn all(self) -> impl Iterator<Item = SocketAddr> + Clone {
        let port = self.port();
        std::iter::once(self.first).chain(self.second.map(|ip| SocketAddr::new(ip, port)))
    }

    /// Returns the preferred IP address.
    pub fn ip(&self) -> IpAddr {
        self.first.ip()
    }

    /// Returns the IP addresses.
    pub fn ips(&self) -> IpAddrs {
        IpAddrs { first: self.ip(), second: self.second }
    }

    pub fn port(&self) -> u16 {
        self.first.port()
    }
}

impl From<SocketAddr> for SocketAddrs {
    fn from(first: SocketAddr) -> Self {
        SocketAddrs { first, second: None }
    }
}

impl<I: Into<IpAddr>> From<(I, u16)> for SocketAddrs {
    fn from(pair: (I, u16)) -> Self {
        SocketAddr::from(pair).into()
    }
}

impl fmt::Display for SocketAddrs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (n, addr) in self.all().enumerate() {
            write!(f, "{}{addr}", if n == 0 { "" } else { "," })?;
        }
        Ok(())
    }
}

/// Socket addresses and incarnation of a process, printed `127.0.0.1:6802/29449`.
///
/// The nonce grows with every start of the process. An address in a map therefore never refers to a later
/// process on the same port.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct EntityAddr {
    /// Addresses and port.
    pub socket: SocketAddrs,
    /// Incarnation of the process: larger after every start.
    pub nonce: u64,
}

impl fmt::Display for EntityAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.socket, self.nonce)
    }
}

/// Error from parsing [`IpAddrs`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ParseIpAddrsError;

impl fmt::Display for ParseIpAddrsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("must be an IP address, or two different ones such as 10.0.0.1,fd00::1")
    }
}

impl std::error::Error for ParseIpAddrsError {}

impl FromStr for IpAddrs {
    type Err = ParseIpAddrsError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = |text: &str| text.parse::<IpAddr>().map_err(|_| ParseIpAddrsError);
        let Some((first, second)) = text.split_once(',') else { return Ok(parse(text)?.into()) };
        let (first, second) = (parse(first)?, parse(second)?);
        if first == second {
            return Err(ParseIpAddrsError);
        }
        Ok(IpAddrs { first, second: Some(second) })
    }
}

/// Error from parsing [`SocketAddrs`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ParseSocketAddrsError;

impl fmt::Display for ParseSocketAddrsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "must be IP:PORT, such as 10.0.0.1:6802, or two with the same port such as \
             10.0.0.1:6802,[fd00::1]:6802",
        )
    }
}

impl std::error::Error for ParseSocketAddrsError {}

impl FromStr for SocketAddrs {
    type Err = ParseSocketAddrsError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = |text: &str| text.parse::<SocketAddr>().map_err(|_| ParseSocketAddrsError);
        let Some((first, second)) = text.split_once(',') else { return Ok(parse(text)?.into()) };
        let (first, second) = (parse(first)?, parse(second)?);
        if first.port() != second.port() || first.ip() == second.ip() {
            return Err(ParseSocketAddrsError);
        }
        Ok(SocketAddrs { first, second: Some(second.ip()) })
    }
}

/// Error from parsing an [`EntityAddr`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ParseEntityAddrError;

impl fmt::Display for ParseEntityAddrError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "an address must have the form IP:PORT/NONCE, such as 10.0.0.1:6802/17 or [fd00::1]:6802/17",
        )
    }
}

impl std::error::Error for ParseEntityAddrError {}

impl FromStr for EntityAddr {
    type Err = ParseEntityAddrError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (socket, nonce) = text.rsplit_once('/').ok_or(ParseEntityAddrError)?;
        // u64's parser accepts a plus sign; a nonce must not have one.
        if !nonce.bytes().all(|b| b.is_ascii_digit()) {
            return Err(ParseEntityAddrError);
        }
        Ok(EntityAddr {
            socket: socket.parse().map_err(|_| ParseEntityAddrError)?,
            nonce: nonce.parse().map_err(|_| ParseEntityAddrError)?,
        })
    }
}

/// Binary form of [`SocketAddrs`]. The first two members are those of [`SocketAddr`].
#[derive(Serialize, Deserialize)]
enum SocketForm {
    V4(SocketAddrV4),
    V6(SocketAddrV6),
    Two(SocketAddr, IpAddr),
}

serde_as_text!(IpAddrs, (IpAddr, Option<IpAddr>), |ips| (ips.first, ips.second), |(first, second)| Some(
    IpAddrs { first, second }
));

serde_as_text!(
    SocketAddrs,
    SocketForm,
    |addr| match (addr.first, addr.second) {
        (first, Some(second)) => SocketForm::Two(first, second),
        (SocketAddr::V4(first), None) => SocketForm::V4(first),
        (SocketAddr::V6(first), None) => SocketForm::V6(first),
    },
    |form| Some(match form {
        SocketForm::V4(first) => SocketAddr::V4(first).into(),
        SocketForm::V6(first) => SocketAddr::V6(first).into(),
        SocketForm::Two(first, second) => SocketAddrs { first, second: Some(second) },
    })
);

serde_as_text!(EntityAddr, (SocketAddrs, u64), |addr| (addr.socket, addr.nonce), |(socket, nonce)| Some(
    EntityAddr { socket, nonce }
));

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_prints_as_it_parses() {
        for text in [
            "127.0.0.1:6802/29449",
            "[fd00::1]:6802/18446744073709551615",
            "10.0.0.1:0/0",
            "10.0.0.1:6802,[fd00::1]:6802/17",
        ] {
            let addr: EntityAddr = text.parse().unwrap();
            assert_eq!(addr.to_string(), text);
            let json = serde_json::to_string(&addr).unwrap();
            assert_eq!(json, format!("\"{text}\""));
            assert_eq!(serde_json::from_str::<EntityAddr>(&json).unwrap(), addr);
        }
    }

    #[test]
    fn malformed_addresses_are_refused() {
        for text in [
            "",
            "127.0.0.1",
            "127.0.0.1:1",
            "127.0.0.1:1/",
            "127.0.0.1:1/+1",
            "host:1/1",
            "::1:1/1/1",
            "10.0.0.1:1,10.0.0.2:2/1",
            "10.0.0.1:1,10.0.0.1:1/1",
            "10.0.0.1:1,/1",
        ] {
            assert_eq!(text.parse::<EntityAddr>(), Err(ParseEntityAddrError), "{text:?}");
        }
        for text in ["", "10.0.0.1,", "10.0.0.1,10.0.0.1", "10.0.0.1,10.0.0.2,10.0.0.3", "n1"] {
            assert_eq!(text.parse::<IpAddrs>(), Err(ParseIpAddrsError), "{text:?}");
        }
    }

    #[test]
    fn a_machine_has_the_same_port_on_both_addresses() {
        let ips: IpAddrs = "10.0.0.1,fd00::1".parse().unwrap();
        let sockets = ips.at(6802);
        assert_eq!(sockets.to_string(), "10.0.0.1:6802,[fd00::1]:6802");
        assert_eq!((sockets.ips(), sockets.all().count()), (ips, 2));
    }
}
