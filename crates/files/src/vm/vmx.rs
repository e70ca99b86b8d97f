//! The `.vmx` files of VMware ESXi, Workstation and Fusion.

use super::values::{self, is_true, number, numbered, percent_decoded, swap_fields};
use super::{Bus, Chipset, Definition, Disk, DiskKind, DiskSource, Firmware, Network, Nic, Os};
use anyhow::{Context, bail, ensure};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

/// Beginnings of keys, without their numbers, that describe the host, VMware's own devices and tools, or a past run.
const INERT: &str = ".encoding config.version virtualhw. nvram extendedconfigfile filesearchpath pcibridge. vmci. hpet. svga. mks. \
    monitor.phys_bits_used vmotion. migrate. tools. toolscripts. toolsinstallmanager. guestinfo.detailed. guestinfo.vmtools. \
    guestinfo.appinfo guestinfo.driver. guestos.detailed. guestosaltname uuid. vc.uuid viv. cleanshutdown softpoweroff powertype. \
    poweropinfo. sched.swap. sched.cpu.units numa.autosize. vm.createdate vm.lastpowerrequest vm.genid vmxstats. usb ehci gui. \
    unity. isolation. hgfs. log. ctkenabled remotedisplay.maxconnections replay. checkpoint. flags. firmware bios.bootdelay \
    uefi.secureboot. bootoptions.efisecurebootenabled acpi.smbiosversion. cpuid.corespersocket.cookie vmware.tools.";
/// The same for the ends of the keys of devices.
const INERT_OF_DEVICES: &str = "pcislotnumber saswwid redo generatedaddress generatedaddressoffset linkstatepropagation.enable \
    wakeonpcktrcv uptcompatibility autodetect clientdevice ctkenabled virtualdev allowguestconnectioncontrol startconnected \
    address vnet displayname dvs.switchid dvs.portid dvs.portgroupid dvs.connectionid externalid";

/// Values by their keys in lower case. An OVF of VMware has some of them, too.
#[derive(Default)]
pub struct Settings {
    values: BTreeMap<String, String>,
    /// The numbers of the lines that cannot be read, by their keys.
    damaged: BTreeMap<String, usize>,
    /// The keys that were asked for.
    used: RefCell<BTreeSet<String>>,
}

impl Settings {
    pub fn new(values: BTreeMap<String, String>) -> Settings {
        Settings { values, ..Settings::default() }
    }

    fn parse(text: &str) -> anyhow::Result<Settings> {
        let (mut settings, last) = (Settings::default(), text.split('\n').count());
        for (line, at) in text
            .lines()
            .map(str::trim)
            .zip(1..)
            .filter(|(line, _)| !line.is_empty() && !line.starts_with('#'))
        {
            let (key, value) =
                line.split_once('=').map_or((line, None), |(key, value)| (key, Some(value.trim())));
            let value = value.and_then(|value| match value.strip_prefix(['"', '“']) {
                Some(rest) => Some(rest.split_once('"').or(rest.split_once('”'))?.0),
                None => value.split('#').next(),
            });
            ensure!(
                value.is_some() || at < last,
                "line {at} is truncated, or not a setting such as `memSize = \"2048\"`"
            );
            let key = key.split_whitespace().next().unwrap_or_default().to_ascii_lowercase();
            match value.filter(|value| !value.contains(char::REPLACEMENT_CHARACTER)) {
                Some(value) => drop(settings.values.insert(key, unescape(value.trim()))),
                None => drop(settings.damaged.insert(key, at)),
            }
        }
        Ok(settings)
    }

    fn get(&self, key: &str) -> Option<&str> {
        self.used.borrow_mut().insert(key.to_owned());
        self.values.get(key).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// Fails if a line that was asked for is damaged.
    fn check(&self) -> anyhow::Result<()> {
        let used = self.used.borrow();
        match self.damaged.iter().find(|(key, _)| used.contains(*key) || key.ends_with(".present")) {
            Some((key, at)) => bail!(
                "line {at} ({key}) lacks a quote, or is not valid in the encoding that the file declares; correct it, or save the file as UTF-8"
            ),
            None => Ok(()),
        }
    }

    /// Lists the settings that were not asked for, unless they have no effect. `told` has devices that are listed already.
    pub fn leave_out_others(&self, vm: &mut Definition, told: &[&str]) {
        let values = self.values.iter().map(|(key, value)| (key, value.as_str()));
        for (key, value) in values.chain(self.damaged.keys().map(|key| (key, "?"))) {
            let (plain, (device, own)) =
                (key.replace(|c: char| c.is_ascii_digit(), ""), key.split_once('.').unwrap_or((key, "")));
            let controller = device.split(':').next().unwrap_or(device);
            let is_absent =
                |device| self.values.get(&format!("{device}.present")).is_some_and(|value| !is_true(value));
            let is_default = value.is_empty()
                || key.starts_with("sched.")
                    && ["0", "-1", "all", "normal", "unlimited", "off"].contains(&value);
            let is_inert = INERT.split(' ').any(|start| plain.starts_with(start))
                || device != key && INERT_OF_DEVICES.split(' ').any(|end| own == end);
            if !(self.used.borrow().contains(key)
                || is_default
                || is_inert
                || told.contains(&device)
                || is_absent(device)
                || is_absent(controller))
            {
                vm.leave_out(format!("setting {key}"));
            }
        }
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
    let vm = read(&settings);
    settings.check().and(vm)
}

fn read(settings: &Settings) -> anyhow::Result<Definition> {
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
    let present = settings.values.iter().filter(|(_, value)| is_true(value));
    let mut devices: Vec<_> = present.filter_map(|(key, _)| key.strip_suffix(".present")).collect();
    devices.sort_by_key(|device| numbered(device));
    let mut told = Vec::new();
    for device in devices {
        let listed = vm.left_out.len();
        let controller = device.split(':').next().unwrap_or(device);
        match numbered(controller).0 {
            _ if settings
                .values
                .get(&format!("{controller}.present"))
                .is_some_and(|value| !is_true(value)) => {}
            "scsi" | "sata" | "ide" | "nvme" if controller != device => {
                add_disk(&mut vm, settings, controller, device)?
            }
            "ethernet" => add_nic(&mut vm, settings, device).with_context(|| format!("invalid {device}"))?,
            "vtpm" => add_new_tpm(&mut vm),
            "pcipassthru" => vm.leave_out(format!("PCI passthrough ({device})")),
            "sharedfolder" => vm.leave_out("shared directories"),
            "floppy" => vm.leave_out("floppy drive"),
            "sound" => vm.leave_out("sound card"),
            "serial" | "parallel" | "nvdimm" => vm.leave_out(format!("device {device}")),
            "scsi" | "sata" | "ide" | "nvme" => {}
            _ => continue,
        }
        let is_used = matches!(numbered(controller).0, "scsi" | "sata" | "ide" | "nvme" | "ethernet");
        told.extend((!is_used && vm.left_out.len() > listed).then_some(device));
        settings.of(device, "present");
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
    settings.leave_out_others(&mut vm, &told);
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
