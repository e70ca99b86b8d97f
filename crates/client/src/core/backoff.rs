//! Backoff: if an OSD cannot accept operations now, they wait in the client. They are sent when the OSD ends
//! the backoff, when the group's interval ends, or when the connection closes.

use super::ops::State;
use super::target::Target;
use super::{ConnId, Objecter};
use cairn_types::{ObjectId, PgId};
use cairn_wire::op::Backoff;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Operations held back for one placement group.
#[derive(Debug)]
struct Held {
    conn: ConnId,
    target: Arc<Target>,
    /// Whether the whole group is held back.
    whole: bool,
    /// Hashes of the objects that are held back. Objects with the same hash wait together, which does no
    /// harm.
    objects: BTreeSet<u32>,
}

/// Operations held back, by placement group.
#[derive(Debug, Default)]
pub(super) struct Backoffs {
    groups: BTreeMap<PgId, Held>,
}

impl Backoffs {
    pub(super) fn holds(&self, pg: PgId, object: &ObjectId) -> bool {
        self.groups.get(&pg).is_some_and(|held| held.whole || held.objects.contains(&object.hash))
    }
}

impl<C> Objecter<C> {
    pub(super) fn backoff(&mut self, conn: ConnId, backoff: Backoff) {
        self.received(conn);
        let Backoff { pg, object, is_over } = backoff;
        let Some((osd, _)) = self.session_of(conn) else { return };
        if is_over {
            if let Some(held) = self.backoffs.groups.get_mut(&pg).filter(|held| held.conn == conn) {
                match object {
                    Some(object) => drop(held.objects.remove(&object.hash)),
                    None => held.whole = false,
                }
                if !held.whole && held.objects.is_empty() {
                    self.backoffs.groups.remove(&pg);
                }
            }
            return self.send_released(pg);
        }
        // Used as an object hash, the seed of a group maps to that group.
        let target = self.maps.as_mut().and_then(|maps| maps.target(pg.pool, pg.seed));
        // Ignore a backoff from an OSD that is no longer the primary of the group.
        let leads = |target: &Arc<Target>| target.primary.is_some_and(|(primary, _)| primary == osd);
        let Some(target) = target.filter(|target| target.pg == pg && leads(target)) else { return };
        let new = || Held { conn, target: target.clone(), whole: false, objects: BTreeSet::new() };
        let held = self.backoffs.groups.entry(pg).or_insert_with(new);
        if held.conn != conn || held.target != target {
            *held = new();
        }
        match object {
            Some(object) => drop(held.objects.insert(object.hash)),
            None => held.whole = true,
        }
    }

    /// Sends the operations that waited for the group, in the order of submission.
    fn send_released(&mut self, pg: PgId) {
        let is_released = |tid, op: &super::Pending<C>| {
            let waits =
                op.state == State::Stalled && op.target.as_ref().is_some_and(|target| target.pg == pg);
            waits.then_some(tid)
        };
        let tids: Vec<u64> = self.ops.iter().filter_map(|(tid, op)| is_released(*tid, op)).collect();
        tids.into_iter().for_each(|tid| self.send(tid));
    }

    /// Ends all backoffs of a closed connection.
    pub(super) fn end_backoffs_of(&mut self, conn: ConnId) {
        let ended: Vec<PgId> =
            self.backoffs.groups.iter().filter(|(_, held)| held.conn == conn).map(|(&pg, _)| pg).collect();
        for pg in ended {
            self.backoffs.groups.remove(&pg);
            self.send_released(pg);
        }
    }

    /// Ends backoffs whose interval has ended under a new map. OSDs forget them at that point.
    pub(super) fn end_backoffs_of_before(&mut self, skipped: bool) {
        let Some(maps) = &mut self.maps else { return };
        self.backoffs.groups.retain(|pg, held| {
            !skipped && maps.target(pg.pool, pg.seed).is_some_and(|target| target == held.target)
        });
    }
}
