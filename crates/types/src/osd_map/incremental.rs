//! The difference between one epoch of the OSD map and the next.

use super::{
    AuthEntity, BlocklistEntry, CrushBlob, Fenced, Levels, MapFault, OsdFlags, OsdInfo, OsdMap, Pool,
    PoolSnaps, Ratios,
};
use crate::{EntityName, Epoch, Fsid, OsdId, PgId, PoolId, SharedMap, Since, Timestamp, Weight};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;

/// The change that produces `epoch` from the epoch before it.
///
/// An entry in `osds` replaces the whole entry of an OSD. The frequent changes of a single field, `up_thru`
/// and `weights`, have smaller entries of their own. An OSD appears in at most one of `osds`, `up_thru`,
/// `weights` and `removed_osds`. In the maps by placement group, in the blocklist and in `auth`, `None`
/// removes an entry.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OsdMapIncremental {
    /// Epoch that this change produces.
    pub epoch: Epoch,
    /// Id of the cluster this change belongs to.
    pub fsid: Fsid,
    /// Time at which the change was made.
    pub modified: Timestamp,
    /// New cluster flags; `None` keeps the current ones.
    pub flags: Option<OsdFlags>,
    /// New fullness thresholds; `None` keeps the current ones.
    pub ratios: Option<Ratios>,
    /// New CRUSH map; `None` keeps the current one.
    pub crush: Option<CrushBlob>,
    /// New highest pool number; `None` keeps the current one.
    pub pool_max: Option<PoolId>,
    /// Complete entries of new and changed pools.
    pub pools: BTreeMap<PoolId, Pool>,
    /// New and removed snapshots of pools that change in nothing else.
    pub snaps: BTreeMap<PoolId, PoolSnaps>,
    /// Pools to remove.
    pub removed_pools: BTreeSet<PoolId>,
    /// Complete entries of new and changed OSDs.
    pub osds: BTreeMap<OsdId, OsdInfo>,
    /// New `up_thru` of OSDs that change in nothing else.
    pub up_thru: BTreeMap<OsdId, Epoch>,
    /// New weight of OSDs that change in nothing else.
    pub weights: BTreeMap<OsdId, Weight>,
    /// OSDs to remove.
    pub removed_osds: BTreeSet<OsdId>,
    /// Changes to `pg_temp`.
    pub pg_temp: BTreeMap<PgId, Option<Vec<OsdId>>>,
    /// Changes to `primary_temp`.
    pub primary_temp: BTreeMap<PgId, Option<OsdId>>,
    /// Changes to `upmap`.
    pub upmap: BTreeMap<PgId, Option<Vec<OsdId>>>,
    /// Changes to `upmap_items`.
    pub upmap_items: BTreeMap<PgId, Option<Vec<(OsdId, OsdId)>>>,
    /// Changes to the blocklist.
    pub blocklist: BTreeMap<Fenced, Option<BlocklistEntry>>,
    /// Changes to the entities that may connect.
    pub auth: BTreeMap<EntityName, Option<AuthEntity>>,
    /// New levels; `None` keeps the current ones.
    #[serde(default, with = "Since::<2>")]
    pub levels: Option<Levels>,
    /// New [`OsdMap::ceph_since`]; `None` keeps it.
    #[serde(default, with = "Since::<2>")]
    pub ceph_since: Option<Option<Epoch>>,
    /// Changes to [`OsdMap::shards`].
    #[serde(default, with = "Since::<3>")]
    pub shards: BTreeMap<PgId, Option<Vec<super::ShardSet>>>,
    /// New [`OsdMap::background`]; `None` keeps it.
    #[serde(default, with = "Since::<4>")]
    pub background: Option<super::Background>,
    /// New [`OsdMap::stretch`]; `None` keeps it.
    #[serde(default, with = "Since::<4>")]
    pub stretch: Option<Option<Arc<super::Stretch>>>,
}

