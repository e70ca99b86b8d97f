//! Upmaps. Each is checked against its rule when it is set, and again after every change of placement.

use super::limits::{MAX_PGS_EXAMINED, MAX_PINS, MAX_REPAIRS};
use super::{Draft, Refusal};
use crate::Canary;
use cairn_crush::Scratch;
use cairn_crush::layout::{Layout, write_upmap};
use cairn_mon_api::limits::{MAX_PGS_PER_REQUEST, MAX_UPMAPS};
use cairn_mon_api::{Reply, UpmapPlan};
use cairn_types::{OsdId, OsdInfo, OsdMap, PgId, Pool, SharedMap};
use cairn_wire::ErrorCode;
use std::collections::BTreeSet;

/// Entries of a map that take as long to examine as CRUSH takes for one group.
pub(super) const WORK_PER_PG: usize = 256;

pub(super) fn layout(map: &OsdMap) -> Result<Layout, Refusal> {
    Layout::of(map).map_err(|error| Refusal::BadCrush { why: error.to_string() })
}

/// The work of [`layout`], in entries.
fn layout_work(map: &OsdMap) -> usize {
    map.crush.bytes().len() + 4 * (count(map) + map.pg_temp.len())
}

pub(super) fn count(map: &OsdMap) -> usize {
    map.upmap.len() + map.upmap_items.len()
}

fn numbers(set: &[OsdId]) -> Vec<i32> {
    set.iter().map(|osd| osd.0).collect()
}

fn check(layout: &Layout, pg: PgId, set: &[i32], scratch: &mut Scratch) -> Result<(), Refusal> {
    layout.check(pg, set, scratch).map_err(|violation| Refusal::OfService {
        code: ErrorCode::INVAL,
        why: format!("invalid upmap {set:?} for placement group {pg}: {violation}"),
    })
}

/// Checks the upmap that a request has just given to one group.
pub(super) fn check_new(draft: &mut Draft<'_>, pg: PgId) -> Result<Reply, Refusal> {
    let map = &draft.next.osd_map;
    *draft.work += layout_work(map);
    let (layout, scratch) = (layout(map)?, &mut Scratch::new());
    if let Some(set) = map.upmap.get(&pg) {
        check(&layout, pg, &numbers(set), scratch)?;
    }
    check(&layout, pg, &layout.set(pg, scratch), scratch)?;
    Ok(Reply::Done)
}

/// Carries out a plan of the balancer.
pub(super) fn apply_plan(draft: &mut Draft<'_>, plan: &UpmapPlan) -> Result<Reply, Refusal> {
    if plan.sets.len() > MAX_PGS_PER_REQUEST {
        return Err(Refusal::TooMany { what: "groups in one request", limit: MAX_PGS_PER_REQUEST });
    }
    *draft.work += layout_work(draft.map()) + plan.sets.len() * WORK_PER_PG;
    let is_trusted = Canary::AcceptsStalePlan.is_on();
    let basis = draft.base.osd_maps().map_at(plan.epoch);
    let Some(basis) = basis.filter(|basis| is_trusted || !is_stale(plan, basis, draft.map())) else {
        let why =
            format!("placement has changed since epoch {}; plan again with the newest map", plan.epoch.0);
        return Err(Refusal::OfService { code: ErrorCode::STALE, why });
    };
    let (layout, scratch) = (layout(&basis)?, &mut Scratch::new());
    for (&pg, set) in &plan.sets {
        let wanted = numbers(set);
        if !set.is_empty() {
            super::pg::check_set(draft, pg, set)?;
            check(&layout, pg, &wanted, scratch)?;
        }
        write_upmap(&mut draft.next.osd_map, pg, &layout.by_crush(pg, scratch), &wanted);
    }
    Ok(Reply::Done)
}

/// Whether a part of any entry differs.
fn differs<K: Ord, V: PartialEq, T: PartialEq>(
    before: &SharedMap<K, V>,
    after: &SharedMap<K, V>,
    part: impl Fn(&V) -> T,
) -> bool {
    before.changes(after).any(|(_, old, new)| old.map(&part) != new.map(&part))
}

