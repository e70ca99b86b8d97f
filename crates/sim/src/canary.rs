//! Deliberate bugs, by name. Each must be found; otherwise the checkers are blind.

use crate::shape::Profile;
use cairn_balance::Canary as Balancer;
use cairn_client::Canary as Image;
use cairn_coding::Canary as Coding;
use cairn_mon::Canary as Mon;
use cairn_paxos::Canary as Log;
use cairn_pg::Canary as Group;
use cairn_store::Canary as Store;

/// A deliberate bug somewhere in the cores.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Canary {
    /// A bug in every placement group.
    Pg(Group),
    /// A bug in every store.
    Store(Store),
    /// A bug in the log of every monitor.
    Paxos(Log),
    /// A restarted OSD forgets the blocklist of the maps it stored.
    ForgetBlocklist,
    /// An OSD always asks to be woken at once.
    Spin,
    /// The operator ends a monitor as soon as it is removed from the map, although the others may still need
    /// its vote to commit the removal.
    EndMonEarly,
    /// A client that takes the image lock over from a dead client does not fence that client.
    TakeLockWithoutBlocklist,
    /// A client that finds the image lock free uses a map that may lack the fence of an earlier owner.
    TakeLockWithOldMap,
    /// A bug in how the monitors keep groups placed.
    Placement(Mon),
    /// The balancer makes moves that gain nothing.
    NoHysteresis,
    /// Keep-alives and probes do not fill their packets.
    SmallPings,
    /// The probes of monitors, and so those of and to a witness, never show loss.
    BlindMonitors,
    /// A bug in erasure coding.
    Coding(Coding),
    /// A bug in every open image.
    Image(Image),
}

/// Switches `canary` on in this thread, and all others off.
pub(crate) fn set(canary: Option<Canary>) {
    Group::set(None);
    Store::set(None);
    Log::set(None);
    Mon::set(None);
    Coding::set(None);
    Balancer::set(None);
    Image::set(None);
    match canary {
        Some(Canary::Pg(bug)) => Group::set(Some(bug)),
        Some(Canary::Store(bug)) => Store::set(Some(bug)),
        Some(Canary::Paxos(bug)) => Log::set(Some(bug)),
        Some(Canary::Placement(bug)) => Mon::set(Some(bug)),
        Some(Canary::Coding(bug)) => Coding::set(Some(bug)),
        Some(Canary::Image(bug)) => Image::set(Some(bug)),
        Some(Canary::NoHysteresis) => Balancer::set(Some(Balancer::NoHysteresis)),
        _ => {}
    }
    // The OSDs' own limit would hide it.
    if Mon::ShardsReserveNothing.is_on() {
        Coding::set(Some(Coding::ShardsFillOsds));
    }
}

