//! Gives up placement groups that have lost all replicas, and accepts the holes in their images.

use super::pg::parse_pg;
use super::prelude::*;
use crate::holes::holes_since;
use crate::last_replicas::{describe, images, names};
use crate::placed::Places;
use cairn_client::{ObjectIo, image};
use cairn_mon_api::{LossCommand, PgCommand};
use cairn_types::{Loss, OsdMap, PgId, PgState, PoolId};
use std::collections::BTreeSet;

/// Longest wait for a PG that peers again.
const OBJECT_TIMEOUT: Duration = Duration::from_secs(30);

outputs! {
    /// Placement groups that serve again, and the images with holes.
    GivenUpPgs { pgs: Vec<String>, images: Vec<String> }
    /// Images that health no longer reports.
    AcceptedHoles { images: Vec<String> }
}

pub(super) async fn change(admin: &Admin, command: LossCommand) -> anyhow::Result<()> {
    admin.change(Request::Pg(PgCommand::Loss(command))).await?;
    Ok(())
}

/// Let placement groups serve again that have lost all current replicas
///
/// Their objects then read as zeros, or as an outdated replica has them. Without --yes it only names the images.
#[derive(clap::Args)]
pub struct GiveUp {
    /// Ids of the placement groups, such as 1.1f
    #[arg(required_unless_present = "all", value_name = "PG", value_parser = parse_pg)]
    pgs: Vec<PgId>,
    /// All that are in the state `lost`
    #[arg(long, conflicts_with = "pgs")]
    all: bool,
    /// Confirm that their data is lost permanently
    #[arg(long)]
    yes: bool,
}

impl Action for GiveUp {
    const COMMAND: &str = "pg give-up";
    const RIGHT: &str = OSDS;
    type Output = GivenUpPgs;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let digest = admin.mon().digest().await?.context(crate::document::osds::NO_STATISTICS)?;
        let map = admin.mon().osd_map().await?;
        let places = Places::new(&map, Some(&digest))?;
        let placed = map.pools.iter().flat_map(|(id, pool)| places.of_pool(*id, pool));
        let mut pgs: BTreeSet<PgId> = placed
            .filter(|pg| pg.state.is_some_and(|state| state.has(PgState::LOST)))
            .map(|pg| pg.pg)
            .collect();
        if let Some(pg) = self.pgs.iter().find(|pg| !pgs.contains(pg)) {
            return Err(invalid(format!(
                "{pg} is not lost: `cairn pg show {pg}` tells its state, and whom it waits for"
            )));
        }
        pgs.retain(|pg| self.all || self.pgs.contains(pg));
        let mut lines = vec!["No placement group is lost.".to_owned()];
        if !pgs.is_empty() {
            if !self.yes {
                return Err(invalid(format!(
                    "this gives up {}: confirm with --yes",
                    describe(admin, &map, &pgs).await
                )));
            }
            change(admin, LossCommand::GiveUp(pgs.clone())).await?;
            lines[0] = format!("Gave up {}.", names(pgs.iter()));
        }
        // Operations must carry the epoch in which the PGs serve again.
        let (map, mut holed) = (admin.client().await?.refresh().await?, BTreeSet::new());
        for (id, pool) in &map.pools {
            let Some(loss) = pool.loss.as_deref() else { continue };
            match list_images(admin, &map, *id, loss).await {
                Ok(images) => holed.extend(images),
                Err(error) => lines.push(format!(
                    "Any image of pool '{}' may have holes. They cannot be listed: {error:#}. When all its PGs serve, \
                     repeat this with --all.", pool.name
                )),
            }
        }
        if !holed.is_empty() {
            lines
                .push("These images may have holes. Restore them, or check them in their guests:".to_owned());
            lines.extend(holed.iter().map(|image| format!("  {image}")));
        }
        done(
            lines.join("\n"),
            GivenUpPgs { pgs: pgs.iter().map(PgId::to_string).collect(), images: Vec::from_iter(holed) },
        )
    }
}

async fn list_images(admin: &Admin, map: &OsdMap, pool: PoolId, loss: &Loss) -> anyhow::Result<Vec<String>> {
    if let Some(images) = &loss.images {
        return Ok(images.values().cloned().collect());
    }
    for io in image::namespaces(&admin.client().await?.pool_with_id(pool).await?.with_timeout(OBJECT_TIMEOUT))
        .await?
    {
        image::restore_names(&io).await?;
    }
    let images = images(admin, map, OBJECT_TIMEOUT, &|of, hash| of == pool && loss.covers(hash)).await?;
    if images.len() <= Loss::IMAGES_MAX {
        change(admin, LossCommand::SetImages { pool, time: loss.time, images: images.clone() }).await?;
    }
    Ok(images.into_values().collect())
}

/// Acknowledge that images have lost data, after a restore or a check
///
/// Health no longer reports them, and schedules prune their backups and snapshots again.
#[derive(clap::Args)]
pub struct AcceptHoles {
    /// Images as `cairn health` names them, such as vms/web
    #[arg(required_unless_present = "all", value_name = "IMAGE")]
    images: Vec<String>,
    /// All images of all pools
    #[arg(long, conflicts_with = "images")]
    all: bool,
}

impl AcceptHoles {
    /// The next backup must be full even if the map has forgotten the loss by then.
    async fn note_in_images(&self, admin: &Admin, map: &OsdMap) -> anyhow::Result<()> {
        for (id, pool) in &map.pools {
            let pool_io = admin.client().await?.pool_with_id(*id).await?.with_timeout(OBJECT_TIMEOUT);
            for io in image::namespaces(&pool_io).await? {
                for (_, image) in image::images_with(&io, &|_, _| true).await? {
                    let mut listed = map
                        .pools
                        .values()
                        .filter_map(|pool| pool.loss.as_ref()?.images.as_ref()?.get(&image));
                    let is_meant = self.all || listed.any(|name| self.images.contains(name));
                    if let Some(time) = holes_since(map, io.pool_id(), &image).filter(|_| is_meant) {
                        image::accept_loss(&io, &image, time)
                            .await
                            .with_context(|| format!("pool '{}'", pool.name))?;
                    }
                }
            }
        }
        Ok(())
    }
}

impl Action for AcceptHoles {
    const COMMAND: &str = "image accept-holes";
    const RIGHT: &str = OSDS;
    type Output = AcceptedHoles;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let map = admin.mon().osd_map().await?;
        let (mut accepted, mut commands) = (Vec::new(), Vec::new());
        for (&pool, entry) in &map.pools {
            let Some(loss) = &entry.loss else { continue };
            let (mut images, before) = (loss.images.clone().unwrap_or_default(), accepted.len());
            let is_meant = |name: &String| self.all || self.images.contains(name);
            accepted.extend(images.values().filter(|name| is_meant(name)).cloned());
            images.retain(|_, name| !is_meant(name));
            if self.all || accepted.len() > before {
                commands.push(if images.is_empty() {
                    LossCommand::Forget(pool)
                } else {
                    LossCommand::SetImages { pool, time: loss.time, images }
                });
            }
        }
        if let Some(image) = self.images.iter().find(|image| !accepted.contains(image)) {
            return Err(missing(format!(
                "'{}' is not among the images that `cairn health` lists with holes",
                image.escape_debug()
            )));
        }
        let text = if commands.is_empty() {
            "No image is known to have holes."
        } else {
            "The holes are acknowledged."
        };
        if !commands.is_empty() {
            self.note_in_images(admin, &map).await.context("cannot note the loss in its images")?;
        }
        for command in commands {
            change(admin, command).await?;
        }
        done(text.to_owned(), AcceptedHoles { images: accepted })
    }
}
