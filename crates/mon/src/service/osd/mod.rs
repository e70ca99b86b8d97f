//! The service for OSDs: the OSD map with its history, and what the monitors alone know about OSDs.
//!
//! | behaviour | module |
//! |---|---|
//! | state, changes, subscriptions | here |
//! | access to the map while a request is carried out | `draft` |
//! | OSDs: create, boot, out, in, down, destroy | `command` |
//! | pools | `pool` |
//! | ids of snapshots, and their owners | `snap_ids` |
//! | `pg_temp`, `up_thru`; upmaps; `pg_num` and `pgp_num` | `pg`; `upmap`; `split` |
//! | flags, ratios, blocklist | `cluster` |
//! | the switch and the secrets of the Ceph protocol | `ceph` |
//! | location of the OSDs; its edits; racks; rules | `crush`; `edit`; `racks`; `rules` |
//! | two rooms | `stretch` |
//! | full maps, increments, trimming; numbers of OSDs up and in | `history`, `counts` |
//! | selection of maps for a subscriber | `subscription` |
//! | failure reports, down → out | `failure`, `overload`, `watch` |
//! | slow disks; OSDs kept down because of them; placement groups with copies to spare | `slow`; `quarantine`; `redundancy` |
//! | PGs that have lost all replicas | `loss` |
//! | erasure codes; holders of shards | `shards` |
//! | health checks | `health` |

mod ceph;
mod cluster;
mod command;
mod counts;
pub mod crush;
mod draft;
pub mod edit;
mod failure;
mod health;
mod history;
mod loss;
mod overload;
mod pg;
mod pool;
mod quarantine;
mod racks;
pub(super) mod redundancy;
pub mod rules;
pub mod shards;
mod shared_disks;
mod slow;
mod snap_ids;
mod split;
pub mod stretch;
pub mod subscription;
mod upmap;
mod watch;

pub use ceph::Announced;
pub(super) use command::mark_down;
pub use counts::OsdCounts;
pub use failure::Verdict;
pub use health::mixed_classes;
pub use history::{HistoryPart, OsdMapHistory};
pub use pool::{default_size, min_size_after, usual_min_size};
pub use quarantine::{Quarantine, QuarantineState};
pub use snap_ids::{SnapRecord, SnapRecords};
pub use watch::Watch;

use super::health::View;
use super::services::{Command, Service, ServiceDraft};
use super::transaction::{changes, set};
use super::{ApplyError, ClusterState, Genesis, Refusal, clip, limits, timing};
use crate::Canary;
use cairn_mon_api::ceph::Key;
use cairn_mon_api::{LeaderCommand, NamespaceGrants, PoolGrant, Query, Reading, Reply};
use cairn_types::{
    EntityName, Epoch, Fenced, Health, KeyHash, Level, OsdId, OsdMap, OsdMapIncremental, PoolId, SharedMap,
    Since, SnapId, Timestamp, Weight,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) type Draft<'a> = ServiceDraft<'a, OsdState>;

/// Data about an OSD that only the monitors need. It is not in the OSD map, because every client receives
/// that.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct OsdRecord {
    /// Times of recent failures, oldest first.
    pub mark_downs: Vec<Timestamp>,
    /// Primary affinity before the disk was found to be slow. `None` while the disk is not slow.
    pub affinity_before_slow: Option<Weight>,
    /// The most recent time the OSD was quarantined because of its slow disk.
    pub quarantine: Option<Quarantine>,
    /// Serial number or path of the disk of which it has a partition, or had one when it was destroyed.
    #[serde(default, with = "Since::<3>")]
    pub disk: Option<String>,
    /// The same for the flash disk with its log.
    #[serde(default, with = "Since::<4>")]
    pub log_disk: Option<String>,
}

/// Duration of a blocklist entry. The OSD map contains the end time by the clock of the leader that created
/// the entry. That time is for information only, because clocks differ.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Block {
    /// Minimum duration in milliseconds.
    pub for_ms: u64,
    /// Version of the state in which the entry was last renewed. Renewing it restarts its duration.
    pub since: u64,
}

