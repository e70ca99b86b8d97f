//! What the operator does about a cluster that has not settled by itself, and by design cannot.

use super::World;
use super::operator::POOL;
use crate::plan::Deed;
use cairn_balance::shards::has_room_without;
use cairn_crush::layout::Layout;
use cairn_osd::core::Usage;
use cairn_pg::Pg;

/// Use of a store from which on the next piece of an object may not fit.
const FULL_PERCENT: u64 = 95;

impl World {
    pub(super) fn follow_advice(&mut self) {
        self.keep_abandoned_changes();
        if self.is_idle() && self.lacks_osds_for_code() {
            self.deed(&Deed::Code(None, false));
        }
        if self.is_idle() && self.lacks_room_for_min_size() {
            self.deed(&Deed::MinSize(1));
        }
    }

    /// Whether an inactive group fits on no further OSD. A copy may share fewer blocks than its source.
    fn lacks_room_for_min_size(&mut self) -> bool {
        let Some(group) = self.led().find(|group| group.state.peered && group.state.backfill_toofull) else {
            return false;
        };
        let mut usage_of = |osd| self.osds.get_mut(osd).and_then(|node| node.disk.usage());
        let source = group.acting.first().and_then(&mut usage_of);
        let entries = source.map_or(0, |usage| usage.index.used_bytes);
        group.up.iter().filter(|osd| !group.acting.contains(osd)).all(|osd| {
            usage_of(osd).is_some_and(|Usage { data, index, .. }| {
                // Changes marked FULL_TRY can fill the last sixth of the reserve, which recovery leaves free.
                data.used_bytes * 100 >= data.total_bytes * FULL_PERCENT
                    || entries > index.total_bytes - index.reserve_bytes / 6
            })
        })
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
