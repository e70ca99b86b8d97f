//! Client sessions, and the names of the hosts on which clients run.

use crate::EntityName;
use crate::text::serde_as_text;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// One incarnation of a client, identified by a number that the monitors assign and never reuse.
///
/// The lowest 24 bits are a checksum of the name in the certificate of the client that requested the session.
/// Every OSD and monitor can therefore check a session's owner without asking another process. Bit 63 is
/// never set: OSDs use it to mark their own operations.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SessionId(pub u64);

const OWNER_BITS: u32 = 24;
const COUNT_BITS: u32 = 63 - OWNER_BITS;

impl SessionId {
    /// Returns the session number `count` for `owner`. The monitors count sessions from 1.
    pub fn new(count: u64, owner: &EntityName) -> SessionId {
        let count = count & ((1 << COUNT_BITS) - 1);
        SessionId(count << OWNER_BITS | owner_mark(owner))
    }

    /// Returns a session for reading from OSDs while there are no monitors. They assign no number as high.
    pub fn without_monitors(owner: &EntityName) -> SessionId {
        SessionId::new((1 << COUNT_BITS) - 1, owner)
    }

    /// Returns whether the session was assigned to the entity with this name.
    pub fn belongs_to(self, name: &EntityName) -> bool {
        let (count, mark) = (self.0 >> OWNER_BITS, self.0 & ((1 << OWNER_BITS) - 1));
        (1..1 << COUNT_BITS).contains(&count) && mark == owner_mark(name)
    }

    /// The monitors' count at which they assigned it. Later sessions have higher ones.
    pub fn count(self) -> u64 {
        self.0 >> OWNER_BITS
    }

    /// The port and nonce of the address under which Ceph's clients see the session. They fence by address, so it has
    /// the whole count and 8 bits of the owner's checksum. The port is never 0, as that of their own addresses is.
    pub fn as_port_and_nonce(self) -> (u16, u32) {
        (0x8000 | ((self.count() >> 32) as u16) << 8 | u16::from(self.0 as u8), self.count() as u32)
    }

    /// Returns the session of `owner` that has this port and nonce, if it can have one.
    pub fn from_port_and_nonce(port: u16, nonce: u32, owner: &EntityName) -> Option<SessionId> {
        let session = SessionId::new(u64::from(port >> 8 & 0x7f) << 32 | u64::from(nonce), owner);
        (session.as_port_and_nonce() == (port, nonce)).then_some(session)
    }

    /// Returns whether two sessions were assigned to the same entity.
    pub fn has_same_owner(self, other: SessionId) -> bool {
        (self.0 ^ other.0) & ((1 << OWNER_BITS) - 1) == 0
    }
}

fn owner_mark(name: &EntityName) -> u64 {
    u64::from(crc32fast::hash(name.to_string().as_bytes())) & ((1 << OWNER_BITS) - 1)
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Host name as reported by the operating system: 1 to [`HostName::LEN_MAX`] characters out of `a-z A-Z 0-9 -
/// _ .`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct HostName(Arc<str>);

impl HostName {
    /// Maximum length in bytes: the limit of Linux.
    pub const LEN_MAX: usize = 64;

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for HostName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Error from parsing a [`HostName`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ParseHostNameError;

impl fmt::Display for ParseHostNameError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a host name must have 1 to {} letters, digits, '-', '_' and '.'", HostName::LEN_MAX)
    }
}

impl std::error::Error for ParseHostNameError {}

impl FromStr for HostName {
    type Err = ParseHostNameError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
        if (1..=HostName::LEN_MAX).contains(&text.len()) && text.bytes().all(plain) {
            Ok(HostName(text.into()))
        } else {
            Err(ParseHostNameError)
        }
    }
}

serde_as_text!(HostName, String, |host| host.0.to_string(), |text| text.parse().ok());

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_belongs_to_the_name_it_was_given_to() {
        let name = |text: &str| text.parse::<EntityName>().unwrap();
        let session = SessionId::new(1, &name("client.a"));
        assert!(session.belongs_to(&name("client.a")));
        for other in ["client.b", "client.aa", "mgr.a", "client.admin"] {
            assert!(!session.belongs_to(&name(other)), "{other}");
        }
        assert!(!SessionId(0).belongs_to(&name("client.a")));
        assert!(!SessionId(session.0 | 1 << 63).belongs_to(&name("client.a")), "those are of OSDs");
        assert!(!SessionId(session.0 & ((1 << OWNER_BITS) - 1)).belongs_to(&name("client.a")));
        assert!(SessionId::new(2, &name("client.a")) > session);
    }

    #[test]
    fn port_and_nonce_lead_back_to_the_session() {
        let [own, other] = ["client.a", "client.b"].map(|name| name.parse::<EntityName>().unwrap());
        for count in [1, 257, 1 << 32, (1 << COUNT_BITS) - 1] {
            let session = SessionId::new(count, &own);
            let (port, nonce) = session.as_port_and_nonce();
            assert_eq!(SessionId::from_port_and_nonce(port, nonce, &own), Some(session));
            assert_eq!(SessionId::from_port_and_nonce(port, nonce, &other), None);
            assert_eq!(SessionId::from_port_and_nonce(0, nonce, &own), None);
        }
    }

    #[test]
    fn host_names_print_as_they_parse() {
        for text in ["n1", "node-3.example.org", "X_1"] {
            assert_eq!(text.parse::<HostName>().unwrap().to_string(), text);
        }
        for bad in ["", "a b", "a/b", "ä", &"x".repeat(65)] {
            assert_eq!(bad.parse::<HostName>(), Err(ParseHostNameError), "{bad:?}");
        }
    }
}