/// The state of the service for OSDs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OsdState {
    /// The stored epochs of the OSD map.
    pub maps: OsdMapHistory,
    /// Data that is not in the map.
    pub records: SharedMap<OsdId, OsdRecord>,
    /// Durations of the entries in the blocklist.
    pub blocks: SharedMap<Fenced, Block>,
    /// Only stored: see [`FormerName`].
    #[serde(default, with = "Since::<2>")]
    pub former_names: SharedMap<String, FormerName>,
    /// The secret from which the keys of cephx tickets are derived.
    #[serde(default, with = "Since::<2>")]
    pub ticket_secret: Option<Key>,
    /// The cephx keys of clients, by the key of the certificate beside which each was made.
    #[serde(default, with = "Since::<2>")]
    pub cephx_keys: SharedMap<KeyHash, Key>,
    /// The names of the namespaces on which clients have rights.
    #[serde(default, with = "Since::<3>")]
    pub namespace_grants: NamespaceGrants,
    /// What Ceph's clients are told besides the maps.
    #[serde(default, with = "Since::<3>")]
    pub announced: Announced,
    /// The owners of snapshot ids, and deferred releases.
    #[serde(default, with = "Since::<4>")]
    pub snap_records: SnapRecords,
}

/// The state while a transaction is built.
#[derive(Clone, Debug)]
pub struct Working {
    /// The changed OSD map. It already has the next epoch, so that commands can record that epoch in their
    /// changes.
    osd_map: OsdMap,
    osd_records: SharedMap<OsdId, OsdRecord>,
    blocks: SharedMap<Fenced, Block>,
    trim_to: Option<Epoch>,
    /// Counts for the OSDs in `osd_map`, before the current command.
    counts: OsdCounts,
    ticket_secret: Option<Key>,
    pub(super) cephx_keys: SharedMap<KeyHash, Key>,
    pub(super) namespace_grants: NamespaceGrants,
    announced: Announced,
    snap_records: SnapRecords,
}

/// A name that a pool had. Nothing uses it, but releases up to 0.3.0 have stored it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FormerName {
    pool: Option<PoolId>,
    last_client: u64,
}

impl Working {
    pub(in crate::service) fn pool_name(&self, id: PoolId) -> Result<String, Refusal> {
        let gone = || Refusal::OfService {
            code: cairn_wire::ErrorCode::NOENT,
            why: format!("pool {id} was removed; `cairn pool ls` lists those that exist"),
        };
        self.osd_map.pools.get(&id).map(|pool| pool.name.clone()).ok_or_else(gone)
    }

    pub(super) fn set_background(&mut self, background: cairn_types::Background) {
        self.osd_map.background = background;
    }

    pub(super) fn stretch(&self) -> Option<&cairn_types::Stretch> {
        self.osd_map.stretch.as_deref()
    }

    /// The cluster's level after the requests so far.
    pub(super) fn level(&self) -> Level {
        self.osd_map.levels.cluster
    }
}

/// Change of OSDs, pools and groups in a transaction.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct OsdChange {
    /// The next epoch of the OSD map.
    pub map: Option<Arc<OsdMapIncremental>>,
    /// Changed records of OSDs. `None` removes a record.
    pub records: BTreeMap<OsdId, Option<OsdRecord>>,
    /// Changed durations of blocklist entries. `None` removes an entry.
    pub blocks: BTreeMap<Fenced, Option<Block>>,
    /// The first epoch of the OSD map to keep, if older ones are dropped.
    pub trim_to: Option<Epoch>,
    /// Changed former names of pools. `None` removes one.
    #[serde(default, with = "Since::<2>")]
    pub former_names: BTreeMap<String, Option<FormerName>>,
    /// New [`OsdState::ticket_secret`]; `None` keeps it.
    #[serde(default, with = "Since::<2>")]
    pub ticket_secret: Option<Option<Key>>,
    /// Changed cephx keys. `None` removes one.
    #[serde(default, with = "Since::<2>")]
    pub cephx_keys: BTreeMap<KeyHash, Option<Key>>,
    /// Changed rights on namespaces. `None` removes those of a client.
    #[serde(default, with = "Since::<3>")]
    pub namespace_grants: BTreeMap<EntityName, Option<Vec<PoolGrant>>>,
    /// New [`OsdState::announced`]; `None` keeps it.
    #[serde(default, with = "Since::<3>")]
    pub announced: Option<Announced>,
    /// Changed records of snapshot ids. `None` removes one.
    #[serde(default, with = "Since::<4>")]
    pub snap_records: BTreeMap<(PoolId, SnapId), Option<SnapRecord>>,
}

