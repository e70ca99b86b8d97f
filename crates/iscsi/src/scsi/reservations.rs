//! Persistent reservations. They always persist, whatever the initiator asks: a new owner is no loss of power.

use super::command::{Access, Cdb, require};
use super::pages::{cut, padded};
use super::{Failure, Sense, be};
use bytes::BufMut;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const REGISTRATIONS_MAX: usize = 128;
const STORED_VERSION: u8 = 1;
const STORED_LEN_MAX: usize = 1 << 20;

const REGISTER: u8 = 0;
const RESERVE: u8 = 1;
const RELEASE: u8 = 2;
const CLEAR: u8 = 3;
const PREEMPT_AND_ABORT: u8 = 5;
const REGISTER_AND_IGNORE: u8 = 6;

/// The type of a reservation, by its code.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Type(u8);

impl Type {
    /// The scope in the upper bits must be the whole disk.
    fn of(cdb: &Cdb) -> Result<Type, Sense> {
        require(matches!(cdb[2], 1 | 3 | 5..=8)).map(|()| Type(cdb[2]))
    }

    fn lets_all_read(self) -> bool {
        matches!(self.0, 1 | 5 | 7)
    }

    fn admits_registrants(self) -> bool {
        self.0 >= 5
    }

    fn is_held_by_all(self) -> bool {
        self.0 >= 7
    }
}

/// The registrations and the reservation of a disk. Initiators are named by their ports.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Reservations {
    generation: u32,
    keys: BTreeMap<String, u64>,
    /// With the port that has made it.
    reservation: Option<(Type, String)>,
}

/// What follows for other ports from a change.
#[derive(Debug, Default)]
pub struct Consequences {
    pub attentions: Vec<(String, Sense)>,
    /// The ports whose tasks are aborted.
    pub aborted: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
#[error("its stored reservations are damaged; remove the LUN and add it again")]
pub struct Unreadable;

impl Reservations {
    /// `binding` names the LUN. A copy of the image's metadata, or an earlier use of the image, has another one.
    pub fn encode(&self, binding: &[u8; 16]) -> Vec<u8> {
        let body = bincode::serde::encode_to_vec(self, bincode::config::standard());
        [&binding[..], &[STORED_VERSION], &body.expect("a vector takes any length")].concat()
    }

    pub fn decode(stored: &[u8], binding: &[u8; 16]) -> Result<Reservations, Unreadable> {
        let config = bincode::config::standard().with_limit::<STORED_LEN_MAX>();
        match stored.strip_prefix(binding) {
            None => Ok(Reservations::default()),
            Some([STORED_VERSION, body @ ..]) => {
                Ok(bincode::serde::decode_from_slice(body, config).map_err(|_| Unreadable)?.0)
            }
            Some(_) => Err(Unreadable),
        }
    }

    pub(crate) fn has_registrations(&self) -> bool {
        !self.keys.is_empty()
    }

    /// The type of the reservation, if this port holds it.
    fn held_by(&self, port: &str) -> Option<Type> {
        let (kind, holder) = self.reservation.as_ref()?;
        let holds = if kind.is_held_by_all() { self.keys.contains_key(port) } else { holder == port };
        holds.then_some(*kind)
    }

    /// The key of the reservation: zero if all registrants hold it.
    fn holding_key(&self) -> Option<u64> {
        let (kind, holder) = self.reservation.as_ref()?;
        Some(self.keys.get(holder).copied().filter(|_| !kind.is_held_by_all()).unwrap_or(0))
    }

    pub(crate) fn allows(&self, port: &str, access: Access) -> bool {
        let Some((kind, _)) = &self.reservation else { return true };
        matches!(access, Access::Nothing | Access::Unreserved)
            || access == Access::Read && kind.lets_all_read()
            || kind.admits_registrants() && self.keys.contains_key(port)
            || self.held_by(port).is_some()
    }

    /// PERSISTENT RESERVE IN.
    pub(crate) fn report(&self, cdb: &Cdb) -> Vec<u8> {
        /// All target ports at once, persistence, and all six types.
        const CAPABILITIES: [u8; 8] = [0, 8, 0x05, 0x81, 0xea, 0x01, 0, 0];
        const ISCSI_PORT_NAME: u8 = 0x45;
        let mut list = Vec::new();
        match cdb[1] & 0x1f {
            0 => self.keys.values().for_each(|key| list.put_u64(*key)),
            1 => {
                if let Some(((kind, _), key)) = self.reservation.as_ref().zip(self.holding_key()) {
                    list.put_u64(key);
                    list.put_slice(&[0, 0, 0, 0, 0, kind.0, 0, 0]);
                }
            }
            2 => return cut(CAPABILITIES.to_vec(), &cdb[7..9]),
            _ => {
                for (port, key) in &self.keys {
                    let (name, held) = (padded(port), self.held_by(port));
                    list.put_u64(*key);
                    list.put_slice(&[0, 0, 0, 0, held.is_some().into(), held.map_or(0, |kind| kind.0)]);
                    list.put_slice(&[0, 0, 0, 0, 0, 1]);
                    list.put_u32(name.len() as u32 + 4);
                    list.put_slice(&[ISCSI_PORT_NAME, 0]);
                    list.put_u16(name.len() as u16);
                    list.extend(name);
                }
            }
        }
        let head = [self.generation, list.len() as u32].map(u32::to_be_bytes);
        cut([head.as_flattened(), &list].concat(), &cdb[7..9])
    }

