//! Detection of disks that are much slower than others in their device class.
//!
//! Reads go only to the primary. An OSD with a slow disk therefore first loses its primary roles, which costs
//! no copy. A write completes when every copy has it, so it is as slow as the slowest disk in the placement
//! group, whichever OSD is primary. If the disk stays slow and the other copies suffice, the OSD is marked
//! down (`quarantine`).

use super::crush::Topology;
use super::quarantine;
use super::timing::{SLOW_DISK_BREAK_MS, SLOW_DISK_FACTOR, SLOW_DISK_MIN_US};
use super::{Draft, OsdState, QuarantineState, Refusal};
use cairn_mon_api::Reply;
use cairn_types::{Digest, OsdId, Weight};
use std::collections::BTreeMap;

/// An OSD with a slow disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SlowDisk {
    pub osd: OsdId,
    /// Mean duration of a store commit, in microseconds.
    pub own_us: u32,
    /// Median of the other OSDs in the same device class, in microseconds.
    pub others_us: u32,
}

/// A time in which a disk has been slow, apart from short breaks, or has not been slow at all. Times are in
/// milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Spell {
    pub is_slow: bool,
    pub since: u64,
    /// Time of the newest measurement, and whether the disk was slow then.
    newest: (u64, Option<bool>),
    /// Length of the break that a slow disk may still have: at first one report. It earns a third of the time in which
    /// it is slow, so that one that is slow every other moment does not add up to a slow one.
    allowance_ms: u64,
}

impl Spell {
    pub fn new(is_slow: bool, since: u64) -> Self {
        Spell { is_slow, since, newest: (since, Some(is_slow)), allowance_ms: SLOW_DISK_BREAK_MS / 2 }
    }

    /// Adds a measurement, or the lack of one. Returns `None` if nothing is known of the disk any more.
    pub fn next(self, is_slow: Option<bool>, now: u64) -> Option<Self> {
        if !self.is_slow {
            return is_slow.map(|is_slow| if is_slow { Spell::new(true, now) } else { self });
        }
        let (before, was_slow) = self.newest;
        let passed_ms = now.saturating_sub(before);
        let allowance_ms = match was_slow {
            Some(true) => Some(SLOW_DISK_BREAK_MS.min(self.allowance_ms + passed_ms / 3)),
            _ => self.allowance_ms.checked_sub(passed_ms),
        };
        match allowance_ms {
            Some(allowance_ms) => Some(Spell { newest: (now, is_slow), allowance_ms, ..self }),
            None => Some(Spell::new(is_slow?, if is_slow == was_slow { before } else { now })),
        }
    }

    /// Returns whether the newest measurement disagrees.
    pub fn has_break(&self) -> bool {
        self.newest.1 != Some(self.is_slow)
    }
}

/// Checks whether a disk with commit duration `own_us` is slow compared with the median `others_us` of the
/// others.
pub(super) fn is_slow(own_us: u32, others_us: u32) -> bool {
    own_us >= SLOW_DISK_MIN_US && u64::from(own_us) >= SLOW_DISK_FACTOR * u64::from(others_us)
}

/// Checks all OSDs that are up and have measurements. The value is `None` for OSDs that are not slow. Idle
/// OSDs have no measurements. Device classes with fewer than three measured OSDs are skipped, because they
/// allow no comparison. Hard disks with a log on flash are a class of their own.
pub(super) fn judge(
    topology: &Topology,
    state: &OsdState,
    digest: &Digest,
) -> BTreeMap<OsdId, Option<SlowDisk>> {
    let map = state.maps.current();
    let mut classes: BTreeMap<(&str, bool), Vec<(u32, OsdId)>> = BTreeMap::new();
    for (&osd, stat) in digest.osds.iter().filter(|(osd, stat)| stat.commit_us > 0 && map.is_up(**osd)) {
        let has_flash_log = super::shared_disks::log_of(state, osd).is_some();
        classes.entry((topology.class(osd), has_flash_log)).or_default().push((stat.commit_us, osd));
    }
    let mut judged = BTreeMap::new();
    for figures in classes.values_mut().filter(|figures| figures.len() > 2) {
        figures.sort_unstable();
        for (at, &(own_us, osd)) in figures.iter().enumerate() {
            // The median of the others, leaving out the OSD itself.
            let middle = (figures.len() - 2) / 2;
            let others_us = figures[middle + usize::from(middle >= at)].0;
            let slow = SlowDisk { osd, own_us, others_us };
            judged.insert(osd, is_slow(own_us, others_us).then_some(slow));
        }
    }
    judged
}

/// Records whether an OSD's disk is slow. While it is, the OSD's primary affinity is 0.
pub(super) fn set(draft: &mut Draft<'_>, osd: OsdId, is_slow: bool) -> Result<Reply, Refusal> {
    let affinity = draft.osd(osd)?.primary_affinity;
    let mut record = draft.next.osd_records.get(&osd).cloned().unwrap_or_default();
    let affinity = match (is_slow, record.affinity_before_slow) {
        (true, None) => {
            record.affinity_before_slow = Some(affinity);
            Weight::ZERO
        }
        (false, Some(before)) => {
            record.affinity_before_slow = None;
            before
        }
        _ => return Ok(Reply::Done),
    };
    draft.next.osd_records.insert(osd, record);
    draft.osd(osd)?.primary_affinity = affinity;
    if !is_slow {
        // The operator's exception applied only to the time in which the disk was slow.
        quarantine::turn(draft, osd, &[QuarantineState::Waived], QuarantineState::Ended);
    }
    Ok(Reply::Done)
}

#[test]
fn one_good_report_does_not_end_a_spell_but_every_other_one_does() {
    // A report comes every two seconds.
    let slow_since = |reports: &str| {
        let seconds = reports.chars().flat_map(|report| [report == 's'; 2]).zip(0..);
        let next =
            |spell: Spell, (is_slow, second): (bool, u64)| spell.next(Some(is_slow), second * 1_000).unwrap();
        seconds.fold(Spell::new(true, 0), next).since / 1_000
    };
    assert_eq!(slow_since("ss-ss-sssss"), 0);
    assert!(slow_since("s-s-s-s-s-s-s") >= 16);
}
