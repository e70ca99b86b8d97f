//! Replaces the disk of an OSD. The number and the place of the OSD stay.

use super::{Plan, Seen, Step};
use crate::disks::check;
use crate::disks::partitions;
use cairn_mon_api::SharedDisk;
use cairn_mon_api::{Content, NewDisk, NodeReport, OsdCommand, Request, SILENT_MAX, Work};
use cairn_types::{HostName, OsdId, OsdInfo, OsdUuid, Timestamp};
use std::collections::BTreeMap;

const MIB: u64 = 1 << 20;
/// Smallest disk on which a store has room for data.
const DISK_BYTES_MIN: u64 = 16 * MIB;

/// Replaces the disk of an OSD, whether it still works or not.
#[derive(Clone, Debug)]
pub struct ReplaceOsd {
    osd: OsdId,
    /// All OSDs that leave the old disk, in the order of their jobs.
    all: Vec<OsdId>,
    /// The new disk. Without one, the job ends when the old disk may be taken out.
    disk: Option<NewDisk>,
    /// Whether a working OSD is given up although its data has no other place.
    allows_degraded: bool,
    /// Whether the driver does the work itself, as in a cluster of `cairn up`.
    has_no_agents: bool,
    /// Time of each machine's report before the job, or before it last waited.
    last_reports: BTreeMap<HostName, Timestamp>,
    has_marked_out: bool,
    /// The store to give up, if there is one; `None` before the new disk was checked.
    old: Option<Option<OsdUuid>>,
    is_old_removed: bool,
}

impl ReplaceOsd {
    pub fn new(osd: OsdId, disk: Option<NewDisk>) -> Self {
        ReplaceOsd {
            osd,
            all: vec![osd],
            disk,
            allows_degraded: false,
            has_no_agents: false,
            last_reports: BTreeMap::new(),
            has_marked_out: false,
            old: None,
            is_old_removed: false,
        }
    }

    /// Sets whether a working OSD is given up although its data has no other place.
    pub fn allow_degraded(self, allows_degraded: bool) -> Self {
        ReplaceOsd { allows_degraded, ..self }
    }

    /// For a driver that does the work of the machines itself, and has the CA key.
    pub fn without_agents(self) -> Self {
        ReplaceOsd { has_no_agents: true, ..self }
    }

    /// The machine that does the work.
    fn machine(&self, seen: &Seen) -> Result<HostName, String> {
        let host = seen.hosts().get(&self.osd).and_then(|host| host.parse().ok());
        host.filter(|_| self.has_no_agents && seen.osd_map.osds.contains_key(&self.osd))
            .map_or_else(|| machine(seen, self.osd), Ok)
    }

    /// The reason against the job that the maps show before it begins, if there is one.
    pub fn obstacle(&self, seen: &Seen) -> Option<String> {
        let osd = self.osd;
        let node = match self.machine(seen) {
            Ok(node) => node,
            Err(why) => return Some(why),
        };
        if self.allows_degraded || !seen.is_up(osd) {
            return None;
        }
        let pool = seen.pool_without_room(&self.all)?;
        Some(format!(
            "{osd} still works, and its data has no other place: pool '{pool}' would lack a replica until a new disk is \
             filled. Create another OSD on {node} first, or accept that with --allow-degraded"
        ))
    }

    /// The jobs for OSDs that share their disks, to be done one after the other. Each gets a partition of the new one.
    pub fn together(osds: &[OsdId], disk: Option<&NewDisk>) -> Vec<Self> {
        let part = |number| match disk.cloned() {
            Some(NewDisk::Device { path, serial, wipe }) if osds.len() > 1 => {
                Some(NewDisk::Shared(SharedDisk {
                    path,
                    serial,
                    wipe,
                    count: osds.len() as u8,
                    only: Some(number),
                }))
            }
            whole => whole,
        };
        osds.iter()
            .zip(1..)
            .map(|(osd, number)| ReplaceOsd { all: osds.into(), ..ReplaceOsd::new(*osd, part(number)) })
            .collect()
    }

    /// The command for these OSDs, without the new disk.
    pub fn command(osds: &[OsdId]) -> String {
        let ids: Vec<String> = osds.iter().map(|osd| osd.0.to_string()).collect();
        format!("cairn osd replace {}", ids.join(",").replacen(',', " --with ", 1))
    }

