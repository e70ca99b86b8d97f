//! The options that a VM gets when it is created, and that can be changed later.

use super::cd::eject_all;
use super::change::{ChangedVm, check, edit_with, has_no_effect, outcome};
use super::defaults::{new_hardware, renew};
use super::disk::{DiskName, attach, check_settled, home_pool, writable};
use super::guest::{GuestOptions, UserData};
use super::images::existing;
use super::tpm;
use crate::actions::prelude::*;
use crate::document::vms::{LeaveHow, RestartWhen};
use crate::name::ImageName;
use crate::vm::copies::NewImages;
use crate::vm::first_boot;
use cairn_ha::{Spec, VmName};
use cairn_mon_api::Hardware;
use cairn_mon_api::firewall::Network;
use cairn_mon_api::hardware::{
    CpuModel, Disk, DiskKind, DiskTransport, ImageId, MachineType, Net, Os, Probe, parse_tag,
};

/// The least with which Windows 11 installs.
const WINDOWS_MEMORY_MIB: u64 = 4096;

/// A field here is an option of `vm create` and `vm set`, a field of their routes, and a word in their audit entries.
#[derive(clap::Args)]
pub(super) struct Settings {
    /// Memory of the guest; a new VM has 2GiB, or 4GiB for Windows
    #[arg(long, value_name = "SIZE", value_parser = text::parse_large_size)]
    memory: Option<u64>,
    /// Number of vCPUs; a new VM has 2
    #[arg(long, value_name = "NUMBER")]
    cpus: Option<u16>,
    /// CPU model; a new VM has the highest level that all machines support
    #[arg(long, value_name = "MODEL")]
    cpu: Option<Cpu>,
    /// Remove a CPU flag with -NAME, or allow it again with +NAME; may be repeated
    #[arg(long, value_name = "FLAG", value_parser = parse_cpu_flag, value_delimiter = ',', allow_hyphen_values = true)]
    cpu_flag: Vec<CpuFlag>,
    /// QEMU's machine type, of q35 or i440fx; a new VM has pc-q35-7.2
    #[arg(long, value_name = "TYPE")]
    machine_type: Option<MachineType>,
    /// Add a pvpanic device, which reports kernel panics; on for a new VM
    #[arg(long, value_name = "SWITCH")]
    panic_device: Option<Switch>,
    /// Disk transport; a new VM has vhost-user
    #[arg(long, value_name = "TRANSPORT")]
    disk_transport: Option<Transport>,
    /// Physical block size that its disks report; a new VM has 4KiB
    #[arg(long, value_name = "BLOCK")]
    physical_block: Option<Block>,
    /// Use vhost-net where the machine has it; on for a new VM
    #[arg(long, value_name = "SWITCH")]
    vhost_net: Option<Switch>,
    /// Add a channel for the QEMU guest agent; on for a new VM
    #[arg(long, value_name = "SWITCH")]
    guest_agent: Option<Switch>,
    /// Add a watchdog device; on for a new VM
    #[arg(long, value_name = "SWITCH")]
    watchdog: Option<Switch>,
    /// Allow hot-plugging of disks and NICs; on for a new VM. A change renames the NICs in the guest
    #[arg(long, value_name = "SWITCH")]
    hotplug: Option<Switch>,
    /// Add a TPM 2.0; on for a new Windows VM
    #[arg(long, value_name = "SWITCH")]
    tpm: Option<Switch>,
    /// Let it send on bridges only from its own MAC and static addresses, and not act as a DHCP server or router; on for a
    /// new VM
    #[arg(long, value_name = "SWITCH")]
    source_filter: Option<Switch>,
    /// Address or network from which it may send besides its static addresses, or none; may be repeated
    #[arg(long, value_name = "NETWORK", value_parser = parse_source, value_delimiter = ',')]
    allow_source: Vec<Source>,
    /// Guest operating system, which selects the defaults of a new VM
    #[arg(long)]
    os: Option<System>,
    /// Restart policy: whether to restart it after a failure, elsewhere if necessary
    #[arg(long, value_name = "WHEN")]
    restart: Option<RestartWhen>,
    /// VMs with a higher priority are placed and started first
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    priority: Option<i32>,
    /// Consecutive failures on one machine before it is relocated
    #[arg(long, value_name = "NUMBER")]
    max_restart: Option<u8>,
    /// Relocations after failures before HA gives up
    #[arg(long, value_name = "NUMBER")]
    max_relocate: Option<u8>,
    /// What happens when its machine goes into maintenance
    #[arg(long, value_name = "HOW")]
    maintenance: Option<LeaveHow>,
    /// Add a tag, by which commands and backup jobs select it; may be repeated
    #[arg(long, value_parser = parse_tag, value_delimiter = ',')]
    tag: Vec<String>,
    /// Notes about it
    #[arg(long, value_name = "TEXT")]
    notes: Option<String>,
    /// Start order: it waits while VMs with a lower number boot; or none
    #[arg(long, value_name = "NUMBER", value_parser = parse_order)]
    start_order: Option<Order>,
    /// Start delay: seconds for which VMs with a higher start order wait when it runs
    #[arg(long, value_name = "SECONDS")]
    start_delay: Option<u16>,
    /// Test its service every ten seconds: tcp:PORT, http:PORT/PATH, or none. Failures count against its availability
    #[arg(long, value_parser = parse_probe)]
    probe: Option<ProbeChoice>,
}

