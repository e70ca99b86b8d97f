//! The domain XML of libvirt, as `virsh dumpxml` prints it.

use super::syntax::DISKS_MAX;
use super::values::{self, base_name, number};
use super::xml::{self, Element};
use super::{Bus, Chipset, Definition, Disk, DiskKind, DiskSource, Firmware, Network, Nic, Os};
use anyhow::{Context, ensure};

/// Elements at any depth, and what is lost with them.
const LEFT_OUT: &[(&str, &str)] = &[
    ("kernel", "direct kernel boot"),
    ("cputune", "CPU pinning and limits"),
    ("numa", "NUMA topology"),
    ("hugepages", "huge pages"),
    ("sysinfo", "SMBIOS strings"),
    ("launchSecurity", "memory encryption"),
    ("commandline", "extra arguments of QEMU"),
    ("hostdev", "device passthrough"),
    ("filesystem", "shared directories"),
    ("redirdev", "USB redirection"),
    ("smartcard", "smart card"),
    ("sound", "sound card"),
    ("shmem", "shared memory"),
    ("vsock", "vsock device"),
    ("iommu", "virtual IOMMU"),
    ("iotune", "I/O limits"),
    ("wwn", "WWNs of disks"),
    ("blockio", "sector sizes of disks"),
    ("shareable", "sharing of disks"),
    ("encryption", "secrets of encrypted disks or TPM state"),
    ("bandwidth", "network rate limits"),
    ("filterref", "network filters"),
    ("virtualport", "settings of switch ports"),
];

/// What is read, or changes nothing that a guest depends on. [`Element::unknown`] has the syntax.
const KNOWN: &str = "name uuid hwuuid genid title description metadata/* memory currentMemory vcpu@placement,current resource/* \
    os@firmware os/type os/loader os/nvram/* os/boot os/bootmenu os/firmware/* os/smbios features features/acpi features/apic \
    features/pae features/vmport features/smm features/hyperv/* cpu cpu/model cpu/vendor cpu/feature clock@offset clock/timer \
    on_poweroff on_reboot on_crash pm/* seclabel/* iothreads devices devices/emulator devices/controller/* devices/input/* \
    devices/memballoon/* devices/rng/* devices/panic/* devices/watchdog/* devices/audio/* devices/video/* devices/console/* devices/serial/* \
    devices/channel/* devices/graphics/* devices/tpm/* devices/disk@type,device,snapshot,model \
    devices/disk/driver@name,type,cache,io,discard,detect_zeroes,iothread,queues,error_policy devices/disk/source/* \
    devices/disk/auth/* devices/disk/backingStore/* devices/disk/target@dev,bus,tray,rotation_rate devices/disk/address \
    devices/disk/alias devices/disk/boot devices/disk/serial devices/disk/readonly devices/interface@type \
    devices/interface/mac devices/interface/source devices/interface/model devices/interface/mtu devices/interface/link \
    devices/interface/vlan/* devices/interface/address devices/interface/alias devices/interface/target \
    devices/interface/boot devices/interface/driver/* devices/interface/rom";

