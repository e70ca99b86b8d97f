//! Gives OSDs their disks.

use super::crush::parse_class;
use super::node::{begin, job_on};
use super::osd::parse_osd;
use super::prelude::*;
use crate::document::machines::machines;
use crate::{Refused, job, task};
use cairn_conf::Layout;
use cairn_machine::DEFAULT_DIR;
use cairn_machine::osd::{NewOsd, create};
use cairn_machine::{fitting, flash_log, shared_disk};
use cairn_mon_api::{LogDisk, LoggedDisk, NewDisk, Output, SharedDisk, TreeNode, Work};
use cairn_node::plan::ReplaceOsd;
use cairn_types::{HostName, OsdId};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

outputs! {
    /// A new OSD, or the task that creates it.
    CreatedOsd {
        osd: Option<i32>,
        #[serde(skip_serializing_if = "Option::is_none")]
        task: Option<u64>,
        /// How many OSDs the disk has got, and why.
        #[serde(skip_serializing_if = "Option::is_none")]
        note: Option<String>,
    }
    /// An OSD without its old disk, or the task that replaces it.
    Replaced {
        osd: i32,
        filled: bool,
        #[serde(skip_serializing_if = "Option::is_none")]
        task: Option<u64>,
    }
}

/// Lets the API name only a disk of a machine, or a partition of one. The machine would overwrite any of its files.
async fn check_is_disk(admin: &Admin, node: &HostName, device: Option<&String>) -> anyhow::Result<()> {
    let Some(device) = device.filter(|_| !admin.is_local()) else { return Ok(()) };
    let nodes = admin.mon().awaited_node_reports().await?;
    let known = nodes.iter().find(|found| found.name == *node);
    if known.is_some_and(|node| node.report.is_none()) {
        return Err(Refused::Later(format!("no recent disk report from {node}: retry in a moment")).into());
    }
    let mut disks = known.iter().flat_map(|node| &node.report).flat_map(|report| &report.disks);
    let is_partition =
        |rest: &str| rest.strip_prefix('p').unwrap_or(rest).bytes().all(|byte| byte.is_ascii_digit());
    if disks.any(|disk| device.strip_prefix(&disk.path).is_some_and(is_partition)) {
        Ok(())
    } else {
        Err(missing(format!("{node} has no disk '{}': `cairn node disks` lists all", device.escape_debug())))
    }
}

/// Where a hard disk's OSD has its log and index.
#[derive(clap::Args)]
struct LogArgs {
    /// Flash disk for its log and index, which several OSDs can share; `none` for a replacement without one
    #[arg(long, value_name = "PATH", requires = "device")]
    log_device: Option<String>,
    /// Serial number that the flash disk must have; with --wipe, one that has no logs yet is erased
    #[arg(long, value_name = "SERIAL", requires = "log_device")]
    log_serial: Option<String>,
    /// Its part of the flash disk [default: a share for each empty hard disk, at most 1/32 of the hard disk and 1 GiB]
    #[arg(long, value_name = "SIZE", requires = "log_device", value_parser = text::parse_large_size)]
    log_size: Option<u64>,
}

impl LogArgs {
    fn disk(&self) -> Option<LogDisk> {
        let path = self.log_device.clone().filter(|path| path != "none")?;
        Some(LogDisk { path, serial: self.log_serial.clone(), size_bytes: self.log_size })
    }
}

async fn logged(admin: &Admin, disk: LoggedDisk) -> anyhow::Result<Box<LoggedDisk>> {
    if admin.mon().osd_map().await?.levels.cluster < LoggedDisk::LEVEL {
        bail!("a log device needs the cluster's newest level: run `cairn upgrade finish` first");
    }
    Ok(Box::new(disk))
}

