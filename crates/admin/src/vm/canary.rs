//! Deliberate bugs, with which the simulation shows that it can fail. Only tests can switch one on.

cairn_types::canaries! {
    pub enum Canary {
        /// The images of a snapshot get their parts before its record is stored.
        RecordSnapshotLast,
        /// A VM can start while its images are rolled back.
        RollBackUnheld,
        /// What a killed command has made is removed, although its VM has it.
        RemoveClaimedImages,
        /// A backup builds on files that it has not checked.
        TrustBackupBase,
        /// A promoted VM keeps the newest state of each image.
        PromoteWithoutRollback,
    }
}
