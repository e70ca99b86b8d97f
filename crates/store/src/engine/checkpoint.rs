//! Checkpoints bring the index up to date with the log, so that log space and freed blocks can be reused.
//! Writers continue meanwhile.

use super::throttle::Throttle;
use super::{Engine, Purpose};
use crate::canary::Canary;
use crate::device::{Device, Io};
use crate::error::StoreError;
use crate::index::Batch;
use crate::limits::{CHECKPOINT_ENTRIES, CHECKPOINT_LOG_SHARE, REPLAY_BYTES_MAX};
use crate::pace::TURN_BLOCKS;
use crate::state::{Ahead, Freed};

/// Changes are listed ahead during this last share (1 / n) of the way to a checkpoint. A transaction then lists as many of
/// each kind, so they suffice for all.
const AHEAD_SHARE: u64 = 16;
/// Bytes of the log for each transaction between two such steps, and the most of these transactions.
const STRIDE_LOG_BYTES: u64 = 16 << 20;
const STRIDE_MAX: u64 = 16;

/// State of the running checkpoint.
#[derive(Debug, Default)]
pub struct Checkpointing {
    step: Step,
    /// Whether a checkpoint was requested, whatever the state of the log.
    wanted: bool,
    /// Position of the oldest evicted block that the running checkpoint stores.
    oldest_evicted: Option<u32>,
    /// Whether the running checkpoint was requested.
    was_wanted: bool,
    /// Blocks that the checkpoint may still write in place in this turn; `None` if nobody gives turns.
    pub turn_blocks: Option<usize>,
    /// The last transaction that [`Engine::checkpoint_if_quiet`] has seen, and how many calls have seen it again.
    quiet: (u64, u64),
    throttle: Throttle,
    /// Transaction after which [`Engine::list_ahead`] has its next step.
    ahead_at: u64,
}

#[derive(Debug, Default)]
enum Step {
    #[default]
    None,
    /// Waits until everything up to the cut is durable and in place.
    InPlace { cut: u64, batch: Batch, freed: Vec<Freed> },
    /// Waits for the flush of the data in place.
    Flushing { cut: u64, batch: Batch, freed: Vec<Freed> },
    /// Waits until the index is committed.
    Committing { cut: u64, freed: Vec<Freed> },
}

impl Checkpointing {
    pub fn is_committing(&self) -> bool {
        matches!(self.step, Step::Committing { .. })
    }

    pub fn is_running(&self) -> bool {
        self.wanted || !matches!(self.step, Step::None)
    }

    /// A number that changes with every step.
    pub fn step(&self) -> usize {
        match self.step {
            Step::None => usize::from(self.wanted),
            Step::InPlace { .. } => 2,
            Step::Flushing { .. } => 3,
            Step::Committing { .. } => 4,
        }
    }
}

impl<D: Device> Engine<D> {
    /// Requests a checkpoint of everything sequenced so far. If one is running, another follows it.
    pub fn request_checkpoint(&mut self) {
        self.checkpointing.wanted = true;
    }

    /// Requests a checkpoint if the log has transactions, but has got none during the last `calls` calls. The usage of
    /// the index is exact after it.
    pub fn checkpoint_if_quiet(&mut self, calls: u64) {
        let (seq, repeats) = self.checkpointing.quiet;
        let repeats = if seq == self.last_seq { repeats + 1 } else { 0 };
        self.checkpointing.quiet = (self.last_seq, repeats);
        if repeats == calls && self.log.usage().0 > 0 {
            self.request_checkpoint();
        }
    }

    /// Whether a checkpoint is running or requested, or space that it freed is still being returned.
    pub fn is_checkpointing(&self) -> bool {
        self.has_checkpoint_to_finish() || self.is_discarding()
    }

    /// Whether a checkpoint is running or requested.
    ///
    /// Closing the store waits for this. It does not wait until the freed space is returned to the medium
    /// afterwards, which may take minutes.
    pub fn has_checkpoint_to_finish(&self) -> bool {
        self.checkpointing.is_running()
    }

