//! Measures recovery beside a client: the catch-up of an OSD that was down, and the rebuild of an emptied replica.

use super::machines::Machines;
use super::pools;
use super::report::{Phase, Point, Recovery, Timeline};
use anyhow::{Context as _, bail};
use cairn_client::bench::{Load, Progress, Work, histogram, image as workers};
use cairn_client::image::{Image, ORDER_DEFAULT};
use cairn_client::{Client, ObjectIo as _, Pool};
use cairn_mon_api::{ClusterCommand, OsdCommand, Request};
use cairn_types::{Health, HealthStatus, OsdFlag, OsdId, OsdMap, RecoveryPriority};
use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Length of the client's writes, in bytes.
const WRITE_LEN: u64 = 4096;
const OBJECT_LEN: u64 = 1 << ORDER_DEFAULT;
/// Number of objects changed at the same time.
const CHANGES: usize = 4;
/// Time between two samples, and the samples in a point of a timeline.
const LOOK: Duration = Duration::from_millis(50);
const SAMPLES_PER_POINT: usize = 8;
/// Length of the phases in which only the client works.
const STEADY: Duration = Duration::from_secs(2);
/// Recovery is complete if nothing was recovered for this long and the mgr reports all groups clean. OSDs report to it
/// every 2 s.
const QUIET: Duration = Duration::from_secs(4);
/// Time after which the measurement gives up.
const PATIENCE: Duration = Duration::from_secs(300);

