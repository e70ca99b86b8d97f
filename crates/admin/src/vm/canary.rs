//! Deliberate bugs, with which the simulation shows that it can fail. Only tests can switch one on.

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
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

#[cfg(test)]
thread_local!(pub static ON: std::cell::Cell<Option<Canary>> = const { std::cell::Cell::new(None) });

impl Canary {
    pub fn is_on(self) -> bool {
        #[cfg(test)]
        return ON.get() == Some(self);
        #[cfg(not(test))]
        false
    }
}
