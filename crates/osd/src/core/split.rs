//! Splits of groups, and the count of their objects afterwards.

use super::Osd;
use super::effect::Query;
use super::event::QueryAnswer;
use super::execute::Asked;
use super::hosted_pg::HostedPg;
use cairn_pg::{Event as PgEvent, Split};
use cairn_types::PgId;

impl Osd {
    /// Divides the copies as the newest map requires, before they get the maps up to it. So it does not matter how
    /// many splits this OSD has missed, or whether their maps still exist.
    pub(super) fn split_pgs(&mut self) {
        let Some(map) = self.maps.current().cloned() else { return };
        for (&pool, info) in map.pools.iter() {
            let Some(first_pg_num) = info.first_pg_num else { continue };
            let groups = self.pgs.iter().filter(|(pgid, _)| pgid.pool == pool && pgid.seed < info.pg_num);
            for pgid in groups.map(|(pgid, _)| *pgid).collect::<Vec<_>>() {
                self.split_pg(pgid, first_pg_num, info.pg_num);
            }
        }
    }

    fn split_pg(&mut self, pgid: PgId, first_pg_num: u32, pg_num: u32) {
        let Some(parent) = self.pgs.get_mut(&pgid) else { return };
        let Some(Split { children, effects }) = parent.pg.split(first_pg_num, pg_num) else { return };
        let map = parent.map.clone();
        // Entries that wait for the deletion of their clone would stay if a child deletes it.
        parent.backlog.add_all();
        // Its page may have clones of the children.
        self.trims.end_turn(pgid, self.now.steady);
        for pg in children {
            let mut child = HostedPg::new(pg);
            child.map = map.clone();
            self.pgs.insert(child.pg.pgid(), child);
        }
        effects.into_iter().for_each(|(pgid, effect)| self.carry_out(pgid, effect));
        self.share_log_room();
    }

    /// Counts the next objects of a group whose size is an estimate. One page at a time leaves the store to clients.
    pub(super) fn count_objects(&mut self) {
        if self.is_counting {
            return;
        }
        let next = self.pgs.iter_mut().find_map(|(pgid, group)| Some((*pgid, group.pg.next_to_count()?)));
        if let Some((pgid, after)) = next {
            self.is_counting = true;
            self.ask(pgid, Query::Sizes { after }, Asked::Sizes { pgid });
        }
    }

    pub(super) fn objects_counted(&mut self, pgid: PgId, answer: QueryAnswer) {
        self.is_counting = false;
        if let QueryAnswer::Sizes(page) = answer {
            self.drive(pgid, PgEvent::Counted(page));
            self.count_objects();
        }
    }
}