    /// This OSD and those after it. They are drained together, or data would move within the old disk.
    fn leaving(&self) -> Vec<OsdId> {
        self.all.iter().copied().skip_while(|osd| *osd != self.osd).collect()
    }

    /// Checks the new disk before anything is given up. Returns the store to give up; `None` if the new disk is in use
    /// already, because the job was interrupted.
    fn old_store(&mut self, seen: &Seen, node: &HostName, info: &OsdInfo) -> Result<Option<OsdUuid>, Step> {
        let osd = self.osd;
        match &self.disk.clone() {
            None => Ok(info.uuid),
            // No report has files. Only an OSD that was destroyed before can have its new one already.
            Some(NewDisk::File { .. })
                if info.uuid.is_some() && info.lost_at.0 > 0 && !is_marked_lost(info) =>
            {
                Err(Step::Blocked(format!(
                    "{osd} was given up before, and may have its new file already: `cairn status` shows whether copies \
                     are missing. To replace that file, run `cairn osd replace {}` first, and then this command again",
                    osd.0
                )))
            }
            Some(NewDisk::File { size_bytes }) => self.check_size(seen, *size_bytes).map(|()| info.uuid),
            Some(NewDisk::Logged(new)) => {
                let report = self.new_report(seen, node, "reports its disks")?;
                let [disk, flash] = [&new.path, &new.log.path].map(|path| {
                    let found = report.disks.iter().find(|disk| disk.path == *path);
                    found.ok_or_else(|| {
                        Step::Blocked(format!(
                            "{node} has no disk {path}: name one that `cairn node disks {node}` lists"
                        ))
                    })
                });
                let (disk, flash) = (disk?, flash?);
                let is_own = disk.content == Content::InUse(osd.to_string());
                if is_own && flash.logs.contains(&osd) {
                    return Ok(None);
                }
                // It keeps its hard disk if only the flash disk is replaced.
                if !is_own {
                    check(disk, new.serial.as_deref(), new.wipe).map_err(Step::Blocked)?;
                }
                if flash.is_rotational {
                    return Err(Step::Blocked(format!(
                        "{} is a hard disk: name a flash disk for the log",
                        flash.path
                    )));
                }
                // Partitions that no OSD uses may be logs of lost disks. Only the machine can tell.
                if flash.logs.is_empty()
                    && !matches!(&flash.content, Content::Data(what) if what.contains("partition"))
                {
                    let wipes = new.wipe && new.log.serial.is_some();
                    check(flash, new.log.serial.as_deref(), wipes)
                        .map_err(|why| Step::Blocked(why.replace("--serial", "--log-serial")))?;
                }
                self.check_size(seen, disk.size_bytes).map(|()| info.uuid)
            }
            Some(
                new @ (NewDisk::Device { path, serial, wipe }
                | NewDisk::Shared(SharedDisk { path, serial, wipe, .. })),
            ) => {
                // The last report may be older than the disk, or than the store on it.
                let report = self.new_report(seen, node, "reports its disks")?;
                let Some(disk) = report.disks.iter().find(|disk| disk.path == *path) else {
                    return Err(Step::Blocked(format!(
                        "{node} has no disk {path}: name one that `cairn node disks {node}` lists. For a partition, run \
                         `cairn osd replace {0}` first, and then `cairn osd create --node {node} --id {0} --device PATH`",
                        osd.0
                    )));
                };
                if let NewDisk::Shared(shared) = new {
                    let has = |osd| disk.osds.iter().any(|(own, device)| *own == osd && device != path);
                    if has(osd) {
                        return Ok(None);
                    }
                    // The first job has checked the disk, and divided it.
                    if shared.only == Some(1) {
                        check(disk, serial.as_deref(), *wipe).map_err(Step::Blocked)?;
                    }
                    let size_bytes =
                        partitions::size_bytes(disk.size_bytes, shared.count).map_err(Step::Blocked)?;
                    return self.check_size(seen, size_bytes).map(|()| info.uuid);
                }
                if disk.content == Content::InUse(osd.to_string()) {
                    return Ok(None);
                }
                check(disk, serial.as_deref(), *wipe).map_err(Step::Blocked)?;
                self.check_size(seen, disk.size_bytes).map(|()| info.uuid)
            }
        }
    }