impl OsdMapIncremental {
    /// Returns a change that only advances the epoch.
    pub fn empty(epoch: Epoch, fsid: Fsid, modified: Timestamp) -> Self {
        OsdMapIncremental {
            epoch,
            fsid,
            modified,
            flags: None,
            ratios: None,
            crush: None,
            pool_max: None,
            pools: BTreeMap::new(),
            snaps: BTreeMap::new(),
            removed_pools: BTreeSet::new(),
            osds: BTreeMap::new(),
            up_thru: BTreeMap::new(),
            weights: BTreeMap::new(),
            removed_osds: BTreeSet::new(),
            pg_temp: BTreeMap::new(),
            primary_temp: BTreeMap::new(),
            upmap: BTreeMap::new(),
            upmap_items: BTreeMap::new(),
            blocklist: BTreeMap::new(),
            auth: BTreeMap::new(),
            levels: None,
            ceph_since: None,
            shards: BTreeMap::new(),
            background: None,
            stretch: None,
        }
    }
}

impl OsdMap {
    /// Returns the map after a change. The change is applied completely or, with an error, not at all.
    pub fn apply(&self, change: &OsdMapIncremental) -> Result<OsdMap, MapFault> {
        let mut map = self.clone();
        map.follow(change)?;
        map.check_changes(self)?;
        debug_assert!(map.check().is_ok() || self.check().is_err(), "a rule is checked only in whole maps");
        Ok(map)
    }

    /// Applies a change in place, at a cost proportional to the change. The result is not validated: after a
    /// series of changes, call [`OsdMap::check`] once. After an error the map is inconsistent and must be
    /// discarded.
    pub fn follow(&mut self, change: &OsdMapIncremental) -> Result<(), MapFault> {
        if change.fsid != self.fsid {
            return Err(MapFault::OtherCluster { have: self.fsid, found: change.fsid });
        }
        if self.epoch.0.checked_add(1) != Some(change.epoch.0) {
            return Err(MapFault::NotNext { have: self.epoch, found: change.epoch });
        }
        let map = self;
        map.epoch = change.epoch;
        map.modified = change.modified;
        map.flags = change.flags.unwrap_or(map.flags);
        map.ratios = change.ratios.unwrap_or(map.ratios);
        map.levels = change.levels.unwrap_or(map.levels);
        map.background = change.background.unwrap_or(map.background);
        map.ceph_since = change.ceph_since.unwrap_or(map.ceph_since);
        if let Some(crush) = &change.crush {
            map.crush = crush.clone();
        }
        if let Some(stretch) = &change.stretch {
            map.stretch.clone_from(stretch);
        }
        map.pool_max = change.pool_max.unwrap_or(map.pool_max);
        replace(&mut map.pools, &change.pools);
        remove("the entry", &mut map.pools, &change.removed_pools, &change.pools)?;
        for (&pool, snaps) in &change.snaps {
            if change.pools.contains_key(&pool) {
                return Err(MapFault::Twice { entry: pool.to_string() });
            }
            let info = map.pools.get_mut(&pool).ok_or(MapFault::NoPool { what: "a snapshot", pool })?;
            snaps.apply(info, change.epoch);
        }
        map.apply_osds(change)?;
        change_entries("pg_temp", &mut map.pg_temp, &change.pg_temp)?;
        change_entries("primary_temp", &mut map.primary_temp, &change.primary_temp)?;
        change_entries("upmap", &mut map.upmap, &change.upmap)?;
        change_entries("upmap_items", &mut map.upmap_items, &change.upmap_items)?;
        change_entries("the shard sets", &mut map.shards, &change.shards)?;
        change_entries("the blocklist entry", &mut map.blocklist, &change.blocklist)?;
        change_entries("the entity", &mut map.auth, &change.auth)
    }

    fn apply_osds(&mut self, change: &OsdMapIncremental) -> Result<(), MapFault> {
        let mut named = BTreeSet::new();
        let lists = [
            change.osds.keys().collect::<Vec<_>>(),
            change.up_thru.keys().collect(),
            change.weights.keys().collect(),
            change.removed_osds.iter().collect(),
        ];
        if let Some(osd) = lists.into_iter().flatten().find(|osd| !named.insert(**osd)) {
            return Err(MapFault::Twice { entry: osd.to_string() });
        }
        replace(&mut self.osds, &change.osds);
        for (&osd, &epoch) in &change.up_thru {
            let info = self.osds.get_mut(&osd).ok_or(MapFault::NoOsd { what: "up_thru", osd })?;
            info.up_thru = epoch;
        }
        for (&osd, &weight) in &change.weights {
            let info = self.osds.get_mut(&osd).ok_or(MapFault::NoOsd { what: "a weight", osd })?;
            info.weight = weight;
        }
        remove("the entry", &mut self.osds, &change.removed_osds, &change.osds)
    }