#[derive(Clone)]
struct ProbeChoice(Option<Probe>);

fn parse_probe(text: &str) -> Result<ProbeChoice, &'static str> {
    (text != "none").then(|| text.parse()).transpose().map(ProbeChoice)
}

#[derive(Clone)]
struct CpuFlag {
    name: String,
    is_off: bool,
}

fn parse_cpu_flag(text: &str) -> Result<CpuFlag, &'static str> {
    let name = text
        .strip_prefix(['-', '+'])
        .ok_or("must begin with - to remove the flag, or + to allow it again")?;
    Ok(CpuFlag { name: name.to_owned(), is_off: text.starts_with('-') })
}

#[derive(Clone, Copy)]
struct Order(Option<u16>);

fn parse_order(text: &str) -> Result<Order, &'static str> {
    (text != "none").then(|| text.parse()).transpose().map(Order).map_err(|_| "must be 0 to 65535, or none")
}

#[derive(Clone, Copy)]
struct Source(Option<Network>);

fn parse_source(text: &str) -> Result<Source, &'static str> {
    (text != "none").then(|| text.parse()).transpose().map(Source)
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Cpu {
    /// SSE4.2 and AES, which nearly every machine has
    #[value(name = "x86-64-v2")]
    V2,
    /// Also AVX2; RHEL 10 needs it
    #[value(name = "x86-64-v3")]
    V3,
    /// Also AVX-512
    #[value(name = "x86-64-v4")]
    V4,
    /// Host CPU passthrough; migrates only between equal processors
    Host,
}

