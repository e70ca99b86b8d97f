//! Erasure codes of pools, and the table of the holders of shards.

use super::crush::Topology;
use super::{Draft, OsdRecord, upmap};
use crate::Canary;
use crate::service::watch::{Due, ms};
use crate::service::{ClusterState, Refusal};
use cairn_balance::shards::{self, Room, Sites, codes_in_use};
use cairn_balance::sizes;
use cairn_core::Steady;
use cairn_mon_api::{LeaderCommand, Reply, ShardsDone, ShardsUsed};
use cairn_types::{
    Code, Digest, Epoch, Holder, Level, OsdId, OsdMap, PgId, Pool, PoolId, Ratio, ShardLoads, ShardSet,
    SharedMap,
};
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
        (code, _)
            if sites.enclosures().len() > 1
                && code.width() > sites.enclosures().len() * usize::from(parity) =>
        {
            format!(
                "code {code} would not survive what the rule of pool '{pool}' does: each of its {} rooms or racks can have at \
             most {parity} of the {} shards; choose fewer data shards or more parity shards",
                sites.enclosures().len(),
                code.width()
            )
        }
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

/// Refuses a rule whose promise the shards of a pool would break.
pub(super) fn check_spread(before: &OsdMap, after: &OsdMap) -> Result<(), Refusal> {
    if after.levels.cluster < Level(4) || after.pools.values().all(|pool| pool.coding.last_id == 0) {
        return Ok(());
    }
    let (old, new) = (upmap::layout(before)?, upmap::layout(after)?);
    for (&id, pool) in after.pools.iter().filter(|(_, pool)| pool.coding.last_id > 0) {
        let (old, new) = (Sites::of(before, &old, id, |osd| osd), Sites::of(after, &new, id, |osd| osd));
        let has_new_rule = before.pools.get(&id).is_some_and(|old| old.crush_rule != pool.crush_rule);
        // An edit that merely leaves too few OSDs may be a step of their removal, and gets a warning.
        let breaks =
            |code: &Code| !new.spreads(*code) && (has_new_rule || old.spreads(*code) && new.holds(*code));
        if let Some(code) = codes_in_use(after, id).into_iter().find(breaks) {
            let why = format!(
                "the shards of pool '{}' could not be spread as its rule would demand: code {code} needs {} disks, at most {} \
                 in a failure domain and {} in a room or rack; first change the code, or set coding off, and wait until \
                 `cairn df` shows it done",
                pool.name,
                code.width(),
                code.per_domain,
                code.parity
            );
            return Err(Refusal::OfService { code: ErrorCode::INVAL, why });
        }
    }
    Ok(())
}

/// The code with these numbers of shards from which a pool is changing, and to which it can always go back.
pub fn former_code(map: &OsdMap, id: PoolId, (data, parity): (u8, u8)) -> Option<Code> {
    let wanted = map.pools.get(&id).filter(|_| map.levels.cluster >= Level(4))?.coding.code;
    let mut codes = codes_in_use(map, id).into_iter();
    codes.rfind(|code| Some(*code) != wanted && (code.data, code.parity) == (data, parity))
}

/// The code that a pool gets if these numbers of shards are asked for, or why it cannot.
pub fn choose(map: &OsdMap, id: PoolId, sites: &Sites, wanted: (u8, u8)) -> Result<Code, Refusal> {
    let pool = &map.pools[&id];
    if let Some(former) = former_code(map, id, wanted) {
        return Ok(former);
    }
    let mut code = fit(sites, &pool.name, wanted)?;
    code.id = pool.coding.code.map_or(0, |code| code.id);
    if Some(code) == pool.coding.code {
        return Ok(code);
    }
    if map.shards.keys().any(|pg| pg.pool == id && map.used_shard_sets(*pg).count() > 1) {
        let codes = Vec::from_iter(codes_in_use(map, id).iter().map(Code::to_string)).join(" or ");
        let why = format!(
            "pool '{}' is still changing its code; wait until `cairn df` shows it done, or set coding to {codes} or off",
            pool.name
        );
        return Err(Refusal::OfService { code: ErrorCode::BUSY, why });
    }
    let too_many = Refusal::TooMany { what: "changes of a pool's code", limit: u16::MAX.into() };
    code.id = pool.coding.last_id.checked_add(1).ok_or(too_many)?;
    Ok(code)
}

