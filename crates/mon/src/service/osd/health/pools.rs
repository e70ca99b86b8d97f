//! Health checks for pools: copies, placement groups, quotas.

use super::{View, add, count_of};
use crate::service::limits::MAX_PG_NUM;
use crate::service::osd::crush;
use crate::service::osd::pool::pg_copies;
use crate::service::timing::{MAX_PGS_PER_OSD, TARGET_PGS_PER_OSD};
use cairn_types::{Health, HealthCode, OsdId, OsdInfo, OsdMap, Pool, PoolFlag, PoolId, Severity};
use std::collections::BTreeSet;

pub(super) fn check(view: View<'_>, health: &mut Health) {
    let map = view.state.osd_map();
    too_few_osds(map, health);
    too_few_groups(map, health);
    too_many_groups(map, health);
    redundancy(map, health);
    applications(view, health);
    quotas(view, health);
}

fn pools(map: &OsdMap, test: impl Fn(&Pool) -> bool, say: impl Fn(&Pool) -> String) -> Vec<String> {
    map.pools.values().filter(|pool| test(pool)).map(say).collect()
}

/// Returns the number of OSDs that a pool's rule can choose and that pass `test`.
fn count_osds(map: &OsdMap, pool: &Pool, test: impl Fn(&OsdInfo) -> bool) -> u64 {
    let Ok(crush) = crush::decode(&map.crush) else { return 0 };
    let below: BTreeSet<i32> = crush::rule_roots(&crush, pool.crush_rule)
        .into_iter()
        .flat_map(|root| crush.devices_below(root))
        .collect();
    below.iter().filter(|osd| map.osds.get(&OsdId(**osd)).is_some_and(&test)).count() as u64
}

/// Returns the number of OSDs that a pool's rule can choose and that are in.
fn osds_for(map: &OsdMap, pool: &Pool) -> u64 {
    count_osds(map, pool, OsdInfo::is_in)
}

/// Returns the pools that cannot serve I/O because too few OSDs are up, whatever their placement groups
/// report. OSDs that are out count as well, because they may serve until others have their data.
pub(super) fn without_osds(map: &OsdMap) -> Vec<(&Pool, String)> {
    let mut found = Vec::new();
    for pool in map.pools.values() {
        let up = count_osds(map, pool, |info| info.up);
        if up < pool.min_size.into() {
            let (name, min_size) = (&pool.name, pool.min_size);
            let why =
                format!("I/O to pool '{name}' waits: it needs {min_size} copies, and {} up", is_or_are(up));
            found.push((pool, why));
        }
    }
    found
}

fn is_or_are(osds: u64) -> String {
    format!("{} {}", count_of(osds, "OSD"), if osds == 1 { "is" } else { "are" })
}

fn too_few_osds(map: &OsdMap, health: &mut Health) {
    let say = |pool: &Pool| {
        let osds = osds_for(map, pool);
        format!(
            "pool '{}' keeps {} copies, but its rule reaches {} in",
            pool.name,
            pool.size,
            count_of(osds, "OSD")
        )
    };
    let detail = pools(map, |pool| osds_for(map, pool) < u64::from(pool.size), say);
    let summary = format!("too few OSDs for {}", count_of(detail.len() as u64, "pool"));
    let step = "add OSDs on further hosts, mark in those that are out with `cairn osd in ID`, or lower the pool's size \
                with `cairn pool set POOL size N`";
    add(health, HealthCode::TooFewOsds, Severity::Warning, summary, detail, step);
}

/// A pool triggers a warning if it has fewer placement groups than the recommended number divided by this
/// factor. Both are powers of two, so more precision would be useless.
const TOO_FEW_FACTOR: u64 = 4;

/// Returns the recommended number of placement groups. It is half of an equal share of what the pool's OSDs
/// should hold, rounded down to a power of two. New pools get the same number by default.
fn wanted_groups(map: &OsdMap, pool: &Pool) -> u64 {
    let copies = osds_for(map, pool) * TARGET_PGS_PER_OSD / map.pools.len().max(1) as u64;
    let groups = copies / u64::from(pool.size.max(1)) / 2;
    1 << groups.clamp(1, MAX_PG_NUM.into()).ilog2()
}

fn too_few_groups(map: &OsdMap, health: &mut Health) {
    // The autoscaler leaves a small pool few groups on purpose.
    let is_scaled = |pool: &Pool| pool.autoscale && !pool.flags.has(PoolFlag::NoPgChange);
    let few =
        |pool: &Pool| !is_scaled(pool) && u64::from(pool.pg_num) * TOO_FEW_FACTOR < wanted_groups(map, pool);
    let wanted = |pool: &Pool| wanted_groups(map, pool);
    let say = |pool: &Pool| {
        format!(
            "pool '{}' has {} placement groups, should have at least {}",
            pool.name,
            pool.pg_num,
            wanted(pool)
        )
    };
    let detail = pools(map, few, say);
    let summary = format!("{} with too few placement groups", count_of(detail.len() as u64, "pool"));
    let step = "data and load spread unevenly: `cairn pool set POOL autoscale true`, or `cairn pool set POOL pg_num N`";
    add(health, HealthCode::PoolTooFewPgs, Severity::Warning, summary, detail, step);
}

