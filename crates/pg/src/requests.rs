//! Requests that are remembered beyond the log, until their clients confirm the answers.
//!
//! The log answers a resend as long as it has the entry. Since all clients share the log, the entry of a
//! client that was cut off may be trimmed before the client returns. So when the log is trimmed, requests
//! that their clients have not confirmed ([`LogEntry::answered_below`]) move into this memory. A client
//! confirms with its next request, so most entries leave nothing behind. An idle or ended client leaves its
//! last requests in flight.
//!
//! Each copy builds the memory from its own log. A copy whose log is replaced receives the memory with the
//! new log.
//!
//! The memory is limited ([`RequestLimits`]). If an unconfirmed request is dropped and resent later, it is
//! unknown whether it was carried out. [`RequestMemory::may_have_forgotten`] recognises such a request by its
//! age. Ages are elapsed time: a [`RequestClock`] continues from the newest stored time and does not count
//! while the process is down, so an age is never overstated. While a later request of its session is kept, that
//! one records the loss instead.
//!
//! Ceph's clients tell no age, and a forgotten request of theirs is carried out again, as in Ceph. Their requests form
//! a ring of their own, which displaces no other request and casts no doubt on one.

use crate::log::{LogEntry, PgLog};
use crate::sessions::session;
use crate::steps::in_steps;
use crate::version::Version;
use bytes::Bytes;
use cairn_core::Steady;
use cairn_wire::RequestId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Longest answer that is kept, bytes: that of a request with 60 writes. Answers of object classes may be
/// longer.
pub const RESULT_BYTES_MAX: usize = 512;

/// Part (1/n) of [`RequestLimits::total_max`] that the ring of Ceph's clients has at least. It also has what the other
/// clients leave unused.
const RING_PART: usize = 16;

/// Start of a copy's clock. It is far enough from 0 to represent times before the copy existed.
const CLOCK_START_MS: u64 = 1 << 42;

/// Largest difference in speed between the clocks of client and OSD, in thousandths, as for read leases.
const DRIFT_PERMILLE: u64 = 20;

/// Limits of the memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RequestLimits {
    /// Requests of one session. It equals the session's limit of operations in flight.
    pub session_max: usize,
    /// Requests of all sessions.
    pub total_max: usize,
    /// Requests that are kept regardless of their age: the last ones of as many idle clients.
    pub total_min: usize,
    /// Time for which further requests are kept, milliseconds.
    pub keep_ms: u64,
}

/// Request that was carried out, whose log entry was trimmed and whose answer the client has not confirmed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeptRequest {
    /// Version of its log entry.
    pub version: Version,
    pub request: RequestId,
    /// Tid below which the requests of the same session are settled.
    pub answered_below: u64,
    /// Answer; `None` if it was too long to keep.
    pub result: Option<Bytes>,
    /// Time at which it was taken from the log, by the `RequestClock`.
    pub kept_ms: u64,
}

impl KeptRequest {
    fn of(entry: &LogEntry, clock_ms: u64) -> Option<KeptRequest> {
        Some(KeptRequest {
            version: entry.version,
            request: entry.request?,
            answered_below: entry.answered_below,
            result: (entry.result.len() <= RESULT_BYTES_MAX).then(|| entry.result.clone().into()),
            kept_ms: clock_ms,
        })
    }

    /// Upper bound of the bytes that it takes in the record of a store's transaction.
    fn cost_bytes(&self) -> usize {
        150 + self.result.as_ref().map_or(0, Bytes::len)
    }
}

/// Changes of the memory in a transaction.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RequestsChange {
    /// Requests to add or replace.
    pub keep: Vec<KeptRequest>,
    pub drop: Vec<Version>,
    /// New value of [`RequestMemory::forgotten_ms`].
    pub forgotten_ms: Option<u64>,
}

/// Memory of one copy.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RequestMemory {
    /// Requests by age.
    kept: BTreeMap<Version, KeptRequest>,
    versions: BTreeMap<RequestId, Version>,
    /// Time at which the newest request that was dropped unconfirmed had been added.
    forgotten_ms: Option<u64>,
}

/// Memory in the form in which copies send it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SentRequests {
    /// Requests, oldest first.
    pub kept: Vec<KeptRequest>,
    /// See [`RequestMemory::forgotten_ms`].
    pub forgotten_ms: Option<u64>,
    /// Clock of the sender.
    pub clock_ms: u64,
}