/// Create an OSD, and start it
///
/// With --id it replaces a destroyed OSD, and is backfilled with that OSD's data.
#[derive(clap::Args)]
pub struct Create {
    /// Machine that gets it, in a cluster of several [default: this one]
    #[arg(long, value_name = "NAME", conflicts_with_all = ["host", "dir"])]
    pub node: Option<HostName>,
    /// Id of a destroyed OSD [default: a free id]
    #[arg(long, value_name = "OSD", value_parser = parse_osd)]
    id: Option<OsdId>,
    /// Size of a new one; its file grows as it is filled [default: 10GiB]
    #[arg(long, value_parser = text::parse_large_size)]
    size: Option<u64>,
    /// Disk of a new one: a block device, or a file that has its length already [default: a new file]
    #[arg(long, value_name = "PATH", conflicts_with = "size")]
    device: Option<String>,
    /// Erase the disk; its serial number must be given as well
    #[arg(long, requires = "device")]
    wipe: bool,
    /// Serial number that the disk must have, as `cairn node disks` shows it
    #[arg(long, requires = "device")]
    serial: Option<String>,
    #[command(flatten)]
    log: LogArgs,
    /// Partition the disk for this many OSDs; one OSD uses one processor, too little for a fast NVMe disk [default: by the
    /// measured rate of the disk, and the processors and memory of its machine]
    #[arg(long, value_name = "N", conflicts_with_all = ["id", "size", "log_device"], value_parser = clap::value_parser!(u8).range(1..=i64::from(SharedDisk::COUNT_MAX)))]
    pub osds_per_device: Option<u8>,
    /// CRUSH host [default: this machine; with `cairn up` n1 for osd.0, and so on]
    #[arg(long, value_name = "NAME")]
    host: Option<String>,
    /// Device class [default: hdd or ssd, as detected; none for a file]
    #[arg(long, value_parser = parse_class)]
    pub class: Option<String>,
    /// Do not encrypt it, as on a device that encrypts by itself
    #[arg(long)]
    pub no_encryption: bool,
    /// Directory of the cluster
    #[arg(long, default_value = DEFAULT_DIR)]
    dir: PathBuf,
}

impl Action for Create {
    const COMMAND: &str = "osd create";
    const RIGHT: &str = OSDS;
    type Output = CreatedOsd;

    fn dir(&self) -> Option<&Path> {
        self.node.is_none().then_some(&self.dir)
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let Create { id, size, wipe, no_encryption: is_plain, .. } = *self;
        let shared = match (self.osds_per_device, self.device.clone()) {
            (Some(count @ 2..), Some(path)) => {
                Some(SharedDisk { path, serial: self.serial.clone(), wipe, count, only: None })
            }
            (Some(2..), None) => return Err(invalid("--osds-per-device needs a disk: add --device")),
            _ => None,
        };
        let logged = match self.device.clone().zip(self.log.disk()) {
            Some((path, log)) => {
                Some(logged(admin, LoggedDisk { path, serial: self.serial.clone(), wipe, log }).await?)
            }
            None => None,
        };
        let fits_count =
            self.device.is_some() && logged.is_none() && self.osds_per_device.is_none() && id.is_none();
        let made = async |osd: OsdId, note: Option<String>| {
            cairn_machine::bring_up::wait_until_serving(&admin.session, osd).await?;
            let text = match (&shared, &note) {
                (Some(SharedDisk { path, count, .. }), _) => {
                    format!("{count} OSDs are made on {path}, and running. The first is {osd}.")
                }
                (None, Some(note)) => format!("{osd} is made, and running. {note}"),
                (None, None) => format!("{osd} is made, and running."),
            };
            done(text, CreatedOsd { osd: Some(osd.0), task: None, note })
        };
        let Some(node) = &self.node else {
            // The API names no file of its server.
            let layout =
                admin.layout_of_up().filter(|_| self.device.is_none()).map_or_else(|| admin.layout(), Ok)?;
            let (device, serial, host) =
                (self.device.as_ref().map(PathBuf::from), self.serial.clone(), self.host.clone());
            let new = NewOsd {
                id,
                size_bytes: size,
                device,
                wipe,
                serial,
                host,
                class: self.class.clone(),
                is_plain,
                former: None,
            };
            let (osd, note) = match &shared {
                Some(disk) => (shared_disk::create(&admin.session, &layout, disk, new).await?, None),
                None if let Some(disk) = &logged => {
                    let like = NewOsd { serial: None, ..new };
                    (flash_log::create(&admin.session, &layout, disk, like).await?, None)
                }
                None if fits_count => fitting::create(&admin.session, &layout, new).await?,
                None => (create(&admin.session, &layout, &new).await?, None),
            };
            return made(osd, note).await;
        };
        if admin.mon().nodes().await?.nodes.get(node).is_some_and(|node| node.is_local()) {
            bail!(
                "{node} is a local node of `cairn up`, which has no disks of its own: run `cairn osd create --host {node}`"
            );
        }
        check_is_disk(admin, node, self.device.as_ref()).await?;
        check_is_disk(admin, node, logged.as_ref().map(|disk| &disk.log.path)).await?;
        let disk = match (&self.device, size) {
            (Some(path), _) if path.starts_with('/') => {
                NewDisk::Device { path: path.clone(), serial: self.serial.clone(), wipe }
            }
            (Some(_), _) => {
                return Err(invalid(
                    "name the device by its absolute path on that machine, such as /dev/sdb",
                ));
            }
            (None, Some(size_bytes)) => NewDisk::File { size_bytes },
            (None, None) => {
                return Err(invalid(format!(
                    "say which disk {node} is to use: --device /dev/sdb, or --size 10GiB for a new file"
                )));
            }
        };
        let disk = shared.clone().map(NewDisk::Shared).or(logged.map(NewDisk::Logged)).unwrap_or(disk);
        let fits_count = fits_count && admin.mon().osd_map().await?.levels.cluster >= Work::FITTING_LEVEL;
        let task =
            begin(admin, node, Work::CreateOsd { id, disk, class: self.class.clone(), is_plain, fits_count })
                .await?;
        if !admin.waits() {
            return done(
                format!("Task {task} makes the OSD."),
                CreatedOsd { osd: None, task: Some(task.0), note: None },
            );
        }
        match task::wait(&admin.session, task).await? {
            Output::Osd(osd) => made(osd, None).await,
            Output::Osds((osd, note)) => made(osd, Some(note)).await,
            Output::Nothing | Output::Note(_) => bail!("task {task} made no OSD: update cairn on {node}"),
        }
    }
}

