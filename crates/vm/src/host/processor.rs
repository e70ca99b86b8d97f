//! Names the processor that guests get on this machine.

use cairn_ha::Processor;
use serde_json::Value;
use std::collections::BTreeSet;

/// By QEMU's expansion of the model `max`, which also depends on QEMU and the kernel. `/proc/cpuinfo` has flags that no
/// guest sees, and that differ with the settings of the firmware.
pub(super) fn of_expansion(props: &Value) -> Option<Processor> {
    let flags = props.as_object()?.iter().filter(|(_, value)| **value == true).map(|(flag, _)| flag.as_str());
    let flags = BTreeSet::from_iter(flags);
    // Machines with different releases compare the result, so it is a fixed hash: FNV-1a.
    let bytes = flags.iter().flat_map(|flag| flag.bytes());
    let hash = bytes.fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    let model = format!("{:.36} (flags {hash:08x})", props["model-id"].as_str()?);
    // A hundred details of nested virtualisation would not fit into a machine's features.
    let named = flags.into_iter().filter(|flag| !flag.starts_with("vmx-"));
    Some(Processor::new(props["vendor"].as_str()?, &model, named))
}

/// As this machine reports it for placement, so that the receiver of a guest comes to the same verdict.
pub(crate) async fn current() -> Option<Processor> {
    Processor::among(&super::probe::ask_as_for_new_vm().await.ok()?)
}