    /// Refuses a disk that is too small for data that has no other place.
    fn check_size(&self, seen: &Seen, size_bytes: u64) -> Result<(), Step> {
        let osd = self.osd;
        if size_bytes < DISK_BYTES_MIN {
            return Err(Step::Blocked(format!(
                "the new disk has {size_bytes} bytes: an OSD needs at least {} MiB",
                DISK_BYTES_MIN / MIB
            )));
        }
        // Any disk is better than a dead one.
        if !seen.is_up(osd) || seen.pool_without_room(&self.all).is_none() {
            return Ok(());
        }
        let Some(stat) = seen.digest.as_ref().and_then(|digest| digest.osds.get(&osd)) else {
            return Err(Step::Wait("waiting for statistics of the mgr".to_owned()));
        };
        let usable_bytes = cairn_store::regions::data_bytes(size_bytes);
        if !seen.osd_map.ratios.backfillfull.reached_by(stat.used_bytes, usable_bytes) {
            Ok(())
        } else {
            Err(Step::Blocked(format!(
                "a disk of {} MiB is too small for the {} MiB of {osd}, which have no other place: take a larger one",
                size_bytes / MIB,
                stat.used_bytes.div_ceil(MIB)
            )))
        }
    }

    /// Returns a report that proves that the agent of a machine runs now. `does` is what the job needs it for.
    fn new_report<'a>(
        &mut self,
        seen: &'a Seen,
        node: &HostName,
        does: &str,
    ) -> Result<&'a NodeReport, Step> {
        for status in &seen.reports {
            let time = status.report.as_ref().map_or(Timestamp(0), |report| report.time);
            self.last_reports.entry(status.name.clone()).or_insert(time);
            if status.name == *node && u128::from(status.silent_ms) > SILENT_MAX.as_millis() {
                return Err(Step::Blocked(format!(
                    "{} keeps its disk until {node} {does}: start the agent there with `systemctl start cairn`",
                    self.osd
                )));
            }
        }
        let report = seen.report_of(node).filter(|report| self.last_reports.get(node) != Some(&report.time));
        report.ok_or_else(|| Step::Wait(format!("waiting until {node} {does}")))
    }

    /// Checks that the machines run that have to create the new OSD.
    fn check_agents(&mut self, seen: &Seen, node: &HostName) -> Result<(), Step> {
        self.new_report(seen, node, "reports its disks")?;
        let mut outcome = Err(Step::Blocked(format!(
            "no machine signs certificates, so {} cannot be created anew: restore the CA key with `cairn auth recover --key FILE`",
            self.osd
        )));
        // A lost machine stays listed as the authority until it is removed.
        for (authority, _) in seen.nodes.nodes.iter().filter(|(_, info)| info.authority.is_some()) {
            match self.new_report(seen, authority, "can sign the certificate of the new OSD") {
                Ok(_) => return Ok(()),
                Err(_) if matches!(outcome, Err(Step::Wait(_))) => {}
                Err(step) => outcome = Err(step),
            }
        }
        outcome
    }

    /// Takes the next step of [`ReplaceOsd::retire`] if the new OSD can still be created.
    fn retire_checked(&mut self, seen: &Seen, node: &HostName) -> Step {
        let (step, is_up) = (self.retire(seen, node.clone()), seen.is_up(self.osd));
        match &step {
            // That may take hours.
            Step::Wait(_) if is_up => self.last_reports.clear(),
            Step::Change(_) | Step::Work(..) if self.disk.is_some() && !self.has_no_agents => {
                if let Err(step) = self.check_agents(seen, node) {
                    return step;
                }
            }
            _ => {}
        }
        self.has_marked_out |= is_up && matches!(step, Step::Change(_));
        step
    }

    /// Gives up the old store when nothing needs it any more.
    fn retire(&self, seen: &Seen, node: HostName) -> Step {
        let (osd, osds) = (self.osd, [self.osd]);
        let is_in = seen.osd_map.osds.get(&osd).is_some_and(|info| info.is_in());
        if seen.is_up(osd) {
            if let Some(why) = self.obstacle(seen) {
                return Step::Blocked(why);
            }
            // If the data has no other place, the new disk gets it from the other replicas.
            if seen.pool_without_room(&self.all).is_none() {
                match seen.pgs_on(&osds) {
                    _ if is_in => {
                        return Step::Change(vec![Request::Osd(OsdCommand::Out { osds: self.leaving() })]);
                    }
                    Some(0) => {}
                    Some(pgs) => {
                        return Step::Wait(format!(
                            "moving the data of {osd} away: {pgs} placement groups are left"
                        ));
                    }
                    None => return Step::Wait(format!("moving the data of {osd} away")),
                }
            }
            return match seen.stop_check.risks.first() {
                Some(risk) => Step::Wait(format!("waiting until {osd} may be stopped: {risk}")),
                None => Step::Work(node, Work::StopDaemon(osd.into())),
            };
        }
        let destroy = || Step::Change(vec![Request::Osd(OsdCommand::Destroy { osd, confirmed: true })]);
        // The operator has given its data up already, and PGs below min_size need the new disk to go on.
        if seen.osd_map.osds.get(&osd).is_some_and(is_marked_lost) {
            return destroy();
        }
        seen.missing_data(&osd.to_string()).unwrap_or_else(destroy)
    }
}

