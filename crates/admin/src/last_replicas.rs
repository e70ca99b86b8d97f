//! The placement groups and images whose last current replica is on some OSDs.

use crate::Admin;
use crate::error::invalid;
use crate::placed::Places;
use cairn_client::{ObjectIo, image};
use cairn_types::{Digest, Epoch, OsdId, OsdMap, PgId, PgState, PoolId};
use cairn_wire::op::WitnessState;
use futures_util::{StreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// Longest wait for statistics that know of the last failure.
const DIGEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Longest wait for an object, whose PG may be down too, and for the names of all images.
pub(crate) const OBJECT_TIMEOUT: Duration = Duration::from_secs(3);
const IMAGES_TIMEOUT: Duration = Duration::from_secs(20);
/// Most PGs that are asked at once.
const PGS_AT_A_TIME: usize = 64;
/// Most names in one sentence.
const NAMED_MAX: usize = 40;

/// Fails if these OSDs have the last replica of a PG, unless that `is_forced`. Then it returns a sentence about it.
pub(crate) async fn check(admin: &Admin, osds: &[OsdId], is_forced: bool) -> anyhow::Result<String> {
    check_in(admin, admin.mon().osd_map().await?, osds, is_forced).await
}

async fn check_in(admin: &Admin, map: OsdMap, osds: &[OsdId], is_forced: bool) -> anyhow::Result<String> {
    let since = Instant::now();
    let down = osds.iter().filter(|osd| may_return(&map, **osd));
    let Some(down_at) = down.map(|osd| map.osds[osd].down_at).max() else { return Ok(String::new()) };
    let digest = loop {
        let digest = admin.mon().digest().await?;
        let is_behind = |digest: &Digest| digest.osdmap_epoch < down_at || may_be_unreported(&map, digest);
        if !digest.as_ref().is_some_and(is_behind) || since.elapsed() > DIGEST_TIMEOUT {
            break digest;
        }
        tokio::time::sleep(Duration::from_millis(250)).await;
    };
    let mut pgs = only_on(&map, digest.as_ref(), osds)?;
    pgs.extend(cairn_balance::shards::lost_with(&map, osds));
    let is_only_outdated = pgs.is_empty();
    pgs.extend(current_only_on(admin, &map, digest.as_ref(), osds).await?);
    if pgs.is_empty() {
        return Ok(String::new());
    }
    let what = describe(admin, &map, &pgs).await;
    let last = if is_only_outdated {
        "the last current replica of objects"
    } else if pgs.iter().any(|pg| map.shards.contains_key(pg)) {
        "the last replica or a needed shard"
    } else {
        "the last replica"
    };
    if is_forced {
        Ok(format!(" That was {last} of {what}. `cairn health` tells how to go on."))
    } else {
        Err(invalid(format!(
            "this gives up {last} of {what}: start {}, or use `cairn osd adopt` on another machine if the disk \
         works; add --force only if it is lost for good",
            names(osds.iter())
        )))
    }
}

/// As [`check`], for OSDs that can never return afterwards. One that is only marked lost still could.
pub(crate) async fn check_final(admin: &Admin, osds: &[OsdId], is_forced: bool) -> anyhow::Result<String> {
    let mut map = admin.mon().osd_map().await?;
    for osd in osds {
        if let Some(info) = map.osds.get_mut(osd) {
            info.lost_at = Epoch(0);
        }
    }
    check_in(admin, map, osds, is_forced).await
}

/// Whether a PG has an OSD that runs, but has not said yet how its peering ends.
fn may_be_unreported(map: &OsdMap, digest: &Digest) -> bool {
    let Ok(places) = Places::new(map, Some(digest)) else { return false };
    let mut pgs = map.pools.iter().flat_map(|(id, pool)| places.of_pool(*id, pool));
    pgs.any(|pg| {
        !pg.acting.is_empty()
            && pg.state.is_some_and(|state| state.has_any(PgState::STALE | PgState::PEERING))
    })
}

/// Whether an OSD is down, and peering still counts on its data.
fn may_return(map: &OsdMap, osd: OsdId) -> bool {
    map.osds.get(&osd).is_some_and(|info| !info.up && !info.is_destroyed() && info.lost_at < info.up_from)
}

/// The map as it was before the failures.
fn before_failures(map: &OsdMap) -> OsdMap {
    let mut whole = map.clone();
    for (&osd, &(mut info)) in map.osds.iter().filter(|(osd, _)| may_return(map, **osd)) {
        (info.up, info.weight) = (true, info.weight_before_auto_out.unwrap_or(info.weight));
        whole.osds.insert(osd, info);
    }
    whole
}

/// PGs that have peered, but whose members all miss an object that one of these OSDs may have.
async fn current_only_on(
    admin: &Admin,
    map: &OsdMap,
    digest: Option<&Digest>,
    osds: &[OsdId],
) -> anyhow::Result<Vec<PgId>> {
    let whole = before_failures(map);
    let (now, before, mut degraded) = (Places::new(map, digest)?, Places::new(&whole, None)?, Vec::new());
    for (id, pool) in &map.pools {
        for (now, before) in now.of_pool(*id, pool).into_iter().zip(before.of_pool(*id, pool)) {
            let state = now.state.unwrap_or_default();
            if state.has_any(PgState::ACTIVE | PgState::PEERED)
                && state.has(PgState::DEGRADED)
                && !now.acting.is_empty()
            {
                degraded.push((now.pg, state, before.acting));
            }
        }
    }
    if degraded.is_empty() {
        return Ok(Vec::new());
    }
    let client = admin.client().await?;
    let check = |(pg, state, before): (PgId, PgState, Vec<OsdId>)| async move {
        let pool = client.pool_with_id(pg.pool).await.ok()?.with_timeout(OBJECT_TIMEOUT);
        let was_member = |osd: &OsdId| before.contains(osd);
        let Ok(unfound) = pool.unfound(pg.seed, None, 1).await else {
            let recovery = PgState::RECOVERY_WAIT | PgState::RECOVERING | PgState::RECOVERY_TOOFULL;
            let misses = state.has_any(recovery | PgState::RECOVERY_UNFOUND | PgState::BACKFILL_UNFOUND);
            return (misses && osds.iter().any(was_member)).then_some(pg);
        };
        // A PG does not name an OSD that is marked lost.
        let may_have_it = |osd: &OsdId| match unfound.witnesses.iter().find(|witness| witness.osd == *osd) {
            Some(witness) => witness.state != WitnessState::Asked,
            None => !unfound.witnesses.is_empty() && was_member(osd),
        };
        osds.iter().filter(|osd| may_return(map, **osd)).any(may_have_it).then_some(pg)
    };
    let found: Vec<_> =
        stream::iter(degraded).map(check).buffer_unordered(PGS_AT_A_TIME).boxed().collect().await;
    Ok(found.into_iter().flatten().collect())
}

fn only_on(map: &OsdMap, digest: Option<&Digest>, osds: &[OsdId]) -> anyhow::Result<BTreeSet<PgId>> {
    let whole = before_failures(map);
    let (now, before, mut found) = (Places::new(map, digest)?, Places::new(&whole, None)?, BTreeSet::new());
    for (id, pool) in &map.pools {
        for (now, before) in now.of_pool(*id, pool).into_iter().zip(before.of_pool(*id, pool)) {
            let state = now.state.unwrap_or_default();
            let is_waiting = state.has_any(PgState::DOWN | PgState::INCOMPLETE);
            let reported =
                digest.and_then(|digest| digest.problems.iter().find(|problem| problem.pg == now.pg));
            let reported = reported.map(|problem| problem.acting.clone()).unwrap_or_default();
            let mut holders = if is_waiting && !now.blocked_by.is_empty() {
                now.blocked_by
            } else if state.has(PgState::STALE | PgState::ACTIVE) && !reported.is_empty() {
                reported
            } else if state == PgState::UNKNOWN || is_waiting || now.acting.is_empty() {
                [before.acting, reported].concat()
            } else {
                continue;
            };
            holders.retain(|osd| may_return(map, *osd) || (map.is_up(*osd) && !is_waiting));
            if !holders.is_empty() && holders.iter().all(|osd| osds.contains(osd) && !map.is_up(*osd)) {
                found.insert(now.pg);
            }
        }
    }
    Ok(found)
}

pub(crate) fn names(all: impl ExactSizeIterator<Item = impl ToString>) -> String {
    let more = all.len().saturating_sub(NAMED_MAX);
    let named = all.take(NAMED_MAX).map(|name| name.to_string());
    named.chain((more > 0).then(|| format!("and {more} more"))).collect::<Vec<_>>().join(", ")
}

/// Names some PGs and their images.
pub(crate) async fn describe(admin: &Admin, map: &OsdMap, pgs: &BTreeSet<PgId>) -> String {
    let is_in = |id: PoolId, hash| {
        map.pools.get(&id).is_some_and(|pool| {
            pgs.contains(&cairn_crush::placement::Pool::of_map(id, pool).pg_of_hash(hash))
        })
    };
    let images = match tokio::time::timeout(IMAGES_TIMEOUT, images(admin, map, OBJECT_TIMEOUT, &is_in)).await
    {
        Ok(Ok(images)) if images.is_empty() => "no image".to_owned(),
        Ok(Ok(images)) => names(BTreeSet::from_iter(images.values()).iter()),
        _ => {
            let pools: BTreeSet<_> =
                pgs.iter().filter_map(|pg| Some(&map.pools.get(&pg.pool)?.name)).collect();
            format!("any image in {}, which cannot be listed now", names(pools.iter()))
        }
    };
    format!(
        "{} ({}), with parts of {images}",
        crate::text::counted(pgs.len() as u64, "PG"),
        names(pgs.iter())
    )
}

/// The images with an object whose pool and hash pass a test: their names by their ids.
pub(crate) async fn images(
    admin: &Admin,
    map: &OsdMap,
    timeout: Duration,
    test: &(dyn Fn(PoolId, u32) -> bool + Sync),
) -> anyhow::Result<BTreeMap<String, String>> {
    let (client, mut found) = (admin.client().await?, BTreeMap::new());
    // A clone may be in another pool than its parent.
    for (id, pool) in &map.pools {
        for io in image::namespaces(&client.pool_with_id(*id).await?.with_timeout(timeout)).await? {
            let place = [pool.name.as_str(), io.namespace()].join("/");
            let images = image::images_with(&io, test).await?.into_iter();
            found.extend(images.map(|(name, id)| (id, format!("{}/{name}", place.trim_end_matches('/')))));
        }
    }
    Ok(found)
}

/// Adds the names of the images that have lost shards. The monitors know only their ids.
pub async fn name_lost_images(admin: &Admin, check: &mut cairn_types::HealthCheck) -> anyhow::Result<()> {
    let map = admin.mon().osd_map().await?;
    for (id, name) in
        tokio::time::timeout(IMAGES_TIMEOUT, images(admin, &map, OBJECT_TIMEOUT, &|_, _| true)).await??
    {
        let subject = format!("the image with id {id} ");
        check
            .detail
            .iter_mut()
            .filter(|line| line.starts_with(&subject))
            .for_each(|line| line.insert_str(0, &format!("{name}: ")));
    }
    Ok(())
}
