//! A test of the service that a VM provides.

use super::{Hardware, Link, Protocol};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::str::FromStr;

const PATH_LEN_MAX: usize = 200;

/// A port of the guest that must accept connections, or answer an HTTP request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Probe {
    /// The guest's port.
    pub port: u16,
    /// What an HTTP probe gets.
    pub path: Option<String>,
}

impl Probe {
    fn is_valid(&self) -> bool {
        let is_path = |path: &String| {
            path.starts_with('/')
                && path.len() <= PATH_LEN_MAX
                && path.bytes().all(|byte| byte.is_ascii_graphic())
        };
        self.port > 0 && self.path.iter().all(is_path)
    }
}

impl FromStr for Probe {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Probe, Self::Err> {
        let probe = match text.split_once(':') {
            Some(("tcp", port)) => port.parse().ok().map(|port| Probe { port, path: None }),
            Some(("http", rest)) => {
                let (port, path) = rest.split_once('/').unwrap_or((rest, ""));
                port.parse().ok().map(|port| Probe { port, path: Some(format!("/{path}")) })
            }
            _ => None,
        };
        probe
            .filter(Probe::is_valid)
            .ok_or("must be such as tcp:5432 or http:80/health, without an address; or none")
    }
}

impl fmt::Display for Probe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.path {
            Some(path) => write!(f, "http:{}{path}", self.port),
            None => write!(f, "tcp:{}", self.port),
        }
    }
}

impl Hardware {
    /// Where the VM's machine reaches the port of a probe. `reported` are the addresses that the guest agent names.
    pub fn address_for(&self, probe: &Probe, reported: &[IpAddr]) -> Option<SocketAddr> {
        let forwards = self.nets.iter().flat_map(|net| match &net.link {
            Link::User { forwards } => &forwards[..],
            Link::Bridge(_) => &[],
        });
        // QEMU accepts each connection to a forwarded port, so only an answer shows anything there.
        let mut forwards = forwards.filter(|it| it.protocol == Protocol::Tcp && probe.path.is_some());
        if let Some(forward) = forwards.find(|it| it.guest_port == probe.port) {
            return Some((Ipv4Addr::LOCALHOST, forward.host_port).into());
        }
        let fixed = self.guest.init.iter().flat_map(|init| &init.addresses).map(|(_, address)| address.ip);
        let is_guests = |ip: &IpAddr| match ip.to_canonical() {
            ip if ip.is_loopback() || ip.is_unspecified() || self.bridges().is_empty() => false,
            IpAddr::V4(ip) => !ip.is_link_local(),
            IpAddr::V6(ip) => !ip.is_unicast_link_local(),
        };
        Some((fixed.chain(reported.iter().copied()).find(is_guests)?, probe.port).into())
    }

    /// Whether the probe, if there is one, can ever succeed.
    pub(super) fn is_probe_possible(&self) -> bool {
        let is_reached = |probe: &Probe| !self.bridges().is_empty() || self.address_for(probe, &[]).is_some();
        self.probe.iter().all(|probe| probe.is_valid() && is_reached(probe))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_names_no_address() {
        for text in ["tcp:22", "http:80/", "http:8080/health?full=1"] {
            assert_eq!(text.parse::<Probe>().unwrap().to_string(), text);
        }
        for text in
            ["22", "tcp:0", "tcp:22/x", "http://192.0.2.1/", "http:80/a b", "http:80@other/", "udp:53"]
        {
            assert!(text.parse::<Probe>().is_err(), "{text}");
        }
    }
}
