//! The `.vmx` files of VMware ESXi, Workstation and Fusion.

use super::values::{self, is_true, number, numbered, percent_decoded, swap_fields};
use super::{Bus, Chipset, Definition, Disk, DiskKind, DiskSource, Firmware, Network, Nic, Os};
use anyhow::{Context, ensure};
use std::collections::BTreeMap;

/// Values by their keys in lower case. An OVF of VMware has some of them, too.
pub struct Settings(pub BTreeMap<String, String>);

impl Settings {
    fn parse(text: &str) -> anyhow::Result<Settings> {
        let mut settings = BTreeMap::new();
        for (line, at) in text
            .lines()
            .map(str::trim)
            .zip(1..)
            .filter(|(line, _)| !line.is_empty() && !line.starts_with('#'))
        {
            let invalid = || format!("line {at} is truncated, or not a setting such as `memSize = \"2048\"`");
            let (key, value) = line.split_once('=').with_context(invalid)?;
            let value = match value.trim().strip_prefix(['"', '“']) {
                Some(rest) => rest.split_once('"').or(rest.split_once('”')).with_context(invalid)?.0,
                None => value.split('#').next().unwrap_or_default(),
            };
            settings.insert(key.trim().to_ascii_lowercase(), unescape(value.trim()));
        }
        Ok(Settings(settings))
    }

    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str).filter(|value| !value.is_empty())
    }

    fn of(&self, device: &str, key: &str) -> Option<&str> {
        self.get(&format!("{device}.{key}"))
    }

    fn is_off(&self, device: &str, key: &str) -> bool {
        self.of(device, key).is_some_and(|value| !is_true(value))
    }

    /// Sets firmware and identity for a version of the virtual hardware. The OS must be known.
    pub fn apply_platform(&self, vm: &mut Definition, version: u32) -> anyhow::Result<()> {
        if self.get("firmware").is_some_and(|name| name.eq_ignore_ascii_case("efi")) {
            let secure = self.get("uefi.secureboot.enabled").or(self.get("bootoptions.efisecurebootenabled"));
            vm.firmware = if secure.is_some_and(is_true) { Firmware::SecureBoot } else { Firmware::Uefi };
            vm.chipset = Chipset::Q35;
            vm.leave_out("EFI variables in VMware's format");
        }
        if let Some(uuid) = self.get("uuid.bios").or(self.get("uuid")).map(values::uuid).transpose()? {
            // These are the bytes of the SMBIOS table. Windows always reads three fields as little-endian,
            // and others do so from SMBIOS 2.6 on.
            let is_new = self.get("acpi.smbiosversion2.7").map_or(version >= 13, is_true);
            vm.uuid = Some(if is_new || vm.os == Os::Windows { swap_fields(uuid) } else { uuid });
        }
        if let (Some(low), Some(high)) = (self.get("vm.genid"), self.get("vm.genidx")) {
            let half = |text| number::<i128>(text).map(|half| u128::from((half as u64).swap_bytes()));
            vm.vmgenid = Some(swap_fields((half(low)? << 64) | half(high)?));
        }
        Ok(())
    }
}

/// VMware writes `|22` for a quote, and `|7C` for the bar.
fn unescape(value: &str) -> String {
    percent_decoded(&value.replace('%', "%25").replace('|', "%"))
}

