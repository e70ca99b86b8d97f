//! Deliberate bugs for testing the simulation. The simulation must find each of them within a bounded number
//! of seeds, which shows that its checks work.

cairn_types::canaries! {
    /// A deliberate bug.
    pub enum Canary {
        /// The leader starts a VM elsewhere before the lease of its machine is over.
        StartBeforeLeaseEnds,
        /// The leader waits for the length of a lease, without an allowance for clocks.
        DriftIgnored,
        /// A machine counts its lease from when the answer arrives.
        LeaseFromAnswer,
        /// A VM's process is told how long the lease lasts, not when it ends.
        LeaseAsDuration,
        /// The entries of HA in the blocklist expire like all others.
        BlocklistRunsOut,
        /// A frozen guest is thawed without an answer of the monitors.
        ThawWithoutAsking,
        /// A new leader takes machines for lost that it has not heard yet.
        LeaderCountsOn,
        /// A leader answers before an earlier leader's decisions are void.
        AnswerBeforeOffice,
        /// The leader answers a machine while it proposes to start that machine's VMs elsewhere.
        AnswerWhileMoving,
        /// A VM is started elsewhere without fencing its former session.
        PlaceWithoutFence,
        /// The process of an incarnation that is over may use the disks.
        RegisterLate,
        /// An agent reports before it has found the guests of the agent before it.
        ReportBeforeFound,
        /// A VM is fenced although there is no other place for it.
        FenceWithoutPlace,
        /// A guest that could not be sent completely goes on without an answer of the monitors.
        ReturnWithoutAsking,
        /// A guest that has arrived runs before the monitors have given it the VM.
        RunWithoutTakingOver,
        /// Placement and plans look only at memory and bridges.
        FeaturesIgnored,
        /// A bridge without a link, or a machine without KVM, counts as good as any.
        FlawsIgnored,
        /// A plan gives the same free memory to several VMs.
        MemoryPlannedTwice,
        /// Health takes a guest that was started for one that runs.
        HaltIgnored,
        /// A machine may be stopped whatever becomes of its VMs.
        StopIgnoresVms,
        /// VMs that leave a machine take the best place of the moment, not that of the plan.
        PlanNotFollowed,
        /// A machine stops its monitor and OSDs as soon as its own guests are gone.
        StorageStopsFirst,
        /// A machine in maintenance that shuts down leaves a guest without another place running.
        MaintenanceHidesShutdown,
        /// The power button is pressed once.
        PressOnce,
        /// A guest runs on without its network fence.
        RunUnfenced,
        /// A machine keeps its VMs although it does not reach the OSDs.
        StorageIgnored,
        /// VMs leave a machine that does not reach the OSDs although no other does.
        EvictWithoutRefuge,
        /// A guest that was only asked to shut down is killed after the usual time.
        CutUnasked,
        /// A guest that was once asked to shut down never gets a deadline again.
        SparedForEver,
    }
}

impl Canary {
    /// Bugs that need several rare events at once. Random faults do not have to find them: unit tests do.
    pub const TOO_RARE: &'static [Canary] = &[
        Canary::AnswerBeforeOffice,
        Canary::AnswerWhileMoving,
        Canary::RegisterLate,
        Canary::PlanNotFollowed,
    ];

    /// Bugs that need unequal machines, events on them, or a shutdown of all.
    pub const OF_HOSTS: &'static [Canary] = &[
        Canary::FeaturesIgnored,
        Canary::FlawsIgnored,
        Canary::MemoryPlannedTwice,
        Canary::HaltIgnored,
        Canary::StopIgnoresVms,
        Canary::StorageStopsFirst,
        Canary::MaintenanceHidesShutdown,
        Canary::PressOnce,
        Canary::RunUnfenced,
    ];

    /// Bugs that need a lasting cut between machines and the storage.
    pub const OF_STORAGE: &'static [Canary] = &[Canary::StorageIgnored, Canary::EvictWithoutRefuge];

    /// Bugs that need a guest that ignores its power button.
    pub const OF_DEAF_GUESTS: &'static [Canary] = &[Canary::CutUnasked, Canary::SparedForEver];

    /// Whether a test fails with this bug.
    #[cfg(test)]
    pub(crate) fn is_found_by(self, test: fn()) -> bool {
        Canary::set(Some(self));
        let outcome = std::panic::catch_unwind(test);
        Canary::set(None);
        outcome.is_err()
    }
}
