//! Measures the speed of recovery. One OSD is marked down for a moment, misses a rewrite of
//! the image, and comes back. No data is at risk: the OSD keeps its disk, and no data moves to others.

use super::machines::{Machines, Usage};
use super::report::Recovery;
use anyhow::{Context as _, bail};
use cairn_client::bench::Work;
use cairn_client::bench::{Load, Measured, Progress, image as workers};
use cairn_client::image::Image;
use cairn_client::{Client, Pool};
use cairn_mon_api::{ClusterCommand, OsdCommand, Query, Reading, Request};
use cairn_types::{Digest, Health, HealthStatus, OsdFlag, OsdId, OsdMap, PgState};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Length of the writes beside the recovery, in bytes.
const WRITE_LEN: u64 = 4096;
/// Number of objects changed at the same time.
const CHANGES: usize = 4;
/// Time between two queries for the progress of recovery.
const LOOK: Duration = Duration::from_millis(50);
/// Recovery is complete if nothing was recovered for this long and the mgr reports all groups clean. OSDs
/// report to the mgr every 2 s.
const QUIET: Duration = Duration::from_secs(3);
/// Time after which the measurement gives up.
const PATIENCE: Duration = Duration::from_secs(300);

/// Checks that the cluster can do without one OSD for a moment.
pub fn check(health: &Health, map: &OsdMap) -> anyhow::Result<()> {
    if health.status != HealthStatus::Ok {
        bail!(
            "--recovery marks an OSD down and needs a healthy cluster, but it is {}; see `cairn health`",
            health.status
        );
    }
    if let Some(pool) = map.pools.values().find(|pool| pool.size <= pool.min_size) {
        bail!(
            "--recovery marks an OSD down, which would stop pool '{}': it needs {} of its {} copies",
            pool.name,
            pool.min_size,
            pool.size
        );
    }
    Ok(())
}

async fn set_no_up(client: &Client, on: bool) -> anyhow::Result<()> {
    let flag = ClusterCommand::Flag { flag: OsdFlag::NoUp, on };
    client.mon().change(Request::Cluster(flag)).await?;
    Ok(())
}

/// Clears the flag that keeps OSDs from being marked up, even if the measurement failed.
pub async fn clean_up(client: &Client) -> anyhow::Result<()> {
    let undone = set_no_up(client, false).await;
    undone.context("the flag noup is still set and keeps an OSD down; clear it with `cairn osd unset noup`")
}

/// The OSD and the image of a recovery measurement.
pub struct Target<'a> {
    pub client: &'a Client,
    pub image: &'a Image<Pool>,
    /// Bytes at the start of the image that have been written.
    pub span: u64,
    /// Size of the image's objects.
    pub object_len: u64,
    /// The OSD that is marked down.
    pub osd: OsdId,
}

/// Measures a recovery. The caller must call [`clean_up`] afterwards, even after an error.
pub async fn measure(target: &Target<'_>, machines: &mut Machines) -> anyhow::Result<Recovery> {
    let &Target { image, span, osd, .. } = target;
    let progress = Arc::new(Progress::default());
    let load = Load {
        work: Work::RandomWrite,
        block_len: WRITE_LEN,
        depth: 1,
        span,
        seed: 7,
        ops_max: u64::MAX,
        duration: 2 * PATIENCE,
    };
    let (writing, told) = (image.clone(), progress.clone());
    // The writer ends with this function, even if its future is dropped.
    let mut writer = JoinSet::new();
    writer.spawn(async move { workers::run(&writing, load, told).await });
    let recovered = recover(target, machines, &progress).await;
    progress.is_over.store(true, Relaxed);
    let written: Measured = writer.join_next().await.context("there is one")???;
    let Recovered { usage, elapsed, writes } = recovered?;
    let seconds = elapsed.as_secs_f64().max(LOOK.as_secs_f64());
    Ok(Recovery {
        osd,
        bytes: usage.recovered_bytes,
        objects: usage.recovered_objects,
        elapsed_ms: seconds * 1e3,
        bytes_per_s: usage.recovered_bytes as f64 / seconds,
        writes_per_s: writes as f64 / seconds,
        write_max_us: written.latency().max_us,
    })
}