/// Replace the disk of an OSD, from any machine
///
/// Drains the OSD, waits until it is safe to destroy, and destroys it. With --device or
/// --size it then recreates the OSD and waits for backfill. Without them it ends when the disk can be pulled;
/// run it again with the new one. After Ctrl-C the same command resumes, or says why it cannot.
#[derive(clap::Args)]
pub struct Replace {
    /// OSD id, such as 3 or osd.3
    #[arg(value_name = "OSD", value_parser = parse_osd)]
    osd: OsdId,
    /// Other OSDs on the same disk; the new one is partitioned for all of them
    #[arg(long, value_name = "OSD", value_parser = parse_osd, value_delimiter = ',')]
    with: Vec<OsdId>,
    /// Path of the new disk on the OSD's machine, such as /dev/sdb
    #[arg(long, value_name = "PATH")]
    device: Option<String>,
    /// Erase the new disk; its serial number must be given as well
    #[arg(long, requires = "device")]
    wipe: bool,
    /// Serial number that the new disk must have, as `cairn node disks` shows it
    #[arg(long, requires = "device")]
    serial: Option<String>,
    #[command(flatten)]
    log: LogArgs,
    /// Use a new file of this size instead of a disk
    #[arg(long, value_parser = text::parse_large_size, conflicts_with = "device")]
    size: Option<u64>,
    /// Give up a working OSD whose data has no other place; pools lack a replica until the new disk is filled
    #[arg(long)]
    allow_degraded: bool,
}

impl Replace {
    /// The flash disk for the new log: the one that is named, or else the one that has the old log.
    async fn log_disk(&self, admin: &Admin, tree: &[TreeNode]) -> anyhow::Result<Option<LogDisk>> {
        let former = tree.iter().find(|node| node.id == self.osd.0).and_then(|node| node.log_disk.as_ref());
        let Some((former, _)) = former.filter(|_| self.log.log_device.is_none()) else {
            return Ok(self.log.disk());
        };
        let machine =
            machines(admin.mon()).await?.into_iter().find(|(machine, _)| machine.osds.contains(&self.osd));
        let reports = admin.mon().awaited_node_reports().await?;
        let own = reports
            .iter()
            .filter(|it| machine.as_ref().is_some_and(|(machine, _)| machine.name == it.name.as_str()));
        let mut disks = own.flat_map(|it| &it.report).flat_map(|report| &report.disks);
        let disk = disks.find(|disk| disk.serial.as_ref() == Some(former) || disk.path == *former);
        let disk = disk.with_context(|| format!("{} had its log on the disk {former}, which is gone: name another with --log-device, or --log-device none", self.osd))?;
        Ok(Some(LogDisk { path: disk.path.clone(), serial: None, size_bytes: None }))
    }

