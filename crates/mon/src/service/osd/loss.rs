//! Placement groups that have lost all replicas, and the holes that they leave in images.

use super::{Draft, Refusal};
use crate::service::health::{View, add, add_counted, count_of};
use cairn_mon_api::{LossCommand, Reply};
use cairn_types::{Epoch, Health, HealthCode, Loss, PgState, Severity};
use std::collections::BTreeMap;

/// Longest id and name of an image together, in bytes.
const NAMES_LEN_MAX: usize = 1 << 10;

fn fits(images: &BTreeMap<String, String>) -> bool {
    images.len() <= Loss::IMAGES_MAX && images.iter().all(|(id, name)| id.len() + name.len() <= NAMES_LEN_MAX)
}

pub(super) fn run(draft: &mut Draft<'_>, command: &LossCommand) -> Result<Reply, Refusal> {
    let (epoch, now) = (draft.epoch(), draft.now);
    let pools = &mut draft.next.osd_map.pools;
    match command {
        LossCommand::GiveUp(pgs) => {
            *draft.work += pgs.len();
            for &pg in pgs {
                let pool = pools
                    .get_mut(&pg.pool)
                    .filter(|pool| pg.seed < pool.pg_num)
                    .ok_or(Refusal::NoPg { pg })?;
                let loss = pool.loss.get_or_insert_default();
                // An earlier loss of the PG, before a split, covers more.
                loss.pgs.entry(pg.seed).or_insert((epoch, pg.hash_bits(pool.pg_num))).0 = epoch;
                (loss.time, loss.images, pool.last_change) = (now, None, epoch);
            }
        }
        &LossCommand::Unfound((pg, ref images)) => {
            let pool =
                pools.get_mut(&pg.pool).filter(|pool| pg.seed < pool.pg_num).ok_or(Refusal::NoPg { pg })?;
            let before = pool.loss.as_ref().map_or(Some(BTreeMap::new()), |loss| loss.images.clone());
            let all = before.zip(images.clone()).map(|(before, new)| before.into_iter().chain(new).collect());
            let loss = pool.loss.get_or_insert_default();
            // No interval ends before epoch 0, so the PG still may not serve without its lost disks.
            loss.pgs.entry(pg.seed).or_insert((Epoch(0), pg.hash_bits(pool.pg_num)));
            (loss.time, loss.images, pool.last_change) = (now, all.filter(fits), epoch);
        }
        LossCommand::SetImages { pool, time, images } => {
            if !fits(images) {
                return Err(Refusal::TooMany { what: "images with holes", limit: Loss::IMAGES_MAX });
            }
            let Some(pool) = pools.get_mut(pool) else { return Ok(Reply::Done) };
            let Some(loss) = pool.loss.as_mut().filter(|loss| loss.time == *time) else {
                let why = format!("another command has changed the lost PGs of pool '{}': retry", pool.name);
                return Err(Refusal::OfService { code: cairn_wire::ErrorCode::STALE, why });
            };
            (loss.images, pool.last_change) = (Some(images.clone()), epoch);
        }
        LossCommand::Forget(pool) => {
            if let Some(pool) = pools.get_mut(pool)
                && pool.loss.take().is_some()
            {
                pool.last_change = epoch;
            }
        }
    }
    Ok(Reply::Done)
}

pub(super) fn check(view: View<'_>, health: &mut Health) {
    if let Some(digest) = view.digest
        && let count @ 1.. = digest.pgs_where(|state| state.has(PgState::LOST))
    {
        let lost = digest.problems.iter().filter(|problem| problem.state.has(PgState::LOST));
        let detail = lost.map(|problem| format!("pg {} fails all I/O", problem.pg)).collect();
        let summary = format!("{} without a current replica", count_of(count, "pg"));
        let step = "start an OSD that was only marked lost, if its disk still works; otherwise replace the disks. \
                    Then `cairn pg give-up --all` \
                    names the images, and with --yes lets them go on with holes";
        add_counted(health, HealthCode::PgLost, Severity::Error, summary, count, detail, step);
    }
    let (mut detail, mut pgs) = (Vec::new(), 0);
    for (pool, loss) in
        view.state.osd_map().pools.values().filter_map(|pool| Some((&pool.name, pool.loss.as_ref()?)))
    {
        let since = loss.time;
        pgs += loss.pgs.len() as u64;
        match &loss.images {
            None => detail.push(format!(
                "any image of pool '{pool}' may have holes since {since}; `cairn pg give-up --all` lists them"
            )),
            Some(images) if images.is_empty() => {
                detail.push(format!("pool '{pool}' lost objects at {since}, of no listed image"))
            }
            Some(images) => {
                detail.extend(images.values().map(|image| format!("{image} may have holes since {since}")))
            }
        }
    }
    let summary = format!("Data of {} was given up", count_of(pgs, "pg"));
    let step = "restore the images from backups, or check them in their guests; then `cairn image accept-holes IMAGE`, or \
                --all. Until then their backups are marked, and schedules keep older backups and snapshots";
    add(health, HealthCode::ImageHoles, Severity::Warning, summary, detail, step);
}
