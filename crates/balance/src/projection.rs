//! The size that each PG will have when the cluster is full.
//!
//! That is when balance matters. Pools are expected to grow in proportion to their size, and new objects spread by
//! their hash. So a nearly empty cluster is balanced by hash ranges, and a nearly full one by bytes.

use crate::model::{Model, Scope};
use crate::shards::REPLICATED_SHARE;
use crate::sizes::hash_share;

/// Share of the space that all pools together are assumed to have beyond their data. Without it, the first few
/// objects would decide which pool counts.
const HEAD_START: f64 = 0.02;
/// Growth that is expected even of a full pool, as a share of its final size. No PG has size 0.
const GROWTH_MIN: f64 = 0.01;
/// Steps in which the fill of OSDs that several rules share is approximated.
const FIT_STEPS: usize = 12;

impl Model<'_> {
    /// Sets the projected sizes of PGs and the shares of pools.
    pub(crate) fn project(&mut self) {
        let head_start = HEAD_START / self.pools.len() as f64;
        let stored: Vec<f64> = self
            .pools
            .iter()
            .map(|pool| self.pgs[pool.pgs.clone()].iter().map(|pg| pg.bytes).sum())
            .collect();
        let mut demands = vec![0.0; self.scopes.len()];
        let mut own_fills = Vec::new();
        for (pool, stored) in self.pools.iter().zip(&stored) {
            let own = (stored * f64::from(pool.entry.size) + pool.shard_bytes)
                / self.scopes[pool.scope].capacity
                + head_start;
            demands[pool.scope] += own;
            own_fills.push(own);
        }
        let fills = self.balanced_fills(&demands);
        for ((pool, stored), own) in self.pools.iter_mut().zip(stored).zip(own_fills) {
            let scope = &self.scopes[pool.scope];
            pool.share = own / fills[pool.scope].max(own);
            let at_end =
                pool.share * scope.capacity * self.map.ratios.full.as_f64() / f64::from(pool.entry.size);
            let code = pool.entry.coding.code.filter(|_| pool.shard_bytes > 0.0);
            let at_end = code.map_or(at_end, |code| {
                let replicas = REPLICATED_SHARE * f64::from(pool.entry.size);
                at_end * replicas / (replicas + code.width() as f64 / f64::from(code.data))
            });
            let growth = (at_end - stored).max(at_end * GROWTH_MIN);
            for pg in &mut self.pgs[pool.pgs.clone()] {
                let share = hash_share(pg.report.pg, pool.entry.pg_num);
                // Replicas only wait to be folded, one PG after another. Moves would chase that, and interrupt it.
                pg.projected = if code.is_some() { stored * share } else { pg.bytes } + growth * share;
            }
        }
    }

    /// How full the OSDs of each scope are once all is balanced, given how full its own pools make them. It does not
    /// depend on where PGs are, so moves do not change it.
    fn balanced_fills(&self, demands: &[f64]) -> Vec<f64> {
        let mut appeal = vec![1.0; self.osds.len()];
        let mut fills = Vec::new();
        for _ in 0..FIT_STEPS {
            let weight = |osd: i32| self.osd(osd).capacity * appeal[osd as usize];
            let sum = |scope: &Scope<'_>, of: &dyn Fn(i32) -> f64| {
                scope.targets.iter().map(|osd| of(*osd)).sum::<f64>()
            };
            let mut fill = vec![0.0; self.osds.len()];
            for (scope, demand) in self.scopes.iter().zip(demands) {
                let per_appeal = demand * scope.capacity / sum(scope, &weight);
                scope.targets.iter().for_each(|&osd| fill[osd as usize] += per_appeal * appeal[osd as usize]);
            }
            let mean = |scope| {
                sum(scope, &|osd| weight(osd) * fill[osd as usize])
                    / sum(scope, &weight).max(f64::MIN_POSITIVE)
            };
            fills = self.scopes.iter().map(mean).collect();
            // Pools that have a choice avoid the OSDs that others need.
            appeal.iter_mut().zip(fill).for_each(|(appeal, fill)| *appeal /= fill.clamp(1e-6, 1e6));
        }
        fills
    }
}
