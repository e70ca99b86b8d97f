//! Rights on namespaces, for both protocols. `docs/internals/certificates.md` has the reasons.
//!
//! They are entries of [`Rights::Hypervisor`] under negative numbers, which no pool has. So a program that does not
//! know them grants nothing.

use aws_lc_rs::digest::{Context, SHA256};
use cairn_mon_api::PoolGrant;
use cairn_types::{PoolAccess, PoolId, Rights};
use std::collections::BTreeMap;

/// The entry for one namespace: 62 bits of a hash.
pub fn scope(pool: PoolId, namespace: &str) -> PoolId {
    let mut hash = Context::new(&SHA256);
    hash.update(&pool.0.to_le_bytes());
    hash.update(namespace.as_bytes());
    let bits = u64::from_le_bytes(*hash.finish().as_ref().first_chunk().expect("it has 32 bytes"));
    PoolId(i64::MIN | (bits >> 2) as i64)
}

/// The entry with the widest access to any namespace of a pool. The OSDs' own objects are in pool -1.
fn summary(pool: PoolId) -> PoolId {
    PoolId((-2_i64).wrapping_sub(pool.0))
}

/// The rights of a hypervisor with these grants.
pub fn rights_of(grants: &[PoolGrant]) -> Rights {
    let mut pools = BTreeMap::new();
    for PoolGrant { pool, namespace, access } in grants {
        for entry in namespace.as_ref().map_or([*pool; 2], |name| [summary(*pool), scope(*pool, name)]) {
            let widest = pools.entry(entry).or_insert(*access);
            *widest = (*access).max(*widest);
        }
    }
    Rights::Hypervisor { pools }
}

/// The grants of a hypervisor, in order. Only the monitors know those `in_namespaces`.
pub fn grants_of(rights: &Rights, in_namespaces: Option<&Vec<PoolGrant>>) -> Vec<PoolGrant> {
    let Rights::Hypervisor { pools } = rights else { return Vec::new() };
    let whole = pools.range(PoolId(0)..).map(|(&pool, &access)| PoolGrant { pool, namespace: None, access });
    // Rebuilt monitors may have a backup that is older than the map.
    let held = in_namespaces.into_iter().flatten().filter_map(|grant| {
        let access = *pools.get(&scope(grant.pool, grant.namespace.as_ref()?))?;
        Some(PoolGrant { access, ..grant.clone() })
    });
    let mut all: Vec<_> = whole.chain(held).collect();
    all.sort();
    all.dedup();
    all
}

/// What a client may do with the objects of a namespace.
pub fn access(rights: &Rights, pool: PoolId, namespace: &str) -> Option<PoolAccess> {
    let whole = rights.on_pool(pool);
    if whole == Some(PoolAccess::Write) || widest_access(rights, pool) == whole {
        whole
    } else {
        whole.max(rights.on_pool(scope(pool, namespace)))
    }
}

/// The most that a client may do in any namespace of a pool.
pub fn widest_access(rights: &Rights, pool: PoolId) -> Option<PoolAccess> {
    rights.on_pool(pool).max(rights.on_pool(summary(pool)))
}

/// Whether a hypervisor has a right on a single namespace.
pub fn is_tenant(rights: &Rights) -> bool {
    matches!(rights, Rights::Hypervisor { pools } if pools.keys().any(|entry| entry.0 < 0))
}

/// Whether a hypervisor may write a single namespace of this pool.
pub fn is_tenant_of(rights: &Rights, pool: PoolId) -> bool {
    is_tenant(rights) && rights.on_pool(summary(pool)) == Some(PoolAccess::Write)
}

/// Whether another client may write an object that a hypervisor may write, and so can hold a lock that it needs.
pub fn shares_objects(rights: &Rights, other: &Rights) -> bool {
    let Rights::Hypervisor { pools } = rights else { return false };
    pools.iter().filter(|(_, access)| **access == PoolAccess::Write).any(|(&entry, _)| {
        let access = match entry.0 {
            0.. => widest_access(other, entry),
            number if number < i64::MIN / 2 => other.on_pool(entry),
            // The summary of a summary is its pool.
            _ => other.on_pool(summary(entry)),
        };
        access == Some(PoolAccess::Write)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use PoolAccess::{Read, Write};

    fn grant(pool: i64, namespace: &str, access: PoolAccess) -> PoolGrant {
        PoolGrant { pool: PoolId(pool), namespace: (!namespace.is_empty()).then(|| namespace.into()), access }
    }

    #[test]
    fn the_number_of_a_namespace_is_part_of_the_format() {
        assert_eq!(scope(PoolId(1), "a"), PoolId(-4_785_803_155_322_939_285));
    }

    #[test]
    fn a_grant_reaches_only_its_namespace() {
        let grants =
            vec![grant(1, "a", Write), grant(1, "b", Read), grant(2, "", Read), grant(2, "c", Write)];
        let rights = rights_of(&grants);
        let within = |pool| ["", "a", "b", "c"].map(|namespace| access(&rights, PoolId(pool), namespace));
        assert_eq!(within(1), [None, Some(Write), Some(Read), None]);
        assert_eq!(within(2), [Some(Read), Some(Read), Some(Read), Some(Write)]);
        assert_eq!(within(3), [None; 4]);
        assert_eq!(rights.on_pool(PoolId(1)), None, "as an older program reads it");
        assert_eq!(grants_of(&rights, Some(&grants)), grants);
    }

    #[test]
    fn tenants_share_objects_only_with_writers_of_their_namespace() {
        let own = rights_of(&[grant(1, "a", Write)]);
        for (other, shares) in [
            (grant(1, "a", Write), true),
            (grant(1, "", Write), true),
            (grant(1, "a", Read), false),
            (grant(1, "b", Write), false),
            (grant(2, "a", Write), false),
        ] {
            let other = rights_of(&[other]);
            assert_eq!(
                [shares_objects(&own, &other), shares_objects(&other, &own)],
                [shares; 2],
                "{other:?}"
            );
        }
        assert!(shares_objects(&own, &Rights::Operator));
    }
}
