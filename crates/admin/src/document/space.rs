//! What can still be written, and whether a loss can be healed.

use crate::forecast::limited_overwrites;
use crate::text::bytes;
use cairn_balance::sizes::of_pool;
use cairn_balance::space::{self, Healing};
use cairn_types::{Digest, Level, OsdId, OsdMap, OsdStat, PgId, PoolId, Room, SpaceStat, saturating_sum};
use serde::Serialize;
use utoipa::ToSchema;

/// The space of the cluster.
#[derive(Debug, Serialize, ToSchema)]
pub struct Space {
    /// Size of all OSDs that are in. This and the next two are 0 without a mgr, or without a role on everything.
    pub total_bytes: u64,
    /// Bytes in use on them, with all replicas.
    pub used_bytes: u64,
    /// Bytes that a new pool could fill with all its replicas, if they were spread evenly.
    pub available_bytes: u64,
    /// Each pool.
    pub pools: Vec<PoolSpace>,
    /// The two rooms of a stretched cluster, the preferred one first.
    pub rooms: Vec<RoomSpace>,
}

/// The space of a room. Each holds all data, so the smaller one sets the limit.
#[derive(Debug, Serialize, ToSchema)]
pub struct RoomSpace {
    /// Name of the room.
    pub name: String,
    /// Size of its OSDs that are in.
    pub total_bytes: u64,
    /// Bytes in use on them.
    pub used_bytes: u64,
    /// Whether none of its OSDs is up.
    pub dark: bool,
}

impl RoomSpace {
    fn new(map: &OsdMap, digest: &Digest, room: &Room) -> RoomSpace {
        let is_in = |osd: &OsdId| map.osds.get(osd).is_some_and(|info| info.is_in());
        let stats = || room.osds().filter(is_in).filter_map(|osd| digest.osds.get(&osd));
        RoomSpace {
            name: room.name.clone(),
            total_bytes: saturating_sum(stats().map(|stat| stat.total_bytes)),
            used_bytes: saturating_sum(stats().map(|stat| stat.used_bytes)),
            dark: room.is_dark(map),
        }
    }
}

/// The space of a pool. Estimates are missing until its OSDs have reported.
#[derive(Debug, Serialize, ToSchema)]
pub struct PoolSpace {
    /// Name of the pool.
    pub name: String,
    /// Bytes that clients have stored, without replicas, snapshots and holes.
    pub stored_bytes: Option<u64>,
    /// Bytes on disks, with replicas, parity and snapshots.
    pub used_bytes: Option<u64>,
    /// Bytes that erasure coding and compression save against replicas.
    pub saved_bytes: Option<u64>,
    /// Sum of the sizes of its images.
    pub provisioned_bytes: Option<u64>,
    /// Bytes that clients can add, if no other pool grows and no data moves.
    pub writable_bytes: Option<u64>,
    /// What ends the writes then: the first OSD that is full, such as `osd.3`, or `quota`.
    pub limited_by: Option<String>,
    /// The worst loss among its largest machines.
    pub machine_loss: Option<Loss>,
    /// The worst loss among its largest disks.
    pub disk_loss: Option<Loss>,
    /// Present while it has shards.
    pub coding: Option<PoolCoding>,
}

/// The state of a pool's erasure coding. Bytes count once, with snapshots.
#[derive(Debug, Serialize, ToSchema)]
pub struct PoolCoding {
    /// The code, such as `4+2`; none while the pool unfolds.
    pub code: Option<String>,
    /// Bytes in shards, before compression.
    pub coded_bytes: u64,
    /// The same after compression, without parity.
    pub compressed_bytes: u64,
    /// Bytes in replicas.
    pub replicated_bytes: u64,
    /// Placement groups that have data to fold, unfold or count.
    pub busy_pgs: u64,
    /// Share of its conversion that is done, from 0 to 1, while there is one.
    pub progress: Option<f64>,
    /// All of it, in words.
    pub summary: String,
    /// Bytes that can be overwritten while a machine is off, if that is less than it has.
    pub overwritable_bytes: Option<u64>,
    /// The same in words.
    pub warning: Option<String>,
}

impl PoolCoding {
    fn new(
        map: &OsdMap,
        digest: &Digest,
        id: PoolId,
        estimate: Option<&space::PoolSpace>,
    ) -> Option<PoolCoding> {
        let (pool, busy_pgs, space) =
            (&map.pools[&id], digest.coding.get(&id)?.busy_pgs, of_pool(map, digest, id));
        let is_outdated =
            |pg: &&PgId| map.used_shard_sets(**pg).any(|set| Some(set.code) != pool.coding.code);
        let outdated = map.shards.keys().filter(|pg| pg.pool == id).filter(is_outdated).count();
        let has_room = !pool.coding.is_eager && pool.coding.pressure == cairn_types::Pressure::Low;
        let share = |part: u64, whole: u64| Some(1.0 - part.min(whole) as f64 / whole.max(1) as f64);
        let foldable = space.replicated_bytes.saturating_sub(space.unfoldable_bytes);
        let (all, pgs) = (space.coded_bytes.saturating_add(foldable), pool.pg_num);
        let (state, progress) = match (pool.coding.code, busy_pgs) {
            (None, _) => {
                (format!("{busy_pgs} of {pgs} PGs have data to unfold"), share(space.coded_bytes, all))
            }
            (Some(code), _) if outdated > 0 => (
                format!("{outdated} of {pgs} PGs have yet to change to code {code}"),
                share(space.outdated_bytes, space.shard_bytes),
            ),
            (Some(code), _) if has_room => (format!("code {code} folds more when space is needed"), None),
            (Some(code), 0) => (format!("folding with code {code} is done"), None),
            (Some(code), _) => (
                format!("{busy_pgs} of {pgs} PGs have data to count or to fold with code {code}"),
                share(foldable, all),
            ),
        };
        let SpaceStat { coded_bytes, compressed_bytes, replicated_bytes, .. } = space;
        let compressed = if pool.coding.compress_after_s.is_some() || compressed_bytes < coded_bytes / 10 * 9
        {
            format!(" (compressed: {})", bytes(compressed_bytes))
        } else {
            String::new()
        };
        let overwritable = estimate.and_then(|space| space.overwritable.as_ref());
        Some(PoolCoding {
            code: pool.coding.code.map(|code| code.to_string()),
            coded_bytes,
            compressed_bytes,
            replicated_bytes,
            busy_pgs,
            progress,
            summary: format!(
                "{} erasure-coded{compressed}, {} replicated; {state}",
                bytes(coded_bytes),
                bytes(replicated_bytes)
            ),
            overwritable_bytes: overwritable.map(|(_, limit)| *limit),
            warning: overwritable.map(|(machine, limit)| limited_overwrites(machine, *limit)),
        })
    }
}

