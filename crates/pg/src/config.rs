//! Settings of a group, with the reason for each.

use crate::requests::RequestLimits;

/// Settings of a group. The daemon uses [`Config::default`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Config {
    /// Duration of a read lease, milliseconds. A new primary waits at most this long for the lease of an old
    /// one that is cut off. This costs nothing if it is shorter than the detection of a dead OSD. Each
    /// renewal is one round trip to the acting set, made only while clients read.
    pub lease_ms: u64,
    /// Largest difference in speed between two clocks, in parts per thousand of the lease. Quartz clocks are
    /// below 0.1; clocks of virtual machines have been seen at 10.
    pub clock_drift_permille: u64,
    /// Log entries that are always kept. Up to a sixteenth more accumulate, at most 100, and are dropped
    /// together.
    pub log_min_entries: usize,
    /// Log entries that are kept while a copy is absent or behind, so that it can recover by log instead of a
    /// backfill. As many more accumulate as above. An entry takes about 200 bytes.
    pub log_max_entries: usize,
    /// Limit of the log in bytes, even if a copy needs more of it. A whole log has to fit into one message of
    /// 4 MiB, however long the names are and even if it was merged from two.
    pub log_bytes_max: usize,
    /// Limit of the bytes of a long list that one transaction stores or removes, or that one message names.
    /// The list may be as long as the log or the group, while stores and the wire have limits. It is an upper
    /// estimate; a single entry may exceed it.
    pub step_bytes: usize,
    /// Limits of the requests that are remembered after their log entries were trimmed. Their number is also
    /// limited to half of the log's entries. Each takes about 250 bytes of memory.
    pub requests: RequestLimits,
    /// Limit of the rolled-back log entries that a copy remembers until their objects have been recovered, in
    /// bytes. These are the changes that were in flight at a power failure. They go into one transaction of
    /// the store.
    pub undone_bytes_max: usize,
    /// Limit of admitted and unanswered operations of the group; beyond it the reply is
    /// [`crate::Reply::Busy`].
    pub max_ops: usize,
    /// Limit of objects recovered at once, besides those that an operation waits for. It is low because all
    /// groups of an OSD recover at the same time, and an object of 4 MiB stays in memory until its copies
    /// have it. The driver adjusts it to the latency of clients.
    pub recovery_limit: usize,
    /// Objects of the primary compared in one step of a backfill. Writes to those that differ wait for the
    /// step.
    pub backfill_chunk: usize,
    /// Objects that a copy lists at once for the comparison. More than `backfill_chunk`, since objects that
    /// only the target has are removed without being read.
    pub backfill_scan_max: usize,
    /// Time until a request to the monitors is repeated, milliseconds.
    pub monitor_retry_ms: u64,
    /// Interval at which a primary confirms that it still needs a copy's slot, milliseconds. After four times
    /// that without a confirmation the copy gives the slot to another group. That is longer than a link takes
    /// to reconnect. The cost is one small message for each group that moves objects.
    pub slot_repeat_ms: u64,
    /// Time until a copy without space is asked again, milliseconds. Space comes from deletions and from
    /// operators, which takes longer. A copy that has space again is idle for at most this long.
    pub slot_retry_ms: u64,
    /// Deliberate bug for tests. Ignored without the feature `canaries`.
    #[cfg(feature = "canaries")]
    pub canary: Option<Canary>,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            lease_ms: 1_000,
            clock_drift_permille: 20,
            log_min_entries: 3_000,
            log_max_entries: 10_000,
            log_bytes_max: 3 << 19,
            step_bytes: 1 << 20,
            requests: RequestLimits {
                session_max: 1_024,
                total_max: 2_048,
                total_min: 256,
                keep_ms: 3_600_000,
            },
            undone_bytes_max: 48 << 10,
            max_ops: 1_024,
            recovery_limit: 2,
            backfill_chunk: 32,
            backfill_scan_max: 512,
            monitor_retry_ms: 1_000,
            slot_repeat_ms: 5_000,
            slot_retry_ms: 10_000,
            #[cfg(feature = "canaries")]
            canary: None,
        }
    }
}

impl Config {
    /// Longest time that a lease may last after the request for it arrived, by the clock of the OSD that
    /// granted it, milliseconds.
    pub(crate) fn lease_bound_ms(&self) -> u64 {
        self.lease_ms + self.lease_ms * self.clock_drift_permille / 1_000 + 1
    }

    /// Returns whether this deliberate bug is enabled.
    #[cfg(feature = "canaries")]
    pub fn canary(&self, canary: Canary) -> bool {
        self.canary == Some(canary)
            || self.canary == Some(Canary::KeepForgottenLink)
                && matches!(canary, Canary::ForgetEarlyLink | Canary::KeepStalledLink)
    }

    /// Returns false: there are no deliberate bugs without the feature `canaries`.
    #[cfg(not(feature = "canaries"))]
    pub fn canary(&self, _: Canary) -> bool {
        false
    }
}

