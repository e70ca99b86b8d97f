//! QEMU's command line.
//!
//! QEMU runs in the directory of the VM, so all paths there are relative. PCI addresses are fixed: guests name
//! their network cards after them, and another disk must not change these names.

use super::network::port;
use crate::run_dir::Start;
use cairn_mon_api::Hardware;
use cairn_mon_api::hardware::{CpuModel, DiskKind, DiskTransport, Firmware, Forward, Link};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::path::Path;

/// The program.
pub const PROGRAM: &str = "qemu-system-x86_64";
/// Environment variable that selects the accelerator: `kvm` or `tcg`.
pub const ACCELERATOR_ENV: &str = "CAIRN_VM_ACCEL";

/// Socket of QEMU's control connection.
pub const QMP: &str = "qmp";
/// Socket of the serial console, for this process only.
pub const SERIAL: &str = "serial";
/// Socket of the screen, by the VNC protocol.
pub const VNC: &str = "vnc";
/// Socket at which this process serves the disks.
pub const DISKS: &str = "disks";
/// Socket at which it serves the firmware's variables.
pub(crate) const NVRAM: &str = "nvram";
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

/// Entries of a disk's queue with vhost-user. A migration needs the same on both machines.
pub(crate) const QUEUE_LEN: u16 = 256;
/// Queues of such a disk. One thread serves all, so more would only cost file descriptors.
const QUEUES_MAX: u16 = 8;

