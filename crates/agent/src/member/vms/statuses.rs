//! The status of each guest: what its process says, and what the agent finds in its network.

use cairn_ha::{Incarnation, Note, Status};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub struct Statuses {
    reported: BTreeMap<Incarnation, Status>,
    faults: BTreeMap<Incarnation, Note>,
    /// A message from the socket can come after the end of its process, and must not replace the cause.
    ended: BTreeSet<Incarnation>,
}

impl Statuses {
    pub fn of(&self, incarnation: Incarnation) -> Status {
        let reported = self.reported.get(&incarnation).cloned().unwrap_or_default();
        Status { network: reported.network.or_else(|| self.faults.get(&incarnation).cloned()), ..reported }
    }

    pub fn report(&mut self, incarnation: Incarnation, status: Status) {
        if !self.ended.contains(&incarnation) {
            self.reported.insert(incarnation, status);
        }
    }

    pub fn end(&mut self, incarnation: Incarnation) {
        self.ended.insert(incarnation);
    }

    /// Returns the guests whose status may have changed.
    pub fn set_faults(&mut self, faults: BTreeMap<Incarnation, Note>) -> BTreeSet<Incarnation> {
        std::mem::replace(&mut self.faults, faults).into_keys().chain(self.faults.keys().copied()).collect()
    }

    pub fn retain(&mut self, is_known: impl Fn(Incarnation) -> bool) {
        self.reported.retain(|incarnation, _| is_known(*incarnation));
        self.ended.retain(|incarnation| is_known(*incarnation));
    }
}
