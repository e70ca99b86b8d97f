//! Free space in this store and in those of the other copies: admission of writes, and objects that wait for
//! space.

use super::amount::names_len;
use super::credit::OVERDRAFT_BYTES;
use super::fullness::{FreeSpace, SpaceCheck};
use crate::core::client::Op;
use crate::core::peers::Incoming;
use crate::core::{Amount, Config, Osd};
use crate::object::{Footprint, ObjectState};
use cairn_core::Steady;
use cairn_pg::{Blob, Body, Canary, Event as PgEvent, ObjectKey, OpId, Piece, ReadToken};
use cairn_types::{OsdFlag, PgId, PoolFlag, PoolId, Ratio};
use cairn_wire::ErrorCode;
use cairn_wire::op::{OpFlags, OpKind};
use std::collections::{BTreeSet, VecDeque};

/// Index space of a log entry with usual names and results. The share of the logs allows for entries up to this.
const SHORT_ENTRY_BYTES: u64 = 512;
/// Start of the names of images' data objects. An image has few others.
pub(in crate::core) const IMAGE_DATA_PREFIX: &str = "rbd_data.";
/// Start of the names of images' headers.
pub(crate) const IMAGE_HEADER_PREFIX: &str = "rbd_header.";
/// Time for which a write that has found no space is reported, milliseconds. Clients retry within it.
const SHORTAGE_SHOWN_MS: u64 = 15_000;

/// The space from which a change is paid.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Claim {
    /// Clients' space, unless the map says that the cluster or the pool is full.
    Write,
    /// Clients' space, whatever the map says.
    Try,
    /// The reserve of the index, too. For locks, watches, and what the removal of a snapshot or an image notes.
    Reserve,
    /// None: the change only removes. It is never refused.
    Removal,
}

/// Price of a client's change, and the space from which it is paid. `is_trimming`: the group may still have clones of
/// removed snapshots, which no request names.
fn price(op: &Op, change: &Blob, deletes: bool, result_len: usize, is_trimming: bool) -> (Amount, Claim) {
    let (request, footprint) = (&op.request, Footprint::of(change));
    let before = op.view.state().filter(|state| state.exists());
    let entry = Amount::of_entry_with(&request.object, result_len);
    // A rollback brings the attributes of another version.
    let is_rollback = request.ops.iter().any(|op| matches!(op.kind, OpKind::Rollback { .. }));
    let versions = op.view.versions().filter(|_| is_rollback).chain(before);
    let xattrs_len = versions.map(ObjectState::stored_xattrs_len).max().unwrap_or(0);
    let surcharge = Amount::surcharge(&footprint, &request.object, xattrs_len);
    let entries = Amount { data: 0, index: entry.index * (1 + footprint.clones) };
    let takes = Amount::of_change(change).plus(surcharge).plus(entries);
    if !request.flags.contains(OpFlags::FULL_TRY) {
        return (takes, Claim::Write);
    }
    // An object's entry in the index has its name, too.
    let freed = if deletes { names_len(&request.object) } else { 0 };
    if !footprint.adds && entry.index <= SHORT_ENTRY_BYTES + freed {
        return (takes, Claim::Removal);
    }
    // One fstrim makes as many of these as an image is large: discards under snapshots, and empty objects that hide
    // the parent of a clone. They would leave no reserve for the removal that ends the shortage.
    let is_bulk = footprint.clones > 0
        || footprint.changes_data && !request.snaps.ids.is_empty()
        || footprint.shard_copy_bytes > 0 && is_trimming
        || before.is_none() && request.object.name.starts_with(IMAGE_DATA_PREFIX);
    let is_small = takes.fits(Amount { data: 0, index: OVERDRAFT_BYTES });
    (takes, if is_small && !is_bulk { Claim::Reserve } else { Claim::Try })
}

/// Whether the map says that the cluster or the group's pool is full.
pub(in crate::core) fn is_marked_full(map: &cairn_types::OsdMap, pgid: PgId) -> bool {
    map.flags.has(OsdFlag::Full)
        || map.pools.get(&pgid.pool).is_some_and(|pool| pool.flags.has(PoolFlag::Full))
}

