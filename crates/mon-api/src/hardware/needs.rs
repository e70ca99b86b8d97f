//! What a machine must have for a VM.

use super::{Firmware, Hardware, Link, MachineType};
use cairn_ha::{CpuUse, Feature};
use std::collections::BTreeSet;

/// QEMU's names of the flags that a VM gets at a cold start if all machines have them. No level of x86-64 includes them.
#[rustfmt::skip]
pub const CPU_EXTRAS: &[&str] = &[
    // Defences against speculative execution, of Intel and of AMD.
    "spec-ctrl", "stibp", "ssbd", "md-clear", "arch-capabilities", "ibpb", "amd-stibp", "amd-ssbd", "virt-ssbd",
    // Which of them the processor does not need.
    "rdctl-no", "ibrs-all", "mds-no", "taa-no", "pschange-mc-no", "amd-no-ssb",
    // Defences of the guest's kernel, and what makes page table isolation cheap.
    "smep", "smap", "pcid", "invpcid",
    // Paravirtual features.
    "kvm-pv-unhalt", "kvm-pv-tlb-flush", "kvm-pv-ipi",
    "rdrand", "erms", "fsgsbase", "pdpe1gb",
];

/// The flag `arch-capabilities`, and those that depend on it.
pub const ARCH_CAPABILITIES: &[&str] =
    &["arch-capabilities", "rdctl-no", "ibrs-all", "mds-no", "taa-no", "pschange-mc-no"];

/// One thing that a VM needs, and a machine may have.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Need {
    /// A QEMU that starts.
    Qemu,
    /// A machine type of QEMU.
    Machine(MachineType),
    /// One of [`super::CpuModel::flags`] or of [`CPU_EXTRAS`].
    CpuFlag(&'static str),
    /// The files of OVMF.
    Uefi,
    /// The program `nft`.
    Nft,
    /// The program `ip`.
    Ip,
    /// The kernel's support for taps and their fence, and the right to use it.
    Taps,
    /// OVMF with Secure Boot, and variables with Microsoft's keys.
    SecureBoot,
    /// The program `swtpm`.
    Tpm,
    /// A bridge that keeps VLANs apart.
    Vlans(String),
    /// Variables for Secure Boot that also have Microsoft's certificates of 2023. No VM waits for them.
    SecureBoot2023,
}

impl From<Need> for Feature {
    /// Monitors and agents of different releases compare these words, so they never change.
    fn from(need: Need) -> Feature {
        match need {
            Need::Qemu => Feature::new("QEMU"),
            Need::Machine(machine) => format!("QEMU machine type {machine}").into(),
            Need::CpuFlag(flag) => format!("CPU flag {flag}").into(),
            Need::Uefi => Feature::new("UEFI firmware (package ovmf)"),
            Need::SecureBoot => Feature::new("Secure Boot firmware (package ovmf)"),
            Need::SecureBoot2023 => Feature::new("Secure Boot certificates of 2023"),
            Need::Tpm => Feature::new("swtpm (package swtpm)"),
            Need::Vlans(bridge) => format!("VLAN filtering on bridge {bridge}").into(),
            Need::Nft => Feature::new("nft (package nftables)"),
            Need::Ip => Feature::new("ip (package iproute2)"),
            Need::Taps => Feature::new("access to nftables and /dev/net/tun"),
        }
    }
}

impl Hardware {
    /// The ports of its machine that it forwards, in the words in which a VM waits for one.
    pub fn host_ports(&self) -> BTreeSet<Feature> {
        let forwards = self.nets.iter().flat_map(|net| match &net.link {
            Link::User { forwards } => &forwards[..],
            _ => &[],
        });
        forwards
            .map(|it| {
                format!("a free {} port {}", it.protocol.to_string().to_uppercase(), it.host_port).into()
            })
            .collect()
    }

    fn level_flags(&self) -> impl Iterator<Item = &'static str> {
        self.cpu.flags().filter(|flag| !self.cpu_flags_off.contains(*flag))
    }

    /// The flags that its processors have beyond `qemu64`. With the host's model there is none to name.
    pub fn cpu_flags(&self) -> impl Iterator<Item = &'static str> {
        let has = |flag: &&str| self.cpu != super::CpuModel::Host && self.cpu_extras.contains(*flag);
        self.level_flags().chain(CPU_EXTRAS.iter().copied().filter(has))
    }

    /// What its running guest uses of the processor.
    pub fn cpu_use(&self) -> CpuUse {
        CpuUse { is_host: self.cpu == super::CpuModel::Host, extras: self.cpu_extras.clone() }
    }

    /// What its machine must have for a start, besides memory and bridges.
    pub fn needs(&self) -> BTreeSet<Feature> {
        let mut needs = vec![Need::Qemu, Need::Machine(self.machine.clone())];
        needs.extend(self.level_flags().map(Need::CpuFlag));
        needs.extend((self.firmware != Firmware::Bios).then_some(Need::Uefi));
        needs.extend(self.has_secure_boot.then_some(Need::SecureBoot));
        needs.extend(self.tpm.as_ref().map(|_| Need::Tpm));
        needs.extend(self.nets.iter().filter_map(|net| net.vlan.and(net.bridge()).cloned()).map(Need::Vlans));
        if !self.bridges().is_empty() {
            needs.extend([Need::Nft, Need::Ip, Need::Taps]);
        }
        needs.into_iter().map(Feature::from).collect()
    }
}
