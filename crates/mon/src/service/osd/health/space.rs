//! Health checks for space that is missing before any OSD counts as full.

use crate::service::health::{View, add, count_of};
use cairn_types::{Health, HealthCode, OsdFlag, OsdStat, Severity, Shortage};

pub(super) fn check(view: View<'_>, health: &mut Health) {
    let (Some(digest), map) = (view.digest, view.state.osd_map()) else { return };
    let line = |Shortage { pool, osd, percent, without }: &Shortage| {
        Some(format!(
            "without {}, pool '{}' would need {osd} to be {percent} % full",
            (*without)?,
            map.pools.get(pool)?.name
        ))
    };
    let detail: Vec<String> = digest.shortages.iter().filter_map(line).collect();
    let summary = format!("{} could not heal the loss of one disk", count_of(detail.len() as u64, "pool"));
    let step = format!(
        "nothing is lost yet. Healing stops at {}, and the pool would stay degraded: add disks or delete data",
        map.ratios.backfillfull
    );
    add(health, HealthCode::PoolCannotHeal, Severity::Warning, summary, detail, &step);

    let percent = |stat: &OsdStat| stat.used_bytes / (stat.total_bytes / 100).max(1);
    let fullest =
        digest.osds.iter().filter(|(osd, _)| map.is_up(**osd)).max_by_key(|(_, stat)| percent(stat));
    let Some((fullest, percent)) = fullest.map(|(osd, stat)| (osd, percent(stat))) else { return };
    let short = digest.osds.iter().filter(|(osd, _)| map.is_up(**osd) && !map.flags.has(OsdFlag::Full));
    let detail = Vec::from_iter(short.filter_map(|(osd, stat)| {
        let pool = &map.pools.get(&stat.lacks_room_for?)?.name;
        Some(format!("a write to pool '{pool}' does not fit into a PG that {osd} leads; the fullest OSD is {fullest}, at {percent} %"))
    }));
    let step = "`cairn osd df` shows which OSD lacks room for data or metadata: add disks, or delete images or snapshots";
    add(
        health,
        HealthCode::WritesLackSpace,
        Severity::Warning,
        "Writes wait for space".to_owned(),
        detail,
        step,
    );
}
