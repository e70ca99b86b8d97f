//! The benchmark's own pools, and the OSDs that a pool uses.

use anyhow::{Context as _, bail};
use cairn_admin::host::BENCH_APPLICATION;
use cairn_client::{Client, ObjectIo as _, Pool};
use cairn_command::session::OPERATION_TIMEOUT;
use cairn_crush::Scratch;
use cairn_crush::layout::Layout;
use cairn_mon_api::{PoolCommand, PoolSetting, Request};
use cairn_types::{OsdId, OsdMap, PgId, PgState, PoolId};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The pool for most measurements. The names of the others begin with it.
pub const MAIN: &str = "cairn-bench";
/// Longest wait for a new pool to serve.
const PATIENCE: Duration = Duration::from_secs(60);

/// The number of PGs that each OSD has of a pool.
pub fn pgs_by_osd(map: &OsdMap, pool: PoolId) -> anyhow::Result<BTreeMap<OsdId, usize>> {
    let (layout, scratch, mut counts) = (Layout::of(map)?, &mut Scratch::new(), BTreeMap::new());
    for seed in 0..map.pools.get(&pool).map_or(0, |pool| pool.pg_num) {
        layout
            .set(PgId { pool, seed }, scratch)
            .into_iter()
            .for_each(|osd| *counts.entry(OsdId(osd)).or_default() += 1);
    }
    counts.retain(|osd, _| map.is_up(*osd));
    Ok(counts)
}

/// What the benchmark's pools take over from the pool that is measured.
#[derive(Clone)]
pub struct Model {
    rule: Option<String>,
    pub size: Option<u8>,
}

impl Model {
    pub fn of(map: &OsdMap, pool: Option<&cairn_types::Pool>) -> anyhow::Result<Model> {
        let layout = Layout::of(map)?;
        let rule = pool.and_then(|pool| layout.crush().rule_names.get(&(pool.crush_rule as i32)).cloned());
        Ok(Model { rule, size: pool.map(|pool| pool.size) })
    }
}

/// Creates a pool, or takes the one that a killed run has left.
pub async fn create(client: &Client, name: &str, Model { rule, size }: Model) -> anyhow::Result<Pool> {
    match client.refresh().await?.pool_by_name(name) {
        Some((_, pool)) if pool.application == BENCH_APPLICATION => {}
        Some(_) => bail!("the benchmark needs the name '{name}' for a pool of its own: rename that pool"),
        None => {
            let (name, application) = (name.to_owned(), BENCH_APPLICATION.to_owned());
            let min_size = size.map(min_size);
            let create = PoolCommand::Create { name, size, min_size, pg_num: None, rule, application };
            client.mon().change(Request::Pool(create)).await?;
        }
    }
    let pool = client.pool(name).await?.with_timeout(OPERATION_TIMEOUT);
    set(&pool, PoolSetting::Autoscale(false)).await?;
    Ok(pool)
}

/// It goes on when a replica is taken away.
fn min_size(size: u8) -> u8 {
    size.saturating_sub(1).clamp(1, 2)
}

pub async fn set(pool: &Pool, setting: PoolSetting) -> anyhow::Result<()> {
    let name = pool.pool_name().to_owned();
    pool.client().mon().change(Request::Pool(PoolCommand::Set { name, setting })).await?;
    pool.client().refresh().await?;
    Ok(())
}

pub async fn set_size(pool: &Pool, size: u8) -> anyhow::Result<()> {
    set(pool, PoolSetting::Size(size)).await?;
    set(pool, PoolSetting::MinSize(min_size(size))).await
}

/// Whether each PG of a pool is clean.
pub async fn is_clean(pool: &Pool) -> anyhow::Result<bool> {
    let (map, id) = (pool.client().refresh().await?, pool.id());
    let info = map.pools.get(&id).context("the pool has been removed")?;
    let digest = pool.client().mon().digest().await?.unwrap_or_default();
    let is_clean =
        |seed| digest.state_of(PgId { pool: id, seed }).is_some_and(|state| state.has(PgState::CLEAN));
    Ok((0..info.pg_num).all(is_clean))
}

/// Whether the rule of a pool finds a place for each replica.
pub async fn has_places(pool: &Pool) -> anyhow::Result<bool> {
    let map = pool.client().refresh().await?;
    let info = map.pools.get(&pool.id()).context("the pool has been removed")?;
    Ok(pgs_by_osd(&map, pool.id())?.values().sum::<usize>() == info.pg_num as usize * usize::from(info.size))
}

pub async fn wait_until_clean(pool: &Pool) -> anyhow::Result<()> {
    if !has_places(pool).await? {
        bail!("the OSDs that are up have no place for all replicas of pool {}", pool.pool_name());
    }
    let began = Instant::now();
    while !is_clean(pool).await? {
        if began.elapsed() > PATIENCE {
            bail!(
                "pool {} is not clean after {} s; see `cairn health`",
                pool.pool_name(),
                PATIENCE.as_secs()
            );
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}

/// Removes the benchmark's pools, but for one.
pub async fn remove_all(client: &Client, except: Option<&str>) -> anyhow::Result<()> {
    let map = client.refresh().await?;
    let own = map
        .pools
        .values()
        .filter(|pool| pool.application == BENCH_APPLICATION && pool.name.starts_with(MAIN));
    for name in own.map(|pool| pool.name.clone()).filter(|name| Some(name.as_str()) != except) {
        let advice = format!(
            "cannot remove a temporary pool; do so with `cairn pool rm {name} --confirm {name} --force`"
        );
        client
            .mon()
            .change(Request::Pool(PoolCommand::Remove { confirm: name.clone(), name }))
            .await
            .context(advice)?;
    }
    Ok(())
}
