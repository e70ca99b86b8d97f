//! How a guest is set up: its login, its addresses, and what follows a panic.

use crate::hardware::{HardwareError, ImageId, Mac, NETS_MAX};
use crate::notices::Secret;
use cairn_types::Since;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// Length of all SSH keys of a VM in bytes.
pub const SSH_KEYS_LEN_MAX: usize = 8 << 10;
/// Static addresses of a VM.
pub const ADDRESSES_MAX: usize = 2 * NETS_MAX;
/// Name servers of a VM: the C library reads no more.
pub const DNS_MAX: usize = 3;
/// Search domains of a VM: older C libraries read no more.
pub const SEARCH_MAX: usize = 6;

/// The settings of a VM that concern its operating system.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Setup {
    /// A panic of its kernel counts as a failure of the VM.
    pub restarts_on_panic: bool,
    /// What cloud-init or a container is told at each start.
    pub init: Option<Init>,
}

/// The login of a guest, and what cloud-init must leave alone when [`Init::generation`] changes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct CloudInit {
    /// Name of the default user, instead of the image's.
    pub user: Option<String>,
    /// That user's password, as `/etc/shadow` has it.
    pub password_hash: Option<Secret>,
    /// The guest has booted with this identity, so it keeps its SSH host keys.
    pub is_in_service: bool,
    /// The user data have run on these disks, so they are not passed on again.
    pub skips_user_data: bool,
    /// The disks come from another VM, so the guest needs a new machine ID.
    pub is_copy: bool,
    /// Its disk is on USB, for guests without virtio drivers.
    pub is_on_usb: bool,
}

impl CloudInit {
    /// Replaces the hash by one that no password has, so that a reader still sees whether there is one.
    pub fn hide_password(&mut self) {
        if let Some(hash) = &mut self.password_hash {
            *hash = Secret("*".to_owned());
        }
    }

    /// Checks the limits.
    pub fn check(&self) -> Result<(), HardwareError> {
        let is_name = |name: &String| {
            name.len() <= 32
                && name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
                && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c))
        };
        let is_hash = |Secret(hash): &Secret| {
            hash.len() <= 256
                && hash.starts_with('$')
                && hash.chars().all(|c| c.is_ascii_graphic() && c != ':')
        };
        match (self.user.iter().all(is_name), self.password_hash.iter().all(is_hash)) {
            (false, _) => Err(HardwareError::User),
            (_, false) => Err(HardwareError::Mismatch("a password hash must have the form of /etc/shadow")),
            _ => Ok(()),
        }
    }
}

/// What cloud-init or a container is told.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Init {
    /// Counts the changes. cloud-init sets a guest up once for each value.
    pub generation: u32,
    /// Lines of `authorized_keys`.
    pub ssh_keys: Vec<String>,
    /// Static addresses by card. Other cards use DHCP.
    pub addresses: Vec<(Mac, Address)>,
    /// Default routers, at most one for each IP version.
    pub gateways: Vec<IpAddr>,
    /// Name servers.
    pub dns: Vec<IpAddr>,
    /// A disk for cloud-init whose user data are passed on.
    pub user_data: Option<ImageId>,
    /// The addresses that cards get from their network. A card with neither these nor static ones uses DHCP for IPv4.
    #[serde(default, with = "Since::<4>")]
    pub dynamic: Vec<(Mac, Dynamic)>,
    /// Domains in which short names are looked up.
    #[serde(default, with = "Since::<4>")]
    pub search: Vec<String>,
}

/// A way in which a card gets an address from its network.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Dynamic {
    Dhcp4,
    Dhcp6,
    Slaac,
}

impl Dynamic {
    /// All of them.
    pub const ALL: [Dynamic; 3] = [Dynamic::Dhcp4, Dynamic::Dhcp6, Dynamic::Slaac];

    /// Its name in commands.
    pub fn name(self) -> &'static str {
        ["dhcp", "dhcp6", "slaac"][self as usize]
    }
}

