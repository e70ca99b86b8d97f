//! Gives up the lost writes of unfound objects.

use super::loss::change;
use super::pg::{explain, parse_pg, pool_of, still_searched};
use super::prelude::*;
use crate::last_replicas::{OBJECT_TIMEOUT, images, names};
use anyhow::anyhow;
use cairn_client::{ObjectIo, OpError, Pool, image};
use cairn_mon_api::LossCommand;
use cairn_types::{Level, Loss, ObjectId, OsdId, PgId, SnapId};
use cairn_wire::ErrorCode;
use cairn_wire::op::{Revert, Unfound, WitnessState};
use std::collections::{BTreeMap, BTreeSet};

/// Level that added reverts, and the record of their images.
const REVERT_LEVEL: Level = Level(4);
/// Longest wait until the remaining OSDs have answered the group's queries and it has searched for the
/// objects there.
const ANSWERS_TIMEOUT: Duration = Duration::from_secs(10);
const ANSWERS_INTERVAL: Duration = Duration::from_millis(250);
const PAGE_LEN: u32 = 1_000;

outputs! {
    /// Unfound objects that were kept or deleted, those that are still being recovered, and the images concerned.
    GivenUp { pg: String, kept: u64, lost_bytes: u64, deleted: u64, searched: u64, images: Vec<String> }
}

/// Give up the lost writes of a placement group's unfound objects
///
/// Each object keeps its newest version that is left. What was written since is an I/O error until it is written
/// again. The command fails while an OSD that may have an object is down: start that OSD, or declare its disk lost
/// with `cairn osd lost`.
#[derive(clap::Args)]
pub struct MarkLost {
    /// Id of the placement group, such as 1.1f
    #[arg(value_parser = parse_pg)]
    pg: PgId,
    /// Confirm that the writes are lost permanently
    #[arg(long)]
    yes: bool,
    /// Go on even if OSDs that may have the objects are down
    #[arg(long)]
    force: bool,
    /// Delete the objects with their older data, so that they read as zeros
    #[arg(long)]
    delete: bool,
}

impl Action for MarkLost {
    const COMMAND: &str = "pg mark-unfound-lost";
    const RIGHT: &str = OSDS;
    type Output = GivenUp;

    fn check(&self) -> anyhow::Result<()> {
        let what = if self.delete { "deletes" } else { "gives up the last writes to" };
        if !self.yes {
            let pg = self.pg;
            return Err(invalid(format!(
                "this {what} the unfound objects of {pg} for good; confirm with --yes"
            )));
        }
        Ok(())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (pg, mut since) = (self.pg, Instant::now());
        let pool = pool_of(admin.client().await?, pg).await?;
        check_rights(&pool, pg).await?;
        let mut output = GivenUp { pg: pg.to_string(), ..GivenUp::default() };
        let mut notes = BTreeSet::new();
        let unfound = loop {
            let (unfound, objects) = list(&pool, pg).await?;
            let down = osds_in(&unfound, WitnessState::Down);
            if unfound.total > 0 && !down.is_empty() && !self.force {
                return Err(refused(pg, unfound.total, &down));
            }
            if !objects.is_empty() && self.give_up(admin, &pool, objects, &mut output, &mut notes).await? {
                since = Instant::now();
                continue;
            }
            if unfound.total + unfound.searched == 0 || since.elapsed() >= ANSWERS_TIMEOUT {
                break unfound;
            }
            sleep(ANSWERS_INTERVAL).await;
        };
        if unfound.total > 0 {
            bail!(
                "{} objects of {pg} are still unfound: {} may have them and has not answered; retry, or give them up \
                 anyway with --force",
                unfound.total,
                names(osds_in(&unfound, WitnessState::Silent).iter())
            );
        }
        output.searched = unfound.searched;
        let mut lines = vec![output.summary() + &still_searched(&unfound)];
        lines.extend(notes);
        if !output.images.is_empty() {
            lines.push(
                "These images may have lost data. Restore them, or check them in their guests:".to_owned(),
            );
            lines.extend(output.images.iter().map(|image| format!("  {image}")));
        }
        done(lines.join("\n"), output)
    }
}