/// Deliberate bugs, for tests which prove that the simulation finds them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Canary {
    /// Past intervals never count as having accepted writes.
    ForgetUpThru,
    /// A write is answered while one replica has not made it durable.
    AckWithOneReplicaNotDurable,
    /// Reads are answered without a lease.
    ReadWithoutLease,
    /// Divergent changes are kept when a log is taken over.
    SkipDivergentRollback,
    /// Resent requests are not looked up in the log.
    ApplyResendTwice,
    /// Requests are forgotten together with their log entries.
    ForgetTrimmedRequests,
    /// Objects are not added to the missing set when a log is taken over.
    ForgetMissingObject,
    /// The log is trimmed to a few entries, even if copies need more.
    TrimLogTooFar,
    /// A replica answers before its store does.
    AckBeforePersist,
    /// Activation does not wait for `up_thru`.
    ActivateWithoutUpThru,
    /// A new primary does not wait until the leases of others have expired.
    IgnorePriorLease,
    /// The oldest log of the newest activation becomes authoritative, regardless of commits and longer logs.
    TakeOldestLog,
    /// A log may become authoritative although it ends before what is known to be committed.
    IgnoreCommittedTo,
    /// The request ids are lost when rolled-back changes are applied again.
    ForgetRedoneRequests,
    /// Reads are served from an object although a copy may still apply a rolled-back change of it again.
    ReadWhatMayBeRedone,
    /// Requests are forgotten although a resend of them waits.
    ForgetWaitingResends,
    /// Pieces of an object stay beside it when it is written as a whole.
    KeepOldPieces,
    /// An object is read as soon as it is pulled, before it is durable.
    ReadBeforeDurable,
    /// A scrub leaves damaged copies as they are.
    LeaveDamagedCopies,
    /// A part of an object counts as lost if one copy has lost it, although others have it.
    GiveUpReadableParts,
    /// A backfill sends objects without their clones.
    LeaveClonesOut,
    /// A primary deletes the clones of a snapshot that its map still has. The OSD does it.
    TrimAheadOfMap,
    /// A primary admits discards and other small changes without space for them. The OSD does it.
    DiscardsAreFree,
    /// A replica that misses an object is sent its deletion like any other change.
    KeepDeletedMissing,
    /// A delta is stored without a check of its bases.
    TrustBases,
    /// A clone that outlives one of its snapshots leaves the clone index. The OSD does it.
    ForgetKeptClones,
    /// Only the primary of the interval knows that data is lost.
    ForgetLostData,
    /// A split makes no children, so they are created like the groups of a new pool.
    ChildStartsEmpty,
    /// The same, but only for a copy that is not active.
    StrayDoesNotSplit,
    /// A parent keeps the objects of its children, and removes them with its own.
    ParentKeepsObjects,
    /// A child knows no interval before the split. The OSD does a part of it.
    ChildLacksPast,
    /// A group whose disks are all lost serves at once, without their data.
    ServeWithoutLostData,
    /// A child does not know the read leases of its parent.
    ChildLacksLeases,
    /// A child misses no object.
    ChildLacksMissing,
    /// A child does not know the requests that its parent has carried out.
    ChildLacksRequests,
    /// A Ceph client gets the codes that ask a native one to try again. The OSD does it.
    PassOnTryAgain,
    /// Writes of a Ceph client overtake one that has to be tried again. The OSD does it.
    OvertakeRefusedWrite,
    /// Requests of a Ceph client are dropped in each new interval, although it resends only to a new primary. The OSD
    /// does it.
    DropInEachInterval,
    /// A patch has only the last change that its receiver has missed.
    PatchLastChangeOnly,
    /// A replica answers reads after its lease has expired.
    ReplicaOutlivesLease,
    /// A replica answers reads with changes that are not durable on all copies.
    ReplicaReadsUncommitted,
    /// A replica answers a client that has fenced another before the primary knows of the fence.
    ReplicaReadsBeforeFence,
    /// The link of an OSD that is newer than the map is forgotten, and its connection stays open. The OSD does it.
    ForgetEarlyLink,
    /// A link keeps its connection although nothing is acknowledged. The OSD does it.
    KeepStalledLink,
    /// Both `ForgetEarlyLink` and `KeepStalledLink`, which stops peering for good.
    KeepForgottenLink,
    /// Paths to other machines are never probed. The OSD does it.
    NoPathProbes,
    /// A write on the fast path leaves the cached state of its object as it was. The OSD does it.
    StaleHandle,
    /// Backfills and changes of the acting set wait for a recovery that cannot end.
    AwaitBlockedRecovery,
    /// A copy that a scrub has outvoted stays a source of recovery.
    TrustOutvotedCopy,
    /// An unfound object is not compared again.
    SalvageOnce,
    /// Read errors of devices get no time to pass.
    GiveUpAtReadError,
    /// A primary orders a change of a part of a block without knowing that it can read the block.
    MergeUnchecked,
    /// An unfound object is deleted in place of its revert.
    RevertDeletes,
    /// A revert marks only the last of the missed changes as lost.
    RevertLastChangeOnly,
}