/// Checks that the cluster can do without one OSD for a moment.
pub fn check(health: &Health, map: &OsdMap) -> anyhow::Result<()> {
    if health.status != HealthStatus::Ok {
        bail!("marking an OSD down needs a healthy cluster, but it is {}; see `cairn health`", health.status);
    }
    if let Some(pool) = map.pools.values().find(|pool| pool.size <= pool.min_size) {
        bail!(
            "marking an OSD down would stop pool '{}': it needs {} of its {} copies",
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

/// What happens in one measurement.
#[derive(Clone, Copy)]
pub struct Scenario<'a> {
    pub pool: &'a Pool,
    pub image: &'a Image<Pool>,
    /// Bytes at the start of the image that have been written.
    pub span: u64,
    /// The OSD that is marked down and catches up. The caller must call [`clean_up`] afterwards, even after an error.
    pub fails: Option<OsdId>,
    /// Whether a replica is emptied and rebuilt. The pool must be one of the benchmark's own.
    pub rebuilds: bool,
    pub has_client: bool,
}

/// What has happened since the sample before.
struct Sample {
    took: Duration,
    /// The client's latencies in microseconds, with their counts.
    latencies: Vec<(u64, u64)>,
    recovered_bytes: u64,
    recovered_objects: u64,
}

/// The rates of some samples together.
fn sum(samples: &[Sample], from: Duration) -> (Point, u64, u64) {
    let seconds = samples.iter().map(|sample| sample.took).sum::<Duration>().max(LOOK).as_secs_f64();
    let mut latencies = histogram();
    samples
        .iter()
        .flat_map(|sample| &sample.latencies)
        .for_each(|(us, count)| latencies.saturating_record_n(*us, *count));
    let bytes: u64 = samples.iter().map(|sample| sample.recovered_bytes).sum();
    let point = Point {
        at_s: from.as_secs_f64(),
        for_s: seconds,
        client_ops_per_s: latencies.len() as f64 / seconds,
        client_p99_us: (!latencies.is_empty()).then(|| latencies.value_at_quantile(0.99)),
        recovery_bytes_per_s: bytes as f64 / seconds,
    };
    (point, bytes, latencies.max())
}

#[derive(Default)]
struct Recording {
    samples: RefCell<Vec<Sample>>,
    /// The phases with their first sample.
    marks: RefCell<Vec<(&'static str, usize)>>,
}

impl Recording {
    fn begin(&self, phase: &'static str) {
        self.marks.borrow_mut().push((phase, self.samples.borrow().len()));
    }

    async fn run(
        &self,
        machines: &mut Machines,
        client: &Progress,
        is_over: &Cell<bool>,
    ) -> anyhow::Result<()> {
        let recent = client.recent.get_or_init(|| histogram().into());
        let (mut before, mut at) = (machines.usage().await?, Instant::now());
        while !is_over.get() {
            sleep(LOOK).await;
            let (usage, now) = (machines.usage().await?, Instant::now());
            let (more, mut recent) = (usage.since(&before), recent.lock());
            self.samples.borrow_mut().push(Sample {
                took: now - at,
                latencies: recent
                    .iter_recorded()
                    .map(|it| (it.value_iterated_to(), it.count_at_value()))
                    .collect(),
                recovered_bytes: more.recovered_bytes,
                recovered_objects: more.recovered_objects,
            });
            recent.clear();
            (before, at) = (usage, now);
        }
        Ok(())
    }

    /// Time since the present phase began or something was recovered.
    fn quiet(&self) -> Duration {
        let (samples, first) =
            (self.samples.borrow(), self.marks.borrow().last().map_or(0, |(_, first)| *first));
        samples[first..]
            .iter()
            .rev()
            .take_while(|sample| sample.recovered_bytes == 0)
            .map(|sample| sample.took)
            .sum()
    }

    fn timeline(&self, priority: RecoveryPriority, scenario: &Scenario<'_>) -> Timeline {
        let (samples, marks) = (self.samples.borrow(), self.marks.borrow());
        let time_of = |at: usize| samples[..at].iter().map(|sample| sample.took).sum();
        let ends = marks.iter().skip(1).map(|(_, first)| *first).chain([samples.len()]);
        let phases = marks.iter().zip(ends).map(|(&(name, first), end)| {
            // A recovery is timed from its first byte to its last.
            let mut recovering = (first..end).filter(|at| samples[*at].recovered_bytes > 0);
            let (from, to) = match recovering.next() {
                Some(from) => (from, recovering.next_back().unwrap_or(from) + 1),
                None => (first, end),
            };
            let (rates, bytes, client_max_us) = sum(&samples[from..to], time_of(from));
            let objects = samples[from..to].iter().map(|sample| sample.recovered_objects).sum();
            Phase {
                name: name.to_owned(),
                begins_s: time_of(first).as_secs_f64(),
                rates,
                bytes,
                objects,
                client_max_us,
            }
        });
        let points = samples.chunks(SAMPLES_PER_POINT).enumerate();
        Timeline {
            priority,
            has_client: scenario.has_client,
            failed_osd: scenario.fails,
            phases: phases.collect(),
            points: points.map(|(at, some)| sum(some, time_of(at * SAMPLES_PER_POINT)).0).collect(),
        }
    }
}

/// Plays a scenario with the present priority of recovery.
pub async fn measure(scenario: Scenario<'_>, machines: &mut Machines) -> anyhow::Result<Timeline> {
    let Scenario { pool, image, span, has_client, .. } = scenario;
    let priority = pool.client().refresh().await?.background.recovery;
    let (recording, progress) = (Recording::default(), Arc::new(Progress::default()));
    let (work, duration) = (Work::RandomWrite, 4 * PATIENCE);
    let load = Load { work, block_len: WRITE_LEN, depth: 1, span, seed: 7, ops_max: u64::MAX, duration };
    // A sample that is dropped would leave its answer on the connection.
    let is_over = Cell::new(false);
    let played = async {
        let client = workers::run(image, load, progress.clone());
        let outcome = tokio::select! {
            outcome = play(scenario, &recording) => outcome,
            ended = client, if has_client => ended.map_err(Into::into).and_then(|_| bail!("the measurement takes too long")),
        };
        is_over.set(true);
        outcome
    };
    let recorded = recording.run(machines, &progress, &is_over);
    let (played, ()) = tokio::try_join!(async { Ok(played.await) }, recorded)?;
    played?;
    Ok(recording.timeline(priority, &scenario))
}

async fn play(scenario: Scenario<'_>, recording: &Recording) -> anyhow::Result<()> {
    let (pool, client) = (scenario.pool, scenario.pool.client());
    recording.begin("steady");
    sleep(STEADY).await;
    if let Some(osd) = scenario.fails {
        recording.begin("failure");
        set_no_up(client, true).await?;
        client.mon().change(Request::Osd(OsdCommand::Down { osds: vec![osd] })).await?;
        client.refresh().await?;
        sleep(STEADY).await;
        recording.begin("rewrite");
        rewrite(scenario.image, scenario.span, false).await?;
        recording.begin(Phase::CATCH_UP);
        set_no_up(client, false).await?;
        wait_for_recovery(pool, recording).await?;
    }
    if scenario.rebuilds {
        let size = client.refresh().await?.pools.get(&pool.id()).context("the pool has been removed")?.size;
        recording.begin("emptying");
        pools::set_size(pool, size - 1).await?;
        wait_for_recovery(pool, recording).await?;
        recording.begin(Phase::REBUILD);
        pools::set_size(pool, size).await?;
        wait_for_recovery(pool, recording).await?;
    }
    Ok(())
}

async fn wait_for_recovery(pool: &Pool, recording: &Recording) -> anyhow::Result<()> {
    let began = Instant::now();
    while recording.quiet() < QUIET || !pools::is_clean(pool).await? {
        if began.elapsed() > PATIENCE {
            bail!(
                "pool {} has not recovered after {} s; see `cairn status`",
                pool.pool_name(),
                PATIENCE.as_secs()
            );
        }
        sleep(4 * LOOK).await;
    }
    Ok(())
}

/// Writes the start of an image anew. With `is_bulk`, that goes straight to shards.
pub async fn rewrite(image: &Image<Pool>, span: u64, is_bulk: bool) -> anyhow::Result<()> {
    let data = bytes::Bytes::from_iter((0..OBJECT_LEN).map(|at| (at.wrapping_mul(0x9e37_79b9) >> 13) as u8));
    let offsets: Vec<u64> = (0..span).step_by(OBJECT_LEN as usize).collect();
    let write = async |offset: u64| {
        let data = data.slice(..OBJECT_LEN.min(span - offset) as usize);
        if is_bulk { image.write_bulk(offset, data).await } else { image.write(offset, data).await }
    };
    for some in offsets.chunks(CHANGES) {
        futures_util::future::try_join_all(some.iter().map(|offset| write(*offset))).await?;
    }
    Ok(())
}

impl Timeline {
    /// Its catch-up in brief.
    pub fn recovery(&self) -> Option<Recovery> {
        let (osd, phase) = self.failed_osd.zip(self.phase(Phase::CATCH_UP))?;
        let disturbed =
            self.phases.iter().filter(|phase| ["failure", Phase::CATCH_UP].contains(&phase.name.as_str()));
        Some(Recovery {
            osd,
            bytes: phase.bytes,
            objects: phase.objects,
            elapsed_ms: phase.rates.for_s * 1e3,
            bytes_per_s: phase.rates.recovery_bytes_per_s,
            writes_per_s: phase.rates.client_ops_per_s,
            write_max_us: disturbed.map(|phase| phase.client_max_us).max()?,
        })
    }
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
