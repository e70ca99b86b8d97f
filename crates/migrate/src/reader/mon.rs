//! The newest OSD map, from the checkpoints and Paxos logs of the monitors.

use crate::reader::codec::{Reader, malformed, require};
use crate::reader::error::damaged;
use crate::reader::map::{Increment, OsdMap, Pool, skip_addr};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

/// Start of a log file: magic and version 2.
const LOG_HEADER: &[u8; 10] = b"cairnmon\x02\0";
const FRAME_MAGIC: &[u8] = b"CMLF";
/// Version of entries and of the state.
const VERSION: u16 = 2;

/// Whether a monitor's data directory has the format of 8da68bb. `None` if it has no readable log.
pub fn is_old_monitor(dir: &Path) -> Option<bool> {
    let mut header = [0; LOG_HEADER.len()];
    File::open(newest_log(dir).ok()?).ok()?.read_exact(&mut header).ok()?;
    (header[..8] == LOG_HEADER[..8]).then_some(header == *LOG_HEADER)
}

fn newest_log(dir: &Path) -> io::Result<PathBuf> {
    let mut newest = None::<u64>;
    for entry in fs::read_dir(dir)? {
        newest =
            newest.max(entry?.file_name().to_str().and_then(|name| name.strip_prefix("log.")?.parse().ok()));
    }
    Ok(dir.join(format!("log.{}", newest.ok_or_else(|| damaged("it has no log"))?)))
}

/// A value that a monitor has accepted for a slot.
struct Accepted {
    /// Round and leader.
    ballot: (u64, u32),
    /// The slot at which an entry was proposed, and its bytes. `None` if the slot does not change the state.
    entry: Option<(u64, Vec<u8>)>,
}

/// Where a checkpoint is, and how it is verified.
#[derive(Clone, Copy)]
struct CheckpointRef {
    number: u64,
    slot: u64,
    crc32: u32,
}

/// What a log file says.
#[derive(Default)]
pub(crate) struct Log {
    accepted: BTreeMap<u64, Accepted>,
    decided: u64,
    /// Number of slots after which a proposal is void.
    window: u64,
    checkpoint: Option<CheckpointRef>,
}

fn skip_mon_map(from: &mut Reader) -> io::Result<()> {
    let member = |from: &mut Reader| {
        let (_name, _id) = (from.bytes()?, from.u32()?);
        from.list(skip_addr).map(drop)
    };
    let (_epoch, _fsid, _times, _next_id) = (from.u32()?, from.take(16)?, from.take(16)?, from.u32()?);
    from.list(member)?;
    from.option(|change| change.skip(4).and_then(|()| member(change))).map(drop)
}

fn skip_mgr_map(from: &mut Reader) -> io::Result<()> {
    let mgr = |from: &mut Reader| {
        from.bytes()?;
        skip_addr(from)?;
        from.skip(8)
    };
    let (_epoch, _active, _standbys) = (from.u32()?, from.option(mgr)?, from.list(mgr)?);
    Ok(())
}

/// Takes a frame: its sequence number and its body.
fn frame<'a>(from: &mut Reader<'a>) -> io::Result<(u64, &'a [u8])> {
    require(from.take(4)? == FRAME_MAGIC)?;
    let (head, crc32) = (from.take(12)?, from.u32()?);
    let mut fields = Reader(head);
    let (sequence, body) = (fields.u64()?, from.take(fields.u32()? as usize)?);
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(head);
    hasher.update(body);
    require(hasher.finalize() == crc32).map(|()| (sequence, body))
}

impl Log {
    pub fn decode(bytes: &[u8]) -> io::Result<Log> {
        let mut rest = bytes.strip_prefix(LOG_HEADER).ok_or_else(|| damaged("its log has another format"))?;
        let (mut log, mut expected) = (Log::default(), 0);
        loop {
            let mut from = Reader(rest);
            let Ok((sequence, body)) = frame(&mut from) else { break };
            require(sequence == expected)?;
            if sequence == 0 {
                log.base(body)?
            } else {
                log.batch(body)?
            }
            (rest, expected) = (from.0, expected + 1);
        }
        // A crash may tear the last frame. One with a later frame behind it was durable once.
        let mut starts = (0..rest.len()).filter(|at| rest[*at..].starts_with(FRAME_MAGIC));
        let is_later = |at: usize| frame(&mut Reader(&rest[at..])).is_ok_and(|(later, _)| later >= expected);
        if expected == 0 || starts.any(is_later) {
            return Err(damaged(format!("its log is damaged at byte {}", bytes.len() - rest.len())));
        }
        Ok(log)
    }

