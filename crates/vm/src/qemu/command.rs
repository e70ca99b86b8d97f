//! QEMU's command line.
//!
//! The sandbox finds relative paths in the directory of the VM. PCI addresses are fixed: guests name
//! their network cards after them, and another disk must not change these names.

use super::devices;
use crate::guest::{BALLOON, SEED, has_seed};
use crate::run_dir::Start;
use cairn_mon_api::Hardware;
use cairn_mon_api::hardware::{Bus, CpuModel, Disk, DiskTransport, Firmware, Link, Os};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;
use std::os::fd::RawFd;
use std::path::Path;

pub const PROGRAM: &str = "qemu-system-x86_64";
/// Environment variable that selects the accelerator: `kvm` or `tcg`.
pub const ACCELERATOR_ENV: &str = "CAIRN_VM_ACCEL";

/// Socket of QEMU's control connection.
pub const QMP: &str = "qmp";
/// Socket of the serial console, for this process only.
pub const SERIAL: &str = "serial";
/// Socket of the screen, by the VNC protocol.
pub const VNC: &str = "vnc";
/// Socket of the channel to the guest agent, and QEMU's id of that channel.
pub const GUEST_AGENT: &str = "agent";
/// Socket at which this process passes commands on to the TPM.
pub(crate) const TPM: &str = "tpm";
/// Name under which the firmware's variables are served.
pub const VARIABLES: &str = "variables";
/// Copy of the kernel.
pub const KERNEL: &str = "kernel";
/// Copy of the initial file system.
pub const INITRD: &str = "initrd";

/// OVMF of Debian's package `ovmf`.
pub const UEFI: &str = "/usr/share/OVMF/OVMF_CODE_4M.fd";
/// The variables of a new machine, from the same package.
pub const UEFI_VARIABLES: &str = "/usr/share/OVMF/OVMF_VARS_4M.fd";
/// The same two for Secure Boot. The variables have Microsoft's keys.
const SECURE_UEFI: [&str; 2] =
    ["/usr/share/OVMF/OVMF_CODE_4M.secboot.fd", "/usr/share/OVMF/OVMF_VARS_4M.ms.fd"];

/// Entries of a disk's queue with vhost-user. A migration needs the same on both machines.
pub(crate) const QUEUE_LEN: u16 = 256;

/// The enlightenments of Hyper-V that KVM has on Intel and AMD alike, and that allow migration.
const HYPER_V: &str = ",hv-relaxed=on,hv-vapic=on,hv-spinlocks=0x1fff,hv-vpindex=on,hv-runtime=on,hv-time=on,\
                       hv-synic=on,hv-stimer=on,hv-reset=on,hv-ipi=on";

/// The way in which QEMU executes the guest's instructions.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Accelerator {
    /// The processor does.
    Kvm,
    /// QEMU emulates a processor.
    Tcg,
}

impl Accelerator {
    pub(crate) fn name(self) -> &'static str {
        if self == Accelerator::Kvm { "kvm" } else { "tcg" }
    }

    /// Whether it emulates although nobody asked for that.
    pub(crate) fn is_fallback(self) -> bool {
        self == Accelerator::Tcg && std::env::var(ACCELERATOR_ENV).as_deref() != Ok("tcg")
    }

    /// The emulator does not notice if another process overwrites code that it has translated, as a read of a boot loader
    /// does. Linux with `init_on_alloc` clears such pages itself, so it may have vhost-user where emulation was asked for.
    pub(crate) fn suits_vhost(self, hardware: &Hardware) -> bool {
        self == Accelerator::Kvm || (!self.is_fallback() && hardware.kernel.is_some())
    }

    /// The best one of this machine, or that of [`ACCELERATOR_ENV`].
    pub fn select() -> Self {
        match std::env::var(ACCELERATOR_ENV).as_deref() {
            Ok("tcg") => Accelerator::Tcg,
            Ok("kvm") => Accelerator::Kvm,
            _ if can_open("/dev/kvm") => Accelerator::Kvm,
            _ => Accelerator::Tcg,
        }
    }
}

fn can_open(device: &str) -> bool {
    std::fs::File::options().read(true).write(true).open(device).is_ok()
}

