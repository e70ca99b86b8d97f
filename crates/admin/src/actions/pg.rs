//! Scrubs placement groups.

use super::osd::parse_osd;
use super::prelude::*;
use crate::placed::{Places, has_shards_on};
use crate::table::columns;
use anyhow::anyhow;
use cairn_client::image;
use cairn_client::{Client, OpError, Pool};
use cairn_types::{OsdId, PgId, Timestamp};
use cairn_wire::op::{ScrubStatus, Unfound};

const STATUS_INTERVAL: Duration = Duration::from_millis(250);
/// Longest wait for the scrub of one group.
const SCRUB_TIMEOUT: Duration = Duration::from_secs(24 * 3_600);
/// Objects of a group in which lost parts are looked for.
const LOST_OBJECTS_MAX: usize = 64;
/// Longest wait for an answer from the group, which may be peering.
const GROUP_TIMEOUT: Duration = Duration::from_secs(20);

outputs! {
    /// What the scrub of a group, or of the groups of an OSD, has found.
    Scrubbed {
        #[serde(skip_serializing_if = "Option::is_none")]
        pg: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        osd: Option<i32>,
        #[serde(skip_serializing_if = "Option::is_none")]
        groups: Option<usize>,
        objects: u64,
        damaged: u64,
        #[schema(inline)]
        copies: Vec<Damaged>,
        #[schema(inline)]
        lost: Vec<Lost>,
    }
    /// A damaged replica. Without an OSD, all are damaged.
    Damaged { osd: Option<i32>, namespace: String, name: String }
    /// A part of an image that no replica has.
    Lost { pool: String, image: String, snapshot_id: Option<u64>, snapshots: Vec<String>, offset: u64, length: u64 }
}

/// Parses the id of a placement group.
pub fn parse_pg(text: &str) -> Result<PgId, String> {
    text.parse::<PgId>().map_err(|error| format!("'{text}': {error}"))
}

/// Opens the pool of a placement group.
pub async fn pool_of(client: &Client, pg: PgId) -> anyhow::Result<Pool> {
    let map = client.map().ok_or_else(|| anyhow!("the monitors have not sent an OSD map"))?;
    let pool = map.pools.get(&pg.pool).filter(|pool| pg.seed < pool.pg_num);
    let pool =
        pool.ok_or_else(|| missing(format!("there is no placement group {pg}; `cairn pg ls` lists them")))?;
    Ok(client.pool(&pool.name).await?.with_timeout(GROUP_TIMEOUT))
}

/// Scrub a placement group now: compare its replicas and repair damaged ones
///
/// Every group is scrubbed weekly without this command.
#[derive(clap::Args)]
pub struct Scrub {
    /// Id of the placement group, such as 1.1f
    #[arg(value_parser = parse_pg)]
    pg: PgId,
}

impl Action for Scrub {
    const COMMAND: &str = "pg scrub";
    const RIGHT: &str = OSDS;
    type Output = Scrubbed;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (name, found) = (self.pg.to_string(), scrub(admin, &[self.pg]).await?);
        done(found.text(&name), Scrubbed { pg: Some(name), ..found })
    }
}

/// Scrub all placement groups of an OSD now, and repair damaged replicas
#[derive(clap::Args)]
pub struct ScrubOsd {
    /// OSD id, such as 3 or osd.3
    #[arg(value_name = "OSD", value_parser = parse_osd)]
    osd: OsdId,
}

impl Action for ScrubOsd {
    const COMMAND: &str = "osd scrub";
    const RIGHT: &str = OSDS;
    type Output = Scrubbed;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (osd, map) = (self.osd, admin.mon().osd_map().await?);
        if !map.osds.contains_key(&osd) {
            return Err(missing(format!("there is no {osd}; `cairn osd ls` lists the OSDs")));
        }
        let places = Places::new(&map, None)?;
        let groups = map.pools.iter().flat_map(|(id, pool)| places.of_pool(*id, pool));
        let groups: Vec<PgId> = groups
            .filter(|group| group.acting.contains(&osd) || has_shards_on(&map, group.pg, osd))
            .map(|group| group.pg)
            .collect();
        let found = scrub(admin, &groups).await?;
        done(found.text(&osd.to_string()), Scrubbed { osd: Some(osd.0), groups: Some(groups.len()), ..found })
    }
}

