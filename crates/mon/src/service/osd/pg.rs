//! Changes to placement groups, requested by OSDs and the balancer.

use super::{Command, Draft, OsdState, Refusal, upmap};
use cairn_mon_api::{PgCommand, Reply, limits::MAX_PGS_PER_REQUEST};
use cairn_types::{OsdId, PgId, SharedMap};
use std::collections::{BTreeMap, BTreeSet};

impl Command<OsdState> for PgCommand {
    fn run(&self, draft: &mut Draft<'_>) -> Result<Reply, Refusal> {
        match self {
            PgCommand::Temp { from, sets } => temp(draft, *from, sets),
            PgCommand::UpThru { osd, up_from, want } => {
                let have = draft.base.osd_map().epoch;
                let info = draft.osd(*osd)?;
                if !info.up || info.up_from != *up_from {
                    return Err(Refusal::OsdNotUp { osd: *osd });
                }
                if *want > have {
                    return Err(Refusal::FutureEpoch { found: *want, have });
                }
                info.up_thru = info.up_thru.max(*want);
                Ok(Reply::Done)
            }
            PgCommand::Upmap { pg, set } => {
                if let Some(set) = set {
                    check_set(draft, *pg, set)?;
                }
                change(&mut draft.next.osd_map.upmap, *pg, set.clone());
                upmap::check_new(draft, *pg)
            }
            PgCommand::UpmapItems { pg, items } => {
                if let Some(items) = items {
                    let (from, to): (Vec<OsdId>, Vec<OsdId>) = items.iter().copied().unzip();
                    check_set(draft, *pg, &from)?;
                    check_set(draft, *pg, &to)?;
                }
                change(&mut draft.next.osd_map.upmap_items, *pg, items.clone());
                upmap::check_new(draft, *pg)
            }
            PgCommand::Upmaps(plan) => upmap::apply_plan(draft, plan),
            PgCommand::Shards(done) => super::shards::done(draft, done),
            PgCommand::UseShards(used) => super::shards::used(draft, used),
            PgCommand::Loss(command) => super::loss::run(draft, command),
        }
    }
}

fn temp(draft: &mut Draft<'_>, from: OsdId, sets: &BTreeMap<PgId, Vec<OsdId>>) -> Result<Reply, Refusal> {
    if sets.len() > MAX_PGS_PER_REQUEST {
        return Err(Refusal::TooMany { what: "groups in one request", limit: MAX_PGS_PER_REQUEST });
    }
    if !draft.osd(from)?.up {
        return Err(Refusal::OsdNotUp { osd: from });
    }
    for (&pg, set) in sets {
        // The pool may have been removed in the meantime. That is not an error of the OSD.
        if draft.next.osd_map.pools.get(&pg.pool).is_none_or(|pool| pg.seed >= pool.pg_num) {
            continue;
        }
        // The members may have gone down while the request was in transit. Such a set would be useless.
        if set.is_empty() || !set.iter().any(|osd| draft.next.osd_map.is_up(*osd)) {
            draft.next.osd_map.pg_temp.remove(&pg);
        } else {
            check_set(draft, pg, set)?;
            draft.next.osd_map.pg_temp.insert(pg, set.clone());
        }
    }
    Ok(Reply::Done)
}

/// Checks a set for a placement group. Its members must be distinct existing OSDs, and at most as many as the
/// pool has copies.
pub(super) fn check_set(draft: &Draft<'_>, pg: PgId, set: &[OsdId]) -> Result<(), Refusal> {
    let map = &draft.next.osd_map;
    let pool = map.pools.get(&pg.pool).filter(|pool| pg.seed < pool.pg_num).ok_or(Refusal::NoPg { pg })?;
    let distinct: BTreeSet<_> = set.iter().collect();
    if set.is_empty() || set.len() > usize::from(pool.size) || distinct.len() != set.len() {
        return Err(Refusal::BadSet { pg, size: pool.size });
    }
    match set.iter().find(|osd| !map.osds.contains_key(osd)) {
        Some(&osd) => Err(Refusal::NoOsd { osd }),
        None => Ok(()),
    }
}

fn change<V: Clone>(map: &mut SharedMap<PgId, V>, pg: PgId, value: Option<V>) {
    match value {
        Some(value) => map.insert(pg, value),
        None => map.remove(&pg),
    };
}
