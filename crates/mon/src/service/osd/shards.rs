//! Erasure codes of pools, and the table of the holders of shards.

use super::crush::Topology;
use super::{Draft, OsdRecord, upmap};
use crate::service::watch::{Due, ms};
use crate::service::{ClusterState, Refusal};
use cairn_balance::shards::{self, Sites};
use cairn_core::Steady;
use cairn_mon_api::{LeaderCommand, Reply, ShardsDone};
use cairn_types::{Code, Digest, Epoch, Holder, OsdId, OsdMap, Pool, PoolId, Ratio, ShardSet, SharedMap};
use cairn_wire::ErrorCode;
use std::collections::BTreeMap;

/// Most positions in the table, which every client gets with the map.
const POSITIONS_MAX: usize = 1 << 17;
/// Milliseconds between two plans: after a change of the map, and for the fullness of OSDs.
const PLAN_EVERY_MS: (u64, u64) = (500, 2_000);

/// Gives all OSDs of a disk the number of its first.
pub(super) fn disks(map: &OsdMap, records: &SharedMap<OsdId, OsdRecord>) -> impl Fn(OsdId) -> OsdId + use<> {
    let (mut topology, mut first) = (None, BTreeMap::new());
    let mut named = |(osd, record): (&OsdId, &OsdRecord)| {
        let disk = (
            record.disk.clone()?,
            topology.get_or_insert_with(|| Topology::of(&map.crush)).host(*osd).into_owned(),
        );
        Some((*osd, *first.entry(disk).or_insert(*osd)))
    };
    let shared: BTreeMap<_, _> = records.iter().filter_map(&mut named).collect();
    move |osd| shared.get(&osd).copied().unwrap_or(osd)
}

/// The code with these numbers of shards as it fits a pool's OSDs, or why it does not.
pub fn fit(sites: &Sites, pool: &str, (data, parity): (u8, u8)) -> Result<Code, Refusal> {
    let why = match (Code::new(0, data, parity, 1), sites.disks()) {
        (code, _) if !code.is_valid() => format!(
            "invalid code {code}: need 2 to {} data shards and 1 to {} parity shards",
            Code::DATA_MAX,
            Code::PARITY_MAX
        ),
        (code, disks) => format!(
            "cannot place code {code}: it needs {} disks, at most {parity} in each failure domain, and pool '{pool}' has {} disks \
             in {} domains; choose fewer data shards, or add machines or disks",
            code.width(),
            disks.iter().sum::<usize>(),
            disks.len()
        ),
    };
    sites.fit(data, parity).ok_or(Refusal::OfService { code: ErrorCode::INVAL, why })
}

/// Refuses a pool whose shards would make the map too large.
pub(super) fn check_count(map: &OsdMap, id: PoolId, pool: &Pool) -> Result<(), Refusal> {
    let others = map.pools.iter().filter(|(other, _)| **other != id).map(|(_, pool)| pool);
    match others
        .chain([pool])
        .map(|pool| pool.pg_num as usize * pool.coding.code.map_or(0, Code::width))
        .sum::<usize>()
    {
        ..=POSITIONS_MAX => Ok(()),
        _ => Err(Refusal::TooMany { what: "shards of placement groups", limit: POSITIONS_MAX }),
    }
}

/// Gives `pool`, which the caller stores, another code or none.
pub(super) fn set_code(
    draft: &Draft<'_>,
    id: PoolId,
    pool: &mut Pool,
    wanted: Option<(u8, u8)>,
) -> Result<(), Refusal> {
    let (map, before) = (draft.map(), pool.coding.code.take());
    let Some(wanted) = wanted else { return Ok(()) };
    let mut code = fit(
        &Sites::of(map, &upmap::layout(map)?, id, disks(map, &draft.next.osd_records)),
        &pool.name,
        wanted,
    )?;
    code.id = pool.coding.last_id;
    if Some(code) != before {
        if map.shards.iter().any(|(pg, sets)| pg.pool == id && sets.len() > 1) {
            let why = format!(
                "pool '{}' is still changing its code; wait until `cairn df` shows it done, or set coding off",
                pool.name
            );
            return Err(Refusal::OfService { code: ErrorCode::BUSY, why });
        }
        code.id = code
            .id
            .checked_add(1)
            .ok_or(Refusal::TooMany { what: "changes of a pool's code", limit: u16::MAX.into() })?;
    }
    (pool.coding.code, pool.coding.last_id) = (Some(code), code.id);
    Ok(())
}

