//! Deliberate bugs of the leader, which the simulations must find.

cairn_types::canaries! {
    /// A deliberate bug.
    pub enum Canary {
        /// Writes every entry at the newest level that it has.
        WritesNewestForm,
        /// Carries out a request whose result is above the cluster's level.
        AcceptsNewFeature,
        /// Raises the level without looking at the builds.
        RaisesBlindly,
        /// Leaves the upmaps as they are when the CRUSH map changes.
        UpmapSurvivesMove,
        /// Checks a plan only against the map for which it was made.
        AcceptsStalePlan,
        /// Ignores the version in an edit of the CRUSH map.
        AcceptsStaleCrush,
        /// Gives the new groups of a split no upmaps.
        UpmapNotInherited,
        /// Gives them no holders of shards.
        HoldersNotInherited,
        /// Chooses the targets of shards without a look at their room.
        ShardsReserveNothing,
        /// Spreads shards only over the lowest failure domains of a rule.
        ShardsIgnoreRooms,
        /// Leaves rejections out of the state, so that the next leader does not know them.
        RejectionNotStored,
        /// Gives an iSCSI target another owner without fencing the former one.
        IscsiOwnerNotFenced,
        /// Takes out a machine that serves if fewer machines are out then.
        RepairDownsServing,
        /// The preferred room goes on although it lacks the newest writes.
        PreferredRoomAlwaysWins,
        /// Marks silent OSDs down as soon as ever, although they keep returning on many machines.
        IgnoresOverload,
    }
}
