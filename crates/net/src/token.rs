//! Join tokens. A token is a single string with everything that a node needs to join a cluster: the addresses
//! of monitors, a fingerprint to authenticate them, and a secret that works once.
//!
//! The format is `cairn-join-1/ADDR,ADDR/CA-FINGERPRINT/SECRET/CHECK`. The fingerprint (SHA-256 of the CA
//! certificate) and the secret have 64 hexadecimal digits each. CHECK is the CRC-32 of everything before it.
//! It distinguishes an incompletely copied token from one that is no longer valid.

use crate::pki::Fingerprint;
use aws_lc_rs::rand::SecureRandom;
use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

const PREFIX: &str = "cairn-join-1/";
/// Maximum number of addresses in a token: five monitors on two networks.
const ADDRESSES_MAX: usize = 10;

/// Data that a node needs to join a cluster.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// Addresses of monitors, 1 to 10.
    pub addresses: Vec<SocketAddr>,
    /// Fingerprint of the CA certificate that the monitors must use.
    pub ca: Fingerprint,
    /// Secret that proves to the monitors that the node was invited. Valid once.
    pub secret: [u8; 32],
}

/// Error from parsing a [`JoinToken`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ParseJoinTokenError {
    /// The text is not a join token, or has another version.
    #[error("a join token must start with {PREFIX}")]
    Prefix,
    /// Parts are missing, or the checksum is wrong.
    #[error("the join token is incomplete or mistyped; copy all of it again")]
    Damaged,
    /// An address is invalid, or there are too many.
    #[error("a join token must have 1 to {ADDRESSES_MAX} addresses")]
    Addresses,
    /// The fingerprint is not 64 hexadecimal digits.
    #[error("a CA fingerprint must have 64 hexadecimal digits")]
    Fingerprint,
    /// The secret is not 64 hexadecimal digits.
    #[error("the secret of a join token must have 64 hexadecimal digits")]
    Secret,
}

impl JoinToken {
    /// Creates a token with a new secret.
    pub fn create(addresses: Vec<SocketAddr>, ca: Fingerprint) -> Self {
        let mut secret = [0; 32];
        aws_lc_rs::rand::SystemRandom::new().fill(&mut secret).expect("the system has entropy");
        JoinToken { addresses, ca, secret }
    }

    /// SHA-256 of the secret. The cluster stores it instead of the secret.
    pub fn secret_hash(&self) -> Fingerprint {
        let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &self.secret);
        Fingerprint(digest.as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }
}

pub(crate) fn hex_array<const N: usize>(text: &str) -> Option<[u8; N]> {
    HEXLOWER_PERMISSIVE.decode(text.as_bytes()).ok()?.try_into().ok()
}

impl fmt::Display for JoinToken {
    /// Writes the complete token, including the secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addresses: Vec<String> = self.addresses.iter().map(SocketAddr::to_string).collect();
        let secret = HEXLOWER.encode(&self.secret);
        let text = format!("{PREFIX}{}/{}/{secret}", addresses.join(","), self.ca);
        write!(f, "{text}/{:08x}", crc32fast::hash(text.as_bytes()))
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinToken")
            .field("addresses", &self.addresses)
            .field("ca", &self.ca)
            .finish_non_exhaustive()
    }
}

impl FromStr for JoinToken {
    type Err = ParseJoinTokenError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // Mail programs and terminals break long lines, and some add invisible characters there.
        let text =
            text.replace(|c: char| c.is_whitespace() || matches!(c, '\u{feff}' | '\u{200b}' | '\u{ad}'), "");
        let rest = text.strip_prefix(PREFIX).ok_or(ParseJoinTokenError::Prefix)?;
        let (summed, check) = text.rsplit_once('/').ok_or(ParseJoinTokenError::Damaged)?;
        let check = hex_array::<4>(check).ok_or(ParseJoinTokenError::Damaged)?;
        if crc32fast::hash(summed.as_bytes()) != u32::from_be_bytes(check) {
            return Err(ParseJoinTokenError::Damaged);
        }
        let parts: Vec<&str> = rest.split('/').collect();
        let [addresses, ca, secret, _check] = parts[..] else { return Err(ParseJoinTokenError::Damaged) };
        let addresses: Vec<SocketAddr> = addresses
            .split(',')
            .take(ADDRESSES_MAX + 1)
            .map(str::parse)
            .collect::<Result<_, _>>()
            .map_err(|_| ParseJoinTokenError::Addresses)?;
        if addresses.len() > ADDRESSES_MAX {
            return Err(ParseJoinTokenError::Addresses);
        }
        let secret = hex_array(secret).ok_or(ParseJoinTokenError::Secret)?;
        Ok(JoinToken { addresses, ca: ca.parse()?, secret })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token() -> JoinToken {
        JoinToken {
            addresses: vec!["10.0.0.1:6789".parse().unwrap(), "[fd00::2]:6789".parse().unwrap()],
            ca: Fingerprint([0xab; 32]),
            secret: [0x17; 32],
        }
    }

    #[test]
    fn a_token_parses_as_it_prints() {
        let text = token().to_string();
        assert!(text.starts_with("cairn-join-1/10.0.0.1:6789,[fd00::2]:6789/abab"), "{text}");
        assert_eq!(text.parse(), Ok(token()));
        assert_eq!(format!(" {text}\n").parse(), Ok(token()), "as pasted");
        for at in 0..text.len() {
            assert_eq!(format!("\u{feff}{}\r\n  {}", &text[..at], &text[at..]).parse(), Ok(token()));
        }
    }

    #[test]
    fn the_secret_is_not_in_the_debug_form() {
        assert!(!format!("{:?}", token()).contains("1717"));
    }

    #[test]
    fn a_mistyped_token_is_rejected() {
        let text = token().to_string();
        assert_eq!("hello".parse::<JoinToken>(), Err(ParseJoinTokenError::Prefix));
        for end in PREFIX.len()..text.len() {
            assert_eq!(text[..end].parse::<JoinToken>(), Err(ParseJoinTokenError::Damaged), "{end}");
        }
        assert_eq!(
            text.replace("10.0.0.1", "10.0.0.7").parse::<JoinToken>(),
            Err(ParseJoinTokenError::Damaged)
        );
    }

    #[test]
    fn parts_of_a_token_are_checked_even_with_a_valid_checksum() {
        let sealed = |rest: &str| {
            let text = format!("{PREFIX}{rest}");
            format!("{text}/{:08x}", crc32fast::hash(text.as_bytes())).parse::<JoinToken>()
        };
        let (ca, secret) = ("ab".repeat(32), "17".repeat(32));
        assert_eq!(sealed(&format!("nowhere/{ca}/{secret}")), Err(ParseJoinTokenError::Addresses));
        let many = ["1.2.3.4:5"; 11].join(",");
        assert_eq!(sealed(&format!("{many}/{ca}/{secret}")), Err(ParseJoinTokenError::Addresses));
        assert_eq!(
            sealed(&format!("1.2.3.4:5/+{}/{secret}", &ca[1..])),
            Err(ParseJoinTokenError::Fingerprint)
        );
        assert_eq!(sealed(&format!("1.2.3.4:5/{ca}/{}", &secret[2..])), Err(ParseJoinTokenError::Secret));
        assert_eq!(sealed(&format!("1.2.3.4:5/{ca}")), Err(ParseJoinTokenError::Damaged));
    }
}
