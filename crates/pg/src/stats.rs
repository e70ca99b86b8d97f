//! State of a group for operators.

use crate::version::Version;
use cairn_types::{Epoch, OsdId, PgId};
use std::fmt;

/// Flags of a state such as `active+undersized+degraded`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StateFlags {
    pub active: bool,
    pub peered: bool,
    pub peering: bool,
    pub down: bool,
    pub incomplete: bool,
    pub clean: bool,
    pub undersized: bool,
    pub degraded: bool,
    pub remapped: bool,
    pub recovery_wait: bool,
    pub recovering: bool,
    pub recovery_toofull: bool,
    pub recovery_unfound: bool,
    pub backfill_wait: bool,
    pub backfilling: bool,
    pub backfill_toofull: bool,
    pub backfill_unfound: bool,
    pub scrubbing: bool,
    pub inconsistent: bool,
    pub lost: bool,
}

impl fmt::Display for StateFlags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = [
            (self.down, "down"),
            (self.incomplete, "incomplete"),
            (self.peering, "peering"),
            (self.active, "active"),
            (self.clean, "clean"),
            (self.backfill_wait, "backfill_wait"),
            (self.backfilling, "backfilling"),
            (self.backfill_toofull, "backfill_toofull"),
            (self.backfill_unfound, "backfill_unfound"),
            (self.recovery_wait, "recovery_wait"),
            (self.recovering, "recovering"),
            (self.recovery_toofull, "recovery_toofull"),
            (self.recovery_unfound, "recovery_unfound"),
            (self.undersized, "undersized"),
            (self.degraded, "degraded"),
            (self.remapped, "remapped"),
            (self.scrubbing, "scrubbing"),
            (self.inconsistent, "inconsistent"),
            (self.peered, "peered"),
            (self.lost, "lost"),
        ];
        let mut first = true;
        for (_, word) in words.iter().filter(|(set, _)| *set) {
            if !first {
                f.write_str("+")?;
            }
            f.write_str(word)?;
            first = false;
        }
        if first { f.write_str("unknown") } else { Ok(()) }
    }
}

/// Report of a primary about its group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PgStats {
    /// Id of the group.
    pub pgid: PgId,
    /// Map epoch of the report.
    pub epoch: Epoch,
    pub state: StateFlags,
    /// Up set.
    pub up: Vec<OsdId>,
    /// Acting set.
    pub acting: Vec<OsdId>,
    /// Version of the newest change.
    pub last_update: Version,
    /// Number of objects that the primary itself misses.
    pub missing_on_primary: usize,
    /// Number of missing copies of objects, over all members.
    pub degraded_copies: usize,
    /// Number of objects that no known copy has in the required version.
    pub unfound: usize,
    pub backfill_targets: Vec<OsdId>,
    /// OSDs whose answers peering waits for. They may be down.
    pub blocked_by: Vec<OsdId>,
    /// Number of waiting operations.
    pub ops_waiting: usize,
}
