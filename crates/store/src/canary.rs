//! Deliberate bugs that show that the tests would detect them. They cannot be enabled outside tests.

cairn_types::canaries! {
    /// One protection to leave out.
    pub enum Canary {
        /// Data for newly allocated blocks is not flushed before its record is written.
        FlushLeftOut,
        /// A record is written before the data it refers to.
        RecordBeforeData,
        /// A transaction is acknowledged when its record's write is queued, not when it is durable.
        EarlyAcknowledgement,
        /// The record is neither written durably nor flushed.
        RecordNotDurable,
        /// Freed blocks are allocated again at once, not after a checkpoint.
        EarlyReuse,
        /// A checkpoint is committed before its blocks are in place.
        CheckpointBeforeData,
        /// The log drops records before the checkpoint is committed.
        EarlyTrim,
        /// Blocks are overwritten before their record is durable.
        EarlyWriteBack,
        /// Checksums are not verified on reads.
        NoChecksum,
        /// A block stays in the read cache although it has new content.
        StaleRead,
        /// A block that several objects share is freed as soon as one of them no longer uses it.
        EarlySharedFree,
        /// The block after those that two versions of an object share counts as shared, too.
        WrongOverlap,
        /// Blocks are moved to a copy that was made before their last change.
        StaleMove,
        /// The last record is replayed without a check of the data that was written with it.
        TrustLastRecord,
        /// The log reuses the space of blocks that a checkpoint has stored as evicted.
        TrimEvicted,
        /// Deltas still count at a start although the table has newer values.
        FoldedDeltasCount,
    }
}