/// Changes that take space soon, and those that wait for some.
#[derive(Clone, Debug, Default)]
pub(in crate::core) struct Admission {
    /// Space reserved for changes that were found to fit and are not handed to the store yet.
    pub reserved: Amount,
    /// Objects from other copies that wait for space.
    pushes: VecDeque<Incoming>,
    /// Deltas whose space was taken while their bases were checked.
    deltas: Vec<(PgId, ReadToken)>,
    /// Whether one of them has come since the last reading of the store's usage.
    has_new_push: bool,
    /// First and last time that a change did not fit although the map did not say full.
    found_full: Option<(Steady, Steady)>,
    /// The pool of the last such change of a client, and its time.
    refused: Option<(PoolId, Steady)>,
}

impl Admission {
    /// See [`cairn_types::OsdStat::lacks_room_for`].
    pub fn lacks_room_for(&self, now: Steady) -> Option<PoolId> {
        self.refused.filter(|(_, at)| now.ms_since(*at) < SHORTAGE_SHOWN_MS).map(|(pool, _)| pool)
    }

    /// Drops the waiting objects of a group that is removed.
    pub fn forget(&mut self, pgid: PgId) {
        self.pushes.retain(|push| push.pgid != pgid);
        self.deltas.retain(|(of, _)| *of != pgid);
    }
}

impl Osd {
    /// Free space in this store for clients' changes.
    pub(in crate::core) fn left(&self) -> FreeSpace {
        self.fullness.left(self.config.failsafe_full)
    }

    /// Returns whether the store is so full that the monitors will set the map's flag `full`.
    pub(in crate::core) fn counts_as_full(&self) -> bool {
        let usage = self.fullness.usage();
        self.maps.current().is_some_and(|map| {
            usage.total_bytes() > 0 && map.ratios.full.reached_by(usage.used_bytes(), usage.total_bytes())
        })
    }

    /// Error for a change that does not fit here or on another copy. Checked at execution, not on arrival:
    /// recovery may have filled the store meanwhile, and a resend of a finished operation must get its
    /// answer.
    pub(in crate::core) fn lacks_room(
        &mut self,
        id: OpId,
        change: &Blob,
        deletes: bool,
        result_len: usize,
    ) -> Option<ErrorCode> {
        let op = self.ops.get(&id)?;
        // This OSD's own operations free space.
        op.conn?;
        let trimmed = self.pgs.get(&op.pgid)?.pg.info().history.snaps_trimmed;
        let pool = self.maps.current()?.pools.get(&op.pgid.pool);
        let is_trimming = pool.is_some_and(|pool| trimmed < pool.snap_removed_at);
        let (takes, claim) = price(op, change, deletes, result_len, is_trimming);
        if claim != Claim::Write && takes.data == 0 && Canary::DiscardsAreFree.is_on() {
            return None;
        }
        let pool = op.pgid.pool;
        match self.claim(id, takes, claim) {
            Some(ErrorCode::NOSPC) if claim == Claim::Write && self.is_folding_for_room(pool) => {
                Some(ErrorCode::BUSY)
            }
            code => code,
        }
    }

    /// Error for an operation that changes nothing, if not even its entry in the log fits.
    pub(in crate::core) fn lacks_room_for_entry(&mut self, id: OpId, result_len: usize) -> Option<ErrorCode> {
        let op = self.ops.get(&id)?;
        op.conn?;
        let takes = Amount::of_entry_with(&op.request.object, result_len);
        self.claim(id, takes, if takes.index <= SHORT_ENTRY_BYTES { Claim::Reserve } else { Claim::Try })
    }

    /// Whether the replicas have room for blocks that return from shards. It is then reserved.
    pub(in crate::core) fn has_room_to_unfold(&mut self, id: OpId, change: &Blob) -> bool {
        let takes = self.ops.get(&id).map(|op| price(op, change, false, 0, false).0);
        takes.is_some_and(|takes| self.claim(id, takes, Claim::Try).is_none())
    }

