//! VMs: what the monitors keep of them, and requests to change it. `cairn-ha` decides where they run.

use crate::Hardware;
use crate::firewall::{Rule, TagPatch, TagRules};
use crate::hardware::{Change, Hold, ImageId};
use cairn_ha::{Command, Incarnation, NoPlace, Note, Spec, State, Vm, VmName};
use cairn_types::{HostName, PoolId, SharedMap, Since, VariantSince};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The VMs of a cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct VmMap {
    /// Where they run, and by which rules.
    pub ha: State,
    /// What each of them is made of. The keys are those of `ha.vms`.
    pub hardware: SharedMap<VmName, Hardware>,
    /// References to images that do not exist.
    #[serde(default, with = "Since::<2>")]
    pub dangling: Dangling,
    /// The guests that do not have that hardware yet.
    #[serde(default, with = "Since::<2>")]
    pub running: SharedMap<VmName, Running>,
    /// When they and the machines were up and down.
    #[serde(default, with = "Since::<2>")]
    pub history: crate::history::History,
    /// The firewall rules of tags. No list is empty.
    #[serde(default, with = "Since::<4>")]
    pub tag_rules: SharedMap<String, Vec<Rule>>,
}

/// What a guest has while changes are pending. Its next start forgets this.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Running {
    /// The incarnation that runs it.
    pub incarnation: Incarnation,
    pub hardware: Hardware,
    /// Why a live change has failed. Its process tries again.
    pub note: Option<Note>,
    /// Share of a disk that was copied to another pool.
    pub moved_percent: Option<u8>,
}

/// A disk whose copy in another pool is complete. If its VM is stopped, it may be any other image of that.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MovedDisk {
    pub vm: VmName,
    /// The VM's newest incarnation when the copy began. A later one may have written to the disk.
    pub incarnation: Incarnation,
    /// The former image.
    pub from: ImageId,
    /// The copy.
    pub to: ImageId,
}

/// What a list of VMs shows of the hardware that one has now.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VmOutline {
    pub name: VmName,
    pub uuid: u128,
    pub cpus: u16,
    pub memory_mib: u64,
    pub hold: Option<Hold>,
    pub is_container: bool,
    /// Its guest lacks some change.
    pub has_pending: bool,
    #[serde(default, with = "Since::<3>")]
    pub tags: BTreeSet<String>,
    #[serde(default, with = "Since::<3>")]
    pub startup: cairn_ha::Startup,
    /// Since when its guest has run without a break, across live migrations.
    #[serde(default, with = "Since::<3>")]
    pub up_since: Option<cairn_types::Timestamp>,
}

impl VmOutline {
    /// Describes a VM.
    pub fn new(name: &VmName, next: &Hardware, running: Option<&Running>) -> VmOutline {
        let Hardware { uuid, cpus, memory_mib, is_container, .. } =
            *running.map_or(next, |running| &running.hardware);
        VmOutline {
            name: name.clone(),
            uuid,
            cpus,
            memory_mib,
            hold: next.hold.clone(),
            is_container,
            has_pending: running.is_some(),
            tags: next.tags.clone(),
            startup: next.startup,
            up_since: None,
        }
    }
}

/// A change to VMs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum VmCommand {
    /// Adds a VM. It is stopped.
    Create {
        vm: VmName,
        /// What it is made of.
        hardware: Box<Hardware>,
        /// How it is to be kept running. Its memory, pools and bridges are those of the hardware.
        spec: Spec,
    },
    /// Changes a VM. Its process applies what it can; the rest counts from its next start on.
    Set {
        vm: VmName,
        /// What it is made of.
        hardware: Box<Hardware>,
        /// How it is to be kept running. Its memory, pools and bridges are those of the hardware.
        spec: Spec,
    },
    /// Everything else. [`Command::Create`] and [`Command::Set`] are rejected: they know no hardware.
    Ha(Command),
    /// Changes some fields of a VM. Fails with `AGAIN` if another request has changed one of them meanwhile.
    #[serde(with = "VariantSince::<2>")]
    Patch(Box<VmPatch>),
    /// Records which images of a pool are missing.
    #[serde(with = "VariantSince::<2>")]
    Checked(ImageCheck),
    /// The process of a VM reports the hardware of its guest.
    #[serde(with = "VariantSince::<2>")]
    Runs(Box<(VmName, Running)>),
    /// Replaces a disk by its copy.
    #[serde(with = "VariantSince::<2>")]
    Moved(Box<MovedDisk>),
    /// Replaces the firewall rules of a tag.
    #[serde(with = "VariantSince::<4>")]
    TagRules(Box<TagPatch>),
}

/// A change to those fields of a VM that differ between `before` and `after`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VmPatch {
    pub vm: VmName,
    /// The VM as the sender has read it.
    pub before: (Hardware, Spec),
    /// The same with the sender's changes.
    pub after: (Hardware, Spec),
}

/// References to images that do not exist.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Dangling {
    /// Missing images, as VMs name them.
    pub images: BTreeSet<ImageId>,
    /// Clones whose parent is missing.
    pub orphans: BTreeSet<ImageId>,
}

impl Dangling {
    /// Most entries of each kind that the monitors keep. All of them fit into one log entry.
    pub const ENTRIES_MAX: usize = 512;
}

/// What the active mgr has found in a pool. It replaces what it found there before.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ImageCheck {
    pub pool: PoolId,
    /// Its missing images and its orphans.
    pub found: Dangling,
}

/// What would happen to the VMs of a machine that is lost, in the order in which they would start.
pub type WhatIf = Vec<(VmName, Result<HostName, NoPlace>)>;

/// A VM with its hardware.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WholeVm {
    /// Where it runs.
    pub vm: Vm,
    /// What its owner wants it to be made of. Each start uses this.
    pub hardware: Hardware,
    /// What its guest has, if that differs.
    #[serde(default, with = "Since::<2>")]
    pub running: Option<Running>,
    /// The firewall rules of its tags.
    #[serde(default, with = "Since::<4>")]
    pub tag_rules: TagRules,
}

impl WholeVm {
    /// The hardware that it has now.
    pub fn current(&self) -> &Hardware {
        self.running.as_ref().map_or(&self.hardware, |running| &running.hardware)
    }

    /// The changes that it does not have yet.
    pub fn pending(&self) -> Vec<Change> {
        self.current().changes_to(&self.hardware)
    }
}