const FIRST_DISK_SLOT: usize = 0x4;
const FIRST_NET_SLOT: usize = 0x10;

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
pub(crate) fn is_vhost(hardware: &Hardware, kind: DiskKind) -> bool {
    hardware.disk_transport == DiskTransport::VhostUser && kind != DiskKind::Cdrom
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
/// guest comes from another machine.
pub fn arguments(start: &Start, accelerator: Accelerator, is_incoming: bool) -> Vec<String> {
    let has_vhost_net =
        start.hardware.has_vhost_net && accelerator == Accelerator::Kvm && can_open("/dev/vhost-net");
    arguments_with(start, accelerator, is_incoming, has_vhost_net)
}

fn arguments_with(
    start: &Start,
    accelerator: Accelerator,
    is_incoming: bool,
    has_vhost_net: bool,
) -> Vec<String> {
    let Start { vm, hardware, .. } = start;
    let mut line = Line::default();
    line.add("-name", format!("guest={vm}"));
    line.add("-uuid", uuid(hardware.uuid));
    let accel = accelerator.name();
    let mut machine = format!("{},accel={accel}", hardware.machine);
    if let Firmware::Uefi { .. } = hardware.firmware {
        let code = json!({"driver": "file", "node-name": "firmware", "filename": UEFI, "read-only": true});
        line.add("-blockdev", code);
        let mut variables = nbd(VARIABLES, false);
        variables["server"]["path"] = NVRAM.into();
        line.add("-blockdev", variables);
        machine += &format!(",pflash0=firmware,pflash1={VARIABLES}");
    }
    if hardware.disks.iter().any(|disk| is_vhost(hardware, disk.kind)) {
        line.add("-object", format!("memory-backend-memfd,id=ram,size={}M,share=on", hardware.memory_mib));
        machine += ",memory-backend=ram";
    }
    line.add("-machine", machine);
    line.add("-cpu", cpu(hardware.cpu, accelerator));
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
    line.add("-global", "ICH9-LPC.disable_s3=1");
    line.add("-global", "ICH9-LPC.disable_s4=1");
    line.add("-chardev", format!("socket,id=qmp,path={QMP},server=on,wait=off"));
    line.add("-mon", "chardev=qmp,mode=control");
    line.add("-chardev", format!("socket,id=serial,path={SERIAL},server=on,wait=off"));
    line.add("-device", "isa-serial,chardev=serial");
    line.add("-display", "none");
    line.add("-vnc", format!("unix:{VNC}"));
    line.add("-device", "VGA,addr=0x1");
    line.add("-device", "qemu-xhci,id=usb,addr=0x2");
    // Unlike a mouse, it points where the pointer of the VNC client is.
    line.add("-device", "usb-tablet,bus=usb.0");
    line.add("-device", "virtio-rng-pci,addr=0x3");
    if hardware.has_panic_device {
        line.add("-device", "pvpanic");
        // QEMU would end. The guest may want to write a dump or to reboot.
        line.add("-action", "panic=none");
    }
    add_disks(&mut line, hardware);
    add_nets(&mut line, start, has_vhost_net);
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

fn add_disks(line: &mut Line, hardware: &Hardware) {
    line.add("-object", "iothread,id=io");
    let mut cdroms = 0;
    for (index, disk) in hardware.disks.iter().enumerate() {
        let name = disk_name(index);
        if is_vhost(hardware, disk.kind) {
            line.add("-chardev", format!("socket,id={name},path={name}"));
            let device = json!({
                "driver": "vhost-user-blk-pci", "chardev": name, "id": format!("{name}-device"),
                "bootindex": index + 1, "addr": slot(FIRST_DISK_SLOT + index),
                "num-queues": hardware.cpus.min(QUEUES_MAX), "queue-size": QUEUE_LEN,
            });
            line.add("-device", device);
            continue;
        }
        if disk.kind == DiskKind::Disk {
            let first = connection_name(&name, "first");
            line.add("-blockdev", connection(&name, &first));
            line.add("-blockdev", growable(&name, &first));
        } else {
            line.add("-blockdev", nbd(&name, true));
        }
        let mut device = json!({"drive": name, "id": format!("{name}-device"), "bootindex": index + 1});
        let more = match disk.kind {
            DiskKind::Cdrom => {
                cdroms += 1;
                json!({"driver": "ide-cd", "bus": format!("ide.{}", cdroms - 1)})
            }
            DiskKind::Disk | DiskKind::ReadOnly => json!({
                "driver": "virtio-blk-pci", "addr": slot(FIRST_DISK_SLOT + index), "serial": name,
                "iothread": "io", "write-cache": "on", "physical_block_size": hardware.physical_block_bytes(),
                // A guest would give up its file system after an error. It waits until the disk is back.
                "werror": "stop", "rerror": "stop",
            }),
        };
        merge(&mut device, more);
        line.add("-device", device);
    }
}

fn add_nets(line: &mut Line, start: &Start, has_vhost_net: bool) {
    let vhost = if has_vhost_net { ",vhost=on" } else { "" };
    for (index, net) in start.hardware.nets.iter().enumerate() {
        let id = format!("net{index}");
        line.add(
            "-netdev",
            match &net.link {
                Link::Bridge(_) => {
                    format!(
                        "tap,id={id},ifname={},script=no,downscript=no{vhost}",
                        port(start.incarnation, index)
                    )
                }
                Link::User { forwards } => {
                    let forward = |it: &Forward| {
                        format!(",hostfwd={}::{}-:{}", it.protocol, it.host_port, it.guest_port)
                    };
                    format!("user,id={id}{}", forwards.iter().map(forward).collect::<String>())
                }
            },
        );
        let mut device = json!({
            "driver": "virtio-net-pci", "netdev": id, "mac": net.mac.to_string(),
            "addr": slot(FIRST_NET_SLOT + index), "romfile": "",
        });
        if start.hardware.has_vhost_net {
            // The vhost-net of older kernels lacks it, and a guest that has it could not migrate there.
            device["queue_reset"] = false.into();
        }
        line.add("-device", device);
    }
}

/// The names of processor models differ between KVM and emulation; flags do not.
fn cpu(model: CpuModel, accelerator: Accelerator) -> String {
    let flags: String = model.flags().map(|flag| format!(",+{flag}")).collect();
    match (model, accelerator) {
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

/// A disk that this process serves. It waits as long as the process exists: the lease decides, not QEMU.
fn nbd(name: &str, is_read_only: bool) -> Value {
    json!({
        "driver": "nbd", "node-name": name, "read-only": is_read_only, "export": name,
        "server": {"type": "unix", "path": DISKS}, "reconnect-delay": 86_400, "open-timeout": 30,
        "cache": {"direct": true, "no-flush": false}, "discard": "unmap", "detect-zeroes": "unmap",
    })
}

pub(super) fn connection_name(disk: &str, which: impl std::fmt::Display) -> String {
    format!("{disk}-{which}")
}

pub(super) fn connection(disk: &str, name: &str) -> Value {
    let mut node = nbd(disk, false);
    node["node-name"] = name.into();
    node
}

/// A disk whose connection can be replaced while the guest runs.
pub(super) fn growable(disk: &str, connection: &str) -> Value {
    json!({
        "driver": "raw", "node-name": disk, "file": connection,
        "cache": {"direct": true, "no-flush": false}, "discard": "unmap",
    })
}

fn slot(number: usize) -> String {
    format!("{number:#x}")
}

fn merge(device: &mut Value, more: Value) {
    if let (Value::Object(device), Value::Object(more)) = (device, more) {
        device.extend(more);
    }
}

fn uuid(number: u128) -> String {
    let hex = format!("{number:032x}");
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}

/// Whether the files of the firmware are installed.
pub fn has_uefi() -> bool {
    [UEFI, UEFI_VARIABLES].iter().all(|path| Path::new(path).exists())
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_ha::Incarnation;
    use cairn_mon_api::hardware::{Disk, ImageId, Kernel, Mac, Net, Protocol};
    use cairn_types::PoolId;

    fn whole(firmware: Firmware) -> Start {
        let image = |name: &str| ImageId { pool: PoolId(1), name: name.to_owned(), id: None };
        let disk = |kind| Disk::new(image("any"), kind);
        let forward = Forward { protocol: Protocol::Tcp, host_port: 2222, guest_port: 22 };
        Start {
            vm: "web".parse().unwrap(),
            incarnation: Incarnation(42),
            boot: String::new(),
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
        assert_eq!(cpu(CpuModel::Common, Accelerator::Kvm), common);
        let v3 = cpu(CpuModel::V3, Accelerator::Kvm);
        assert!(v3.contains(",+avx2,") && !v3.contains("avx512") && v3.ends_with(",enforce"), "{v3}");
    }

    #[test]
    fn each_part_of_the_hardware_is_on_the_command_line() {
        let arguments = arguments(&whole(Firmware::Bios), Accelerator::Tcg, true);
        let has = |option: &str, value: &str| {
            let is_there = arguments.windows(2).any(|pair| pair[0] == option && pair[1].contains(value));
            assert!(is_there, "{option} {value}: {arguments:?}");
        };
        has("-uuid", "12345678-9abc-def0-1122-334455667788");
        has("-machine", "pc-q35-7.2,accel=tcg");
        has("-netdev", "ifname=cvm42n0,script=no");
        has("-netdev", "hostfwd=tcp::2222-:22");
        has("-device", r#""mac":"02:00:00:00:00:01""#);
        has("-device", r#""bus":"ide.0","drive":"disk1""#);
        has("-append", "console=ttyS0, quiet");
        has("-incoming", "defer");
        assert!(!arguments.contains(&"pvpanic".to_owned()), "an existing VM keeps its hardware");
        assert!(arguments.contains(&"-S".to_owned()));
        has("-device", r#""physical_block_size":512"#);
        assert!(!["vhost", "memfd", "queue_reset"].iter().any(|new| arguments.concat().contains(new)));
    }

    #[test]
    fn vhost_serves_disks_and_bridged_cards() {
        let mut start = whole(Firmware::Bios);
        (start.hardware.disk_transport, start.hardware.has_vhost_net) = (DiskTransport::VhostUser, true);
        let line = arguments_with(&start, Accelerator::Kvm, false, true).concat();
        let counts =
            ["vhost-user-blk-pci", "ide-cd", "share=on", "vhost=on"].map(|it| line.matches(it).count());
        assert_eq!(counts, [2, 1, 1, 1], "{line}");
        let without = arguments_with(&start, Accelerator::Kvm, false, false).concat();
        assert_eq!(line.replace(",vhost=on", ""), without, "the guest has the same devices on each machine");
    }
}
