//! The load, its limits, slow operations, and the cluster log.

use crate::Refused;
use crate::document::load::{self, Consumer, Event, Limit, Loads, SlowOp, SlowOps};
use crate::error::{invalid, missing};
use crate::query::{Answer, Query, Reader};
use crate::session::now_ms;
use cairn_client::{Client, ObjectIo, Prober, image};
use cairn_mon_api::log::{Importance, LOG_LEVEL, LogQuery};
use cairn_types::{ImageLoad, ObjectId, OsdId, OsdMap, Timestamp};
use cairn_wire::probe::SLOW_OPS_MAX;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use serde::Deserialize;
use std::cmp::Reverse;
use std::time::Duration;
use utoipa::IntoParams;

/// Time of which slow operations are shown by default, milliseconds.
const SLOW_OPS_MS: u64 = 600_000;
/// Longest wait for an OSD, and for the name of an image. These are asked for when something hangs.
const TIMEOUT: Duration = Duration::from_secs(3);
const OSDS_AT_A_TIME: usize = 64;

/// The newest map, if the cluster has the level for `what`.
async fn map_with(reader: &Reader, what: &str) -> anyhow::Result<OsdMap> {
    let map = reader.mon.osd_map().await?;
    if map.levels.cluster < LOG_LEVEL {
        anyhow::bail!("{what} needs level {LOG_LEVEL}: complete the upgrade with `cairn upgrade finish`");
    }
    Ok(map)
}

#[derive(Deserialize, IntoParams)]
pub struct ShowLoad {
    /// Only this pool and its images.
    pub pool: Option<String>,
}

impl Query for ShowLoad {
    const ROUTE: &str = "/load";
    const SUMMARY: &str =
        "Show the load of the pools, and of the busiest images and clients, that you may see";
    const RIGHT: &str = "/pools";
    const IS_FILTERED: bool = true;
    type Output = Loads;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Loads> {
        let map = map_with(reader, "counting the load").await?;
        if let Some(name) = self.pool.as_ref().filter(|name| map.pool_by_name(name).is_none()) {
            return Err(missing(format!(
                "there is no pool '{}': `cairn pool ls` lists them",
                name.escape_debug()
            )));
        }
        let no_mgr =
            || Refused::Later("no mgr is active, so the load is unknown: see `cairn health`".to_owned());
        let load = reader.mon.digest().await?.ok_or_else(no_mgr)?.load;
        let shown = |pool| {
            let name = map.pools.get(&pool).map(|pool| &pool.name)?;
            (self.pool.as_ref().is_none_or(|only| only == name) && reader.sees(&format!("/pools/{name}")))
                .then_some(name)
        };
        let images = load.images.into_iter().filter_map(|ImageLoad { key, name, load, clients }| {
            let name = name.unwrap_or_else(|| format!("id:{}", key.id));
            let parts = [shown(key.pool)?.as_str(), &key.namespace, &name];
            let name = parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("/");
            Some(Consumer::new(name, clients.iter().map(ToString::to_string).collect(), load))
        });
        let pools = load
            .pools
            .into_iter()
            .filter_map(|(id, load)| Some(Consumer::new(shown(id)?.clone(), Vec::new(), load)));
        let clients = load.clients.into_iter().filter(|_| reader.sees(Self::RIGHT));
        let clients = clients.map(|(client, load)| {
            Consumer::new(format!("{client} session {}", client.session), Vec::new(), load)
        });
        Ok(Loads { images: images.collect(), pools: pools.collect(), clients: clients.collect() })
    }
}

impl Answer for Loads {
    type Document = Self;
}

#[derive(Deserialize, IntoParams)]
pub struct ListPoolLimits {
    /// Name of the pool.
    pub pool: String,
}

impl Query for ListPoolLimits {
    const ROUTE: &str = "/pools/{pool}/limits";
    const SUMMARY: &str = "List the limits that a pool sets for each of its images";
    const RIGHT: &str = "/pools/{pool}";
    type Output = Vec<Limit>;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Self::Output> {
        load::limits(&reader.pool(&self.pool).await?, None).await
    }
}

#[derive(Deserialize, IntoParams)]
pub struct ListImageLimits {
    /// Name of the pool.
    pub pool: String,
    /// Name of the image.
    pub name: String,
}

impl Query for ListImageLimits {
    const ROUTE: &str = "/images/{pool}/{name}/limits";
    const SUMMARY: &str = "List the limits of an image, including those from its pool";
    const RIGHT: &str = "/pools/{pool}";
    type Output = Vec<Limit>;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Self::Output> {
        let pool = reader.pool(&self.pool).await?;
        load::limits(&pool, Some(&image::id_of(&pool, &self.name).await?)).await
    }
}

