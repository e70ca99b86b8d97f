//! Deliberate bugs, which the simulation must find.

cairn_types::canaries! {
    /// A deliberate bug.
    pub enum Canary {
        /// COMPARE AND WRITE lets other writes in between its two halves.
        CompareWithoutLock,
        /// PREEMPT AND ABORT does not wait for the writes that it aborts.
        AbortDoesNotWait,
        /// A change of the reservations is acknowledged without being stored.
        ReservationsNotStored,
        /// An owner serves without confirming that it still has the image.
        ServesWithoutLease,
        /// A new owner does not wait for the lease of the former one.
        OwnerDoesNotWait,
    }
}
