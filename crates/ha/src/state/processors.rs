//! Between which machines a guest can migrate live. It has chosen its system call paths and the layout of its saved
//! registers by the processor on which it booted.

use super::State;
use crate::{Feature, VmName};
use cairn_types::HostName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

const VENDOR: &str = "CPU vendor ";
const MODEL: &str = "CPU model ";

/// The processor that a machine gives its guests.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Processor {
    vendor: Feature,
    model: Feature,
}

impl Processor {
    /// `model` must differ between two processors if any of their flags do.
    pub fn new(vendor: &str, model: &str) -> Processor {
        Processor { vendor: format!("{VENDOR}{vendor}").into(), model: format!("{MODEL}{model}").into() }
    }

    /// Finds it among the features of a machine. Agents before level 3 report none.
    pub fn among(features: &BTreeSet<Feature>) -> Option<Processor> {
        let find =
            |start| features.range(Feature::new(start)..).next().filter(|it| it.as_str().starts_with(start));
        Some(Processor { vendor: find(VENDOR)?.clone(), model: find(MODEL)?.clone() })
    }

    /// Its vendor and its model, as a machine reports them.
    pub fn features(&self) -> [Feature; 2] {
        [self.vendor.clone(), self.model.clone()]
    }

    /// Whether a feature is a vendor or a model.
    pub fn is_named_by(feature: &Feature) -> bool {
        [VENDOR, MODEL].iter().any(|start| feature.as_str().starts_with(start))
    }

    /// What another processor lacks to take over a running guest from this one.
    pub fn mismatch(&self, other: &Processor, has_host_cpu: bool) -> Option<&Feature> {
        let model = (has_host_cpu && self.model != other.model).then_some(&self.model);
        (self.vendor != other.vendor).then_some(&self.vendor).or(model)
    }
}

impl State {
    /// What a machine lacks for a live migration of a VM, or of one that runs together with it.
    pub(crate) fn processor_mismatch(&self, vm: &VmName, to: &HostName) -> Option<&Feature> {
        let from = self.processors.get(self.vms.get(vm)?.placement.occupies()?)?;
        let to = self.processors.get(to).filter(|to| *to != from)?;
        from.mismatch(to, self.group(vm).1.iter().any(|vm| self.vms[vm].spec.has_host_cpu))
    }
}