/// Gives `pool`, which the caller stores, another code or none.
pub(super) fn set_code(
    draft: &mut Draft<'_>,
    id: PoolId,
    pool: &mut Pool,
    wanted: Option<(u8, u8)>,
) -> Result<(), Refusal> {
    let (epoch, map) = (draft.epoch(), draft.map());
    let goes_back = wanted.is_some_and(|wanted| former_code(map, id, wanted).is_some());
    pool.coding.code = match wanted {
        Some(wanted) => {
            let sites = Sites::of(map, &upmap::layout(map)?, id, disks(map, &draft.next.osd_records));
            Some(choose(map, id, &sites, wanted)?)
        }
        None => None,
    };
    pool.coding.last_id = pool.coding.last_id.max(pool.coding.code.map_or(0, |code| code.id));
    let map = &mut draft.next.osd_map;
    for pg in (0..pool.pg_num).map(|seed| PgId { pool: id, seed }) {
        let mut sets = map.shard_sets(pg).to_vec();
        sets.retain(|set| !set.is_unused || Some(set.code) == pool.coding.code);
        // A report that the code is no longer used must not count after a later change.
        sets.iter_mut().filter(|_| goes_back).for_each(|set| set.changed = epoch);
        put_sets(map, pg, sets);
    }
    Ok(())
}

fn put_sets(map: &mut OsdMap, pg: PgId, sets: Vec<ShardSet>) {
    if sets != map.shard_sets(pg) {
        if sets.is_empty() {
            map.shards.remove(&pg)
        } else {
            map.shards.insert(pg, sets)
        };
    }
}

/// Records that a set gets data.
pub(super) fn used(
    draft: &mut Draft<'_>,
    &ShardsUsed { pg, code, .. }: &ShardsUsed,
) -> Result<Reply, Refusal> {
    let mut sets = draft.map().shard_sets(pg).to_vec();
    sets.iter_mut().filter(|set| set.code.id == code).for_each(|set| set.is_unused = false);
    put_sets(&mut draft.next.osd_map, pg, sets);
    Ok(Reply::Done)
}

