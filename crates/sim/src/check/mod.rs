//! The properties that must hold, and the messages for violations.

pub mod image;
pub mod journal;
mod placement;
pub mod register;

use crate::timeline::Instant;
use cairn_mon::service::ClusterState;
use cairn_paxos::{Ballot, Command, Slot};
use cairn_types::{Epoch, Fenced, MonMap, OsdId, OsdMap, SessionId};
use image::Images;
use journal::Journal;
use register::{Register, Value};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

/// A 4 KiB block of an object that clients write to, or a large cell or omap entry that is checked like one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct BlockId {
    /// Number of the object.
    pub object: u32,
    /// Number of the block in it.
    pub block: u32,
}

/// The time a client waited for an answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Wait {
    /// When the operation was sent.
    pub sent: Instant,
    /// Time until the answer, in microseconds.
    pub us: u64,
    /// Whether the operation was a write.
    pub is_write: bool,
}

/// The state of all checks that run beside the cluster.
#[derive(Debug, Default)]
pub struct Checks {
    registers: BTreeMap<BlockId, Register>,
    journals: BTreeMap<u32, Journal>,
    /// Images under the exclusive lock.
    pub images: Images,
    /// The iSCSI keys whose registration was acknowledged, with the ids of their images.
    pub registered: std::collections::BTreeSet<(String, u64)>,
    /// Unanswered writes and the sessions that sent them.
    open: BTreeMap<BlockId, BTreeMap<Value, SessionId>>,
    /// The first epoch whose blocklist has each fenced client.
    blocked: BTreeMap<Fenced, Epoch>,
    /// The earliest time at which each blocklist entry may expire.
    shut_out: BTreeMap<Fenced, Instant>,
    /// Hashes of the values that leaders proposed. A ballot may propose only one value for a slot.
    proposed: BTreeMap<(Ballot, Slot), u64>,
    leaders: BTreeMap<Ballot, u16>,
    last_value: u64,
    /// Longest time between an operation and its answer, in microseconds.
    longest_wait_us: u64,
    waits: Vec<Wait>,
    moves: Vec<(Instant, OsdId, bool)>,
    /// Hashes of the monitors' state, by version. Each version results from applying one log slot to the
    /// version before, so all monitors must have the same.
    states: BTreeMap<u64, u64>,
    /// OSD maps by epoch, as the first monitor to reach the epoch had them.
    maps: BTreeMap<Epoch, OsdMap>,
    mon_maps: BTreeMap<Epoch, MonMap>,
}

impl Checks {
    /// Records that a write to a block was sent, and returns the value it writes.
    pub fn write_sent(&mut self, block: BlockId, by: SessionId, at: Instant) -> Value {
        let value = Value(self.new_number());
        self.open.entry(block).or_default().insert(value, by);
        self.registers.entry(block).or_default().write_sent(value, at);
        value
    }

    /// Records the waiting time of an answered operation.
    pub fn waited(&mut self, sent: Instant, answered: Instant) {
        self.longest_wait_us = self.longest_wait_us.max(answered.since(sent).as_micros() as u64);
    }

    /// Records the waiting time of an answered read or write of blocks.
    pub fn waited_for_blocks(&mut self, sent: Instant, answered: Instant, is_write: bool) {
        self.waits.push(Wait { sent, us: answered.since(sent).as_micros() as u64, is_write });
    }

    /// All answered reads and writes of blocks, in the order of the answers.
    pub fn waits(&self) -> &[Wait] {
        &self.waits
    }

    /// Changes of OSDs in the monitors' map: when, which OSD, and whether it came up (`true`) or went down.
    pub fn moves(&self) -> &[(Instant, OsdId, bool)] {
        &self.moves
    }

    /// Longest time between an operation and its answer, in microseconds.
    pub fn longest_wait_us(&self) -> u64 {
        self.longest_wait_us
    }

    /// Returns a number that was never used before.
    pub fn new_number(&mut self) -> u64 {
        self.last_value += 1;
        self.last_value
    }

    /// The history of an append-only object.
    pub fn journal(&mut self, number: u32) -> &mut Journal {
        self.journals.entry(number).or_default()
    }

    /// Records that an OSD with a map of this epoch carried out an operation on a block. From then on,
    /// clients that this map fences must not change the block.
    pub fn fence(&mut self, block: BlockId, epoch: Epoch, at: Instant) {
        if self.blocked.is_empty() {
            return;
        }
        let Some(open) = self.open.get_mut(&block) else { return };
        let register = self.registers.entry(block).or_default();
        open.retain(|value, by| {
            let is_out = self.blocked.get(&Fenced::Session(*by)).is_some_and(|since| *since <= epoch);
            if is_out {
                register.write_fenced(*value, at);
            }
            !is_out
        });
    }

    /// Records that a monitor leads.
    ///
    /// # Errors
    /// Fails if another monitor leads with the same ballot.
    pub fn leads(&mut self, mon: u16, ballot: Ballot) -> Result<(), String> {
        match *self.leaders.entry(ballot).or_insert(mon) {
            first if first == mon => Ok(()),
            first => Err(format!("mon.{mon} and mon.{first} both lead by {ballot:?}")),
        }
    }

