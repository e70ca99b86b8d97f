//! The blocklist: clients that OSDs reject.

use super::{OsdMap, Subnet};
use crate::text::serde_as_text;
use crate::{HostName, SessionId, Timestamp};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// Client or host that a blocklist entry fences, printed `session:16912345`, `host:n1` or
/// `network:192.0.2.0/24` (see [`Fenced::subnet`]).
///
/// Locks are never fenced by address, because each OSD may see a different address of the same client. OSDs
/// are never fenced by the blocklist; the map marks them down instead.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Fenced {
    /// One incarnation of a client.
    Session(SessionId),
    /// All clients on a machine.
    Host(HostName),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BlocklistEntry {
    /// Expected expiry by the clock of the leader that made the entry, for display only. The monitors measure
    /// the time themselves.
    pub until: Timestamp,
    /// Last known address of the client, for display only.
    pub addr: Option<IpAddr>,
}

impl OsdMap {
    /// Returns whether OSDs reject a client, by its session or by its host.
    pub fn is_blocklisted(&self, session: SessionId, host: Option<&HostName>) -> bool {
        !self.blocklist.is_empty()
            && (self.blocklist.contains_key(&Fenced::Session(session))
                || host.is_some_and(|host| self.blocklist.contains_key(&Fenced::Host(host.clone()))))
    }
}

impl fmt::Display for Fenced {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fenced::Session(session) => write!(f, "session:{session}"),
            Fenced::Host(host) => match self.subnet() {
                Some(subnet) => write!(f, "network:{subnet}"),
                None => write!(f, "host:{host}"),
            },
        }
    }
}

/// Error from parsing a [`Fenced`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ParseFencedError;

impl fmt::Display for ParseFencedError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "an entry must be session:NUMBER for one client, or host:NAME for all clients of a host, or \
             network:ADDRESS/BITS",
        )
    }
}

impl std::error::Error for ParseFencedError {}

impl FromStr for Fenced {
    type Err = ParseFencedError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once(':') {
            // u64's parser accepts a plus sign; a session number must not have one.
            Some(("session", number)) if number.bytes().all(|byte| byte.is_ascii_digit()) => {
                number.parse().map(|number| Fenced::Session(SessionId(number))).map_err(|_| ParseFencedError)
            }
            Some(("network", subnet)) => Subnet::parse(subnet).map(Fenced::from).ok_or(ParseFencedError),
            Some(("host", name)) => name.parse().map(Fenced::Host).map_err(|_| ParseFencedError),
            _ => Err(ParseFencedError),
        }
    }
}

/// Serialized form in binary formats.
#[derive(Serialize, Deserialize)]
enum Binary {
    Session(SessionId),
    Host(HostName),
}

serde_as_text!(
    Fenced,
    Binary,
    |fenced| match fenced {
        Fenced::Session(session) => Binary::Session(*session),
        Fenced::Host(host) => Binary::Host(host.clone()),
    },
    |binary| Some(match binary {
        Binary::Session(session) => Fenced::Session(session),
        Binary::Host(host) => Fenced::Host(host),
    })
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocklist_entries_print_as_they_parse() {
        for text in ["session:16912345", "host:n1", "host:7"] {
            let fenced: Fenced = text.parse().unwrap();
            assert_eq!(fenced.to_string(), text);
            let json = serde_json::to_string(&fenced).unwrap();
            assert_eq!(json, format!("\"{text}\""));
            assert_eq!(serde_json::from_str::<Fenced>(&json).unwrap(), fenced);
        }
        for bad in ["", "7", "session:", "session:+7", "session:a", "host:", "host:a b", "10.0.0.1:0/0"] {
            assert_eq!(bad.parse::<Fenced>(), Err(ParseFencedError), "{bad:?}");
        }
    }
}