    /// Lets checkpoints for which nothing waits work in turns. The caller must then call
    /// [`Self::begin_turn`] while [`Self::wants_turns`].
    pub(crate) fn pace_checkpoints(&mut self) {
        self.checkpointing.turn_blocks = Some(0);
    }

    /// Whether the running checkpoint needs [`Self::begin_turn`] to go on.
    pub(crate) fn wants_turns(&self) -> bool {
        (matches!(self.checkpointing.step, Step::InPlace { .. }) && self.is_paced()) || self.is_throttled()
    }

    /// Whether transactions wait for the commit of the index to advance.
    pub(super) fn is_throttled(&self) -> bool {
        self.checkpointing.throttle.holds(self.log.usage().0 + self.staged_bytes) && !self.queue.is_empty()
    }

    pub(crate) fn begin_turn(&mut self) {
        self.checkpointing.turn_blocks = Some(TURN_BLOCKS);
        self.checkpointing.throttle.advance(self.state.index().pace.steps());
    }

    /// Whether a checkpoint has time: nobody has requested it, and transactions are far from waiting for memory or
    /// for space.
    pub(super) fn is_paced(&self) -> bool {
        let Checkpointing { wanted, was_wanted, turn_blocks, .. } = self.checkpointing;
        let (used, len) = self.log.usage();
        let is_behind = self.starved
            || self.is_throttled()
            || self.is_writing_back
            || used > len / 4 * 3
            || self.log.replay_bytes() > REPLAY_BYTES_MAX / 4 * 3
            || self.state.dirty_entries() > CHECKPOINT_ENTRIES;
        turn_blocks.is_some() && !(wanted || was_wanted || is_behind || self.is_resting)
    }

    fn is_checkpoint_due(&self) -> bool {
        let (used, len) = self.log.usage();
        // A sweep lets writers pin most of the log.
        let gain = if self.superblock.has_flash_log() { len / 16 } else { len / 4 };
        self.checkpointing.wanted
            || self.starved
            || self.log.replay_bytes() * CHECKPOINT_LOG_SHARE > len.min(REPLAY_BYTES_MAX)
            || (used * CHECKPOINT_LOG_SHARE > len && used > self.pinned_bytes() + gain)
            || self.state.dirty_entries() > CHECKPOINT_ENTRIES
            // Make freed blocks available before they are needed.
            || self.state.freed_blocks() > self.state.alloc.free_blocks() / 4 + 256
    }

    /// Spreads the listing of deltas over the last transactions before a checkpoint. At its start, that would hold up all
    /// requests for milliseconds.
    #[inline(never)]
    fn list_ahead(&mut self) {
        let len = self.log.usage().1;
        let stride = (len / STRIDE_LOG_BYTES).clamp(1, STRIDE_MAX);
        let transactions = stride + self.last_seq - self.checkpointing.ahead_at;
        self.checkpointing.ahead_at = self.last_seq + stride;
        let is_near = |amount: u64, limit: u64| amount > limit - limit / AHEAD_SHARE;
        if is_near(self.log.replay_bytes() * CHECKPOINT_LOG_SHARE, len.min(REPLAY_BYTES_MAX))
            || is_near(self.state.dirty_entries() as u64, CHECKPOINT_ENTRIES as u64)
        {
            let most = (transactions.min(4 * stride) * AHEAD_SHARE) as usize;
            self.state.list_ahead(Ahead { most, spared: (2 * AHEAD_SHARE * (stride - 1)) as usize });
        }
    }

    /// Whether nothing may be sequenced before a checkpoint has begun. That waits until all blocks are evicted, or it
    /// would wait for a hard disk to place them.
    pub(super) fn awaits_checkpoint(&self) -> bool {
        self.superblock.has_flash_log()
            && matches!(self.checkpointing.step, Step::None)
            && self.is_checkpoint_due()
    }

