//! Summary of one OSD's copy of the group.

use crate::version::{Position, Version};
use cairn_types::{Epoch, PgId, Since, Timestamp};
use serde::{Deserialize, Serialize};

/// Facts about the group as a whole, merged from all copies (RADOS `pg_history_t`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct History {
    /// Epoch in which the pool (or group) was created.
    pub epoch_created: Epoch,
    /// Newest epoch in which a whole acting set is known to have agreed on one log.
    pub last_epoch_started: Epoch,
    /// Newest epoch in which every copy was known to be complete.
    pub last_epoch_clean: Epoch,
    /// Epoch up to which removed snapshots have left nothing behind.
    pub snaps_trimmed: Epoch,
    /// End of the last complete scrub by the clock of its primary; 0 if there was none.
    pub last_scrub: Timestamp,
    /// First epoch of the current interval according to this OSD's own maps; never merged.
    pub same_interval_since: Epoch,
    /// Later than `last_scrub` while an object cannot be repaired. Both only grow, so any two histories merge.
    #[serde(default, with = "Since::<2>")]
    pub inconsistent_until: Timestamp,
}

impl History {
    /// Returns whether an object was found that cannot be repaired, and no complete scrub has passed since.
    pub fn is_inconsistent(&self) -> bool {
        self.inconsistent_until > self.last_scrub
    }

    /// Takes over newer values of `other`. Returns whether anything changed that affects peering.
    pub fn merge(&mut self, other: &History) -> bool {
        let before = *self;
        self.epoch_created = self.epoch_created.max(other.epoch_created);
        self.last_epoch_started = self.last_epoch_started.max(other.last_epoch_started);
        self.last_epoch_clean = self.last_epoch_clean.max(other.last_epoch_clean);
        self.snaps_trimmed = self.snaps_trimmed.max(other.snaps_trimmed);
        self.last_scrub = self.last_scrub.max(other.last_scrub);
        self.inconsistent_until = self.inconsistent_until.max(other.inconsistent_until);
        *self != before
    }
}

/// Size of a group (RADOS `object_stat_sum_t`). Each log entry has its change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Tally {
    /// Number of objects.
    pub objects: u64,
    /// Total size of the objects, bytes.
    pub bytes: u64,
    /// Whether both are a share of the group before a split, until the objects are counted.
    #[serde(default, with = "Since::<2>")]
    pub is_estimate: bool,
}

impl Tally {
    /// Adds these differences. Wraps: if the beginning of the log is unknown, only differences are
    /// meaningful.
    pub(crate) fn plus(self, objects: i64, bytes: i64) -> Tally {
        Tally {
            objects: self.objects.wrapping_add_signed(objects),
            bytes: self.bytes.wrapping_add_signed(bytes),
            ..self
        }
    }

    /// The same without negative numbers, to which deletions may bring an estimate.
    pub fn at_least_zero(self) -> Tally {
        let floor = |count: u64| if self.is_estimate && count.cast_signed() < 0 { 0 } else { count };
        Tally { objects: floor(self.objects), bytes: floor(self.bytes), ..self }
    }
}

/// State of one copy of the group (RADOS `pg_info_t`).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PgInfo {
    /// Id of the group.
    pub pgid: PgId,
    /// Newest entry of this copy's log.
    pub last_update: Version,
    /// Version up to which this copy's objects have all changes.
    pub last_complete: Version,
    /// Version after which the log begins.
    pub log_tail: Version,
    /// Newest activation in which this copy durably took part.
    pub last_epoch_started: Epoch,
    /// Version up to which all changes were durable on the whole acting set, as far as this copy was told.
    /// These may have been acknowledged, so a log of the same activation that ends earlier has lost data.
    pub committed_to: Version,
    /// Position up to which this copy should have the objects.
    pub last_backfill: Position,
    /// Size of the group after `last_update`.
    pub tally: Tally,
    /// Newest epoch when this OSD's disk was created. The copy has no knowledge of older intervals.
    pub born: Epoch,
    /// Facts about the group as a whole.
    pub history: History,
    /// [`PgId::split_bits`] of the objects that this copy has. It tells a copy that was away whether it has to split.
    #[serde(default, with = "Since::<2>")]
    pub split_bits: u8,
}

impl PgInfo {
    /// Creates an empty copy. It counts as complete, since an empty group has no objects to lack. Peering
    /// makes it a backfill target if other copies have a history.
    pub fn new(pgid: PgId, epoch_created: Epoch, born: Epoch) -> PgInfo {
        PgInfo {
            pgid,
            last_update: Version::ZERO,
            last_complete: Version::ZERO,
            log_tail: Version::ZERO,
            last_epoch_started: Epoch(0),
            committed_to: Version::ZERO,
            last_backfill: Position::Max,
            tally: Tally::default(),
            born,
            history: History { epoch_created, ..History::default() },
            split_bits: 0,
        }
    }

    /// Returns whether this copy has no history and was never a member of an active group.
    pub(crate) fn is_new(&self) -> bool {
        self.last_update == Version::ZERO && self.last_epoch_started == Epoch(0)
    }

    /// Returns whether this copy has an unfinished backfill.
    pub fn is_incomplete(&self) -> bool {
        self.last_backfill != Position::Max
    }

    /// Records that this copy durably takes part in a new activation. The agreed history then ends with its
    /// log.
    pub(crate) fn start(&mut self, started: Epoch, head: Version) {
        self.last_epoch_started = started;
        self.committed_to = self.committed_to.min(head);
    }

    /// Version up to which this copy's log certainly agrees with every later authoritative one. Changes
    /// logged before its newest activation were agreed on in that activation.
    pub fn agreed_up_to(&self) -> Version {
        self.last_update.min(Version { epoch: self.last_epoch_started, version: 0 })
    }
}
