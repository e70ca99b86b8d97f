//! Creation and settings of pools.

use super::clip;
use super::crush;
use super::limits::{MAX_PG_NUM, MAX_POOL_SIZE, MAX_POOLS, NAME_LEN_MAX};
use super::timing::{MAX_PGS_PER_OSD, TARGET_PGS_PER_OSD};
use super::{Command, Draft, OsdState, Refusal, edit, rules, snap_ids, split, stretch};
use crate::service::vms::images;
use cairn_mon_api::{CrushChange, PoolCommand, PoolSetting, Reply, ScaleStep};
use cairn_types::{OsdId, OsdMap, Pool, PoolFlag, PoolId, Stretch};
use cairn_wire::ErrorCode;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

/// Number of copies in a new pool if none is given.
pub const DEFAULT_SIZE: u8 = 3;
/// Placement groups of a new pool if there are no OSDs to base the number on.
const PG_NUM_WITHOUT_OSDS: u32 = 32;
/// Smallest number of placement groups chosen automatically. Fewer would distribute data badly even over
/// three OSDs.
const PG_NUM_CHOSEN_MIN: u32 = 8;
/// Largest number of placement groups chosen automatically. An operator may request more.
const PG_NUM_CHOSEN_MAX: u32 = 4096;
/// Size up to which a new pool is not refused because of larger ones.
const PG_NUM_SMALL: u32 = 32;
/// Most settings in one edit.
const EDIT_SETTINGS_MAX: usize = 32;

/// Returns the `size` of a new pool for which none is given.
pub fn default_size(map: &OsdMap) -> u8 {
    if map.stretch.is_some() { Stretch::SIZE } else { DEFAULT_SIZE }
}

/// Returns the `min_size` of a new pool for which none is given. No write rests on a single disk unless the pool has
/// one replica.
pub fn usual_min_size(size: u8) -> u8 {
    Pool::default_min_size(size).max(size.min(2))
}

/// Returns the `min_size` that a pool gets with this size. More replicas never lower it.
pub fn min_size_after(pool: &Pool, size: u8) -> u8 {
    match size.cmp(&pool.size) {
        Ordering::Less => usual_min_size(size),
        Ordering::Equal => pool.min_size,
        Ordering::Greater => usual_min_size(size).max(pool.min_size),
    }
}

impl Command<OsdState> for PoolCommand {
    fn run(&self, draft: &mut Draft<'_>) -> Result<Reply, Refusal> {
        match self {
            PoolCommand::Create { name, size, min_size, pg_num, rule, application } => {
                create(draft, name, *size, *min_size, *pg_num, rule.as_deref(), application)
            }
            PoolCommand::Set { name, setting } => set(draft, name, setting),
            PoolCommand::Edit((name, settings)) => set_all(draft, name, settings),
            PoolCommand::Scale((pool, step)) => scale(draft, *pool, *step),
            PoolCommand::Remove { name, confirm } => remove(draft, name, confirm),
            PoolCommand::NameImage(named) => {
                draft.next.pool_name(named.pool)?;
                images::check_named(named).map(|()| Reply::Done)
            }
            PoolCommand::NextSnap { name } => snap_ids::allocate(draft, name, None),
            PoolCommand::NextSnapIn(pool) => snap_ids::allocate(draft, &draft.next.pool_name(*pool)?, None),
            PoolCommand::NextSnapOf((pool, namespace)) => {
                snap_ids::allocate(draft, &draft.next.pool_name(*pool)?, Some(namespace))
            }
            PoolCommand::RemoveSnap { name, snap } => snap_ids::release(draft, name, *snap, None),
            PoolCommand::RemoveSnapIn((pool, snap)) => {
                snap_ids::release(draft, &draft.next.pool_name(*pool)?, *snap, None)
            }
            PoolCommand::RemoveSnapOf((pool, namespace, snap)) => {
                snap_ids::release(draft, &draft.next.pool_name(*pool)?, *snap, Some(namespace))
            }
            PoolCommand::RemoveUnusedSnaps((pool, snaps)) => snap_ids::release_unused(draft, *pool, snaps),
        }
    }
}

