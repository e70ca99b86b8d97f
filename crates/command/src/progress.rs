//! Progress events. The process chooses who gets them: the command line draws bars, and the audit log lists the newest.

use std::cell::RefCell;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

/// How far a piece of work is.
#[derive(Clone, Debug, Default)]
pub struct State {
    /// What it does, or waits for.
    pub step: String,
    /// What it counts, such as `bytes`. `None` for a wait.
    pub unit: Option<&'static str>,
    /// How many are done.
    pub done: u64,
    /// How many there are; 0 if that is unknown.
    pub total: u64,
}

/// Gets each state of one piece of work, and is dropped at its end.
pub type Follower = Box<dyn FnMut(&State) + Send>;

/// Who gets the events of this process.
pub struct Observer {
    /// Called when a piece of work begins.
    pub follow: fn(&State) -> Follower,
    /// Gets what the operator should know, though it is not the result.
    pub note: fn(&str),
}

static OBSERVER: OnceLock<Observer> = OnceLock::new();

/// Sets the observer. Only the first call counts.
pub fn observe(observer: Observer) {
    OBSERVER.get_or_init(|| observer);
}

/// Most notes that the caller of an action gets.
const NOTES_MAX: usize = 32;

tokio::task_local!(static NOTES: RefCell<Vec<String>>);

/// Runs an action, and also returns its notes.
pub async fn with_notes<T>(action: impl Future<Output = T>) -> (T, Vec<String>) {
    NOTES.scope(RefCell::default(), async { (action.await, NOTES.with(RefCell::take)) }).await
}

/// The notes of the current action so far.
pub fn notes() -> Vec<String> {
    NOTES.try_with(|notes| notes.borrow().clone()).unwrap_or_default()
}

tokio::task_local!(static MIRROR: Arc<Mutex<State>>);

/// Runs an action, and keeps the newest state of its pieces of work in `latest`.
pub fn mirrored<T>(latest: Arc<Mutex<State>>, action: impl Future<Output = T>) -> impl Future<Output = T> {
    MIRROR.scope(latest, action)
}

/// Tells the operator something, or else the log. An action that repeats a step says it once.
pub fn note(text: &str) {
    let is_repeated = NOTES.try_with(|notes| {
        let mut notes = notes.borrow_mut();
        let is_repeated = notes.iter().any(|known| known == text);
        if !is_repeated && notes.len() < NOTES_MAX {
            notes.push(text.to_owned());
        }
        is_repeated
    });
    if is_repeated.unwrap_or(false) {
        return;
    }
    match OBSERVER.get() {
        Some(observer) => (observer.note)(text),
        None => tracing::warn!("{text}"),
    }
}

/// Shows the operator of a command what is about to happen. Callers of the API find that in the result.
pub fn show(text: &str) {
    OBSERVER.get().iter().for_each(|observer| (observer.note)(text));
}

/// A piece of work in progress, until it is dropped.
pub struct Progress(Mutex<Option<(State, Follower)>>);

/// Begins a wait.
pub fn spinner() -> Progress {
    Progress::begin(State::default())
}

/// Begins work whose length is set later. `unit` is `bytes`, or the name of the items counted.
pub fn bar(step: &str, unit: &'static str) -> Progress {
    Progress::begin(State { step: step.to_owned(), unit: Some(unit), ..State::default() })
}

impl Progress {
    /// Work that nobody follows.
    pub fn hidden() -> Progress {
        Progress(Mutex::new(None))
    }

    fn begin(state: State) -> Progress {
        let mut follower = OBSERVER.get().map(|observer| (observer.follow)(&state));
        if let Ok(latest) = MIRROR.try_with(Arc::clone) {
            let mut observer = follower.take();
            follower = Some(Box::new(move |state| {
                latest.lock().unwrap_or_else(PoisonError::into_inner).clone_from(state);
                observer.iter_mut().for_each(|observer| observer(state));
            }));
        }
        Progress(Mutex::new(follower.map(|follower| (state, follower))))
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        if let Some((state, follower)) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner) {
            change(state);
            follower(state);
        }
    }

    /// Sets [`State::step`].
    pub fn set_message(&self, step: impl Into<String>) {
        self.update(|state| state.step = step.into());
    }

    /// Sets [`State::total`].
    pub fn set_length(&self, total: u64) {
        self.update(|state| state.total = total);
    }

    /// Sets [`State::done`].
    pub fn set_position(&self, done: u64) {
        self.update(|state| state.done = done);
    }

    /// Adds to [`State::done`].
    pub fn inc(&self, more: u64) {
        self.update(|state| state.done += more);
    }

    /// A callback that takes what is done and the total.
    pub fn counter(&self) -> impl Fn(u64, u64) + Copy + '_ {
        |done, total| self.update(|state| (state.done, state.total) = (done, total))
    }

    /// Shows that the work is alive.
    pub fn tick(&self) {
        self.update(|_| {});
    }

    /// Ends it before it is dropped.
    pub fn finish_and_clear(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}
