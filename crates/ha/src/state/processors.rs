//! Between which machines a guest can migrate live. It has chosen its system call paths and the layout of its saved
//! registers by the processor on which it booted.

use super::State;
use crate::{Feature, VmName};
use cairn_types::{HostName, Since};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

const VENDOR: &str = "CPU vendor ";
const MODEL: &str = "CPU model ";
const FLAGS: &str = "CPU flags";
/// What follows the name in a model.
const HASH: &str = " (flags ";

/// The processor that a machine gives its guests.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Processor {
    vendor: Feature,
    model: Feature,
    /// Several in each feature, of which a machine has only so many. Release 0.3.0 names none.
    #[serde(default, with = "Since::<4>")]
    flags: BTreeSet<Feature>,
}

/// What a running guest uses of its processor.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CpuUse {
    /// It has all flags of its machine's processor.
    pub is_host: bool,
    /// The optional flags that it got at its start.
    pub extras: BTreeSet<String>,
}

/// Features that list these flags.
fn pack<'a>(flags: impl Iterator<Item = &'a str>) -> Vec<Feature> {
    let mut lines: Vec<String> = Vec::new();
    for flag in flags {
        match lines.last_mut().filter(|line| line.len() + flag.len() < Feature::LEN_MAX) {
            Some(line) => line.extend([" ", flag]),
            None => lines.push(format!("{FLAGS} {flag}")),
        }
    }
    lines.into_iter().map(Feature::from).collect()
}

impl Processor {
    /// `model` must differ between two processors if any of their flags do, by a hash behind its name.
    pub fn new<'a>(vendor: &str, model: &str, flags: impl Iterator<Item = &'a str>) -> Processor {
        let (vendor, model) = (format!("{VENDOR}{vendor}").into(), format!("{MODEL}{model}").into());
        Processor { vendor, model, flags: pack(flags).into_iter().collect() }
    }

    /// Finds it among the features of a machine.
    pub fn among(features: &BTreeSet<Feature>) -> Option<Processor> {
        let find = |start: &'static str| {
            features
                .range(Feature::new(start)..)
                .take_while(move |it| it.as_str().starts_with(start))
                .cloned()
        };
        Some(Processor {
            vendor: find(VENDOR).next()?,
            model: find(MODEL).next()?,
            flags: find(FLAGS).collect(),
        })
    }

    /// Its vendor and its model, as a machine reports them.
    pub fn names(&self) -> [Feature; 2] {
        [self.vendor.clone(), self.model.clone()]
    }

    /// All that a machine reports of it.
    pub fn features(&self) -> impl Iterator<Item = Feature> + use<> {
        self.names().into_iter().chain(self.flags.clone())
    }

    /// Whether a feature is one of these.
    pub fn is_named_by(feature: &Feature) -> bool {
        [VENDOR, MODEL, FLAGS].iter().any(|start| feature.as_str().starts_with(start))
    }

    /// Whether it is of AMD, or licensed from there.
    pub fn is_amd(&self) -> bool {
        matches!(self.vendor.as_str().strip_prefix(VENDOR), Some("AuthenticAMD" | "HygonGenuine"))
    }

    /// The flags that a guest can get; none if the machine does not tell.
    pub fn flags(&self) -> BTreeSet<&str> {
        self.flags.iter().flat_map(|line| line.as_str().split(' ').skip(2)).collect()
    }

    fn model_name(&self) -> &str {
        self.model.as_str().rsplit_once(HASH).map_or(self.model.as_str(), |(name, _)| name)
    }

    /// What another processor lacks to take over a running guest from this one. Further flags do no harm: an update of
    /// QEMU brings some, and guests must reach the machines that have it.
    pub fn mismatch(&self, other: &Processor, used: &CpuUse) -> Option<Feature> {
        if self.vendor != other.vendor {
            return Some(self.vendor.clone());
        }
        let are_flags_known = !self.flags.is_empty() && !other.flags.is_empty();
        if used.is_host
            && self.model != other.model
            && !(are_flags_known && self.model_name() == other.model_name())
        {
            return Some(self.model.clone());
        }
        if other.flags.is_empty() {
            return None;
        }
        let needed =
            if used.is_host { self.flags() } else { used.extras.iter().map(String::as_str).collect() };
        pack(needed.difference(&other.flags()).copied()).into_iter().next()
    }
}

impl State {
    /// What a machine lacks for a live migration of a VM, or of one that runs together with it.
    pub(crate) fn processor_mismatch(&self, vm: &VmName, to: &HostName) -> Option<Feature> {
        let from = self.processors.get(self.vms.get(vm)?.placement.occupies()?)?;
        let to = self.processors.get(to)?;
        self.group(vm).1.iter().find_map(|vm| from.mismatch(to, &self.vms[vm].spec.cpu))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn processor(vendor: &str, name: &str, flags: &str) -> Processor {
        let model = format!("{name}{HASH}{})", flags.len());
        Processor::among(&Processor::new(vendor, &model, flags.split_whitespace()).features().collect())
            .unwrap()
    }

    #[test]
    fn a_mismatch_names_the_flags_that_the_guest_would_lose() {
        let source = processor("Intel", "Xeon", "avx erms pcid");
        let uses = [
            CpuUse { is_host: false, extras: ["erms".into()].into() },
            CpuUse { is_host: true, ..CpuUse::default() },
        ];
        let lacks = |target| {
            uses.each_ref().map(|used| source.mismatch(&target, used).map_or("".into(), String::from))
        };
        assert_eq!(lacks(processor("Intel", "Xeon", "avx erms new pcid")), ["", ""]);
        assert_eq!(lacks(processor("Intel", "Xeon", "avx")), ["CPU flags erms", "CPU flags erms pcid"]);
        assert_eq!(lacks(processor("Intel", "Core", "avx erms pcid")), ["", "CPU model Xeon (flags 13)"]);
        assert_eq!(lacks(processor("AMD", "Xeon", "avx erms pcid")), ["CPU vendor Intel"; 2]);
        assert_eq!(lacks(processor("Intel", "Xeon", "")), ["", "CPU model Xeon (flags 13)"]);
    }

    #[test]
    fn all_flags_of_a_server_fit_into_few_features() {
        let flags = Vec::from_iter((0..250).map(|number| format!("avx512-{number}")));
        let server = processor("Intel", "Xeon", &flags.join(" "));
        assert_eq!(server.flags(), flags.iter().map(String::as_str).collect());
        assert!(server.features().count() < crate::limits::MAX_FEATURES / 4);
    }
}
