//! Requests to change who may connect. The list itself is part of the OSD map, because OSDs enforce it too.

use crate::ceph::Key;
use cairn_types::{
    AuthEntity, AuthKey, EntityName, Level, OsdMap, PoolAccess, PoolId, Rights, SharedMap, VariantSince,
};
use serde::{Deserialize, Serialize};

/// The entities that may connect, by name.
pub type AuthList = SharedMap<EntityName, AuthEntity>;

/// A change to the entities that may connect.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AuthCommand {
    /// Allows an entity to connect with a key. The name must be free or revoked.
    Create {
        name: EntityName,
        key: AuthKey,
        /// What it may do.
        rights: Rights,
    },
    /// Allows one more key. A client keeps its earlier keys, a daemon or machine only the newest of them. A key
    /// that is known gets the later end of its validity.
    AddKey { name: EntityName, key: AuthKey },
    /// Revokes all keys of an entity but the newest.
    RevokeOldKeys { name: EntityName },
    /// Revokes all keys of an entity, and of the daemons of a machine. Its entry stays, so that a daemon's
    /// certificate is rejected too.
    Revoke {
        /// The entity to reject from now on.
        name: EntityName,
    },
    /// Removes the entry of a revoked entity.
    Remove {
        /// The entity to remove.
        name: EntityName,
    },
    /// Creates a hypervisor, or replaces the pools of one.
    #[serde(with = "VariantSince::<3>")]
    Put(Hypervisor),
    /// Like `Put`, if the hypervisor still has these rights.
    #[serde(with = "VariantSince::<4>")]
    Replace((Hypervisor, Rights)),
}

impl AuthCommand {
    /// The level that has [`AuthCommand::Replace`].
    const REPLACE_LEVEL: Level = Level(4);

    /// Gives a hypervisor new grants, unless its rights differ by then from those in `map`.
    pub fn set_grants(map: &OsdMap, name: EntityName, grants: Vec<PoolGrant>) -> AuthCommand {
        let seen = map.auth.get(&name).filter(|_| map.levels.cluster >= Self::REPLACE_LEVEL);
        let hypervisor = Hypervisor { name, grants, key: None, cephx_key: None };
        match seen {
            Some(seen) => AuthCommand::Replace((hypervisor, seen.rights.clone())),
            None => AuthCommand::Put(hypervisor),
        }
    }
}

/// A client that uses some pools or namespaces.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Hypervisor {
    pub name: EntityName,
    /// All that it may use.
    pub grants: Vec<PoolGrant>,
    /// The key of a new client. Without one the client must exist, and keeps its keys.
    pub key: Option<AuthKey>,
    /// A cephx key beside that key.
    pub cephx_key: Option<Key>,
}

/// A right on a pool, or on one of its namespaces.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct PoolGrant {
    pub pool: PoolId,
    /// `None` for all namespaces.
    pub namespace: Option<String>,
    /// What the client may do there.
    pub access: PoolAccess,
}

/// The rights of clients on namespaces. The OSD map has them without their names.
pub type NamespaceGrants = SharedMap<EntityName, Vec<PoolGrant>>;

impl PoolGrant {
    /// `POOL` or `POOL/NAMESPACE`; `None` if the pool was removed.
    pub fn place(&self, map: &OsdMap) -> Option<String> {
        let pool = &map.pools.get(&self.pool)?.name;
        Some(self.namespace.as_ref().map_or_else(|| pool.clone(), |name| format!("{pool}/{name}")))
    }
}