fn create(
    draft: &mut Draft<'_>,
    name: &str,
    size: Option<u8>,
    min_size: Option<u8>,
    pg_num: Option<u32>,
    rule: Option<&str>,
    application: &str,
) -> Result<Reply, Refusal> {
    let (epoch, now) = (draft.epoch(), draft.now);
    let map = &draft.next.osd_map;
    check_name(name)?;
    check_application(application)?;
    if map.pool_by_name(name).is_some() {
        return Err(Refusal::PoolExists { pool: name.to_owned() });
    }
    if map.pools.len() >= MAX_POOLS {
        return Err(Refusal::TooMany { what: "pools", limit: MAX_POOLS });
    }
    let size = size.unwrap_or(default_size(map));
    let min_size = min_size.unwrap_or(usual_min_size(size));
    check_sizes(size, min_size)?;
    let crush_rule = if rule.is_none() && map.stretch.is_some() && size == Stretch::SIZE {
        draft.change_crush(|crush| rules::provide(crush, &stretch::usual_rule()))?
    } else {
        crush::rule(&draft.crush()?, rule)?
    };
    let map = &mut draft.next.osd_map;
    let load = Load::of(map, crush_rule, None)?;
    let pg_num = pg_num.unwrap_or_else(|| choose_pg_num(load, size));
    // PGs do not merge, so a small new pool is the only way out of one that has too many for the OSDs that are left.
    let mut counted = map.clone();
    counted.pools.retain(|_, pool| pg_num > PG_NUM_SMALL || pool.pg_num <= PG_NUM_SMALL);
    check_pg_num(Load::of(&counted, crush_rule, None)?, pg_num, size)?;
    let id = PoolId(map.pool_max.0 + 1);
    map.pool_max = id;
    let pool = Pool {
        min_size,
        crush_rule,
        application: application.to_owned(),
        autoscale: true,
        created: now,
        last_change: epoch,
        ..Pool::new(name, size, pg_num)
    };
    map.pools.insert(id, pool);
    Ok(Reply::Pool { pool: id, pg_num })
}

/// The OSDs of a rule that are in, and the copies of placement groups on them.
#[derive(Clone, Copy)]
struct Load {
    osds: u64,
    copies: u64,
}

impl Load {
    /// Counts all pools but `except`, each as spread evenly over its own OSDs.
    fn of(map: &OsdMap, rule: u32, except: Option<PoolId>) -> Result<Load, Refusal> {
        let crush = crush::decode(&map.crush)?;
        let reach = |rule| -> BTreeSet<i32> {
            let below =
                crush::rule_roots(&crush, rule).into_iter().flat_map(|root| crush.devices_below(root));
            below.filter(|&osd| map.osds.get(&OsdId(osd)).is_some_and(|info| info.is_in())).collect()
        };
        let mut by_rule: BTreeMap<u32, u64> = BTreeMap::new();
        for (_, pool) in map.pools.iter().filter(|(id, _)| Some(**id) != except) {
            *by_rule.entry(pool.crush_rule).or_default() += u64::from(pool.pg_num) * u64::from(pool.size);
        }
        let own = reach(rule);
        let shared = |(rule, copies): (u32, u64)| {
            let theirs = reach(rule);
            copies * theirs.intersection(&own).count() as u64 / theirs.len().max(1) as u64
        };
        Ok(Load { osds: own.len() as u64, copies: by_rule.into_iter().map(shared).sum() })
    }
}

/// Chooses the number of placement groups for a new pool. It is half of what the OSDs can still hold up to
/// [`TARGET_PGS_PER_OSD`], rounded down to a power of two, which leaves room for further pools. Three OSDs
/// and three copies result in 32.
fn choose_pg_num(Load { osds, copies }: Load, size: u8) -> u32 {
    if osds == 0 {
        return PG_NUM_WITHOUT_OSDS;
    }
    let room = (osds * TARGET_PGS_PER_OSD).saturating_sub(copies) / u64::from(size) / 2;
    let fits = room.clamp(PG_NUM_CHOSEN_MIN.into(), PG_NUM_CHOSEN_MAX.into());
    1 << fits.ilog2()
}

