//! The section that VirtualBox adds to an OVF. Only it has the firmware, the UUID and the MAC addresses.

use super::values::{self, swap_fields};
use super::vmx::add_new_tpm;
use super::xml::Element;
use super::{Chipset, Definition, Firmware, Os};

/// What is read, is in the OVF itself, or concerns only VirtualBox. [`Element::unknown`] has the syntax.
const KNOWN: &str = "Description ExtraData/* MediaRegistry/* StorageControllers/* Groups/* Hardware Hardware/CPU/* Hardware/Memory \
    Hardware/Firmware/* Hardware/BIOS/* Hardware/Chipset Hardware/Boot/* Hardware/Display/* Hardware/HID Hardware/HPET \
    Hardware/Paravirt Hardware/Network/* Hardware/RTC Hardware/GuestProperties/* Hardware/StorageControllers/* Hardware/USB/* \
    Hardware/TrustedPlatformModule Hardware/AudioAdapter Hardware/Clipboard Hardware/DragAndDrop Hardware/RemoteDisplay/* \
    Hardware/VideoCapture/* Hardware/Recording/* Hardware/IO/*";

pub fn apply(vm: &mut Definition, machine: Element<'_>) -> anyhow::Result<()> {
    let hardware = machine.child("Hardware");
    if vm.firmware == Firmware::Bios
        && hardware.first("Firmware").get("type").is_some_and(|name| name.starts_with("EFI"))
    {
        vm.firmware = Firmware::Uefi;
        vm.leave_out("EFI variables in VirtualBox's format");
    }
    if vm.firmware != Firmware::Bios || machine.first("Chipset").has("type", "ICH9") {
        vm.chipset = Chipset::Q35;
    }
    if let Some(uuid) = hardware.get("uuid").or(machine.get("uuid")).map(values::uuid).transpose()? {
        // VirtualBox has SMBIOS 2.5, whose UUID only Windows reads as little-endian.
        let is_little_endian = hardware.first("SmbiosUuidLittleEndian").has("enabled", "true");
        vm.uuid = Some(if is_little_endian == (vm.os == Os::Windows) { uuid } else { swap_fields(uuid) });
    }
    if hardware.first("TrustedPlatformModule").has("type", "v2_0") {
        add_new_tpm(vm);
    }
    vm.left_out.extend(machine.unknown(KNOWN, &[]));
    if hardware.first("Forwarding").exists() {
        vm.leave_out("forwarded ports");
    }
    if hardware.child("RTC").has("localOrUTC", "UTC") == (vm.os == Os::Windows) {
        vm.leave_out("time zone of the clock");
    }
    let adapters = hardware.child("Network").children().filter(|adapter| adapter.has("enabled", "true"));
    for (nic, adapter) in vm.nics.iter_mut().zip(adapters) {
        nic.mac = values::mac(adapter.get("MACAddress"))?.or(nic.mac);
        if adapter.has("type", "virtio") {
            nic.model = "virtio".into();
        }
    }
    Ok(())
}