async fn scrub(admin: &Admin, groups: &[PgId]) -> anyhow::Result<Scrubbed> {
    let mut begun = Vec::new();
    for &pg in groups {
        let pool = pool_of(admin.client().await?, pg).await?;
        begun.push((status(&pool, pg, true).await?.last, pool, pg));
    }
    let (mut found, progress) = (Scrubbed::default(), progress::bar("scrubbing", "groups"));
    progress.set_length(groups.len() as u64);
    for (before, pool, pg) in begun {
        progress.set_message(format!("waiting for the scrub of {pg}"));
        found.add(&pool, &finish(&pool, pg, before).await?).await?;
        progress.inc(1);
    }
    Ok(found)
}

async fn status(pool: &Pool, pg: PgId, begins: bool) -> anyhow::Result<ScrubStatus> {
    pool.scrub(pg.seed, begins).await.map_err(|error| match error {
        OpError::TimedOut { .. } => {
            anyhow!("{pg} cannot be scrubbed while it is not active+clean; see `cairn pg show {pg}`")
        }
        other => other.into(),
    })
}

/// Waits for the end of a scrub. `before` is that of the previous one.
async fn finish(pool: &Pool, pg: PgId, before: Timestamp) -> anyhow::Result<ScrubStatus> {
    let since = Instant::now();
    while since.elapsed() < SCRUB_TIMEOUT {
        match status(pool, pg, false).await? {
            now if now.is_pending => {}
            now if now.last > before => return Ok(now),
            // Another OSD leads the group now.
            _ => _ = status(pool, pg, true).await?,
        }
        sleep(STATUS_INTERVAL).await;
    }
    bail!("the scrub of {pg} has not ended within a day; see `cairn pg show {pg}`")
}

impl Scrubbed {
    async fn add(&mut self, pool: &Pool, status: &ScrubStatus) -> anyhow::Result<()> {
        self.objects += status.objects;
        self.damaged += status.damaged;
        for copy in status.copies.iter() {
            let (namespace, name) = (copy.object.namespace.clone(), copy.object.name.clone());
            self.copies.push(Damaged { osd: copy.osd.map(|osd| osd.0), namespace, name });
        }
        for copy in status.copies.iter().filter(|copy| copy.osd.is_none()).take(LOST_OBJECTS_MAX) {
            let snapshots = match image::lost_snapshots(pool, &copy.object).await {
                // The image has lost its header, too. The list of objects still has this one.
                Err(image::ImageError::Op(error)) if error.is_not_found() => continue,
                snapshots => snapshots?,
            };
            for part in image::lost_parts(pool, &copy.object).await? {
                let (pool, image, snapshot_id) =
                    (part.image.pool, part.image.image, part.snap.map(|snap| snap.0));
                self.lost.push(Lost {
                    pool,
                    image,
                    snapshot_id,
                    snapshots: snapshots.clone(),
                    offset: part.offset,
                    length: part.len,
                });
            }
        }
        Ok(())
    }

    fn text(&self, name: &str) -> String {
        let Scrubbed { objects, damaged, copies, lost, .. } = self;
        if *damaged == 0 {
            return format!("Scrubbed {name}: {objects} objects, no damage.");
        }
        let rows = copies.iter().map(|copy| {
            let osd = copy.osd.map_or_else(|| "all".to_owned(), |osd| OsdId(osd).to_string());
            let state =
                if copy.osd.is_some() { "being repaired" } else { "damaged everywhere, or different" };
            [copy.name.clone(), copy.namespace.clone(), osd, state.to_owned()]
        });
        let mut text = columns(["NAME", "NAMESPACE", "OSD", "STATE"], rows);
        if let rest @ 1.. = damaged.saturating_sub(copies.len() as u64) {
            text += &format!("and {rest} more\n");
        }
        if !lost.is_empty() {
            let rows = lost.iter().map(|part| {
                let snap =
                    part.snapshot_id.map(|_| format!("@{}", part.snapshots.join(","))).unwrap_or_default();
                [
                    format!("{}/{}{snap}", part.pool, part.image),
                    part.offset.to_string(),
                    part.length.to_string(),
                ]
            });
            text += "\nNo copy has these parts of images. They can be read again when they are written:\n";
            text += &columns(["IMAGE", ">OFFSET", ">LENGTH"], rows);
        }
        format!("{text}\nScrubbed {name}: {objects} objects, {damaged} damaged copies.")
    }
}

/// Says why a group does not answer.
pub fn explain(pg: PgId, error: OpError) -> anyhow::Error {
    match error {
        OpError::TimedOut { .. } => {
            anyhow!("{pg} does not answer: it is not active, or has too few copies; see `cairn pg show {pg}`")
        }
        other => other.into(),
    }
}

/// A sentence about objects that may still be found; empty if there are none.
pub fn still_searched(unfound: &Unfound) -> String {
    match unfound.searched {
        0 => String::new(),
        n => format!(" {n} objects are still being recovered."),
    }
}
