//! Records figures over time, and answers questions for them.
//!
//! Every mgr records, so that a standby has all of them when it takes over. It asks the monitors, as the statistics
//! of the active mgr are there.

use crate::core::figures::{Figures, STEP_S, Sample, io_samples, load_samples, samples};
use cairn_mon_api::NodeStatus;
use cairn_mon_client::{CallError, MonClient};
use cairn_net::{Connection, Delivery};
use cairn_types::{Digest, PoolId, Timestamp};
use cairn_wire::figures::{FigurePoint, FigureSeries, FiguresReply, FiguresRequest};
use cairn_wire::{Frame, Lane, Payload};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Interval, MissedTickBehavior, interval, timeout};

/// Time between two samples.
const STEP: Duration = Duration::from_secs(STEP_S);
/// Machines report less often, and names of pools hardly change: they are asked for in every fifth step.
const STEPS_PER_REPORT: u32 = 5;
/// Statistics that are older are those of a mgr that is gone, in milliseconds.
const DIGEST_AGE_MS_MAX: u64 = 10_000;
/// Timeout of a query to the monitors.
const QUERY_TIMEOUT: Duration = Duration::from_secs(4);
/// Longest time that one question takes.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Time between two writes of the file. So much is lost if the machine loses its power.
const SAVE_INTERVAL: Duration = Duration::from_secs(600);
/// The same for the larger files with the loads.
const LOADS_SAVE_INTERVAL: Duration = Duration::from_secs(3600);

/// A question, and where its answer goes.
pub(crate) type Question = (FiguresRequest, oneshot::Sender<FiguresReply>);

/// Records until `questions` closes.
pub(crate) async fn run(monitors: MonClient, file: Option<PathBuf>, mut questions: mpsc::Receiver<Question>) {
    let loads_file = file.as_ref().map(|file| file.with_file_name("loads"));
    let mut figures = load(file.as_deref(), Figures::default);
    let mut loads = load(loads_file.as_deref(), Figures::for_loads);
    let io_file = file.as_ref().map(|file| file.with_file_name("io"));
    let mut io = load(io_file.as_deref(), Figures::for_io);
    let (sender, mut news) = mpsc::channel(1);
    let sampler = tokio::spawn(sample(monitors.with_timeout(QUERY_TIMEOUT), sender));
    let mut saving = every(SAVE_INTERVAL);
    saving.tick().await;
    let mut saving_loads = every(LOADS_SAVE_INTERVAL);
    saving_loads.tick().await;
    loop {
        tokio::select! {
            Some([samples, load_samples, io_samples]) = news.recv() => {
                figures.record(cairn_net::clock::now().wall, samples);
                loads.record(cairn_net::clock::now().wall, load_samples);
                io.record(cairn_net::clock::now().wall, io_samples);
            }
            question = questions.recv() => match question {
                // Whoever asked may have gone.
                Some((request, answer)) => {
                    drop(answer.send(reply(&figures, [&loads, &io], &request, cairn_net::clock::now().wall)));
                }
                None => break,
            },
            _ = saving.tick() => save(&figures, file.as_deref()).await,
            _ = saving_loads.tick() => {
                save(&loads, loads_file.as_deref()).await;
                save(&io, io_file.as_deref()).await;
            }
        }
    }
    sampler.abort();
    save(&figures, file.as_deref()).await;
    save(&loads, loads_file.as_deref()).await;
    save(&io, io_file.as_deref()).await;
}

/// Answers one question.
pub(crate) async fn answer(
    connection: &Connection,
    frames: &mut mpsc::Receiver<Delivery>,
    request: FiguresRequest,
    questions: &mpsc::Sender<Question>,
) {
    let answered = async {
        let (answer, answered) = oneshot::channel();
        questions.send((request, answer)).await.ok()?;
        let frame = Frame::new(&answered.await.ok()?, Payload::none()).ok()?;
        connection.send(Lane::Control, frame).await.ok()?;
        // The peer closes the connection when it has the answer.
        frames.recv().await
    };
    let _ = timeout(QUESTION_TIMEOUT, answered).await;
}

fn every(period: Duration) -> Interval {
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

async fn sample(monitors: MonClient, sender: mpsc::Sender<[Vec<Sample>; 3]>) {
    let mut nodes = Vec::new();
    let (mut ticks, mut step, mut pools) = (every(STEP), 0, BTreeMap::new());
    loop {
        ticks.tick().await;
        let is_report = step % STEPS_PER_REPORT == 0;
        match look(&monitors, is_report, &mut pools, &mut nodes).await {
            Ok(samples) => {
                step += 1;
                if sender.send(samples).await.is_err() {
                    return;
                }
            }
            Err(error) => tracing::debug!(%error, "no figures from the monitors"),
        }
    }
}

async fn look(
    monitors: &MonClient,
    is_report: bool,
    pools: &mut BTreeMap<PoolId, String>,
    nodes: &mut Vec<NodeStatus>,
) -> Result<[Vec<Sample>; 3], CallError> {
    let is_new = |digest: &Digest| cairn_net::clock::now().wall.since_ms(digest.made) < DIGEST_AGE_MS_MAX;
    let digest = monitors.digest().await?.filter(is_new);
    if is_report {
        *nodes = monitors.node_reports().await?;
        let map = monitors.osd_map().await?;
        *pools = map.pools.iter().map(|(id, pool)| (*id, pool.name.clone())).collect();
    }
    // Reports count in each step, so that no interval is left without a sample.
    let io = digest.as_ref().map(|digest| io_samples(digest, pools)).unwrap_or_default();
    Ok([samples(digest.as_ref(), pools, nodes), load_samples(nodes), io])
}

fn reply(
    figures: &Figures,
    loads: [&Figures; 2],
    FiguresRequest { of, last }: &FiguresRequest,
    now: Timestamp,
) -> FiguresReply {
    let parts = figures.parts().into();
    let Some(period) = figures.of(of, last, now) else {
        return FiguresReply { parts, step_s: 0, end: now, series: Vec::new().into() };
    };
    let loads =
        loads.into_iter().filter_map(|loads| loads.of(of, last, now)).flat_map(|period| period.series);
    let series = period.series.into_iter().chain(loads).map(|(what, points)| {
        let points: Vec<_> =
            points.iter().map(|point| FigurePoint { mean: point.mean, max: point.max }).collect();
        FigureSeries { what, points: points.into() }
    });
    FiguresReply { parts, step_s: period.step_s, end: period.end, series: series.collect::<Vec<_>>().into() }
}

/// Reads the figures of the time before a restart.
fn load(file: Option<&Path>, empty: fn() -> Figures) -> Figures {
    let Some(file) = file else { return empty() };
    match std::fs::read(file) {
        Ok(bytes) => empty().with_bytes(&bytes).unwrap_or_else(|error| {
            tracing::warn!(file = %file.display(), %error, "the figures before the restart are lost");
            empty()
        }),
        Err(error) => {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(file = %file.display(), %error, "cannot read the figures before the restart");
            }
            empty()
        }
    }
}

async fn save(figures: &Figures, file: Option<&Path>) {
    let Some(file) = file.map(Path::to_owned) else { return };
    let bytes = figures.to_bytes();
    let written = tokio::task::spawn_blocking(move || {
        cairn_conf::replace_file(&file, &bytes, 0o644).map_err(|error| (file, error))
    })
    .await;
    if let Ok(Err((file, error))) = written {
        tracing::warn!(file = %file.display(), %error, "cannot keep the figures for the next start");
    }
}
