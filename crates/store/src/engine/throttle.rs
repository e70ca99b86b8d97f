//! Write throttle during a commit of the index (`docs/internals/store.md`).
//!
//! Only the end of the commit frees log space. Writers that used up the rest early would stand still until then, which
//! takes seconds if the index is much larger than its cache. So they get the rest as the commit advances.

/// Entries from which on a commit tells what the next one costs. In a smaller one, fixed work prevails.
const TYPICAL_ENTRIES: u64 = 1024;

/// Work is counted in the steps of [`crate::pace::Pace`].
#[derive(Debug)]
pub(super) struct Throttle {
    /// Changed entries of the running checkpoint.
    pub entries: u64,
    /// Steps and entries of the last typical commit.
    cost: (u64, u64),
    /// The running commit, if it throttles.
    commit: Option<Commit>,
}

#[derive(Debug)]
struct Commit {
    first_step: u64,
    /// Used and free bytes of the log at its start.
    used: u64,
    room: u64,
    /// Used bytes from which on writers wait. It rises only in a turn, so a writer that waits gets one.
    limit: u64,
}

impl Default for Throttle {
    fn default() -> Self {
        // An entry is changed, and its page is copied and written.
        Throttle { entries: 0, cost: (3, 1), commit: None }
    }
}

impl Throttle {
    pub fn begin(&mut self, step: u64, used: u64, room: u64) {
        self.commit = Some(Commit { first_step: step, used, room, limit: used + room / 4 });
    }

    /// A quarter of the room is free at once, and half of it comes with the expected work. The last quarter never
    /// runs out: it is for a commit that takes longer, or is repeated because the index grows.
    pub fn advance(&mut self, step: u64) {
        let Some(Commit { first_step, used, room, limit }) = &mut self.commit else { return };
        let (done, expected) = (step - *first_step, (self.entries * self.cost.0 / self.cost.1).max(1));
        *limit = *used
            + if done <= expected {
                *room / 4 + *room / 2 * done / expected
            } else {
                *room - *room / 4 * expected / done
            };
    }

    pub fn end(&mut self, step: u64) {
        if let Some(commit) = self.commit.take().filter(|_| self.entries >= TYPICAL_ENTRIES) {
            self.cost = (step - commit.first_step, self.entries);
        }
    }

    /// Whether writers wait if the log has this many bytes.
    pub fn holds(&self, used: u64) -> bool {
        self.commit.as_ref().is_some_and(|commit| used > commit.limit)
    }
}

#[cfg(test)]
mod tests {
    use crate::device::Wait;
    use crate::device::sim::SimDevice;
    use crate::engine::runner::{IndexRunner, Inline};
    use crate::engine::{Engine, fixture};
    use crate::error::StoreError;
    use crate::index::{Batch, Index};
    use crate::{Edit, Op, Transaction};
    use bytes::Bytes;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

    const ENTRIES: u32 = 2_000;

    /// Withholds the result of a commit while the flag is set.
    #[derive(Debug)]
    struct Slow(Inline, Arc<AtomicBool>);

    impl IndexRunner for Slow {
        fn start(&mut self, index: &Arc<Index>, batch: Batch) {
            self.0.start(index, batch);
        }

        fn finished(&mut self) -> Option<Result<u64, StoreError>> {
            if self.1.load(Relaxed) { None } else { self.0.finished() }
        }
    }

    /// Writes until a write has to wait. Returns how many have become durable.
    fn write_until_held(engine: &mut Engine<SimDevice>) -> usize {
        let mut events = Vec::new();
        loop {
            if engine.unfinished() == 0 {
                let ops = vec![fixture::write("other", 0, vec![2; 4096])];
                engine.submit(0, Transaction { ops }).unwrap();
            }
            let before = events.len();
            for _ in 0..20 {
                engine.poll(Wait::No, &mut events).unwrap();
            }
            if events.len() == before {
                return before;
            }
        }
    }

    #[test]
    fn writes_go_on_through_a_slow_commit() {
        let (mut engine, _) = fixture::store(1 << 30);
        engine.pace_checkpoints();
        let is_slow = Arc::new(AtomicBool::new(true));
        engine.runner = Box::new(Slow(Inline::default(), Arc::clone(&is_slow)));
        let entries = (0..ENTRIES).map(|n| (n.to_be_bytes().to_vec().into(), Bytes::new())).collect();
        let edit = Op::edit(fixture::PG, fixture::object("object"), Edit::OmapSet(entries));
        fixture::commit(&mut engine, vec![edit]);
        engine.request_checkpoint();
        while !engine.checkpointing.is_committing() {
            engine.poll(Wait::Event, &mut Vec::new()).unwrap();
        }
        assert!(write_until_held(&mut engine) > 0);
        // It takes three times the expected work.
        for part in 0..9 {
            assert!(engine.wants_turns() && !engine.state.index().pace.is_on());
            (0..ENTRIES).for_each(|_| engine.state.index().pace.rest());
            engine.begin_turn();
            assert!(write_until_held(&mut engine) > 0, "no write in part {part}");
        }
        is_slow.store(false, Relaxed);
        for _ in 0..20 {
            engine.poll(Wait::No, &mut Vec::new()).unwrap();
        }
        assert_eq!(engine.unfinished(), 0, "the end of the commit needs no turn");
    }
}
