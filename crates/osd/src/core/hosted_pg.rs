//! State that the OSD keeps for a placement group besides the group itself.

use super::backlog::Backlog;
use super::client::Load;
use super::coding::Handover;
use super::scrub::{ScrubPlace, ScrubResult};
use cairn_core::Core;
use cairn_core::Steady;
use cairn_pg::{ObjectKey, OpId, PersistToken, Pg, PgMap, PgStats, PgTransaction, StoreChange};
use cairn_types::PgId;
use cairn_types::{Epoch, ObjectId, OsdId, SnapId};
use smallvec::SmallVec;
use std::collections::BTreeSet;

use std::collections::{BTreeMap, VecDeque};

/// Longest list of changes that is searched without an index.
const NEWEST_MAX: usize = 32;

/// One placement group.
///
/// `unstable` makes reads of the store safe. An object is in it from the moment a transaction that changes it
/// is handed to the store until that transaction is durable. The store's answers reflect at least what was
/// durable when it was asked. So an execution queries an object only while it is not in `unstable`, and waits
/// until then. Only the check of a partial block does not wait, because it returns no data, and a read with a
/// reach, because the group releases it only beside changes of other bytes.
///
/// Blind writes need only the object's state, which the cache has as the last execution left it, so they do
/// not wait. The cache never evicts an object that is in `unstable`. It lacks one that takes blocks of a clone.
///
/// While an execution runs, the group releases no other change of its object: one write at a time, no write
/// beside a read that it overlaps, and nothing that is being recovered. So all answers to one execution agree.
///
/// A change of interval voids executions and drops the cache, but `unstable` stays.
#[derive(Clone, Debug)]
pub(super) struct HostedPg {
    pub pg: Pg,
    /// Time at which the group wants to be woken.
    pub wakes_at: Option<Steady>,
    /// Group's entry in the newest map.
    pub map: Option<PgMap>,
    /// Epoch from which on this incarnation knows all maps of the group.
    pub followed_from: Epoch,
    /// Last of them in which it split or got another primary. Only then do Ceph's clients resend.
    pub moved_in: Epoch,
    pub stats: Option<PgStats>,
    /// Memory for encoding unusual answers.
    pub results: cairn_wire::Arena<1024>,
    /// Load of unanswered client operations.
    pub load: Load,
    /// Result of the last scrub here.
    pub scrub: ScrubResult,
    /// How far its scrub has come, if this OSD leads it.
    pub scrub_place: Option<ScrubPlace>,
    /// What its primary has told last, with the interval and the number of that message.
    pub handover: Option<((Epoch, u64), Box<Handover>)>,
    /// Data that recovery and backfill have brought, if this copy began empty.
    pub pushed_bytes: Option<u64>,
    /// Work that removed snapshots have left.
    pub backlog: Backlog,
    /// Last generation that was numbered here.
    pub generation: cairn_coding::Generation,
    /// OSDs that had a copy, with the last epoch of each. Computed in the interval that began with this
    /// epoch.
    pub had_copy: Option<(Epoch, BTreeMap<OsdId, Epoch>)>,
    /// Last transaction that changes each object and is not durable yet.
    unstable: BTreeMap<ObjectKey, PersistToken>,
    changed_by: VecDeque<(PersistToken, ObjectKey)>,
    /// The newest changes, which count as part of `unstable`. Most are durable before they would move there.
    newest: VecDeque<(PersistToken, ObjectKey)>,
    /// Executions that wait for an object to become stable.
    waiting: BTreeMap<ObjectKey, SmallVec<OpId, 2>>,
}

impl HostedPg {
    pub fn new(pg: Pg) -> HostedPg {
        HostedPg {
            pg,
            wakes_at: None,
            map: None,
            followed_from: Epoch(0),
            moved_in: Epoch(0),
            stats: None,
            results: Default::default(),
            load: Load::default(),
            scrub: ScrubResult::default(),
            scrub_place: None,
            handover: None,
            pushed_bytes: None,
            backlog: Backlog::default(),
            had_copy: None,
            generation: Default::default(),
            unstable: BTreeMap::new(),
            changed_by: VecDeque::new(),
            newest: VecDeque::new(),
            waiting: BTreeMap::new(),
        }
    }

    /// Brings the group's entry in the wake-ups of all groups up to date.
    pub fn reschedule(&mut self, wakeups: &mut BTreeSet<(Steady, PgId)>) {
        let (pgid, wakes_at) = (self.pg.pgid(), self.pg.next_wakeup());
        if self.wakes_at != wakes_at {
            if let Some(at) = self.wakes_at {
                wakeups.remove(&(at, pgid));
            }
            wakeups.extend(wakes_at.map(|at| (at, pgid)));
            self.wakes_at = wakes_at;
        }
    }

    pub fn is_led_by(&self, osd: OsdId) -> bool {
        self.map.as_ref().is_some_and(|map| map.primary == Some(osd))
    }

    pub fn is_unstable(&self, object: &ObjectKey) -> bool {
        // The newest changes are the last to become durable.
        !self.newest.is_empty()
            && (self.unstable.contains_key(object)
                || self.newest.iter().any(|(_, changed)| changed == object))
    }

    /// Returns whether any version of an object is unstable.
    pub fn has_unstable_version(&self, head: &ObjectKey) -> bool {
        if self.newest.is_empty() {
            return false;
        }
        let first = ObjectKey::new(ObjectId { snap: SnapId(0), ..ObjectId::clone(head) });
        self.unstable.range(&first..=head).next().is_some()
            || self.newest.iter().any(|(_, changed)| (&first..=head).contains(&changed))
    }

    /// Marks the objects of a transaction that is handed to the store as unstable.
    pub fn handed_in(&mut self, txn: &PgTransaction) {
        txn.objects
            .iter()
            .flat_map(StoreChange::changed)
            .for_each(|object| self.will_change(txn.token, object.clone()));
    }

    #[inline(always)]
    pub fn will_change(&mut self, token: PersistToken, object: ObjectKey) {
        if self.newest.len() == NEWEST_MAX
            && let Some((token, object)) = self.newest.pop_front()
        {
            self.unstable.insert(object.clone(), token);
            self.changed_by.push_back((token, object));
        }
        self.newest.push_back((token, object));
    }

    /// Marks the objects of transactions up to `token` as stable, since these are durable. Returns the
    /// executions that may now query the store.
    #[inline(always)]
    pub fn persisted(&mut self, token: PersistToken) -> SmallVec<OpId, 2> {
        self.backlog.pending.take_if(|last| *last <= token);
        let (mut ready, is_durable) =
            (SmallVec::new(), |(first, _): &mut (PersistToken, ObjectKey)| *first <= token);
        if self.changed_by.is_empty() && self.waiting.is_empty() {
            while self.newest.pop_front_if(is_durable).is_some() {}
            return ready;
        }
        while let Some((_, object)) =
            self.changed_by.pop_front_if(is_durable).or_else(|| self.newest.pop_front_if(is_durable))
        {
            if self.unstable.get(&object).is_some_and(|last| *last <= token) {
                self.unstable.remove(&object);
            }
            // An execution may wait for any version of its object.
            if !self.waiting.is_empty() && !self.is_unstable(&object) {
                ready.extend(self.waiting.remove(&object.head()).unwrap_or_default());
            }
        }
        ready
    }

    /// Lets an execution wait until the object is stable.
    pub fn wait(&mut self, object: &ObjectKey, op: OpId) {
        self.waiting.entry(object.clone()).or_default().push(op);
    }

    /// Forgets waiting executions, which a new interval has voided.
    pub fn forget_waiting(&mut self) {
        self.waiting.clear();
    }
}
