//! A cluster that grows: the operator's requests, OSDs that die within a split, and what must hold afterwards.

use super::{Ev, World};
use crate::plan::{Edit, Growth, Proc};
use crate::rng::Rng;
use cairn_crush::binary;
use cairn_crush::layout::Layout;
use cairn_mon_api::{
    CrushChange, CrushEdit, OsdCommand, PgCommand, PoolCommand, PoolSetting, Request, RuleSpec, UpmapPlan,
};
use cairn_osd::core::{Effect, Query, QueryAnswer};
use cairn_pg::{Position, StoreChange, Tally};
use cairn_types::{OsdId, OsdMap, PgId, Weight};

/// Time in which a store makes durable what it was given, microseconds.
const STORE_US: u64 = 10_000;

fn crush_change(map: &OsdMap, edit: &Edit) -> Option<CrushChange> {
    Some(match *edit {
        Edit::Weight(osd, quarters) => {
            CrushChange::Weight { osd, weight: Weight(Weight::ONE.0 / 4 * quarters) }
        }
        Edit::Class(osd, class) => CrushChange::Class { osd, class: Some(class.into()) },
        Edit::Rack(host, rack) => {
            CrushChange::Rack { host: format!("h{}", host.0), rack: Some(format!("r{rack}")) }
        }
        Edit::Host(osd, host) => {
            let mut crush = binary::decode(map.crush.bytes()).ok()?;
            crush.move_item(osd.0, crush.item_by_name(&format!("h{}", host.0))?).ok()?;
            CrushChange::Replace { bytes: binary::encode(&crush).ok()?.into() }
        }
        Edit::Rule(pool, class, domain) => {
            let rule = RuleSpec {
                root: "default".into(),
                class: class.map(Into::into),
                failure_domain: domain.into(),
            };
            CrushChange::PoolRule { pool: *map.pools.keys().nth(pool)?, rule }
        }
    })
}

fn scatter(map: &OsdMap, pool: usize, rng: &mut Rng) -> Option<UpmapPlan> {
    let ((&pool, info), layout) = (map.pools.iter().nth(pool)?, Layout::of(map).ok()?);
    let rule = layout.rule(pool)?;
    let mut osds: Vec<i32> = rule.osds().collect();
    let place = |seed| {
        rng.shuffle(&mut osds);
        let mut set = Vec::new();
        for osd in &osds {
            set.push(*osd);
            if set.len() > info.size.into() || rule.check(&set).is_err() {
                set.pop();
            }
        }
        (PgId { pool, seed }, set.into_iter().map(OsdId).collect())
    };
    Some(UpmapPlan { epoch: map.epoch, sets: (0..info.pg_num).map(place).collect() })
}

impl World {
    pub(super) fn grow(&mut self, growth: &Growth) -> Option<()> {
        let map = self.checks.newest_map()?;
        let (request, delay_ms) = match *growth {
            Growth::Split { pool, more, spreads } => {
                let pool = map.pools.values().nth(pool)?;
                let (name, pg_num) = (pool.name.clone(), pool.pg_num + more);
                for setting in [PoolSetting::PgNum(pg_num)]
                    .into_iter()
                    .chain(spreads.then_some(PoolSetting::PgpNum(pg_num)))
                {
                    self.demand(Request::Pool(PoolCommand::Set { name: name.clone(), setting }));
                }
                return Some(());
            }
            Growth::Scatter { pool, seed, delay_ms } => (
                Request::Pg(PgCommand::Upmaps(scatter(map, pool, &mut Rng::fork(seed, "scatter"))?)),
                delay_ms,
            ),
            Growth::Crush { ref edit, pin, delay_ms } => {
                let edit =
                    CrushEdit { version: map.crush.version, changes: vec![crush_change(map, edit)?], pin };
                (Request::Osd(OsdCommand::CrushEdit(edit)), delay_ms)
            }
        };
        self.line.after_us(delay_ms * 1_000, Ev::Demand(Box::new(request)));
        Some(())
    }

    /// Lets some OSDs die between two transactions of a split. A store would mostly log them together.
    pub(super) fn interrupt_split(&mut self, osd: OsdId, effects: &mut Vec<Effect>) {
        let splits = |effect: &Effect| matches!(effect, Effect::Persist { txn, .. } if matches!(txn.objects[..], [StoreChange::SplitFrom(_)]));
        let Some(node) = self.osds.get_mut(&osd).filter(|_| self.shape.grows) else { return };
        if node.dying_life == Some(node.life) {
            effects.clear();
        } else if let Some(last) = effects.iter().rposition(splits)
            && !self.calm
            && self.rng_power.permille(100)
        {
            effects.truncate(self.rng_power.between(1, last as u64 + 1) as usize);
            node.dying_life = Some(node.life);
            *self.faults.entry("killed within a split").or_default() += 1;
            self.line.after_us(
                STORE_US,
                Ev::Strike { process: Proc::Osd(osd), down_ms: self.rng_power.below(1_000) },
            );
        }
    }

    /// What still has to follow from splits and edits.
    pub(super) fn growth_unsettled(&self) -> Option<String> {
        let mgr = self.mgr.as_ref().filter(|_| self.shape.grows)?;
        let mut copies = self.cores().flat_map(|(osd, core)| core.groups().map(move |group| (osd, group)));
        if let Some((osd, group)) = copies.find(|(_, group)| group.info().tally.is_estimate) {
            return Some(format!("{} on {osd} is not counted", group.pgid()));
        }
        (!mgr.is_at_rest()).then(|| "the balancer has not come to rest".to_owned())
    }

    /// Checks that a copy has only the objects of its hashes, and as many as its tally says.
    pub(super) fn check_share(&mut self, osd: OsdId, pgid: PgId) -> Result<(), String> {
        let pool = self.checks.newest_map().and_then(|map| map.pools.get(&pgid.pool));
        let pg_num = pool.ok_or("its pool is gone")?.pg_num;
        let (mut found, mut after) = (Tally::default(), Position::Min);
        while after != Position::Max {
            let QueryAnswer::Sizes(page) = self.answer_now(osd, pgid, Query::Sizes { after })? else {
                return Err("its objects cannot be counted".into());
            };
            for (object, size) in page.objects {
                if cairn_crush::placement::stable_mod(object.hash, pg_num) != pgid.seed {
                    return Err(format!("it has {object} of another group"));
                }
                (found.objects, found.bytes) = (found.objects + 1, found.bytes + size.bytes);
            }
            after = page.end;
        }
        let mut groups = self.cores().filter(|(own, _)| *own == osd).flat_map(|(_, core)| core.groups());
        let tally = groups.find(|group| group.pgid() == pgid).map(|group| group.info().tally);
        if tally == Some(found) { Ok(()) } else { Err(format!("it has {found:?} and says {tally:?}")) }
    }
}
