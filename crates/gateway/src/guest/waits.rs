//! For how long requests have waited, without reading a clock for each.

use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering::Relaxed};

/// Counts the open requests in two generations. New ones join the younger, which ages only when the older is empty.
#[derive(Debug, Default)]
pub(super) struct Waits {
    open: [AtomicUsize; 2],
    younger: AtomicUsize,
    ticks: AtomicU32,
}

/// A request that is open until this is dropped.
pub(super) struct Open<'a>(&'a AtomicUsize);

impl Drop for Open<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl Waits {
    pub fn begin(&self) -> Open<'_> {
        let count = &self.open[self.younger.load(Relaxed)];
        count.fetch_add(1, Relaxed);
        Open(count)
    }

    pub fn tick(&self) -> u32 {
        let older = 1 - self.younger.load(Relaxed);
        if self.open[older].load(Relaxed) > 0 {
            return self.ticks.fetch_add(1, Relaxed).saturating_add(1);
        }
        self.younger.store(older, Relaxed);
        self.ticks.store(0, Relaxed);
        0
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn one_request_that_hangs_counts_and_a_busy_disk_does_not() {
        let waits = super::Waits::default();
        let busy_tick = |_| {
            let _open = waits.begin();
            waits.tick()
        };
        assert_eq!([(); 3].map(busy_tick), [0; 3]);
        let hangs = waits.begin();
        assert_eq!([(); 4].map(busy_tick), [0, 1, 2, 3]);
        drop(hangs);
        assert_eq!(waits.tick(), 0);
    }
}
