//! Deltas: pieces without the blocks that their object shares with older clones, its bases.
//!
//! The sender does not know what the receiver's store has. So the receiver checks the bases before it stores a delta.
//! If one is absent, different or damaged, or changes during the check, the object is sent with all its data.

use crate::Canary;
use crate::effect::{Effect, StoreChange};
use crate::event::ReadToken;
use crate::message::Body;
use crate::patch::outdated_head;
use crate::piece::{Piece, Progress};
use crate::version::Version;
use crate::{OnDurable, Pg};
use cairn_core::Steady;
use cairn_types::{Level, ObjectId, ObjectKey, OsdId, SnapId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Time for which a received clone counts as intact without being read, milliseconds.
const FRESH_MS: u64 = 600_000;
/// Limit of received clones that are remembered.
const FRESH_MAX: usize = 1_024;

/// Older clone from which the receiver of a piece takes blocks, or the receiver's outdated head.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Base {
    /// Number of the clone, or [`SnapId::HEAD`].
    pub clone: SnapId,
    /// Version of the clone.
    pub version: Version,
    /// Ranges (offset, length) in which the object has the clone's blocks and holes, ascending.
    pub ranges: Vec<(u64, u64)>,
    /// Digest of these ranges, opaque to the group.
    pub digest: u32,
}

impl Base {
    /// Name of the clone, given any version of its object.
    pub fn of(&self, object: &ObjectId) -> ObjectKey {
        ObjectKey::new(ObjectId { snap: self.clone, ..object.clone() })
    }
}

/// Delta that its receiver cannot use.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RefusedDelta {
    /// Object of the piece.
    pub object: ObjectKey,
    /// Version of the object.
    pub version: Version,
    /// Position where the next piece would have begun.
    pub next: Option<Progress>,
}

/// State of the deltas of one interval.
#[derive(Clone, Debug, Default)]
pub(crate) struct Deltas {
    checks: BTreeMap<ReadToken, Check>,
    /// Clones that were received lately, and when. Otherwise each version would read the blocks of all older ones.
    fresh: BTreeMap<ObjectKey, Steady>,
    /// Objects that move with all their data, because a delta was refused.
    pub refused: BTreeSet<ObjectKey>,
}

/// Delta whose bases are being checked.
#[derive(Clone, Debug)]
struct Check {
    from: OsdId,
    object: ObjectKey,
    version: Version,
    piece: Piece,
    bases: Vec<ObjectKey>,
    /// Whether a base has changed since the delta arrived.
    is_stale: bool,
}

impl Deltas {
    pub fn is_idle(&self) -> bool {
        self.checks.is_empty()
    }

    /// Invalidates the checks of bases that a transaction changes.
    pub fn will_change(&mut self, changes: &[StoreChange]) {
        for check in self.checks.values_mut() {
            let mut changed = changes.iter().flat_map(StoreChange::changed);
            check.is_stale |= changed.any(|object| check.bases.contains(object));
        }
    }

    /// Drops waiting deltas that their sender has given up.
    pub fn cancel(&mut self, is_void: impl Fn(&ObjectKey) -> bool) {
        self.checks.retain(|_, check| !is_void(&check.object));
    }

    /// Records the arrival of an object's last piece.
    pub fn received(&mut self, object: &ObjectKey, now: Steady) {
        self.refused.remove(object);
        if object.snap == SnapId::HEAD {
            self.fresh
                .extract_if(crate::order::before_all(object)..object.clone(), |_, _| true)
                .for_each(drop);
            return;
        }
        if self.fresh.len() == FRESH_MAX {
            self.fresh.pop_first();
        }
        self.fresh.insert(object.clone(), now);
    }
}

impl Pg {
    /// Sets the cluster's level. Until then the group sends only what every peer has.
    pub fn set_level(&mut self, level: Level) {
        self.level = level;
    }

    /// Delta that waits for this [`Effect::CheckBases`], with its object; `None` if it is void.
    pub fn waiting_delta(&self, token: ReadToken) -> Option<(&ObjectKey, &Piece)> {
        self.recovery.deltas.checks.get(&token).map(|check| (&check.object, &check.piece))
    }

    /// Returns whether the next piece of an object may be a delta.
    pub(crate) fn wants_delta(&self, object: &ObjectKey) -> bool {
        !self.recovery.deltas.refused.contains(object) && !self.recovery.lost.contains_key(object)
    }

    /// Handles a piece that was pulled or pushed.
    pub(crate) fn on_piece(&mut self, from: OsdId, object: ObjectKey, version: Version, piece: Piece) {
        self.recovery.deltas.checks.retain(|_, check| check.from != from || check.object != object);
        // The OSD holds back a message or the answer to a check until the piece fits. An own piece has no message.
        if (piece.bases.is_empty() && from != self.whoami) || Canary::TrustBases.is_on() {
            return self.accept_piece(from, object, version, piece);
        }
        let bases = piece.bases.iter().map(|base| base.of(&object)).collect();
        let token = self.recovery.next_token();
        let check = Check { from, object, version, piece, bases, is_stale: false };
        self.recovery.deltas.checks.insert(token, check);
        // A read need not see earlier changes before they are durable.
        self.when_durable(OnDurable::CheckBases(token));
    }

    fn accept_piece(&mut self, from: OsdId, object: ObjectKey, version: Version, piece: Piece) {
        if self.is_primary() {
            self.on_pulled(from, object, version, piece);
        } else {
            self.on_push(from, object, version, piece);
        }
    }

    pub(crate) fn check_bases(&mut self, token: ReadToken) {
        let Deltas { checks, fresh, .. } = &self.recovery.deltas;
        let Some(check) = checks.get(&token) else { return };
        let is_fresh = |base| fresh.get(base).is_some_and(|at| self.now < at.plus_ms(FRESH_MS));
        // A patch reads as little of the head as the writes that it replaces.
        let reads_data = !check.bases.iter().all(|base| base.snap == SnapId::HEAD || is_fresh(base));
        let (object, bases) = (check.object.clone(), check.piece.bases.clone());
        self.out.push(Effect::CheckBases { token, object, bases, reads_data });
    }

    pub(crate) fn on_bases_checked(&mut self, token: ReadToken, are_usable: bool) {
        let Some(check) = self.recovery.deltas.checks.remove(&token) else { return };
        let Check { from, object, version, piece, is_stale, .. } = check;
        let is_here = |base: &Base| match base.clone {
            // The check has compared the version. A backfill also trusts versions to leave objects out.
            SnapId::HEAD if !self.info.last_backfill.covers(&object) => {
                !self.missing.contains(&object.head())
            }
            SnapId::HEAD => outdated_head(&self.missing, &object) == base.version,
            _ => !self.missing.contains(&base.of(&object)),
        };
        if are_usable && !is_stale && piece.bases.iter().all(is_here) {
            self.accept_piece(from, object, version, piece);
        } else if !self.is_primary() {
            self.send(from, Body::DeltaRefused(RefusedDelta { object, version, next: piece.next }));
        } else if self.is_pulling(from, &object, version, &piece) {
            self.recovery.deltas.refused.insert(object.clone());
            self.pull_next(&object);
        }
        self.work();
    }
}
