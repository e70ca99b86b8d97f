//! Who may connect: the entities of the cluster with their keys and rights. Monitors and OSDs enforce them.

use super::OsdMap;
use crate::text::serde_as_text;
use crate::{EntityKind, EntityName, HostName, PoolId, Timestamp};
use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// SHA-256 of the public key in a certificate (its `SubjectPublicKeyInfo` in DER form).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyHash(pub [u8; 32]);

/// A key that may use the name of an entity.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AuthKey {
    /// Hash of the public key.
    pub hash: KeyHash,
    /// End of its certificate's validity, for health.
    pub expires: Timestamp,
}

/// What a client may do with the objects of a pool. Writing includes reading.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PoolAccess {
    /// Read objects.
    Read,
    /// Read and write.
    Write,
}

/// What an entity may do. `docs/guide/rights.md` has the table.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Rights {
    /// What a daemon of its name does.
    Daemon {
        /// The machine that it belongs to, if the authority has recorded it.
        machine: Option<HostName>,
    },
    /// A machine of the cluster: everything that an operator may do.
    Machine,
    /// Everything that can be done.
    Operator,
    /// Read the state of the cluster, but no data.
    Monitoring,
    /// Use the images of some pools.
    Hypervisor {
        /// The pools. Numbers are never reused, so that a removed pool leaves a harmless entry.
        pools: BTreeMap<PoolId, PoolAccess>,
    },
}

/// An entity that may connect with one of its keys. Without a key it is revoked.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AuthEntity {
    /// Its keys, the newest last. While one replaces another, there are several.
    pub keys: Vec<AuthKey>,
    /// What it may do.
    pub rights: Rights,
}

/// Rights of daemons without an entry.
static OF_DAEMON: Rights = Rights::Daemon { machine: None };

impl Rights {
    /// Returns what the entity may do with the objects of a pool; `None` for nothing.
    pub fn on_pool(&self, pool: PoolId) -> Option<PoolAccess> {
        match self {
            Rights::Machine | Rights::Operator => Some(PoolAccess::Write),
            Rights::Hypervisor { pools } => pools.get(&pool).copied(),
            Rights::Daemon { .. } | Rights::Monitoring => None,
        }
    }

    /// Returns whether the entity may do everything.
    pub fn is_operator(&self) -> bool {
        matches!(self, Rights::Machine | Rights::Operator)
    }
}

impl AuthEntity {
    pub fn new(key: AuthKey, rights: Rights) -> Self {
        AuthEntity { keys: vec![key], rights }
    }

    /// Returns whether the entity may use this key.
    pub fn has_key(&self, key: &KeyHash) -> bool {
        self.keys.iter().any(|known| known.hash == *key)
    }

    /// Returns whether no key may use the name any more.
    pub fn is_revoked(&self) -> bool {
        self.keys.is_empty()
    }
}

impl OsdMap {
    /// Returns the rights of the entity that shows a certificate with this name and key. `None`: reject it.
    ///
    /// A daemon without an entry is accepted, because only the authority makes certificates for daemons.
    pub fn rights(&self, name: &EntityName, key: &KeyHash) -> Option<&Rights> {
        match self.auth.get(name) {
            Some(entity) => entity.has_key(key).then_some(&entity.rights),
            None => (name.kind() != EntityKind::Client).then_some(&OF_DAEMON),
        }
    }

    /// Returns whether the entity had access and lost it. An entity that is not in the list may be newer than
    /// this map.
    pub fn is_revoked(&self, name: &EntityName, key: &KeyHash) -> bool {
        self.auth.get(name).is_some_and(|entity| !entity.has_key(key))
    }
}

impl fmt::Display for KeyHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        HEXLOWER.encode_write(&self.0, f)
    }
}

impl fmt::Debug for KeyHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Error from parsing a [`KeyHash`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ParseKeyHashError;

impl fmt::Display for ParseKeyHashError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the hash of a key has 64 hexadecimal digits")
    }
}

impl std::error::Error for ParseKeyHashError {}

impl FromStr for KeyHash {
    type Err = ParseKeyHashError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let bytes = HEXLOWER_PERMISSIVE.decode(text.as_bytes()).map_err(|_| ParseKeyHashError)?;
        bytes.try_into().map(KeyHash).map_err(|_| ParseKeyHashError)
    }
}

serde_as_text!(KeyHash, [u8; 32], |hash| hash.0, |bytes| Some(KeyHash(bytes)));

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{CrushBlob, Fsid};

    fn name(text: &str) -> EntityName {
        text.parse().unwrap()
    }

    fn entity(keys: &[u8], rights: Rights) -> AuthEntity {
        let key = |key: &u8| AuthKey { hash: KeyHash([*key; 32]), expires: Timestamp(9) };
        AuthEntity { keys: keys.iter().map(key).collect(), rights }
    }

    #[test]
    fn a_name_alone_gives_no_rights() {
        let mut map = OsdMap::new(Fsid([1; 16]), Timestamp(0), CrushBlob::new(1, Vec::new()));
        map.auth.insert(name("client.a"), entity(&[1, 2], Rights::Operator));
        map.auth.insert(name("osd.1"), entity(&[3], Rights::Daemon { machine: None }));
        map.auth.insert(name("osd.2"), entity(&[], Rights::Daemon { machine: None }));
        for (who, key, is_accepted, is_revoked) in [
            ("client.a", 1, true, false),
            ("client.a", 2, true, false),
            ("client.a", 3, false, true),
            ("client.b", 1, false, false),
            ("osd.1", 3, true, false),
            ("osd.1", 1, false, true),
            ("osd.2", 3, false, true),
            ("osd.3", 3, true, false),
        ] {
            let (who, key) = (name(who), KeyHash([key; 32]));
            assert_eq!(map.rights(&who, &key).is_some(), is_accepted, "{who} {key}");
            assert_eq!(map.is_revoked(&who, &key), is_revoked, "{who} {key}");
        }
    }

    #[test]
    fn a_hypervisor_has_only_its_pools() {
        let pools = [(PoolId(1), PoolAccess::Write), (PoolId(2), PoolAccess::Read)].into();
        let rights = Rights::Hypervisor { pools };
        assert_eq!(rights.on_pool(PoolId(1)), Some(PoolAccess::Write));
        assert_eq!(rights.on_pool(PoolId(2)), Some(PoolAccess::Read));
        assert_eq!(rights.on_pool(PoolId(3)), None);
        assert_eq!(Rights::Monitoring.on_pool(PoolId(1)), None);
        assert!(Rights::Machine.is_operator() && !rights.is_operator());
    }

    #[test]
    fn a_hash_parses_as_it_prints() {
        let hash = KeyHash([0xa7; 32]);
        assert_eq!(hash.to_string().parse(), Ok(hash));
        for bad in ["", "a7", &"+7".repeat(32), &"é".repeat(32)] {
            assert_eq!(bad.parse::<KeyHash>(), Err(ParseKeyHashError));
        }
    }
}