/// Whether a disk is served by vhost-user-blk, at a socket with the name of the disk.
pub(crate) fn is_vhost(hardware: &Hardware, disk: &Disk) -> bool {
    hardware.disk_transport == DiskTransport::VhostUser && disk.bus() == Bus::Virtio
}

/// Whether this machine has QEMU.
pub fn is_installed() -> bool {
    crate::program::find(PROGRAM).is_some()
}

/// Name under which a disk is served.
pub fn disk_name(index: usize) -> String {
    format!("disk{index}")
}

/// Returns the arguments for a VM. Its processors do not run before the command `cont`. `is_incoming` says that the
/// guest comes from another machine. `taps` has the descriptor for each card on a bridge, by its slot.
pub fn arguments(
    start: &Start,
    accelerator: Accelerator,
    is_incoming: bool,
    taps: &BTreeMap<u8, RawFd>,
) -> Vec<String> {
    arguments_with(start, accelerator, is_incoming, taps, has_vhost_net(&start.hardware, accelerator))
}

pub(crate) fn has_vhost_net(hardware: &Hardware, accelerator: Accelerator) -> bool {
    hardware.has_vhost_net && accelerator == Accelerator::Kvm && can_open("/dev/vhost-net")
}

fn arguments_with(
    start: &Start,
    accelerator: Accelerator,
    is_incoming: bool,
    taps: &BTreeMap<u8, RawFd>,
    has_vhost_net: bool,
) -> Vec<String> {
    let Start { vm, hardware, .. } = start;
    let mut line = Line::default();
    line.add("-name", format!("guest={vm}"));
    line.add("-uuid", uuid(hardware.uuid));
    // With a thread for each emulated processor, QEMU can crash when one of them unmaps a device that another uses.
    let is_racy = accelerator == Accelerator::Tcg && hardware.cpus > 1;
    line.add("-accel", if is_racy { "tcg,thread=single" } else { accelerator.name() });
    let mut machine = hardware.machine.to_string();
    if let Firmware::Uefi { .. } = hardware.firmware {
        let [code, _] = uefi_files(hardware.has_secure_boot);
        let code = json!({"driver": "file", "node-name": "firmware", "filename": code, "read-only": true});
        line.add("-blockdev", code);
        line.add("-blockdev", devices::nbd(VARIABLES, false));
        machine += &format!(",pflash0=firmware,pflash1={VARIABLES}");
    }
    if hardware.has_secure_boot {
        // Only the firmware may then write its variables, and not the guest's kernel.
        machine += ",smm=on";
        line.add("-global", "driver=cfi.pflash01,property=secure,value=on");
    }
    let may_get_vhost = hardware.has_hotplug && hardware.disk_transport == DiskTransport::VhostUser;
    if may_get_vhost || hardware.disks.iter().any(|disk| is_vhost(hardware, disk)) {
        line.add("-object", format!("memory-backend-memfd,id=ram,size={}M,share=on", hardware.memory_mib));
        machine += ",memory-backend=ram";
    }
    line.add("-machine", machine);
    let mut cpu = cpu(hardware, accelerator);
    cpu.extend(hardware.cpu_flags_off.iter().map(|flag| format!(",-{flag}")));
    cpu.extend(
        (start.hides_arch_capabilities && hardware.cpu == CpuModel::Host).then_some(",-arch-capabilities"),
    );
    if hardware.os == Os::Windows {
        // The emulator does not start with them.
        cpu.extend((accelerator == Accelerator::Kvm).then_some(HYPER_V));
        line.add("-rtc", "base=localtime,driftfix=slew");
    }
    line.add("-cpu", cpu);
    line.add("-smp", format!("cpus={0},sockets=1,cores={0},threads=1", hardware.cpus));
    line.add("-m", format!("size={}M", hardware.memory_mib));
    for flag in ["-S", "-nodefaults", "-no-user-config"] {
        line.0.push(flag.to_owned());
    }
    // A guest that breaks out of QEMU cannot start programs.
    line.add("-sandbox", "on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny");
    line.add("-msg", "timestamp=on");
    line.add("-boot", "strict=on");
    // A guest that sleeps would look like one that hangs.
    let (power, screen) =
        if hardware.machine.is_i440fx() { ("PIIX4_PM", "0x1f") } else { ("ICH9-LPC", "0x1") };
    line.add("-global", format!("{power}.disable_s3=1"));
    line.add("-global", format!("{power}.disable_s4=1"));
    line.add("-chardev", format!("socket,id=qmp,path={QMP},server=on,wait=off"));
    line.add("-mon", "chardev=qmp,mode=control");
    line.add("-chardev", format!("socket,id=serial,path={SERIAL},server=on,wait=off"));
    line.add("-device", "isa-serial,chardev=serial");
    line.add("-display", "none");
    line.add("-vnc", format!("unix:{VNC}"));
    line.add("-device", format!("VGA,addr={screen}"));
    line.add("-device", "qemu-xhci,id=usb,addr=0x2");
    // Unlike a mouse, it points where the pointer of the VNC client is.
    line.add("-device", "usb-tablet,bus=usb.0");
    line.add("-device", "virtio-rng-pci,addr=0x3");
    if hardware.has_panic_device {
        line.add("-device", "pvpanic");
        // QEMU would end. The guest may want to write a dump or to reboot.
        line.add("-action", "panic=none");
    }
    add_optional_devices(&mut line, hardware);
    add_disks(&mut line, &hardware.pinned());
    for (slot, net) in hardware.net_slots() {
        let netdev = match &net.link {
            Link::Bridge(_) => devices::tap(slot, net, &taps[&slot].to_string(), has_vhost_net),
            Link::User { forwards } => devices::nat(slot, forwards),
        };
        line.add("-netdev", netdev);
        line.add("-device", devices::card(hardware, slot, net));
    }
    if let Some(kernel) = &hardware.kernel {
        line.add("-kernel", KERNEL);
        if kernel.initrd.is_some() {
            line.add("-initrd", INITRD);
        }
        line.add("-append", &kernel.append);
    }
    if is_incoming {
        line.add("-incoming", "defer");
    }
    line.0
}

