//! Tells the kinds of definition apart, and applies the limits that they share.

use super::values::numbered;
use super::{Definition, libvirt, ovf, proxmox, vmx};
use crate::text::{declared_encoding, decode_as, unix_lines};
use anyhow::{Context, ensure};
use std::collections::BTreeSet;

/// Longest definition or manifest, in bytes.
pub const TEXT_LEN_MAX: u64 = 1 << 20;
pub const DISKS_MAX: usize = 128;
const NICS_MAX: usize = 32;
pub const UNKNOWN: &str = "it is not a Proxmox configuration, a vzdump archive, libvirt XML, a .vmx, an OVF \
                           or an OVA; for a disk image, use `cairn vm create NAME --from FILE`";
const UNREADABLE: &str =
    "it is no readable definition of a VM (for a disk image, use `cairn vm create NAME --from FILE`)";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Syntax {
    Proxmox,
    Libvirt,
    Vmx,
    Ovf,
}

impl Syntax {
    /// Recognises a text in lower case by its start.
    pub fn of(text: &str) -> Option<Syntax> {
        const PROXMOX: &str = "agent bios boot bootdisk cores cpu ide machine memory meta name net ostype \
                               rootfs sata scsi scsihw smbios virtio vmgenid";
        const VMX: &str = ".encoding config.version displayname guestos memsize virtualhw.version";
        let has_two = |separator: char, known: &str| {
            let pairs = text.split(['\n', '\r']).filter_map(|line| line.split_once(separator));
            pairs.filter(|(key, _)| known.split(' ').any(|known| known == numbered(key.trim()).0)).count()
                >= 2
        };
        match text.trim_start().starts_with('<') {
            true if text.contains("/ovf/") && text.contains("envelope") => Some(Syntax::Ovf),
            true => text.contains("<domain").then_some(Syntax::Libvirt),
            false if has_two('=', VMX) => Some(Syntax::Vmx),
            false => has_two(':', PROXMOX).then_some(Syntax::Proxmox),
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Syntax::Proxmox => "a Proxmox configuration",
            Syntax::Libvirt => "a libvirt definition",
            Syntax::Vmx => "a VMware configuration (.vmx)",
            Syntax::Ovf => "an OVF description",
        }
    }
}

/// Decodes a text by the encoding that it declares.
pub fn decode(bytes: &[u8]) -> anyhow::Result<String> {
    ensure!(bytes.len() as u64 <= TEXT_LEN_MAX, "it is longer than {} MiB", TEXT_LEN_MAX >> 20);
    decode_as(declared_encoding(bytes), bytes)
}

/// Removes what a copy from a terminal or a web page adds: colours, control characters and no-break spaces.
fn printable(text: &str) -> String {
    let mut parts = text.split("\x1b[");
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let after_numbers = part.trim_start_matches(|c: char| c.is_ascii_digit() || c == ';');
        plain += after_numbers.strip_prefix(['m', 'K']).unwrap_or(part);
    }
    plain.replace('\u{a0}', " ").replace(|c: char| c.is_control() && c != '\n' && c != '\t', "")
}

/// Reads a definition. Its files still have the paths that it gives them.
pub fn parse(bytes: &[u8]) -> anyhow::Result<(Syntax, Definition)> {
    let text = match decode(bytes) {
        Ok(text) => printable(&text),
        // Its reader knows whether the damaged line matters.
        Err(error) => Some(printable(&unix_lines(&declared_encoding(bytes).decode(bytes).0)))
            .filter(|text| Syntax::of(&text.to_ascii_lowercase()) == Some(Syntax::Vmx))
            .filter(|_| bytes.len() as u64 <= TEXT_LEN_MAX && !bytes.contains(&0))
            .ok_or(error.context(UNREADABLE))?,
    };
    let syntax = Syntax::of(&text.to_ascii_lowercase()).context(UNKNOWN)?;
    let mut vm = match syntax {
        Syntax::Proxmox => proxmox::parse(&text),
        Syntax::Libvirt => libvirt::parse(&text),
        Syntax::Vmx => vmx::parse(&text),
        Syntax::Ovf => ovf::parse(&text),
    }?;
    ensure!(vm.cpus > 0 && vm.memory > 0, "it gives the VM no CPU or no memory; is the file complete?");
    ensure!(vm.disks.len() <= DISKS_MAX, "it has more than {DISKS_MAX} drives");
    ensure!(vm.nics.len() <= NICS_MAX, "it has more than {NICS_MAX} network interfaces");
    let mut keys = BTreeSet::new();
    for disk in &vm.disks {
        ensure!(keys.insert(&disk.key), "it has the drive {:?} twice", disk.key);
    }
    vm.disks.sort_by_key(|disk| disk.kind.is_state());
    vm.name = vm.name.as_deref().map(printable);
    vm.notes = printable(vm.notes.trim());
    let mut seen = BTreeSet::new();
    vm.left_out.retain(|what| seen.insert(what.clone()));
    Ok((syntax, vm))
}
