//! The disks behind a RAID controller, as `smartctl` addresses them.

use serde_json::Value;
use std::ops::Range;
use std::path::Path;

/// `smartctl --scan` does not list the disks of a Smart Array, so these numbers are tried.
const CCISS_DISKS: Range<u16> = 0..32;

/// A controller whose volumes hide their disks, by its number as a SCSI host.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Controller {
    MegaRaid(u32),
    SmartArray(u32),
}

impl Controller {
    /// The controller of a volume. `sys` is the root of sysfs.
    pub(super) fn of(sys: &Path, volume: &str) -> Option<Controller> {
        // The link ends with host, channel, target and unit, such as 0:2:1:0.
        let device = sys.join("block").join(volume.strip_prefix("/dev/")?).join("device").read_link().ok()?;
        let host = device.file_name()?.to_str()?.split(':').next()?.parse().ok()?;
        match std::fs::read_to_string(sys.join(format!("class/scsi_host/host{host}/proc_name"))).ok()?.trim()
        {
            "megaraid_sas" => Some(Controller::MegaRaid(host)),
            "hpsa" | "smartpqi" => Some(Controller::SmartArray(host)),
            _ => None,
        }
    }

    /// The numbers of its disks, each with its value for `smartctl --device`. `scan` runs `smartctl --scan --json`.
    pub(super) fn disks(self, scan: impl FnOnce() -> Option<Value>) -> Vec<(u16, String)> {
        let Controller::MegaRaid(host) = self else {
            return CCISS_DISKS.map(|number| (number, format!("cciss,{number}"))).collect();
        };
        let scanned = scan().unwrap_or_default();
        let all = scanned["devices"].as_array().into_iter().flatten();
        let own = all.filter(|device| device["name"] == format!("/dev/bus/{host}"));
        let disk = |device: &Value| {
            let kind = device["type"].as_str()?;
            Some((kind.split_once("megaraid,")?.1.parse().ok()?, kind.to_owned()))
        };
        own.filter_map(disk).collect()
    }
}

#[test]
fn a_volume_leads_to_the_disks_of_its_controller() {
    let sys = tempfile::tempdir().unwrap();
    for (volume, host, driver) in [("sda", 0, "ahci"), ("sdb", 4, "megaraid_sas"), ("sdc", 5, "hpsa")] {
        let (block, scsi) =
            (sys.path().join("block").join(volume), sys.path().join(format!("class/scsi_host/host{host}")));
        [&block, &scsi].into_iter().for_each(|folder| std::fs::create_dir_all(folder).unwrap());
        std::os::unix::fs::symlink(format!("../../../{host}:2:0:0"), block.join("device")).unwrap();
        std::fs::write(scsi.join("proc_name"), format!("{driver}\n")).unwrap();
    }
    let found =
        ["/dev/sda", "/dev/sdb", "/dev/sdc", "/dev/nvme0n1"].map(|volume| Controller::of(sys.path(), volume));
    assert_eq!(found, [None, Some(Controller::MegaRaid(4)), Some(Controller::SmartArray(5)), None]);
    let scanned = serde_json::json!({"devices": [{"name": "/dev/sdb", "type": "scsi"},
        {"name": "/dev/bus/4", "type": "megaraid,8"}, {"name": "/dev/bus/6", "type": "megaraid,9"}]});
    assert_eq!(Controller::MegaRaid(4).disks(|| Some(scanned)), [(8, "megaraid,8".to_owned())]);
    assert_eq!(Controller::SmartArray(5).disks(|| None)[1], (1, "cciss,1".to_owned()));
}