fn add_optional_devices(line: &mut Line, hardware: &Hardware) {
    if let Some(id) = hardware.generation_id {
        line.add("-device", format!("vmgenid,guid={}", uuid(id)));
    }
    if hardware.machine.is_i440fx() {
        line.add("-device", "ahci,id=ahci,addr=0x1b");
    }
    if hardware.disks.iter().any(|disk| disk.is_scsi) {
        line.add("-device", "virtio-scsi-pci,id=scsi,addr=0x1c");
    }
    if devices::has_bridge(hardware) {
        // The root bus of Q35 takes no device while the guest runs. Behind a bridge, ACPI announces them.
        // An empty bridge would get no addresses for them. OVMF reserves these only for one with SHPC.
        let room = "io-reserve=4K,mem-reserve=2M,pref64-reserve=2M";
        line.add(
            "-device",
            format!("pci-bridge,id={},addr=0x18,chassis_nr=1,shpc=on,{room}", devices::BRIDGE),
        );
    }
    if hardware.has_guest_agent {
        line.add("-chardev", format!("socket,id={GUEST_AGENT},path={GUEST_AGENT},server=on,wait=off"));
        line.add("-device", "virtio-serial-pci,addr=0x19,max_ports=2");
        line.add(
            "-device",
            format!("virtserialport,id=agent-port,chardev={GUEST_AGENT},name=org.qemu.guest_agent.0"),
        );
        line.add("-device", format!("virtio-balloon-pci,id={BALLOON},addr=0x1d"));
    }
    if has_seed(hardware) {
        // After all other disks, so that it does not take the name of one in the guest.
        let bus = match hardware.machine.is_i440fx() {
            true => "pci.0",
            false if hardware.has_hotplug => devices::BRIDGE,
            false => "pcie.0",
        };
        line.add(
            "-blockdev",
            json!({"driver": "file", "node-name": SEED, "filename": SEED, "read-only": true}),
        );
        let device = if hardware.cloud_init.is_on_usb {
            format!("usb-storage,drive={SEED},serial={SEED},bus=usb.0,removable=on")
        } else {
            format!("virtio-blk-pci,drive={SEED},serial={SEED},bus={bus},addr=0x1e")
        };
        line.add("-device", device);
    }
    if hardware.has_watchdog {
        line.add("-device", "i6300esb,addr=0x1a");
        // This process ends the guest, so that it counts as a failure.
        line.add("-action", "watchdog=none");
    }
    if hardware.tpm.is_some() {
        line.add("-chardev", format!("socket,id=swtpm,path={TPM}"));
        line.add("-tpmdev", "emulator,id=tpm,chardev=swtpm");
        line.add("-device", "tpm-tis,tpmdev=tpm");
    }
}