/// Whether a text can be a search domain.
pub fn is_domain(text: &str) -> bool {
    (1..=253).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

impl Init {
    /// Checks the limits.
    pub fn check(&self) -> Result<(), HardwareError> {
        let keys_len = self.ssh_keys.iter().map(|key| key.len() + 1).sum();
        let gateways = |is_v4| self.gateways.iter().filter(|ip| ip.is_ipv4() == is_v4).count();
        let counts = [
            ("length of the SSH keys in bytes", keys_len, SSH_KEYS_LEN_MAX),
            ("number of static addresses", self.addresses.len(), ADDRESSES_MAX),
            ("number of gateways of one IP version", gateways(true).max(gateways(false)), 1),
            ("number of name servers", self.dns.len(), DNS_MAX),
            ("number of search domains", self.search.len(), SEARCH_MAX),
            ("number of dynamic addresses", self.dynamic.len(), Dynamic::ALL.len() * NETS_MAX),
        ];
        if !self.search.iter().all(|domain| is_domain(domain)) {
            return Err(HardwareError::Mismatch("a search domain must be a name such as example.org"));
        }
        let prefixes =
            self.addresses.iter().map(|(_, it)| ("prefix length", it.prefix.into(), it.bits().into()));
        match counts.into_iter().chain(prefixes).find(|(_, found, max)| found > max) {
            Some((what, found, max)) => {
                Err(HardwareError::Range { what, found: found as u64, min: 0, max: max as u64 })
            }
            None => Ok(()),
        }
    }

    /// The static addresses of a card.
    pub fn addresses_of(&self, card: Mac) -> impl Iterator<Item = Address> {
        self.addresses.iter().filter(move |(mac, _)| *mac == card).map(|(_, address)| *address)
    }

    /// The ways in which a card gets addresses from its network.
    pub fn dynamic_of(&self, card: Mac) -> Vec<Dynamic> {
        let own: Vec<_> = self.dynamic.iter().filter(|(mac, _)| *mac == card).map(|(_, way)| *way).collect();
        if own.is_empty() && self.addresses_of(card).next().is_none() { vec![Dynamic::Dhcp4] } else { own }
    }

    /// Sets them, once the card has its static addresses. The default needs no entry, and so no cluster level.
    pub fn set_dynamic(&mut self, card: Mac, ways: &[Dynamic]) {
        self.dynamic.retain(|(mac, _)| *mac != card);
        let ways: Vec<_> = Dynamic::ALL.into_iter().filter(|way| ways.contains(way)).collect();
        if ways != self.dynamic_of(card) {
            self.dynamic.extend(ways.into_iter().map(|way| (card, way)));
        }
    }

    /// Follows a card to its new MAC address.
    pub fn move_card(&mut self, old: Mac, new: Mac) {
        let macs =
            self.addresses.iter_mut().map(|(mac, _)| mac).chain(self.dynamic.iter_mut().map(|(mac, _)| mac));
        macs.filter(|mac| **mac == old).for_each(|mac| *mac = new);
    }

    /// The first card that reaches a gateway.
    pub fn card_to(&self, gateway: IpAddr) -> Option<Mac> {
        self.addresses.iter().find(|(_, own)| own.reaches(gateway)).map(|(mac, _)| *mac)
    }

    /// The gateways that a card reaches.
    pub fn gateways_of(&self, card: Mac) -> impl Iterator<Item = IpAddr> {
        self.gateways.iter().copied().filter(move |gateway| self.card_to(*gateway) == Some(card))
    }
}

/// An address in a network, such as `192.0.2.10/24`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Address {
    pub ip: IpAddr,
    /// Leading bits that all addresses of the network share.
    pub prefix: u8,
}

impl Address {
    fn bits(self) -> u8 {
        if self.ip.is_ipv4() { 32 } else { 128 }
    }

    /// Whether another address is in its network, or link-local.
    pub fn reaches(self, other: IpAddr) -> bool {
        let shared = match (self.ip, other) {
            (IpAddr::V4(own), IpAddr::V4(other)) => (own.to_bits() ^ other.to_bits()).leading_zeros(),
            (IpAddr::V6(_), IpAddr::V6(other)) if other.is_unicast_link_local() => return true,
            (IpAddr::V6(own), IpAddr::V6(other)) => (own.to_bits() ^ other.to_bits()).leading_zeros(),
            _ => return false,
        };
        shared >= self.prefix.into()
    }
}

impl FromStr for Address {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse =
            |(ip, prefix): (&str, &str)| Some(Address { ip: ip.parse().ok()?, prefix: prefix.parse().ok()? });
        let address = text.split_once('/').and_then(parse).filter(|it| (1..=it.bits()).contains(&it.prefix));
        let address = address.ok_or("must be an address with its prefix length, such as 192.0.2.10/24")?;
        let names_network = matches!(address.ip, IpAddr::V4(ip) if address.prefix < 31 && ip.to_bits() << address.prefix == 0);
        if names_network
            || address.ip.is_unspecified()
            || address.ip.is_loopback()
            || address.ip.is_multicast()
        {
            Err("must be the address of one host, such as 192.0.2.10/24")
        } else {
            Ok(address)
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.ip, self.prefix)
    }
}
