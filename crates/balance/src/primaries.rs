//! Choice of primaries, which serve all reads. It reorders up sets and moves no data.
//!
//! In each pool, an OSD should lead one in `size` of its PGs. Each change lowers the sum of the squared deviations
//! from that, or keeps it and restores CRUSH's primary. So changes come to an end.

use crate::Canary;
use crate::plan::Round;
use cairn_types::{OsdId, Weight};

impl Round<'_> {
    pub(crate) fn choose_primaries(&mut self) {
        for pool in 0..self.model.pools.len() {
            let pool = &self.model.pools[pool];
            let (pgs, size) = (pool.pgs.clone(), i64::from(pool.entry.size));
            // In units of 1/size primaries.
            let mut surplus = vec![0; self.model.osds.len()];
            for pg in &self.model.pgs[pgs.clone()] {
                for (place, &osd) in pg.set.iter().enumerate() {
                    surplus[osd as usize] += if place == 0 { size - 1 } else { -1 };
                }
            }
            // Large differences first, which needs fewer upmaps.
            for gap in [8 * size, 4 * size, 2 * size, size + 1] {
                for index in pgs.clone() {
                    if self.is_full() {
                        return;
                    }
                    if let Some(set) = self.better_order(index, &surplus, size, gap) {
                        surplus[self.model.pgs[index].set[0] as usize] -= size;
                        surplus[set[0] as usize] += size;
                        self.assign(index, set);
                    }
                }
            }
        }
    }

    fn better_order(&self, index: usize, surplus: &[i64], size: i64, gap: i64) -> Option<Vec<i32>> {
        let pg = &self.model.pgs[index];
        // Most upmaps are left for space, and for the children of a split.
        if pg.must_stay() || self.has_changed(index) || !pg.has_upmap && self.upmaps >= self.limits.upmaps / 4
        {
            return None;
        }
        let difference = |place: usize| surplus[pg.set[0] as usize] - surplus[pg.set[place] as usize];
        let gains = |place: &usize| {
            let needed = if pg.by_crush.first() == Some(&pg.set[*place]) { size } else { gap };
            difference(*place) >= needed || Canary::NoHysteresis.is_on()
        };
        let place = (1..pg.set.len()).filter(gains).max_by_key(|place| difference(*place))?;
        let mut set = pg.set.clone();
        set.swap(0, place);
        // With a lowered affinity, the operator has chosen.
        let is_willing = |osd: &i32| {
            self.model.map.osds.get(&OsdId(*osd)).is_some_and(|info| info.primary_affinity == Weight::ONE)
        };
        (set.iter().all(is_willing) && self.model.rule(pg).check(&set).is_ok()).then_some(set)
    }
}
