//! Deliberate bugs for testing the simulation. The simulation must find each of them within a bounded number
//! of seeds, which shows that its checkers work.

cairn_types::canaries! {
    /// A deliberate bug.
    pub enum Canary {
        /// Accepts a ballot below the promise.
        AcceptOldBallot,
        /// Counts two replies of one member as two votes.
        CountMemberTwice,
        /// Replies to an accept before it is durable.
        AckBeforePersist,
        /// Restarts without the promise made before.
        ForgetPromise,
        /// Promises to a candidate while another leader's lease is still valid.
        LeaseNotWaitedOut,
        /// Promises right after a restart, although a lease may have been granted before it.
        LeaseForgottenAtBoot,
        /// Answers reads as leader without holding a lease.
        ReadWithoutLease,
        /// Answers reads before the entries of earlier ballots are decided.
        ReadBeforeRecovery,
        /// Starts the lease when the reply arrives instead of when the request was sent.
        LeaseFromArrival,
        /// Uses the full lease without an allowance for clock drift.
        DriftIgnored,
        /// Drops entries that are not decided yet.
        TrimTooFar,
        /// Sends a promise without the entries accepted earlier.
        PromiseWithoutAccepted,
        /// Proposes new commands in slots where promises reported accepted values.
        IgnoreRecovered,
        /// Chooses the value with the lowest ballot among several accepted ones.
        LowestBallotWins,
        /// Treats an entry from an older ballot as decided because the leader's decided slot has passed it.
        DecideByIndex,
        /// Counts votes by the newest membership for every slot.
        NewestMembershipCounts,
        /// Applies a repeated proposal again.
        ApplyTwice,
        /// Keeps leading unchanged after a voter promised to a higher ballot.
        NeverPrepareAgain,
        /// Forgets forwarded proposals instead of tracking their outcome.
        DropProposals,
        /// Counts a promise for slots that the voter had already decided and left out of its reply.
        PromiseSpeaksForDecided,
        /// Keeps leading after learning that a newer ballot decided a slot.
        LeadPastNewerDecision,
        /// Keeps its election timeout when answers arrive after it. A scenario with slow links finds it.
        NoBackoff,
    }
}
