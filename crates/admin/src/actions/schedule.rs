//! Images that get snapshots by themselves.

use super::image::{NamedImage, RemovedImage, named};
use super::prelude::*;
use super::target::Target;
use crate::dependants::schedules;
use crate::name::ImageName;
use crate::session::reach;
use cairn_client::image;
use cairn_mon_api::schedules::{Destination, ImagePath, Keep, SchedulePatch};
use cairn_mon_api::{Query, ScheduleCommand};
use cairn_types::PoolId;

outputs! {
    /// The schedule of an image.
    Scheduled { pool: String, name: String, every_ms: u64, keep: String, to: Option<String> }
}

fn path(name: &ImageName) -> ImagePath {
    ImagePath { pool: name.pool.clone(), image: name.image.clone() }
}

#[derive(clap::Args)]
struct Settings {
    /// Pool and name of the image, such as vms/disk1
    #[arg(value_name = "POOL/NAME")]
    name: ImageName,
    /// Interval between snapshots, such as 15min
    #[arg(long, value_name = "TIME", value_parser = text::parse_duration)]
    every: Option<Duration>,
    /// Retention policy. A new schedule has 8h,7d,4w: all of the last 8 hours, one a day for 7 days, one a
    /// week for 4 weeks
    #[arg(long, value_name = "TIMES")]
    keep: Option<Keep>,
    /// Mirror the image to this pool of a peer cluster, such as backup:vms
    #[arg(long, value_name = "CLUSTER:POOL", value_parser = parse_destination)]
    to: Option<Destination>,
    /// Stop mirroring; the mirror in the other cluster is kept
    #[arg(long, conflicts_with = "to")]
    no_copy: bool,
}

pub(crate) fn parse_destination(text: &str) -> Result<Destination, String> {
    match text.split_once(':') {
        Some((peer, pool)) if !peer.is_empty() && !pool.is_empty() => {
            Ok(Destination { peer: peer.to_owned(), pool: pool.to_owned() })
        }
        _ => Err("must be CLUSTER:POOL, such as backup:vms".to_owned()),
    }
}

/// The id that a pool has in another cluster.
pub(crate) async fn pool_there(admin: &Admin, to: &Destination) -> anyhow::Result<PoolId> {
    let map = schedules(admin.mon(), Query::SchedulesToRun).await?;
    let peer = map.peers.get(&to.peer).ok_or_else(|| {
        missing(format!(
            "there is no cluster '{}'; `cairn peer ls` lists them, and `cairn peer add` adds one",
            to.peer
        ))
    })?;
    let pool = reach(peer).await?.pool(&to.pool).await.with_context(|| format!("cannot use {to}"))?;
    if crate::dependants::is_forbidden(&pool).await {
        let word = cairn_types::ShellWord(&to.pool);
        bail!(
            "this cluster may not use {to}: run `cairn peer invite --pool {word}` there, and `cairn peer add` here with a further name"
        );
    }
    Ok(pool.id())
}

/// Add a snapshot schedule to an image
///
/// A VM that uses the image keeps running. Only scheduled snapshots are pruned, never manual ones. It fails if the image
/// has a schedule with other settings.
#[derive(clap::Args)]
pub struct Add {
    #[command(flatten)]
    settings: Settings,
}

impl Action for Add {
    const COMMAND: &str = "schedule add";
    const RIGHT: &str = POOLS;
    type Output = Scheduled;

    fn subject(&self) -> Option<String> {
        Some(self.settings.name.pool.clone())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        self.settings.apply(admin, true).await
    }
}

/// Change the snapshot schedule of an image
///
/// Options that are left out keep their value. With a shorter retention, its next runs remove what is older.
#[derive(clap::Args)]
pub struct Set {
    #[command(flatten)]
    settings: Settings,
}

impl Action for Set {
    const COMMAND: &str = "schedule set";
    const RIGHT: &str = POOLS;
    type Output = Scheduled;

    fn subject(&self) -> Option<String> {
        Some(self.settings.name.pool.clone())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        self.settings.apply(admin, false).await
    }
}