impl OsdState {
    pub(super) fn at_level(genesis: &Genesis, level: Level) -> Self {
        let mut map = OsdMap::new(genesis.fsid, genesis.now, crush::first_map());
        map.auth = genesis.auth.clone();
        map.levels.cluster = level;
        OsdState {
            maps: OsdMapHistory::new(map),
            records: SharedMap::new(),
            blocks: SharedMap::new(),
            former_names: SharedMap::new(),
            ticket_secret: None,
            cephx_keys: SharedMap::new(),
            namespace_grants: SharedMap::new(),
            announced: Announced::default(),
            snap_records: SharedMap::new(),
        }
    }
}

impl Service for OsdState {
    type Draft = Working;
    type Change = OsdChange;
    type Watch = Watch;

    fn new(genesis: &Genesis) -> Self {
        OsdState::at_level(genesis, Level::NEWEST)
    }

    fn draft(&self) -> Working {
        let mut osd_map = self.maps.current().clone();
        osd_map.epoch = osd_map.epoch.next();
        Working {
            osd_map,
            osd_records: self.records.clone(),
            blocks: self.blocks.clone(),
            ticket_secret: self.ticket_secret,
            cephx_keys: self.cephx_keys.clone(),
            namespace_grants: self.namespace_grants.clone(),
            announced: self.announced.clone(),
            snap_records: self.snap_records.clone(),
            trim_to: None,
            counts: self.maps.counts(),
        }
    }

    fn lead(draft: &mut Draft<'_>, command: &LeaderCommand) -> Option<Result<Reply, Refusal>> {
        Some(match command {
            LeaderCommand::OsdFailed { osd, up_from } => command::failed(draft, *osd, *up_from),
            LeaderCommand::OsdAutoOut { osd } => command::auto_out(draft, *osd),
            LeaderCommand::OsdClass((osd, class)) => command::adopt_class(draft, *osd, class),
            LeaderCommand::OsdLogDisk((osd, disk)) => shared_disks::record_log(draft, *osd, disk.clone()),
            LeaderCommand::OsdDisk((osd, disk)) => shared_disks::record(draft, *osd, disk.clone()),
            LeaderCommand::OsdSlow { osd, is_slow } => slow::set(draft, *osd, *is_slow),
            LeaderCommand::OsdQuarantine { osd, up_from, own_us, others_us } => {
                quarantine::begin(draft, *osd, *up_from, (*own_us, *others_us))
            }
            LeaderCommand::OsdRelease { osd } => {
                quarantine::turn(draft, *osd, &[QuarantineState::Active], QuarantineState::Ended);
                Ok(Reply::Done)
            }
            LeaderCommand::ExpireBlocklist { entries } => cluster::expire(draft, entries),
            LeaderCommand::PlaceShards(fills) => {
                shards::place(draft, cairn_balance::shards::Room::of_fills(fills.clone()))
            }
            LeaderCommand::PlanShards(loads) => {
                shards::place(draft, cairn_balance::shards::Room::of_loads(loads))
            }
            LeaderCommand::OsdFull { full } => cluster::set_full(draft, *full),
            LeaderCommand::PoolFull { pool, full } => pool::set_full(draft, *pool, *full),
            LeaderCommand::TrimOsdMaps { first } => {
                let kept = draft.base.osd_maps();
                let start = kept.start_for(*first);
                if start > kept.first() && *first <= kept.current().epoch {
                    draft.next.trim_to = Some(start);
                }
                Ok(Reply::Done)
            }
            _ => return None,
        })
    }