    /// Reserves space here and on the other replicas, or returns the error for the operation.
    fn claim(&mut self, id: OpId, takes: Amount, claim: Claim) -> Option<ErrorCode> {
        let (op, map) = (self.ops.get(&id)?, self.maps.current()?);
        let is_told = map.flags.has(OsdFlag::Full);
        if is_told {
            self.admission.found_full = None;
        }
        if claim == Claim::Write && is_marked_full(map, op.pgid) {
            return Some(ErrorCode::NOSPC);
        }
        let (group, before) = (self.pgs.get(&op.pgid)?, self.admission.reserved);
        let (takers, share) = (group.pg.takers(&op.object), self.config.failsafe_full);
        let (here, others) = match claim {
            Claim::Removal => return None,
            Claim::Reserve => {
                let (now, bytes) = (self.now.steady, takes.index);
                let others =
                    takers.map(|osd| self.peers.has_reserve_for(now, osd, bytes, before.index)).max();
                (self.fullness.has_reserve_for(bytes, before.index, &mut self.out), others)
            }
            Claim::Write if self.left().at_most.is_used_up() => (SpaceCheck::No, None),
            Claim::Write | Claim::Try => {
                let others = takers.map(|osd| self.peers.has_room_for(osd, takes, before)).max();
                let promised = self.peers.promised().plus(before);
                (self.fullness.has_room_for(takes, promised, share, &mut self.out), others)
            }
        };
        match here.max(others.unwrap_or(SpaceCheck::Yes)) {
            SpaceCheck::Yes => {
                self.admission.reserved = before.plus(takes);
                self.ops.get_mut(&id)?.takes = takes;
                None
            }
            SpaceCheck::No if is_told => Some(ErrorCode::NOSPC),
            SpaceCheck::No => {
                if op.conn.is_some() {
                    self.admission.refused = Some((op.pgid.pool, self.now.steady));
                }
                Some(self.refuse_before_told())
            }
            // The client retries. Meanwhile a new reading of the usage, or an announcement of the other OSD,
            // will tell.
            SpaceCheck::Unknown => Some(ErrorCode::BUSY),
        }
    }

    /// Error for a change that does not fit while the map does not say full yet.
    fn refuse_before_told(&mut self) -> ErrorCode {
        let Config { full_told_ms, full_forgotten_ms, .. } = self.config;
        let now = self.now.steady;
        let known = self.admission.found_full.filter(|(_, last)| now < last.plus_ms(full_forgotten_ms));
        let first = known.map_or(now, |(first, _)| first);
        self.admission.found_full = Some((first, now));
        if now < first.plus_ms(full_told_ms) { ErrorCode::BUSY } else { ErrorCode::NOSPC }
    }

    /// Releases the space reserved for an operation, when its change is handed to the store and sent, or
    /// dropped.
    pub(in crate::core) fn is_handed_in(&mut self, id: OpId) {
        if let Some(op) = self.ops.get_mut(&id) {
            self.admission.reserved = self.admission.reserved.less(std::mem::take(&mut op.takes));
        }
    }

    /// Holds back a piece of an object that another copy sends, if it does not fit yet. Clients' writes must
    /// be applied in order, but a recovered object delays only operations that change it.
    pub(in crate::core) fn unless_too_large(&mut self, incoming: Incoming) -> Option<Incoming> {
        if let (Body::BackfillScan { .. }, Some(group)) =
            (&incoming.message.body, self.pgs.get(&incoming.pgid))
        {
            // Pieces of a step that was given up must not arrive behind the listing.
            let complete = &group.pg.info().last_backfill;
            self.admission.pushes.retain(|push| {
                let is_beyond =
                    matches!(&push.message.body, Body::Push { object, .. } if !complete.covers(object));
                push.pgid != incoming.pgid || !is_beyond || push.message.epoch > incoming.message.epoch
            });
        }
        if let Body::Push { piece, .. } = &incoming.message.body
            && let Some(bytes) =
                self.pgs.get_mut(&incoming.pgid).and_then(|group| group.pushed_bytes.as_mut())
        {
            *bytes += piece.data.data.len() as u64;
        }
        if !self.is_too_large(&incoming)
            && !self.admission.pushes.iter().any(|push| is_of_same_object(push, &incoming))
        {
            return Some(incoming);
        }
        self.fullness.ask(&mut self.out);
        self.admission.pushes.push_back(incoming);
        self.admission.has_new_push = true;
        None
    }

