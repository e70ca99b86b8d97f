//! Replies that a client must have got. Ceph's clients confirm none, so groups would have to remember all their writes.
//!
//! A connection delivers in order. If a reply had not arrived, all later ones would be in flight, too.

/// Most requests that librados has in flight, unless its `objecter_inflight_ops` is raised. The logs of groups cover
/// three times as many in any case.
const IN_FLIGHT_MAX: usize = 1_024;

/// Lowest tids of the last two runs of replies.
#[derive(Clone, Debug, Default)]
pub struct Window {
    older: u64,
    newer: u64,
    count: usize,
}

impl Window {
    pub fn replied(&mut self, tid: u64) {
        if self.count == IN_FLIGHT_MAX {
            *self = Window { older: self.newer, newer: tid, count: 0 };
        }
        self.newer = self.newer.min(tid);
        self.count += 1;
    }

    /// Tid below which all replies that were sent have arrived.
    pub fn arrived_below(&self) -> u64 {
        self.older.min(self.newer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_reply_that_may_be_in_flight_counts_as_arrived() {
        let mut window = Window::default();
        let tids: Vec<u64> = (10..4_000).chain([3]).chain(4_000..8_000).collect();
        for (at, tid) in tids.iter().enumerate() {
            window.replied(*tid);
            assert!(
                tids[at.saturating_sub(IN_FLIGHT_MAX)..=at].iter().all(|tid| *tid >= window.arrived_below())
            );
        }
        assert!(window.arrived_below() >= 8_000 - 2 * IN_FLIGHT_MAX as u64);
    }
}
