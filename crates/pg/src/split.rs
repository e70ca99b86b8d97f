//! Split: a copy divides into the groups that have its objects in a pool with more groups.
//!
//! Each copy does this by itself, in any state. A child is what the copy would be if the parent had only ever had the
//! child's objects, so ordinary peering does the rest. All children are stored first. The transaction that then
//! narrows the parent is the commit point: a start before it repeats the split, and writes the children again.

use crate::Canary;
use crate::log::{EntryKind, LogEntry, LogSegment, PgLog};
use crate::message::{Activation, Body};
use crate::missing::MissingItem;
use crate::steps::{in_steps, merge_bytes, missing_bytes};
use crate::{Draft, Effect, LogChange, PersistedPg, Pg, PgInfo, State, StoreChange, Tally};
use cairn_types::{ObjectKey, PgId};
use std::collections::BTreeMap;

/// Result of [`Pg::split`].
#[derive(Debug, Default)]
pub struct Split {
    /// The new groups. They replace any of the same id, and need the maps that the parent needs.
    pub children: Vec<Pg>,
    /// Effects of parent and children. Their order matters, and no other transaction of these may come between.
    pub effects: Vec<(PgId, Effect)>,
}

/// What a child takes of the parent's log and missing set.
#[derive(Default)]
struct Share {
    entries: Vec<LogEntry>,
    missing: Vec<(ObjectKey, MissingItem)>,
}

/// Expected size of a part with this many more hash bits.
fn estimate(whole: Tally, more_bits: u8) -> Tally {
    let Tally { objects, bytes, .. } = whole.at_least_zero();
    Tally { objects: objects >> more_bits, bytes: bytes >> more_bits, is_estimate: true }
}

impl Pg {
    /// Divides this copy for a pool that began with `first_pg_num` groups and has `pg_num` now. Returns `None` if
    /// there is nothing to divide. Store the map first, and deliver the maps up to it before any other event. For
    /// epochs before its own first, a child gets the maps of its ancestor.
    pub fn split(&mut self, first_pg_num: u32, pg_num: u32) -> Option<Split> {
        let pgid = self.pgid();
        let bits = pgid.split_bits(Some(first_pg_num), pg_num);
        if bits <= self.info.split_bits {
            return None;
        }
        let old_bits =
            if self.info.split_bits == 0 { pgid.hash_bits(first_pg_num) } else { self.info.split_bits };
        let mut split = Split::default();
        self.allows_fast_path = false;
        self.discard_partial();
        // A repeated split must begin with the same state.
        self.persist(Draft::default());
        split.effects.extend(self.out.drain(..).map(|effect| (pgid, effect)));
        for (id, share) in self.shares(old_bits, pg_num) {
            let mut child = self.child(id, id.hash_bits(pg_num), old_bits, share);
            split.effects.extend(child.out.drain(..).map(|effect| (id, effect)));
            split.children.push(child);
        }
        self.info.split_bits = bits;
        self.disown_children();
        self.log.set_tally(estimate(self.log.tally(), bits - old_bits));
        let narrows = (!Canary::ParentKeepsObjects.is_on()).then_some(StoreChange::SplitFrom(pgid));
        self.persist(Draft { objects: narrows.into_iter().collect(), ..Draft::default() });
        split.effects.extend(self.out.drain(..).map(|effect| (pgid, effect)));
        Some(split)
    }

    fn shares(&self, old_bits: u8, pg_num: u32) -> BTreeMap<PgId, Share> {
        let is_active = matches!(self.state, State::Active | State::ReplicaActive);
        if Canary::ChildStartsEmpty.is_on() || Canary::StrayDoesNotSplit.is_on() && !is_active {
            return BTreeMap::new();
        }
        let mut shares: BTreeMap<_, _> =
            self.pgid().children(old_bits, pg_num).map(|id| (id, Share::default())).collect();
        let group_of = |object: &ObjectKey| PgId { seed: object.hash, ..self.pgid() }.ancestor(pg_num);
        for entry in self.log.iter().filter(|entry| !entry.is_marker()) {
            let request = entry.request.filter(|_| !Canary::ChildLacksRequests.is_on());
            if let Some(share) = shares.get_mut(&group_of(&entry.object)) {
                share.entries.push(LogEntry { request, ..entry.clone() });
            }
        }
        for (object, item) in self.missing.iter().filter(|_| !Canary::ChildLacksMissing.is_on()) {
            if let Some(share) = shares.get_mut(&group_of(object)) {
                share.missing.push((object.clone(), item.clone()));
            }
        }
        shares
    }