impl Plan for ReplaceOsd {
    fn stops(&self) -> Vec<OsdId> {
        vec![self.osd]
    }

    fn needs_reports(&self) -> bool {
        self.disk.is_some()
    }

    fn undo(&self, seen: &Seen) -> Vec<Request> {
        seen.back_in(&self.leaving()).filter(|_| self.has_marked_out).into_iter().collect()
    }

    fn next(&mut self, seen: &Seen) -> Step {
        let osd = self.osd;
        let node = match self.machine(seen) {
            Ok(node) => node,
            Err(why) => return Step::Blocked(why),
        };
        let info = &seen.osd_map.osds[&osd];
        if let Some(other) = self.all.iter().find(|other| seen.hosts().get(*other) != seen.hosts().get(&osd))
        {
            return Step::Blocked(format!("{other} is not on {node}, so it cannot share a disk with {osd}"));
        }
        let old = match self.old {
            Some(old) => old,
            None => match self.old_store(seen, &node, info) {
                Ok(old) => *self.old.insert(old),
                Err(step) => return step,
            },
        };
        match info.uuid {
            Some(_) if info.uuid == old => self.retire_checked(seen, &node),
            // The others of a dead disk would keep the cluster from becoming clean.
            Some(_) if seen.is_up(osd) && (seen.is_filled(osd) || self.all.last() != Some(&osd)) => {
                Step::Done
            }
            Some(_) if !seen.is_up(osd) => Step::Wait(format!(
                "waiting until {osd} is up on its new disk; `cairn osd replace {}` would give that one up, too",
                osd.0
            )),
            Some(_) => Step::Wait(format!(
                "filling {osd}: {} of {} copies are missing",
                seen.status.pg.degraded + seen.status.pg.misplaced,
                seen.status.pg.copies
            )),
            None if !self.is_old_removed => {
                self.is_old_removed = true;
                Step::Work(node, Work::RemoveOsd(osd))
            }
            None => match self.disk.take() {
                Some(disk) => Step::Work(
                    node,
                    Work::CreateOsd { id: Some(osd), disk, class: None, is_plain: false, fits_count: false },
                ),
                None => Step::Done,
            },
        }
    }
}

/// The machine whose agent can replace an OSD, or what to do without one.
pub(super) fn machine(seen: &Seen, osd: OsdId) -> Result<HostName, String> {
    if !seen.osd_map.osds.contains_key(&osd) {
        return Err(format!("{osd} does not exist: `cairn osd ls` lists the OSDs"));
    }
    let host = seen.hosts().get(&osd).and_then(|host| host.parse::<HostName>().ok());
    // The OSDs of `cairn up` are in the cluster's directory, also if their host is a local node.
    host.filter(|host| seen.nodes.nodes.get(host).is_some_and(|node| !node.is_local())).ok_or_else(|| {
        format!(
            "no node agent manages {osd}, as in a cluster of `cairn up`, so replace it by hand: `cairn dev stop {osd}`, \
             `cairn osd destroy {id} --yes`, remove its store, `cairn osd create --id {id}`",
            id = osd.0
        )
    })
}

/// Whether `cairn osd lost` has named the OSD since it last ran. A new disk has not run yet, or has since.
fn is_marked_lost(info: &OsdInfo) -> bool {
    !info.up && info.up_from.0 > 0 && info.lost_at >= info.up_from
}