/// Records finished work. A report that comes late or twice changes nothing.
pub(super) fn done(
    draft: &mut Draft<'_>,
    &ShardsDone { pg, code, filled, changed, .. }: &ShardsDone,
) -> Result<Reply, Refusal> {
    let (epoch, map) = (draft.epoch(), &mut draft.next.osd_map);
    let wanted = map.pools.get(&pg.pool).and_then(|pool| pool.coding.code);
    let mut sets = map.shard_sets(pg).to_vec();
    let is_late = |set: &ShardSet| map.levels.cluster >= Level(4) && set.changed > changed;
    sets.retain(|set| set.code.id != code || filled.is_some() || Some(set.code) == wanted || is_late(set));
    for set in sets.iter_mut().filter(|set| set.code.id == code) {
        for holder in &mut set.holders {
            if let Some((osd, _)) = holder.target.filter(|(_, since)| Some(*since) <= filled) {
                (*holder, set.changed) = (Holder::new(osd), epoch);
            }
        }
    }
    put_sets(map, pg, sets);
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

fn step(map: &mut OsdMap, records: &SharedMap<OsdId, OsdRecord>, room: Room<'_>) -> Result<bool, Refusal> {
    let (layout, disks) = (upmap::layout(map)?, disks(map, records));
    Ok(shards::step(map, &layout, map.epoch, room, disks))
}

/// Plans on the draft itself, so that no plan can be stale.
pub(super) fn place(draft: &mut Draft<'_>, room: Room<'_>) -> Result<Reply, Refusal> {
    *draft.work += draft.next.osd_map.shards.len();
    let level = draft.map().levels.cluster;
    if Canary::ShardsIgnoreRooms.is_on() {
        draft.next.osd_map.levels.cluster = Level::RELEASED;
    }
    let room = if Canary::ShardsReserveNothing.is_on() { Room::of_fills(BTreeMap::new()) } else { room };
    let result = step(&mut draft.next.osd_map, &draft.next.osd_records, room);
    draft.next.osd_map.levels.cluster = level;
    result.map(|_| Reply::Done)
}

/// The sizes of OSDs and of positions that a digest has.
fn loads_of(map: &OsdMap, digest: &Digest) -> ShardLoads {
    let osds = digest.osds.iter().map(|(osd, stat)| (*osd, (stat.used_bytes, stat.total_bytes))).collect();
    let mut positions = BTreeMap::new();
    for (&pool, _) in map.pools.iter().filter(|(_, pool)| pool.coding.last_id > 0) {
        for (seed, space) in (0..).zip(sizes::of_seeds(map, digest, pool)) {
            let pg = PgId { pool, seed };
            positions.extend(sizes::positions(map, pg, &space).map(|(_, bytes)| (pg, bytes)).max());
        }
    }
    ShardLoads { osds, positions }
}

/// When the leader has last planned, and on what if that found nothing to do.
#[derive(Clone, Debug, Default)]
pub(super) struct Planned {
    at_ms: u64,
    /// By the last digest. Most ticks come without one.
    loads: ShardLoads,
    /// The epoch, and the fills in whole percent.
    at_rest: Option<(Epoch, BTreeMap<OsdId, Ratio>)>,
}

impl Planned {
    pub fn tick(&mut self, state: &ClusterState, digest: Option<&Digest>, now: Steady, due: &mut Due) {
        let map = state.osd_map();
        let is_known = self.at_rest.as_ref().is_some_and(|(epoch, _)| *epoch == map.epoch);
        let has_coding = !map.shards.is_empty() || map.pools.values().any(|pool| pool.coding.code.is_some());
        if let Some(digest) = digest.filter(|_| has_coding) {
            self.loads = loads_of(map, digest);
        }
        if !has_coding
            || !due.reached(self.at_ms + if is_known { PLAN_EVERY_MS.1 } else { PLAN_EVERY_MS.0 }, now)
        {
            return;
        }
        self.at_ms = ms(now);
        due.reached(self.at_ms + PLAN_EVERY_MS.0, now);
        self.loads.osds.retain(|osd, _| map.is_up(*osd));
        let percent =
            |&(used, total): &(u64, u64)| Ratio::percent((used / (total / 100).max(1)).min(100) as u32);
        let input = (map.epoch, self.loads.osds.iter().map(|(osd, bytes)| (*osd, percent(bytes))).collect());
        if self.at_rest.take().as_ref() != Some(&input)
            && let Some(command) = self.plan(state, &input.1)
        {
            return due.ask(command);
        }
        self.at_rest = Some(input);
    }

    /// The command for the next step, if that changes anything.
    fn plan(&self, state: &ClusterState, fills: &BTreeMap<OsdId, Ratio>) -> Option<LeaderCommand> {
        let (before, records) = (state.osd_map(), &state.services.osd.records);
        let (mut map, mut loads) = (before.clone(), self.loads.clone());
        if map.levels.cluster < Level(4) {
            let changes = step(&mut map, records, Room::of_fills(fills.clone())).ok()?;
            return changes.then(|| LeaderCommand::PlaceShards(fills.clone()));
        }
        // Without a mgr, the holders' own limits are all there is.
        before.shards.keys().for_each(|pg| _ = loads.positions.entry(*pg).or_default());
        step(&mut map, records, Room::of_loads(&loads)).ok()?.then_some(())?;
        let moves = |map: &OsdMap, pg: PgId| map.shard_sets(pg).iter().any(ShardSet::has_target);
        loads.positions.retain(|pg, _| moves(before, *pg) || moves(&map, *pg));
        Some(LeaderCommand::PlanShards(loads))
    }
}
