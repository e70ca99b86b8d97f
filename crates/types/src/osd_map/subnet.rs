//! Ranges of addresses in the blocklist.

use super::{Fenced, OsdMap};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// A subnet is stored as a host whose name begins with this. Clients of every release can read such a map, which they
/// could not with a third kind of entry.
const AS_HOST: &str = "_net_";

/// All addresses with a prefix, printed `192.0.2.0/24`. The bits after the prefix are zero.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Subnet {
    first: IpAddr,
    bits: u8,
}

impl Subnet {
    fn new(addr: IpAddr, bits: u8) -> Option<Subnet> {
        let mask = |width: u8| Some(u128::MAX.unbounded_shl(width.checked_sub(bits)?.into()));
        let first = match addr.to_canonical() {
            IpAddr::V4(addr) => Ipv4Addr::from_bits(addr.to_bits() & mask(32)? as u32).into(),
            IpAddr::V6(addr) => Ipv6Addr::from_bits(addr.to_bits() & mask(128)?).into(),
        };
        Some(Subnet { first, bits })
    }

    /// Reads `ADDRESS/BITS`, or a single address.
    pub fn parse(text: &str) -> Option<Subnet> {
        match text.split_once('/') {
            Some((addr, bits)) => Subnet::new(addr.parse().ok()?, bits.parse().ok()?),
            None => text.parse::<IpAddr>().ok().map(Subnet::from),
        }
    }

    /// Returns whether the address has the prefix.
    pub fn contains(self, addr: IpAddr) -> bool {
        Subnet::new(addr, self.bits) == Some(self)
    }
}

impl From<IpAddr> for Subnet {
    fn from(addr: IpAddr) -> Subnet {
        let first = addr.to_canonical();
        Subnet { first, bits: if first.is_ipv4() { 32 } else { 128 } }
    }
}

impl fmt::Display for Subnet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.first, self.bits)
    }
}

impl From<Subnet> for Fenced {
    fn from(subnet: Subnet) -> Fenced {
        let name = format!("{AS_HOST}{subnet}").replace(':', "-").replace('/', "_");
        Fenced::Host(name.parse().expect("at most 48 letters, digits, '.', '-' and '_'"))
    }
}

impl Fenced {
    /// The addresses that the entry fences, if it is of that kind.
    pub fn subnet(&self) -> Option<Subnet> {
        let Fenced::Host(name) = self else { return None };
        let (addr, bits) = name.as_str().strip_prefix(AS_HOST)?.split_once('_')?;
        Subnet::new(addr.replace('-', ":").parse().ok()?, bits.parse().ok()?)
    }
}

impl OsdMap {
    /// Returns whether OSDs reject all clients at this address.
    pub fn is_network_blocklisted(&self, addr: IpAddr) -> bool {
        let hosts = self.blocklist.keys().rev().take_while(|who| matches!(who, Fenced::Host(_)));
        hosts.filter_map(Fenced::subnet).any(|subnet| subnet.contains(addr))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subnet_has_the_addresses_with_its_prefix() {
        for (text, shown, inside, outside) in [
            ("192.0.2.77/25", "192.0.2.0/25", "::ffff:192.0.2.127", "192.0.2.128"),
            ("192.0.2.7", "192.0.2.7/32", "192.0.2.7", "192.0.2.6"),
            ("0.0.0.0/0", "0.0.0.0/0", "203.0.113.1", "2001:db8::1"),
            ("2001:db8::5/64", "2001:db8::/64", "2001:db8::9:1", "192.0.2.1"),
        ] {
            let entry: Fenced = format!("network:{text}").parse().unwrap();
            assert_eq!(entry.to_string(), format!("network:{shown}"));
            let subnet = entry.subnet().unwrap();
            assert!(subnet.contains(inside.parse().unwrap()) && !subnet.contains(outside.parse().unwrap()));
        }
        assert_eq!(Subnet::parse("192.0.2.0/33"), None);
    }
}
