//! Checks after the end of all faults.

use super::{MS, Node, Violation, World};
use crate::checker::{Action, is_linearizable};
use cairn_pg::*;
use cairn_types::OsdId;
use std::collections::BTreeSet;

impl World {
    pub fn is_clean(&self) -> bool {
        let map = self.authority.latest();
        self.is_called_clean()
            && self.nodes.values().all(|node| node.store.pending.is_empty() && node.map_epoch == map.epoch.0)
    }

    /// Returns whether the primary reports the group as clean. Stores may still have pending transactions.
    pub fn is_called_clean(&self) -> bool {
        let map = self.authority.latest();
        let stats = map.primary.and_then(|primary| self.nodes[&primary].stats.as_ref());
        stats.is_some_and(|stats| stats.state.clean && stats.epoch == map.epoch)
    }

    pub fn state(&self) -> String {
        let map = self.authority.latest();
        let stats = map.primary.and_then(|primary| self.nodes[&primary].stats.as_ref());
        stats.map_or("none".to_owned(), |stats| stats.state.to_string())
    }

    pub fn open_requests(&self) -> usize {
        self.clients.iter().map(|client| client.open).sum()
    }

    /// Ends all faults. The group must then become clean, answer all requests, and have equal copies and
    /// linearizable answers.
    pub fn settle(&mut self) -> Result<(), Violation> {
        self.stop_faults();
        let is_settled = |world: &World| world.is_clean() && world.open_requests() == 0;
        if !self.run_while(25_000 * MS, is_settled)
            && let Some(primary) = self.authority.latest().primary
        {
            // As an OSD does when all others have answered.
            self.drive(primary, Event::SalvageUnfound);
        }
        let settled = self.run_while(5_000 * MS, is_settled);
        if settled && self.violation.is_none() {
            for object in 0..self.keys.len() {
                self.request(1, object, Action::Read);
            }
        }
        let settled =
            settled && self.run_while(5_000 * MS, |world| world.is_clean() && world.open_requests() == 0);
        if let Some(violation) = self.violation.clone() {
            return Err(violation);
        }
        self.check_histories()?;
        if !settled {
            return Err(Violation::Stuck { state: self.state(), open: self.open_requests() });
        }
        // The time for which a copy with a slow clock keeps a slot without confirmations.
        let lapses = self.config.slot_repeat_ms * 6 * MS;
        self.run_while(lapses, |world| world.nodes.values().all(|node| node.slots.is_empty()));
        let kept = self.nodes.iter().find_map(|(osd, node)| Some((*osd, *node.slots.first_key_value()?.0)));
        if let Some((osd, reservation)) = kept {
            return Err(Violation::SlotKept { osd, reservation });
        }
        self.check_copies()
    }

    pub fn check_histories(&self) -> Result<(), Violation> {
        for (object, history) in self.history.iter().enumerate() {
            if !is_linearizable(history) {
                if self.trace {
                    println!("{history:#?}");
                }
                return Err(Violation::NotLinearizable { object });
            }
        }
        Ok(())
    }

    pub fn check_copies(&self) -> Result<(), Violation> {
        let acting: BTreeSet<OsdId> = self.authority.latest().acting.iter().copied().collect();
        let mut first: Option<&Node> = None;
        for osd in acting {
            let node = &self.nodes[&osd];
            let stored = &node.store.durable;
            let same = first.is_none_or(|first| first.store.durable.objects == stored.objects)
                && stored.partial.is_empty();
            let pg = node.pg.as_ref();
            let meta = node.store.durable.meta.as_ref();
            let whole = pg.zip(meta).is_some_and(|(pg, meta)| {
                pg.missing().is_empty()
                    && meta.missing == *pg.missing()
                    && meta.log == *pg.log()
                    && meta.requests == *pg.requests()
                    && meta.past_intervals == *pg.past_intervals()
                    && meta.info.last_backfill == Position::Max
            });
            if !same || !whole {
                return Err(Violation::CopiesDiffer { osd });
            }
            let lens = stored.objects.values().map(|(_, content)| content.len() as u64);
            let tally = Tally { objects: stored.objects.len() as u64, bytes: lens.sum(), is_estimate: false };
            // The log may not know the sizes of objects that were given up.
            let is_right = |counted: Tally| {
                let (Tally { objects, bytes, .. }, more) = (counted, !self.given_up.is_empty());
                objects == tally.objects && (bytes == tally.bytes || more && bytes > tally.bytes)
            };
            if meta.is_none_or(|meta| !is_right(meta.info.tally)) {
                return Err(Violation::Miscounted { osd });
            }
            first.get_or_insert(node);
        }
        Ok(())
    }
}
