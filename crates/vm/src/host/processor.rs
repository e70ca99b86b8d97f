//! Names the processor that guests get on this machine.

use crate::qemu::command::Accelerator;
use cairn_ha::Processor;
use serde_json::Value;

/// Machines with different releases compare the result, so it is a fixed hash: FNV-1a.
fn named<'a>(vendor: &str, model: &str, flags: impl Iterator<Item = &'a str>) -> Processor {
    let bytes = std::collections::BTreeSet::from_iter(flags).into_iter().flat_map(str::bytes);
    let hash = bytes.fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    Processor::new(vendor, &format!("{model:.36} (flags {hash:08x})"))
}

/// By QEMU's expansion of the model `max`, which also depends on QEMU and the kernel. Placement uses this.
pub(super) fn of_expansion(props: &Value) -> Option<Processor> {
    let flags = props.as_object()?.iter().filter(|(_, value)| **value == true).map(|(flag, _)| flag.as_str());
    Some(named(props["vendor"].as_str()?, props["model-id"].as_str()?, flags))
}

fn of_cpuinfo(text: &str) -> Option<Processor> {
    let field = |name| text.lines().find_map(|line| line.strip_prefix(name)?.trim_start().strip_prefix(": "));
    Some(named(field("vendor_id")?, field("model name")?, field("flags")?.split(' ')))
}

/// For the two processes of a migration, which check again. An emulated processor is the same everywhere.
pub(crate) fn physical() -> Option<Processor> {
    of_cpuinfo(
        &std::fs::read_to_string("/proc/cpuinfo")
            .ok()
            .filter(|_| Accelerator::select() == Accelerator::Kvm)?,
    )
}

#[test]
fn only_the_model_host_needs_equal_flags() {
    let of = |vendor, flags| {
        of_cpuinfo(&format!(
            "vendor_id\t: {vendor}\nmodel\t\t: 85\nmodel name\t: Some CPU\nflags\t\t: {flags}\n"
        ))
        .unwrap()
    };
    let source = of("GenuineIntel", "fpu avx");
    let fits = |target| [false, true].map(|has_host_cpu| source.mismatch(&target, has_host_cpu).is_none());
    assert_eq!(fits(of("GenuineIntel", "avx fpu")), [true, true]);
    assert_eq!(fits(of("GenuineIntel", "fpu")), [true, false]);
    assert_eq!(fits(of("AuthenticAMD", "fpu avx")), [false, false]);
}
