//! Deliberate bugs of images, which their tests must find.

cairn_types::canaries! {
    /// A deliberate bug.
    pub enum Canary {
        /// Reads trust the object map after the lock was released.
        MapOutlivesLock,
        /// Reads trust the object map although the lock may have been broken.
        MapOutlivesLease,
        /// Objects count as marked ahead after the stored map has lost these marks.
        AheadOutlivesMap,
        /// A flatten takes an object with gaps for a complete one.
        FlattenLeavesGaps,
    }
}