/// Records finished work. A report that comes late or twice changes nothing.
pub(super) fn done(
    draft: &mut Draft<'_>,
    &ShardsDone { pg, code, filled, .. }: &ShardsDone,
) -> Result<Reply, Refusal> {
    let (epoch, map) = (draft.epoch(), &mut draft.next.osd_map);
    let wanted = map.pools.get(&pg.pool).and_then(|pool| pool.coding.code);
    let mut sets = map.shard_sets(pg).to_vec();
    sets.retain(|set| set.code.id != code || filled.is_some() || Some(set.code) == wanted);
    for set in sets.iter_mut().filter(|set| set.code.id == code) {
        for holder in &mut set.holders {
            if let Some((osd, _)) = holder.target.filter(|(_, since)| Some(*since) <= filled) {
                (*holder, set.changed) = (Holder::new(osd), epoch);
            }
        }
    }
    match sets.is_empty() {
        true => map.shards.remove(&pg),
        false => map.shards.insert(pg, sets),
    };
    Ok(Reply::Done)
}

/// Takes all positions from an OSD whose store is gone. Its number may come back with an empty disk.
pub(super) fn vacate(map: &mut OsdMap, osd: OsdId) {
    let has = |set: &ShardSet| set.osds().any(|other| other == osd);
    let hit: Vec<_> = map.shards.iter().filter(|(_, sets)| sets.iter().any(has)).map(|(pg, _)| *pg).collect();
    for pg in hit {
        for set in map.shards.get_mut(&pg).into_iter().flatten().filter(|set| has(set)) {
            set.changed = map.epoch;
            for holder in &mut set.holders {
                holder.target.take_if(|(target, _)| *target == osd);
                holder.is_complete &= holder.osd.take_if(|own| *own == osd).is_none();
            }
        }
    }
}

fn step(
    map: &mut OsdMap,
    records: &SharedMap<OsdId, OsdRecord>,
    fills: &BTreeMap<OsdId, Ratio>,
) -> Result<bool, Refusal> {
    let (layout, disks) = (upmap::layout(map)?, disks(map, records));
    Ok(shards::step(map, &layout, map.epoch, fills, disks))
}

/// Plans on the draft itself, so that no plan can be stale.
pub(super) fn place(draft: &mut Draft<'_>, fills: &BTreeMap<OsdId, Ratio>) -> Result<Reply, Refusal> {
    *draft.work += draft.next.osd_map.shards.len();
    step(&mut draft.next.osd_map, &draft.next.osd_records, fills).map(|_| Reply::Done)
}

/// When the leader has last planned, and on what if that found nothing to do.
#[derive(Clone, Debug, Default)]
pub(super) struct Planned {
    at_ms: u64,
    /// By the last digest, in whole percent. Most ticks come without one.
    fills: BTreeMap<OsdId, Ratio>,
    at_rest: Option<(Epoch, BTreeMap<OsdId, Ratio>)>,
}

impl Planned {
    pub fn tick(&mut self, state: &ClusterState, digest: Option<&Digest>, now: Steady, due: &mut Due) {
        let map = state.osd_map();
        let is_known = self.at_rest.as_ref().is_some_and(|(epoch, _)| *epoch == map.epoch);
        let has_coding = !map.shards.is_empty() || map.pools.values().any(|pool| pool.coding.code.is_some());
        if let Some(digest) = digest.filter(|_| has_coding) {
            let percent = |stat: &cairn_types::OsdStat| {
                (stat.used_bytes / (stat.total_bytes / 100).max(1)).min(100) as u32
            };
            self.fills =
                digest.osds.iter().map(|(osd, stat)| (*osd, Ratio::percent(percent(stat)))).collect();
        }
        if !has_coding
            || !due.reached(self.at_ms + if is_known { PLAN_EVERY_MS.1 } else { PLAN_EVERY_MS.0 }, now)
        {
            return;
        }
        self.at_ms = ms(now);
        due.reached(self.at_ms + PLAN_EVERY_MS.0, now);
        self.fills.retain(|osd, _| map.is_up(*osd));
        let input = (map.epoch, self.fills.clone());
        if self.at_rest.take().as_ref() != Some(&input)
            && step(&mut map.clone(), &state.services.osd.records, &input.1).unwrap_or(false)
        {
            return due.ask(LeaderCommand::PlaceShards(input.1));
        }
        self.at_rest = Some(input);
    }
}