    pub(super) fn step_checkpoint(&mut self) {
        if self.failure.is_some() {
            return;
        }
        if self.checkpointing.is_running() {
            self.state.index().pace.set(self.is_paced());
        }
        self.checkpointing.step = match std::mem::take(&mut self.checkpointing.step) {
            Step::None if self.superblock.has_flash_log() && self.durable_seq < self.last_seq => Step::None,
            Step::None if self.is_checkpoint_due() => {
                self.checkpointing.was_wanted = std::mem::take(&mut self.checkpointing.wanted);
                let cut = self.last_seq;
                self.checkpointing.throttle.entries = self.state.dirty_entries() as u64;
                let (batch, freed) = self.state.take_batch(cut + 1, 0);
                self.state.pending.begin_checkpoint(cut);
                self.checkpointing.oldest_evicted =
                    self.state.pending.evicted().oldest().map(|oldest| oldest.position);
                self.counters.checkpoints += 1;
                if Canary::EarlyTrim.is_on() {
                    self.log.trim(cut);
                }
                Step::InPlace { cut, batch, freed }
            }
            Step::None if self.last_seq >= self.checkpointing.ahead_at => {
                self.list_ahead();
                Step::None
            }
            Step::InPlace { cut, batch, freed } => {
                let in_place = self.state.pending.is_checkpoint_in_place();
                if self.durable_seq >= cut && (in_place || Canary::CheckpointBeforeData.is_on()) {
                    // The index library flushes before its commit takes effect, and that flush covers these
                    // blocks too. (So no test detects a canary that leaves this flush out.) But that is an
                    // implementation detail of the library.
                    self.counters.flushes += 1;
                    self.queue_io(Purpose::CheckpointFlush, Io::Flush);
                    Step::Flushing { cut, batch, freed }
                } else {
                    Step::InPlace { cut, batch, freed }
                }
            }
            Step::Committing { cut, freed } => match self.runner.finished() {
                None => Step::Committing { cut, freed },
                Some(Err(error)) => {
                    self.hurry_discards();
                    match self.state.grow_index(&mut self.superblock, error) {
                        Ok(batch) => {
                            self.runner.start(self.state.index(), batch);
                            Step::Committing { cut, freed }
                        }
                        Err(error) => {
                            self.fail(error);
                            Step::None
                        }
                    }
                }
                Some(Ok(index_bytes)) => {
                    if let Err(error) = self.committed(cut, freed, index_bytes) {
                        self.fail(error);
                    }
                    Step::None
                }
            },
            step => step,
        };
    }

    pub(super) fn checkpoint_flushed(&mut self) {
        self.checkpointing.step = match std::mem::take(&mut self.checkpointing.step) {
            Step::Flushing { cut, batch, freed } => self.commit_index(cut, batch, freed),
            step => step,
        };
    }

    fn commit_index(&mut self, cut: u64, mut batch: Batch, freed: Vec<Freed>) -> Step {
        batch.checkpoint.log_position = self.log.position_after(cut);
        if self.checkpointing.turn_blocks.is_some() {
            let (used, len) = self.log.usage();
            let longest = self.log.record_bytes(self.body_bytes_max());
            let room = (len - used).saturating_sub(longest);
            let room = room.min(REPLAY_BYTES_MAX.saturating_sub(self.log.replay_bytes()));
            self.checkpointing.throttle.begin(self.state.index().pace.steps(), used, room);
        }
        self.runner.start(self.state.index(), batch);
        Step::Committing { cut, freed }
    }

