//! A cluster in two rooms. `docs/internals/rooms.md` has the design.

use super::OsdMap;
use crate::OsdId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The two rooms of a stretched cluster. They are racks of the CRUSH map, and the monitors keep this copy current.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Stretch {
    /// The preferred one first.
    pub rooms: [Room; 2],
    /// The machine outside both, whose monitor breaks the tie.
    pub witness: String,
}

/// One room of a stretched cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Room {
    pub name: String,
    /// Its machines, each with its OSDs.
    pub machines: BTreeMap<String, BTreeSet<OsdId>>,
}

impl Stretch {
    /// Replicas in each room.
    pub const ROOM_SIZE: u8 = 2;
    /// Replicas in both.
    pub const SIZE: u8 = 2 * Stretch::ROOM_SIZE;

    /// The index of a machine's room.
    pub fn room_of(&self, machine: &str) -> Option<usize> {
        self.rooms.iter().position(|room| room.machines.contains_key(machine))
    }

    /// The index of an OSD's room.
    pub fn room_of_osd(&self, osd: OsdId) -> Option<usize> {
        self.rooms.iter().position(|room| room.has(osd))
    }

    pub fn room_named(&self, name: &str) -> Option<&Room> {
        self.rooms.iter().find(|room| room.name == name)
    }
}

impl Room {
    pub fn osds(&self) -> impl Iterator<Item = OsdId> {
        self.machines.values().flatten().copied()
    }

    pub fn has(&self, osd: OsdId) -> bool {
        self.machines.values().any(|osds| osds.contains(&osd))
    }

    /// Whether none of its OSDs is up.
    pub fn is_dark(&self, map: &OsdMap) -> bool {
        !self.osds().any(|osd| map.is_up(osd))
    }
}

impl OsdMap {
    /// The room that is dark while the other one is not, and that other one.
    pub fn dark_room(&self) -> Option<(&Room, &Room)> {
        let [first, second] = &self.stretch.as_deref()?.rooms;
        match (first.is_dark(self), second.is_dark(self)) {
            (true, false) => Some((first, second)),
            (false, true) => Some((second, first)),
            _ => None,
        }
    }
}
