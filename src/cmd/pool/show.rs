//! `cairn pool ls` and `cairn pool show`.

use super::find;
use crate::cmd::ask;
use crate::cmd::output::columns;
use crate::cmd::session::{Session, block_on};
use crate::cmd::text::bytes;
use crate::cmd::{Context, Format, print, print_json, table};
use cairn_admin::queries::cluster::ListPools;
use cairn_api::document::pools;
use cairn_types::{Digest, OsdMap, Pool, PoolStat};

/// Show settings and usage of a pool
#[derive(clap::Args)]
pub struct Args {
    /// Name of the pool
    name: String,
}

async fn read(session: &Session) -> anyhow::Result<(OsdMap, Digest)> {
    Ok((session.mon.osd_map().await?, session.mon.digest().await?.unwrap_or_default()))
}

/// Lists the pools.
pub fn list(context: &Context) -> anyhow::Result<()> {
    ask(context, &ListPools {}, |pools| {
        let rows = pools.iter().map(|pool| {
            let figure =
                |figure: fn(&PoolStat) -> String| pool.stats.as_ref().map_or_else(|| "-".to_owned(), figure);
            [
                pool.name.clone(),
                pool.id.to_string(),
                format!("{}/{}", pool.size, pool.min_size),
                pool.pg_num.to_string(),
                figure(|stat| stat.objects.to_string()),
                figure(|stat| bytes(stat.stored_bytes)),
                figure(|stat| bytes(stat.used_bytes)),
                pool.application.clone(),
                pool.coding.clone().unwrap_or("-".to_owned()),
                bytes(pool.stats.map_or(0, |stat| stat.space.saved_bytes(pool.size.into()))),
                figure(|stat| bytes(stat.space.provisioned_bytes)),
            ]
        });
        columns(
            [
                "NAME",
                ">ID",
                ">SIZE/MIN",
                ">PGS",
                ">OBJECTS",
                ">STORED",
                ">USED",
                "APPLICATION",
                "CODE",
                ">SAVED",
                ">PROVISIONED",
            ],
            rows,
        )
    })
}

/// Shows one pool.
pub fn run(context: &Context, args: &Args) -> anyhow::Result<()> {
    let (map, digest) = block_on(async { read(&context.session().await?).await })?;
    let (id, pool) = find(&map, &args.name)?;
    let shown = pools::Pool::new(id, pool, &digest, &map);
    if context.format == Format::Json {
        return print_json(&shown);
    }
    let stat = digest.pools.get(&id);
    let quota = |quota: u64, text: String| if quota == 0 { "none".to_owned() } else { text };
    let figure = |figure: &dyn Fn(&PoolStat) -> String| stat.map_or_else(|| "unknown".to_owned(), figure);
    print(&table(&[
        ("name", pool.name.clone()),
        ("number", id.to_string()),
        ("copies", copies(pool)),
        ("placement groups", format!("{} ({} placed)", pool.pg_num, pool.pgp_num)),
        ("rule", shown.rule),
        ("flags", if pool.flags.is_empty() { "none".to_owned() } else { pool.flags.to_string() }),
        ("application", pool.application.clone()),
        (
            "quota",
            format!(
                "bytes {}, objects {}",
                quota(pool.quota_bytes, bytes(pool.quota_bytes)),
                quota(pool.quota_objects, pool.quota_objects.to_string()),
            ),
        ),
        ("autoscale", pool.autoscale.to_string()),
        ("local_reads", shown.local_reads.to_string()),
        ("coding", shown.coding.clone().unwrap_or_else(|| "off".to_owned())),
        ("coding_eager", shown.coding_eager.to_string()),
        (
            "compression",
            shown.compress_after_s.map_or("off".to_owned(), |seconds| format!("after {seconds} s")),
        ),
        ("made", pool.created.to_string()),
        ("last change", pool.last_change.to_string()),
        ("objects", figure(&|stat| stat.objects.to_string())),
        ("stored", figure(&|stat| bytes(stat.stored_bytes))),
        ("used", figure(&|stat| bytes(stat.used_bytes))),
        ("saved", figure(&|stat| bytes(stat.space.saved_bytes(pool.size.into())))),
        ("provisioned", figure(&|stat| bytes(stat.space.provisioned_bytes))),
        ("degraded", figure(&|stat| format!("{} of {} copies", stat.counts.degraded, stat.counts.copies))),
        ("misplaced", figure(&|stat| format!("{} of {} copies", stat.counts.misplaced, stat.counts.copies))),
        ("unfound", figure(&|stat| format!("{} objects", stat.counts.unfound))),
    ]))
}

fn copies(pool: &Pool) -> String {
    let risk = if pool.min_size == 1 { " (what only one has is lost with its disk)" } else { "" };
    format!("{}, at least {} for I/O{risk}", pool.size, pool.min_size)
}