    /// Takes the body of the first frame.
    pub fn base(&mut self, body: &[u8]) -> io::Result<()> {
        let from = &mut Reader(body);
        let (_fsid, _kind, _name, _id) = (from.take(16)?, from.u32()?, from.bytes()?, from.u32()?);
        skip_mon_map(from)?;
        let _promised = from.take(12)?;
        from.list(|from| from.skip(8).and_then(|()| self.accept(from)))?;
        self.decided = from.u64()?;
        self.ledger(from)?;
        self.end_of_frame(from)
    }

    /// Takes the body of any later frame.
    pub fn batch(&mut self, body: &[u8]) -> io::Result<()> {
        let from = &mut Reader(body);
        from.list(|from| match from.u32()? {
            // A promise.
            0 => from.skip(12),
            1 => self.accept(from),
            2 => from.u64().map(|slot| self.decided = self.decided.max(slot)),
            // The log is trimmed.
            3 => self.ledger(from),
            // A state is installed. The frame's checkpoint has it.
            4 => self.ledger(from).and_then(|()| from.bytes().map(drop)),
            _ => Err(malformed()),
        })?;
        self.end_of_frame(from)
    }

    fn end_of_frame(&mut self, from: &mut Reader) -> io::Result<()> {
        if from.bool()? {
            let (number, slot, _len, crc32) = (from.u64()?, from.u64()?, from.u64()?, from.u32()?);
            self.checkpoint = Some(CheckpointRef { number, slot, crc32 });
        }
        from.end()
    }

    fn accept(&mut self, from: &mut Reader) -> io::Result<()> {
        let (slot, ballot) = (from.u64()?, (from.u64()?, from.u32()?));
        let entry = match from.u32()? {
            0 => None,
            1 => {
                let (_id, born) = (from.take(16)?, from.u64()?);
                match from.u32()? {
                    0 => Some((born, from.bytes()?.to_vec())),
                    // A monitor joins or leaves.
                    1 => from.skip(8).map(|()| None)?,
                    _ => return Err(malformed()),
                }
            }
            _ => return Err(malformed()),
        };
        self.accepted.insert(slot, Accepted { ballot, entry });
        Ok(())
    }

    /// Takes the summary of a decided prefix, which replaces its entries.
    fn ledger(&mut self, from: &mut Reader) -> io::Result<()> {
        let (slot, _hash, _alpha, window) = (from.u64()?, from.u64()?, from.u64()?, from.u64()?);
        let _memberships = from.list(|from| from.skip(8).and_then(|()| from.skip_list(4)))?;
        let _highest_member = from.u32()?;
        let _recent = from.list(|from| from.skip(24).and_then(|()| from.option(Reader::u32)))?;
        self.accepted.retain(|later, _| *later > slot);
        (self.window, self.decided) = (window, self.decided.max(slot));
        Ok(())
    }
}

/// The part of the monitors' state that a conversion needs.
pub(crate) struct State {
    version: u64,
    pub map: OsdMap,
    /// Lowest `min_size` of each pool in the maps that the monitors have kept.
    pub lowest_min_size: BTreeMap<i64, u8>,
}

impl State {
    pub fn decode(bytes: &[u8]) -> io::Result<State> {
        let from = &mut Reader(bytes);
        require(from.u16()? == VERSION)?;
        let version = from.u64()?;
        skip_mon_map(from)?;
        skip_mgr_map(from)?;
        let mut state = State { version, map: OsdMap::decode(from)?, lowest_min_size: BTreeMap::new() };
        state.note(state.map.pools.clone());
        from.list(|from| {
            from.skip(4)?;
            OsdMap::decode(from).map(|map| state.note(map.pools))
        })?;
        from.list(|from| {
            from.skip(4)?;
            Increment::decode(from).map(|change| state.note(change.pools))
        })?;
        Ok(state)
    }

    fn note(&mut self, pools: impl IntoIterator<Item = (i64, Pool)>) {
        for (id, pool) in pools {
            let lowest = self.lowest_min_size.entry(id).or_insert(pool.min_size);
            *lowest = pool.min_size.min(*lowest);
        }
    }

