//! Health checks for erasure-coded data.

use super::super::{shards, upmap};
use crate::service::health::{View, add, count_of};
use cairn_balance::shards::Sites;

use cairn_types::{Health, HealthCode, Holder, OsdId, OsdMap, Severity, Shortage};

/// Whether an OSD is down, and its shards wait for it.
fn is_awaited(map: &OsdMap, osd: OsdId) -> bool {
    map.osds.get(&osd).is_some_and(|info| !info.up && info.is_in())
}

fn absence(map: &OsdMap, holder: &Holder) -> Option<String> {
    Some(match (holder.osd, holder.target) {
        _ if holder.complete().is_some_and(|osd| map.is_up(osd)) => return None,
        (_, Some((osd, _))) => format!("one is being rebuilt on {osd}"),
        (Some(osd), _) if map.is_up(osd) => format!("{osd} has to catch up"),
        (Some(osd), _) if is_awaited(map, osd) => format!("{osd} is down"),
        (Some(osd), _) => format!("{osd} is out, and its shard waits for an OSD with room"),
        (None, _) => "one has no OSD".to_owned(),
    })
}

pub(super) fn check(view: View<'_>, health: &mut Health) {
    let (map, mut degraded, mut unavailable) = (view.state.osd_map(), Vec::new(), Vec::new());
    for (pool, stat) in view
        .digest
        .iter()
        .flat_map(|digest| &digest.coding)
        .filter_map(|(id, stat)| Some((&map.pools.get(id)?.name, stat)))
    {
        unavailable.extend(
            stat.lost.iter().map(|id| format!("the image with id {id} in pool '{pool}' has lost data")),
        );
    }
    let spare =
        |set: &&cairn_types::ShardSet| (set.is_whole(map), set.serving(map).count() >= set.code.data.into());
    for (pg, set) in
        map.shards.keys().filter_map(|pg| Some((pg, map.used_shard_sets(*pg).min_by_key(spare)?)))
    {
        let absent: Vec<_> = set.holders.iter().filter_map(|holder| absence(map, holder)).collect();
        let list = if absent.len() > set.code.parity.into() { &mut unavailable } else { &mut degraded };
        list.extend((!absent.is_empty()).then(|| {
            format!("pg {pg} lacks {} of {} shards: {}", absent.len(), set.code, absent.join(", "))
        }));
    }
    let has_down = map.all_used_shard_sets().flat_map(|(_, set)| set.osds()).any(|osd| !map.is_up(osd));
    let step = if has_down {
        "start the OSDs that are down; reads wait for them. If their disks are gone, replace them, and restore the \
         images that are then named here from backups"
    } else {
        "if an OSD logs read errors, check its disk and cables, then run `cairn osd scrub` on it. Otherwise replace \
         the lost disks, and restore these images and their clones from backups. An image is named until its \
         snapshots from before the loss are removed too"
    };
    add(
        health,
        HealthCode::ShardsUnavailable,
        Severity::Error,
        "Erasure-coded data has too few shards to be read".into(),
        unavailable,
        step,
    );
    let summary = format!("{} without all shards", count_of(degraded.len() as u64, "pg"));
    let step = if map.all_used_shard_sets().flat_map(|(_, set)| set.osds()).any(|osd| is_awaited(map, osd)) {
        "start the OSDs that are down, or replace their disks; until then new data stays replicated while there is room"
    } else {
        "wait for the rebuild. It stops for norecover and nobackfill, and where OSDs would pass backfillfull: then add \
         disks, delete data, or try a narrower code with `cairn pool set POOL coding auto --dry-run`"
    };
    add(health, HealthCode::ShardsDegraded, Severity::Warning, summary, degraded, step);
    let stuck = stuck(view);
    let step = "replace destroyed OSDs, take others in again, add disks, or choose a code that fits: \
                `cairn pool set POOL coding K+M --dry-run` tries one";
    add(
        health,
        HealthCode::CodingStuck,
        Severity::Warning,
        stuck.first().cloned().unwrap_or_default(),
        stuck,
        step,
    );
}

fn stuck(view: View<'_>) -> Vec<String> {
    let (map, mut lines, mut layout) = (view.state.osd_map(), Vec::new(), None);
    for (&id, pool) in map.pools.iter().filter(|(_, pool)| pool.coding.last_id > 0) {
        let name = &pool.name;
        let shortages = view.digest.iter().flat_map(|digest| &digest.shortages);
        for Shortage { osd, percent, .. } in shortages.filter(|it| it.pool == id && it.without.is_none()) {
            let work = pool
                .coding
                .code
                .map_or("unfold".to_owned(), |code| format!("store all its data in code {code}"));
            lines.push(format!("pool '{name}' has no room to {work}: {osd} would be {percent} % full"));
        }
        let Some(code) = pool.coding.code else { continue };
        let Ok(layout) = layout.get_or_insert_with(|| upmap::layout(map)) else { continue };
        let sites = Sites::of(map, layout, id, shards::disks(map, &view.state.services.osd.records));
        if !sites.holds(code) {
            lines.push(format!("pool '{name}' has too few OSDs for code {code}: it needs {}, at most {} in each failure domain", code.width(), code.per_domain));
        } else if !sites.spreads(code) {
            lines.push(format!("code {code} of pool '{name}' does not survive the loss of a room or rack, although its replicas do"));
        }
    }
    lines
}