/// Returns the number of placement group copies on all OSDs.
pub(super) fn pg_copies(map: &OsdMap) -> u64 {
    map.pools.values().map(|pool| u64::from(pool.pg_num) * u64::from(pool.size)).sum()
}

fn check_pg_num(Load { osds, copies }: Load, pg_num: u32, size: u8) -> Result<(), Refusal> {
    if !(1..=MAX_PG_NUM).contains(&pg_num) {
        return Err(Refusal::BadPgNum { found: pg_num });
    }
    let copies = copies + u64::from(pg_num) * u64::from(size);
    if osds > 0 && copies > osds * MAX_PGS_PER_OSD {
        return Err(Refusal::TooManyPgs { pg_num, per_osd: copies.div_ceil(osds), osds });
    }
    Ok(())
}

fn check_sizes(size: u8, min_size: u8) -> Result<(), Refusal> {
    if (1..=MAX_POOL_SIZE).contains(&size) && (1..=size).contains(&min_size) {
        return Ok(());
    }
    Err(Refusal::BadSizes { size, min_size })
}

/// Checks the name of a pool. It appears in commands, paths and URIs such as `POOL/IMAGE`.
fn check_name(name: &str) -> Result<(), Refusal> {
    let plain = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.');
    let fits = !name.is_empty() && name.len() <= NAME_LEN_MAX && !name.starts_with(['.', '-']);
    if fits && name.bytes().all(plain) { Ok(()) } else { Err(Refusal::BadName { name: clip(name) }) }
}

fn check_application(application: &str) -> Result<(), Refusal> {
    if application.is_empty() { Ok(()) } else { check_name(application) }
}

fn set(draft: &mut Draft<'_>, name: &str, setting: &PoolSetting) -> Result<Reply, Refusal> {
    let epoch = draft.epoch();
    let (id, pool) = draft.pool(name)?;
    let mut pool = pool.clone();
    let before = pool.clone();
    let map = &draft.next.osd_map;
    let held = |flag: PoolFlag| {
        if before.flags.has(flag) {
            return Err(Refusal::PoolFlagSet { pool: name.to_owned(), flag });
        }
        Ok(())
    };
    match setting {
        PoolSetting::Size(size) => {
            held(PoolFlag::NoSizeChange)?;
            pool.min_size = min_size_after(&pool, *size);
            check_sizes(*size, pool.min_size)?;
            check_pg_num(Load::of(map, pool.crush_rule, Some(id))?, pool.pg_num, *size)?;
            pool.size = *size;
        }
        PoolSetting::MinSize(min_size) => {
            held(PoolFlag::NoSizeChange)?;
            check_sizes(pool.size, *min_size)?;
            pool.min_size = *min_size;
        }
        PoolSetting::PgNum(pg_num) => {
            held(PoolFlag::NoPgChange)?;
            if *pg_num < pool.pg_num {
                return Err(Refusal::PgNumFixed { pool: name.to_owned(), have: pool.pg_num });
            }
            if *pg_num > pool.pg_num {
                check_pg_num(Load::of(map, pool.crush_rule, Some(id))?, *pg_num, pool.size)?;
                split::raise_pg_num(draft, id, &mut pool, *pg_num)?;
            }
        }
        PoolSetting::PgpNum(pgp_num) => {
            held(PoolFlag::NoPgChange)?;
            split::raise_pgp_num(draft, id, &mut pool, *pgp_num)?;
        }
        PoolSetting::Rule(rule) => {
            let change = CrushChange::PoolRuleNamed { pool: id, rule: rule.clone() };
            edit::apply(&mut draft.next.osd_map, &[change], false, draft.work)?;
        }
        PoolSetting::Flag(flag @ (PoolFlag::Full | PoolFlag::SelfManagedSnaps), _) => {
            return Err(Refusal::FlagOfTheMonitors { flag: flag.as_str() });
        }
        PoolSetting::Flag(flag, on) => pool.flags = pool.flags.with(*flag, *on),
        PoolSetting::Application(application) => {
            check_application(application)?;
            pool.application = application.clone();
        }
        PoolSetting::QuotaBytes(bytes) => pool.quota_bytes = *bytes,
        PoolSetting::QuotaObjects(objects) => pool.quota_objects = *objects,
        PoolSetting::Autoscale(on) => pool.autoscale = *on,
        PoolSetting::LocalReads(on) => pool.primary_reads = !*on,
        PoolSetting::Coding(wanted) => super::shards::set_code(draft, id, &mut pool, *wanted)?,
        PoolSetting::CodingEager(on) => pool.coding.is_eager = *on,
        PoolSetting::Compression(after_s) => pool.coding.compress_after_s = *after_s,
        PoolSetting::Name(new) => {
            check_name(new)?;
            if map.pool_by_name(new).is_some_and(|(other, _)| other != id) {
                return Err(Refusal::PoolExists { pool: new.clone() });
            }
            pool.name = new.clone();
        }
    }
    if pool != before {
        super::shards::check_count(draft.map(), id, &pool)?;
        pool.last_change = epoch;
        let map_before = (pool.size != before.size).then(|| draft.map().clone());
        draft.next.osd_map.pools.insert(id, pool);
        map_before.map_or(Ok(()), |map| super::shards::check_spread(&map, draft.map()))?;
    }
    Ok(Reply::Done)
}

