//! Disks of machines.

use cairn_mon_api::Content;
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
        }
    }
}