impl Canary {
    /// Canaries that random runs must find, with their command-line names.
    pub const ALL: [(&'static str, Canary); 63] = [
        ("acknowledge-before-persisting", Canary::Pg(Group::AckBeforePersist)),
        ("one-replica-not-durable", Canary::Pg(Group::AckWithOneReplicaNotDurable)),
        ("forget-up-thru", Canary::Pg(Group::ForgetUpThru)),
        ("activate-without-up-thru", Canary::Pg(Group::ActivateWithoutUpThru)),
        ("read-without-lease", Canary::Pg(Group::ReadWithoutLease)),
        ("skip-divergent-rollback", Canary::Pg(Group::SkipDivergentRollback)),
        ("apply-resend-twice", Canary::Pg(Group::ApplyResendTwice)),
        ("forget-missing-object", Canary::Pg(Group::ForgetMissingObject)),
        ("trim-log-too-far", Canary::Pg(Group::TrimLogTooFar)),
        ("forget-blocklist", Canary::ForgetBlocklist),
        ("take-lock-without-blocklist", Canary::TakeLockWithoutBlocklist),
        ("store-record-not-durable", Canary::Store(Store::RecordNotDurable)),
        ("skip-checksum", Canary::Store(Store::NoChecksum)),
        ("store-reuses-early", Canary::Store(Store::EarlyReuse)),
        ("accept-old-ballot", Canary::Paxos(Log::AcceptOldBallot)),
        ("count-twice-in-a-quorum", Canary::Paxos(Log::CountMemberTwice)),
        ("log-acknowledges-before-persisting", Canary::Paxos(Log::AckBeforePersist)),
        ("forget-promise", Canary::Paxos(Log::ForgetPromise)),
        ("trim-paxos-log-too-far", Canary::Paxos(Log::TrimTooFar)),
        ("spin", Canary::Spin),
        ("end-removed-monitor-early", Canary::EndMonEarly),
        ("free-shared-block-early", Canary::Store(Store::EarlySharedFree)),
        ("wrong-overlap", Canary::Store(Store::WrongOverlap)),
        ("trim-ahead-of-map", Canary::Pg(Group::TrimAheadOfMap)),
        ("forget-kept-clones", Canary::Pg(Group::ForgetKeptClones)),
        ("discards-are-free", Canary::Pg(Group::DiscardsAreFree)),
        ("child-starts-empty", Canary::Pg(Group::ChildStartsEmpty)),
        ("stray-does-not-split", Canary::Pg(Group::StrayDoesNotSplit)),
        ("parent-keeps-objects", Canary::Pg(Group::ParentKeepsObjects)),
        ("child-lacks-past", Canary::Pg(Group::ChildLacksPast)),
        ("child-lacks-leases", Canary::Pg(Group::ChildLacksLeases)),
        ("child-lacks-missing", Canary::Pg(Group::ChildLacksMissing)),
        ("child-lacks-requests", Canary::Pg(Group::ChildLacksRequests)),
        ("upmap-survives-move", Canary::Placement(Mon::UpmapSurvivesMove)),
        ("accepts-stale-plan", Canary::Placement(Mon::AcceptsStalePlan)),
        ("accepts-stale-crush", Canary::Placement(Mon::AcceptsStaleCrush)),
        ("upmap-not-inherited", Canary::Placement(Mon::UpmapNotInherited)),
        ("no-hysteresis", Canary::NoHysteresis),
        ("replica-outlives-lease", Canary::Pg(Group::ReplicaOutlivesLease)),
        ("replica-reads-uncommitted", Canary::Pg(Group::ReplicaReadsUncommitted)),
        ("no-path-probes", Canary::Pg(Group::NoPathProbes)),
        ("small-pings", Canary::SmallPings),
        ("blind-monitors", Canary::BlindMonitors),
        ("keep-stalled-link", Canary::Pg(Group::KeepStalledLink)),
        ("stale-handle", Canary::Pg(Group::StaleHandle)),
        ("overlapping-read-passes", Canary::Pg(Group::OverlappingReadPasses)),
        ("commit-after-k-shards", Canary::Coding(Coding::CommitAfterKShards)),
        ("drop-before-commit", Canary::Coding(Coding::DropBeforeCommit)),
        ("drop-what-a-clone-names", Canary::Coding(Coding::DropWhatACloneNames)),
        ("punch-rewritten-block", Canary::Coding(Coding::PunchRewrittenBlock)),
        ("number-without-epoch", Canary::Coding(Coding::NumberWithoutEpoch)),
        ("dead-neighbour-not-zeroed", Canary::Coding(Coding::DeadNeighbourNotZeroed)),
        ("fold-during-move", Canary::Coding(Coding::FoldDuringMove)),
        ("diff-ignores-shards", Canary::Coding(Coding::DiffIgnoresShards)),
        ("no-sweep", Canary::Coding(Coding::NoSweep)),
        ("skip-position", Canary::Coding(Coding::SkipPosition)),
        ("commit-after-rollback", Canary::Coding(Coding::CommitAfterRollback)),
        ("discard-keeps-bit", Canary::Coding(Coding::DiscardKeepsBit)),
        ("patch-in-place", Canary::Coding(Coding::PatchInPlace)),
        ("holders-not-inherited", Canary::Placement(Mon::HoldersNotInherited)),
        ("map-outlives-lock", Canary::Image(Image::MapOutlivesLock)),
        ("flatten-leaves-gaps", Canary::Image(Image::FlattenLeavesGaps)),
        ("preferred-room-always-wins", Canary::Placement(Mon::PreferredRoomAlwaysWins)),
    ];

    /// The canary's command-line name; `None` if it is in neither list.
    pub fn name(self) -> Option<&'static str> {
        let mut all = Canary::ALL.iter().chain(&Canary::TOO_RARE);
        all.find(|(_, canary)| *canary == self).map(|(name, _)| *name)
    }