    /// Makes a child and the transactions that store it.
    fn child(&self, pgid: PgId, split_bits: u8, old_bits: u8, share: Share) -> Pg {
        let Share { mut entries, missing } = share;
        let (tail, step_bytes) = (self.log.tail(), self.config.step_bytes);
        let info = PgInfo { pgid, split_bits, ..self.info.clone() };
        let empty = PersistedPg { log: PgLog::from_parts(tail, []), ..PersistedPg::new(info) };
        let mut child = Pg {
            level: self.level,
            map: self.map.clone(),
            past: self.past.clone(),
            past_dirty: true,
            leases: if Canary::ChildLacksLeases.is_on() { Default::default() } else { self.leases.clone() },
            lease_authority: self.lease_authority,
            request_clock: self.request_clock,
            ..Pg::load(self.now, self.whoami, empty, self.config)
        };
        if Canary::ChildLacksPast.is_on() {
            child.past = Default::default();
        }
        let log = LogChange { reset_to: Some(tail), ..LogChange::default() };
        child.persist(Draft { objects: vec![StoreChange::SplitFrom(self.pgid())], log, ..Draft::default() });

        // Remembered requests name no object, so each child needs all.
        let clock_ms = self.request_clock.now_ms(self.now);
        if !Canary::ChildLacksRequests.is_on() {
            for requests in child.requests.replace(&self.requests.to_send(clock_ms), clock_ms, step_bytes) {
                child.persist(Draft { requests, ..Draft::default() });
            }
        }
        // Peering compares the ends of logs with each other and with what is committed.
        let last = self
            .log
            .iter()
            .next_back()
            .filter(|last| entries.last().is_none_or(|own| own.version < last.version));
        entries.extend(last.map(|last| last.marker(last.version)));
        for append in in_steps(entries, step_bytes, merge_bytes) {
            append.iter().for_each(|entry| child.log.append(entry.clone()));
            child.persist(Draft { log: LogChange { append, ..LogChange::default() }, ..Draft::default() });
        }
        for step in in_steps(missing, step_bytes, |(object, item)| missing_bytes(object, item)) {
            let missing: Vec<_> = step.into_iter().map(|(object, item)| (object, Some(item))).collect();
            missing.iter().for_each(|(object, item)| child.missing.set(object, item.clone()));
            child.persist(Draft { missing, ..Draft::default() });
        }
        child.log.set_tally(estimate(self.log.tally(), split_bits - old_bits));
        child.persist(Draft::default());
        child
    }

    /// Returns whether an object of the pool has not gone to another group in a split.
    pub fn may_have(&self, object: &ObjectKey) -> bool {
        self.pgid().contains(self.info.split_bits, object.hash)
    }

    /// Forgets what concerns the objects of children. Their stored log entries stay until the log is trimmed, since
    /// no transaction could rewrite a whole log. So each start does this again.
    pub(crate) fn disown_children(&mut self) {
        if self.log.iter().any(|entry| !self.may_have(&entry.object)) {
            let own = |entry: &LogEntry| {
                if self.may_have(&entry.object) { entry.clone() } else { entry.marker(entry.version) }
            };
            let mut log = PgLog::from_parts(self.log.tail(), self.log.iter().map(own));
            log.set_tally(self.log.tally());
            self.log = log;
        }
        let gone = self.missing.iter().map(|(object, _)| object).filter(|object| !self.may_have(object));
        for object in gone.cloned().collect::<Vec<_>>() {
            self.missing.remove(&object);
            self.missing_in_children.push(object);
        }
    }

    /// Returns whether a message would change an object of another group. The store would refuse that, and stop.
    pub(crate) fn names_sibling(&self, body: &Body) -> bool {
        let is_foreign = |object: &ObjectKey| !self.may_have(object);
        let misses =
            |missing: &[(ObjectKey, MissingItem)]| missing.iter().any(|(object, _)| is_foreign(object));
        match body {
            Body::RepOp { entries, payload: Some(_), .. } | Body::Redo { entries, .. } => {
                entries.iter().any(|entry| is_foreign(&entry.object))
            }
            Body::RepOp { entries, .. }
            | Body::Log { segment: LogSegment { entries, .. }, .. }
            | Body::Activate(Activation { segment: LogSegment { entries, .. }, .. }) => {
                entries.iter().any(|entry| entry.kind != EntryKind::Error && is_foreign(&entry.object))
            }
            Body::Push { object, .. }
            | Body::Pull { object, .. }
            | Body::MarkMissing { object, .. }
            | Body::Reinstate((object, _))
            | Body::Suspect(object) => is_foreign(object),
            Body::Activated { missing, .. } | Body::Missing { missing, .. } => misses(missing),
            Body::BackfillProgress { remove, missing, .. } => {
                remove.iter().any(is_foreign) || misses(missing)
            }
            _ => false,
        }
    }
}