    pub fn apply(&mut self, entry: &[u8]) -> io::Result<()> {
        let from = &mut Reader(entry);
        require(from.u16()? == VERSION)?;
        let (version, _made) = (from.u64()?, from.u64()?);
        // An entry that was made for another version of the state is void.
        if self.version.checked_add(1) != Some(version) {
            return Ok(());
        }
        self.version = version;
        let Some(change) = from.option(Increment::decode)? else { return Ok(()) };
        self.note(change.pools.clone());
        self.map.apply(change)
    }

    /// Applies the slots after `slot`. A slot that no monitor knows as decided gets the value of the highest
    /// ballot, as from a new leader: a client may have seen its result.
    fn replay(&mut self, mut slot: u64, logs: &[Log]) -> io::Result<()> {
        while let Some(next) = slot.checked_add(1) {
            slot = next;
            let values = logs.iter().filter_map(|log| Some((log, log.accepted.get(&slot)?)));
            let Some((log, value)) = values.max_by_key(|(log, value)| (slot <= log.decided, value.ballot))
            else {
                break;
            };
            if let Some((born, entry)) = &value.entry
                && *born < slot
                && slot <= born.saturating_add(log.window)
            {
                self.apply(entry)?;
            }
        }
        if logs.iter().any(|log| log.decided >= slot) {
            Err(damaged(format!("no monitor has entry {slot} of the log")))
        } else {
            Ok(())
        }
    }

    /// Reads the monitors with these data directories. Those that are damaged are left out and added to `faults`.
    pub fn read(dirs: &[PathBuf], faults: &mut Vec<String>) -> io::Result<State> {
        let (mut logs, mut newest) = (Vec::new(), None::<(u64, State)>);
        for dir in dirs {
            let mut read = || {
                let log = Log::decode(&fs::read(newest_log(dir)?)?)?;
                let checkpoint = log.checkpoint;
                logs.push(log);
                let Some(CheckpointRef { number, slot, crc32 }) = checkpoint else { return Ok(()) };
                let bytes = fs::read(dir.join(format!("checkpoint.{number}")))?;
                if crc32fast::hash(&bytes) != crc32 {
                    return Err(damaged("its checkpoint has a wrong checksum"));
                }
                if newest.as_ref().is_none_or(|(known, _)| *known < slot) {
                    newest = Some((slot, State::decode(&bytes)?));
                }
                Ok(())
            };
            if let Err(error) = read() {
                faults.push(format!("cannot read {}: {error}", dir.display()));
            }
        }
        let none = || damaged(faults.first().map_or("no monitor has a checkpoint", String::as_str));
        let (slot, mut state) = newest.ok_or_else(none)?;
        state.replay(slot, &logs)?;
        Ok(state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An entry that makes this version, and this epoch of the map with `pool_max` set.
    fn entry(version: u64, epoch: u32, pool_max: i64) -> Vec<u8> {
        let head = [&VERSION.to_le_bytes()[..], &version.to_le_bytes(), &[0; 8], &[1], &epoch.to_le_bytes()];
        [&head.concat()[..], &[0; 16 + 8 + 3], &[1], &pool_max.to_le_bytes(), &[0; 11 * 8]].concat()
    }

    fn log(decided: u64, slots: &[(u64, u64, Vec<u8>)]) -> Log {
        let value = |(slot, round, entry): &(u64, u64, Vec<u8>)| {
            (*slot, Accepted { ballot: (*round, 0), entry: Some((0, entry.clone())) })
        };
        Log { accepted: slots.iter().map(value).collect(), decided, window: 100, checkpoint: None }
    }

    fn pool_max(logs: &[Log]) -> io::Result<i64> {
        let map =
            OsdMap { pool_max: 0, pools: BTreeMap::new(), osds: BTreeMap::new(), epoch: 0, fsid: [0; 16] };
        let mut state = State { version: 0, map, lowest_min_size: BTreeMap::new() };
        state.replay(0, logs).map(|()| state.map.pool_max)
    }

    #[test]
    fn an_undecided_slot_gets_the_value_of_the_highest_ballot() {
        let logs = [1, 3, 2].map(|round| log(0, &[(1, round, entry(1, 1, round as i64))]));
        assert_eq!(pool_max(&logs).unwrap(), 3);
    }

    #[test]
    fn an_entry_for_another_version_is_void() {
        assert_eq!(pool_max(&[log(2, &[(1, 1, entry(1, 1, 5)), (2, 1, entry(1, 1, 6))])]).unwrap(), 5);
    }

    #[test]
    fn a_decided_slot_that_no_monitor_has_is_an_error() {
        assert!(pool_max(&[log(2, &[(2, 1, entry(2, 2, 5))])]).is_err());
    }
}
