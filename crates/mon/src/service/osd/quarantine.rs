//! OSDs kept down although they are running, because their disks are slow.
//!
//! A write waits for every copy in its placement group. It does not wait for an OSD that is down, and
//! placement groups can continue without one and recover it later. An OSD whose disk is much slower than the
//! others is therefore marked down, and may boot again when its disk is fast enough. This costs a copy, so
//! `redundancy` checks whether enough other copies exist: availability takes precedence over speed.

use super::slow::is_slow;
use super::timing::{QUARANTINE_FORGOTTEN_MS, QUARANTINE_MAX_MS, QUARANTINE_MS};
use super::{ClusterState, Draft, OsdRecord, Refusal, command};
use cairn_mon_api::{Readiness, Reply};
use cairn_types::{Epoch, OsdFlag, OsdId, Timestamp};
use serde::{Deserialize, Serialize};

/// Status of a quarantine.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum QuarantineState {
    /// The OSD must not boot.
    Active,
    /// The OSD may boot, or has booted.
    Ended,
    /// An operator allowed the OSD to boot. It is not quarantined again until its disk has been fast.
    Waived,
}

/// Record of an OSD that was marked down because its disk was slow.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Quarantine {
    /// Time at which the OSD was marked down.
    pub since: Timestamp,
    /// Number of consecutive holds, each within a day of the previous one.
    pub times: u32,
    /// Mean duration of a store commit at that time, in microseconds.
    pub own_us: u32,
    /// Median of the other OSDs in the same device class at that time, in microseconds.
    pub others_us: u32,
    /// Current status of the quarantine.
    pub state: QuarantineState,
}

impl Quarantine {
    /// Checks whether the minimum duration of the quarantine has passed. A start time in the future comes from a
    /// wall clock that has since been set back, and counts as passed.
    fn has_passed(&self, now: Timestamp) -> bool {
        let doubled = 1u64.checked_shl(self.times.saturating_sub(1)).unwrap_or(u64::MAX);
        let for_ms = QUARANTINE_MS.saturating_mul(doubled).min(QUARANTINE_MAX_MS);
        self.since > now || now.since_ms(self.since) >= for_ms
    }

    /// Checks whether the OSD must stay down. To boot, its disk must be at least twice as fast as the
    /// threshold for slow disks.
    fn keeps_down(&self, ready: Readiness, now: Timestamp) -> bool {
        let is_fast = ready.commit_us.is_some_and(|us| !is_slow(us.saturating_mul(2), self.others_us));
        self.state == QuarantineState::Active && !ready.is_needed && !(is_fast && self.has_passed(now))
    }
}

/// Returns the quarantined OSDs that are still in. Their placement groups lack a copy.
pub(super) fn quarantined(state: &ClusterState) -> impl Iterator<Item = OsdId> {
    let map = state.osd_map();
    let is_quarantined = |quarantine: &Quarantine| quarantine.state == QuarantineState::Active;
    let records = state
        .services
        .osd
        .records
        .iter()
        .filter(move |(_, record)| record.quarantine.as_ref().is_some_and(is_quarantined));
    records.map(|(&osd, _)| osd).filter(|osd| map.osds.get(osd).is_some_and(|info| !info.up && info.is_in()))
}

/// Marks an OSD with a slow disk down and keeps it down, if the other copies suffice.
pub(super) fn begin(
    draft: &mut Draft<'_>,
    osd: OsdId,
    up_from: Epoch,
    (own_us, others_us): (u32, u32),
) -> Result<Reply, Refusal> {
    let (now, flags) = (draft.now, draft.next.osd_map.flags);
    let info = draft.osd(osd)?;
    if !info.up || info.up_from != up_from {
        return Ok(Reply::Done);
    }
    // With `noup` set, the OSD could not boot again when it is needed.
    if let Some(flag) = [OsdFlag::NoDown, OsdFlag::NoUp].into_iter().find(|flag| flags.has(*flag)) {
        return Err(Refusal::FlagSet { flag, osd });
    }
    if draft.next.counts.up < draft.base.osd_maps().counts().up || quarantined(draft.base).next().is_some() {
        // Another OSD goes down in the same transaction or is already quarantined. Only one copy may be missing at a
        // time.
        return Err(Refusal::Busy { osd });
    }
    let (up, of, min) = command::up_share(draft.map(), draft.next.counts, draft.config);
    if !min.reached_by(up, of) {
        return Err(Refusal::TooFewUp { osd, up, of });
    }
    let mut record = draft.next.osd_records.get(&osd).cloned().unwrap_or_default();
    let times = match record.quarantine {
        Some(before) if before.state == QuarantineState::Waived || !before.has_passed(now) => {
            return Err(Refusal::Busy { osd });
        }
        Some(before) if now.since_ms(before.since) < QUARANTINE_FORGOTTEN_MS => {
            before.times.saturating_add(1)
        }
        _ => 1,
    };
    command::mark_down(draft, osd, false)?;
    record.quarantine =
        Some(Quarantine { since: now, times, own_us, others_us, state: QuarantineState::Active });
    draft.next.osd_records.insert(osd, record);
    Ok(Reply::Done)
}

/// Rejects an OSD that asks to boot while it is quarantined.
pub(super) fn check(draft: &Draft<'_>, osd: OsdId, ready: Readiness) -> Result<(), Refusal> {
    match draft.next.osd_records.get(&osd).and_then(|record| record.quarantine) {
        Some(quarantine) if quarantine.keeps_down(ready, draft.now) => {
            Err(Refusal::SlowDisk { osd, own_us: quarantine.own_us, others_us: quarantine.others_us })
        }
        _ => Ok(()),
    }
}

/// Changes the state of a quarantine to `to` if it is in one of the states `from`.
pub(super) fn turn(draft: &mut Draft<'_>, osd: OsdId, from: &[QuarantineState], to: QuarantineState) {
    let Some(record) = draft.next.osd_records.get(&osd) else { return };
    let Some(quarantine) = record.quarantine.filter(|quarantine| from.contains(&quarantine.state)) else {
        return;
    };
    let record = OsdRecord { quarantine: Some(Quarantine { state: to, ..quarantine }), ..record.clone() };
    draft.next.osd_records.insert(osd, record);
}