    /// All named OSDs, in an order that a repeated command finds again. Fails if they cannot share the new disk.
    async fn osds(&self, admin: &Admin) -> anyhow::Result<Vec<OsdId>> {
        let osds: BTreeSet<OsdId> = self.with.iter().copied().chain([self.osd]).collect();
        if osds.len() > SharedDisk::COUNT_MAX.into() {
            return Err(invalid(format!("at most {} OSDs can share a disk", SharedDisk::COUNT_MAX)));
        }
        if osds.len() > 1 && self.device.is_some() {
            let map = admin.mon().osd_map().await?;
            shared_disk::check_placement(&map)?;
        }
        Ok(osds.into_iter().collect())
    }
}

impl Action for Replace {
    const COMMAND: &str = "osd replace";
    const RIGHT: &str = OSDS;
    type Output = Replaced;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let Replace { osd, wipe, size, .. } = *self;
        let tree = admin.mon().osd_tree().await?;
        let disk = match &self.device {
            Some(path) if let Some(log) = self.log_disk(admin, &tree).await? => {
                if !self.with.is_empty() {
                    return Err(invalid(
                        "each OSD with a log device has a hard disk of its own: replace them one by one",
                    ));
                }
                let disk = LoggedDisk { path: path.clone(), serial: self.serial.clone(), wipe, log };
                Some(NewDisk::Logged(logged(admin, disk).await?))
            }
            Some(path) => Some(NewDisk::Device { path: path.clone(), serial: self.serial.clone(), wipe }),
            None => size.map(|size_bytes| NewDisk::File { size_bytes }),
        };
        let filled = disk.is_some();
        let osds = self.osds(admin).await?;
        let neighbours =
            tree.iter().filter(|node| osds.contains(&OsdId(node.id))).flat_map(|node| &node.same_disk);
        let staying: BTreeSet<OsdId> = neighbours.copied().filter(|other| !osds.contains(other)).collect();
        let staying = Vec::from_iter(staying);
        let plans = ReplaceOsd::together(&osds, disk.as_ref());
        let plans = Vec::from_iter(plans.into_iter().map(|plan| plan.allow_degraded(self.allow_degraded)));
        if let Some(layout) = admin.layout_of_up() {
            if self.device.is_some() || osds.len() > 1 {
                return Err(invalid(
                    "with `cairn up`, a replaced OSD gets a file: name one OSD, and the --size of that file",
                ));
            }
            let plan = ReplaceOsd::new(osd, disk).allow_degraded(self.allow_degraded).without_agents();
            return replace_file(admin, layout, plan, Replaced { osd: osd.0, filled, task: None }).await;
        }
        if admin.is_local() {
            for mut plan in plans {
                job::carry_out(&admin.session, &mut plan, &admin.command()).await?;
            }
        } else {
            let machine =
                machines(admin.mon()).await?.into_iter().find(|(machine, _)| machine.osds.contains(&osd));
            let node = machine.and_then(|(machine, _)| machine.name.parse().ok());
            let node =
                node.ok_or_else(|| missing(format!("there is no {osd}: `cairn osd tree` lists all")))?;
            // The caller may not wait for the task.
            let seen = job::look(&admin.session, Vec::new(), false).await?;
            if let Some(why) = plans.iter().find_map(|plan| plan.obstacle(&seen)) {
                bail!(why);
            }
            check_is_disk(admin, &node, self.device.as_ref()).await?;
            let work = if !self.allow_degraded && seen.osd_map.levels.cluster >= Work::DRAIN_LEVEL {
                Work::DrainAndReplace((osds.clone(), disk))
            } else if osds.len() > 1 {
                Work::ReplaceOsds((osds.clone(), disk))
            } else {
                Work::ReplaceOsd { osd, disk }
            };
            if let Some(task) = job_on(admin, &node, work).await? {
                return done(
                    format!("Task {task} replaces {osd}."),
                    Replaced { osd: osd.0, filled: false, task: Some(task) },
                );
            }
        }
        let [names, others] =
            [&osds, &staying].map(|osds| osds.iter().map(OsdId::to_string).collect::<Vec<_>>().join(", "));
        let text = match filled {
            _ if !staying.is_empty() => format!(
                "The old disk of {names} must stay: it still has {others}. To free it: `{}`.",
                ReplaceOsd::command(&staying)
            ),
            true if osds.len() > 1 => format!("{names} have a new disk, and all their data."),
            true => format!("{osd} has a new disk, and all its data."),
            false => format!(
                "The disk of {names} may be taken out. When the new one is in: `{} --device /dev/sdb`, with its path.",
                ReplaceOsd::command(&osds)
            ),
        };
        done(text, Replaced { osd: osd.0, filled, task: None })
    }
}

