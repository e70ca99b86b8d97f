//! Health checks for what machines report of their disks.

use crate::service::health::{add, count_of};
use cairn_mon_api::{Disk, NodeReport};
use cairn_types::{Health, HealthCode, HostName, Severity};

/// A file system is low if it has less than this percentage free, and less than so many bytes.
const LOW: (u64, u64) = (20, 5 << 30);
const CRITICAL: (u64, u64) = (5, 512 << 20);

pub(crate) fn check(reports: &[(&HostName, &NodeReport)], health: &mut Health) {
    let (mut detail, mut severity) = (Vec::new(), Severity::Warning);
    for (node, space) in
        reports.iter().filter_map(|(node, report)| Some((node, report.system_disk.as_ref()?)))
    {
        let is_below =
            |(percent, bytes): (u64, u64)| space.free_bytes < bytes.min(space.total_bytes / 100 * percent);
        if is_below(LOW) {
            let (free, total) = (space.free_bytes >> 20, space.total_bytes >> 20);
            detail.push(format!("{node} has {free} of {total} MiB free for {}", space.path));
        }
        if is_below(CRITICAL) {
            severity = Severity::Error;
        }
    }
    let summary = format!("{} nearly full", count_of(detail.len() as u64, "system disk"));
    let step = "remove logs or other files there, or enlarge the file system; if OSDs are files on it, delete images or \
                snapshots. Its monitor and those OSDs stop when no space is left";
    add(health, HealthCode::NodeDiskLow, severity, summary, detail, step);

    let line = |node: &HostName, disk: &Disk| {
        let problems = disk.smart.as_ref()?.problems();
        let logs = disk.logs.iter().map(|osd| format!(", log of {osd}"));
        let osds: String = disk.osds.iter().map(|(osd, _)| format!(", {osd}")).chain(logs).collect();
        (!problems.is_empty()).then(|| format!("{} on {node}{osds}: {}", disk.path, problems.join(", ")))
    };
    let lines =
        reports.iter().flat_map(|(node, report)| report.disks.iter().filter_map(|disk| line(node, disk)));
    let detail: Vec<String> = lines.collect();
    let summary = format!("{} may fail soon", count_of(detail.len() as u64, "disk"));
    let step = "`smartctl -x` on that machine tells more; cool a hot disk, and replace a worn or failing one, that of an \
                OSD with `cairn osd replace ID`";
    add(health, HealthCode::DeviceHealth, Severity::Warning, summary, detail, step);
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_mon_api::FileSystem;

    #[test]
    fn a_system_disk_is_low_by_share_and_by_size() {
        let severity = |free_mib: u64, total_mib: u64| {
            let space =
                FileSystem { path: "/".into(), total_bytes: total_mib << 20, free_bytes: free_mib << 20 };
            let (report, mut health) =
                (NodeReport { system_disk: Some(space), ..NodeReport::default() }, Health::default());
            check(&[(&"n1".parse().unwrap(), &report)], &mut health);
            health.checks.get(&HealthCode::NodeDiskLow).map(|check| check.severity)
        };
        assert_eq!([severity(60, 160), severity(50_000, 1 << 20), severity(0, 0)], [None; 3]);
        assert_eq!([severity(20, 160), severity(4_000, 1 << 20)], [Some(Severity::Warning); 2]);
        assert_eq!([severity(7, 160), severity(400, 1 << 20)], [Some(Severity::Error); 2]);
    }
}
