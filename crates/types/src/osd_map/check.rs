//! Validation of an OSD map: every reference must resolve, every value must be in range.
//!
//! If a map was derived from a valid one, only the differences are checked. The cost then depends on the size
//! of the change, not on the size of the cluster.

use super::{MapFault, OsdInfo, OsdMap, Ratio, Ratios};
use crate::{OsdId, PgId, SharedMap, Weight};
use std::collections::BTreeSet;

impl OsdMap {
    /// Checks every reference and every value in the map.
    pub fn check(&self) -> Result<(), MapFault> {
        self.check_values()?;
        self.check_pools()?;
        self.osds.iter().try_for_each(|(&osd, info)| check_osd(osd, info))?;
        self.check_references()
    }

    /// Checks a map that was derived from `before`, which must be valid. Reads only what differs, and returns
    /// the number of entries compared.
    pub fn check_changes(&self, before: &OsdMap) -> Result<usize, MapFault> {
        self.check_values()?;
        let mut work = 0;
        let mut has_less = false;
        let mut pools = before.pools.changes(&self.pools);
        for (_, old, new) in pools.by_ref() {
            let groups = |pool: Option<&super::Pool>| pool.map_or(0, |pool| pool.pg_num);
            has_less |= groups(new) < groups(old);
        }
        if pools.compared() > 0 || before.pool_max != self.pool_max {
            self.check_pools()?;
            work += self.pools.len();
        }
        let mut osds = before.osds.changes(&self.osds);
        for (&osd, _, new) in osds.by_ref() {
            match new {
                Some(info) => check_osd(osd, info)?,
                None => has_less = true,
            }
        }
        work += osds.compared();
        if has_less {
            // Any entry may refer to what was removed.
            self.check_references()?;
            let entries = [
                self.pg_temp.len(),
                self.primary_temp.len(),
                self.upmap.len(),
                self.upmap_items.len(),
                self.shards.len(),
            ];
            return Ok(work + entries.iter().sum::<usize>());
        }
        work +=
            check_changed(&before.pg_temp, &self.pg_temp, |pg, osds| self.check_set("pg_temp", pg, osds))?;
        work +=
            check_changed(&before.primary_temp, &self.primary_temp, |pg, osd| self.check_primary(pg, *osd))?;
        work += check_changed(&before.upmap, &self.upmap, |pg, osds| self.check_set("upmap", pg, osds))?;
        work +=
            check_changed(&before.upmap_items, &self.upmap_items, |pg, items| self.check_items(pg, items))?;
        work += check_changed(&before.shards, &self.shards, |pg, sets| self.check_shards(pg, sets))?;
        Ok(work)
    }

    fn check_values(&self) -> Result<(), MapFault> {
        if !self.flags.is_known() {
            return Err(MapFault::UnknownFlags { what: "the cluster" });
        }
        let Ratios { nearfull, backfillfull, full } = self.ratios;
        if nearfull > backfillfull || backfillfull > full || full > Ratio::ONE {
            return Err(MapFault::BadRatios { nearfull, backfillfull, full });
        }
        Ok(())
    }

    fn check_references(&self) -> Result<(), MapFault> {
        self.shards.iter().try_for_each(|(&pg, sets)| self.check_shards(pg, sets))?;
        self.pg_temp.iter().try_for_each(|(&pg, osds)| self.check_set("pg_temp", pg, osds))?;
        self.primary_temp.iter().try_for_each(|(&pg, &osd)| self.check_primary(pg, osd))?;
        self.upmap.iter().try_for_each(|(&pg, osds)| self.check_set("upmap", pg, osds))?;
        self.upmap_items.iter().try_for_each(|(&pg, items)| self.check_items(pg, items))
    }

