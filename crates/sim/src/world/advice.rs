//! What the operator does about a cluster that has not settled by itself, and by design cannot.

use super::World;
use super::operator::POOL;
use crate::plan::Deed;
use cairn_balance::shards::has_room_without;
use cairn_crush::layout::Layout;
use cairn_pg::Pg;

impl World {
    pub(super) fn follow_advice(&mut self) {
        self.keep_abandoned_changes();
        if self.is_idle() && self.lacks_osds_for_code() {
            self.deed(&Deed::Code(None, false));
        }
    }

    /// After the loss of a disk, the last copy of an object may have a write that was rolled back. Only an operator may
    /// keep that. No object is deleted for this, so all acknowledged writes must still be there.
    fn keep_abandoned_changes(&mut self) {
        let is_kept = |group: &&Pg| {
            group.unfound_count() > 0
                && group.unfound(None).all(|(object, _)| group.abandoned_changes(object).is_some())
        };
        let waiting = self.cores().flat_map(|(_, core)| core.groups()).find(is_kept).map(Pg::pgid);
        if let Some(pgid) = waiting.filter(|_| self.osds.values().any(|node| node.disks > 1)) {
            self.give_up_unfound(pgid);
        }
    }

    /// Whether an edit of CRUSH has left shards without a place (`CODING_STUCK`). The balancer waits for them.
    fn lacks_osds_for_code(&self) -> bool {
        let Some(map) = self.checks.newest_map().filter(|_| self.shape.grows) else { return false };
        let pool = map.pools.iter().find(|(_, pool)| pool.name == POOL);
        pool.zip(Layout::of(map).ok())
            .is_some_and(|((id, _), layout)| !has_room_without(map, &layout, *id, &[]))
    }
}
