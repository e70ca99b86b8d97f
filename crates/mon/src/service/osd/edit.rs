//! Edits of the live CRUSH map. Commands compute their forecast with the function that the leader runs.

use super::limits::{MAX_CRUSH_CHANGES, MAX_PGS_EXAMINED, NAME_LEN_MAX};
use super::upmap::{self, WORK_PER_PG};
use super::{Draft, Refusal, clip, crush, racks, rules, stretch};
use crate::Canary;
use cairn_crush::layout::Layout;
use cairn_crush::{CrushMap, Scratch};
use cairn_mon_api::{CrushChange, CrushEdit, Reply};
use cairn_types::{OsdId, OsdInfo, OsdMap, PgId, PoolId, Weight};
use cairn_wire::ErrorCode;

/// Returns the map that the monitors would make of an edit, or their refusal.
pub fn preview(before: &OsdMap, edit: &CrushEdit) -> Result<OsdMap, Refusal> {
    check_version(before, edit)?;
    let mut map = before.clone();
    apply(&mut map, &edit.changes, edit.pin, &mut 0)?;
    upmap::repair(before, &mut map)?;
    Ok(map)
}

pub(super) fn run(draft: &mut Draft<'_>, edit: &CrushEdit) -> Result<Reply, Refusal> {
    if !Canary::AcceptsStaleCrush.is_on() {
        check_version(draft.map(), edit)?;
    }
    let pin = edit.pin && !Canary::UpmapSurvivesMove.is_on();
    apply(&mut draft.next.osd_map, &edit.changes, pin, draft.work)?;
    Ok(Reply::Done)
}

fn check_version(map: &OsdMap, edit: &CrushEdit) -> Result<(), Refusal> {
    if edit.version == map.crush.version {
        return Ok(());
    }
    let why = format!(
        "the edit is for version {} of the CRUSH map, which has version {} now; make it again on the new map",
        edit.version, map.crush.version
    );
    Err(Refusal::OfService { code: ErrorCode::STALE, why })
}

pub(super) fn apply(
    map: &mut OsdMap,
    changes: &[CrushChange],
    pin: bool,
    work: &mut usize,
) -> Result<(), Refusal> {
    if changes.len() > MAX_CRUSH_CHANGES {
        return Err(Refusal::TooMany { what: "changes in one edit", limit: MAX_CRUSH_CHANGES });
    }
    let (before, mut crush) = (map.clone(), crush::decode(&map.crush)?);
    for change in changes {
        *work += map.crush.bytes().len();
        apply_one(map, &mut crush, change)?;
    }
    crush::replace(map, &crush)?;
    super::shards::check_spread(&before, map)?;
    conclude(&before, map, pin, work)
}

fn apply_one(map: &mut OsdMap, crush: &mut CrushMap, change: &CrushChange) -> Result<(), Refusal> {
    let device = |&osd: &OsdId| map.osds.contains_key(&osd).then_some(osd.0).ok_or(Refusal::NoOsd { osd });
    match change {
        CrushChange::Class { osd, class } => {
            check_lengths(class)?;
            crush.set_class(device(osd)?, class.as_deref())?;
        }
        CrushChange::Weight { osd, weight } => crush.reweight_item(device(osd)?, *weight)?,
        CrushChange::Rack { host, rack } => {
            check_lengths(rack.iter().chain([host]))?;
            racks::move_host(crush, host, rack.as_deref())?;
        }
        CrushChange::Host(host) => {
            check_lengths([host])?;
            racks::add_host(crush, host)?;
        }
        CrushChange::Stretch(Some(spec)) => stretch::begin(map, crush, spec)?,
        CrushChange::Stretch(None) => stretch::end(map, crush)?,
        CrushChange::Replace { bytes } => *crush = crush::replacement(bytes, map)?,
        CrushChange::Rule(rule) => drop(rules::provide(crush, rule)?),
        CrushChange::PoolRule { pool, rule } => set_rule(map, *pool, rules::provide(crush, rule)?)?,
        CrushChange::PoolRuleNamed { pool, rule } => set_rule(map, *pool, crush::rule(crush, Some(rule))?)?,
    }
    Ok(())
}

