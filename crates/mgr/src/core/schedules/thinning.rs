//! Which scheduled snapshots are removed.

use cairn_mon_api::schedules::Keep;
use cairn_types::{DAY_MS, Timestamp};
use std::collections::BTreeSet;

const WEEK_MS: u64 = 7 * DAY_MS;
/// 1970 began on a Thursday.
pub(super) const SINCE_MONDAY_MS: u64 = 3 * DAY_MS;

/// Returns the scheduled snapshots of an image that no rule keeps, oldest first.
///
/// The first one of a day, week or month stays the first, so what is removed here is never missed by a later call.
pub fn surplus(snapshots: &BTreeSet<Timestamp>, keep: &Keep, now: Timestamp) -> Vec<Timestamp> {
    let (mut last_day, mut last_week, mut last_month) = (None, None, None);
    let this_month = now.month();
    let mut stays = |at: Timestamp| {
        let (age_ms, day, week) =
            (now.since_ms(at), at.0 / DAY_MS, at.0.saturating_add(SINCE_MONDAY_MS) / WEEK_MS);
        let is_first_of_day = last_day.replace(day) != Some(day);
        let is_first_of_week = last_week.replace(week) != Some(week);
        let month = at.month();
        let is_first_of_month = last_month.replace(month) != Some(month);
        age_ms <= keep.all_ms
            || is_first_of_day && age_ms < u64::from(keep.days) * DAY_MS
            || is_first_of_week && age_ms < u64::from(keep.weeks) * WEEK_MS
            || is_first_of_month && this_month.saturating_sub(month) < u64::from(keep.months)
    };
    let newest = snapshots.last().copied();
    snapshots.iter().copied().filter(|at| !stays(*at) && Some(*at) != newest).collect()
}
