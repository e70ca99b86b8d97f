//! The options that a VM gets when it is created, and that can be changed later.

use super::prelude::*;
use super::target::Target;
use super::vm::{Placed, placed};
use super::vm_owner::{NOBODY, owner, set_owner};
use crate::dependants::leads_to;
use crate::document::vms::{LeaveHow, RestartWhen};
use crate::local::device::random_uuid;
use crate::name::ImageName;
use cairn_client::image;
use cairn_ha::{Spec, VmName};
use cairn_mon_api::hardware::{CpuModel, Disk, DiskKind, DiskTransport, ImageId, MachineType, Net};
use cairn_mon_api::{Hardware, VmCommand, VmPatch, WholeVm};
use cairn_mon_client::CallError;
use cairn_types::Level;
use cairn_wire::ErrorCode;

/// Attempts to change a VM that others change at the same time.
const ATTEMPTS: usize = 8;
const CPUS: u16 = 2;

/// A field here is an option of `vm create` and `vm set`, a field of their routes, and a word in their audit entries.
#[derive(clap::Args)]
pub(super) struct Settings {
    /// Memory of the guest; a new one has 2GiB
    #[arg(long, value_name = "SIZE", value_parser = text::parse_large_size)]
    memory: Option<u64>,
    /// Number of processors; a new one has 2
    #[arg(long, value_name = "NUMBER")]
    cpus: Option<u16>,
    /// Instructions that its processors have; a new one has x86-64-v2
    #[arg(long, value_name = "MODEL")]
    cpu: Option<Cpu>,
    /// QEMU's machine type; a new one has pc-q35-7.2
    #[arg(long, value_name = "TYPE")]
    machine_type: Option<MachineType>,
    /// Whether its kernel can report a panic; a new one can
    #[arg(long, value_name = "SWITCH")]
    panic_device: Option<Switch>,
    /// How its disks are attached; a new one has vhost-user
    #[arg(long, value_name = "TRANSPORT")]
    disk_transport: Option<Transport>,
    /// Physical block size that its disks report; a new one has 4KiB
    #[arg(long, value_name = "BLOCK")]
    physical_block: Option<Block>,
    /// Whether its network cards use vhost-net where the machine has it; those of a new one do
    #[arg(long, value_name = "SWITCH")]
    vhost_net: Option<Switch>,
    /// Whether to start it again after a failure, elsewhere if necessary
    #[arg(long, value_name = "WHEN")]
    restart: Option<RestartWhen>,
    /// VMs with a higher priority are placed and started first
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    priority: Option<i32>,
    /// Failures in a row on one machine before it is started on another one
    #[arg(long, value_name = "NUMBER")]
    max_restart: Option<u8>,
    /// Machines that it leaves for failures before it is given up
    #[arg(long, value_name = "NUMBER")]
    max_relocate: Option<u8>,
    /// What happens when its machine goes into maintenance
    #[arg(long, value_name = "HOW")]
    maintenance: Option<LeaveHow>,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Cpu {
    /// SSE4.2 and AES, which nearly every machine has
    #[value(name = "x86-64-v2", alias = "common")]
    V2,
    /// Also AVX2; RHEL 10 needs it
    #[value(name = "x86-64-v3")]
    V3,
    /// Also AVX-512
    #[value(name = "x86-64-v4")]
    V4,
    /// All of its machine; it cannot be migrated live then
    Host,
}

#[derive(Clone, Copy, PartialEq, clap::ValueEnum)]
enum Switch {
    On,
    Off,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Transport {
    /// Through shared memory, which is faster
    VhostUser,
    /// Through QEMU's block layer
    Nbd,
}

#[derive(Clone, Copy, PartialEq, clap::ValueEnum)]
enum Block {
    #[value(name = "512B", alias = "512")]
    Sector,
    #[value(name = "4KiB", alias = "4096")]
    Page,
}

impl Settings {
    /// A new VM, as yet without images. What is wrong is better said before gigabytes are copied.
    pub(super) async fn new_vm(&self, admin: &Admin, nets: Vec<Net>) -> anyhow::Result<(Hardware, Spec)> {
        let level = admin.mon().osd_map().await?.levels.cluster;
        let mut hardware = Hardware { cpus: CPUS, nets, ..Hardware::new(u128::from_le_bytes(random_uuid())) };
        if level > Level::FIRST {
            hardware.has_panic_device = true;
            hardware.disk_transport = DiskTransport::VhostUser;
            hardware.has_4k_blocks = true;
            hardware.has_vhost_net = true;
        }
        let mut spec = Spec::default();
        self.apply(&mut hardware, &mut spec);
        hardware.check().map_err(invalid)?;
        if hardware.level() > level {
            bail!("this hardware needs cluster level {}: run `cairn upgrade finish` first", hardware.level());
        }
        Ok((hardware, spec))
    }