impl MarkLost {
    /// Returns whether all of these objects are no longer unfound. Otherwise an OSD is still being asked.
    async fn give_up(
        &self,
        admin: &Admin,
        pool: &Pool,
        objects: Vec<ObjectId>,
        output: &mut GivenUp,
        notes: &mut BTreeSet<String>,
    ) -> anyhow::Result<bool> {
        let may_revert = admin.mon().osd_map().await?.levels.cluster >= REVERT_LEVEL;
        if !may_revert && !self.delete {
            return Err(invalid(format!(
                "keeping the older data of unfound objects needs cluster level {REVERT_LEVEL}: run `cairn upgrade finish` \
                 first, or add --delete"
            )));
        }
        // The record comes first, so that an interruption leaves no loss without one.
        let (own, common): (Vec<_>, Vec<_>) = objects.into_iter().partition(image::is_part_of_image);
        if self.delete {
            if may_revert {
                self.record(admin, &own, output, notes).await?;
            }
            if !self.delete_all(pool, output).await? {
                return Ok(false);
            }
        } else {
            // The images cannot be named without the directory.
            if !common.is_empty() {
                self.record(admin, &[], output, notes).await?;
            }
            if !self.revert(pool, &common, output).await? {
                return Ok(false);
            }
            self.record(admin, &own, output, notes).await?;
            // A header tells the size of its image's objects.
            let (headers, data): (Vec<_>, Vec<_>) = own.into_iter().partition(image::is_header);
            if !self.revert(pool, &[headers, data].concat(), output).await? {
                return Ok(false);
            }
        }
        for namespace in BTreeSet::from_iter(common.iter().map(|object| &object.namespace)) {
            let io = pool.in_namespace(namespace)?.with_timeout(OBJECT_TIMEOUT);
            if let Err(error) = image::restore_names(&io).await {
                notes.insert(format!("Images may lack their names, which cannot be restored now: {error}."));
            }
        }
        Ok(true)
    }

    /// Has health name the images of these objects.
    async fn record(
        &self,
        admin: &Admin,
        objects: &[ObjectId],
        output: &mut GivenUp,
        notes: &mut BTreeSet<String>,
    ) -> anyhow::Result<()> {
        let hashes: BTreeSet<u32> = objects.iter().map(|object| object.hash).collect();
        let mut found = Some(BTreeMap::new());
        if !hashes.is_empty() {
            let (map, of) = (admin.mon().osd_map().await?, self.pg.pool);
            let listed =
                images(admin, &map, OBJECT_TIMEOUT, &|pool, hash| pool == of && hashes.contains(&hash)).await;
            if let Err(error) = &listed {
                notes.insert(format!(
                    "The images cannot be listed: {error:#}. When all PGs serve, `cairn pg give-up --all` names them."
                ));
            }
            found = listed.ok();
        }
        output.images.extend(found.iter().flat_map(|images| images.values().cloned()));
        output.images.sort();
        output.images.dedup();
        let found = found.filter(|images| images.len() <= Loss::IMAGES_MAX);
        change(admin, LossCommand::Unfound((self.pg, found))).await
    }