#[derive(Clone, Copy, PartialEq, clap::ValueEnum)]
pub(super) enum Switch {
    On,
    Off,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum System {
    /// virtio disks and cards
    Linux,
    /// SATA, e1000, UEFI with Secure Boot, a TPM, Hyper-V enlightenments and local time
    Windows,
    /// SATA and e1000, for appliances
    Other,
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
    pub(super) fn os(&self) -> Option<Os> {
        self.os.map(|os| match os {
            System::Linux => Os::Linux,
            System::Windows => Os::Windows,
            System::Other => Os::Other,
        })
    }

    pub(super) fn has_memory(&self) -> bool {
        self.memory.is_some()
    }

    pub(super) fn has_tpm(&self) -> Option<bool> {
        self.tpm.map(|it| it == Switch::On)
    }

    async fn check(&self, admin: &Admin) -> anyhow::Result<()> {
        // A machine sends it, to an address that the guest chooses.
        if let Some(ProbeChoice(Some(_))) = self.probe {
            admin.require(NODES, None)?;
        }
        for flag in self.cpu_flag.iter().filter(|flag| flag.is_off) {
            super::defaults::check_cpu_flag(admin, &flag.name).await?;
        }
        Ok(())
    }

    /// A new VM, as yet without images. What is wrong is better said before gigabytes are copied.
    pub(super) async fn new_vm(&self, admin: &Admin, nets: Vec<Net>) -> anyhow::Result<(Hardware, Spec)> {
        let level = admin.mon().osd_map().await?.levels.cluster;
        self.check(admin).await?;
        let mut hardware = Hardware { nets, ..new_hardware(admin).await? };
        hardware.cloud_init.is_on_usb = self.os().is_some_and(|os| os != Os::Linux);
        if self.os() == Some(Os::Windows) {
            hardware.memory_mib = WINDOWS_MEMORY_MIB;
        }
        hardware.firewall.protect_new_vm(level);
        let mut spec = Spec::default();
        self.apply(&mut hardware, &mut spec);
        check(&hardware, level)?;
        Ok((hardware, spec))
    }

    /// Sets what was given, and leaves the rest.
    pub(super) fn apply(&self, hardware: &mut Hardware, spec: &mut Spec) {
        let Settings {
            memory,
            cpus,
            cpu,
            ref cpu_flag,
            ref machine_type,
            panic_device,
            disk_transport,
            physical_block,
            vhost_net,
            guest_agent,
            watchdog,
            hotplug,
            source_filter,
            ref allow_source,
            tpm: _,
            os: _,
            restart,
            priority,
            max_restart,
            max_relocate,
            maintenance,
            ref tag,
            ref notes,
            start_order,
            start_delay,
            ref probe,
        } = *self;
        if let Some(ProbeChoice(probe)) = probe {
            hardware.probe.clone_from(probe);
        }
        hardware.tags.extend(tag.iter().cloned());
        if let Some(notes) = notes {
            hardware.notes = notes.trim().replace("\r\n", "\n");
        }
        hardware.startup.order = start_order.map_or(hardware.startup.order, |it| it.0);
        hardware.startup.delay_s = start_delay.unwrap_or(hardware.startup.delay_s);
        hardware.memory_mib = memory.map_or(hardware.memory_mib, |bytes| bytes >> 20);
        hardware.cpus = cpus.unwrap_or(hardware.cpus);
        hardware.cpu = match cpu {
            None => hardware.cpu,
            Some(Cpu::V2) => CpuModel::Common,
            Some(Cpu::V3) => CpuModel::V3,
            Some(Cpu::V4) => CpuModel::V4,
            Some(Cpu::Host) => CpuModel::Host,
        };
        for CpuFlag { name, is_off } in cpu_flag {
            if *is_off {
                hardware.cpu_flags_off.insert(name.clone())
            } else {
                hardware.cpu_flags_off.remove(name)
            };
        }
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
        hardware.has_guest_agent = guest_agent.map_or(hardware.has_guest_agent, |it| it == Switch::On);
        hardware.has_watchdog = watchdog.map_or(hardware.has_watchdog, |it| it == Switch::On);
        hardware.has_hotplug = hotplug.map_or(hardware.has_hotplug, |it| it == Switch::On);
        if let Some(switch) = source_filter {
            hardware.firewall.source_filter = Some(switch == Switch::On);
        }
        if !allow_source.is_empty() {
            hardware.firewall.sources = allow_source.iter().filter_map(|source| source.0).collect();
        }
        hardware.os = self.os().unwrap_or(hardware.os);
        spec.restart = restart.map_or(spec.restart, Into::into);
        spec.priority = priority.unwrap_or(spec.priority);
        spec.max_restart = max_restart.unwrap_or(spec.max_restart);
        spec.max_relocate = max_relocate.unwrap_or(spec.max_relocate);
        spec.leave = maintenance.map_or(spec.leave, Into::into);
    }
}

/// Change the settings of a VM
///
/// Options that are left out keep their value. What a running guest cannot get is pending until its next start.
#[derive(clap::Args)]
pub struct Set {
    /// Name of the VM
    name: VmName,
    #[command(flatten)]
    settings: Settings,
    #[command(flatten)]
    guest: GuestOptions,
    #[command(flatten)]
    user_data: UserData,
    /// Remove a tag; may be repeated
    #[arg(long, value_name = "TAG", value_parser = parse_tag, value_delimiter = ',')]
    untag: Vec<String>,
    /// Give it the CPU model and devices that a new VM would get on the present machines
    #[arg(long)]
    renew_hardware: bool,
    /// Add this image as a disk
    #[arg(long, value_name = "POOL/NAME")]
    attach: Vec<ImageName>,
    /// Detach this disk or CD, as `cairn vm show` names it; the image is kept
    #[arg(long, value_name = "POOL/NAME")]
    detach: Vec<ImageName>,
    /// Replace its CDs by this image
    #[arg(long, value_name = "POOL/NAME")]
    iso: Option<ImageName>,
    /// Eject its CDs; the images are kept
    #[arg(long, conflicts_with = "iso")]
    eject: bool,
    /// Boot order of disks and CDs, such as disk1,disk0
    #[arg(long, value_name = "DISKS", value_delimiter = ',')]
    boot: Vec<DiskName>,
    /// Drop the pending changes
    #[arg(long)]
    revert: bool,
}

impl Set {
    async fn store_user_data(
        &self,
        admin: &Admin,
        images: &mut NewImages<'_>,
        content: Option<Vec<u8>>,
    ) -> anyhow::Result<Option<ImageId>> {
        let Some(content) = content else { return Ok(None) };
        let hardware = admin.mon().vm(&self.name).await?.hardware;
        let (seed, pool) =
            (first_boot::seed(&self.name, &hardware, &content)?, home_pool(admin, &hardware).await?);
        admin.require(POOLS, Some(&pool))?;
        let image = images
            .store(&admin.pool(&pool).await?, &format!("{}.seed", self.name), seed.len() as u64, seed)
            .await?;
        images.finish(hardware.uuid).await?;
        images.release().await.map(|()| Some(image))
    }

