//! Deliberate bugs of the PG and of the OSD's core, which the simulations must find.

cairn_types::canaries! {
    /// Deliberate bugs, for tests which prove that the simulation finds them.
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
        /// The same for requests that wait in the OSD's queue.
        DequeueBehindRefused,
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
        /// A read passes a write although they have bytes in common.
        OverlappingReadPasses,
    }
}
