//! What an open image knows about the gaps of its objects. Sets of parts are masks here.

use parking_lot::Mutex;
use std::collections::HashMap;

#[derive(Clone, Copy, Debug, Default)]
struct Object {
    /// Its gaps at some time, or all parts if it did not exist then.
    found: Option<u64>,
    /// Parts whose change this client has begun.
    changed: u64,
    /// Parts of which a write needs the parent's data. The next copy takes all.
    wanted: u64,
}

/// About 40 bytes for each object that was used. While nobody else writes, a part that counts as a gap is one.
#[derive(Debug, Default)]
pub struct KnownGaps(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    objects: HashMap<u64, Object>,
    generation: u64,
}

impl KnownGaps {
    /// Forgets all, also the answers that are still on their way.
    pub fn reset(&self) {
        let mut state = self.0.lock();
        state.objects = HashMap::new();
        state.generation += 1;
    }

    pub fn generation(&self) -> u64 {
        self.0.lock().generation
    }

    /// Takes the answer to a request that was sent in this generation.
    pub fn learn(&self, object: u64, gaps: u64, generation: u64) {
        let mut state = self.0.lock();
        if state.generation == generation {
            state.objects.entry(object).or_default().found.get_or_insert(gaps);
        }
    }

    pub fn of(&self, object: u64) -> Option<u64> {
        let known = *self.0.lock().objects.get(&object)?;
        Some(known.found? & !known.changed)
    }

    /// Notes a change of parts before it is sent. Returns all parts that were noted so far.
    pub fn change(&self, object: u64, parts: u64) -> u64 {
        let mut state = self.0.lock();
        let known = state.objects.entry(object).or_default();
        known.changed |= parts;
        known.changed
    }

    pub fn want(&self, object: u64, parts: u64) {
        self.0.lock().objects.entry(object).or_default().wanted |= parts;
    }

    pub fn take_wanted(&self, object: u64) -> u64 {
        self.0.lock().objects.get_mut(&object).map_or(0, |known| std::mem::take(&mut known.wanted))
    }
}