#[derive(Default, Deserialize, IntoParams)]
pub struct ListEvents {
    /// Only entries from this time on, in milliseconds since 1970.
    pub since_ms: Option<u64>,
    /// Only entries up to this time.
    pub until_ms: Option<u64>,
    /// Only entries of this level or a graver one: `info`, `warning` or `error`.
    #[param(value_type = Option<String>)]
    pub level: Option<Importance>,
    /// Only entries with a higher `id`.
    pub after: Option<u64>,
    /// Only so many of the newest.
    pub last: Option<u32>,
}

impl Query for ListEvents {
    const ROUTE: &str = "/log";
    const SUMMARY: &str = "List entries of the cluster log, the oldest first";
    const RIGHT: &str = "/";
    type Output = Vec<Event>;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Self::Output> {
        map_with(reader, "the cluster log").await?;
        let all = LogQuery::ALL;
        let query = LogQuery {
            since: self.since_ms.map_or(all.since, Timestamp),
            until: self.until_ms.map_or(all.until, Timestamp),
            least: self.level.unwrap_or(all.least),
            after: self.after.unwrap_or(all.after),
            count: self.last.unwrap_or(all.count),
            ..all
        };
        if query.since > query.until {
            return Err(invalid(format!("{} is after {}: exchange the two times", query.since, query.until)));
        }
        Ok(reader.mon.log(query).await?.into_iter().map(Event::from).collect())
    }
}

#[derive(Default, Deserialize, IntoParams)]
pub struct ListSlowOps {
    /// Only those of the OSD with this number.
    pub osd: Option<i32>,
    /// Those that have arrived since this time, in milliseconds since 1970. By default, in the last ten minutes.
    pub since_ms: Option<u64>,
}

impl Query for ListSlowOps {
    const ROUTE: &str = "/slow-ops";
    const SUMMARY: &str = "List the slowest operations of the OSDs, with what they have waited for";
    const RIGHT: &str = "/";
    type Output = SlowOps;

    async fn read(&self, reader: &Reader) -> anyhow::Result<SlowOps> {
        let map = map_with(reader, "the list of slow operations").await?;
        let osds: Vec<OsdId> = match self.osd.map(OsdId) {
            Some(osd) if !map.osds.contains_key(&osd) => {
                return Err(missing(format!("there is no {osd}: `cairn osd ls` lists them")));
            }
            Some(osd) => vec![osd],
            None => map.osds.keys().copied().filter(|osd| map.is_up(*osd)).collect(),
        };
        let since = Timestamp(self.since_ms.unwrap_or(now_ms().saturating_sub(SLOW_OPS_MS)));
        let prober = &Prober::connect(&reader.options).await?;
        let ask = |osd| async move {
            let asked =
                tokio::time::timeout(TIMEOUT, async { prober.osd(osd).await?.slow_ops(since).await }).await;
            (
                osd,
                asked
                    .map_err(|_| format!("{osd} does not answer"))
                    .and_then(|it| it.map_err(|why| why.to_string())),
            )
        };
        let answers: Vec<_> =
            futures_util::stream::iter(osds).map(ask).buffered(OSDS_AT_A_TIME).collect().await;
        let (mut all, mut warnings) = (Vec::new(), Vec::new());
        for (osd, answer) in answers {
            match answer {
                Ok(ops) => all.extend(ops.into_iter().map(|op| (osd, op))),
                Err(why) => warnings.push(why),
            }
        }
        all.sort_by_key(|(_, op)| Reverse(op.total_us()));
        all.truncate(SLOW_OPS_MAX);
        let client = reader.client().await?;
        let targets =
            join_all(all.iter().map(|(_, op)| target(client, &op.object)).collect::<Vec<_>>()).await;
        let operations =
            all.iter().zip(targets).map(|((osd, op), target)| SlowOp::new(osd.0, target, op)).collect();
        Ok(SlowOps { operations, warnings })
    }
}

impl Answer for SlowOps {
    type Document = Self;
}

/// The image of an object if its name can be found, or else the object.
async fn target(client: &Client, object: &ObjectId) -> String {
    let pool = client
        .pool_with_id(object.pool)
        .await
        .ok()
        .and_then(|pool| pool.in_namespace(&object.namespace).ok());
    let Some(pool) = pool.map(|pool| pool.with_timeout(TIMEOUT)) else { return object.name.clone() };
    let name = match object.name.strip_prefix("rbd_data.").and_then(|rest| rest.rsplit_once('.')) {
        Some((id, _)) => image::name_by_id(&pool, id).await.ok().flatten(),
        None => None,
    };
    format!("{}/{}", pool.pool_name(), name.as_ref().unwrap_or(&object.name))
}