    /// No command may produce a map that the monitors would reject, or an up set that breaks its rule.
    fn check(before: &Working, next: &mut Working) -> Result<usize, Refusal> {
        let is_moved = before.osd_map.crush.version != next.osd_map.crush.version;
        let mut examined = 0;
        if !(is_moved && Canary::UpmapSurvivesMove.is_on()) {
            examined += upmap::repair(&before.osd_map, &mut next.osd_map)?;
        }
        upmap::check_count(&before.osd_map, &next.osd_map)?;
        examined += next.osd_map.check_changes(&before.osd_map)?;
        next.counts.follow(&before.osd_map.osds, &next.osd_map.osds);
        ceph::forget_revoked(&before.osd_map, next);
        Ok(examined)
    }

    fn changes(&self, next: Working, now: Timestamp) -> Option<OsdChange> {
        let before = self.maps.current();
        let mut map = next.osd_map;
        command::remove_dead_sets(before, &mut map);
        let is_new = (OsdMap { epoch: before.epoch, ..map.clone() }) != *before;
        map.modified = now;
        let change = OsdChange {
            map: is_new.then(|| before.diff(&map).into()),
            records: changes(&self.records, &next.osd_records),
            blocks: changes(&self.blocks, &next.blocks),
            former_names: BTreeMap::new(),
            ticket_secret: (self.ticket_secret != next.ticket_secret).then_some(next.ticket_secret),
            cephx_keys: changes(&self.cephx_keys, &next.cephx_keys),
            namespace_grants: changes(&self.namespace_grants, &next.namespace_grants),
            announced: (self.announced != next.announced).then_some(next.announced),
            snap_records: changes(&self.snap_records, &next.snap_records),
            trim_to: next.trim_to,
        };
        (change != OsdChange::default()).then_some(change)
    }

    fn apply(&mut self, change: &OsdChange) -> Result<(), ApplyError> {
        if let Some(map) = &change.map {
            self.maps.push(map.clone())?;
        }
        if let Some(first) = change.trim_to {
            self.maps.trim(first);
        }
        set(&mut self.records, &change.records);
        set(&mut self.blocks, &change.blocks);
        set(&mut self.former_names, &change.former_names);
        self.ticket_secret = change.ticket_secret.unwrap_or(self.ticket_secret);
        set(&mut self.cephx_keys, &change.cephx_keys);
        set(&mut self.namespace_grants, &change.namespace_grants);
        set(&mut self.snap_records, &change.snap_records);
        if let Some(announced) = &change.announced {
            self.announced.clone_from(announced);
        }
        Ok(())
    }

    fn read(&self, query: Query) -> Option<Result<Reading, Refusal>> {
        let map = self.maps.current();
        match query {
            Query::Auth => Some(Ok(Reading::Auth(map.auth.clone()))),
            Query::NamespaceGrants => Some(Ok(Reading::NamespaceGrants(self.namespace_grants.clone()))),
            Query::DeferredSnaps => Some(Ok(Reading::DeferredSnaps(snap_ids::deferred(&self.snap_records)))),
            Query::CephClients => {
                let names = map.auth.keys().filter(|name| !self.cephx_keys_of(name).is_empty());
                Some(Ok(Reading::CephClients(names.cloned().collect())))
            }
            Query::OsdTree => {
                Some(crush::tree(map).map(|tree| Reading::OsdTree(shared_disks::add_to_tree(self, tree))))
            }
            Query::OsdMap(None) => Some(Ok(Reading::OsdMap(map.clone()))),
            Query::OsdMap(Some(epoch)) => {
                let (first, last) = (self.maps.first(), map.epoch);
                let found = self.maps.map_at(epoch).ok_or(Refusal::NoEpoch { epoch, first, last });
                Some(found.map(Reading::OsdMap))
            }
            _ => None,
        }
    }

    fn health(view: View<'_>, health: &mut Health) {
        health::check(view, health);
        loss::check(view, health);
        super::auth::check(view, health);
    }
}
