//! The number of PGs of each pool.

use crate::model::Pool;
use crate::{Limits, Model};
use cairn_types::{PoolFlag, PoolId};
use std::f64::consts::SQRT_2;

/// Most PGs that the monitors allow in a pool.
const PG_NUM_MAX: u32 = 1 << 16;
/// Most PGs into which one is split at a time.
const STEP_MAX: u32 = 8;
/// Most new PGs at a time. The monitors limit how many upmaps a split may copy.
const NEW_PGS_MAX: u32 = 4096;
/// Multiple of its target that a pool may put on its largest OSD.
const LARGEST_OSD_MAX: f64 = 2.0;
/// Multiple of the target that all pools together may put on any OSD. PGs never merge, so a pool that grows late needs
/// room above the target. The monitors allow the same as a mean.
const BUDGET: f64 = 2.5;
/// Share of its OSDs' space up to which a pool is moved after a split, so that its PGs need no upmaps.
const SMALL_POOL_FILL: f64 = 0.02;

/// A higher number for a pool.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Scaling {
    pub pool: PoolId,
    /// Its new `pg_num` or `pgp_num`.
    pub to: u32,
}

impl Model<'_> {
    /// The most urgent split, if OSDs should have about `pgs_per_osd` replicas each.
    pub fn next_pg_num(&self, pgs_per_osd: u32) -> Option<Scaling> {
        let target = f64::from(pgs_per_osd);
        let mut budgets = vec![target * BUDGET; self.osds.len()];
        for pool in &self.pools {
            self.spread(pool).for_each(|(osd, share)| budgets[osd] -= share * f64::from(pool.entry.pg_num));
        }
        let pools = self.changeable().filter(|pool| pool.entry.autoscale);
        let wanted = pools.map(|pool| (pool, self.wanted_pg_num(pool, target, &budgets)));
        let (pool, to) = wanted
            .filter(|(pool, to)| *to > pool.entry.pg_num)
            .max_by_key(|(pool, to)| to / pool.entry.pg_num)?;
        Some(Scaling {
            pool: pool.id,
            to: to.min(1 << (pool.entry.pg_num * STEP_MAX).ilog2()).min(pool.entry.pg_num + NEW_PGS_MAX),
        })
    }

    /// The next step of a `pgp_num` towards its `pg_num`.
    pub fn next_pgp_num(&self, limits: Limits) -> Option<Scaling> {
        let pool = self.changeable().find(|pool| pool.entry.pgp_num < pool.entry.pg_num)?;
        let (pg_num, pgp_num) = (pool.entry.pg_num, pool.entry.pgp_num);
        // The monitors pin PGs with up to a quarter of the upmaps. Further ones move at once.
        let pinned = (limits.upmaps / 4).saturating_sub(self.upmaps()) as u32;
        let affected = pinned.saturating_add((f64::from(pg_num) * limits.misplaced.as_f64()) as u32);
        let step = if pg_num - pgp_num <= affected { pg_num } else { affected / pg_num.div_ceil(pgp_num) };
        Some(Scaling { pool: pool.id, to: pg_num.min(pgp_num + step.max(1)) })
    }

    /// Whether a pool has so little data that moving it costs less than an upmap for each new PG.
    pub fn is_cheap_to_move(&self, id: PoolId) -> bool {
        self.pools.iter().find(|pool| pool.id == id).is_some_and(|pool| {
            let bytes: f64 = self.pgs[pool.pgs.clone()].iter().map(|pg| pg.bytes * pg.set.len() as f64).sum();
            bytes <= self.scopes[pool.scope].capacity * SMALL_POOL_FILL
        })
    }

    fn changeable(&self) -> impl Iterator<Item = &Pool<'_>> {
        self.pools.iter().filter(|pool| !pool.entry.flags.has(PoolFlag::NoPgChange))
    }

    /// The share of a pool's PGs that each of its OSDs has once they are balanced.
    fn spread(&self, pool: &Pool<'_>) -> impl Iterator<Item = (usize, f64)> {
        let scope = &self.scopes[pool.scope];
        let per_byte = f64::from(pool.entry.size) / scope.capacity;
        scope.targets.iter().map(move |&osd| (osd as usize, (self.osd(osd).capacity * per_byte).min(1.0)))
    }

    fn wanted_pg_num(&self, pool: &Pool<'_>, target: f64, budgets: &[f64]) -> u32 {
        let (osds, size) = (self.scopes[pool.scope].targets.len() as f64, f64::from(pool.entry.size));
        if osds <= size {
            // Every OSD has all the data, however it is divided.
            return pool.entry.pg_num;
        }
        let own = target * pool.share;
        let most = |(osd, share): (usize, f64)| {
            (own * LARGEST_OSD_MAX / share).min(f64::from(pool.entry.pg_num) + budgets[osd] / share)
        };
        // With this factor, rounding down gives the nearest power of two.
        let wanted = self.spread(pool).map(most).fold(own * osds / size * SQRT_2, f64::min);
        1 << (wanted as u32).clamp(1, PG_NUM_MAX).ilog2()
    }
}
