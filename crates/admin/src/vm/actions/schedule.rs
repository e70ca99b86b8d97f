//! VMs that get snapshots, a mirror or backups by themselves.

use crate::actions::prelude::*;
use crate::actions::schedule::{parse_destination, pool_there};
use crate::dependants::schedules;
use crate::name::ImageName;
use crate::vm::{Subject, scheduled};
use cairn_ha::VmName;
use cairn_mon_api::Query;
use cairn_mon_api::hardware::Hold;
use cairn_mon_api::schedules::{Destination, Keep};
use cairn_mon_api::vm_schedules::{Plan, SERIES_LEVEL, Upkeep, VmJob, VmScheduleCommand, parse_target_name};
use cairn_types::DAY_MS;

/// The retention of backups for which none is given: `24h,7d,4w,6mo`.
const BACKUPS_KEPT: Keep = Keep { all_ms: 24 * 3_600_000, days: 7, weeks: 4, months: 6 };

const USUAL_UPKEEP: Upkeep = Upkeep { full_every_ms: Some(90 * DAY_MS), verify_every_ms: Some(7 * DAY_MS) };

outputs! {
    /// The schedule of a VM.
    ScheduledVm { name: String, backup: Option<String>, every_ms: u64, keep: String, to: Option<String> }
}

#[derive(clap::Args)]
struct Which {
    /// Name of the VM
    name: VmName,
    /// The schedule of its backups to this target, instead of that of its snapshots
    #[arg(long, value_name = "TARGET", value_parser = parse_target_name)]
    backup: Option<String>,
}

impl Which {
    fn job(&self) -> VmJob {
        VmJob::own(self.name.clone(), self.backup.clone())
    }

    fn what(&self) -> String {
        self.backup.as_ref().map_or("snapshot".to_owned(), |target| format!("backup in {target}"))
    }
}

/// Fails while `what` would take the place of another schedule, and prune its backups.
pub(crate) async fn require_series(admin: &Admin, what: &str) -> anyhow::Result<()> {
    anyhow::ensure!(
        admin.mon().osd_map().await?.levels.cluster >= SERIES_LEVEL,
        "{what} needs cluster level {SERIES_LEVEL}: run `cairn upgrade finish` first"
    );
    Ok(())
}

/// Returns the milliseconds since midnight.
fn parse_time_of_day(text: &str) -> Result<u64, &'static str> {
    match text
        .split_once(':')
        .map(|(hour, minute)| (hour.parse::<u64>(), minute.len(), minute.parse::<u64>()))
    {
        Some((Ok(hour @ ..24), 2, Ok(minute @ ..60))) => Ok((hour * 60 + minute) * 60_000),
        _ => Err("must be a time of day in UTC, such as 02:30"),
    }
}

/// Milliseconds; `None` is never.
#[derive(Clone, Copy)]
struct Interval(Option<u64>);

fn parse_interval(text: &str) -> Result<Interval, String> {
    let time = (text != "never").then(|| text::parse_duration(text)).transpose();
    time.map(|time| Interval(time.map(text::millis))).map_err(|why| format!("{why}; or never"))
}

// The options that schedules and backup jobs share.
#[derive(clap::Args)]
pub(crate) struct Timing {
    /// Interval between runs, such as 15min or 1d
    #[arg(long, value_name = "TIME", value_parser = text::parse_duration)]
    every: Option<Duration>,
    /// Time of day in UTC from which intervals count; a new schedule has 00:00
    #[arg(long, value_name = "HH:MM", value_parser = parse_time_of_day)]
    at: Option<u64>,
    /// Retention policy. A new schedule has 8h,7d,4w for snapshots and 24h,7d,4w,6mo for backups: all of that
    /// many hours, and one of each day, week and month
    #[arg(long, value_name = "TIMES")]
    keep: Option<Keep>,
    /// Interval between full backups, or never; a new schedule has 90d
    #[arg(long, value_name = "TIME", value_parser = parse_interval)]
    full_every: Option<Interval>,
    /// Interval at which a run verifies all backups of its VM, or never; a new schedule has 7d
    #[arg(long, value_name = "TIME", value_parser = parse_interval)]
    verify_every: Option<Interval>,
}

