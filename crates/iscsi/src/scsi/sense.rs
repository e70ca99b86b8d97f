//! The ways in which a command fails.

/// Sense key, additional sense code and its qualifier.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sense(pub u8, pub u8, pub u8);

impl Sense {
    pub const NONE: Sense = Sense(0, 0, 0);
    pub const BECOMING_READY: Sense = Sense(2, 0x04, 1);
    pub const WRITE_ERROR: Sense = Sense(3, 0x0c, 0);
    pub const READ_ERROR: Sense = Sense(3, 0x11, 0);
    pub const INVALID_FIELD_IN_COMMAND: Sense = Sense(5, 0x0e, 3);
    pub const PARAMETER_LIST_LENGTH: Sense = Sense(5, 0x1a, 0);
    pub const INVALID_OPCODE: Sense = Sense(5, 0x20, 0);
    pub const OUT_OF_RANGE: Sense = Sense(5, 0x21, 0);
    pub const INVALID_FIELD_IN_CDB: Sense = Sense(5, 0x24, 0);
    pub const NO_SUCH_UNIT: Sense = Sense(5, 0x25, 0);
    pub const INVALID_PARAMETER: Sense = Sense(5, 0x26, 0);
    pub const INVALID_RELEASE: Sense = Sense(5, 0x26, 4);
    pub const CANNOT_SAVE: Sense = Sense(5, 0x39, 0);
    pub const TOO_MANY_REGISTRATIONS: Sense = Sense(5, 0x55, 4);
    pub const POWER_ON_OR_RESET: Sense = Sense(6, 0x29, 0);
    pub const UNIT_RESET: Sense = Sense(6, 0x29, 3);
    pub const RESERVATIONS_PREEMPTED: Sense = Sense(6, 0x2a, 3);
    pub const RESERVATIONS_RELEASED: Sense = Sense(6, 0x2a, 4);
    pub const REGISTRATIONS_PREEMPTED: Sense = Sense(6, 0x2a, 5);
    pub const CAPACITY_CHANGED: Sense = Sense(6, 0x2a, 9);
    pub const LUNS_CHANGED: Sense = Sense(6, 0x3f, 0x0e);
    pub const SPACE_ALLOCATION_FAILED: Sense = Sense(7, 0x27, 7);
    pub const DATA_OUT_OF_SEQUENCE: Sense = Sense(0x0b, 0x47, 5);
    const MISCOMPARE: Sense = Sense(0x0e, 0x1d, 0);

    /// Sense data in the fixed format.
    pub(crate) fn fixed(self) -> [u8; 18] {
        let mut data = [0; 18];
        (data[0], data[2], data[7], data[12], data[13]) = (0x70, self.0, 10, self.1, self.2);
        data
    }
}

/// A status other than GOOD.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Failure {
    Check(Sense),
    /// The data differs at this byte.
    Miscompare(u32),
    /// This byte of the CDB is invalid. Without its number, initiators take the service action for unsupported.
    InvalidField(u8),
    Conflict,
    /// Another initiator has aborted the command.
    Aborted,
}

impl From<Sense> for Failure {
    fn from(sense: Sense) -> Failure {
        Failure::Check(sense)
    }
}

impl Failure {
    pub fn status(self) -> u8 {
        match self {
            Failure::Check(_) | Failure::Miscompare(_) | Failure::InvalidField(_) => 0x02,
            Failure::Conflict => 0x18,
            Failure::Aborted => 0x40,
        }
    }

    pub(crate) fn sense_data(self) -> Option<[u8; 18]> {
        const INFORMATION_IS_VALID: u8 = 0x80;
        const POINTS_INTO_CDB: u8 = 0xc0;
        match self {
            Failure::Check(sense) => Some(sense.fixed()),
            Failure::Miscompare(at) => {
                let mut data = Sense::MISCOMPARE.fixed();
                data[0] |= INFORMATION_IS_VALID;
                data[3..7].copy_from_slice(&at.to_be_bytes());
                Some(data)
            }
            Failure::InvalidField(at) => {
                let mut data = Sense::INVALID_FIELD_IN_CDB.fixed();
                (data[15], data[17]) = (POINTS_INTO_CDB, at);
                Some(data)
            }
            Failure::Conflict | Failure::Aborted => None,
        }
    }
}
