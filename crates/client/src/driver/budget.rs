//! The limit on requests in flight. Those beyond it wait in order.

use super::answer::Answer;
use crate::core::Submit;
use crate::core::limits::BYTES_IN_FLIGHT_MAX;
use std::collections::VecDeque;

#[derive(Default)]
pub(super) struct Budget {
    used_bytes: usize,
    waiting: VecDeque<Submit<Answer>>,
}

impl Budget {
    /// Counts a new request, if it need not wait.
    #[inline]
    pub(super) fn admits(&mut self, cost: usize) -> bool {
        self.waiting.is_empty() && self.take(cost)
    }

    #[inline]
    fn take(&mut self, cost: usize) -> bool {
        let fits = self.used_bytes + cost <= BYTES_IN_FLIGHT_MAX;
        self.used_bytes += if fits { cost } else { 0 };
        fits
    }

    #[cold]
    pub(super) fn wait(&mut self, submit: Submit<Answer>) {
        if self.waiting.len() == self.waiting.capacity() {
            // Callers that give up and try again must not fill the memory while the cluster is down.
            self.waiting.retain(|waiting| waiting.done.is_awaited());
            self.waiting.reserve(self.waiting.len());
        }
        self.waiting.push_back(submit);
    }

    #[inline]
    pub(super) fn give_back(&mut self, cost: usize) {
        self.used_bytes -= cost;
    }

    #[inline]
    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Counts and returns the first waiting request, if it fits now.
    pub(super) fn next(&mut self) -> Option<Submit<Answer>> {
        while self.waiting.pop_front_if(|first| !first.done.is_awaited()).is_some() {}
        let cost = self.waiting.front()?.done.cost;
        self.take(cost).then(|| self.waiting.pop_front())?
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::answer::Awaited;
    use cairn_types::{ObjectId, PoolId, SnapId};
    use std::task::Waker;

    fn request(cost: usize) -> (Submit<Answer>, Awaited) {
        let ((done, awaited), [namespace, key, name]) =
            (Answer::new(Waker::noop(), cost), Default::default());
        let object = ObjectId { pool: PoolId(1), hash: 0, namespace, key, name, snap: SnapId::HEAD };
        let (ops, data, flags) = Default::default();
        (Submit { object, snaps: None, ops, data, flags, timeout: None, done }, awaited)
    }

    #[test]
    fn requests_wait_in_order_and_abandoned_ones_are_dropped() {
        let mut budget = Budget::default();
        assert!(budget.admits(BYTES_IN_FLIGHT_MAX - 1) && !budget.admits(2));
        let (large, _caller) = request(2);
        budget.wait(large);
        assert!(!budget.admits(1), "it would overtake");
        (0..1000).for_each(|_| budget.wait(request(3).0));
        assert!(budget.waiting.len() < 20);
        let (small, _caller) = request(1);
        budget.wait(small);
        assert!(budget.next().is_none());
        budget.give_back(2);
        assert_eq!(Vec::from_iter(std::iter::from_fn(|| Some(budget.next()?.done.cost))), [2, 1]);
        assert!(!budget.has_waiting() && !budget.admits(1));
    }
}