impl Settings {
    async fn apply(&self, admin: &Admin, is_new: bool) -> anyhow::Result<Done<Scheduled>> {
        super::target::check_plain_pool(&self.name.pool)?;
        let (name, target) = (&self.name, Target::find(admin, &self.name).await?);
        image::info(&target.pool, &name.image).await?;
        // Each would prune the other's snapshots.
        let (map, vms) = (schedules(admin.mon(), Query::Schedules).await?, target.vms());
        if let Some(job) = map.vms.keys().find(|job| job.backup.is_none() && vms.contains(&job.vm)) {
            bail!("VM {0} has a schedule that covers {name}: `cairn vm schedule set {0}` changes it", job.vm);
        }
        let known = target.schedule().map(|(_, known)| known);
        let word = cairn_types::ShellWord(&name.to_string()).to_string();
        if known.is_none() && !is_new {
            return Err(missing(format!("{name} has no schedule: `cairn schedule add {word}` adds one")));
        }
        let every_ms = self.every.map(text::millis).or(known.map(|known| known.every_ms));
        let every_ms = every_ms.ok_or_else(|| {
            invalid(format!("{name} has no schedule yet: say how often, such as --every 1h"))
        })?;
        if let Some(keep) = &self.keep {
            keep.check(every_ms).map_err(invalid)?;
        }
        let new_to = match &self.to {
            Some(to) => Some(Some((to.clone(), pool_there(admin, to).await?))),
            None => self.no_copy.then_some(None),
        };
        let keep = self.keep.or(known.map(|known| known.keep)).unwrap_or(Keep::USUAL);
        let to = self.to.clone().or_else(|| Some(known?.copy.as_ref()?.to.clone())).filter(|_| !self.no_copy);
        if let Some(known) = known.filter(|_| is_new) {
            // A mirror can be added, since that takes nothing away.
            let has_other_mirror =
                known.copy.as_ref().zip(to.as_ref()).is_some_and(|(copy, to)| copy.to != *to);
            if known.every_ms != every_ms || known.keep != keep || has_other_mirror {
                bail!(
                    "{name} has a schedule already, every {} with the retention {}: `cairn schedule set {word}` changes it",
                    text::time_in_words(Duration::from_millis(known.every_ms)),
                    known.keep
                );
            }
        }
        // A rename that was killed has left the schedule under the old name.
        target.tell_name(Some(&name.image)).await?;
        let command = ScheduleCommand::Patch(Box::new(SchedulePatch {
            image: path(name),
            id: target.reference(),
            every_ms: self.every.map(text::millis),
            keep: self.keep,
            to: new_to,
        }));
        let every = text::time_in_words(Duration::from_millis(every_ms));
        admin
            .change(Request::Schedule(command))
            .await
            .with_context(|| format!("cannot schedule a snapshot every {every}"))?;
        let to = to.map(|to| to.to_string());
        let copy = to.as_ref().map(|to| format!(" A copy in {to} follows.")).unwrap_or_default();
        let text = format!("{name} gets a snapshot every {every}. Retention: {}.{copy}", keep.in_words());
        done(
            text,
            Scheduled {
                pool: name.pool.clone(),
                name: name.image.clone(),
                every_ms,
                keep: keep.to_string(),
                to,
            },
        )
    }
}

/// Run the schedule of an image now: take a snapshot, and update its mirror
#[derive(clap::Args)]
pub struct Run {
    /// Pool and name of the image, such as vms/disk1
    #[arg(value_name = "POOL/NAME")]
    name: ImageName,
}

impl Action for Run {
    const COMMAND: &str = "schedule run";
    const RIGHT: &str = POOLS;
    type Output = NamedImage;

    fn subject(&self) -> Option<String> {
        Some(self.name.pool.clone())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        admin.change(Request::Schedule(ScheduleCommand::Run { image: path(&self.name) })).await?;
        done(format!("{} gets a snapshot now.", self.name), named(&self.name))
    }
}

/// Remove the schedule of an image; its snapshots are kept
#[derive(clap::Args)]
pub struct Remove {
    /// Pool and name of the image, such as vms/disk1
    #[arg(value_name = "POOL/NAME")]
    name: ImageName,
}

impl Action for Remove {
    const COMMAND: &str = "schedule rm";
    const RIGHT: &str = POOLS;
    type Output = RemovedImage;

    fn subject(&self) -> Option<String> {
        Some(self.name.pool.clone())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let name = &self.name;
        admin.change(Request::Schedule(ScheduleCommand::Remove { image: path(name) })).await?;
        let removed =
            RemovedImage { pool: name.pool.clone(), removed: name.image.clone(), kept_until_ms: None };
        done(format!("{name} gets no more scheduled snapshots. Those that it has stay."), removed)
    }
}
