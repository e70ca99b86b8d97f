//! Metrics of OSDs, placement groups and pools, from the OSD map and the OSDs' reports.

use super::list::*;
use super::page::{Page, Value};
use crate::core::{Mgr, OsdSeen};
use cairn_core::Now;
use cairn_types::{OsdMap, PgState, saturating_sum};

/// Number of words in the state of a placement group.
pub(super) const STATE_WORDS: u32 = 26;

pub(super) fn add(page: &mut Page, mgr: &Mgr, map: &OsdMap, now: Now) {
    page.add(&OSD_MAP_EPOCH, [], u64::from(map.epoch.0));
    for flag in map.flags.iter() {
        page.add(&OSD_FLAG, [&flag.to_string()], true);
    }
    for (osd, info) in &map.osds {
        let osd = osd.to_string();
        page.add(&OSD_UP, [&osd], info.up);
        page.add(&OSD_IN, [&osd], info.weight.0 > 0);
        page.add(&OSD_WEIGHT, [&osd], info.weight.as_f64());
    }
    for (osd, seen) in mgr.osds() {
        add_osd(page, &osd.to_string(), seen);
    }
    let sum = |of: fn(&OsdSeen) -> u64| saturating_sum(mgr.osds().values().map(of));
    page.add(&CLUSTER_TOTAL_BYTES, [], sum(|osd| osd.stat.total_bytes));
    page.add(&CLUSTER_TOTAL_USED_BYTES, [], sum(|osd| osd.stat.used_bytes));
    add_pgs(page, mgr, map, now);
    add_pools(page, mgr, map, now);
    for (name, entity) in &map.auth {
        if let Some(key) = entity.keys.last() {
            page.add(&CERTIFICATE_EXPIRY_TIME, [&name.to_string()], key.expires.0 as f64 / 1e3);
        }
    }
}

fn add_osd(page: &mut Page, osd: &str, OsdSeen { stat, counters, .. }: &OsdSeen) {
    page.add(&OSD_STAT_BYTES, [osd], stat.total_bytes);
    page.add(&OSD_STAT_BYTES_USED, [osd], stat.used_bytes);
    page.add(&OSD_METADATA_BYTES, [osd], stat.metadata_bytes);
    page.add(&OSD_METADATA_REPAIRS, [osd], Value::Counter(stat.metadata_repairs));
    page.add(&OSD_NUMPG, [osd], u64::from(stat.pgs));
    page.add(&OSD_SLOW_OPS, [osd], u64::from(stat.slow_ops));
    page.add(&OSD_COMMIT_LATENCY_MS, [osd], f64::from(stat.commit_us) / 1e3);
    for (metric, count) in [
        (OSD_OP_R, counters.read_ops),
        (OSD_OP_W, counters.write_ops),
        (OSD_OP_R_OUT_BYTES, counters.read_bytes),
        (OSD_OP_W_IN_BYTES, counters.write_bytes),
        (OSD_RECOVERY_OPS, counters.recovered_objects),
        (OSD_RECOVERY_BYTES, counters.recovered_bytes),
    ] {
        page.add(&metric, [osd], Value::Counter(count));
    }
    page.add(&OSD_OP_R_LATENCY, [osd], &counters.read_latency);
    page.add(&OSD_OP_W_LATENCY, [osd], &counters.write_latency);
    let writes = &counters.write_latency;
    let mean_ms = writes.sum_us as f64 / writes.count().max(1) as f64 / 1e3;
    page.add(&OSD_APPLY_LATENCY_MS, [osd], mean_ms);
}

fn add_pgs(page: &mut Page, mgr: &Mgr, map: &OsdMap, now: Now) {
    let pools = mgr.pgs_by_pool(now);
    for (id, pool) in &map.pools {
        let states = pools.get(id);
        let count = |test: &dyn Fn(PgState) -> bool| -> u64 {
            let states = states.into_iter().flatten();
            states.filter(|(state, _)| test(**state)).map(|(_, count)| *count).sum()
        };
        let (id, pg_num) = (id.0.to_string(), u64::from(pool.pg_num));
        page.add(&PG_TOTAL, [&id], pg_num);
        page.add(&PG_UNKNOWN, [&id], pg_num.saturating_sub(count(&|_| true)));
        let unfound = PgState::RECOVERY_UNFOUND | PgState::BACKFILL_UNFOUND;
        page.add(&PG_UNFOUND, [&id], count(&|state| state.has_any(unfound)));
        for word in (0..STATE_WORDS).map(|bit| PgState(1 << bit)) {
            page.add_pg_state(word, &id, count(&|state| state.has(word)));
        }
    }
}

fn add_pools(page: &mut Page, mgr: &Mgr, map: &OsdMap, now: Now) {
    let digest = mgr.digest(now);
    for (id, pool) in &map.pools {
        let id = &id.0.to_string();
        page.add(&POOL_METADATA, [id, &pool.name, "replicated", &pool.application], true);
        page.add(&POOL_SIZE, [id], u64::from(pool.size));
        page.add(&POOL_MIN_SIZE, [id], u64::from(pool.min_size));
        page.add(&POOL_QUOTA_BYTES, [id], pool.quota_bytes);
        page.add(&POOL_QUOTA_OBJECTS, [id], pool.quota_objects);
    }
    for (id, stat) in &digest.pools {
        let (coding, space) = (digest.coding.get(id), cairn_balance::sizes::of_pool(map, &digest, *id));
        let replicas = map.pools.get(id).map_or(0, |pool| pool.size.into());
        let id = &id.0.to_string();
        page.add(&POOL_OBJECTS, [id], stat.objects);
        page.add(&POOL_STORED, [id], stat.stored_bytes);
        page.add(&POOL_CODED_BYTES, [id], space.coded_bytes);
        page.add(&POOL_REPLICATED_BYTES, [id], space.replicated_bytes);
        page.add(&POOL_FOLDING_PGS, [id], coding.map_or(0, |coding| coding.busy_pgs));
        page.add(&POOL_BYTES_USED, [id], stat.used_bytes);
        page.add(&POOL_SAVED_BYTES, [id], space.saved_bytes(replicas));
        page.add(&POOL_PROVISIONED_BYTES, [id], space.provisioned_bytes);
    }
    page.add(&NUM_OBJECT_COPIES, [], digest.sum_of_pools(|pool| pool.counts.copies));
    page.add(&NUM_OBJECTS_DEGRADED, [], digest.sum_of_pools(|pool| pool.counts.degraded));
    page.add(&NUM_OBJECTS_MISPLACED, [], digest.sum_of_pools(|pool| pool.counts.misplaced));
    page.add(&NUM_OBJECTS_UNFOUND, [], digest.sum_of_pools(|pool| pool.counts.unfound));
}