    fn check_pools(&self) -> Result<(), MapFault> {
        let mut names = BTreeSet::new();
        for (&pool, info) in &self.pools {
            let bad = |why| Err(MapFault::BadPool { pool, why });
            if pool.0 < 1 || pool > self.pool_max {
                return bad("its id was never assigned");
            }
            if info.name.is_empty() || !names.insert(&info.name) {
                return bad("its name is empty or already used");
            }
            if info.min_size < 1 || info.min_size > info.size {
                return bad("min_size must be from 1 to size");
            }
            if info.pgp_num < 1 || info.pgp_num > info.pg_num {
                return bad("pgp_num must be from 1 to pg_num");
            }
            if info.coding.code.is_some_and(|code| !code.is_valid()) {
                return bad("its erasure code is invalid");
            }
            if info.last_change > self.epoch {
                return bad("its last change is in the future");
            }
            if !info.flags.is_known() {
                return Err(MapFault::UnknownFlags { what: "a pool" });
            }
        }
        Ok(())
    }

    fn check_pg(&self, what: &'static str, pg: PgId) -> Result<(), MapFault> {
        let pool = self.pools.get(&pg.pool).ok_or(MapFault::NoPool { what, pool: pg.pool })?;
        if pg.seed >= pool.pg_num {
            return Err(MapFault::NoPg { what, pg, pg_num: pool.pg_num });
        }
        Ok(())
    }

    fn check_osd_exists(&self, what: &'static str, osd: OsdId) -> Result<(), MapFault> {
        if self.osds.contains_key(&osd) { Ok(()) } else { Err(MapFault::NoOsd { what, osd }) }
    }

    fn check_primary(&self, pg: PgId, osd: OsdId) -> Result<(), MapFault> {
        self.check_pg("primary_temp", pg)?;
        self.check_osd_exists("primary_temp", osd)
    }

    fn check_set(&self, what: &'static str, pg: PgId, osds: &[OsdId]) -> Result<(), MapFault> {
        self.check_pg(what, pg)?;
        let distinct: BTreeSet<_> = osds.iter().collect();
        if osds.is_empty() || distinct.len() != osds.len() {
            return Err(MapFault::BadSet { what, pg });
        }
        osds.iter().try_for_each(|&osd| self.check_osd_exists(what, osd))
    }

    fn check_shards(&self, pg: PgId, sets: &[super::ShardSet]) -> Result<(), MapFault> {
        let what = "a shard set";
        self.check_pg(what, pg)?;
        if sets.is_empty() || !sets.iter().all(super::ShardSet::is_valid) {
            return Err(MapFault::BadSet { what, pg });
        }
        sets.iter().flat_map(|set| set.osds()).try_for_each(|osd| self.check_osd_exists(what, osd))
    }

    fn check_items(&self, pg: PgId, items: &[(OsdId, OsdId)]) -> Result<(), MapFault> {
        let (from, to): (Vec<OsdId>, Vec<OsdId>) = items.iter().copied().unzip();
        self.check_set("upmap_items", pg, &from)?;
        self.check_set("upmap_items", pg, &to)
    }
}

/// Checks the entries that are new or changed, and returns the number of entries compared.
fn check_changed<V: PartialEq>(
    before: &SharedMap<PgId, V>,
    after: &SharedMap<PgId, V>,
    check: impl Fn(PgId, &V) -> Result<(), MapFault>,
) -> Result<usize, MapFault> {
    let mut changes = before.changes(after);
    for (&pg, _, new) in changes.by_ref() {
        new.map_or(Ok(()), |value| check(pg, value))?;
    }
    Ok(changes.compared())
}

fn check_osd(osd: OsdId, info: &OsdInfo) -> Result<(), MapFault> {
    let bad = |why| Err(MapFault::BadOsd { osd, why });
    if osd.0 < 0 {
        return bad("the id must be at least 0");
    }
    if info.weight > Weight::ONE || info.primary_affinity > Weight::ONE {
        return bad("reweight and primary affinity must be 0 to 1");
    }
    if info.weight_before_auto_out.is_some_and(|before| before > Weight::ONE || info.is_in()) {
        return bad("only an OSD that is out may have a saved weight");
    }
    if info.up && (info.public.is_none() || info.cluster.is_none() || info.is_destroyed()) {
        return bad("an OSD that is up must have addresses and a store");
    }
    if info.last_clean_interval.0 > info.last_clean_interval.1 {
        return bad("its last clean interval ends before it starts");
    }
    Ok(())
}