pub fn parse(text: &str) -> anyhow::Result<Definition> {
    let document = xml::parse(text, "domain")?;
    let domain = Element::root(&document);
    let (os, devices, cpus) = (domain.child("os"), domain.child("devices"), domain.child("vcpu"));
    let (machine, cpu) = (os.child("type"), domain.child("cpu"));
    let (kind, arch) = (machine.text().unwrap_or("hvm"), machine.get("arch").unwrap_or("x86_64"));
    ensure!(
        kind == "hvm" && ["x86_64", "i686"].contains(&arch),
        "its type is {kind:?} on {arch:?}: must be hvm on x86"
    );
    let text = |name| domain.child(name).text();
    let mut vm = Definition {
        name: text("name").map(Into::into),
        cpus: cpus.get("current").or(cpus.text()).map_or(Ok(1), number).context("invalid <vcpu>")?,
        memory: memory(domain.child("memory")).context("invalid <memory>")?,
        cpu_model: match cpu.get("mode") {
            Some("host-passthrough" | "host-model" | "maximum") => Some("host".into()),
            _ => cpu.child("model").text().map(Into::into),
        },
        os: match domain.child("metadata").first("os").get("id") {
            Some(id) => values::os(id),
            None if domain.first("hyperv").exists() => Os::Windows,
            None => Os::Other,
        },
        chipset: if machine.get("machine").is_some_and(|name| name.contains("q35")) {
            Chipset::Q35
        } else {
            Chipset::I440fx
        },
        firmware: firmware(os),
        uuid: text("hwuuid").or(text("uuid")).map(values::uuid).transpose()?,
        vmgenid: text("genid").map(values::uuid).transpose()?,
        notes: ["title", "description"].into_iter().filter_map(text).collect::<Vec<_>>().join("\n"),
        has_agent: devices.find("target", "name", "org.qemu.guest_agent.0").exists(),
        ..Definition::default()
    };
    add_disks(&mut vm, devices, os)?;
    add_state(&mut vm, domain);
    for interface in devices.all("interface") {
        add_nic(&mut vm, interface)?;
    }
    if os.child("boot").has("dev", "network")
        || devices.all("interface").any(|nic| nic.child("boot").has("order", "1"))
    {
        vm.leave_out("network boot");
    }
    if devices.all("watchdog").any(|watchdog| watchdog.get("action").is_some_and(|action| action != "reset"))
    {
        vm.leave_out("action of the watchdog, which resets it here");
    }
    for (event, usual) in [("on_poweroff", "destroy"), ("on_reboot", "restart")] {
        if text(event).is_some_and(|action| action != usual) {
            vm.leave_out(format!("<{event}>"));
        }
    }
    let current = domain.child("currentMemory");
    if current.exists() && memory(current).is_ok_and(|bytes| bytes < vm.memory) {
        vm.leave_out("the balloon's size: it gets all of its memory");
    }
    if cpu.child("feature").exists() {
        vm.leave_out("CPU flags");
    }
    if domain.child("clock").has("offset", "localtime") != (vm.os == Os::Windows) {
        vm.leave_out("time zone of the clock");
    }
    for (_, what) in LEFT_OUT.iter().filter(|(name, _)| domain.first(name).exists()) {
        vm.leave_out(*what);
    }
    let is_own = |device: Element<'_>| {
        device.has("type", "pty") || device.child("target").has("name", "org.qemu.guest_agent.0")
    };
    for device in devices
        .children()
        .filter(|device| ["serial", "console", "channel"].contains(&device.name()) && !is_own(*device))
    {
        vm.leave_out(format!("{} of type {}", device.name(), device.get("type").unwrap_or_default()));
    }
    vm.left_out.extend(
        devices
            .find("graphics", "type", "spice")
            .exists()
            .then(|| "SPICE, in place of which it has VNC".into()),
    );
    vm.left_out.extend(domain.unknown(KNOWN, &LEFT_OUT.iter().map(|(name, _)| *name).collect::<Vec<_>>()));
    Ok(vm)
}

fn memory(memory: Element<'_>) -> anyhow::Result<u64> {
    let unit = memory.get("unit").unwrap_or("KiB").to_ascii_lowercase();
    let power =
        "bkmgt".find(|letter| unit.starts_with(letter)).with_context(|| format!("unknown unit {unit:?}"))?;
    // KB is decimal, while K and KiB are binary.
    let base: u64 = if unit.len() == 2 { 1000 } else { 1024 };
    values::bytes(memory.text().unwrap_or("0"), base.pow(power as u32))
}

fn firmware(os: Element<'_>) -> Firmware {
    let loader = os.child("loader");
    let is_ovmf = loader.text().is_some_and(|path| path.contains("OVMF"));
    if !(os.has("firmware", "efi") || loader.has("type", "pflash") || is_ovmf) {
        return Firmware::Bios;
    }
    // `secure` says only that the firmware is able; the keys decide.
    let feature = |name| os.find("feature", "name", name).get("enabled").map(values::is_true);
    let has_keys = |path: &str| path.contains(".ms.") || path.contains("-ms-") || path.contains("secboot");
    let is_secure = feature("enrolled-keys")
        .or(os.child("nvram").get("template").map(has_keys))
        .or(feature("secure-boot"));
    if is_secure.unwrap_or(loader.has("secure", "yes")) { Firmware::SecureBoot } else { Firmware::Uefi }
}

fn source(source: Element<'_>, is_raw: bool) -> DiskSource {
    if let Some(protocol) = source.get("protocol") {
        let name = source.get("name").unwrap_or_default();
        return match name
            .split_once('/')
            .filter(|_| protocol == "rbd" && is_raw && !source.child("snapshot").exists())
        {
            Some((pool, image)) => DiskSource::Rbd { pool: pool.into(), image: image.into() },
            None => DiskSource::Outside(format!("{protocol}:{name}")),
        };
    }
    match ["file", "dev", "volume", "dir", "path"].into_iter().find_map(|name| source.get(name)) {
        Some(path) => DiskSource::File { name: path.into(), is_raw },
        None => DiskSource::Empty,
    }
}

