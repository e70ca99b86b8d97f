//! What an open image knows about the gaps of its objects.

use cairn_wire::rbd::gaps::Parts;
use parking_lot::Mutex;
use std::collections::HashMap;

#[derive(Debug)]
struct Object {
    /// The parts that were never found with data, and whose change this client has not begun; `None` for none.
    left: Option<Box<Parts>>,
    /// Whether its gaps were found at some time, or that it did not exist.
    is_known: bool,
}

impl Object {
    fn left(&self) -> Parts {
        self.left.as_deref().copied().unwrap_or_default()
    }

    fn set_left(&mut self, left: Parts) {
        match &mut self.left {
            Some(own) if !left.is_empty() => **own = left,
            own => *own = None,
        }
    }
}

/// About 170 bytes for each object that was used and may have gaps. While nobody else writes, a part that counts as a
/// gap is one.
#[derive(Debug)]
pub struct KnownGaps {
    all: Parts,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    objects: HashMap<u64, Object>,
    /// Parts of which a write needs the parent's data. The next copy takes them along.
    wanted: HashMap<u64, Parts>,
    generation: u64,
}

impl KnownGaps {
    pub fn new(order: u8) -> Self {
        KnownGaps { all: Parts::all(order), state: Mutex::default() }
    }

    /// All parts of an object.
    pub fn all(&self) -> Parts {
        self.all
    }

    /// Forgets all, also the answers that are still on their way.
    pub fn reset(&self) {
        let mut state = self.state.lock();
        *state = State { generation: state.generation + 1, ..State::default() };
    }

    pub fn generation(&self) -> u64 {
        self.state.lock().generation
    }

    fn object<'a>(&self, state: &'a mut State, object: u64) -> &'a mut Object {
        state.objects.entry(object).or_insert_with(|| Object { left: Some(self.all.into()), is_known: false })
    }

    /// Takes the answer to a request that was sent in this generation.
    pub fn learn(&self, object: u64, gaps: Parts, generation: u64) {
        let mut state = self.state.lock();
        if state.generation == generation {
            let known = self.object(&mut state, object);
            known.set_left(known.left() & gaps);
            known.is_known = true;
        }
    }

    pub fn of(&self, object: u64) -> Option<Parts> {
        self.state.lock().objects.get(&object).filter(|known| known.is_known).map(Object::left)
    }

    /// Notes a change of parts before it is sent. Returns the parts that may still be gaps afterwards.
    pub fn change(&self, object: u64, parts: Parts) -> Parts {
        let mut state = self.state.lock();
        let known = self.object(&mut state, object);
        known.set_left(known.left() - parts);
        known.left()
    }

    pub fn want(&self, object: u64, parts: Parts) {
        let mut state = self.state.lock();
        let parts = parts & self.object(&mut state, object).left();
        if !parts.is_empty() {
            let wanted = state.wanted.entry(object).or_default();
            *wanted = *wanted | parts;
        }
    }

    pub fn take_wanted(&self, object: u64) -> Parts {
        self.state.lock().wanted.remove(&object).unwrap_or_default()
    }
}
