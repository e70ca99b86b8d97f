//! Lookups that give up instead of waiting for the device.
//!
//! The index library reads its pages by blocking calls. Within an [`attempt`] such a call is abandoned. The engine
//! then queues the read like any other, and repeats the lookup when the page is in memory.
//! `docs/internals/store.md` has the reasons.

use super::{BlockingDevice, Geometry};
use crate::error::StoreError;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

/// Number of fetches between two removals of those that nobody holds any more.
const SWEEP_EVERY: usize = 256;

/// A read that would have blocked.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Miss {
    pub offset: u64,
    pub len: usize,
}

impl From<Miss> for StoreError {
    /// The error that ends a lookup. `attempt` discards it.
    fn from(Miss { offset, .. }: Miss) -> Self {
        StoreError::Device {
            action: "read without waiting",
            offset,
            source: Arc::new(io::ErrorKind::WouldBlock.into()),
        }
    }
}

#[derive(Clone, Copy)]
enum Mode {
    Blocking,
    Attempting,
    Missed(Miss),
}

thread_local! {
    // The thread that commits the index uses the same device at the same time, and must block.
    static MODE: Cell<Mode> = const { Cell::new(Mode::Blocking) };
}

/// Runs a lookup in which no read blocks. If one would have, its result is discarded.
pub fn attempt<T>(lookup: impl FnOnce() -> T) -> Result<T, Miss> {
    struct Restore(Mode);
    impl Drop for Restore {
        fn drop(&mut self) {
            MODE.set(self.0);
        }
    }
    let _restore = Restore(MODE.replace(Mode::Attempting));
    let result = lookup();
    if let Mode::Missed(miss) = MODE.get() { Err(miss) } else { Ok(result) }
}

/// The result of a queued read: unset while it is in flight, and `None` if it failed.
pub type Fetch = OnceLock<Option<Vec<u8>>>;

/// A device with the results of queued reads in front of it. Each stays as long as a request holds it.
#[derive(Debug)]
pub struct Fetching {
    device: Arc<dyn BlockingDevice>,
    fetches: Mutex<BTreeMap<Miss, Weak<Fetch>>>,
    /// Spares most writes the lock.
    has_fetches: AtomicBool,
}

impl Fetching {
    pub fn new(device: Arc<dyn BlockingDevice>) -> Self {
        Fetching { device, fetches: Mutex::default(), has_fetches: AtomicBool::new(false) }
    }

    /// The device itself, whose reads always block.
    pub fn inner(&self) -> &dyn BlockingDevice {
        &*self.device
    }

    fn fetches(&self) -> MutexGuard<'_, BTreeMap<Miss, Weak<Fetch>>> {
        self.fetches.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The fetch for a miss, and whether it is new, so that the caller must queue its read.
    pub fn fetch(&self, miss: Miss) -> (Arc<Fetch>, bool) {
        let mut fetches = self.fetches();
        if let Some(fetch) = fetches.get(&miss).and_then(Weak::upgrade) {
            return (fetch, false);
        }
        if fetches.len().is_multiple_of(SWEEP_EVERY) {
            fetches.retain(|_, fetch| fetch.strong_count() > 0);
        }
        let fetch = Arc::default();
        fetches.insert(miss, Arc::downgrade(&fetch));
        self.has_fetches.store(true, Relaxed);
        (fetch, true)
    }

    /// Disowns the fetches that begin at these offsets, whose content changes. Also those in flight.
    #[inline]
    pub fn forget(&self, offsets: Range<u64>) {
        if self.has_fetches.load(Relaxed) {
            self.remove(offsets);
        }
    }

    #[inline(never)]
    fn remove(&self, offsets: Range<u64>) {
        let mut fetches = self.fetches();
        // Those that nobody holds would make each write search.
        fetches.first_entry().filter(|first| first.get().strong_count() == 0).map(|first| first.remove());
        let range = Miss { offset: offsets.start, len: 0 }..Miss { offset: offsets.end, len: 0 };
        while !fetches.is_empty()
            && let Some((&miss, _)) = fetches.range(range.clone()).next()
        {
            fetches.remove(&miss);
        }
        self.has_fetches.store(!fetches.is_empty(), Relaxed);
    }

    /// Fills `out`. Within an [`attempt`] only from a fetch, unless that failed or is not `is_intact`: the blocking
    /// read then gets the error, or shows that it was transient.
    pub fn read(
        &self,
        offset: u64,
        out: &mut [u8],
        is_intact: impl Fn(&[u8]) -> bool,
    ) -> Result<io::Result<()>, Miss> {
        if !matches!(MODE.get(), Mode::Blocking) {
            let miss = Miss { offset, len: out.len() };
            let fetch = self.fetches().get(&miss).and_then(Weak::upgrade);
            let Some(result) = fetch.as_deref().and_then(Fetch::get) else {
                MODE.set(Mode::Missed(miss));
                return Err(miss);
            };
            if let Some(data) = result.as_deref().filter(|data| is_intact(data)) {
                out.copy_from_slice(data);
                return Ok(Ok(()));
            }
        }
        Ok(self.device.read_at(offset, out))
    }
}

impl BlockingDevice for Fetching {
    fn geometry(&self) -> Geometry {
        self.device.geometry()
    }

    /// Unwinds with the [`Miss`], because the index library takes any error for the end of its file.
    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.read(offset, out, |_| true).unwrap_or_else(|miss| std::panic::resume_unwind(Box::new(miss)))
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.device.write_at(offset, data)
    }

    fn write_each(&self, pieces: &[(u64, Vec<u8>)]) -> io::Result<()> {
        self.device.write_each(pieces)
    }

    fn sync(&self) -> io::Result<()> {
        self.device.sync()
    }
}