    /// Sets what was given, and leaves the rest.
    fn apply(&self, hardware: &mut Hardware, spec: &mut Spec) {
        let Settings {
            memory,
            cpus,
            cpu,
            ref machine_type,
            panic_device,
            disk_transport,
            physical_block,
            vhost_net,
            restart,
            priority,
            max_restart,
            max_relocate,
            maintenance,
        } = *self;
        hardware.memory_mib = memory.map_or(hardware.memory_mib, |bytes| bytes >> 20);
        hardware.cpus = cpus.unwrap_or(hardware.cpus);
        hardware.cpu = match cpu {
            None => hardware.cpu,
            Some(Cpu::V2) => CpuModel::Common,
            Some(Cpu::V3) => CpuModel::V3,
            Some(Cpu::V4) => CpuModel::V4,
            Some(Cpu::Host) => CpuModel::Host,
        };
        if let Some(machine) = machine_type {
            hardware.machine = machine.clone();
        }
        hardware.has_panic_device = panic_device.map_or(hardware.has_panic_device, |it| it == Switch::On);
        hardware.disk_transport = match disk_transport {
            None => hardware.disk_transport,
            Some(Transport::VhostUser) => DiskTransport::VhostUser,
            Some(Transport::Nbd) => DiskTransport::Nbd,
        };
        hardware.has_4k_blocks = physical_block.map_or(hardware.has_4k_blocks, |it| it == Block::Page);
        hardware.has_vhost_net = vhost_net.map_or(hardware.has_vhost_net, |it| it == Switch::On);
        spec.restart = restart.map_or(spec.restart, Into::into);
        spec.priority = priority.unwrap_or(spec.priority);
        spec.max_restart = max_restart.unwrap_or(spec.max_restart);
        spec.max_relocate = max_relocate.unwrap_or(spec.max_relocate);
        spec.leave = maintenance.map_or(spec.leave, Into::into);
    }
}

/// Returns a disk for a VM from an image that exists. What one VM writes, no other may have.
pub(super) async fn existing(
    admin: &Admin,
    vm: &VmName,
    name: &ImageName,
    kind: DiskKind,
) -> anyhow::Result<Disk> {
    // A VM shows its user what is on an image, as a download does.
    admin.require(POOLS, Some(&name.pool))?;
    super::target::check_plain_pool(&name.pool)?;
    let target = Target::find(admin, name).await?;
    image::info(&target.pool, &name.image).await?;
    let is_written = |disk: &Disk| {
        disk.kind == DiskKind::Disk && leads_to(&disk.image, &target.pool, &name.image, &target.id)
    };
    for other in target.vms() {
        let writes = admin.mon().vm(&other).await?.hardware.disks.iter().any(is_written);
        let is_repeated = other == *vm && writes == (kind == DiskKind::Disk);
        if !is_repeated && (writes || kind == DiskKind::Disk) {
            bail!("image {name} is in use by VM {other}; take it out there first, or use a clone");
        }
    }
    if owner(&target.pool, &target.id).await?.is_none() && !target.vms().contains(vm) {
        set_owner(&target.pool, &target.id, NOBODY).await?;
    }
    // Older references to it then equal this one.
    target.tell_name(Some(&name.image)).await?;
    Ok(Disk::new(target.reference(), kind))
}

/// Change a VM
///
/// Options that are left out keep their value. Its hardware changes with its next start.
#[derive(clap::Args)]
pub struct Set {
    /// Name of the VM
    name: VmName,
    #[command(flatten)]
    settings: Settings,
    /// Add this image as a disk
    #[arg(long, value_name = "POOL/NAME")]
    attach: Vec<ImageName>,
    /// Take out this disk or CD, as `cairn vm show` names it; the image stays
    #[arg(long, value_name = "POOL/NAME")]
    detach: Vec<ImageName>,
    /// Replace its CDs by this image
    #[arg(long, value_name = "POOL/NAME")]
    iso: Option<ImageName>,
    /// Take out its CDs; the images stay
    #[arg(long, conflicts_with = "iso")]
    eject: bool,
}

impl Set {
    async fn change_disks(&self, admin: &Admin, disks: &mut Vec<Disk>, new: &[Disk]) -> anyhow::Result<()> {
        let map = admin.mon().osd_map().await?;
        for name in &self.detach {
            // A reference may outlive its image, and may still have a former name.
            let found = Target::find(admin, name).await.ok();
            let is_it = |image: &ImageId| {
                found.as_ref().is_some_and(|found| leads_to(image, &found.pool, &name.image, &found.id))
            };
            let at = disks.iter().position(|disk| is_it(&disk.image));
            let at = at.or_else(|| disks.iter().position(|disk| ImageName::of(&disk.image, &map) == *name));
            disks.remove(at.ok_or_else(|| {
                missing(format!("VM {0} has no disk {name}: `cairn vm show {0}` lists them", self.name))
            })?);
        }
        if self.eject || self.iso.is_some() {
            disks.retain(|disk| disk.kind != DiskKind::Cdrom);
        }
        for disk in new {
            if !disks.contains(disk) {
                disks.push(disk.clone());
            }
        }
        Ok(())
    }
}

impl Action for Set {
    const COMMAND: &str = "vm set";
    const RIGHT: &str = VMS;
    type Output = Placed;

