//! VMs: what the monitors keep of them, and requests to change it. `cairn-ha` decides where they run.

use crate::Hardware;
use crate::hardware::ImageId;
use cairn_ha::{Command, NoPlace, Spec, State, Vm, VmName};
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
}

/// A change to VMs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum VmCommand {
    /// Adds a VM. It is stopped.
    Create {
        /// Name of the VM.
        vm: VmName,
        /// What it is made of.
        hardware: Box<Hardware>,
        /// How it is to be kept running. Its memory, pools and bridges are those of the hardware.
        spec: Spec,
    },
    /// Changes a VM. New hardware counts from its next start on.
    Set {
        /// Name of the VM.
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
}

/// A change to those fields of a VM that differ between `before` and `after`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VmPatch {
    /// Name of the VM.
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
    /// The pool.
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
    /// What it is made of.
    pub hardware: Hardware,
}
