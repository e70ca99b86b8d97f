//! Deliberate bugs that the simulation must find. Only tests can switch them on.

cairn_types::canaries! {
    pub(super) enum Canary {
        /// A signer believes its own clock.
        AnyClock,
        /// A machine without a monitor gets the CA key.
        KeyForAll,
        /// A monitor's machine that has missed the key does not ask again.
        KeyAskedOnce,
        /// A removed machine keeps the key.
        RemovedKeepsKey,
        /// Expired signers wait for the monitors.
        NoReissue,
        /// A renewal counts before the machine has the certificate.
        RecordedBeforeDelivery,
        /// A replacement is finished without asking the other signers.
        FinishByDatesAlone,
        /// A machine that knows the new CA takes a certificate of the old one.
        RenewedByOldCa,
        /// An expired machine knows signers only by its newest CA.
        NewestCaOnly,
        /// An expired signer learns of other signers only from the monitors.
        ListedSignersOnly,
    }
}