    /// PERSISTENT RESERVE OUT. Returns the next state, which counts once it is stored.
    pub(crate) fn change(
        &self,
        port: &str,
        cdb: &Cdb,
        data: &[u8],
    ) -> Result<(Reservations, Consequences), Failure> {
        const NAMES_OTHER_PORTS: u8 = 0x08;
        let list = data.get(..24).ok_or(Sense::PARAMETER_LIST_LENGTH)?;
        if list[20] & NAMES_OTHER_PORTS != 0 {
            return Err(Sense::INVALID_PARAMETER.into());
        }
        if be(&cdb[5..9]) != 24 {
            return Err(Sense::PARAMETER_LIST_LENGTH.into());
        }
        let (action, key, other_key) = (cdb[1] & 0x1f, be(&list[..8]), be(&list[8..16]));
        let own_key = self.keys.get(port).copied().or((action == REGISTER).then_some(0));
        if action != REGISTER_AND_IGNORE && own_key != Some(key) {
            return Err(Failure::Conflict);
        }
        let (mut next, mut follows) = (self.clone(), Consequences::default());
        match action {
            REGISTER | REGISTER_AND_IGNORE => next.register(port, other_key, &mut follows)?,
            RESERVE => {
                let kind = Type::of(cdb)?;
                if self.reservation.is_some() && self.held_by(port) != Some(kind) {
                    return Err(Failure::Conflict);
                }
                next.reservation.get_or_insert((kind, port.to_owned()));
            }
            RELEASE => match self.held_by(port) {
                Some(kind) if kind.0 != cdb[2] => return Err(Sense::INVALID_RELEASE.into()),
                Some(_) => next.release(&mut follows),
                None => {}
            },
            CLEAR => {
                next.tell_all(Sense::RESERVATIONS_PREEMPTED, &mut follows);
                next = Reservations { generation: self.generation, ..Reservations::default() };
            }
            _ => next.preempt(port, other_key, cdb, &mut follows)?,
        }
        if !matches!(action, RESERVE | RELEASE) {
            next.generation = next.generation.wrapping_add(1);
        }
        follows.attentions.retain(|(other, _)| other != port);
        Ok((next, follows))
    }

    fn tell_all(&self, sense: Sense, follows: &mut Consequences) {
        follows.attentions.extend(self.keys.keys().map(|port| (port.clone(), sense)));
    }

    fn release(&mut self, follows: &mut Consequences) {
        if self.reservation.take().is_some_and(|(kind, _)| kind.admits_registrants()) {
            self.tell_all(Sense::RESERVATIONS_RELEASED, follows);
        }
    }

    /// Ends a reservation whose holders have all lost their registrations.
    fn release_if_orphaned(&mut self, follows: &mut Consequences) {
        if !self.keys.keys().any(|port| self.held_by(port).is_some()) {
            self.release(follows);
        }
    }

    fn register(&mut self, port: &str, key: u64, follows: &mut Consequences) -> Result<(), Sense> {
        if key == 0 {
            self.keys.remove(port);
            self.release_if_orphaned(follows);
            return Ok(());
        }
        self.keys.insert(port.to_owned(), key);
        if self.keys.len() > REGISTRATIONS_MAX { Err(Sense::TOO_MANY_REGISTRATIONS) } else { Ok(()) }
    }

    fn preempt(
        &mut self,
        port: &str,
        key: u64,
        cdb: &Cdb,
        follows: &mut Consequences,
    ) -> Result<(), Failure> {
        let takes_reservation = self.holding_key() == Some(key);
        if key == 0 && !takes_reservation {
            return Err(Sense::INVALID_PARAMETER.into());
        }
        let loses = |other: &String, its: &mut u64| {
            (key == 0 || *its == key) && !(takes_reservation && other == port)
        };
        let losers: Vec<String> = self.keys.extract_if(.., loses).map(|(other, _)| other).collect();
        if takes_reservation {
            let kind = Type::of(cdb)?;
            if self.reservation.replace((kind, port.to_owned())).is_some_and(|(before, _)| before != kind) {
                self.tell_all(Sense::RESERVATIONS_RELEASED, follows);
            }
        } else if losers.is_empty() {
            return Err(Failure::Conflict);
        }
        self.release_if_orphaned(follows);
        follows.attentions.extend(losers.iter().map(|other| (other.clone(), Sense::REGISTRATIONS_PREEMPTED)));
        if cdb[1] & 0x1f == PREEMPT_AND_ABORT {
            follows.aborted = losers;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_reservations_keep_their_bytes_and_count_only_for_their_lun() {
        let held = Reservations {
            generation: 3,
            keys: [("a".to_owned(), 0x1234)].into(),
            reservation: Some((Type(5), "a".to_owned())),
        };
        let stored = held.encode(&[7; 16]);
        assert_eq!(stored[16..], [1, 3, 1, 1, b'a', 251, 0x34, 0x12, 1, 5, 1, b'a']);
        assert_eq!(Reservations::decode(&stored, &[7; 16]).unwrap(), held);
        assert_eq!(Reservations::decode(&stored, &[8; 16]).unwrap(), Reservations::default());
        assert!(Reservations::decode(&stored[..20], &[7; 16]).is_err());
    }
}