struct Recovered {
    usage: Usage,
    /// Time from the last query before anything was recovered to the first query after everything was.
    elapsed: Duration,
    /// Writes of the background load in this time.
    writes: u64,
}

async fn recover(
    target: &Target<'_>,
    machines: &mut Machines,
    writer: &Progress,
) -> anyhow::Result<Recovered> {
    let &Target { client, osd, .. } = target;
    set_no_up(client, true).await?;
    client.mon().change(Request::Osd(OsdCommand::Down { osds: vec![osd] })).await?;
    client.refresh().await?;
    change_objects(target).await?;
    let before = machines.usage().await?;
    set_no_up(client, false).await?;

    let began = Instant::now();
    let writes = writer.done.load(Relaxed);
    let (mut first, mut last) = ((began, writes), (began, writes, before.clone()));
    let mut is_over = false;
    while !is_over {
        // The counters are read after this, since recovery may go on while the monitors answer.
        is_over = last.0.elapsed() >= QUIET && is_well(client, osd).await?;
        if began.elapsed() > PATIENCE {
            bail!("recovery of {osd} is not complete after {PATIENCE:?}; see `cairn status`");
        }
        sleep(LOOK).await;
        let (now, writes, usage) = (Instant::now(), writer.done.load(Relaxed), machines.usage().await?);
        if usage.recovered_bytes > last.2.recovered_bytes {
            (last, is_over) = ((now, writes, usage), false);
        } else if last.2.recovered_bytes == before.recovered_bytes {
            first = (now, writes);
        }
    }
    let usage = last.2.since(&before);
    if usage.recovered_bytes == 0 {
        bail!("nothing was recovered: {osd} has no copy of the image's objects");
    }
    let elapsed = last.0.saturating_duration_since(first.0);
    Ok(Recovered { usage, elapsed, writes: last.1.saturating_sub(first.1) })
}

/// Rewrites the image, because recovery copies only what has changed.
async fn change_objects(target: &Target<'_>) -> anyhow::Result<()> {
    let &Target { image, span, object_len, .. } = target;
    let data = bytes::Bytes::from(vec![0x5a; object_len as usize]);
    let offsets: Vec<u64> = (0..span).step_by(object_len as usize).collect();
    for some in offsets.chunks(CHANGES) {
        let writes = some
            .iter()
            .map(|offset| image.write(*offset, data.slice(..object_len.min(span - offset) as usize)));
        futures_util::future::try_join_all(writes).await?;
    }
    Ok(())
}

/// Whether the OSD is up and every group is clean.
async fn is_well(client: &Client, osd: OsdId) -> anyhow::Result<bool> {
    let is_up = client.refresh().await?.is_up(osd);
    let Reading::Digest(Some(digest)) = client.mon().read(Query::Digest).await? else { return Ok(false) };
    Ok(is_up && is_clean(&digest))
}

fn is_clean(digest: &Digest) -> bool {
    digest.pg_total() > 0 && digest.pgs_where(|state| !state.has(PgState::CLEAN)) == 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_types::{CrushBlob, Fsid, Timestamp};

    #[test]
    fn recovery_is_measured_only_where_io_continues() {
        let map = OsdMap::new(Fsid([1; 16]), Timestamp(0), CrushBlob::new(1, Vec::new()));
        assert!(check(&Health::default(), &map).is_ok());
        let warning = Health { status: HealthStatus::Warning, ..Health::default() };
        let refused = check(&warning, &map).unwrap_err().to_string();
        assert!(refused.contains("it is HEALTH_WARN"), "{refused}");
    }
}