    /// Returns the change that turns this map into `next`, however much they differ. `next.epoch` should be
    /// the epoch after this one's. For maps of the same cluster with the same creation time,
    /// `self.apply(&self.diff(next)) == next`.
    pub fn diff(&self, next: &OsdMap) -> OsdMapIncremental {
        let mut change = OsdMapIncremental::empty(next.epoch, next.fsid, next.modified);
        change.flags = (self.flags != next.flags).then_some(next.flags);
        change.ratios = (self.ratios != next.ratios).then_some(next.ratios);
        change.levels = (self.levels != next.levels).then_some(next.levels);
        change.background = (self.background != next.background).then_some(next.background);
        change.ceph_since = (self.ceph_since != next.ceph_since).then_some(next.ceph_since);
        change.stretch = (self.stretch != next.stretch).then(|| next.stretch.clone());
        change.crush = (self.crush != next.crush).then(|| next.crush.clone());
        change.pool_max = (self.pool_max != next.pool_max).then_some(next.pool_max);
        for (&pool, before, info) in self.pools.changes(&next.pools) {
            let snaps =
                before.zip(info).and_then(|(before, info)| PoolSnaps::between(before, info, next.epoch));
            match (snaps, info) {
                (Some(snaps), _) => {
                    change.snaps.insert(pool, snaps);
                }
                (None, Some(info)) => {
                    change.pools.insert(pool, info.clone());
                }
                (None, None) => {
                    change.removed_pools.insert(pool);
                }
            }
        }
        for (&osd, before, info) in self.osds.changes(&next.osds) {
            match (before, info) {
                (_, None) => {
                    change.removed_osds.insert(osd);
                }
                (Some(before), Some(info)) if (OsdInfo { up_thru: info.up_thru, ..*before }) == *info => {
                    change.up_thru.insert(osd, info.up_thru);
                }
                (Some(before), Some(info)) if (OsdInfo { weight: info.weight, ..*before }) == *info => {
                    change.weights.insert(osd, info.weight);
                }
                (_, Some(info)) => {
                    change.osds.insert(osd, *info);
                }
            }
        }
        change.pg_temp = entries_changed(&self.pg_temp, &next.pg_temp);
        change.primary_temp = entries_changed(&self.primary_temp, &next.primary_temp);
        change.upmap = entries_changed(&self.upmap, &next.upmap);
        change.upmap_items = entries_changed(&self.upmap_items, &next.upmap_items);
        change.shards = entries_changed(&self.shards, &next.shards);
        change.blocklist = entries_changed(&self.blocklist, &next.blocklist);
        change.auth = entries_changed(&self.auth, &next.auth);
        change
    }
}

fn replace<K: Ord + Copy, V: Clone>(map: &mut SharedMap<K, V>, new: &BTreeMap<K, V>) {
    map.extend(new.iter().map(|(&key, value)| (key, value.clone())));
}

fn remove<K: Ord + Copy + Display, V: Clone>(
    what: &'static str,
    map: &mut SharedMap<K, V>,
    gone: &BTreeSet<K>,
    new: &BTreeMap<K, V>,
) -> Result<(), MapFault> {
    for key in gone {
        if new.contains_key(key) {
            return Err(MapFault::Twice { entry: key.to_string() });
        }
        if map.remove(key).is_none() {
            return Err(MapFault::NothingToRemove { what, entry: key.to_string() });
        }
    }
    Ok(())
}

fn change_entries<K: Ord + Clone + Display, V: Clone>(
    what: &'static str,
    map: &mut SharedMap<K, V>,
    changes: &BTreeMap<K, Option<V>>,
) -> Result<(), MapFault> {
    for (key, change) in changes {
        match change {
            Some(value) => {
                map.insert(key.clone(), value.clone());
            }
            None if map.remove(key).is_none() => {
                return Err(MapFault::NothingToRemove { what, entry: key.to_string() });
            }
            None => {}
        }
    }
    Ok(())
}

fn entries_changed<K: Ord + Clone, V: Clone + PartialEq>(
    before: &SharedMap<K, V>,
    after: &SharedMap<K, V>,
) -> BTreeMap<K, Option<V>> {
    before.changes(after).map(|(key, _, value)| (key.clone(), value.cloned())).collect()
}