    async fn change_disks(&self, admin: &Admin, hardware: &mut Hardware, new: &[Disk]) -> anyhow::Result<()> {
        for image in &self.detach {
            DiskName::Image(image.clone()).detach(admin, &self.name, hardware).await?;
        }
        if self.eject || self.iso.is_some() {
            eject_all(hardware);
        }
        for disk in new {
            attach(hardware, disk, None)?;
        }
        let mut first = Vec::new();
        for disk in &self.boot {
            first.push(disk.find(admin, &self.name, hardware).await?.0);
        }
        hardware.boot_from(&first);
        Ok(())
    }
}

impl Action for Set {
    const COMMAND: &str = "vm set";
    const RIGHT: &str = VMS;
    type Output = ChangedVm;

    fn subject(&self) -> Option<String> {
        Some(self.name.to_string())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let name = &self.name;
        // An empty patch is valid in HTTP.
        if admin.is_local() && !admin.command().contains(" --") {
            bail!("say what to change, such as `cairn vm set {name} --memory 4GiB`");
        }
        self.settings.check(admin).await?;
        let mut new = Vec::new();
        for image in &self.attach {
            new.push(writable(admin, name, image).await?);
        }
        if let Some(image) = &self.iso {
            new.push(existing(admin, name, image, DiskKind::Cdrom).await?);
        }
        let (mut seeds, mut user_data) = (NewImages::new(admin), None);
        if let Some(content) = self.user_data.read(admin)? {
            let stored = self.store_user_data(admin, &mut seeds, content).await;
            user_data = Some(seeds.keep_if(stored).await?);
        }
        let (tpm, images) = match self.settings.has_tpm() {
            Some(true) => tpm::find_or_make(admin, name).await.map(|(tpm, images)| (Some(tpm), images))?,
            _ => (None, None),
        };
        let edited = edit_with(admin, name, self.guest.force, async |whole, hardware, spec| {
            if self.revert {
                hardware.disk_slots().try_for_each(|(slot, disk)| check_settled(name, slot, disk))?;
                *hardware = whole.current().with_labels_of(&whole.hardware);
            }
            if self.renew_hardware {
                renew(admin, hardware).await?;
            }
            if let Some(image) = &user_data {
                first_boot::set_user_data(hardware, image.clone());
            }
            hardware.tags.retain(|tag| !self.untag.contains(tag));
            self.settings.apply(hardware, spec);
            self.guest.apply(admin, hardware).await?;
            if self.settings.tpm.is_some() {
                if tpm.is_none() {
                    tpm::remember(admin, hardware).await?;
                }
                hardware.tpm.clone_from(&tpm);
            }
            self.change_disks(admin, hardware, &new).await
        });
        let state = if images.is_some() { "new image" } else { "image" };
        let edited = match edited.await {
            Err(error) if has_no_effect(&error) => seeds.keep_if(Err(error)).await,
            edited => edited,
        };
        match images {
            Some(images) => images.keep_if(edited).await?,
            None => edited?,
        }
        let mut text = format!("VM {name} is changed.");
        text.extend(tpm.map(|tpm| format!(" Its TPM has the {state} {}.", tpm.name)));
        text.extend(
            self.settings
                .memory
                .map(|bytes| format!(" It gets {} of memory.", text::size(bytes >> 20 << 20))),
        );
        outcome(admin, name, text).await
    }
}