/// Only what a planner looks at counts. Snapshots and peering make new epochs all the time.
fn is_stale(plan: &UpmapPlan, basis: &OsdMap, map: &OsdMap) -> bool {
    let shape = |pool: &Pool| (pool.size, pool.crush_rule, pool.pg_num, pool.pgp_num);
    basis.crush.version != map.crush.version
        || basis.upmap != map.upmap
        || basis.upmap_items != map.upmap_items
        || differs(&basis.osds, &map.osds, |osd: &OsdInfo| (osd.up, osd.weight, osd.uuid))
        || plan
            .sets
            .keys()
            .any(|pg| basis.pools.get(&pg.pool).map(shape) != map.pools.get(&pg.pool).map(shape))
}

/// Refuses a request that adds upmaps beyond the limit.
pub(super) fn check_count(before: &OsdMap, map: &OsdMap) -> Result<(), Refusal> {
    if count(map) > count(before).max(MAX_UPMAPS) {
        return Err(Refusal::TooMany { what: "upmaps", limit: MAX_UPMAPS });
    }
    Ok(())
}

/// Rewrites or drops the upmaps that a change has made illegal or useless. Returns the work.
pub(super) fn repair(before: &OsdMap, map: &mut OsdMap) -> Result<usize, Refusal> {
    // Monitors of the first level have accepted any upmap.
    let is_due = count(map) > 0
        && (before.levels != map.levels
            || before.crush.version != map.crush.version
            || differs(&before.osds, &map.osds, |osd| osd.weight)
            || differs(&before.pools, &map.pools, |pool| (pool.size, pool.crush_rule, pool.pgp_num)));
    if !is_due {
        return Ok(0);
    }
    let (old, new, scratch) = (layout(before)?, layout(map)?, &mut Scratch::new());
    let pgs: BTreeSet<PgId> = map.upmap.keys().chain(map.upmap_items.keys()).copied().collect();
    let mut repairs = 0;
    for &pg in &pgs {
        let by_crush = new.by_crush(pg, scratch);
        let set = new.upmapped(pg, by_crush.clone());
        let pairs = map.upmap_items.get(&pg).map_or(&[][..], Vec::as_slice);
        let paired = || pairs.iter().flat_map(|(from, to)| [from, to]);
        // Placement skips an entry with an OSD that is out, which would move the healthy copies, too.
        let named = || map.upmap.get(&pg).into_iter().flatten().chain(paired());
        let is_usable = named().all(|osd| new.rule(pg.pool).is_some_and(|rule| rule.allows(osd.0)));
        let mut wanted = if !is_usable || new.check(pg, &set, scratch).is_err() {
            new.nearest(pg.pool, &old.set(pg, scratch), &by_crush)
        } else if set == by_crush
            || pairs.iter().any(|(from, to)| !by_crush.contains(&from.0) || by_crush.contains(&to.0))
        {
            set
        } else {
            continue;
        };
        repairs += usize::from(wanted != by_crush);
        if repairs > MAX_REPAIRS {
            wanted.clear();
        }
        write_upmap(map, pg, &by_crush, &wanted);
    }
    Ok(2 * layout_work(map) + pgs.len() * WORK_PER_PG)
}

/// Keeps the copies of these groups where `old` has them, as far as the rules and the limits allow. `new` is the
/// layout of `map`. Returns the work.
pub(super) fn pin(old: &Layout, new: &Layout, map: &mut OsdMap, pgs: impl Iterator<Item = PgId>) -> usize {
    let (scratch, mut pins, mut work) = (&mut Scratch::new(), 0, 2 * layout_work(map));
    for pg in pgs.take(MAX_PGS_EXAMINED) {
        let has_entry = map.upmap.contains_key(&pg) || map.upmap_items.contains_key(&pg);
        if pins == MAX_PINS || !has_entry && count(map) >= MAX_PINS {
            continue;
        }
        work += 2 * WORK_PER_PG;
        let by_crush = new.by_crush(pg, scratch);
        let wanted = new.nearest(pg.pool, &old.set(pg, scratch), &by_crush);
        pins += usize::from(wanted != by_crush);
        write_upmap(map, pg, &by_crush, &wanted);
    }
    work
}
