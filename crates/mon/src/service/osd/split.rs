//! More placement groups for a pool. Raising `pg_num` splits them in place; raising `pgp_num` lets CRUSH place the
//! new ones by themselves.

use super::{Draft, Refusal, upmap};
use crate::Canary;
use cairn_crush::placement::stable_mod;
use cairn_mon_api::limits::{MAX_INHERITED, MAX_UPMAPS};
use cairn_types::{OsdFlag, PgId, Pool, PoolId, SharedMap};
use cairn_wire::ErrorCode;

/// Raises `pg_num` of `pool`, which the caller stores. Each new group gets the OSDs of its ancestor.
pub(super) fn raise_pg_num(
    draft: &mut Draft<'_>,
    id: PoolId,
    pool: &mut Pool,
    pg_num: u32,
) -> Result<(), Refusal> {
    let (have, forgets) = (pool.pg_num, Canary::UpmapNotInherited.is_on());
    let forgets_holders = Canary::HoldersNotInherited.is_on();
    let map = &mut draft.next.osd_map;
    if map.flags.has(OsdFlag::Full) {
        let why =
            format!("pool '{}' cannot split while the cluster is full; delete data or add OSDs", pool.name);
        return Err(Refusal::OfService { code: ErrorCode::NOSPC, why });
    }
    let mut inherited = 0;
    for child in (have..pg_num).map(|seed| PgId { pool: id, seed }) {
        let from = child.ancestor(have);
        inherited += inherit(&mut map.pg_temp, from, child) + inherit(&mut map.primary_temp, from, child);
        if !forgets_holders {
            inherited += inherit(&mut map.shards, from, child);
        }
        if !forgets {
            inherited += inherit(&mut map.upmap, from, child) + inherit(&mut map.upmap_items, from, child);
        }
        *draft.work += 16;
        if inherited > MAX_INHERITED || upmap::count(map) > MAX_UPMAPS {
            let why = format!(
                "pool '{}' can split to at most {} placement groups now: they inherit too many upmaps and temporary \
                 sets; raise pg_num in steps",
                pool.name, child.seed
            );
            return Err(Refusal::OfService { code: ErrorCode::RANGE, why });
        }
    }
    if draft.base.osd_map().pools.contains_key(&id) {
        pool.split_to(pg_num);
    } else {
        // No OSD will ever see the ancestors.
        pool.pg_num = pg_num;
    }
    Ok(())
}

/// Returns the number of new entries.
fn inherit<V: Clone>(entries: &mut SharedMap<PgId, V>, from: PgId, child: PgId) -> usize {
    let Some(value) = entries.get(&from).cloned() else { return 0 };
    entries.insert(child, value);
    1
}

/// Raises `pgp_num` of `pool`. Pins keep the groups in place, so that the balancer moves each only once.
pub(super) fn raise_pgp_num(
    draft: &mut Draft<'_>,
    id: PoolId,
    pool: &mut Pool,
    pgp_num: u32,
) -> Result<(), Refusal> {
    let (have, pg_num) = (pool.pgp_num, pool.pg_num);
    if !(have..=pg_num).contains(&pgp_num) {
        let why = format!(
            "invalid pgp_num {pgp_num} for pool '{}': must be {have} to {pg_num}, its pg_num",
            pool.name
        );
        return Err(Refusal::OfService { code: ErrorCode::INVAL, why });
    }
    let map = &mut draft.next.osd_map;
    let old = upmap::layout(map)?;
    pool.pgp_num = pgp_num;
    map.pools.insert(id, pool.clone());
    *draft.work += upmap::pin(&old, &upmap::layout(map)?, map, reseeded(id, pg_num, have, pgp_num));
    Ok(())
}

/// The groups that CRUSH places anew when `pgp_num` rises.
pub(super) fn reseeded(pool: PoolId, pg_num: u32, from: u32, to: u32) -> impl Iterator<Item = PgId> {
    (from..pg_num)
        .filter(move |&seed| stable_mod(seed, from) != stable_mod(seed, to))
        .map(move |seed| PgId { pool, seed })
}