/// Replaces an OSD of a cluster of `cairn up`.
async fn replace_file(
    admin: &Admin,
    layout: Layout,
    mut plan: ReplaceOsd,
    replaced: Replaced,
) -> anyhow::Result<Done<Replaced>> {
    if let Some(why) = plan.obstacle(&job::look(&admin.session, Vec::new(), false).await?) {
        bail!(why);
    }
    let osd = OsdId(replaced.osd);
    let text = if replaced.filled {
        format!("{osd} has a new file, and all its data.")
    } else {
        format!(
            "{osd} has no store any more. `{} --size 10GiB` gives it a new file.",
            ReplaceOsd::command(&[osd])
        )
    };
    if admin.waits() {
        job::carry_out_in(admin, &layout, &mut plan).await?;
        return done(text, replaced);
    }
    admin.wait_later(move |admin| {
        Box::pin(async move { job::carry_out_in(admin, &layout, &mut plan).await.map(|()| text) })
    });
    done(format!("{osd} is being replaced."), Replaced { filled: false, ..replaced })
}

/// Take over the OSD on a disk of another machine, or of this one before it was reinstalled
///
/// The OSD keeps its data, and gets only the changes that it has missed. It must be down.
#[derive(clap::Args)]
pub struct Adopt {
    /// Disk, partition or file with the OSD
    #[arg(long, value_name = "PATH")]
    device: String,
    /// Machine that has the disk now, in a cluster of several [default: this one]
    #[arg(long, value_name = "NAME", conflicts_with_all = ["dir", "recovery_key", "unlock_with"])]
    node: Option<HostName>,
    #[command(flatten)]
    recovery: cairn_machine::opener::RecoveryArg,
    /// Directory of the cluster
    #[arg(long, default_value = DEFAULT_DIR)]
    dir: PathBuf,
}

impl Action for Adopt {
    const COMMAND: &str = "osd adopt";
    const RIGHT: &str = OSDS;
    type Output = CreatedOsd;

    fn dir(&self) -> Option<&Path> {
        self.node.is_none().then_some(&self.dir)
    }

    fn check(&self) -> anyhow::Result<()> {
        self.recovery.check()
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let adopted = |osd: OsdId| {
            done(
                format!("{osd} is adopted, and running."),
                CreatedOsd { osd: Some(osd.0), task: None, note: None },
            )
        };
        let Some(node) = &self.node else {
            // Only a local caller gets a layout, and so has a file read.
            let layout = admin.layout()?;
            let opener = self.recovery.read()?;
            return adopted(
                cairn_machine::adopt::adopt(&admin.session, &layout, self.device.as_ref(), None, &opener)
                    .await?,
            );
        };
        if !self.device.starts_with('/') {
            return Err(invalid("name the device by its absolute path on that machine, such as /dev/sdb"));
        }
        check_is_disk(admin, node, Some(&self.device)).await?;
        let task = begin(admin, node, Work::AdoptOsd(self.device.clone())).await?;
        if !admin.waits() {
            return done(
                format!("Task {task} adopts the OSD."),
                CreatedOsd { osd: None, task: Some(task.0), note: None },
            );
        }
        match task::wait(&admin.session, task).await? {
            Output::Osd(osd) => adopted(osd),
            Output::Nothing | Output::Note(_) | Output::Osds(_) => {
                bail!("task {task} adopted no OSD: update cairn on {node}")
            }
        }
    }
}
