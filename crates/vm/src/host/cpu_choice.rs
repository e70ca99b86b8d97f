//! Chooses the optional CPU flags of a guest at each cold start. They come and go with updates of QEMU, the kernel and
//! the microcode, and a guest that boots needs none of them.

use super::probe;
use cairn_ha::{Feature, Processor};
use cairn_mon_api::hardware::{ARCH_CAPABILITIES, CPU_EXTRAS, CpuModel, Need, Os};
use cairn_mon_api::{Hardware, NodeStatus};
use cairn_mon_client::MonClient;
use std::collections::BTreeSet;
use std::time::Duration;

/// A failover does not wait longer for the reports of other machines.
const REPORTS_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(PartialEq, Eq, Debug)]
pub(crate) struct CpuChoice {
    /// See [`Hardware::cpu_extras`].
    pub extras: BTreeSet<String>,
    /// See [`crate::run_dir::Start::hides_arch_capabilities`].
    pub hides_arch_capabilities: bool,
}

pub(crate) async fn choose(mon: &MonClient, hardware: &Hardware) -> CpuChoice {
    let mon = mon.with_timeout(REPORTS_TIMEOUT);
    let (here, machines) = tokio::join!(probe::ask(Some(&hardware.machine)), mon.node_reports());
    // If QEMU does not answer, the start tells why.
    CpuChoice::of(hardware, &here.unwrap_or_default(), machines.ok().as_deref())
}

impl CpuChoice {
    /// What this machine offers, as far as the others do too, so that the guest can migrate.
    fn of(hardware: &Hardware, here: &BTreeSet<Feature>, machines: Option<&[NodeStatus]>) -> CpuChoice {
        // KVM offers it on every processor, but Windows does not tolerate it on AMD (QEMU's target/i386/cpu.c).
        let hides_arch_capabilities =
            hardware.os == Os::Windows && Processor::among(here).is_some_and(|processor| processor.is_amd());
        let lacks_arch_capabilities =
            hides_arch_capabilities || hardware.cpu_flags_off.contains(ARCH_CAPABILITIES[0]);
        let is_chosen = |flag: &&&'static str| {
            let feature = Need::CpuFlag(flag).into();
            // A machine that has not reported is taken to have what it had at the last start.
            let had = hardware.cpu_extras.contains(**flag);
            let has = |machine: &NodeStatus| match &machine.report {
                Some(report) => report.best_cpu.is_none() || report.guest_features.contains(&feature),
                None => had,
            };
            here.contains(&feature)
                && machines.map_or(had, |machines| machines.iter().all(has))
                && !hardware.cpu_flags_off.contains(**flag)
                && !(lacks_arch_capabilities && ARCH_CAPABILITIES.contains(flag))
        };
        let extras = CPU_EXTRAS.iter().filter(|_| hardware.cpu != CpuModel::Host).filter(is_chosen);
        CpuChoice { extras: extras.map(ToString::to_string).collect(), hides_arch_capabilities }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_mon_api::{NodeId, NodeReport};

    fn features(vendor: &str, flags: &[&'static str]) -> BTreeSet<Feature> {
        let processor = Processor::new(vendor, "model", flags.iter().copied());
        processor.features().chain(flags.iter().map(|flag| Need::CpuFlag(flag).into())).collect()
    }

    fn machine(flags: Option<&[&'static str]>) -> NodeStatus {
        let report = flags.map(|flags| NodeReport {
            best_cpu: (!flags.is_empty()).then_some(CpuModel::V3),
            guest_features: features("GenuineIntel", flags),
            ..NodeReport::default()
        });
        NodeStatus { id: NodeId(1), name: "n1".parse().unwrap(), silent_ms: 0, clock_ahead_ms: 0, report }
    }

    #[test]
    fn a_guest_gets_what_the_machines_share_today() {
        let hardware = Hardware { cpu_extras: ["erms".into(), "smep".into()].into(), ..Hardware::new(1) };
        let here = features("GenuineIntel", &["smep", "pcid", "ssbd"]);
        let chosen = |machines: Option<&[NodeStatus]>| {
            Vec::from_iter(CpuChoice::of(&hardware, &here, machines).extras)
        };
        let (other, without_qemu) = (machine(Some(&["erms", "smep", "pcid"])), machine(Some(&[])));
        assert_eq!(chosen(Some(&[other.clone(), without_qemu])), ["pcid", "smep"]);
        assert_eq!(chosen(Some(&[other, machine(None)])), ["smep"]);
        assert_eq!(chosen(None), ["smep"]);
    }

    #[test]
    fn windows_on_amd_gets_no_arch_capabilities_and_any_flag_can_be_removed() {
        let chosen = |os, vendor, off: &[&str]| {
            let cpu_flags_off = off.iter().map(ToString::to_string).collect();
            let here = features(vendor, &["arch-capabilities", "mds-no", "smep"]);
            let choice = CpuChoice::of(&Hardware { os, cpu_flags_off, ..Hardware::new(1) }, &here, Some(&[]));
            (Vec::from_iter(choice.extras).join(" "), choice.hides_arch_capabilities)
        };
        assert_eq!(chosen(Os::Windows, "AuthenticAMD", &[]), ("smep".into(), true));
        assert_eq!(chosen(Os::Linux, "AuthenticAMD", &[]), ("arch-capabilities mds-no smep".into(), false));
        assert_eq!(
            chosen(Os::Windows, "GenuineIntel", &["smep"]),
            ("arch-capabilities mds-no".into(), false)
        );
        assert_eq!(chosen(Os::Linux, "GenuineIntel", &["arch-capabilities"]), ("smep".into(), false));
    }
}