    fn is_too_large(&self, incoming: &Incoming) -> bool {
        let Body::Push { object, piece, .. } = &incoming.message.body else { return false };
        !self.fits(incoming.pgid, object, piece)
    }

    fn fits(&self, pgid: PgId, object: &ObjectKey, piece: &Piece) -> bool {
        // A primary needs an object to delete it, and has the space back at once.
        let is_leaving = self.pgs.get(&pgid).is_some_and(|group| group.pg.is_to_be_deleted(object));
        let share = if is_leaving { Ratio::ONE.0 } else { self.config.recovery_full };
        self.fullness.fits(Amount::of_piece(piece), self.peers.promised(), share)
    }

    /// Lets a group store a delta whose bases are usable, as soon as it fits.
    pub(in crate::core) fn admit_delta(&mut self, pgid: PgId, token: ReadToken) {
        if self.delta_waits(pgid, token) {
            self.fullness.ask(&mut self.out);
            self.admission.deltas.push((pgid, token));
            self.admission.has_new_push = true;
        } else {
            self.tell(pgid, PgEvent::BasesChecked { token, are_usable: true });
        }
    }

    fn delta_waits(&self, pgid: PgId, token: ReadToken) -> bool {
        let delta = self.pgs.get(&pgid).and_then(|group| group.pg.waiting_delta(token));
        delta.is_some_and(|(object, piece)| !self.fits(pgid, object, piece))
    }

    /// Drops pieces that wait for space and belong to a past interval.
    pub(in crate::core) fn drop_old_pushes(&mut self, pgid: PgId) {
        let Some(group) = self.pgs.get(&pgid) else { return };
        let first = group.pg.info().history.same_interval_since;
        self.admission.pushes.retain(|push| push.pgid != pgid || push.message.epoch >= first);
    }

    /// Retries the waiting pieces after a new reading of the store's usage.
    pub(in crate::core) fn found_room(&mut self) {
        for (pgid, token) in std::mem::take(&mut self.admission.deltas) {
            if self.delta_waits(pgid, token) {
                self.admission.deltas.push((pgid, token));
            } else {
                self.admit_delta(pgid, token);
                self.settle();
            }
        }
        for push in std::mem::take(&mut self.admission.pushes) {
            // Pieces of one object stay in order.
            if self.is_too_large(&push)
                || self.admission.pushes.iter().any(|other| is_of_same_object(other, &push))
            {
                self.admission.pushes.push_back(push);
                continue;
            }
            self.deliver(push);
            // Counts the space of this piece before the next is checked.
            self.settle();
        }
        let deltas = self.admission.deltas.iter().map(|(pgid, _)| *pgid);
        let waiting: BTreeSet<PgId> =
            self.admission.pushes.iter().map(|push| push.pgid).chain(deltas).collect();
        // Grants may be from a time with more free space. They are reclaimed only once for a piece, because a full
        // store would otherwise exchange announcements all the time.
        if std::mem::take(&mut self.admission.has_new_push) && !waiting.is_empty() {
            self.peers.reclaim_room();
        }
        waiting.into_iter().for_each(|pgid| self.lacks_room_to_recover(pgid));
        self.peers.room_changed(self.left());
    }

    /// Retries the waiting pieces after another OSD has given credit back.
    pub(in crate::core) fn credit_returned(&mut self) {
        if !self.admission.pushes.is_empty() || !self.admission.deltas.is_empty() {
            self.fullness.ask(&mut self.out);
        }
    }

    /// Announces free space to the OSDs for which an announcement is due.
    pub(in crate::core) fn tell_room(&mut self) {
        if self.peers.has_nothing_to_tell() {
            return;
        }
        let left = self.left();
        if self.fullness.is_stale(left) {
            self.fullness.ask(&mut self.out);
        }
        self.peers.tell_room(left, &mut self.out);
    }
}

/// Returns whether both messages carry pieces of the same object.
fn is_of_same_object(one: &Incoming, other: &Incoming) -> bool {
    let object = |incoming: &Incoming| match &incoming.message.body {
        Body::Push { object, .. } => Some((incoming.pgid, object.clone())),
        _ => None,
    };
    object(one).is_some_and(|one| Some(one) == object(other))
}