fn add_disks(line: &mut Line, pinned: &Hardware) {
    line.add("-object", "iothread,id=io");
    for (index, (slot, disk)) in pinned.disk_slots().enumerate() {
        let name = disk_name(slot.into());
        if is_vhost(pinned, disk) {
            line.add("-chardev", format!("socket,id={name},path={name}"))
        } else {
            devices::nodes(&name, disk.kind).iter().for_each(|node| line.add("-blockdev", node))
        }
        let mut device = devices::disk(pinned, slot, disk);
        device["bootindex"] = (index + 1).into();
        line.add("-device", device);
    }
    for &port in &pinned.empty_drives {
        line.add("-device", devices::cd_drive(pinned, port));
    }
}

/// The names of processor models differ between KVM and emulation; flags do not.
fn cpu(hardware: &Hardware, accelerator: Accelerator) -> String {
    let mut flags: String = hardware.cpu_flags().map(|flag| format!(",+{flag}")).collect();
    // The 40 bits of qemu64 do not reach that far. Machines with so much memory have at least 46.
    flags.extend((hardware.memory_mib >= 1_000 << 10).then_some(",phys-bits=46"));
    match (hardware.cpu, accelerator) {
        (CpuModel::Host, Accelerator::Kvm) => "host".to_owned(),
        (CpuModel::Host, Accelerator::Tcg) => "max".to_owned(),
        // Without `enforce`, QEMU drops what the machine lacks, even from a guest that arrives and uses it.
        _ => format!("qemu64{flags},-svm,enforce"),
    }
}

#[derive(Default)]
struct Line(Vec<String>);

impl Line {
    fn add(&mut self, option: &str, value: impl ToString) {
        self.0.extend([option.to_owned(), value.to_string()]);
    }
}

fn uuid(number: u128) -> String {
    let hex = format!("{number:032x}");
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}

/// Whether the files of the firmware are installed.
pub fn has_uefi() -> bool {
    has_uefi_files(false)
}

pub(crate) fn has_uefi_files(has_secure_boot: bool) -> bool {
    uefi_files(has_secure_boot).iter().all(|path| Path::new(path).exists())
}

