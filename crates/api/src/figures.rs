//! Questions to the mgr for figures over time.

use crate::Problem;
use crate::cluster::Cluster;
use axum::http::StatusCode;
use cairn_net::{Config, Delivery, Endpoint, Expect, Receive};
use cairn_types::{EntityKind, EntityName, MgrInfo};
use cairn_wire::figures::{FigurePoint, FigureSeries, FiguresReply, FiguresRequest};
use cairn_wire::{Frame, GoodbyeReason, Lane, LaneSet, Payload};
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::timeout;

/// Longest wait for the mgr.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(4);

/// Standbys that are asked too, and the longest wait for them.
const STANDBYS_MAX: usize = 4;
const STANDBY_TIMEOUT: Duration = Duration::from_secs(1);
const GAP: FigurePoint = FigurePoint { mean: f32::NAN, max: f32::NAN };

fn missing(why: String) -> Problem {
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, why)
}

/// Asks the active mgr. Standbys fill the gaps from the times when its machine was off.
pub async fn ask(cluster: &Cluster, request: &FiguresRequest) -> Result<FiguresReply, Problem> {
    let map = cluster.mon.mgr_map().await?;
    let (name, info) =
        map.active.as_ref().ok_or_else(|| missing("no mgr is active: see `cairn status`".to_owned()))?;
    let mut asked = vec![ask_one(cluster, name, info, request, ANSWER_TIMEOUT)];
    for (name, info) in map.standbys.iter().take(STANDBYS_MAX) {
        asked.push(ask_one(cluster, name, info, request, STANDBY_TIMEOUT));
    }
    let mut replies = join_all(asked).await;
    let first = replies.remove(0);
    let others = replies.into_iter().flatten();
    match first {
        Ok(first) => Ok(others.fold(first, filled)),
        Err(problem) => others.reduce(filled).ok_or(problem),
    }
}

fn filled(known: FiguresReply, other: FiguresReply) -> FiguresReply {
    if known.step_s != other.step_s || known.step_s == 0 {
        return known;
    }
    // They may have answered in different intervals.
    let shift = (known.end.0 / 1000 / known.step_s) as isize - (other.end.0 / 1000 / known.step_s) as isize;
    let mut all: BTreeMap<_, _> =
        known.series.into_vec().into_iter().map(|it| (it.what, it.points.into_vec())).collect();
    for FigureSeries { what, points: theirs } in other.series.into_vec() {
        let own = all.entry(what).or_insert_with(|| vec![GAP; theirs.len()]);
        for (index, point) in own.iter_mut().enumerate().filter(|(_, point)| point.mean.is_nan()) {
            *point =
                index.checked_add_signed(shift).and_then(|index| theirs.get(index).copied()).unwrap_or(GAP);
        }
    }
    let series: Vec<_> =
        all.into_iter().map(|(what, points)| FigureSeries { what, points: points.into() }).collect();
    FiguresReply { series: series.into(), ..known }
}

/// Joins `each` neighbours into one point, counted from the newest.
pub fn joined(points: &[FigurePoint], each: usize) -> Vec<FigurePoint> {
    let join = |points: &[FigurePoint]| {
        let means = points.iter().map(|point| point.mean).filter(|mean| !mean.is_nan());
        let max = points.iter().map(|point| point.max).fold(f32::NAN, f32::max);
        FigurePoint { mean: means.clone().sum::<f32>() / means.count() as f32, max }
    };
    points.rchunks(each).rev().map(join).collect()
}

async fn ask_one(
    cluster: &Cluster,
    name: &str,
    info: &MgrInfo,
    request: &FiguresRequest,
    patience: Duration,
) -> Result<FiguresReply, Problem> {
    let answered = timeout(patience, async {
        let name = EntityName::new(EntityKind::Mgr, name).map_err(|error| error.to_string())?;
        let config = Config::new(cluster.reader.options.identity.clone(), None);
        let endpoint = Endpoint::bind(config).await.map_err(|error| error.to_string())?;
        let (inbox, mut answers) = mpsc::channel(1);
        let (expect, receive) = (Expect::Entity(name), Receive::Channel(inbox));
        let connection = endpoint.connect(info.addr.socket, &expect, LaneSet::CONTROL, receive).await;
        let connection = connection.map_err(|error| error.to_string())?;
        let frame = Frame::new(request, Payload::none()).map_err(|error| error.to_string())?;
        connection.send(Lane::Control, frame).await.map_err(|error| error.to_string())?;
        let answer = answers.recv().await;
        connection.close(GoodbyeReason::Done);
        match answer {
            Some(Delivery::Frame { frame, .. }) => frame.message().map_err(|error| error.to_string()),
            _ => Err("it closed the connection".to_owned()),
        }
    });
    match answered.await {
        Ok(Ok(reply)) => Ok(reply),
        Ok(Err(why)) => Err(missing(format!("mgr.{name} has no figures: {why}"))),
        Err(_) => Err(missing(format!("mgr.{name} does not answer: see `cairn status`"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_types::Timestamp;

    #[test]
    fn another_mgr_fills_gaps_and_changes_nothing_else() {
        let reply = |end_s: u64, means: [f32; 4]| {
            let points = means.map(|mean| FigurePoint { mean, max: mean }).to_vec().into();
            let series = vec![FigureSeries { what: "load".into(), points }].into();
            FiguresReply { parts: Vec::new().into(), step_s: 10, end: Timestamp(end_s * 1000), series }
        };
        let both = filled(reply(40, [f32::NAN, 2.0, f32::NAN, 4.0]), reply(50, [9.0, 3.0, 9.0, 9.0]));
        let means = |each| {
            format!("{:?}", joined(&both.series[0].points, each).iter().map(|it| it.mean).collect::<Vec<_>>())
        };
        assert_eq!([means(1), means(2)], ["[NaN, 2.0, 3.0, 4.0]", "[2.0, 3.5]"]);
    }
}