pub(super) fn check_lengths<'a>(names: impl IntoIterator<Item = &'a String>) -> Result<(), Refusal> {
    let long = names.into_iter().find(|name| name.len() > NAME_LEN_MAX);
    long.map_or(Ok(()), |name| Err(Refusal::BadName { name: clip(name) }))
}

fn set_rule(map: &mut OsdMap, id: PoolId, rule: u32) -> Result<(), Refusal> {
    let pool = map.pools.get_mut(&id).ok_or_else(|| Refusal::NoPool { pool: id.to_string() })?;
    if pool.crush_rule != rule {
        (pool.crush_rule, pool.last_change) = (rule, map.epoch);
    }
    Ok(())
}

/// Refuses a change of CRUSH or of rules after which fewer copies of a pool have a place. Otherwise sets the pins.
pub(super) fn conclude(
    before: &OsdMap,
    map: &mut OsdMap,
    pin: bool,
    work: &mut usize,
) -> Result<(), Refusal> {
    let (old, new) = (upmap::layout(before)?, upmap::layout(map)?);
    check_placeable(map, &old, &new, work)?;
    // A pool that lacks replicas because an OSD is out must be able to heal when that returns.
    if map.osds.values().any(|info| info.weight != Weight::ONE) {
        check_placeable(map, &with_all_in(before)?, &with_all_in(map)?, work)?;
    }
    if pin {
        let pgs = before.pools.iter().flat_map(|(&id, pool)| groups(id, pool.pg_num));
        *work += upmap::pin(&old, &new, map, pgs);
    }
    Ok(())
}

fn groups(pool: PoolId, count: u32) -> impl Iterator<Item = PgId> {
    (0..count).map(move |seed| PgId { pool, seed })
}

fn with_all_in(map: &OsdMap) -> Result<Layout, Refusal> {
    let osds = map.osds.iter().map(|(&osd, info)| (osd, OsdInfo { weight: Weight::ONE, ..*info })).collect();
    upmap::layout(&OsdMap { osds, ..map.clone() })
}

fn check_placeable(map: &OsdMap, old: &Layout, new: &Layout, work: &mut usize) -> Result<(), Refusal> {
    let scratch = &mut Scratch::new();
    for (&id, pool) in &map.pools {
        // CRUSH itself is asked: it also gives up on very unequal weights, and on hosts outside the failure domains.
        let sample = pool.pgp_num.min((MAX_PGS_EXAMINED / 4 / map.pools.len()) as u32);
        *work += sample as usize * WORK_PER_PG;
        let mut placed = |layout: &Layout| -> usize {
            groups(id, sample).map(|pg| layout.by_crush(pg, scratch).len()).sum()
        };
        let most = |layout: &Layout| layout.rule(id).map_or(0, |rule| rule.most_copies());
        let (size, found) = (usize::from(pool.size), placed(new));
        // If all weights in a bucket are 0, CRUSH takes its first item all the same.
        let is_weightless = most(new) == 0 && most(old) > 0;
        if is_weightless || found < sample as usize * size && found < placed(old) {
            return Err(unplaceable(&pool.name, size, most(new)));
        }
    }
    Ok(())
}

/// The refusal for a pool with `size` copies whose rule reaches `domains` failure domains.
pub fn unplaceable(pool: &str, size: usize, domains: usize) -> Refusal {
    let cause = if domains < size {
        format!("its rule would reach only {domains} of the {size} failure domains that it needs")
    } else {
        "a machine would be outside its failure domains, or their weights too unequal".to_owned()
    };
    let why = format!(
        "pool '{pool}' could not place all copies: {cause}; `cairn osd tree` shows classes, racks and weights"
    );
    Refusal::OfService { code: ErrorCode::INVAL, why }
}