fn add_disks(vm: &mut Definition, devices: Element<'_>, os: Element<'_>) -> anyhow::Result<()> {
    ensure!(devices.all("disk").count() <= DISKS_MAX, "it has more than {DISKS_MAX} drives");
    let mut disks = Vec::new();
    for element in devices.all("disk") {
        let target = element.child("target");
        let key = target.get("dev").context("a <disk> has no <target dev>")?;
        let (kind, class) = match element.get("device") {
            Some("cdrom") => (DiskKind::Cdrom, "cdrom"),
            Some("floppy") => {
                vm.leave_out("floppy drive");
                continue;
            }
            _ => (DiskKind::Disk, "hd"),
        };
        let bus = match target.get("bus").or(key.get(..2)).unwrap_or_default() {
            "virtio" | "vd" => Bus::Virtio,
            "scsi" | "sd" => scsi_bus(devices, element.child("address").get("controller").unwrap_or("0")),
            "ide" | "hd" => Bus::Ide,
            "sata" => Bus::Sata,
            "nvme" => Bus::Nvme,
            other => {
                vm.leave_out(format!("bus {other} of {key}"));
                Bus::Sata
            }
        };
        if kind == DiskKind::Disk && element.child("readonly").exists() {
            vm.leave_out(format!("write protection of {key}"));
        }
        let is_raw = match element.child("driver").get("type") {
            Some(format) => format == "raw",
            // Only the driver for VMware leaves another format unnamed.
            None => !element.child("source").get("file").is_some_and(|path| path.ends_with(".vmdk")),
        };
        let source = match source(element.child("source"), is_raw) {
            DiskSource::Empty if kind == DiskKind::Disk => DiskSource::Outside("a device of the host".into()),
            source => source,
        };
        let place = element.child("boot").get("order").map(number).transpose()?;
        let place = place.or(os.all("boot").position(|boot| boot.has("dev", class))).unwrap_or(usize::MAX);
        let serial = element.child("serial").text().map(Into::into);
        disks.push((place, Disk { bus: Some(bus), serial, ..Disk::new(key, kind, source) }));
    }
    disks.sort_by_key(|(place, disk)| (*place, disk.kind));
    vm.disks.extend(disks.into_iter().map(|(_, disk)| disk));
    Ok(())
}

fn scsi_bus(devices: Element<'_>, index: &str) -> Bus {
    let controller = devices
        .all("controller")
        .find(|found| found.has("type", "scsi") && found.get("index").unwrap_or("0") == index);
    match controller.and_then(|controller| controller.get("model")) {
        Some(model) if model.starts_with("virtio") => Bus::VirtioScsi,
        _ => Bus::OtherScsi,
    }
}

fn add_state(vm: &mut Definition, domain: Element<'_>) {
    let (nvram, tpm) =
        (domain.child("os").child("nvram"), domain.child("devices").child("tpm").child("backend"));
    if nvram.exists() {
        let is_raw = !nvram.has("format", "qcow2");
        let file = nvram.text().map(|path| DiskSource::File { name: path.into(), is_raw });
        vm.disks.push(Disk::new(
            "nvram",
            DiskKind::EfiVariables,
            file.unwrap_or_else(|| source(nvram.child("source"), is_raw)),
        ));
    }
    if tpm.has("version", "1.2") {
        vm.leave_out("TPM 1.2");
    } else if tpm.has("type", "emulator") {
        let (own, uuid) = (tpm.child("source"), domain.child("uuid").text().unwrap_or("UUID"));
        let name = match own.get("path") {
            Some(path) if own.has("type", "file") => path.into(),
            Some(dir) => format!("{dir}/tpm2-00.permall"),
            None => format!("/var/lib/libvirt/swtpm/{uuid}/tpm2/tpm2-00.permall"),
        };
        vm.disks.push(Disk::new("tpm", DiskKind::TpmState, DiskSource::File { name, is_raw: true }));
    } else if tpm.exists() {
        vm.leave_out("TPM passthrough");
    }
}

fn add_nic(vm: &mut Definition, interface: Element<'_>) -> anyhow::Result<()> {
    let (key, source, vlan) =
        (format!("nic{}", vm.nics.len()), interface.child("source"), interface.child("vlan"));
    let network = match (interface.get("type").unwrap_or_default(), source.get("bridge")) {
        ("user", _) => Network::Nat,
        ("bridge", Some(bridge)) => Network::Bridge(bridge.into()),
        (kind, _) => {
            if kind != "network" {
                vm.leave_out(format!("connection type {kind} of {key}"));
            }
            Network::Named(source.get("network").or(source.get("dev").map(base_name)).unwrap_or(kind).into())
        }
    };
    let is_trunk = vlan.has("trunk", "yes") || vlan.all("tag").count() > 1;
    if is_trunk {
        vm.leave_out(format!("VLAN trunks of {key}"));
    }
    let tag = if is_trunk { vlan.find("tag", "nativeMode", "untagged") } else { vlan.child("tag") };
    let model = interface.child("model").get("type").unwrap_or("rtl8139");
    vm.nics.push(Nic {
        key,
        mac: values::mac(interface.child("mac").get("address"))?,
        model: if model.starts_with("virtio") { "virtio".into() } else { model.to_ascii_lowercase() },
        network,
        vlan: values::vlan(tag.get("id"))?,
        mtu: interface.child("mtu").get("size").map(number).transpose()?,
        is_disconnected: interface.child("link").has("state", "down"),
        ..Nic::default()
    });
    Ok(())
}