impl Timing {
    /// A plan without a mirror. What was not given is that of the `known` one.
    pub(crate) fn plan(&self, known: Option<&Plan>, is_backup: bool) -> anyhow::Result<Plan> {
        let every_ms = self.every.map(text::millis).or(known.map(|known| known.every_ms));
        let every_ms =
            every_ms.ok_or_else(|| invalid("a new schedule needs an interval, such as --every 1d"))?;
        self.keep.iter().try_for_each(|keep| keep.check(every_ms)).map_err(invalid)?;
        if !is_backup && self.full_every.or(self.verify_every).is_some() {
            return Err(invalid("--full-every and --verify-every need --backup"));
        }
        let new = Plan {
            every_ms,
            keep: if is_backup { BACKUPS_KEPT } else { Keep::USUAL },
            upkeep: if is_backup { USUAL_UPKEEP } else { Upkeep::default() },
            ..Plan::default()
        };
        let Plan { at_ms, keep, upkeep, .. } = *known.unwrap_or(&new);
        let upkeep = Upkeep {
            full_every_ms: self.full_every.map_or(upkeep.full_every_ms, |it| it.0),
            verify_every_ms: self.verify_every.map_or(upkeep.verify_every_ms, |it| it.0),
        };
        Ok(Plan { at_ms: self.at.unwrap_or(at_ms), keep: self.keep.unwrap_or(keep), upkeep, ..new })
    }
}

#[derive(clap::Args)]
struct Settings {
    #[command(flatten)]
    which: Which,
    #[command(flatten)]
    timing: Timing,
    /// Mirror the VM to this pool of a peer cluster, such as west:vms
    #[arg(long, value_name = "CLUSTER:POOL", value_parser = parse_destination, conflicts_with = "backup")]
    to: Option<Destination>,
    /// Stop mirroring; the mirror in the other cluster is kept
    #[arg(long, conflicts_with_all = ["to", "backup"])]
    no_copy: bool,
}

impl Settings {
    async fn apply(&self, admin: &Admin, is_new: bool) -> anyhow::Result<Done<ScheduledVm>> {
        let (Which { name, backup }, job) = (&self.which, self.which.job());
        let vm = Subject::read(admin, name).await?;
        if backup.is_none() {
            scheduled::check_images(&vm).await?;
        }
        let map = schedules(admin.mon(), Query::Schedules).await?;
        if map.vms.get(&job).is_some_and(|known| known.is_of_job) {
            require_series(admin, &format!("a schedule beside the backup job of VM {name}")).await?;
        }
        let known = map.vms.get(&job).map(|known| &known.plan);
        let which = backup.as_ref().map_or(name.to_string(), |target| format!("{name} --backup {target}"));
        if known.is_none() && !is_new {
            return Err(missing(format!(
                "VM {name} has no such schedule: `cairn vm schedule add {which}` adds one"
            )));
        }
        let to = match &self.to {
            Some(to) => {
                // As for the mirror of an image: the data leaves the cluster.
                let pools = admin.mon().osd_map().await?;
                for image in vm.whole.hardware.images() {
                    admin.require(POOLS, Some(&ImageName::of(image, &pools).pool))?;
                }
                Some((to.clone(), pool_there(admin, to).await?))
            }
            None => known.and_then(|known| known.to.clone()).filter(|_| !self.no_copy),
        };
        let plan = Plan { to, ..self.timing.plan(known, backup.is_some())? };
        // A mirror can be added, since that takes nothing away.
        let is_replaced =
            |known: &Plan| !plan.is_like(&Plan { to: known.to.clone().or(plan.to.clone()), ..known.clone() });
        if is_new && known.is_some_and(is_replaced) {
            bail!(
                "VM {name} has this schedule already, with other settings: `cairn vm schedule set {which}` changes it"
            );
        }
        let Plan { every_ms, keep, .. } = plan;
        let to = plan.to.as_ref().map(|(to, _)| to.to_string());
        admin.change(VmScheduleCommand::Set(job, plan).into()).await?;
        let (what, every) = (self.which.what(), text::time_in_words(Duration::from_millis(every_ms)));
        let mirror = to.as_ref().map(|to| format!(" A mirror in {to} follows.")).unwrap_or_default();
        let text = format!("VM {name} gets a {what} every {every}. Retention: {}.{mirror}", keep.in_words());
        done(
            text,
            ScheduledVm {
                name: name.to_string(),
                backup: backup.clone(),
                every_ms,
                keep: keep.to_string(),
                to,
            },
        )
    }
}

