//! Delivery of maps to groups: the newest at once, and of the past only those that changed something for the
//! group.
//!
//! A group needs every interval it was in, not every epoch. So it receives one map for each run of epochs in
//! which its state was the same ([`cairn_pg::PgMap::since`]). The map is delivered when the run ends, and has
//! the states of the OSDs in the last epoch. Each epoch's changes tell which groups it may move, and only
//! their placement is computed.

use super::Osd;
use super::view::{Moved, View};
use cairn_pg::{Canary, Event as PgEvent, OsdState, PgMap};
use cairn_types::{Epoch, OsdId, PgId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl Osd {
    /// Newest map in the form that groups use.
    pub(super) fn view(&self) -> Option<&View> {
        self.view.as_ref()
    }

    /// Delivers the stored maps to groups that were just loaded or created, each from the epoch that it
    /// needs.
    pub(super) fn catch_up(&mut self, groups: impl IntoIterator<Item = PgId>) {
        let Some(oldest) = self.maps.oldest_view() else { return };
        let mut joining: BTreeSet<(Epoch, PgId)> = BTreeSet::new();
        for pgid in groups {
            if let Some(group) = self.pgs.get(&pgid) {
                joining.insert((group.pg.first_map_needed().max(oldest.epoch), pgid));
            }
        }
        let to_place = std::mem::take(&mut self.to_place);
        let newest = self.walk(oldest, BTreeSet::new(), joining);
        self.to_place = to_place;
        self.view.get_or_insert(newest);
    }

    /// Delivers new maps to all groups. `restart`: first known epoch, if earlier ones were forgotten.
    pub(super) fn pgs_on_maps(&mut self, restart: Option<Epoch>) {
        let all = self.pgs.keys().copied();
        let newest = match (restart, self.view.take()) {
            (None, Some(view)) => {
                let all = all.collect();
                self.walk(view, all, BTreeSet::new())
            }
            _ => {
                let Some(oldest) = self.maps.oldest_view() else { return };
                let all = all.map(|pgid| (oldest.epoch, pgid)).collect();
                self.to_place = Moved::Everybody;
                self.walk(oldest, BTreeSet::new(), all)
            }
        };
        debug_assert!(self.maps.current().is_some_and(|map| newest.is_of(map)), "{newest:?}");
        self.view = Some(newest);
        self.remove_pgs_without_pool();
    }

    /// Follows the changes from an epoch to the newest. `here`: groups that know this epoch; `joining`:
    /// groups that begin later, with their first epoch.
    fn walk(
        &mut self,
        mut view: View,
        mut here: BTreeSet<PgId>,
        mut joining: BTreeSet<(Epoch, PgId)>,
    ) -> View {
        loop {
            while joining.first().is_some_and(|(first, _)| *first <= view.epoch) {
                let Some((_, pgid)) = joining.pop_first() else { break };
                let map = self.placement_in(&view, pgid);
                if let Some(group) = self.pgs.get_mut(&pgid) {
                    (group.map, group.followed_from, group.handover) = (map, view.epoch, None);
                    here.insert(pgid);
                }
            }
            let Some(change) = self.maps.change_after(view.epoch) else { break };
            let moved = change.moves();
            let before = (moved != Moved::Nobody).then(|| Arc::clone(view.states()));
            view.follow(&change);
            let Some(before) = before else { continue };
            match &moved {
                Moved::Nobody => {}
                Moved::Only(some) => {
                    let moved = here.iter().filter(|pgid| some.contains(&view.ancestor(**pgid)));
                    moved.for_each(|pgid| self.pg_on_epoch(*pgid, &view, &before));
                }
                Moved::Everybody => here.iter().for_each(|pgid| self.pg_on_epoch(*pgid, &view, &before)),
            }
            self.to_place.add(moved);
        }
        for pgid in here {
            let Some(map) = self.pgs.get_mut(&pgid).and_then(|group| group.map.as_mut()) else { continue };
            map.epoch = view.epoch;
            map.osds = Arc::clone(view.states());
            let map = map.clone();
            self.drive(pgid, PgEvent::Map(map));
        }
        view
    }

    /// Before its split, a group has the past of its ancestor.
    fn placement_in(&mut self, view: &View, pgid: PgId) -> Option<PgMap> {
        let pgid = if Canary::ChildLacksPast.is_on() { pgid } else { view.ancestor(pgid) };
        view.group(pgid, &mut self.places)
    }

    /// Handles an epoch that may have moved a group. If it has, the group gets the map of its previous state.
    fn pg_on_epoch(&mut self, pgid: PgId, view: &View, before: &Arc<BTreeMap<OsdId, OsdState>>) {
        let new = self.placement_in(view, pgid);
        let whoami = self.whoami();
        let Some(group) = self.pgs.get_mut(&pgid) else { return };
        if let (Some(old), Some(new)) = (&group.map, &new)
            && new.is_same_interval(old)
        {
            return;
        }
        // A primary tells only the members of its interval that a handover no longer holds.
        if !new.as_ref().is_some_and(|new| new.acting.contains(&whoami) || new.up.contains(&whoami)) {
            group.handover = None;
        }
        let target = |map: &PgMap| (map.primary, map.split_bits);
        let has_moved = group.map.as_ref().map(target) != new.as_ref().map(target);
        if has_moved {
            group.scrub_place = None;
        }
        if has_moved || Canary::DropInEachInterval.is_on() {
            group.moved_in = view.epoch;
        }
        if let Some(old) = std::mem::replace(&mut group.map, new) {
            let last = Epoch(view.epoch.0 - 1);
            self.drive(pgid, PgEvent::Map(PgMap { epoch: last, osds: Arc::clone(before), ..old }));
        }
    }
}
