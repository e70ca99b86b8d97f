//! Which scheduled snapshots are removed.

use cairn_mon_api::schedules::Keep;
use cairn_types::Timestamp;
use std::collections::BTreeSet;

pub(super) const DAY_MS: u64 = 86_400_000;
const WEEK_MS: u64 = 7 * DAY_MS;
/// 1970 began on a Thursday.
pub(super) const SINCE_MONDAY_MS: u64 = 3 * DAY_MS;

/// Numbers the calendar months in UTC consecutively.
fn month(at: Timestamp) -> u64 {
    // Counted from 1 March of the year 0, so that a leap day ends its year (Neri and Schneider's algorithm).
    let quarter_days = 4 * (at.0 / DAY_MS + 719_468) + 3;
    let (century, of_century) = (quarter_days / 146_097, (quarter_days % 146_097) | 3);
    let (year, day) = (100 * century + of_century / 1_461, of_century % 1_461 / 4);
    12 * year + (5 * day + 2) / 153
}

/// Returns the scheduled snapshots of an image that no rule keeps, oldest first.
///
/// The first one of a day, week or month stays the first, so what is removed here is never missed by a later call.
pub fn surplus(snapshots: &BTreeSet<Timestamp>, keep: &Keep, now: Timestamp) -> Vec<Timestamp> {
    let (mut last_day, mut last_week, mut last_month) = (None, None, None);
    let this_month = month(now);
    let mut stays = |at: Timestamp| {
        let (age_ms, day, week) =
            (now.since_ms(at), at.0 / DAY_MS, at.0.saturating_add(SINCE_MONDAY_MS) / WEEK_MS);
        let is_first_of_day = last_day.replace(day) != Some(day);
        let is_first_of_week = last_week.replace(week) != Some(week);
        let month = month(at);
        let is_first_of_month = last_month.replace(month) != Some(month);
        age_ms <= keep.all_ms
            || is_first_of_day && age_ms < u64::from(keep.days) * DAY_MS
            || is_first_of_week && age_ms < u64::from(keep.weeks) * WEEK_MS
            || is_first_of_month && this_month.saturating_sub(month) < u64::from(keep.months)
    };
    let newest = snapshots.last().copied();
    snapshots.iter().copied().filter(|at| !stays(*at) && Some(*at) != newest).collect()
}
