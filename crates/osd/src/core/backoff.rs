//! Backoff, as in RADOS: clients hold back operations that a group or an object cannot take now, and are told
//! when it can.
//!
//! Operations wait in a group while it does not serve, and while their objects are recovered. All groups of
//! an OSD share one budget for them. So each group may use only a part of it, and so may all groups together
//! that do not serve. Beyond that an operation is refused, and its client holds back all further operations
//! for the group.

use super::client::Load;
use super::hosted_pg::HostedPg;
use super::{ConnId, Effect, Osd};
use cairn_pg::ObjectKey;
use cairn_types::PgId;
use cairn_wire::op::Backoff;
use std::collections::{BTreeMap, BTreeSet};

/// Part (1/n) of the OSD's byte budget for one serving group, which may also have
/// [`cairn_pg::Config::max_ops`] operations.
const PG_PART: usize = 4;
/// Part (1/n) of the OSD's budget for all groups together that do not serve: the most that one client has in
/// flight.
const IDLE_PART: usize = 8;

/// Backoffs in force: the connections that hold back operations, by group or by object.
#[derive(Clone, Debug, Default)]
pub(super) struct Backoffs {
    pgs: BTreeMap<PgId, BTreeSet<(Option<ObjectKey>, ConnId)>>,
}

impl Backoffs {
    fn has(&self, pgid: PgId) -> bool {
        self.pgs.get(&pgid).is_some_and(|held| held.first().is_some_and(|(object, _)| object.is_none()))
    }

    /// Forgets the backoffs of a client whose connection has closed.
    pub fn disconnected(&mut self, conn: ConnId) {
        self.pgs.retain(|_, held| {
            held.retain(|(_, of)| *of != conn);
            !held.is_empty()
        });
    }
}

impl Osd {
    /// Returns whether the group accepts no more operations for now.
    pub(super) fn is_backed_off(&self, pgid: PgId) -> bool {
        let Some(group) = self.pgs.get(&pgid).filter(|group| group.is_led_by(self.whoami())) else {
            return false;
        };
        // Operations that have waited since the backoff began come first.
        if self.backoffs.has(pgid) {
            return true;
        }
        if group.pg.is_serving() || group.pg.is_lost() {
            return self.is_loaded(group, 1);
        }
        let idle = self.pgs.values().filter(|group| !group.pg.is_serving());
        let load = idle.fold(Load::default(), |sum, group| sum.plus(group.load));
        load.reaches(self.config.client_ops_max / IDLE_PART, self.config.client_bytes_max / IDLE_PART)
    }

    /// Returns whether a group has used `1/part` of its budget.
    fn is_loaded(&self, group: &HostedPg, part: usize) -> bool {
        let bytes = self.config.client_bytes_max / PG_PART;
        group.load.reaches(self.config.pg.max_ops / part, bytes / part)
    }

    /// Tells a client to hold back its operations for the group, or for the object.
    pub(super) fn begin_backoff(&mut self, conn: ConnId, pg: PgId, object: Option<ObjectKey>) {
        let backoff = Backoff { pg, object: object.as_deref().cloned().map(Box::new), is_over: false };
        self.backoffs.pgs.entry(pg).or_default().insert((object, conn));
        self.out.push(Effect::Backoff { conn, backoff });
    }

    /// Releases the backoffs of a group that can take operations again. Called when something changed in the
    /// group.
    pub(super) fn end_backoffs(&mut self, pg: PgId) {
        if self.backoffs.pgs.is_empty() {
            return;
        }
        let Some(held) = self.backoffs.pgs.remove(&pg) else { return };
        // `None` if another OSD leads the group: clients go there. The backoff must still end here, because a
        // client with a newer map than this OSD's was told to hold back by a former primary, and no map will
        // release it.
        let group = self.pgs.get(&pg).filter(|_| self.leads(pg));
        // Below half of the budget, so that the next operation does not start a backoff again.
        let takes = group
            .is_none_or(|group| group.pg.is_lost() || group.pg.is_serving() && !self.is_loaded(group, 2));
        let is_over = |object: &Option<ObjectKey>| match object {
            None => takes,
            Some(object) => group.is_none_or(|group| !group.pg.is_unfound(object)),
        };
        let (over, left): (BTreeSet<_>, BTreeSet<_>) =
            held.into_iter().partition(|(object, _)| is_over(object));
        if !left.is_empty() {
            self.backoffs.pgs.insert(pg, left);
        }
        for (object, conn) in over {
            let backoff = Backoff { pg, object: object.as_deref().cloned().map(Box::new), is_over: true };
            self.out.push(Effect::Backoff { conn, backoff });
        }
    }
}
