//! VMs with their hardware.

use super::firewall::VmFirewall;
use super::guests::{self, Guest, GuestSetup};
use super::vms::Vm;
use crate::name::ImageName;
use cairn_client::{Client, image};
use cairn_ha::VmName;
use cairn_mon_api::hardware::{Disk, DiskKind, Hold, ImageId, Link, Net};
use cairn_mon_api::{Hardware, VmOutline, WholeVm};
use cairn_mon_client::{CallError, MonClient};
use cairn_types::OsdMap;
use futures_util::future::join_all;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;
use utoipa::ToSchema;

/// Longest wait for the size of a disk. A VM must be shown while its pool is down.
const SIZE_TIMEOUT: Duration = Duration::from_secs(2);

/// A VM in a list.
#[derive(Debug, Serialize, ToSchema)]
pub struct ListedVm {
    /// Where it runs.
    #[serde(flatten)]
    pub vm: Vm,
    /// Memory of the guest in bytes.
    pub memory: Option<u64>,
    /// Number of processors.
    pub cpus: Option<u16>,
    /// Whether it is only cloned.
    pub template: bool,
    /// Why it cannot start: `template`, `mirror` or `rollback`.
    pub hold: Option<&'static str>,
    /// Whether it was made from the archive of a container.
    pub container: bool,
    /// Whether its guest lacks a change.
    pub has_pending: bool,
    /// VMs with a higher one are placed and started first.
    pub priority: i32,
    /// Failures in a row on one machine before it starts on another one.
    pub max_restart: u8,
    /// Machines that it leaves for failures before it is given up.
    pub max_relocate: u8,
    /// Its IP addresses, as its guest agent says.
    pub addresses: Vec<String>,
    /// In the list: since when its guest has run without a break, across live migrations, in milliseconds since 1970.
    pub up_since_ms: Option<u64>,
    /// Its tags.
    pub tags: Vec<String>,
    /// It waits while VMs with a lower number boot.
    pub start_order: Option<u16>,
    /// Seconds for which VMs with a higher number wait when it runs.
    pub start_delay_s: u16,
}

/// All that is known of a VM.
#[derive(Debug, Serialize, ToSchema)]
pub struct VmDetail {
    /// What the list has.
    #[serde(flatten)]
    pub listed: ListedVm,
    /// Text of its owner.
    pub notes: String,
    /// The test of its service, such as `http:80/health`.
    pub probe: Option<String>,
    /// Its source filter and its rules.
    pub firewall: VmFirewall,
    /// Its last start or interruption.
    pub timeline: Vec<VmMoment>,
    /// The changes that its guest does not have yet.
    pub pending: Vec<String>,
    /// Why a live change has failed.
    pub pending_reason: Option<String>,
    /// Share of a disk that was copied to another pool.
    pub moved_percent: Option<u8>,
    /// What it has now.
    pub current: VmHardware,
    /// What it has after its next start, if that differs.
    pub next: Option<VmHardware>,
}

/// A step of a start or an interruption.
#[derive(Debug, Serialize, ToSchema)]
pub struct VmMoment {
    /// Milliseconds since 1970.
    pub at_ms: u64,
    /// What happened.
    pub what: String,
}

/// What a VM is made of.
#[derive(Debug, Serialize, ToSchema)]
pub struct VmHardware {
    /// Its identifier in the firmware, in hexadecimal digits.
    pub uuid: String,
    /// Number of processors.
    pub cpus: u16,
    /// Their model.
    pub cpu: &'static str,
    /// Bytes.
    pub memory: u64,
    /// QEMU's machine type.
    pub machine_type: String,
    /// `linux`, `windows` or `other`.
    pub os: &'static str,
    /// `bios` or `uefi`.
    pub firmware: &'static str,
    /// Whether the firmware starts only signed systems.
    pub secure_boot: bool,
    /// The image with the state of its TPM.
    pub tpm: Option<String>,
    /// Whether it has a channel for the guest agent.
    pub guest_agent: bool,
    /// Whether it has a watchdog.
    pub watchdog: bool,
    /// Whether its kernel can report a panic.
    pub panic_device: bool,
    /// Whether it takes disks and cards while it runs.
    pub hotplug: bool,
    /// Whether it is only cloned.
    pub template: bool,
    /// Whether it was made from the archive of a container.
    pub container: bool,
    /// `vhost-user` or `nbd`.
    pub disk_transport: &'static str,
    /// The image with a kernel that is started directly.
    pub kernel: Option<String>,
    /// Number of CD drives without a CD.
    pub empty_drives: usize,
    /// Disks and CDs in boot order.
    pub disks: Vec<VmDisk>,
    /// Network cards.
    pub nets: Vec<VmCard>,
    /// How its operating system is set up.
    pub guest: GuestSetup,
    /// Flags that its processors got at their last start, beyond their model.
    pub cpu_flags: Vec<String>,
    /// Flags that are removed from its processors.
    pub cpu_flags_off: Vec<String>,
    /// Its VM generation ID.
    pub vmgenid: Option<String>,
}