    fn committed(&mut self, cut: u64, freed: Vec<Freed>, index_bytes: u64) -> Result<(), StoreError> {
        self.checkpointing.throttle.end(self.state.index().pace.steps());
        self.state.committed(index_bytes)?;
        self.state.pending.end_checkpoint();
        self.log.trim(cut);
        self.log.keep_from(self.checkpointing.oldest_evicted.filter(|_| !Canary::TrimEvicted.is_on()));
        // The commit may have moved the mirror.
        self.audit.is_active = true;
        self.starved = false;
        self.give_back(freed);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{CHECKPOINT_ENTRIES, TURN_BLOCKS};
    use crate::device::Wait;
    use crate::device::sim::SimDevice;
    use crate::engine::runner::Inline;
    use crate::engine::{Engine, fixture};
    use crate::{Edit, Op};
    use bytes::Bytes;
    use std::sync::Arc;

    fn set(entries: &[(&'static str, &'static str)]) -> Op {
        let entries = entries.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect();
        Op::edit(fixture::PG, fixture::object("object"), Edit::OmapSet(entries))
    }

    fn remove(keys: &[&'static str]) -> Op {
        let keys = keys.iter().map(|key| (*key).into()).collect();
        Op::edit(fixture::PG, fixture::object("object"), Edit::OmapRemove(keys))
    }

    /// Checks the entries listed from the start, listed from after the first, and looked up one by one.
    fn check(engine: &mut Engine<SimDevice>, expected: &[(&str, &str)]) {
        let object = fixture::object("object");
        let text = |found: Vec<(Bytes, Bytes)>| -> Vec<(String, String)> {
            let text = |bytes: Bytes| String::from_utf8(bytes.to_vec()).unwrap();
            found.into_iter().map(|(key, value)| (text(key), text(value))).collect()
        };
        let expected: Vec<_> = expected.iter().map(|(k, v)| (k.to_string(), v.to_string())).collect();
        let all = engine.omap_list(fixture::PG, &object, None, 100).unwrap();
        assert_eq!(text(all), expected);
        let behind = engine.omap_list(fixture::PG, &object, Some(b"a"), 100).unwrap();
        let later: Vec<_> = expected.iter().filter(|(key, _)| key != "a").cloned().collect();
        assert_eq!(text(behind), later);
        let keys: Vec<Bytes> = ["a", "b", "c", "d", "e", "f"].map(Bytes::from).into();
        let got = engine.omap_get(fixture::PG, &object, &keys).unwrap();
        assert_eq!(text(got), expected);
    }

    /// A store whose checkpoint has begun by itself, with 256 blocks to write in place.
    fn paced() -> Engine<SimDevice> {
        let (mut engine, _) = fixture::store(1 << 30);
        engine.pace_checkpoints();
        for block in 0..256 {
            fixture::commit(&mut engine, vec![fixture::write("object", block * 4096, vec![1; 4096])]);
        }
        let entries =
            (0..=CHECKPOINT_ENTRIES as u32).map(|n| (n.to_be_bytes().to_vec().into(), Bytes::new()));
        fixture::commit(
            &mut engine,
            vec![Op::edit(fixture::PG, fixture::object("object"), Edit::OmapSet(entries.collect()))],
        );
        engine
    }

    fn written_blocks(engine: &mut Engine<SimDevice>) -> usize {
        for _ in 0..1_000 {
            engine.poll(Wait::Event, &mut Vec::new()).unwrap();
        }
        engine.counters().writeback_bytes as usize / 4096
    }

    #[test]
    fn a_checkpoint_that_has_time_works_in_turns() {
        let mut engine = paced();
        for turns in 0..256 / TURN_BLOCKS {
            assert_eq!(written_blocks(&mut engine), turns * TURN_BLOCKS);
            assert!(engine.wants_turns() && engine.state.index().pace.is_on());
            engine.begin_turn();
        }
        assert_eq!(written_blocks(&mut engine), 256);
        assert!(!engine.is_checkpointing() && !engine.wants_turns());
    }

    #[test]
    fn a_checkpoint_needs_no_turns_if_something_waits_or_nothing_happens() {
        let write_much = |engine: &mut Engine<SimDevice>| {
            // More than the log has room for.
            for n in 0..engine.log.usage().1 >> 14 {
                fixture::commit(engine, vec![fixture::write("other", (n % 64) << 14, vec![2; 1 << 14])]);
            }
            assert!(engine.counters().checkpoints > 1);
        };
        for hurry in [Engine::request_checkpoint, Engine::rest, write_much] {
            let mut engine = paced();
            assert!(engine.wants_turns());
            hurry(&mut engine);
            assert!(written_blocks(&mut engine) >= 256);
        }
    }

    #[test]
    fn a_checkpoint_finds_the_changes_listed_and_stores_the_last_of_each() {
        const OBJECTS: u64 = 300;
        let (mut engine, medium) = fixture::store(1 << 30);
        engine.upgrade_to(cairn_types::Level(4)).unwrap();
        let name = |step: u64| (step % OBJECTS).to_string();
        let write = |step: u64| {
            let version = Edit::SetXattrs(vec![("version".into(), step.to_le_bytes().to_vec().into())]);
            let data = fixture::write(&name(step), 0, vec![step as u8; 4096]);
            vec![data, Op::edit(fixture::PG, fixture::object(&name(step)), version)]
        };
        (0..OBJECTS).for_each(|step| fixture::commit(&mut engine, write(step)));
        fixture::checkpoint(&mut engine);

        let (before, mut step, mut unlisted) = (engine.counters().checkpoints, OBJECTS, Vec::new());
        while engine.counters().checkpoints == before {
            unlisted.push(engine.state.unlisted_heads());
            fixture::commit(&mut engine, write(step));
            step += 1;
        }
        assert_eq!(unlisted[unlisted.len() * 7 / 8], OBJECTS as usize, "too early");
        assert!(unlisted.last() <= Some(&100), "{:?}", unlisted.last());

        fixture::checkpoint(&mut engine);
        let device = SimDevice::from_image(medium.image(), Default::default());
        let mut engine = Engine::open(device, &Default::default(), Box::new(Inline::default())).unwrap();
        for step in step - OBJECTS..step {
            let stat = engine.stat(fixture::PG, &fixture::object(&name(step))).unwrap();
            assert_eq!(
                stat.xattrs.get("version").map(|version| version.to_vec()),
                Some(step.to_le_bytes().into())
            );
        }
    }

    #[test]
    fn omap_entries_are_read_during_a_checkpoint() {
        let (mut engine, _) = fixture::store(16 << 20);
        fixture::commit(&mut engine, vec![set(&[("a", "1"), ("b", "1"), ("c", "1"), ("f", "1")])]);
        fixture::checkpoint(&mut engine);
        fixture::commit(&mut engine, vec![set(&[("b", "2"), ("d", "2"), ("e", "2")]), remove(&["c"])]);
        let (batch, _) = engine.state.take_batch(engine.last_seq + 1, 0);
        check(&mut engine, &[("a", "1"), ("b", "2"), ("d", "2"), ("e", "2"), ("f", "1")]);
        fixture::commit(&mut engine, vec![set(&[("c", "3"), ("d", "3")]), remove(&["a", "e"])]);
        let now = [("b", "2"), ("c", "3"), ("d", "3"), ("f", "1")];
        check(&mut engine, &now);

        let index_bytes = Arc::clone(engine.state.index()).commit(&batch).unwrap();
        drop(batch);
        engine.state.committed(index_bytes).unwrap();
        check(&mut engine, &now);
        // Entries that leave memory step by step can still be read.
        fixture::commit(&mut engine, vec![set(&[("f", "4")])]);
        check(&mut engine, &[("b", "2"), ("c", "3"), ("d", "3"), ("f", "4")]);
        // The omap is removed as a whole, with the entries that a checkpoint has of it.
        let (batch, _) = engine.state.take_batch(engine.last_seq + 1, 0);
        fixture::commit(&mut engine, vec![Op::edit(fixture::PG, fixture::object("object"), Edit::OmapClear)]);
        check(&mut engine, &[]);
        let index_bytes = Arc::clone(engine.state.index()).commit(&batch).unwrap();
        drop(batch);
        engine.state.committed(index_bytes).unwrap();
        check(&mut engine, &[]);
    }
}
