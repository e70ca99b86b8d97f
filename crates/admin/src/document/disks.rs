//! Disks of machines.

use cairn_mon_api::Content;
use cairn_mon_api::Smart;
use serde::Serialize;
use utoipa::ToSchema;

/// A disk of a machine.
#[derive(Debug, Serialize, ToSchema)]
pub struct Disk {
    /// Name of the machine.
    pub node: String,
    /// Path of the device.
    pub path: String,
    /// Size in bytes.
    pub size_bytes: u64,
    /// Name that its maker gave it.
    pub model: Option<String>,
    /// Serial number.
    pub serial: Option<String>,
    /// Whether it has platters that rotate.
    pub rotational: bool,
    /// `empty`, `data` or `in use`. An OSD can have one that is empty.
    pub state: &'static str,
    /// What is on it, or what uses it.
    pub content: Option<String>,
    /// Its health, if it is in use and tells that.
    pub smart: Option<DiskHealth>,
    /// The OSDs of other disks that have their log and index on it.
    pub logs: Vec<i32>,
}

/// SMART data of a disk. Each value is missing if the disk does not tell it.
#[derive(Debug, Serialize, ToSchema)]
pub struct DiskHealth {
    /// Used share of its rated endurance.
    pub wear_percent: Option<u8>,
    /// Errors that it could not correct.
    pub media_errors: Option<u64>,
    /// Sectors that it has replaced by spare ones.
    pub reallocated_sectors: Option<u64>,
    /// Its temperature.
    pub temperature_celsius: Option<i16>,
    /// What health warns of.
    pub problems: Vec<String>,
}

impl From<Smart> for DiskHealth {
    fn from(smart: Smart) -> Self {
        let Smart { wear_percent, media_errors, reallocated_sectors, temperature_celsius, .. } = smart;
        DiskHealth {
            wear_percent,
            media_errors,
            reallocated_sectors,
            temperature_celsius,
            problems: smart.problems(),
        }
    }
}

impl Disk {
    /// Describes a disk of a machine.
    pub fn new(node: &str, disk: &cairn_mon_api::Disk) -> Disk {
        let (state, content) = match &disk.content {
            Content::Empty => ("empty", None),
            Content::Data(what) => ("data", Some(what.clone())),
            Content::InUse(why) => ("in use", Some(why.clone())),
        };
        Disk {
            node: node.to_owned(),
            path: disk.path.clone(),
            size_bytes: disk.size_bytes,
            model: disk.model.clone(),
            serial: disk.serial.clone(),
            rotational: disk.is_rotational,
            state,
            content,
            logs: disk.logs.iter().map(|osd| osd.0).collect(),
            smart: disk.smart.map(DiskHealth::from),
        }
    }
}
