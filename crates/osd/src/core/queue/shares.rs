//! Start-time fair queuing: each flow gets an equal share of the cost that is served, whatever it has waiting.

use super::Waiting;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Requests in the order in which they are served.
pub(super) trait Backlog: Default {
    fn first(&self) -> Option<&Waiting>;
    fn pop(&mut self) -> Option<Waiting>;
}

impl Backlog for VecDeque<Waiting> {
    fn first(&self) -> Option<&Waiting> {
        self.front()
    }

    fn pop(&mut self) -> Option<Waiting> {
        self.pop_front()
    }
}

#[derive(Clone, Debug, Default)]
struct Flow<B> {
    /// Virtual time of its next request.
    start: u64,
    backlog: B,
}

/// Flows by their key `K`. A flow may consist of shares itself.
#[derive(Clone, Debug)]
pub(super) struct Shares<K, B> {
    /// An empty flow stays while others wait, or a client with one request at a time would always be next.
    flows: BTreeMap<K, Flow<B>>,
    /// The flows that are not empty.
    order: BTreeSet<(u64, K)>,
    /// Virtual time of the request that was served last.
    clock: u64,
}

impl<K, B> Default for Shares<K, B> {
    fn default() -> Self {
        Shares { flows: BTreeMap::new(), order: BTreeSet::new(), clock: 0 }
    }
}

impl<K: Ord + Copy, B: Backlog> Shares<K, B> {
    pub fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    pub fn get(&self, key: &K) -> Option<&B> {
        self.flows.get(key).map(|flow| &flow.backlog)
    }

    /// Changes the backlog of a flow. An idle flow has saved no credit.
    pub fn change<T>(&mut self, key: K, change: impl FnOnce(&mut B) -> T) -> T {
        let flow = self.flows.entry(key).or_default();
        let was_empty = flow.backlog.first().is_none();
        let result = change(&mut flow.backlog);
        if flow.backlog.first().is_none() {
            self.order.remove(&(flow.start, key));
            self.forget_if_idle();
        } else if was_empty {
            flow.start = flow.start.max(self.clock);
            self.order.insert((flow.start, key));
        }
        result
    }

    pub fn remove(&mut self, key: K) -> Option<B> {
        let flow = self.flows.remove(&key)?;
        self.order.remove(&(flow.start, key));
        self.forget_if_idle();
        Some(flow.backlog)
    }

    fn forget_if_idle(&mut self) {
        if self.order.is_empty() {
            self.flows.clear();
        }
    }
}

impl<K: Ord + Copy, B: Backlog> Backlog for Shares<K, B> {
    fn first(&self) -> Option<&Waiting> {
        self.get(&self.order.first()?.1)?.first()
    }

    fn pop(&mut self) -> Option<Waiting> {
        let (start, key) = self.order.pop_first()?;
        let flow = self.flows.get_mut(&key)?;
        let next = flow.backlog.pop()?;
        (self.clock, flow.start) = (start, start + next.load.cost());
        if flow.backlog.first().is_some() {
            self.order.insert((flow.start, key));
        }
        self.forget_if_idle();
        Some(next)
    }
}
