//! The description of a backup. Every later release must read it: only add fields, each with a default.

use crate::{SavedMetadata, State};
use anyhow::ensure;
use cairn_ha::{Spec, VmName};
use cairn_mon_api::Hardware;
use cairn_mon_api::hardware::ImageId;
use cairn_mon_api::vm_schedules::{Plan, Series};
use cairn_types::{Level, Timestamp};
use serde::{Deserialize, Serialize};

/// The version of the format for the backup of a VM.
pub const FORMAT: u32 = 1;
/// That for [`Disks`], and the newest that this program reads.
pub const FORMAT_OF_DISKS: u32 = 2;

/// An image or an RBD group that is backed up without a VM.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Disks {
    /// Such as `vms/disk` or `group:vms/db`.
    pub name: String,
    /// Follows from its cluster, pool and id.
    pub uuid: u128,
}

/// A VM without the content of its images.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Definition {
    /// The name that it had.
    pub name: VmName,
    /// The level that a program needs to know all of its fields.
    pub level: Level,
    /// What it is made of.
    pub hardware: Hardware,
    /// How it is kept running.
    pub spec: Spec,
}

impl Definition {
    /// Fails unless a cluster of this level can have the VM. JSON would drop newer fields without a word.
    pub fn check(&self, cluster: Level) -> anyhow::Result<()> {
        let Definition { name, level, .. } = self;
        ensure!(
            *level <= cluster.min(Level::NEWEST),
            "VM {name} needs level {level}: upgrade this cluster first"
        );
        Ok(self.hardware.check()?)
    }
}

/// An image in a backup.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SavedImage {
    /// The image, as the hardware refers to it.
    pub image: ImageId,
    /// The name that its pool had.
    pub pool: String,
    /// Size in bytes.
    pub size: u64,
    /// Base-2 logarithm of the size of its objects in bytes.
    pub order: u8,
    /// Its content.
    pub state: State,
    /// What `rbd image-meta` has set. Releases before level 4 did not record it.
    #[serde(default, skip_serializing_if = "SavedMetadata::is_empty")]
    pub metadata: SavedMetadata,
}

/// What a backup consists of.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Manifest {
    /// See [`FORMAT`].
    pub format: u32,
    /// Id of the cluster that made it.
    pub cluster: String,
    /// Whether a schedule made it, and may prune it.
    pub scheduled: bool,
    /// Whether the guest's file systems were frozen.
    pub frozen: bool,
    /// The operator's remark.
    pub note: String,
    /// Bytes of the layers that it has added.
    pub stored: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vm: Option<Definition>,
    /// What it has instead of a VM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disks: Option<Disks>,
    /// Each image of the VM's hardware, or of the disks.
    pub images: Vec<SavedImage>,
    /// Time of the last full backup, up to and including this one.
    #[serde(default)]
    pub full_at: Option<Timestamp>,
    /// Releases before level 3 did not record them.
    #[serde(default)]
    pub surroundings: Option<Surroundings>,
    /// The job or schedule that made it. Releases before level 4 did not record that.
    #[serde(default)]
    pub series: Option<Series>,
}

/// The settings of a cluster that name a VM.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Surroundings {
    /// Its own schedules, each with its backup target.
    pub schedules: Vec<(Option<String>, Plan)>,
    /// Number of its placement rules.
    pub rules: usize,
}

impl Manifest {
    pub(crate) const LEN_MAX: u64 = 1 << 20;

    /// The name and the UUID of what it has.
    pub(crate) fn subject(&self) -> anyhow::Result<(String, u128)> {
        match (&self.vm, &self.disks) {
            (Some(vm), None) => Ok((vm.name.to_string(), vm.hardware.uuid)),
            (None, Some(Disks { name, uuid })) if name.contains('/') && !name.contains(char::is_control) => {
                Ok((name.clone(), *uuid))
            }
            _ => anyhow::bail!("it has neither a VM nor disks"),
        }
    }

    /// Its VM.
    pub fn vm(&self) -> anyhow::Result<&Definition> {
        self.vm.as_ref().ok_or_else(|| anyhow::anyhow!("it has images, but no VM"))
    }

    pub(crate) fn decode(bytes: &[u8]) -> anyhow::Result<Manifest> {
        #[derive(Deserialize)]
        struct Version {
            format: u32,
        }
        let Version { format } = serde_json::from_slice(bytes)?;
        ensure!(format <= FORMAT_OF_DISKS, "it has format {format}, and needs a newer release");
        let manifest: Manifest = serde_json::from_slice(bytes)?;
        manifest.subject()?;
        // A reference that a restore does not replace would lead to somebody else's image.
        for image in manifest.vm.iter().flat_map(|vm| vm.hardware.images()) {
            ensure!(
                manifest.images.iter().any(|saved| saved.image == *image),
                "it lacks one of the VM's images"
            );
        }
        Ok(manifest)
    }
}