/// A disk or CD of a VM.
#[derive(Debug, Serialize, ToSchema)]
pub struct VmDisk {
    /// Its name in commands, and its serial number in the guest.
    pub id: String,
    /// Its image, as POOL/NAME.
    pub image: String,
    /// `disk`, `read-only` or `cdrom`.
    pub kind: &'static str,
    /// `virtio` or `sata`.
    pub bus: &'static str,
    /// Bytes, if its pool answers.
    pub size: Option<u64>,
    /// Most operations per second.
    pub iops: Option<u32>,
    /// Most bytes per second.
    pub bandwidth: Option<u64>,
    /// The image to which it is being copied.
    pub moves_to: Option<String>,
}

/// A network card of a VM.
#[derive(Debug, Serialize, ToSchema)]
pub struct VmCard {
    /// Its name in commands.
    pub id: String,
    /// Its address.
    pub mac: String,
    /// `virtio` or `e1000`.
    pub model: &'static str,
    /// None in user mode.
    pub bridge: Option<String>,
    /// The VLAN of its port.
    pub vlan: Option<u16>,
    /// The MTU that the guest is told.
    pub mtu: Option<u16>,
    /// Forwarded ports, such as `tcp:2222:22`.
    pub forwards: Vec<String>,
    /// Ports of the cluster's machines that it may reach from behind NAT, such as `tcp:3142`.
    pub allowed_ports: Vec<String>,
    /// All of it, as the option `net` takes it.
    pub spec: String,
}

impl ListedVm {
    /// Takes its addresses from the result of [`guests::all`].
    pub fn add_addresses(&mut self, guests: &[Guest]) {
        let name = self.vm.name.to_string();
        if let Ok(at) = guests.binary_search_by(|guest| guest.name.cmp(&name)) {
            self.addresses.clone_from(&guests[at].addresses);
        }
    }

    fn new(name: &VmName, vm: &cairn_ha::Vm, outline: Option<&VmOutline>) -> ListedVm {
        let hold = outline.and_then(|it| it.hold.as_ref());
        ListedVm {
            vm: Vm::new(name, vm),
            memory: outline.map(|it| it.memory_mib << 20),
            cpus: outline.map(|it| it.cpus),
            template: hold == Some(&Hold::Template),
            hold: hold.map(Hold::name),
            container: outline.is_some_and(|it| it.is_container),
            has_pending: outline.is_some_and(|it| it.has_pending),
            priority: vm.spec.priority,
            addresses: Vec::new(),
            up_since_ms: outline
                .and_then(|it| it.up_since)
                .filter(|_| vm.placement.occupies().is_some())
                .map(|at| at.0),
            tags: outline.iter().flat_map(|it| it.tags.clone()).collect(),
            start_order: outline.and_then(|it| it.startup.order),
            start_delay_s: outline.map_or(0, |it| it.startup.delay_s),
            max_restart: vm.spec.max_restart,
            max_relocate: vm.spec.max_relocate,
        }
    }
}

/// All VMs.
pub async fn list(mon: &MonClient) -> Result<Vec<ListedVm>, CallError> {
    let (state, outlines, nodes) = tokio::try_join!(mon.vms(), mon.vm_outlines(), mon.node_reports())?;
    let guests = guests::all(&nodes);
    let outlines: BTreeMap<_, _> = outlines.iter().map(|outline| (&outline.name, outline)).collect();
    let mut all: Vec<_> =
        state.vms.iter().map(|(name, vm)| ListedVm::new(name, vm, outlines.get(name).copied())).collect();
    all.iter_mut().for_each(|vm| vm.add_addresses(&guests));
    Ok(all)
}

