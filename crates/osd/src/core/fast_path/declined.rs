//! Why a write takes the general path.

use std::fmt;

/// The first condition of the fast path that a write does not meet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Declined {
    /// The fast path is off, or earlier events wait, which the write must not overtake.
    Off,
    /// The object's state would have to be read from the store first.
    NotCached,
    /// The PG is not clean or must trim its log, the write is a resend, or another one of its object is under way.
    NotNext,
    /// The request is more than one range of data, or has special flags.
    Compound,
    /// The object does not exist, has lost ranges, or has a gap there.
    NoObject,
    /// It begins or ends within a block or a coded sector, whose other bytes have to be read.
    PartialBlock,
    /// The object must be cloned for a snapshot first.
    NeedsClone,
    /// A name or the result does not fit into the header, or the data into one record of the log.
    TooLarge,
    /// Some replica may lack the room. Only the general path waits for that, or refuses.
    NoRoom,
}

impl Declined {
    const ALL: [Declined; 9] = [
        Declined::Off,
        Declined::NotCached,
        Declined::NotNext,
        Declined::Compound,
        Declined::NoObject,
        Declined::PartialBlock,
        Declined::NeedsClone,
        Declined::TooLarge,
        Declined::NoRoom,
    ];
}

/// The number of writes for each reason.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct DeclinedCounts([u64; Declined::ALL.len()]);

impl DeclinedCounts {
    pub(super) fn add(&mut self, reason: Declined) {
        self.0[reason as usize] += 1;
    }

    /// The number for one reason.
    pub fn of(&self, reason: Declined) -> u64 {
        self.0[reason as usize]
    }
}

impl fmt::Debug for DeclinedCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = Declined::ALL.map(|reason| (reason, self.of(reason)));
        f.debug_map().entries(counts.into_iter().filter(|(_, count)| *count > 0)).finish()
    }
}