/// The firmware, and the variables of a new machine.
pub fn uefi_files(has_secure_boot: bool) -> [&'static str; 2] {
    if has_secure_boot { SECURE_UEFI } else { [UEFI, UEFI_VARIABLES] }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_ha::Incarnation;
    use cairn_mon_api::hardware::{DiskKind, Forward, ImageId, Kernel, Mac, Net, Protocol};
    use cairn_types::PoolId;

    fn taps() -> BTreeMap<u8, RawFd> {
        [(0, 7)].into()
    }

    fn whole(firmware: Firmware) -> Start {
        let image = |name: &str| ImageId { pool: PoolId(1), name: name.to_owned(), id: None };
        let disk = |kind| Disk::new(image("any"), kind);
        let forward = Forward { protocol: Protocol::Tcp, host_port: 2222, guest_port: 22 };
        Start {
            vm: "web".parse().unwrap(),
            incarnation: Incarnation(42),
            boot: String::new(),
            hides_arch_capabilities: false,
            hardware: Hardware {
                cpus: 2,
                firmware,
                disks: [DiskKind::Disk, DiskKind::Cdrom, DiskKind::ReadOnly].map(disk).into(),
                nets: vec![
                    Net::new(Mac([2, 0, 0, 0, 0, 1]), Link::Bridge("br0".into())),
                    Net::new(Mac([2, 0, 0, 0, 0, 2]), Link::User { forwards: vec![forward] }),
                ],
                kernel: Some(Kernel {
                    image: image("kernel"),
                    initrd: None,
                    append: "console=ttyS0, quiet".into(),
                }),
                ..Hardware::new(0x1234_5678_9abc_def0_1122_3344_5566_7788)
            },
        }
    }

    #[test]
    fn processors_have_their_flags_or_do_not_start() {
        let common = "qemu64,+aes,+cx16,+lahf-lm,+pclmulqdq,+popcnt,+sse4.1,+sse4.2,+ssse3,-svm,enforce";
        assert_eq!(cpu(&Hardware::new(1), Accelerator::Kvm), common);
        let v3 = cpu(
            &Hardware { cpu: CpuModel::V3, cpu_extras: ["ssbd".into()].into(), ..Hardware::new(1) },
            Accelerator::Kvm,
        );
        assert!(v3.contains(",+ssbd,"), "{v3}");
        assert!(v3.contains(",+avx2,") && !v3.contains("avx512") && v3.ends_with(",enforce"), "{v3}");
    }

    #[test]
    fn each_part_of_the_hardware_is_on_the_command_line() {
        let arguments = arguments(&whole(Firmware::Bios), Accelerator::Tcg, true, &taps());
        let has = |option: &str, value: &str| {
            let is_there = arguments.windows(2).any(|pair| pair[0] == option && pair[1].contains(value));
            assert!(is_there, "{option} {value}: {arguments:?}");
        };
        has("-uuid", "12345678-9abc-def0-1122-334455667788");
        has("-machine", "pc-q35-7.2");
        has("-accel", "tcg");
        has("-netdev", r#""fd":"7""#);
        has("-netdev", "tcp::2222-:22");
        has("-device", r#""mac":"02:00:00:00:00:01""#);
        has("-device", r#""bus":"ide.0","drive":"disk1""#);
        has("-append", "console=ttyS0, quiet");
        has("-incoming", "defer");
        assert!(!arguments.contains(&"pvpanic".to_owned()), "an existing VM keeps its hardware");
        assert!(arguments.contains(&"-S".to_owned()));
        has("-device", r#""physical_block_size":512"#);
        assert!(!["vhost-user", "memfd", "queue_reset"].iter().any(|new| arguments.concat().contains(new)));
    }

    #[test]
    fn a_device_keeps_its_address_when_others_go() {
        let mut start = whole(Firmware::Bios);
        start.hardware.remove_disk(0);
        start.hardware.remove_disk(1);
        start.hardware.set_net(0, None);
        let line = arguments(&start, Accelerator::Tcg, false, &taps());
        let device = |id: &str| {
            line.iter()
                .filter_map(|it| it.parse::<serde_json::Value>().ok())
                .find(|it| it["id"] == id)
                .unwrap()
        };
        assert_eq!([&device("disk2-device")["addr"], &device("net1-device")["addr"]], ["0x6", "0x11"]);
        assert_eq!(device("sata0"), json!({"driver": "ide-cd", "bus": "ide.0", "id": "sata0"}));
    }

    #[test]
    fn windows_is_enlightened_only_by_kvm() {
        let mut start = whole(Firmware::Bios);
        start.hardware.os = Os::Windows;
        let has =
            |accelerator| arguments(&start, accelerator, false, &taps()).concat().contains(",hv-time=on");
        assert_eq!([Accelerator::Kvm, Accelerator::Tcg].map(has), [true, false]);
    }

    #[test]
    fn the_hosts_model_loses_the_flags_that_its_guest_must_not_have() {
        let mut start = Start { hides_arch_capabilities: true, ..whole(Firmware::Bios) };
        start.hardware.cpu = CpuModel::Host;
        start.hardware.cpu_flags_off.insert("hle".into());
        let line = arguments(&start, Accelerator::Kvm, false, &taps());
        let cpu = &line[line.iter().position(|it| it == "-cpu").unwrap() + 1];
        assert!(cpu.starts_with("host") && cpu.ends_with(",-hle,-arch-capabilities"), "{cpu}");
    }

    #[test]
    fn vhost_serves_disks_and_bridged_cards() {
        let mut start = whole(Firmware::Bios);
        (start.hardware.disk_transport, start.hardware.has_vhost_net) = (DiskTransport::VhostUser, true);
        let line = arguments_with(&start, Accelerator::Kvm, false, &taps(), true).concat();
        let counts = ["vhost-user-blk-pci", "ide-cd", "share=on", r#""vhost":true"#]
            .map(|it| line.matches(it).count());
        assert_eq!(counts, [2, 1, 1, 1], "{line}");
        let without = arguments_with(&start, Accelerator::Kvm, false, &taps(), false).concat();
        assert_eq!(
            line.replace(r#""vhost":true"#, r#""vhost":false"#),
            without,
            "the guest has the same devices on each machine"
        );
    }
}