fn set_all(draft: &mut Draft<'_>, name: &str, settings: &[PoolSetting]) -> Result<Reply, Refusal> {
    if settings.len() > EDIT_SETTINGS_MAX {
        return Err(Refusal::TooMany { what: "settings in one edit", limit: EDIT_SETTINGS_MAX });
    }
    let (id, _) = draft.pool(name)?;
    for setting in settings {
        let name = draft.next.pool_name(id)?;
        set(draft, &name, setting)?;
    }
    Ok(Reply::Done)
}

fn scale(draft: &mut Draft<'_>, id: PoolId, step: ScaleStep) -> Result<Reply, Refusal> {
    let name = draft.next.pool_name(id)?;
    let (_, &mut Pool { autoscale, pg_num, pgp_num, .. }) = draft.pool(&name)?;
    match step {
        // A split cannot be undone, and the mgr may have planned it seconds ago.
        ScaleStep::PgNum(_) if !autoscale => {
            let why = format!("pool '{name}' is no longer autoscaled");
            Err(Refusal::OfService { code: ErrorCode::STALE, why })
        }
        ScaleStep::PgNum(to) => set(draft, &name, &PoolSetting::PgNum(to)),
        ScaleStep::PgpNum(to) => set(draft, &name, &PoolSetting::PgpNum(to)),
        ScaleStep::PgpNumUnpinned(to) => {
            set(draft, &name, &PoolSetting::PgpNum(to))?;
            for pg in split::reseeded(id, pg_num, pgp_num, to) {
                draft.next.osd_map.upmap.remove(&pg);
                draft.next.osd_map.upmap_items.remove(&pg);
            }
            Ok(Reply::Done)
        }
    }
}

fn remove(draft: &mut Draft<'_>, name: &str, confirm: &str) -> Result<Reply, Refusal> {
    let (id, pool) = draft.pool(name)?;
    if pool.flags.has(PoolFlag::NoDelete) {
        return Err(Refusal::PoolFlagSet { pool: name.to_owned(), flag: PoolFlag::NoDelete });
    }
    if confirm != name {
        return Err(Refusal::Unconfirmed { what: "remove with all its data", on: format!("pool '{name}'") });
    }
    draft.retain_pgs(|pg| pg.pool != id);
    draft.next.osd_map.pools.remove(&id);
    draft.next.snap_records.retain(|(pool, _), _| *pool != id);
    Ok(Reply::Done)
}

/// Sets or clears the `full` flag of a pool, depending on its quota.
pub(super) fn set_full(draft: &mut Draft<'_>, id: PoolId, full: bool) -> Result<Reply, Refusal> {
    let epoch = draft.epoch();
    if let Some(pool) = draft.next.osd_map.pools.get_mut(&id)
        && pool.flags.has(PoolFlag::Full) != full
    {
        pool.flags = pool.flags.with(PoolFlag::Full, full);
        pool.last_change = epoch;
    }
    Ok(Reply::Done)
}
