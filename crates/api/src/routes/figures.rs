//! Figures over time.

use super::Routes;
use crate::cluster::Cluster;
use crate::figures::{ask, joined};
use crate::rights::{Need, require};
use crate::{Identity, Problem};
use axum::Json;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use cairn_mon_api::load::series_of;
use cairn_mon_api::rights::{Path, Right};
use cairn_types::Timestamp;
use cairn_wire::figures::FiguresRequest;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;
use utoipa_axum::routes;

pub fn add(routes: Routes) -> Routes {
    routes.add(Need::list("/"), routes!(figures))
}

/// The path of a part of the cluster that has figures.
fn path(part: &str) -> Option<Path> {
    let path = match part.split_once(' ') {
        Some(("pool", name)) => format!("/pools/{name}"),
        Some(("image", name)) => format!("/pools/{}", name.split_once('/')?.0),
        Some(("vm", name)) => format!("/vms/{name}"),
        _ if part == "cluster" => "/".to_owned(),
        _ if part.starts_with("osd.") => "/osds".to_owned(),
        _ => format!("/nodes/{part}"),
    };
    path.parse().ok()
}

/// Selects figures.
#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct Selection {
    /// A part of the cluster: `cluster`, a machine, an OSD such as `osd.3`, `pool NAME`, `image POOL/NAME` or `vm NAME`.
    of: String,
    /// The time until now: `hour`, `day`, `month` or `year`.
    last: String,
    /// Most points of a series. Neighbouring intervals are joined.
    points: Option<u32>,
}

/// Figures over time.
#[derive(Serialize, ToSchema)]
struct Figures {
    /// The parts of the cluster that have figures, and that you may see, except VMs and images.
    parts: Vec<String>,
    /// Length of an interval in seconds.
    step_s: u64,
    /// Begin of the last interval.
    #[schema(value_type = u64)]
    end_ms: Timestamp,
    /// The figures by their names, which end with the unit.
    series: BTreeMap<String, Series>,
}

/// One figure, with a point for each interval. Null stands for intervals of which nothing is known.
#[derive(Serialize, ToSchema)]
struct Series {
    /// Means.
    mean: Vec<Option<f32>>,
    /// Highest samples.
    max: Vec<Option<f32>>,
}

/// Show metrics over time
#[utoipa::path(get, path = "/figures", params(Selection), responses((status = 200, body = Figures)))]
async fn figures(
    State(cluster): State<Cluster>,
    caller: Identity,
    Query(Selection { of, last, points }): Query<Selection>,
) -> Result<Json<Figures>, Problem> {
    let missing =
        || Problem::new(StatusCode::NOT_FOUND, format!("nothing has the name '{}'", of.escape_debug()));
    require(&caller, Right::View, &path(&of).ok_or_else(missing)?)?;
    let of = match of.strip_prefix("vm ") {
        Some(name) => series_of(cluster.mon.vm(&name.parse().map_err(|_| missing())?).await?.hardware.uuid),
        None => of,
    };
    let reply = ask(&cluster, &FiguresRequest { of, last }).await?;
    let len = reply.series.first().map_or(0, |series| series.points.len());
    let each = points.map_or(1, |points| len.div_ceil(points.max(1) as usize).max(1));
    let known = |value: f32| (!value.is_nan()).then_some(value);
    let series = reply.series.into_vec().into_iter().map(|series| {
        let points = joined(&series.points, each);
        let mean = points.iter().map(|point| known(point.mean)).collect();
        (series.what, Series { mean, max: points.iter().map(|point| known(point.max)).collect() })
    });
    // The mgr keeps the series of pools that were removed or renamed.
    let map = cluster.mon.osd_map().await?;
    let is_visible = |part: &String| {
        part.strip_prefix("pool ").is_none_or(|name| map.pool_by_name(name).is_some())
            && path(part).is_some_and(|path| caller.may(Right::View, &path))
    };
    Ok(Json(Figures {
        series: series.collect(),
        parts: reply.parts.into_vec().into_iter().filter(is_visible).collect(),
        step_s: reply.step_s * each as u64,
        end_ms: Timestamp(reply.end.0.saturating_sub(1000 * reply.step_s * (each as u64 - 1))),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_need_the_right_to_see_their_part() {
        let paths =
            ["cluster", "osd.3", "pool vms", "n1", "vm web"].map(|part| path(part).unwrap().to_string());
        assert_eq!(paths, ["/", "/osds", "/pools/vms", "/nodes/n1", "/vms/web"]);
        assert_eq!(path(""), None);
    }
}
