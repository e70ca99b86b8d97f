//! Probes of the paths from this machine to the OSDs, while the leader asks for them.

use super::Effect;
use crate::limits::MAX_PROBED;
use cairn_core::Steady;
use cairn_types::{PathProbe, PathVerdict, SocketAddrs};
use std::collections::{BTreeMap, BTreeSet};

/// Time from the end of a probe to the next.
const PAUSE_MS: u64 = 500;

#[derive(Debug)]
struct Path {
    /// `None` before the first result.
    verdict: Option<PathVerdict>,
    /// `None` while a probe is under way.
    next_at: Option<Steady>,
}

#[derive(Debug, Default)]
pub(super) struct Probes(BTreeMap<SocketAddrs, Path>);

impl Probes {
    pub fn set_targets(&mut self, now: Steady, targets: &BTreeSet<SocketAddrs>) {
        self.0.retain(|addr, _| targets.contains(addr));
        for &addr in targets.iter().take(MAX_PROBED) {
            self.0.entry(addr).or_insert(Path { verdict: None, next_at: Some(now) });
        }
    }

    pub fn begin_due(&mut self, now: Steady, effects: &mut Vec<Effect>) {
        let due =
            self.0.iter_mut().filter_map(|(addr, path)| path.next_at.take_if(|at| *at <= now).map(|_| *addr));
        effects.extend(due.map(Effect::Probe));
    }

    pub fn ended(&mut self, now: Steady, addr: SocketAddrs, probe: PathProbe) {
        if let Some(path) = self.0.get_mut(&addr) {
            path.verdict.get_or_insert_default().update(probe);
            path.next_at = Some(now.plus_ms(PAUSE_MS));
        }
    }

    /// The addresses with a faulty path. `None` if none is known, but not all are known to work.
    pub fn unreachable(&self) -> Option<BTreeSet<SocketAddrs>> {
        let faulty = self.0.iter().filter(|(_, path)| path.verdict.is_some_and(|it| it.fault().is_some()));
        let faulty: BTreeSet<_> = faulty.map(|(addr, _)| *addr).take(MAX_PROBED).collect();
        let all_work =
            !self.0.is_empty() && self.0.values().all(|path| path.verdict.is_some_and(|it| it.is_clean()));
        (all_work || !faulty.is_empty()).then_some(faulty)
    }
}