fn too_many_groups(map: &OsdMap, health: &mut Health) {
    let osds = map.in_count() as u64;
    let copies = pg_copies(map);
    if osds > 0 && copies > osds * MAX_PGS_PER_OSD {
        let per_osd = copies.div_ceil(osds);
        let detail = vec![format!("{copies} copies of placement groups on {}", count_of(osds, "OSD"))];
        let summary = format!("too many placement groups per OSD ({per_osd}, more than {MAX_PGS_PER_OSD})");
        let step = "add OSDs, or mark in those that are out; or create a pool with up to 32 PGs, move the disks there \
                    with `cairn vm disk move`, and remove the large pool";
        add(health, HealthCode::TooManyPgs, Severity::Warning, summary, detail, step);
    }
}

fn redundancy(map: &OsdMap, health: &mut Health) {
    let say = |pool: &Pool| format!("pool '{}' keeps one copy", pool.name);
    let detail = pools(map, |pool| pool.size == 1, say);
    let summary = format!("{} without redundancy", count_of(detail.len() as u64, "pool"));
    let step = "a single dead disk loses data: `cairn pool set POOL size 3`";
    add(health, HealthCode::PoolNoRedundancy, Severity::Warning, summary, detail, step);

    // With two replicas it is the price of I/O during a reboot. More do not need it.
    let say = |pool: &Pool| format!("pool '{}' keeps {} copies, but has min_size 1", pool.name, pool.size);
    let detail = pools(map, |pool| pool.size > 2 && pool.min_size == 1, say);
    let summary =
        format!("{} may acknowledge writes on a single disk", count_of(detail.len() as u64, "pool"));
    let step = "such writes are lost with that disk: once no copies are missing, run `cairn pool set POOL min_size 2`";
    add(health, HealthCode::PoolMinSize, Severity::Warning, summary, detail, step);
}

/// Reports pools that contain data but name no application.
fn applications(view: View<'_>, health: &mut Health) {
    let Some(digest) = view.digest else { return };
    let used = |id: &PoolId| digest.pools.get(id).is_some_and(|stat| stat.objects > 0);
    let unnamed =
        view.state.osd_map().pools.iter().filter(|(id, pool)| pool.application.is_empty() && used(id));
    let detail: Vec<String> =
        unnamed.map(|(_, pool)| format!("pool '{}' has no application tag", pool.name)).collect();
    let summary = format!("{} without an application", count_of(detail.len() as u64, "pool"));
    let step = "say what uses it, such as `cairn pool set POOL application rbd`";
    add(health, HealthCode::PoolAppNotEnabled, Severity::Warning, summary, detail, step);
}

/// Percentage of a quota from which on health reports a warning. Ceph's `mon_pool_quota_warn_threshold` is
/// unset by default; this value is close to the nearfull ratio.
const QUOTA_WARN_PERCENT: u64 = 85;

fn quotas(view: View<'_>, health: &mut Health) {
    let map = view.state.osd_map();
    let full =
        pools(map, |pool| pool.flags.has(PoolFlag::Full), |pool| format!("pool '{}' is full", pool.name));
    let summary = format!("{} full", count_of(full.len() as u64, "pool"));
    let step = "clients write nothing there: delete data, or raise the quota with `cairn pool set POOL quota_bytes N`";
    add(health, HealthCode::PoolFull, Severity::Error, summary, full, step);

    let Some(digest) = view.digest else { return };
    let near = |quota: u64, used: u64| {
        quota > 0 && u128::from(used) * 100 >= u128::from(quota) * u128::from(QUOTA_WARN_PERCENT)
    };
    let mut detail = Vec::new();
    for (id, pool) in &map.pools {
        let Some(stat) = digest.pools.get(id) else { continue };
        let is_near = near(pool.quota_bytes, stat.stored_bytes) || near(pool.quota_objects, stat.objects);
        if is_near && !pool.flags.has(PoolFlag::Full) {
            detail.push(format!("pool '{}' has used {QUOTA_WARN_PERCENT}% of its quota or more", pool.name));
        }
    }
    let summary = format!("{} nearly full", count_of(detail.len() as u64, "pool"));
    let step = "delete data, or raise the quota before writes stop";
    add(health, HealthCode::PoolNearFull, Severity::Warning, summary, detail, step);
}