impl VmDetail {
    /// Describes a VM, without the sizes of its disks.
    pub fn new(name: &VmName, whole: &WholeVm, map: &OsdMap) -> VmDetail {
        let (running, timeline) = (whole.running.as_ref(), whole.vm.placement.describe_timeline());
        VmDetail {
            probe: whole.hardware.probe.as_ref().map(ToString::to_string),
            notes: whole.hardware.notes.clone(),
            firewall: VmFirewall::new(whole),
            listed: ListedVm::new(name, &whole.vm, Some(&VmOutline::new(name, &whole.hardware, running))),
            timeline: timeline.into_iter().map(|(at, what)| VmMoment { at_ms: at.0, what }).collect(),
            pending: whole.pending().iter().map(ToString::to_string).collect(),
            pending_reason: running.and_then(|it| it.note.as_ref()).map(ToString::to_string),
            moved_percent: running.and_then(|it| it.moved_percent),
            current: VmHardware::new(whole.current(), map),
            next: running.map(|_| VmHardware::new(&whole.hardware, map)),
        }
    }

    /// Asks the pools for the sizes of its disks.
    pub async fn add_sizes(&mut self, client: &Client) {
        let mut asked = Vec::new();
        for hardware in [&mut self.current].into_iter().chain(&mut self.next) {
            for disk in &mut hardware.disks {
                asked.push(tokio::time::timeout(SIZE_TIMEOUT, disk.add_size(client)));
            }
        }
        join_all(asked).await;
    }
}

impl VmDisk {
    async fn add_size(&mut self, client: &Client) {
        if let Some((pool, name)) = self.image.split_once('/')
            && let Ok(pool) = client.pool(pool).await
        {
            self.size = image::info(&pool, name).await.ok().map(|info| info.size);
        }
    }
}

impl VmHardware {
    fn new(hardware: &Hardware, map: &OsdMap) -> VmHardware {
        let name = |image: &ImageId| ImageName::of(image, map).to_string();
        let disk = |(slot, disk): (u8, &Disk)| VmDisk {
            id: format!("disk{slot}"),
            image: name(&disk.image),
            kind: match disk.kind {
                DiskKind::Disk => "disk",
                DiskKind::ReadOnly => "read-only",
                DiskKind::Cdrom => "cdrom",
            },
            bus: disk.bus().name(),
            size: None,
            iops: disk.limits.iops,
            bandwidth: disk.limits.bytes_per_s,
            moves_to: disk.moves_to.as_ref().map(name),
        };
        let card = |(slot, net): (u8, &Net)| VmCard {
            id: format!("net{slot}"),
            mac: net.mac.to_string(),
            model: net.model.name(),
            bridge: net.bridge().cloned(),
            vlan: net.vlan,
            mtu: net.mtu,
            forwards: match &net.link {
                Link::User { forwards } => forwards.iter().map(ToString::to_string).collect(),
                Link::Bridge(_) => Vec::new(),
            },
            allowed_ports: net.allowed_ports.iter().map(ToString::to_string).collect(),
            spec: net.to_string(),
        };
        VmHardware {
            uuid: format!("{:032x}", hardware.uuid),
            cpus: hardware.cpus,
            cpu: hardware.cpu.name(),
            memory: hardware.memory_mib << 20,
            machine_type: hardware.machine.to_string(),
            os: hardware.os.name(),
            firmware: hardware.variables().map_or("bios", |_| "uefi"),
            secure_boot: hardware.has_secure_boot,
            tpm: hardware.tpm.as_ref().map(name),
            guest_agent: hardware.has_guest_agent,
            watchdog: hardware.has_watchdog,
            panic_device: hardware.has_panic_device,
            hotplug: hardware.has_hotplug,
            guest: GuestSetup::new(hardware),
            cpu_flags: hardware.cpu_extras.iter().cloned().collect(),
            cpu_flags_off: hardware.cpu_flags_off.iter().cloned().collect(),
            vmgenid: hardware.generation_id.map(|id| format!("{id:032x}")),
            template: hardware.hold == Some(Hold::Template),
            container: hardware.is_container,
            disk_transport: hardware.disk_transport.name(),
            kernel: hardware.kernel.as_ref().map(|kernel| name(&kernel.image)),
            empty_drives: hardware.empty_drives.len(),
            disks: hardware.disk_slots().map(disk).collect(),
            nets: hardware.net_slots().map(card).collect(),
        }
    }
}