/// Elapsed time over all incarnations of a copy's process, without the time between them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestClock {
    started: Steady,
    from_ms: u64,
}

impl RequestClock {
    /// Continues from the newest stored time.
    pub fn load(now: Steady, memory: &RequestMemory) -> RequestClock {
        let newest = memory.kept.values().map(|kept| kept.kept_ms).max();
        RequestClock { started: now, from_ms: newest.max(memory.forgotten_ms).unwrap_or(CLOCK_START_MS) }
    }

    pub fn now_ms(&self, now: Steady) -> u64 {
        self.from_ms + now.ms_since(self.started)
    }
}

impl RequestMemory {
    /// Creates a memory from stored requests.
    pub fn from_parts(
        kept: impl IntoIterator<Item = KeptRequest>,
        forgotten_ms: Option<u64>,
    ) -> RequestMemory {
        let mut memory = RequestMemory::default();
        memory.apply(&RequestsChange { keep: kept.into_iter().collect(), drop: Vec::new(), forgotten_ms });
        memory
    }

    /// Number of requests.
    pub fn len(&self) -> usize {
        self.kept.len()
    }

    /// Returns whether there are no requests.
    pub fn is_empty(&self) -> bool {
        self.kept.is_empty()
    }

    /// Requests, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = &KeptRequest> {
        self.kept.values()
    }

    /// Time at which the newest request that was dropped unconfirmed had been added.
    pub fn forgotten_ms(&self) -> Option<u64> {
        self.forgotten_ms
    }

    /// Entry of a request that was carried out and whose log entry was trimmed.
    pub fn find(&self, request: &RequestId) -> Option<&KeptRequest> {
        self.kept.get(self.versions.get(request)?)
    }

    /// Returns whether a request that neither the log nor this memory has may have been carried out. `age_ms`
    /// is the time since it was first sent; 0 if it was not sent before.
    pub(crate) fn may_have_forgotten(&self, request: &RequestId, age_ms: u64, clock_ms: u64) -> bool {
        if age_ms == 0 {
            return false;
        }
        let is_settled = self.of_session(request).any(|kept| request.tid < kept.answered_below);
        let drift_ms = age_ms / 1_000 * DRIFT_PERMILLE + DRIFT_PERMILLE;
        let age_ms = age_ms.saturating_add(drift_ms);
        is_settled || self.forgotten_ms.is_some_and(|at_ms| age_ms >= clock_ms.saturating_sub(at_ms))
    }

    /// Applies a change.
    pub fn apply(&mut self, change: &RequestsChange) {
        change.drop.iter().for_each(|version| self.remove(*version));
        change.keep.iter().for_each(|kept| self.insert(kept.clone()));
        self.forgotten_ms = self.forgotten_ms.max(change.forgotten_ms);
    }

    /// Updates the memory before the log is trimmed up to `to`: adds the unconfirmed requests and drops the
    /// confirmed ones. Resends in `waiting` were sent before the confirmation, so their requests must stay.
    pub(crate) fn on_trim(
        &mut self,
        log: &PgLog,
        to: Version,
        clock_ms: u64,
        limits: &RequestLimits,
        waiting: &BTreeSet<RequestId>,
    ) -> RequestsChange {
        // Most entries are of the same session as the one before.
        let mut last = None;
        let mut is_settled = |request: &RequestId| {
            last.take_if(|(of, _)| *of != session(request));
            let (_, below) = last.get_or_insert_with(|| (session(request), log.answered_below(request)));
            request.tid < *below && !waiting.contains(request)
        };
        let settled = self.kept.values().filter(|kept| is_settled(&kept.request));
        let mut gone: Vec<Version> = settled.map(|kept| kept.version).collect();
        gone.iter().for_each(|version| self.remove(*version));

        let trimmed = log.iter().take_while(|entry| entry.version <= to);
        let open = trimmed.filter(|entry| entry.request.is_some_and(|request| !is_settled(&request)));
        let (mut new, mut changed) = (BTreeSet::new(), BTreeSet::new());
        for entry in open {
            let Some(kept) = KeptRequest::of(entry, clock_ms) else { continue };
            let request = kept.request;
            new.insert(kept.version);
            self.insert(kept);
            if !request.is_of_ceph() && self.of_session(&request).count() > limits.session_max {
                changed.extend(self.shorten_session(&request, &mut gone));
            }
        }
        let forgotten_ms = self.drop_oldest(clock_ms, limits, &mut gone, &mut changed);
        gone.retain(|version| !new.contains(version));
        let keep = new.union(&changed).filter_map(|version| self.kept.get(version)).cloned().collect();
        RequestsChange { keep, drop: gone, forgotten_ms }
    }

    /// Drops the first request of a session that has too many. Returns the version that records the loss.
    fn shorten_session(&mut self, of: &RequestId, gone: &mut Vec<Version>) -> Option<Version> {
        let (version, request) = self.of_session(of).next().map(|first| (first.version, first.request))?;
        let recorded = self.record_loss(&request)?;
        self.remove(version);
        gone.push(version);
        Some(recorded)
    }

    /// Records a dropped request in the newest one of its session, if that is later, and returns its version. So
    /// only this session gets the answer that a request may have been forgotten.
    fn record_loss(&mut self, dropped: &RequestId) -> Option<Version> {
        let version =
            self.of_session(dropped).next_back().filter(|last| last.request.tid > dropped.tid)?.version;
        let last = self.kept.get_mut(&version)?;
        last.answered_below = last.answered_below.max(dropped.tid + 1);
        Some(version)
    }

    fn drop_oldest(
        &mut self,
        clock_ms: u64,
        limits: &RequestLimits,
        gone: &mut Vec<Version>,
        changed: &mut BTreeSet<Version>,
    ) -> Option<u64> {
        let before = self.forgotten_ms;
        let (ring, others): (Vec<_>, Vec<_>) = self.kept.values().partition(|kept| kept.request.is_of_ceph());
        let excess = |all: &[&KeptRequest], max: usize| {
            let is_old = |kept: &KeptRequest| clock_ms.saturating_sub(kept.kept_ms) > limits.keep_ms;
            let most = |kept| if is_old(kept) { limits.total_min.min(max) } else { max };
            all.iter().enumerate().take_while(|(dropped, kept)| all.len() - dropped > most(kept)).count()
        };
        let (forgotten, left) = others.split_at(excess(&others, limits.total_max));
        let ring_max = (limits.total_max - left.len()).max(limits.total_max.div_ceil(RING_PART));
        let dropped: Vec<_> = forgotten.iter().map(|kept| (kept.request, kept.kept_ms)).collect();
        let first = gone.len();
        gone.extend(forgotten.iter().chain(&ring[..excess(&ring, ring_max)]).map(|kept| kept.version));
        gone[first..].iter().for_each(|version| self.remove(*version));
        for (request, kept_ms) in dropped {
            match self.record_loss(&request) {
                Some(version) => _ = changed.insert(version),
                None => self.forgotten_ms = self.forgotten_ms.max(Some(kept_ms)),
            }
        }
        self.forgotten_ms.filter(|_| self.forgotten_ms != before)
    }

    /// Copy of the memory for a copy whose log is replaced.
    pub(crate) fn to_send(&self, clock_ms: u64) -> SentRequests {
        SentRequests {
            kept: self.kept.values().cloned().collect(),
            forgotten_ms: self.forgotten_ms,
            clock_ms,
        }
    }

    /// Takes over another copy's memory, in changes of about `step_bytes` at most. New requests are added
    /// first, so that a copy which is stopped in between knows too many rather than too few.
    pub(crate) fn replace(
        &mut self,
        sent: &SentRequests,
        clock_ms: u64,
        step_bytes: usize,
    ) -> Vec<RequestsChange> {
        let by_own_clock = |at_ms: u64| clock_ms.saturating_sub(sent.clock_ms.saturating_sub(at_ms));
        let new: BTreeSet<Version> = sent.kept.iter().map(|kept| kept.version).collect();
        let old = self.kept.keys().filter(|version| !new.contains(version)).copied().collect();
        let kept =
            sent.kept.iter().map(|kept| KeptRequest { kept_ms: by_own_clock(kept.kept_ms), ..kept.clone() });
        let steps = in_steps(kept.collect(), step_bytes, KeptRequest::cost_bytes);
        let change = |keep| RequestsChange { keep, ..RequestsChange::default() };
        let mut changes: Vec<RequestsChange> = steps.into_iter().map(change).collect();
        let forgotten_ms = sent.forgotten_ms.map(by_own_clock);
        changes.push(RequestsChange { keep: Vec::new(), drop: old, forgotten_ms });
        changes.iter().for_each(|change| self.apply(change));
        changes.retain(|change| *change != RequestsChange::default());
        changes
    }

    fn insert(&mut self, kept: KeptRequest) {
        self.remove(kept.version);
        self.versions.insert(kept.request, kept.version);
        self.kept.insert(kept.version, kept);
    }

    fn remove(&mut self, version: Version) {
        if let Some(kept) = self.kept.remove(&version)
            && self.versions.get(&kept.request) == Some(&version)
        {
            self.versions.remove(&kept.request);
        }
    }

    fn of_session(&self, of: &RequestId) -> impl DoubleEndedIterator<Item = &KeptRequest> {
        let session = |tid| RequestId { tid, ..*of };
        let versions = self.versions.range(session(0)..=session(u64::MAX));
        versions.filter_map(|(_, version)| self.kept.get(version))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::EntryKind;
    use cairn_types::ObjectKey;
    use cairn_types::{Epoch, ObjectId, PoolId, SnapId};

    const LIMITS: RequestLimits =
        RequestLimits { session_max: 4, total_max: 8, total_min: 2, keep_ms: 1_000 };

    const CEPH: u64 = 99;

    fn v(version: u64) -> Version {
        Version { epoch: Epoch(1), version }
    }

    fn request(client: u64, tid: u64) -> RequestId {
        if client == CEPH {
            RequestId::of_ceph(client, tid)
        } else {
            RequestId { client, incarnation: 0, tid }
        }
    }

    /// Log with the requests of these clients, as (client, tid, `answered_below`).
    fn log(requests: &[(u64, u64, u64)]) -> PgLog {
        let (namespace, key) = (String::new(), String::new());
        let object =
            ObjectId { pool: PoolId(1), hash: 0, namespace, key, name: "a".into(), snap: SnapId::HEAD };
        let entries = requests.iter().zip(1..).map(|(&(client, tid, answered_below), version)| LogEntry {
            version: v(version),
            prior_version: Version::ZERO,
            object: ObjectKey::new(object.clone()),
            kind: EntryKind::Modify,
            len_change: 0,
            request: Some(request(client, tid)),
            result: Bytes::from(vec![0; tid as usize]).into(),
            answered_below,
            dirty: None,
            note: crate::EntryNote::None,
        });
        PgLog::from_parts(Version::ZERO, entries)
    }

    /// Trims up to `to`, and checks that the change reproduces the memory.
    fn trim(memory: &mut RequestMemory, log: &PgLog, to: u64, clock_ms: u64) -> RequestsChange {
        let mut stored = memory.clone();
        let change = memory.on_trim(log, v(to), clock_ms, &LIMITS, &BTreeSet::new());
        stored.apply(&change);
        assert_eq!(stored, *memory);
        change
    }

    #[test]
    fn only_what_is_not_confirmed_is_kept_and_goes_with_the_confirmation() {
        let mut memory = RequestMemory::default();
        let first = log(&[(1, 1, 1), (1, 2, 2), (1, 3, 3), (2, 7, 7)]);
        trim(&mut memory, &first, 4, 0);
        assert_eq!(
            memory.iter().map(|kept| kept.request).collect::<Vec<_>>(),
            [request(1, 3), request(2, 7)]
        );
        assert_eq!(
            memory.find(&request(1, 3)).and_then(|kept| kept.result.clone()).map(|r| r.len()),
            Some(3)
        );
        let change = trim(&mut memory, &log(&[(3, 1, 1), (1, 9, 9)]), 0, 0);
        assert_eq!((change.drop, memory.len()), (vec![v(3)], 1));
    }

    #[test]
    fn a_request_is_kept_while_a_resend_of_it_waits() {
        let mut memory = RequestMemory::default();
        let confirmed = log(&[(1, 1, 1), (1, 2, 2)]);
        let waiting = BTreeSet::from([request(1, 1)]);
        for to in [1, 0] {
            memory.on_trim(&confirmed, v(to), 0, &LIMITS, &waiting);
            assert!(memory.find(&request(1, 1)).is_some());
        }
        trim(&mut memory, &confirmed, 0, 0);
        assert!(memory.is_empty());
    }

    #[test]
    fn an_answer_that_is_too_long_leaves_that_it_was_given() {
        let mut memory = RequestMemory::default();
        trim(&mut memory, &log(&[(1, RESULT_BYTES_MAX as u64 + 1, 1)]), 1, 0);
        assert_eq!(memory.iter().map(|kept| kept.result.clone()).collect::<Vec<_>>(), [None]);
    }

    #[test]
    fn a_session_that_confirms_nothing_harms_itself_only() {
        let mut memory = RequestMemory::default();
        trim(&mut memory, &log(&[(2, 1, 1), (1, 1, 1), (1, 2, 1), (1, 3, 1), (1, 4, 1), (1, 5, 1)]), 6, 0);
        assert_eq!((memory.len(), memory.forgotten_ms()), (5, None));
        assert!(memory.may_have_forgotten(&request(1, 1), 1, 5));
        assert!(!memory.may_have_forgotten(&request(1, 9), 1, 5));
        assert!(!memory.may_have_forgotten(&request(2, 3), 1, 5));
    }

    #[test]
    fn a_session_that_overflows_the_memory_casts_no_doubt_on_others() {
        let mut memory = RequestMemory::default();
        let all: Vec<_> = (1..=3).flat_map(|client| (1..=3).map(move |tid| (client, tid, 1))).collect();
        trim(&mut memory, &log(&all), 9, 0);
        assert_eq!((memory.len(), memory.find(&request(1, 1)), memory.forgotten_ms()), (8, None, None));
        assert!(memory.may_have_forgotten(&request(1, 1), 9, 5));
        assert!(!memory.may_have_forgotten(&request(1, 4), 9, 5));
        assert!(!memory.may_have_forgotten(&request(4, 1), 9, 5));
        // With the session's last request, only its age is left.
        trim(&mut memory, &log(&all), 0, 1_001);
        assert!(memory.may_have_forgotten(&request(1, 1), 1_001, 1_001));
    }

    #[test]
    fn requests_of_ceph_displace_only_each_other() {
        for (natives, ring) in [(2, 6), (8, 1)] {
            let mut memory = RequestMemory::default();
            let all = (1..=natives).map(|client| (client, 1, 1)).chain((1..=20).map(|tid| (CEPH, tid, 0)));
            trim(&mut memory, &log(&all.collect::<Vec<_>>()), natives + 20, 0);
            let kept = (1..=natives).map(|client| request(client, 1));
            let kept: Vec<_> = kept.chain((21 - ring..=20).map(|tid| request(CEPH, tid))).collect();
            assert_eq!(memory.iter().map(|kept| kept.request).collect::<Vec<_>>(), kept);
            assert_eq!(memory.forgotten_ms(), None);
        }
    }

    #[test]
    fn what_is_as_old_as_something_dropped_may_have_been_forgotten() {
        let mut memory = RequestMemory::default();
        let sessions: Vec<_> = (1..=4).map(|client| (client, 1, 1)).collect();
        trim(&mut memory, &log(&sessions), 4, 100);
        trim(&mut memory, &log(&sessions), 0, 1_100);
        assert_eq!(memory.len(), 4, "young enough");
        trim(&mut memory, &log(&sessions), 0, 1_101);
        assert_eq!((memory.len(), memory.forgotten_ms()), (2, Some(100)));
        assert!(memory.find(&request(4, 1)).is_some() && memory.find(&request(1, 1)).is_none());
        assert!(memory.may_have_forgotten(&request(1, 1), 1_001, 1_101));
        assert!(!memory.may_have_forgotten(&request(1, 1), 900, 1_101));
        assert!(!memory.may_have_forgotten(&request(1, 1), 0, 1_101), "it is sent for the first time");
    }

    #[test]
    fn another_copys_memory_is_taken_over_with_its_ages() {
        let mut from = RequestMemory::default();
        trim(&mut from, &log(&[(1, 1, 1), (2, 1, 1), (3, 1, 1)]), 3, 500);
        from.forgotten_ms = Some(200);
        let mut to = RequestMemory::default();
        trim(&mut to, &log(&[(7, 1, 1)]), 1, CLOCK_START_MS);
        let mut stored = to.clone();
        let changes = to.replace(&from.to_send(900), CLOCK_START_MS + 50, 150);
        changes.iter().for_each(|change| stored.apply(change));
        assert_eq!((changes.len(), &stored), (4, &to));
        assert!(changes.iter().rev().skip(1).all(|change| change.drop.is_empty() && change.keep.len() == 1));
        assert_eq!(to.forgotten_ms(), Some(CLOCK_START_MS + 50 - 700));
        assert_eq!(to.iter().map(|kept| kept.kept_ms).max(), Some(CLOCK_START_MS + 50 - 400));
        assert!(to.find(&request(7, 1)).is_none() && to.len() == 3);
    }
}