    /// Records that a leader proposes a value for a slot.
    ///
    /// # Errors
    /// Fails if the same ballot has proposed another value for the slot.
    pub fn proposes(&mut self, ballot: Ballot, slot: Slot, command: &Command) -> Result<(), String> {
        // `DefaultHasher::new` has fixed keys: the hash is the same in every run.
        let mut hasher = DefaultHasher::new();
        command.hash(&mut hasher);
        let hash = hasher.finish();
        if *self.proposed.entry((ballot, slot)).or_insert(hash) != hash {
            return Err(format!("{ballot:?} proposes two values for {slot:?}"));
        }
        Ok(())
    }

    /// Records the answer to a write.
    pub fn write_answered(&mut self, block: BlockId, value: Value, at: Instant) {
        if let Some(open) = self.open.get_mut(&block) {
            open.remove(&value);
        }
        self.registers.entry(block).or_default().write_answered(value, at);
    }

    /// Records that a write was rejected: it must never take effect.
    pub fn write_refused(&mut self, block: BlockId, value: Value) {
        if let Some(open) = self.open.get_mut(&block) {
            open.remove(&value);
        }
        self.registers.entry(block).or_default().write_refused(value);
    }

    /// Records an answered read.
    pub fn read(&mut self, block: BlockId, value: Value, sent: Instant, answered: Instant) {
        self.registers.entry(block).or_default().read(value, sent, answered);
    }

    /// Number of operations so far: reads and writes of blocks, images and append-only objects.
    pub fn operations(&self) -> u64 {
        let blocks: u64 = self.registers.values().map(Register::operations).sum();
        blocks + self.images.operations() + self.journals.values().map(Journal::operations).sum::<u64>()
    }

    /// Checks that clients saw only what a single copy of each block could have shown them, with operations
    /// carried out one after the other.
    pub fn check(&self) -> Result<(), String> {
        for (block, register) in &self.registers {
            register.check().map_err(|fault| {
                format!("block {} of object.{} is not linearizable: {fault}", block.block, block.object)
            })?;
        }
        self.images.check()
    }

    /// Checks the state that a monitor has reached against the other monitors' states, and its blocklist
    /// against earlier ones.
    pub fn monitor_state(&mut self, mon: u16, state: &ClusterState, now: Instant) -> Result<(), String> {
        let (version, hash) = (state.version(), state.hash());
        if *self.states.entry(version).or_insert(hash) != hash {
            return Err(format!("mon.{mon} differs from the others at version {version}"));
        }
        let map = state.osd_map();
        if !self.maps.contains_key(&map.epoch)
            && let Some((who, _)) =
                self.shut_out.iter().find(|(who, end)| **end > now && !map.blocklist.contains_key(who))
        {
            return Err(format!("the blocklist entry of {who} expired early, in the map of {}", map.epoch));
        }
        for who in map.blocklist.keys() {
            self.blocked.entry(who.clone()).or_insert(map.epoch);
            // The leader's clock may run up to 1 % fast.
            let for_ms = state.block(who).map_or(0, |block| block.for_ms / 100 * 99);
            self.shut_out.entry(who.clone()).or_insert(now + Duration::from_millis(for_ms));
        }
        if let Some((newest, before)) = self.maps.last_key_value()
            && *newest < map.epoch
        {
            placement::check((newest.next() == map.epoch).then_some(before), map)?;
            for (&osd, old, new) in before.osds.changes(&map.osds) {
                let (was_up, is_up) = (old.is_some_and(|info| info.up), new.is_some_and(|info| info.up));
                if was_up != is_up {
                    self.moves.push((now, osd, is_up));
                }
            }
        }
        let known = self.maps.entry(map.epoch).or_insert_with(|| map.clone());
        if known != map {
            return Err(format!("mon.{mon} has another OSD map {} than the others", map.epoch));
        }
        let map = state.mon_map();
        let known = self.mon_maps.entry(map.epoch).or_insert_with(|| map.clone());
        if known != map {
            return Err(format!("mon.{mon} has another monitor map {} than the others", map.epoch));
        }
        Ok(())
    }

    /// Checks that a map used by `who` is one that the monitors have made.
    pub fn map(&self, who: &str, map: &OsdMap) -> Result<(), String> {
        match self.maps.get(&map.epoch) {
            Some(known) if known == map => Ok(()),
            Some(_) => Err(format!("{who} has another OSD map {} than the monitors", map.epoch)),
            None => Err(format!("{who} has OSD map {}, which no monitor has made", map.epoch)),
        }
    }

    /// The newest monitor map that any monitor has reached.
    pub fn mon_map(&self) -> Option<&MonMap> {
        self.mon_maps.last_key_value().map(|(_, map)| map)
    }

    /// The newest state version that any monitor has reached.
    pub fn newest_version(&self) -> Option<u64> {
        self.states.last_key_value().map(|(version, _)| *version)
    }

    /// The newest OSD map that any monitor has reached.
    pub fn newest_map(&self) -> Option<&OsdMap> {
        self.maps.values().next_back()
    }

    /// The newest OSD map epoch that any monitor has reached.
    pub fn newest_epoch(&self) -> Epoch {
        self.maps.last_key_value().map_or(Epoch(0), |(epoch, _)| *epoch)
    }
}