/// Add a snapshot or backup schedule to a VM
///
/// The first run begins at once. A schedule removes only what it has made. It fails if the VM has this schedule with
/// other settings.
#[derive(clap::Args)]
pub struct Add {
    #[command(flatten)]
    settings: Settings,
}

impl Action for Add {
    const COMMAND: &str = "vm schedule add";
    const RIGHT: &str = VMS;
    type Output = ScheduledVm;

    fn subject(&self) -> Option<String> {
        Some(self.settings.which.name.to_string())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        self.settings.apply(admin, true).await
    }
}

/// Change a schedule of a VM
///
/// Options that are left out keep their value. With a shorter retention, its next runs remove what is older.
#[derive(clap::Args)]
pub struct Set {
    #[command(flatten)]
    settings: Settings,
}

impl Action for Set {
    const COMMAND: &str = "vm schedule set";
    const RIGHT: &str = VMS;
    type Output = ScheduledVm;

    fn subject(&self) -> Option<String> {
        Some(self.settings.which.name.to_string())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        self.settings.apply(admin, false).await
    }
}

/// Run a VM's schedule now
///
/// If it has none of its own for that target, each job that covers it runs.
#[derive(clap::Args)]
pub struct Run {
    #[command(flatten)]
    which: Which,
}

impl Action for Run {
    const COMMAND: &str = "vm schedule run";
    const RIGHT: &str = VMS;
    type Output = Named;

    fn subject(&self) -> Option<String> {
        Some(self.which.name.to_string())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (own, map) = (self.which.job(), schedules(admin.mon(), Query::Schedules).await?);
        let mut due: Vec<VmJob> = map.siblings(&own).map(|(job, _)| job.clone()).collect();
        if due.first().is_none_or(|first| *first == own) {
            due = vec![own];
        }
        for job in due {
            admin.change(VmScheduleCommand::Run(job).into()).await?;
        }
        let name = self.which.name.to_string();
        let text = match admin.mon().vm(&self.which.name).await?.hardware.hold {
            Some(Hold::Mirror) => {
                format!("VM {name} is a mirror, so its schedules are paused until it is promoted.")
            }
            _ => format!(
                "VM {name} gets a {} now. `cairn vm schedule ls` shows the result.",
                self.which.what()
            ),
        };
        done(text, Named { name })
    }
}

/// Remove a schedule of a VM; its snapshots and backups are kept
#[derive(clap::Args)]
pub struct Remove {
    #[command(flatten)]
    which: Which,
}

impl Action for Remove {
    const COMMAND: &str = "vm schedule rm";
    const RIGHT: &str = VMS;
    type Output = Removed;

    fn subject(&self) -> Option<String> {
        Some(self.which.name.to_string())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        admin.change(VmScheduleCommand::Remove(self.which.job()).into()).await?;
        let removed = self.which.name.to_string();
        if schedules(admin.mon(), Query::Schedules).await?.siblings(&self.which.job()).next().is_some() {
            let text = format!(
                "The schedule of VM {removed} is removed, and its backups stay. A backup job still covers it."
            );
            return done(text, Removed { removed });
        }
        done(
            format!("VM {removed} gets no further scheduled {}. Those that it has stay.", self.which.what()),
            Removed { removed },
        )
    }
}
