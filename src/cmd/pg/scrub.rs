//! `cairn pg scrub` and `cairn osd scrub`: compare all copies now.

use super::parse_pg;
use super::placed::Places;
use super::unfound::pool_of;
use crate::cmd::output::columns;
use crate::cmd::pool_client;
use crate::cmd::session::block_on;
use crate::cmd::{Context, Format, print, print_json};
use anyhow::anyhow;
use cairn_client::image::{self, LostPart};
use cairn_client::{OpError, Pool};
use cairn_types::{OsdId, PgId, Timestamp};
use cairn_wire::op::{DamagedCopy, ScrubStatus};
use serde_json::json;
use std::time::Duration;

const STATUS_INTERVAL: Duration = Duration::from_millis(250);
/// Objects of a group in which lost parts are looked for.
const LOST_OBJECTS_MAX: usize = 64;

/// Compare all copies of a placement group now, and repair damaged ones
///
/// Every group is scrubbed weekly without this command.
#[derive(clap::Args)]
pub struct Args {
    /// Id of the placement group, such as 1.1f
    #[arg(value_parser = parse_pg)]
    pg: PgId,
}

pub fn run(context: &Context, Args { pg }: &Args) -> anyhow::Result<()> {
    let (status, lost) = block_on(async {
        let pool = pool_of(&pool_client::client(context).await?, *pg).await?;
        let before = begin(&pool, *pg).await?;
        let status = finish(&pool, *pg, before).await?;
        let lost = find_lost(&pool, &status).await?;
        Ok((status, lost))
    })?;
    show(context, json!({"pg": pg}), &pg.to_string(), &[status], &lost)
}

/// Scrubs all groups with a copy on an OSD.
pub fn run_osd(context: &Context, osd: OsdId) -> anyhow::Result<()> {
    let (found, lost) = block_on(async {
        let map = context.session().await?.mon.osd_map().await?;
        if !map.osds.contains_key(&osd) {
            return Err(anyhow!("there is no {osd}; `cairn osd ls` lists the OSDs"));
        }
        let places = Places::new(&map, None)?;
        let groups = map.pools.iter().flat_map(|(id, pool)| places.of_pool(*id, pool));
        let groups = groups.filter(|group| group.acting.contains(&osd)).map(|group| group.pg);
        let client = pool_client::client(context).await?;
        let mut begun = Vec::new();
        for pg in groups {
            let pool = pool_of(&client, pg).await?;
            let before = begin(&pool, pg).await?;
            begun.push((pool, pg, before));
        }
        let (mut found, mut lost) = (Vec::new(), Vec::new());
        for (pool, pg, before) in begun {
            let status = finish(&pool, pg, before).await?;
            lost.extend(find_lost(&pool, &status).await?);
            found.push(status);
        }
        Ok((found, lost))
    })?;
    show(context, json!({"osd": osd, "groups": found.len()}), &osd.to_string(), &found, &lost)
}

/// Requests a scrub. Returns the end of the previous one.
async fn begin(pool: &Pool, pg: PgId) -> anyhow::Result<Timestamp> {
    Ok(pool.scrub(pg.seed, true).await.map_err(|error| explain(pg, error))?.last)
}

/// Waits for the end of a scrub.
async fn finish(pool: &Pool, pg: PgId, before: Timestamp) -> anyhow::Result<ScrubStatus> {
    loop {
        let status = pool.scrub(pg.seed, false).await.map_err(|error| explain(pg, error))?;
        if !status.is_pending && status.last > before {
            return Ok(status);
        }
        if !status.is_pending {
            // Another OSD leads the group now.
            begin(pool, pg).await?;
        }
        tokio::time::sleep(STATUS_INTERVAL).await;
    }
}

/// Returns the parts of images that no copy has.
async fn find_lost(pool: &Pool, status: &ScrubStatus) -> anyhow::Result<Vec<LostPart>> {
    let mut lost = Vec::new();
    for copy in status.copies.iter().filter(|copy| copy.osd.is_none()).take(LOST_OBJECTS_MAX) {
        lost.extend(image::lost_parts(pool, &copy.object).await?);
    }
    Ok(lost)
}

fn explain(pg: PgId, error: OpError) -> anyhow::Error {
    match error {
        OpError::TimedOut { .. } => {
            anyhow!("{pg} cannot be scrubbed while it is not active+clean; see `cairn pg show {pg}`")
        }
        other => other.into(),
    }
}

fn show(
    context: &Context,
    mut head: serde_json::Value,
    name: &str,
    found: &[ScrubStatus],
    lost: &[LostPart],
) -> anyhow::Result<()> {
    let objects: u64 = found.iter().map(|status| status.objects).sum();
    let damaged: u64 = found.iter().map(|status| status.damaged).sum();
    let copies: Vec<&DamagedCopy> = found.iter().flat_map(|status| status.copies.iter()).collect();
    if context.format == Format::Json {
        let copy = |copy: &&DamagedCopy| {
            let id = &copy.object;
            json!({"osd": copy.osd, "namespace": id.namespace, "name": id.name})
        };
        head["objects"] = json!(objects);
        head["damaged"] = json!(damaged);
        head["copies"] = copies.iter().map(copy).collect();
        let part = |part: &LostPart| {
            let (pool, name) = (&part.image.pool, &part.image.image);
            json!({"pool": pool, "image": name, "snapshot_id": part.snap, "offset": part.offset, "length": part.len})
        };
        head["lost"] = lost.iter().map(part).collect();
        return print_json(&head);
    }
    if damaged == 0 {
        return print(&format!("Scrubbed {name}: {objects} objects, no damage.\n"));
    }
    let rows = copies.iter().map(|copy| {
        let osd = copy.osd.map_or_else(|| "all".to_owned(), |osd| osd.to_string());
        let state = if copy.osd.is_some() { "being repaired" } else { "damaged everywhere, or different" };
        [copy.object.name.clone(), copy.object.namespace.clone(), osd, state.to_owned()]
    });
    let mut text = columns(["NAME", "NAMESPACE", "OSD", "STATE"], rows);
    let rest = damaged - copies.len() as u64;
    if rest > 0 {
        text += &format!("and {rest} more\n");
    }
    if !lost.is_empty() {
        let rows = lost.iter().map(|part| {
            let snap = part.snap.map_or_else(String::new, |snap| format!(" (snapshot {})", snap.0));
            [format!("{}{snap}", part.image), part.offset.to_string(), part.len.to_string()]
        });
        text += "\nNo copy has these parts of images. They can be read again when they are written:\n";
        text += &columns(["IMAGE", ">OFFSET", ">LENGTH"], rows);
    }
    print(&format!("{text}\nScrubbed {name}: {objects} objects, {damaged} damaged copies.\n"))
}