pub fn parse(text: &str) -> anyhow::Result<Definition> {
    let settings = Settings::parse(text)?;
    let (memory, os) = (settings.get("memsize"), settings.get("guestos").unwrap_or_default());
    ensure!(
        memory.is_some() || settings.get("encryption.data").is_none(),
        "it is encrypted; decrypt the VM in VMware first"
    );
    ensure!(!os.starts_with("arm-"), "its guest {os:?} is not for x86");
    let mut vm = Definition {
        name: settings.get("displayname").map(percent_decoded),
        cpus: settings.get("numvcpus").map_or(Ok(1), number).context("invalid setting numvcpus")?,
        memory: values::bytes(memory.unwrap_or("0"), 1 << 20).context("invalid setting memSize")?,
        os: values::os(os),
        notes: settings.get("annotation").unwrap_or_default().into(),
        ..Definition::default()
    };
    settings.apply_platform(&mut vm, settings.get("virtualhw.version").map_or(Ok(0), number)?)?;
    let present = settings.0.iter().filter(|(_, value)| is_true(value));
    let mut devices: Vec<_> = present.filter_map(|(key, _)| key.strip_suffix(".present")).collect();
    devices.sort_by_key(|device| numbered(device));
    for device in devices {
        let controller = device.split(':').next().unwrap_or(device);
        match numbered(controller).0 {
            _ if settings.is_off(controller, "present") => {}
            "scsi" | "sata" | "ide" | "nvme" if controller != device => {
                add_disk(&mut vm, &settings, controller, device)?
            }
            "ethernet" => add_nic(&mut vm, &settings, device).with_context(|| format!("invalid {device}"))?,
            "vtpm" => add_new_tpm(&mut vm),
            "pcipassthru" => vm.leave_out(format!("PCI passthrough ({device})")),
            "sharedfolder" => vm.leave_out("shared directories"),
            "floppy" => vm.leave_out("floppy drive"),
            "sound" => vm.leave_out("sound card"),
            "serial" | "parallel" | "nvdimm" => vm.leave_out(format!("device {device}")),
            _ => {}
        }
    }
    for (key, what) in
        [("checkpoint.vmstate", "memory of the suspended VM"), ("usb.autoconnect.device0", "USB passthrough")]
    {
        vm.left_out.extend(settings.get(key).map(|_| what.into()));
    }
    let place = |key, name: &str| {
        let place = settings
            .get(key)
            .and_then(|list| list.split(',').position(|item| item.trim().eq_ignore_ascii_case(name)));
        place.unwrap_or(usize::MAX)
    };
    if place("bios.bootorder", "ethernet0") == 0 {
        vm.leave_out("network boot");
    }
    vm.disks.sort_by_cached_key(|disk| {
        let class = if disk.kind == DiskKind::Cdrom { "cdrom" } else { "hdd" };
        // Without an order, the first disk of a controller is the likeliest to boot.
        (
            place("bios.bootorder", class),
            disk.kind,
            place("bios.hddorder", &disk.key),
            !disk.key.ends_with("0:0"),
        )
    });
    Ok(vm)
}

/// Only swtpm's state can be taken, but a guest may need some TPM to run.
pub fn add_new_tpm(vm: &mut Definition) {
    vm.disks.push(Disk::new("tpm", DiskKind::TpmState, DiskSource::Empty));
    vm.leave_out("keys in the TPM");
}

fn add_disk(vm: &mut Definition, settings: &Settings, controller: &str, key: &str) -> anyhow::Result<()> {
    let device = settings.of(key, "devicetype").unwrap_or_default().to_ascii_lowercase();
    let kind = if device.contains("cdrom") { DiskKind::Cdrom } else { DiskKind::Disk };
    let name = settings.of(key, "filename").filter(|name| *name != "emptyBackingString");
    let is_raw = kind == DiskKind::Cdrom;
    let source =
        if is_raw && (device != "cdrom-image" || name.is_none() || settings.is_off(key, "startconnected")) {
            DiskSource::Empty
        } else {
            DiskSource::File {
                name: name.with_context(|| format!("{key} has no fileName; is the file complete?"))?.into(),
                is_raw,
            }
        };
    if settings.of(key, "mode").is_some_and(|mode| mode.contains("nonpersistent")) {
        vm.leave_out(format!("write protection of {key}"));
    }
    let bus = match numbered(controller).0 {
        "scsi" => Bus::OtherScsi,
        "sata" => Bus::Sata,
        "nvme" => Bus::Nvme,
        _ => Bus::Ide,
    };
    vm.disks.push(Disk { bus: Some(bus), ..Disk::new(key, kind, source) });
    Ok(())
}

fn add_nic(vm: &mut Definition, settings: &Settings, key: &str) -> anyhow::Result<()> {
    let get = |name| settings.of(key, name);
    // The other address may remain from before a change.
    let is_static = get("addresstype").is_none_or(|kind| kind.eq_ignore_ascii_case("static"));
    let group = get("networkname").or(get("dvs.portgroupid"));
    vm.left_out.extend(group.map(|group| format!("the VLAN of port group {group:?}, if it has one")));
    vm.nics.push(Nic {
        key: key.into(),
        mac: values::mac(
            get("address").filter(|_| is_static).or(get("generatedaddress")).or(get("address")),
        )?,
        model: get("virtualdev").unwrap_or("pcnet").to_ascii_lowercase(),
        network: match get("connectiontype").unwrap_or("bridged") {
            "nat" => Network::Nat,
            kind => Network::Named(group.or(get("vnet")).unwrap_or(kind).into()),
        },
        is_disconnected: settings.is_off(key, "startconnected"),
        ..Nic::default()
    });
    Ok(())
}
