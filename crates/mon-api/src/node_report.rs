//! What node agents report about their machines. It is not agreed on: the leading monitor keeps the newest report
//! of each machine in memory.

use crate::NodeId;
use crate::network::{INTERFACES_MAX, Interface};
use crate::network_edit::Cidr;
use cairn_types::{HostName, OsdId, Since, Timestamp};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::time::Duration;

/// Most disks in a report. With the limit of texts it stays below 64 KiB.
pub const DISKS_MAX: usize = 64;
/// Most OSDs on all disks of a report.
pub const DISK_OSDS_MAX: usize = 128;
/// Most unreachable addresses in a report.
pub const UNREACHABLE_MAX: usize = 16;
pub const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// Time without a report after which a machine counts as down: three in a row are missing.
pub const SILENT_MAX: Duration = Duration::from_secs(30);
/// Longest text in a report, in bytes.
pub const REPORT_TEXT_LEN_MAX: usize = 128;
/// Reports in one answer. Ask for those after the last one to get more.
pub const REPORTS_PER_ANSWER: usize = 128;

/// The state of a machine.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NodeReport {
    /// The machine's wall clock.
    pub time: Timestamp,
    /// Version of the kernel.
    pub kernel: String,
    /// Number of processors.
    pub processors: u32,
    /// Mean number of processes that ran or waited in the last minute, in hundredths.
    pub load_percent: u32,
    /// Size of the memory.
    pub memory_bytes: u64,
    /// Memory that programs can still get.
    pub memory_available_bytes: u64,
    /// The disks in the order of their paths.
    pub disks: Vec<Disk>,
    /// Addresses of other machines that do not answer, although these machines answer at another one.
    pub unreachable: Vec<IpAddr>,
    /// Whether the file of the agent's program was replaced since the agent started.
    #[serde(default, with = "Since::<2>")]
    pub is_program_replaced: bool,
    /// The highest level of processors that its QEMU gives guests.
    #[serde(default, with = "Since::<2>")]
    pub best_cpu: Option<crate::hardware::CpuModel>,
    /// Network cards and bridges, in the order of their names.
    #[serde(default, with = "Since::<2>")]
    pub interfaces: Vec<Interface>,
    /// The load of the machine and of its guests.
    #[serde(default, with = "Since::<2>")]
    pub load: Option<crate::load::Load>,
    /// The file system with its data directory.
    #[serde(default, with = "Since::<3>")]
    pub system_disk: Option<FileSystem>,
    /// What its QEMU and firmware give guests, except machine types.
    #[serde(default, with = "Since::<3>")]
    pub guest_features: std::collections::BTreeSet<cairn_ha::Feature>,
    /// Its current boot.
    #[serde(default, with = "Since::<3>")]
    pub boot: Option<crate::power::Boot>,
}

/// The space of a file system.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FileSystem {
    /// A directory on it.
    pub path: String,
    /// Its size.
    pub total_bytes: u64,
    /// What programs without privileges can still get.
    pub free_bytes: u64,
}

/// A disk of a machine.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Disk {
    /// Path of its device.
    pub path: String,
    pub size_bytes: u64,
    pub model: Option<String>,
    /// Serial number, if it has one.
    pub serial: Option<String>,
    /// Whether it is a hard disk.
    pub is_rotational: bool,
    /// What is on it.
    pub content: Content,
    /// The OSDs on it or on its partitions, each with the path of its device.
    #[serde(default, with = "Since::<2>")]
    pub osds: Vec<(OsdId, String)>,
    /// Its health, if it is in use and tells that.
    #[serde(default, with = "Since::<3>")]
    pub smart: Option<crate::Smart>,
    /// The OSDs of other disks that have their log and index on it.
    #[serde(default, with = "Since::<4>")]
    pub logs: Vec<OsdId>,
}

impl Disk {
    /// The device class of a disk for which the operator names none.
    pub fn class(is_rotational: bool) -> &'static str {
        if is_rotational { "hdd" } else { "ssd" }
    }
}

/// What is on a disk.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Content {
    /// Nothing: an OSD can have it.
    Empty,
    /// Data that is not in use, such as a file system. An OSD can have the disk if that data may be lost.
    Data(String),
    /// Something that is in use, or another reason why no OSD can have it.
    InUse(String),
}

impl NodeReport {
    /// The machine's address in a subnet.
    pub fn address_in(&self, subnet: Cidr) -> Option<IpAddr> {
        let all =
            self.interfaces.iter().flat_map(|it| &it.addresses).filter_map(|it| it.parse::<Cidr>().ok());
        all.map(|it| it.address).find(|address| subnet.contains(*address))
    }

    /// Whether the report keeps the limits.
    pub fn is_valid(&self) -> bool {
        let fits = |text: &String| text.len() <= REPORT_TEXT_LEN_MAX;
        let disk_fits = |disk: &Disk| {
            let content = match &disk.content {
                Content::Empty => None,
                Content::Data(text) | Content::InUse(text) => Some(text),
            };
            fits(&disk.path) && [&disk.model, &disk.serial].into_iter().flatten().chain(content).all(fits)
        };
        let devices = || self.disks.iter().flat_map(|disk| &disk.osds).map(|(_, device)| device);
        fits(&self.kernel)
            && self.guest_features.len() <= cairn_ha::limits::MAX_FEATURES
            && self.system_disk.iter().all(|space| fits(&space.path))
            && self.load.as_ref().is_none_or(crate::load::Load::is_valid)
            && devices().count() <= DISK_OSDS_MAX
            && self.disks.iter().map(|disk| disk.logs.len()).sum::<usize>() <= DISK_OSDS_MAX
            && devices().all(fits)
            && self.unreachable.len() <= UNREACHABLE_MAX
            && self.disks.len() <= DISKS_MAX
            && self.disks.iter().all(disk_fits)
            && self.interfaces.len() <= INTERFACES_MAX
            && self.interfaces.iter().all(Interface::is_valid)
    }
}

/// What the leading monitor knows of a machine from its reports.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeStatus {
    /// Number of the machine.
    pub id: NodeId,
    /// Name of the machine.
    pub name: HostName,
    /// Time since its last report, or since this monitor leads if none has come.
    pub silent_ms: u64,
    /// By how much the machine's clock is ahead of the leading monitor's. The report's way is included, which takes
    /// some milliseconds.
    pub clock_ahead_ms: i64,
    /// The newest report. `None` if none has come to this leader.
    pub report: Option<NodeReport>,
}