    async fn revert(&self, pool: &Pool, objects: &[ObjectId], output: &mut GivenUp) -> anyhow::Result<bool> {
        let (pg, mut lens) = (self.pg, image::ObjectLens::default());
        for object in objects {
            let len = lens.of(&pool.clone().with_timeout(OBJECT_TIMEOUT), object).await;
            match pool
                .revert_unfound(pg.seed, Revert { object: object.clone(), len, is_forced: self.force })
                .await
            {
                Ok(Some(bytes)) => {
                    (output.kept, output.lost_bytes) = (output.kept + 1, output.lost_bytes + bytes)
                }
                Ok(None) => output.deleted += 1,
                // It was found meanwhile.
                Err(error) if error.is_not_found() => {}
                Err(error) if is_too_early(&error) => return Ok(false),
                Err(error) if error.code() == Some(ErrorCode::RANGE) => bail!(
                    "the size of {} is unknown, and the header of its image cannot be read: make the other PGs of \
                     `cairn health` serve, then repeat this",
                    object.name.escape_debug()
                ),
                Err(error) => {
                    return Err(
                        explain(pg, error).context(format!("cannot revert {}", object.name.escape_debug()))
                    );
                }
            }
        }
        Ok(true)
    }

    async fn delete_all(&self, pool: &Pool, output: &mut GivenUp) -> anyhow::Result<bool> {
        loop {
            match pool.give_up_unfound(self.pg.seed, self.force).await {
                Ok((deleted, left)) => {
                    output.deleted += deleted;
                    if left == 0 {
                        return Ok(true);
                    }
                }
                Err(error) if is_too_early(&error) => return Ok(false),
                Err(error) => return Err(explain(self.pg, error)),
            }
        }
    }
}

impl GivenUp {
    fn summary(&self) -> String {
        let GivenUp { pg, kept, lost_bytes, deleted, .. } = self;
        let objects = |count: &u64| text::counted(*count, "unfound object");
        let mut sentences = Vec::new();
        if *kept > 0 {
            let lost = text::counted(*lost_bytes, "byte");
            sentences.push(format!("Kept what is left of {} of {pg}; {lost} cannot be read.", objects(kept)));
        }
        if *deleted > 0 {
            sentences.push(format!("Deleted {} of {pg}.", objects(deleted)));
        }
        if sentences.is_empty() { format!("{pg} has no unfound objects.") } else { sentences.join(" ") }
    }
}

/// Fails for a client that is no operator, before anything is recorded. No object has this name.
async fn check_rights(pool: &Pool, pg: PgId) -> anyhow::Result<()> {
    let (namespace, key, name) = Default::default();
    let object = ObjectId { pool: pg.pool, hash: pg.seed, namespace, key, name, snap: SnapId::HEAD };
    match pool.revert_unfound(pg.seed, Revert { object, len: None, is_forced: true }).await {
        Err(error) if error.code() == Some(ErrorCode::PERM) => Err(error.into()),
        Err(error @ OpError::TimedOut { .. }) => Err(explain(pg, error)),
        _ => Ok(()),
    }
}

/// An OSD that may have a copy has not answered yet.
fn is_too_early(error: &OpError) -> bool {
    error.code() == Some(ErrorCode::CANCELED)
}

/// The last page, and the objects of all. Older clones come before newer versions.
async fn list(pool: &Pool, pg: PgId) -> anyhow::Result<(Unfound, Vec<ObjectId>)> {
    let (mut objects, mut after) = (Vec::new(), None);
    loop {
        let page = pool.unfound(pg.seed, after, PAGE_LEN).await.map_err(|error| explain(pg, error))?;
        objects.extend(page.objects.iter().map(|unfound| unfound.object.clone()));
        after = page.next.as_deref().cloned();
        if after.is_none() {
            return Ok((page, objects));
        }
    }
}

fn osds_in(unfound: &Unfound, state: WitnessState) -> Vec<OsdId> {
    unfound.witnesses.iter().filter(|witness| witness.state == state).map(|witness| witness.osd).collect()
}

fn refused(pg: PgId, total: u64, down: &[OsdId]) -> anyhow::Error {
    let (names, verb) = (names(down.iter()), if down.len() == 1 { "is" } else { "are" });
    let id = down.first().map_or(0, |osd| osd.0);
    anyhow!(
        "{names} {verb} down and may have some of the {total} unfound objects of {pg}; start it; if its disk is lost, use \
         `cairn osd lost {id} --yes --force`; or give them up anyway with --force"
    )
}