    /// The profile whose faults exercise the code that the canary breaks.
    pub fn profile(self) -> Profile {
        match self {
            Canary::Paxos(_) | Canary::EndMonEarly => Profile::Monitors,
            Canary::TakeLockWithoutBlocklist
            | Canary::TakeLockWithOldMap
            | Canary::Store(Store::EarlySharedFree | Store::WrongOverlap)
            | Canary::Pg(Group::TrimAheadOfMap | Group::ForgetKeptClones) => Profile::Images,
            Canary::Pg(Group::DiscardsAreFree) => Profile::Ageing,
            Canary::Image(_) | Canary::Pg(Group::StaleHandle | Group::OverlappingReadPasses) => {
                Profile::Light
            }
            Canary::Placement(Mon::PreferredRoomAlwaysWins) => Profile::Rooms,
            Canary::Coding(_) | Canary::Placement(Mon::HoldersNotInherited) => Profile::Coded,
            Canary::Placement(_)
            | Canary::NoHysteresis
            | Canary::Pg(
                Group::ChildStartsEmpty
                | Group::StrayDoesNotSplit
                | Group::ParentKeepsObjects
                | Group::ChildLacksPast
                | Group::ChildLacksLeases
                | Group::ChildLacksMissing
                | Group::ChildLacksRequests,
            ) => Profile::Growth,
            Canary::SmallPings
            | Canary::BlindMonitors
            | Canary::Pg(Group::NoPathProbes | Group::KeepStalledLink) => Profile::Partial,
            Canary::Pg(Group::KeepForgottenLink) => Profile::PartialWide,
            _ => Profile::Narrow,
        }
    }

    /// Canaries that random runs of a whole cluster need not find: they need rare moments, or a disk that
    /// lies. The first two are found by scenarios (`tests/scenarios.rs`), the others by the tests of the group,
    /// the store, the lock and the shards.
    pub const TOO_RARE: [(&'static str, Canary); 30] = [
        ("repair-downs-serving", Canary::Placement(Mon::RepairDownsServing)),
        ("take-oldest-log", Canary::Pg(Group::TakeOldestLog)),
        ("keep-forgotten-link", Canary::Pg(Group::KeepForgottenLink)),
        ("ignore-committed-to", Canary::Pg(Group::IgnoreCommittedTo)),
        ("forget-redone-requests", Canary::Pg(Group::ForgetRedoneRequests)),
        ("read-what-may-be-redone", Canary::Pg(Group::ReadWhatMayBeRedone)),
        ("ignore-prior-lease", Canary::Pg(Group::IgnorePriorLease)),
        ("leave-damaged-copies", Canary::Pg(Group::LeaveDamagedCopies)),
        ("give-up-readable-parts", Canary::Pg(Group::GiveUpReadableParts)),
        ("leave-clones-out", Canary::Pg(Group::LeaveClonesOut)),
        ("trust-bases", Canary::Pg(Group::TrustBases)),
        ("patch-last-change-only", Canary::Pg(Group::PatchLastChangeOnly)),
        ("replica-reads-before-fence", Canary::Pg(Group::ReplicaReadsBeforeFence)),
        ("merge-unchecked", Canary::Pg(Group::MergeUnchecked)),
        ("revert-deletes", Canary::Pg(Group::RevertDeletes)),
        ("revert-last-change-only", Canary::Pg(Group::RevertLastChangeOnly)),
        ("store-acknowledges-early", Canary::Store(Store::EarlyAcknowledgement)),
        ("trust-last-record", Canary::Store(Store::TrustLastRecord)),
        ("take-lock-with-old-map", Canary::TakeLockWithOldMap),
        ("sweep-newer-epoch", Canary::Coding(Coding::SweepNewerEpoch)),
        ("sweep-running-fold", Canary::Coding(Coding::SweepRunningFold)),
        ("sweep-unfound-object", Canary::Coding(Coding::SweepUnfoundObject)),
        ("end-move-without-since", Canary::Coding(Coding::EndMoveWithoutSince)),
        ("absent-shard-is-zeros", Canary::Coding(Coding::AbsentShardIsZeros)),
        ("scrub-skips-parity", Canary::Coding(Coding::ScrubSkipsParity)),
        ("equal-checksum-is-equal", Canary::Coding(Coding::EqualChecksumIsEqual)),
        ("fold-priced-as-write", Canary::Coding(Coding::FoldPricedAsWrite)),
        ("sweep-before-redo", Canary::Coding(Coding::SweepBeforeRedo)),
        ("move-before-redo", Canary::Coding(Coding::MoveBeforeRedo)),
        ("fold-makes-clone", Canary::Coding(Coding::FoldMakesClone)),
    ];
}

impl std::str::FromStr for Canary {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let all = || Canary::ALL.iter().chain(&Canary::TOO_RARE);
        let found = all().find(|(name, _)| *name == text);
        found.map(|(_, canary)| *canary).ok_or_else(|| {
            let names: Vec<&str> = all().map(|(name, _)| *name).collect();
            format!("there is no canary {text}; there are {}", names.join(", "))
        })
    }
}
