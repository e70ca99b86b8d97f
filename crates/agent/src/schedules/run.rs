//! Makes one scheduled snapshot, and removes those that no rule keeps.

use super::{Connections, identity, record};
use anyhow::{Context as _, bail, ensure};
use cairn_admin::sentence;
use cairn_client::Pool;
use cairn_client::image::{self, Image, LockPolicy, OpenMode, Standing};
use cairn_mgr::core::schedules::{Done, Event, Run, surplus};
use cairn_mon_api::ScheduleCommand;
use cairn_mon_api::schedules::{Keep, snapshot_line, snapshot_name, snapshot_time};
use cairn_mon_client::MonClient;
use cairn_types::Timestamp;
use std::collections::BTreeMap;

/// Most snapshots that are removed at once. A clock that is far ahead must not cost all of them.
pub const REMOVED_MAX: usize = 4;

pub async fn carry_out(mon: &MonClient, connections: &Connections, run: Run) -> Event {
    let mut done = None;
    let outcome = snapshot(connections, &run, &mut done).await;
    let failure = outcome.as_ref().err().map(sentence);
    if let Some(why) = &failure {
        tracing::warn!(image = %run.image, "a schedule fails: {why}");
        connections.drop_own().await;
    }
    let image = run.image;
    let (at, newest) = (done.map(|done: Done| done.at), done.and_then(|done| done.newest));
    record(mon, &image, ScheduleCommand::Record { image: image.clone(), run: at, newest, failure }).await;
    Event::Ended { image, done }
}

/// Sets `done` as soon as there is a snapshot, even if old ones cannot be removed.
async fn snapshot(connections: &Connections, run: &Run, done: &mut Option<Done>) -> anyhow::Result<()> {
    let pool = connections.pool(&run.image.pool, run.id.as_ref().map(|id| id.pool)).await?;
    let name = &run.image.image;
    let Some(found) = identity::follow(&pool, name, run.id.as_ref()).await? else {
        bail!(
            "there is no image '{}' any more; a new one with this name needs its own `cairn schedule add`",
            run.image
        );
    };
    if found.name != *name {
        // The schedule has moved to the new name, and runs there.
        return Ok(());
    }
    let Standing { mirror, mut line } = image::standing(&pool, name).await?;
    if let Some(mirror) = mirror {
        // If it was demoted here, its last state may have to be sent.
        let newest = Some(mirror).filter(|mirror| mirror.source.is_empty());
        let newest = newest.and_then(|mirror| snapshot_time(&mirror.head));
        *done = Some(Done { at: run.at, newest });
        return Ok(());
    }
    // If a VM uses the image, its process makes the snapshot.
    let image = Image::open(&pool, name, OpenMode::ReadWrite(LockPolicy::HandOver)).await?;
    let is_it = Some(image.info().id) == found.id;
    let made = async {
        ensure!(is_it, "another image has just got the name {}", run.image);
        if run.has_copy && line.is_none() {
            let new = cairn_net::random_u64() as u32;
            image::set_line(&pool, name, new).await?;
            line = Some(new);
        }
        image.create_snapshot(&snapshot_name(run.at, line)).await?;
        *done = Some(Done { at: run.at, newest: Some(run.at) });
        Ok(())
    };
    let made = made.await;
    // Also without a new snapshot: the old ones may be what fills the cluster.
    let thinned = if is_it { thin(&pool, &image, run, line).await } else { Ok(()) };
    let closed = image.close().await;
    made?;
    thinned.context("cannot remove old snapshots")?;
    Ok(closed?)
}

async fn thin(pool: &Pool, image: &Image<Pool>, run: &Run, line: Option<u32>) -> anyhow::Result<()> {
    if cairn_admin::forbids_pruning(pool.client(), pool.id(), &image.info().id).await? {
        return Ok(());
    }
    let snaps = image::snapshots(pool, &run.image.image).await?;
    let names: Vec<String> = snaps.into_iter().map(|snap| snap.name).collect();
    // The image was promoted after this one. The other side may have nothing newer in common.
    let base =
        names.iter().rfind(|name| snapshot_line(name).is_some_and(|other| Some(other) != line)).cloned();
    let is_needed = |name: &String| {
        base.as_ref() == Some(name) || snapshot_time(name).is_some_and(|at| run.needed.contains(&at))
    };
    let old = old(&names, &run.keep, run.at).into_iter().filter(|name| !is_needed(name));
    Ok(image.remove_unneeded(&old.map(String::as_str).collect::<Vec<_>>(), REMOVED_MAX).await?)
}

/// Returns the scheduled snapshots that no rule keeps, oldest first.
pub fn old<'a>(names: &'a [String], keep: &Keep, now: Timestamp) -> Vec<&'a String> {
    let mut by_time: BTreeMap<Timestamp, Vec<&String>> = BTreeMap::new();
    for name in names {
        if let Some(at) = snapshot_time(name) {
            by_time.entry(at).or_default().push(name);
        }
    }
    let surplus = surplus(&by_time.keys().copied().collect(), keep, now);
    surplus.iter().flat_map(|at| by_time[at].iter().copied()).collect()
}
