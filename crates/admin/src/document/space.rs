//! What can still be written, and whether a loss can be healed.

use cairn_balance::space::{self, Healing};
use cairn_types::{Digest, OsdId, OsdMap, OsdStat, saturating_sum};
use serde::Serialize;
use utoipa::ToSchema;

/// The space of the cluster.
#[derive(Debug, Serialize, ToSchema)]
pub struct Space {
    /// Size of all OSDs that are in.
    pub total_bytes: u64,
    /// Bytes in use on them, with all replicas.
    pub used_bytes: u64,
    /// Each pool.
    pub pools: Vec<PoolSpace>,
}

/// The space of a pool. Estimates are missing until its OSDs have reported.
#[derive(Debug, Serialize, ToSchema)]
pub struct PoolSpace {
    /// Name of the pool.
    pub name: String,
    /// Bytes that clients have stored, without replicas.
    pub stored_bytes: Option<u64>,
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
    /// Bytes in replicas.
    pub replicated_bytes: u64,
    /// Placement groups that have data to fold, unfold or count.
    pub busy_pgs: u64,
    /// All of it, in words.
    pub summary: String,
}

impl PoolCoding {
    fn new(pool: &cairn_types::Pool, stat: &cairn_types::CodingStat, recoding: usize) -> PoolCoding {
        let (code, busy_pgs) = (pool.coding.code.map(|code| code.to_string()), stat.busy_pgs);
        let has_room = !pool.coding.is_eager && pool.coding.pressure == cairn_types::Pressure::Low;
        let state = match (&code, busy_pgs) {
            (None, _) => format!("{busy_pgs} of {} PGs have data to unfold", pool.pg_num),
            (Some(code), _) if recoding > 0 => {
                format!("{recoding} of {} PGs have yet to change to code {code}", pool.pg_num)
            }
            (Some(code), _) if has_room => format!("code {code} folds more when space is needed"),
            (Some(code), 0) => format!("folding with code {code} is done"),
            (Some(code), _) => {
                format!("{busy_pgs} of {} PGs have data to count or to fold with code {code}", pool.pg_num)
            }
        };
        let [coded, replicated] = [stat.coded_bytes, stat.replicated_bytes].map(crate::text::bytes);
        let summary = format!("{coded} erasure-coded, {replicated} replicated; {state}");
        PoolCoding {
            code,
            coded_bytes: stat.coded_bytes,
            replicated_bytes: stat.replicated_bytes,
            busy_pgs,
            summary,
        }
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
            let estimate = estimates.get(id);
            PoolSpace {
                name: pool.name.clone(),
                coding: digest.coding.get(id).map(|stat| {
                    PoolCoding::new(
                        pool,
                        stat,
                        map.shards.iter().filter(|(pg, sets)| pg.pool == *id && sets.len() > 1).count(),
                    )
                }),
                stored_bytes: digest.pools.get(id).map(|stat| stat.stored_bytes),
                writable_bytes: estimate.map(|space| space.writable_bytes),
                limited_by: estimate.map(|space| limit(space.first_full)),
                machine_loss: estimate.and_then(|space| space.machine.as_ref()).map(Loss::new),
                disk_loss: estimate.and_then(|space| space.disk.as_ref()).map(Loss::new),
            }
        });
        let sum = |bytes: fn(&OsdStat) -> u64| {
            let osds = map.osds.iter().filter(|(_, info)| info.is_in());
            saturating_sum(osds.filter_map(|(osd, _)| digest.osds.get(osd)).map(bytes))
        };
        Ok(Space {
            total_bytes: sum(|stat| stat.total_bytes),
            used_bytes: sum(|stat| stat.used_bytes),
            pools: pools.collect(),
        })
    }
}

impl Loss {
    fn new(loss: &space::Loss) -> Loss {
        let (heals, fullest, outcome) = match loss.healing {
            Healing::Heals(fill) => {
                (true, Some(fill), format!("healing fills an OSD to {:.0} %", fill * 100.0))
            }
            Healing::NoSpace(fill) => (
                false,
                Some(fill),
                format!("an OSD would be {:.0} % full; add disks or delete data", fill * 100.0),
            ),
            Healing::NoDomain => (
                false,
                None,
                "too few failure domains are left; redundancy stays reduced until it is replaced".to_owned(),
            ),
            Healing::DataLost => (
                false,
                None,
                "data cannot be read: too few of its replicas or shards are on other OSDs that are up"
                    .to_owned(),
            ),
        };
        Loss { of: loss.name.clone(), heals, fullest, reason: format!("without {}, {outcome}", loss.name) }
    }
}
