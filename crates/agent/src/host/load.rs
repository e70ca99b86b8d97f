//! This machine's client in the report of `cairn bench cluster`.

use anyhow::ensure;
use cairn_admin::host::{BENCH_APPLICATION, RemoteLoad};
use cairn_admin::session::{OPERATION_TIMEOUT, now_ms, options_of};
use cairn_client::Client;
use cairn_client::bench::Summary;
use cairn_client::bench::objects::{self, BenchOptions};
use cairn_conf::{ClientConf, Layout};
use std::time::Duration;

const OBJECT_LEN: u64 = 4 << 20;
/// Longest load. Its answer must come before the asker gives up.
const DURATION_MAX: Duration = Duration::from_secs(30);

pub async fn run(layout: &Layout, load: RemoteLoad) -> anyhow::Result<Summary> {
    let RemoteLoad { pool, prefix, objects, work, block_len, depth, duration_ms } = load;
    let client = Client::connect(&options_of(&ClientConf::load(&layout.client_conf())?)?).await?;
    let is_temporary = client
        .refresh()
        .await?
        .pool_by_name(&pool)
        .is_some_and(|(_, it)| it.application == BENCH_APPLICATION);
    ensure!(is_temporary, "pool '{pool}' is not one of the benchmark's own");
    let options = BenchOptions {
        work,
        block_len,
        object_len: OBJECT_LEN,
        objects,
        depth,
        duration: duration_ms.map_or(DURATION_MAX, Duration::from_millis).min(DURATION_MAX),
        ops_max: duration_ms.is_none().then(|| objects.saturating_mul(OBJECT_LEN) / block_len.max(1)),
        prefix,
        seed: now_ms(),
    };
    let pool = client.pool(&pool).await?.with_timeout(OPERATION_TIMEOUT);
    Ok(objects::run(&pool, &options, Default::default()).await?.summary)
}
