//! The options with which a pool chooses its OSDs.

use super::crush::{ANY_CLASS, NO_CLASS, prepare, refused};
use super::prelude::*;
use cairn_balance::oversized_pools;
use cairn_crush::layout::Layout;
use cairn_crush::{Scratch, binary};
use cairn_mon::service::osd::crush::{DEFAULT_ROOT, HOST};
use cairn_mon::service::osd::{edit, rules};
use cairn_mon_api::{CrushChange, RuleSpec};
use cairn_types::{CrushBlob, OsdMap, PgId, Pool, PoolId, Stretch};

/// Groups with which the rule of a new pool is tried.
const TRIAL_PGS: u32 = 128;

#[derive(clap::Args)]
pub(super) struct RuleOptions {
    /// Use only OSDs of this device class, such as ssd; `any` for all
    #[arg(long, value_parser = parse_choice)]
    pub class: Option<String>,
    /// Failure domain, which no two replicas share: host (default for new pools), rack or osd; or rooms, for two in each
    #[arg(long, value_name = "TYPE")]
    pub failure_domain: Option<String>,
}

fn parse_choice(class: &str) -> Result<String, String> {
    match class {
        NO_CLASS => Err(format!("use '{ANY_CLASS}' for a pool on all OSDs")),
        _ => Ok(class.to_owned()),
    }
}

/// Returns the number of failure domains of a pool's rule, if that is below `size`. For a rule that [`RuleOptions`] have
/// made, such a size is an error.
pub(super) fn too_few_domains(map: &OsdMap, pool: &Pool, size: u8) -> anyhow::Result<Option<usize>> {
    let pools = [(PoolId(1), Pool { size, ..pool.clone() })].into_iter().collect();
    let Some((_, domains)) = oversized_pools(&OsdMap { pools, ..map.clone() })?.pop_first() else {
        return Ok(None);
    };
    let crush = binary::decode(map.crush.bytes())?;
    let is_chosen = rules::describe(&crush, pool.crush_rule)
        .is_some_and(|spec| crush.rule_names.get(&(pool.crush_rule as i32)) == Some(&spec.name()));
    if is_chosen && size > pool.size {
        return Err(refused(edit::unplaceable(&pool.name, size.into(), domains)).into());
    }
    Ok(Some(domains))
}

impl RuleOptions {
    pub fn is_given(&self) -> bool {
        self.class.is_some() || self.failure_domain.is_some()
    }

    fn over(&self, old: RuleSpec) -> RuleSpec {
        let class = self.class.clone().or(old.class).filter(|class| class != ANY_CLASS);
        RuleSpec {
            root: old.root,
            class,
            failure_domain: self.failure_domain.clone().unwrap_or(old.failure_domain),
        }
    }

    /// The rule of a pool with these options. What they leave out stays.
    pub fn applied_to(&self, map: &OsdMap, pool: &Pool) -> anyhow::Result<RuleSpec> {
        let Some(old) = rules::describe(&binary::decode(map.crush.bytes())?, pool.crush_rule) else {
            bail!(
                "pool '{0}' has a custom rule; edit it with `cairn osd crush set`, or choose another with `cairn pool set {0} rule NAME`",
                pool.name
            );
        };
        Ok(self.over(old))
    }

    /// Creates the rule for a new pool, if it can place all replicas. Returns its name.
    pub async fn create_for(&self, admin: &Admin, name: &str, size: u8) -> anyhow::Result<String> {
        let mut trial = admin.mon().osd_map().await?;
        let domain = if trial.stretch.is_some() && size == Stretch::SIZE { RuleSpec::ROOMS } else { HOST };
        let spec = self.over(RuleSpec {
            root: DEFAULT_ROOT.to_owned(),
            class: None,
            failure_domain: domain.to_owned(),
        });
        let (mut crush, pool) = (binary::decode(trial.crush.bytes())?, PoolId(trial.pool_max.0 + 1));
        let crush_rule = rules::provide(&mut crush, &spec).map_err(refused)?;
        trial.crush = CrushBlob::new(trial.crush.version, binary::encode(&crush)?);
        trial.pools.insert(pool, Pool { crush_rule, ..Pool::new(name, size, TRIAL_PGS) });
        let (layout, mut scratch) = (Layout::of(&trial)?, Scratch::new());
        if (0..TRIAL_PGS).any(|seed| layout.by_crush(PgId { pool, seed }, &mut scratch).len() < size.into()) {
            let domains = layout.rule(pool).map_or(0, |rule| rule.most_copies());
            return Err(refused(edit::unplaceable(name, size.into(), domains)).into());
        }
        prepare(admin, CrushChange::Rule(spec.clone())).await?;
        Ok(spec.name())
    }
}