/// What follows if a machine or a disk is lost for good.
#[derive(Debug, Serialize, ToSchema)]
pub struct Loss {
    /// Name of the machine or OSD.
    pub of: String,
    /// Whether the pool gets all its replicas back without new hardware.
    pub heals: bool,
    /// Fill level that the fullest receiving OSD needs; 1 is its size.
    pub fullest: Option<f64>,
    /// The reason, in words.
    pub reason: String,
}

impl Space {
    /// Makes the estimates. It maps every placement group.
    pub fn new(map: &OsdMap, digest: &Digest) -> anyhow::Result<Space> {
        let estimates = space::of_pools(map, digest)?;
        let limit = |osd: Option<OsdId>| osd.map_or("quota".to_owned(), |osd| osd.to_string());
        let pools = map.pools.iter().map(|(id, pool)| {
            let (estimate, stat) = (estimates.get(id), digest.pools.get(id));
            PoolSpace {
                name: pool.name.clone(),
                coding: PoolCoding::new(map, digest, *id, estimate),
                stored_bytes: stat.map(|stat| stat.stored_bytes),
                used_bytes: stat.map(|stat| stat.used_bytes),
                saved_bytes: stat.map(|_| of_pool(map, digest, *id).saved_bytes(pool.size.into())),
                provisioned_bytes: stat
                    .filter(|_| map.levels.cluster >= Level(4))
                    .map(|stat| stat.space.provisioned_bytes),
                writable_bytes: estimate.map(|space| space.writable_bytes),
                limited_by: estimate.map(|space| limit(space.first_full)),
                machine_loss: estimate.and_then(|space| space.machine.as_ref()).map(Loss::new),
                disk_loss: estimate.and_then(|space| space.disk.as_ref()).map(Loss::new),
            }
        });
        let osds =
            map.osds.iter().filter(|(_, info)| info.is_in()).filter_map(|(osd, _)| digest.osds.get(osd));
        let stats: Vec<&OsdStat> = osds.filter(|stat| stat.total_bytes > 0).collect();
        let total_bytes = saturating_sum(stats.iter().map(|stat| stat.total_bytes));
        let fullest =
            stats.iter().map(|stat| stat.used_bytes as f64 / stat.total_bytes as f64).fold(0.0, f64::max);
        Ok(Space {
            total_bytes,
            used_bytes: saturating_sum(stats.iter().map(|stat| stat.used_bytes)),
            available_bytes: (total_bytes as f64 * (map.ratios.full.as_f64() - fullest)) as u64,
            pools: pools.collect(),
            rooms: map
                .stretch
                .iter()
                .flat_map(|it| &it.rooms)
                .map(|room| RoomSpace::new(map, digest, room))
                .collect(),
        })
    }

    /// Leaves only the figures of the pools, for a user who may not see the cluster.
    pub fn hide_cluster(&mut self) {
        (self.total_bytes, self.used_bytes, self.available_bytes) = (0, 0, 0);
        self.rooms.clear();
        for pool in &mut self.pools {
            (pool.machine_loss, pool.disk_loss) = (None, None);
            pool.limited_by.take_if(|limit| limit != "quota");
            pool.coding.iter_mut().for_each(|coding| coding.warning = None);
        }
    }
}

impl Loss {
    fn new(loss: &space::Loss) -> Loss {
        let (heals, fullest, outcome) = match loss.healing {
            Healing::Heals(fill) => {
                (true, Some(fill), format!("healing fills an OSD to {:.0} %", fill * 100.0))
            }
            Healing::NoSpace(fill, osd) => (
                false,
                Some(fill),
                format!("{osd} would be {:.0} % full; add disks or delete data", fill * 100.0),
            ),
            Healing::NoDomain => (
                false,
                None,
                "too few failure domains are left; redundancy stays reduced until it is replaced".to_owned(),
            ),
            Healing::DataLost => (
                false,
                None,
                "data could not be read: too few of its replicas or shards are on other OSDs that are up"
                    .to_owned(),
            ),
        };
        Loss { of: loss.name.clone(), heals, fullest, reason: format!("without {}, {outcome}", loss.name) }
    }
}