    fn subject(&self) -> Option<String> {
        Some(self.name.to_string())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let name = &self.name;
        // An empty patch is valid in HTTP.
        if admin.is_local() && !admin.command().contains(" --") {
            bail!("say what to change, such as `cairn vm set {name} --memory 4GiB`");
        }
        let mut new = Vec::new();
        let cd = self.iso.iter().map(|image| (image, DiskKind::Cdrom));
        for (image, kind) in self.attach.iter().map(|image| (image, DiskKind::Disk)).chain(cd) {
            new.push(existing(admin, name, image, kind).await?);
            let mirror = image::standing(&admin.pool(&image.pool).await?, &image.image).await?.mirror;
            if let Some(mirror) = mirror.filter(|_| kind == DiskKind::Disk) {
                return Err(image::ImageError::IsCopy {
                    image: image.to_string(),
                    source_image: mirror.source,
                }
                .into());
            }
        }
        for _ in 0..ATTEMPTS {
            let WholeVm { vm, hardware: old, .. } = admin.mon().vm(name).await?;
            let (mut hardware, mut spec) = (old.clone(), vm.spec.clone());
            self.settings.apply(&mut hardware, &mut spec);
            self.change_disks(admin, &mut hardware.disks, &new).await?;
            let mut text = format!("VM {name} is changed.");
            if self.settings.memory.is_some() {
                text += &format!(" It has {} of memory.", text::size(hardware.memory_mib << 20));
            }
            if hardware != old && vm.placement.occupies().is_some() {
                text += " Its hardware changes when it is stopped and started again.";
            }
            let command = match admin.has_ids().await? {
                true => VmCommand::Patch(Box::new(VmPatch {
                    vm: name.clone(),
                    before: (old, vm.spec.clone()),
                    after: (hardware, spec),
                })),
                false => VmCommand::Set { vm: name.clone(), hardware: Box::new(hardware), spec },
            };
            match admin.change(Request::Vm(command)).await {
                Err(CallError::Refused { code: ErrorCode::AGAIN, .. }) => {}
                Err(error) => return Err(error.into()),
                Ok(_) => return done(text, placed(name, &vm)),
            }
        }
        bail!("VM {name} is being changed by other requests; retry")
    }
}
