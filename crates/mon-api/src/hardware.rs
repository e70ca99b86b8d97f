//! What a VM is made of.
//!
//! Everything that a VM needs is in the cluster, as images: its disks, its ISO, its kernel. So each machine
//! can start it.

mod changes;
mod labels;
mod needs;
mod probe;
mod slots;

pub use changes::Change;
pub use labels::{NOTES_LEN_MAX, TAG_LEN_MAX, TAGS_MAX, parse_tag};
pub use needs::{ARCH_CAPABILITIES, CPU_EXTRAS, Need};
pub use probe::Probe;
pub use slots::Bus;

use crate::VmPatch;
use crate::firewall::Firewall;
use cairn_ha::{Incarnation, Spec, Startup};
use cairn_types::{Level, PoolId, Since, UnitSince, VariantSince};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use thiserror::Error;

/// Processors of a VM.
pub const CPUS_MAX: u16 = 240;
/// Least memory of a VM in MiB. Smaller guests do not boot.
pub const MEMORY_MIB_MIN: u64 = 64;
/// Most memory of a VM in MiB: 16 TiB.
pub const MEMORY_MIB_MAX: u64 = 1 << 24;
/// Disks of a VM, ISOs included.
pub const DISKS_MAX: usize = 12;
/// CD drives and SATA disks of a VM: its disk controller has no more ports.
pub const CDROMS_MAX: usize = 6;
/// Network cards of a VM.
pub const NETS_MAX: usize = 8;
/// Forwarded ports of a network card.
pub const FORWARDS_MAX: usize = 16;
/// Ports of the cluster's machines that a card behind NAT may reach.
pub const ALLOWED_PORTS_MAX: usize = 32;
/// Length of the name of an image in bytes.
pub const IMAGE_NAME_LEN_MAX: usize = 255;
/// Length of the id of an image in bytes.
pub const IMAGE_ID_LEN_MAX: usize = 64;
/// Length of a kernel's command line in bytes: Linux reads no more.
pub const APPEND_LEN_MAX: usize = 2047;
/// Length of the name of a network bridge in bytes: Linux allows no more.
pub const BRIDGE_LEN_MAX: usize = 15;

/// The memory that QEMU and the process that serves the disks need besides that of the guest.
pub const PROCESS_MIB: u64 = 256;

/// Longest start delay in seconds.
pub const START_DELAY_S_MAX: u16 = 600;

/// Size of the image for the variables of a UEFI firmware: that of OVMF's template.
pub const UEFI_VARIABLES_LEN: u64 = 528 << 10;
/// Size of the image for the state of a TPM.
pub const TPM_STATE_LEN: u64 = 1 << 20;
const CPU_FLAGS_OFF_MAX: u64 = 16;

/// The virtual hardware of a VM.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Hardware {
    /// Identifier of the VM in its firmware. Guests derive identities and licences from it, so it never
    /// changes.
    pub uuid: u128,
    /// Number of processors.
    pub cpus: u16,
    /// The instructions that the processors have.
    pub cpu: CpuModel,
    /// Memory of the guest in MiB.
    pub memory_mib: u64,
    /// QEMU's machine type. It stays the same when QEMU is updated: guests do not like other hardware after a
    /// restart.
    pub machine: MachineType,
    /// The firmware.
    pub firmware: Firmware,
    /// The disks in the order in which the firmware tries to boot from them.
    pub disks: Vec<Disk>,
    /// The network cards.
    pub nets: Vec<Net>,
    /// A kernel to start without the firmware's boot loader.
    pub kernel: Option<Kernel>,
    /// It has a pvpanic device, through which its kernel reports a panic.
    #[serde(default, with = "Since::<2>")]
    pub has_panic_device: bool,
    /// How its disks are attached. CDs and UEFI variables always use NBD.
    #[serde(default, with = "Since::<2>")]
    pub disk_transport: DiskTransport,
    /// Its disks report physical blocks of 4 KiB instead of 512 bytes. Logical blocks always have 512.
    #[serde(default, with = "Since::<2>")]
    pub has_4k_blocks: bool,
    /// Its bridged network cards use vhost-net on machines that have it.
    #[serde(default, with = "Since::<2>")]
    pub has_vhost_net: bool,
    /// It has a channel for QEMU's guest agent.
    #[serde(default, with = "Since::<2>")]
    pub has_guest_agent: bool,
    /// It has a watchdog, which resets it once the guest has armed it and then hangs.
    #[serde(default, with = "Since::<2>")]
    pub has_watchdog: bool,
    /// Why it must not start.
    #[serde(default, with = "Since::<2>")]
    pub hold: Option<Hold>,
    /// Its first disk is the root file system of a container.
    #[serde(default, with = "Since::<2>")]
    pub is_container: bool,
    /// Its virtio disks and its cards are behind a PCI bridge, where they can be added and removed while it runs.
    #[serde(default, with = "Since::<2>")]
    pub has_hotplug: bool,
    /// The kind of its operating system.
    #[serde(default, with = "Since::<2>")]
    pub os: Os,
    /// Its UEFI firmware starts only signed systems.
    #[serde(default, with = "Since::<2>")]
    pub has_secure_boot: bool,
    /// Image of [`TPM_STATE_LEN`] bytes with the state of its TPM 2.0.
    #[serde(default, with = "Since::<2>")]
    pub tpm: Option<ImageId>,
    /// The SATA ports that have a CD drive without a CD.
    #[serde(default, with = "Since::<2>")]
    pub empty_drives: BTreeSet<u8>,
    /// How its operating system is set up.
    #[serde(default, with = "Since::<2>")]
    pub guest: crate::guest::Setup,
    /// More of that. It stands apart because commands of level 2 replace `guest` as a whole.
    #[serde(default, with = "Since::<3>")]
    pub cloud_init: crate::guest::CloudInit,
    /// While the VM has this incarnation, cloud-init has not run with its user data.
    #[serde(default, with = "Since::<3>")]
    pub unbooted_at: Option<Incarnation>,
    /// Its VM generation ID (vmgenid). A new one tells the guest that it was rolled back or copied.
    #[serde(default, with = "Since::<3>")]
    pub generation_id: Option<u128>,
    /// Those of [`CPU_EXTRAS`] that its processors got at their last cold start, which chooses them.
    #[serde(default, with = "Since::<3>")]
    pub cpu_extras: BTreeSet<String>,
    /// Words by which commands and backup jobs select it.
    #[serde(default, with = "Since::<3>")]
    pub tags: BTreeSet<String>,
    /// Text of its owner.
    #[serde(default, with = "Since::<3>")]
    pub notes: String,
    /// Its start order and delay.
    #[serde(default, with = "Since::<3>")]
    pub startup: Startup,
    /// What its cards on bridges may send and receive.
    #[serde(default, with = "Since::<4>")]
    pub firewall: Firewall,
    /// The flags that its owner has removed from its processors.
    #[serde(default, with = "Since::<4>")]
    pub cpu_flags_off: BTreeSet<String>,
    /// What shows that its service works.
    #[serde(default, with = "Since::<4>")]
    pub probe: Option<Probe>,
}

/// Why a VM must not start.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Hold {
    /// It is only cloned.
    Template,
    /// It is the mirror of a VM in another cluster.
    Mirror,
    /// Its images are being rolled back to this snapshot.
    Rollback(String),
}

impl Hold {
    /// Its name in tables and JSON.
    pub fn name(&self) -> &'static str {
        match self {
            Hold::Template => "template",
            Hold::Mirror => "mirror",
            Hold::Rollback(_) => "rollback",
        }
    }

    /// The reason, with the next step.
    pub fn explain(&self, vm: &cairn_ha::VmName) -> String {
        match self {
            Hold::Template => format!("VM {vm} is a template: `cairn vm clone {vm} NAME` makes a VM from it"),
            Hold::Mirror => format!("VM {vm} is a mirror: `cairn vm promote {vm}` makes it usable here"),
            Hold::Rollback(snap) => format!(
                "a rollback of VM {vm} was interrupted: `cairn vm snap rollback {vm} {snap}` completes it"
            ),
        }
    }
}

/// The kind of a guest's operating system.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Os {
    /// It has drivers for virtio.
    #[default]
    Linux,
    /// It gets Hyper-V enlightenments and a clock in local time.
    Windows,
    /// An appliance that may lack drivers for virtio.
    Other,
}

impl Os {
    /// Its name in commands.
    pub fn name(self) -> &'static str {
        match self {
            Os::Linux => "linux",
            Os::Windows => "windows",
            Os::Other => "other",
        }
    }
}

/// The way of a guest's disk requests to the process of its VM.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum DiskTransport {
    /// Through QEMU's block layer and a socket.
    #[default]
    Nbd,
    /// Through shared memory, by vhost-user-blk.
    VhostUser,
}

impl DiskTransport {
    /// Its name in commands.
    pub fn name(self) -> &'static str {
        match self {
            DiskTransport::Nbd => "nbd",
            DiskTransport::VhostUser => "vhost-user",
        }
    }
}

impl Hardware {
    /// Hardware with one processor and 2 GiB of memory, without disks and network.
    pub fn new(uuid: u128) -> Self {
        Hardware {
            uuid,
            cpus: 1,
            cpu: CpuModel::default(),
            memory_mib: 2048,
            machine: MachineType::default(),
            firmware: Firmware::Bios,
            disks: Vec::new(),
            nets: Vec::new(),
            kernel: None,
            has_panic_device: false,
            disk_transport: DiskTransport::Nbd,
            has_4k_blocks: false,
            has_vhost_net: false,
            has_guest_agent: false,
            has_watchdog: false,
            hold: None,
            is_container: false,
            has_hotplug: false,
            os: Os::Linux,
            has_secure_boot: false,
            tpm: None,
            empty_drives: BTreeSet::new(),
            guest: crate::guest::Setup::default(),
            cloud_init: crate::guest::CloudInit::default(),
            unbooted_at: None,
            generation_id: None,
            cpu_extras: BTreeSet::new(),
            cpu_flags_off: BTreeSet::new(),
            probe: None,
            tags: BTreeSet::new(),
            notes: String::new(),
            startup: Startup::default(),
            firewall: Firewall::default(),
        }
    }

    /// Checks all limits. Monitors store nothing else.
    pub fn check(&self) -> Result<(), HardwareError> {
        let range = |what, found: u64, min: u64, max: u64| {
            if (min..=max).contains(&found) {
                Ok(())
            } else {
                Err(HardwareError::Range { what, found, min, max })
            }
        };
        range("number of processors", self.cpus.into(), 1, CPUS_MAX.into())?;
        range("memory in MiB", self.memory_mib, MEMORY_MIB_MIN, MEMORY_MIB_MAX)?;
        range("number of disks", self.disks.len() as u64, 0, DISKS_MAX as u64)?;
        let cdroms = self.disks.iter().filter(|disk| disk.kind == DiskKind::Cdrom).count();
        range("number of CD drives", cdroms as u64, 0, CDROMS_MAX as u64)?;
        range("number of network cards", self.nets.len() as u64, 0, NETS_MAX as u64)?;
        self.images().try_for_each(ImageId::check)?;
        self.check_slots()?;
        self.check_labels()?;
        self.cloud_init.check()?;
        self.firewall.check()?;
        range("start delay in seconds", self.startup.delay_s.into(), 0, START_DELAY_S_MAX.into())?;
        if self.cpu_extras.iter().any(|flag| !CPU_EXTRAS.contains(&flag.as_str())) {
            return Err(HardwareError::Mismatch("it has an unknown CPU flag"));
        }
        range("number of removed CPU flags", self.cpu_flags_off.len() as u64, 0, CPU_FLAGS_OFF_MAX)?;
        if !self.cpu_flags_off.iter().all(|flag| is_cpu_flag(flag)) {
            return Err(HardwareError::Mismatch(
                "the name of a CPU flag has up to 32 small letters, digits and '._-'",
            ));
        }
        if self.has_secure_boot && self.machine.is_i440fx() {
            return Err(HardwareError::Mismatch("Secure Boot needs a machine type of q35"));
        }
        self.guest.init.iter().try_for_each(crate::guest::Init::check)?;
        if let Some(Hold::Rollback(snap)) = &self.hold {
            range("length of a snapshot's name", snap.len() as u64, 1, IMAGE_NAME_LEN_MAX as u64)?;
        }
        if self.has_secure_boot && self.firmware == Firmware::Bios {
            return Err(HardwareError::Mismatch("Secure Boot needs UEFI"));
        }
        for disk in &self.disks {
            disk.limits.iops.map_or(Ok(()), |iops| {
                range("limit of operations per second", iops.into(), 10, 10_000_000)
            })?;
            disk.limits
                .bytes_per_s
                .map_or(Ok(()), |bytes| range("limit of bytes per second", bytes, 1 << 20, 1 << 40))?;
        }
        if let Some(kernel) = &self.kernel {
            let is_line = !kernel.append.contains(char::is_control);
            if !is_line || kernel.append.len() > APPEND_LEN_MAX {
                return Err(HardwareError::Append);
            }
        }
        let macs: BTreeSet<Mac> = self.nets.iter().map(|net| net.mac).collect();
        if macs.len() < self.nets.len() || macs.iter().any(|mac| !mac.is_unicast()) {
            return Err(HardwareError::Mac);
        }
        let mut ports = BTreeSet::new();
        for net in &self.nets {
            net.vlan.map_or(Ok(()), |vlan| range("VLAN", vlan.into(), 1, 4094))?;
            net.mtu.map_or(Ok(()), |mtu| range("MTU", mtu.into(), 576, 65_520))?;
            if net.mtu.is_some() && net.model != NetModel::Virtio {
                return Err(HardwareError::Mismatch("only a virtio card tells the guest its MTU"));
            }
            if net.vlan.is_some() && net.bridge().is_none() {
                return Err(HardwareError::Mismatch("a VLAN needs a bridge"));
            }
            if !net.allowed_ports.is_empty() && net.bridge().is_some() {
                return Err(HardwareError::Mismatch("only a card behind NAT has allowed ports"));
            }
            range("number of allowed ports", net.allowed_ports.len() as u64, 0, ALLOWED_PORTS_MAX as u64)?;
            for allowed in &net.allowed_ports {
                range("allowed port", allowed.port.into(), 1, u16::MAX.into())?;
            }
            match &net.link {
                Link::Bridge(name) => check_bridge(name)?,
                Link::User { forwards } => {
                    range("number of forwarded ports", forwards.len() as u64, 0, FORWARDS_MAX as u64)?;
                    for forward in forwards {
                        if forward.host_port == 0 || forward.guest_port == 0 {
                            return Err(HardwareError::Port);
                        }
                        if !ports.insert((forward.protocol, forward.host_port)) {
                            return Err(HardwareError::SamePort { port: forward.host_port });
                        }
                    }
                }
            }
        }
        Ok(())
    }

    /// The lowest level of a cluster that can store it.
    pub fn level(&self) -> Level {
        Level::NEWEST.measure(|| bincode::serde::encode_to_vec(self, bincode::config::standard())).1
    }

    /// A copy in which no disk is on its way to another pool.
    pub fn settled(&self) -> Hardware {
        let mut settled = self.clone();
        settled.disks.iter_mut().for_each(|disk| disk.moves_to = None);
        settled
    }

    /// The image with the variables of its firmware.
    pub fn variables(&self) -> Option<&ImageId> {
        match &self.firmware {
            Firmware::Bios => None,
            Firmware::Uefi { variables } => Some(variables),
        }
    }

    /// The images that its guest changes.
    pub fn written_images(&self) -> impl Iterator<Item = &ImageId> {
        let disks = self.disks.iter().filter(|disk| disk.kind == DiskKind::Disk);
        disks.map(|disk| &disk.image).chain(self.variables()).chain(&self.tpm)
    }

    /// All images that the VM uses.
    pub fn images(&self) -> impl Iterator<Item = &ImageId> {
        let kernel = self.kernel.iter().flat_map(|kernel| [Some(&kernel.image), kernel.initrd.as_ref()]);
        let disks = self.disks.iter().flat_map(|disk| [Some(&disk.image), disk.moves_to.as_ref()]);
        disks
            .flatten()
            .chain(self.variables())
            .chain(kernel.flatten())
            .chain(&self.tpm)
            .chain(self.guest.init.iter().flat_map(|init| &init.user_data))
    }

    /// Like [`Hardware::images`], to change them.
    pub fn images_mut(&mut self) -> impl Iterator<Item = &mut ImageId> {
        let variables = match &mut self.firmware {
            Firmware::Bios => None,
            Firmware::Uefi { variables } => Some(variables),
        };
        let kernel =
            self.kernel.iter_mut().flat_map(|kernel| [Some(&mut kernel.image), kernel.initrd.as_mut()]);
        let disks = self.disks.iter_mut().flat_map(|disk| [Some(&mut disk.image), disk.moves_to.as_mut()]);
        disks
            .flatten()
            .chain(variables)
            .chain(kernel.flatten())
            .chain(&mut self.tpm)
            .chain(self.guest.init.iter_mut().flat_map(|init| &mut init.user_data))
    }

    /// The pools of its images. It cannot start while one of them does not serve.
    pub fn pools(&self) -> BTreeSet<PoolId> {
        self.images().map(|image| image.pool).collect()
    }

    /// The network bridges that its machine must have.
    pub fn bridges(&self) -> BTreeSet<String> {
        self.nets.iter().filter_map(Net::bridge).cloned().collect()
    }

    /// Size of the physical blocks that its disks report.
    pub fn physical_block_bytes(&self) -> u32 {
        if self.has_4k_blocks { 4096 } else { 512 }
    }

    /// Memory that the VM takes on its machine, in MiB.
    pub fn total_memory_mib(&self) -> u64 {
        self.memory_mib + PROCESS_MIB
    }
}

impl VmPatch {
    /// Applies the patch to a VM as it is now. Fails with the name of a field that has a third value.
    pub fn merge(&self, mut now: (Hardware, Spec)) -> Result<(Hardware, Spec), &'static str> {
        // The pattern has no `..`, so a new field does not compile until it is listed.
        macro_rules! merge {
            ($part:tt: $Type:ident { $($field:ident),* } except { $($fixed:ident),* }) => {
                let $Type { $($field,)* $($fixed: _,)* } = &mut now.$part;
                $(
                    let (before, after) = (&self.before.$part.$field, &self.after.$part.$field);
                    if $field == before {
                        $field.clone_from(after);
                    } else if before != after && $field != after {
                        return Err(stringify!($field));
                    }
                )*
            };
        }
        merge!(0: Hardware {
            cpus, cpu, memory_mib, machine, firmware, disks, nets, kernel, has_panic_device, disk_transport,
            has_4k_blocks, has_vhost_net, has_guest_agent, has_watchdog, hold, is_container, has_hotplug,
            os, has_secure_boot, tpm, empty_drives, guest, cloud_init, unbooted_at, generation_id, cpu_extras, tags,
            notes, startup, firewall, cpu_flags_off, probe
        } except { uuid });
        // The exceptions follow from the hardware.
        merge!(1: Spec { priority, restart, max_restart, max_relocate, leave } except {
            memory_mib, pools, bridges, needs, ports, cpu, startup
        });
        Ok(now)
    }
}

/// The names go into an option of QEMU.
fn is_cpu_flag(name: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"._-".contains(&byte);
    (1..=32).contains(&name.len()) && name.bytes().all(plain)
}

fn check_bridge(name: &str) -> Result<(), HardwareError> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
    let starts_well = name.starts_with(|first: char| first.is_ascii_alphanumeric());
    if starts_well && name.len() <= BRIDGE_LEN_MAX && name.bytes().all(plain) {
        Ok(())
    } else {
        Err(HardwareError::Bridge)
    }
}

/// The instructions that a VM's processors have.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum CpuModel {
    /// Those that all machines of the last ten years have (x86-64-v2 and AES), so that the VM can run on each.
    #[default]
    Common,
    /// All that the machine has. Faster for some programs, which fail if they continue on an older machine.
    Host,
    /// x86-64-v3: also AVX2. RHEL 10 needs it.
    #[serde(with = "UnitSince::<2>")]
    V3,
    /// x86-64-v4: also AVX-512.
    #[serde(with = "UnitSince::<2>")]
    V4,
}

impl CpuModel {
    /// Its name in commands.
    pub fn name(self) -> &'static str {
        match self {
            CpuModel::Common => "x86-64-v2",
            CpuModel::V3 => "x86-64-v3",
            CpuModel::V4 => "x86-64-v4",
            CpuModel::Host => "host",
        }
    }

    /// QEMU's names of the flags that a machine must have, beyond those of `qemu64`.
    pub fn flags(self) -> impl Iterator<Item = &'static str> {
        let levels = [
            "aes cx16 lahf-lm pclmulqdq popcnt sse4.1 sse4.2 ssse3",
            // Processors with AVX2 also have xsaveopt. Without it, Linux hangs in the emulator of QEMU 7.2.
            "abm avx avx2 bmi1 bmi2 f16c fma movbe xsave xsaveopt",
            "avx512bw avx512cd avx512dq avx512f avx512vl",
        ];
        let count = match self {
            CpuModel::Host => 0,
            CpuModel::Common => 1,
            CpuModel::V3 => 2,
            CpuModel::V4 => 3,
        };
        levels.into_iter().take(count).flat_map(str::split_whitespace)
    }
}

/// A machine type of QEMU, such as `pc-q35-7.2`.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(try_from = "String")]
pub struct MachineType(String);

impl MachineType {
    /// Maximum length in bytes.
    pub const LEN_MAX: usize = 32;

    /// The default's counterpart with the older chipset, which Proxmox and VMware give their guests.
    pub fn i440fx() -> MachineType {
        MachineType("pc-i440fx-7.2".to_owned())
    }

    /// Whether it has that chipset instead of q35.
    pub fn is_i440fx(&self) -> bool {
        self.0.starts_with("pc-i440fx-")
    }
}

impl Serialize for MachineType {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.is_i440fx() {
            VariantSince::<3>::serialize(&self.0, serializer)
        } else {
            self.0.serialize(serializer)
        }
    }
}

impl Default for MachineType {
    /// The newest type that QEMU of Debian 12 has. QEMU removes a type after six years.
    fn default() -> Self {
        MachineType("pc-q35-7.2".to_owned())
    }
}

impl FromStr for MachineType {
    type Err = HardwareError;

    fn from_str(text: &str) -> Result<Self, HardwareError> {
        let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.');
        let has_chipset = text.starts_with("pc-q35-") || text.starts_with("pc-i440fx-");
        if has_chipset && text.len() <= MachineType::LEN_MAX && text.bytes().all(plain) {
            Ok(MachineType(text.to_owned()))
        } else {
            Err(HardwareError::Machine)
        }
    }
}

impl TryFrom<String> for MachineType {
    type Error = HardwareError;

    fn try_from(text: String) -> Result<Self, HardwareError> {
        text.parse()
    }
}

impl From<MachineType> for String {
    fn from(machine: MachineType) -> String {
        machine.0
    }
}

impl fmt::Display for MachineType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// An image in a pool. A pool may get another name; its number stays.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ImageId {
    /// The pool.
    pub pool: PoolId,
    /// Name of the image in the pool.
    pub name: String,
    /// Its RBD id, which a rename keeps and a namesake lacks. Without one, the name counts.
    #[serde(default, with = "Since::<2>")]
    pub id: Option<String>,
}

impl ImageId {
    /// Whether both lead to one image. One of them may have its former name, or lack its id.
    pub fn is_same(&self, other: &ImageId) -> bool {
        let ids = self.id.as_ref().zip(other.id.as_ref());
        self.pool == other.pool && ids.map_or(self.name == other.name, |(one, other)| one == other)
    }

    /// Checks the limits of name and id.
    pub fn check(&self) -> Result<(), HardwareError> {
        let fits = |text: &str, len_max| {
            (1..=len_max).contains(&text.len()) && !text.contains(|c: char| c.is_control() || c == '/')
        };
        let has_valid_id = self.id.as_ref().is_none_or(|id| fits(id, IMAGE_ID_LEN_MAX));
        (fits(&self.name, IMAGE_NAME_LEN_MAX) && has_valid_id).then_some(()).ok_or(HardwareError::Image)
    }
}

/// The program that starts a VM's operating system.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Firmware {
    /// SeaBIOS.
    Bios,
    /// OVMF, for operating systems that need UEFI.
    Uefi {
        /// Image of [`UEFI_VARIABLES_LEN`] bytes for the firmware's variables, such as what to boot. A new
        /// one is filled at the first start.
        variables: ImageId,
    },
}

/// A disk of a VM.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Disk {
    /// Its content.
    pub image: ImageId,
    /// How the guest sees it.
    pub kind: DiskKind,
    /// The number in its name and serial number, which also gives its PCI address. Without one, its place in the list.
    #[serde(default, with = "Since::<2>")]
    pub slot: Option<u8>,
    /// Its SATA port. Without one, a disk uses virtio, and a CD has its place among the CDs.
    #[serde(default, with = "Since::<2>")]
    pub sata_port: Option<u8>,
    /// How fast the guest may use it.
    #[serde(default, with = "Since::<2>")]
    pub limits: IoLimits,
    /// The image to which it is being copied, and which then replaces [`Disk::image`].
    #[serde(default, with = "Since::<2>")]
    pub moves_to: Option<ImageId>,
    /// It is on the virtio-scsi controller, with its slot as target.
    #[serde(default, with = "Since::<3>")]
    pub is_scsi: bool,
}

impl Disk {
    /// A virtio disk or a CD, without limits.
    pub fn new(image: ImageId, kind: DiskKind) -> Disk {
        Disk {
            image,
            kind,
            slot: None,
            sata_port: None,
            limits: IoLimits::default(),
            moves_to: None,
            is_scsi: false,
        }
    }
}

/// Limits of a disk, for reads and writes together.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct IoLimits {
    /// Operations per second.
    pub iops: Option<u32>,
    /// Bytes per second.
    pub bytes_per_s: Option<u64>,
}

/// How a guest sees a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum DiskKind {
    /// A disk that only this VM uses.
    Disk,
    /// A virtio disk that the guest cannot write. Several VMs may have it.
    ReadOnly,
    /// An ISO in a CD drive. Several VMs may have it.
    Cdrom,
}

/// A kernel that is started directly.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Kernel {
    /// Image with the kernel.
    pub image: ImageId,
    /// Image with the initial file system.
    pub initrd: Option<ImageId>,
    /// Its command line.
    pub append: String,
}

/// A network card of a VM.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Net {
    /// Its address.
    pub mac: Mac,
    /// What it is connected to.
    pub link: Link,
    /// The number in its name, which also gives its PCI address. Without one, its place in the list.
    #[serde(default, with = "Since::<2>")]
    pub slot: Option<u8>,
    /// The device that the guest sees.
    #[serde(default, with = "Since::<2>")]
    pub model: NetModel,
    /// The VLAN of its port on the bridge. The guest sees no tags.
    #[serde(default, with = "Since::<2>")]
    pub vlan: Option<u16>,
    /// The MTU that the guest is told, in bytes.
    #[serde(default, with = "Since::<2>")]
    pub mtu: Option<u16>,
    /// Behind NAT: the only ports of its machine, and of the cluster's other machines, that the guest reaches.
    #[serde(default, with = "Since::<4>")]
    pub allowed_ports: BTreeSet<AllowedPort>,
    /// Its cable is pulled.
    #[serde(default, with = "Since::<4>")]
    pub is_disconnected: bool,
}

impl Net {
    /// A virtio card.
    pub fn new(mac: Mac, link: Link) -> Net {
        Net {
            mac,
            link,
            slot: None,
            model: NetModel::Virtio,
            vlan: None,
            mtu: None,
            allowed_ports: BTreeSet::new(),
            is_disconnected: false,
        }
    }

    /// The bridge to which it is connected.
    pub fn bridge(&self) -> Option<&String> {
        match &self.link {
            Link::Bridge(name) => Some(name),
            Link::User { .. } => None,
        }
    }
}

impl fmt::Display for Net {
    /// As `--net` takes it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.link {
            Link::Bridge(bridge) => write!(f, "bridge={bridge}")?,
            Link::User { forwards } => {
                f.write_str("user")?;
                forwards.iter().try_for_each(|forward| write!(f, ",forward={forward}"))?;
                self.allowed_ports.iter().try_for_each(|allowed| write!(f, ",allow={allowed}"))?;
            }
        }
        self.vlan.iter().try_for_each(|vlan| write!(f, ",vlan={vlan}"))?;
        self.mtu.iter().try_for_each(|mtu| write!(f, ",mtu={mtu}"))?;
        f.write_str(if self.is_disconnected { ",link=down" } else { "" })?;
        write!(f, ",model={},mac={}", self.model.name(), self.mac)
    }
}

/// The device that a guest sees as its network card.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum NetModel {
    /// The fastest.
    #[default]
    Virtio,
    /// Intel's 82540EM, for which nearly every system has a driver.
    E1000,
}

impl NetModel {
    /// Its name in commands.
    pub fn name(self) -> &'static str {
        match self {
            NetModel::Virtio => "virtio",
            NetModel::E1000 => "e1000",
        }
    }
}

/// What a network card is connected to.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Link {
    /// A bridge that each machine of the VM must have, such as `br0`.
    Bridge(String),
    /// QEMU itself, which passes connections of the guest on. Others reach the guest only at forwarded ports.
    User {
        /// Ports of the machine that lead to the guest.
        forwards: Vec<Forward>,
    },
}

/// A port of the machine that leads to the guest.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Forward {
    /// The protocol.
    pub protocol: Protocol,
    /// Port of the machine.
    pub host_port: u16,
    /// Port of the guest.
    pub guest_port: u16,
}

impl fmt::Display for Forward {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.protocol, self.host_port, self.guest_port)
    }
}

/// A port of the cluster's machines that a guest behind NAT may reach.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct AllowedPort {
    /// The protocol.
    pub protocol: Protocol,
    /// Its number.
    pub port: u16,
}

impl fmt::Display for AllowedPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.protocol, self.port)
    }
}

/// The protocol of a forwarded or allowed port.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Protocol {
    Tcp,
    Udp,
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
        })
    }
}

/// Hardware address of a network card, such as `02:5e:10:00:00:01`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Mac(pub [u8; 6]);

impl Mac {
    /// Makes an address from a random number. It is in the range that nobody assigns to hardware.
    pub fn from_random(random: u64) -> Mac {
        let [first, second, third, fourth, fifth, sixth, ..] = random.to_le_bytes();
        // 0x02: assigned locally. 0x01 would be a group. Machines use addresses from 0xfe on for their end.
        Mac([first & 0x7c | 0x02, second, third, fourth, fifth, sixth])
    }

    fn is_unicast(self) -> bool {
        self.0[0] & 1 == 0 && self.0 != [0; 6]
    }
}

impl fmt::Display for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, e, g] = self.0;
        write!(f, "{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{g:02x}")
    }
}

impl FromStr for Mac {
    type Err = HardwareError;

    fn from_str(text: &str) -> Result<Self, HardwareError> {
        let byte = |text: &str| u8::from_str_radix(text, 16).ok().filter(|_| text.len() == 2);
        let bytes: Option<Vec<u8>> = text.split(':').map(byte).collect();
        let mac = bytes.and_then(|bytes| Some(Mac(bytes.try_into().ok()?)));
        mac.filter(|mac| mac.is_unicast()).ok_or(HardwareError::Mac)
    }
}

/// The reason why there can be no VM with some hardware.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum HardwareError {
    #[error("invalid {what} {found}: must be {min} to {max}")]
    Range { what: &'static str, found: u64, min: u64, max: u64 },
    #[error("invalid image name: must have 1 to {IMAGE_NAME_LEN_MAX} bytes, without '/'")]
    Image,
    #[error("invalid kernel command line: must be one line of at most {APPEND_LEN_MAX} bytes")]
    Append,
    #[error(
        "invalid machine type: must be one of QEMU's pc-q35 or pc-i440fx types, such as {}",
        MachineType::default()
    )]
    Machine,
    #[error("invalid MAC address: must be like 02:5e:10:00:00:01, and each card needs its own")]
    Mac,
    #[error("invalid bridge: must have 1 to {BRIDGE_LEN_MAX} letters, digits, '-', '_' and '.'")]
    Bridge,
    #[error("invalid port 0: must be 1 to 65535")]
    Port,
    #[error("port {port} is forwarded twice; choose another one")]
    SamePort { port: u16 },
    #[error("invalid hardware: {0}")]
    Mismatch(&'static str),
    #[error("a VM has at most {max} {what}; take one out first")]
    Full { what: &'static str, max: usize },
    #[error(
        "invalid tag: must have 1 to {TAG_LEN_MAX} of a-z, 0-9, '_', '-', '+' and '.', and none of the last three first"
    )]
    Tag,
    #[error("invalid notes: must be at most {NOTES_LEN_MAX} bytes of text, without control characters")]
    Notes,
    #[error(
        "invalid user name: must have 1 to 32 letters, digits, '_', '-' and '.', and start with a letter or '_'"
    )]
    User,
    #[error("invalid firewall setting: {0}")]
    Firewall(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image(name: &str) -> ImageId {
        ImageId { pool: PoolId(1), name: name.to_owned(), id: None }
    }

    fn whole() -> Hardware {
        let forward = Forward { protocol: Protocol::Tcp, host_port: 2222, guest_port: 22 };
        Hardware {
            firmware: Firmware::Uefi {
                variables: ImageId { pool: PoolId(2), name: "web.uefi".into(), id: None },
            },
            disks: vec![Disk::new(image("web"), DiskKind::Disk)],
            nets: vec![
                Net::new(Mac([2, 0, 0, 0, 0, 1]), Link::Bridge("br0".into())),
                Net::new(Mac([2, 0, 0, 0, 0, 2]), Link::User { forwards: vec![forward] }),
            ],
            kernel: Some(Kernel {
                image: ImageId { pool: PoolId(3), name: "linux".into(), id: None },
                initrd: Some(ImageId { pool: PoolId(4), name: "initrd".into(), id: None }),
                append: "console=ttyS0".into(),
            }),
            ..Hardware::new(7)
        }
    }

    #[test]
    fn placement_learns_of_all_pools_and_bridges() {
        let hardware = whole();
        assert_eq!(hardware.check(), Ok(()));
        assert_eq!(hardware.pools(), [1, 2, 3, 4].map(PoolId).into());
        assert_eq!(hardware.bridges(), ["br0".to_owned()].into());
    }

    #[test]
    fn firmware_and_bridges_need_their_packages() {
        let more: Vec<_> =
            whole().needs().difference(&Hardware::new(1).needs()).map(ToString::to_string).collect();
        assert_eq!(
            more,
            [
                "UEFI firmware (package ovmf)",
                "access to nftables and /dev/net/tun",
                "ip (package iproute2)",
                "nft (package nftables)"
            ]
        );
    }

    #[test]
    fn hardware_beyond_the_limits_is_rejected() {
        type Change = fn(&mut Hardware);
        let changes: [(&str, Change); 22] = [
            ("VLAN 4095", |it| it.nets[0].vlan = Some(4095)),
            ("needs a bridge", |it| it.nets[1].vlan = Some(7)),
            ("MTU 100", |it| it.nets[0].mtu = Some(100)),
            ("per second 0", |it| it.disks[0].limits.iops = Some(0)),
            ("needs UEFI", |it| (it.firmware, it.has_secure_boot) = (Firmware::Bios, true)),
            ("slot", |it| it.nets[1].slot = Some(0)),
            ("slot", |it| it.disks[0].slot = Some(12)),
            ("port", |it| (it.disks[0].sata_port, it.empty_drives) = (Some(0), [0].into())),
            ("processors 0", |it| it.cpus = 0),
            ("memory in MiB 63", |it| it.memory_mib = 63),
            ("disks 13", |it| it.disks = vec![it.disks[0].clone(); DISKS_MAX + 1]),
            ("CD drives 7", |it| {
                it.disks = vec![Disk { kind: DiskKind::Cdrom, ..it.disks[0].clone() }; CDROMS_MAX + 1];
            }),
            ("cards 9", |it| it.nets = vec![it.nets[0].clone(); NETS_MAX + 1]),
            ("image name", |it| it.disks[0].image.name = "a/b".into()),
            ("image name", |it| it.firmware = Firmware::Uefi { variables: image("") }),
            ("command line", |it| it.kernel.as_mut().unwrap().append = "a\nb".into()),
            ("MAC", |it| it.nets[1].mac = it.nets[0].mac),
            ("MAC", |it| it.nets[0].mac = Mac([1, 0, 0, 0, 0, 0])),
            ("bridge", |it| it.nets[0].link = Link::Bridge("br0,script=x".into())),
            ("bridge", |it| it.nets[0].link = Link::Bridge(String::new())),
            ("forwarded twice", |it| it.nets.push(Net { mac: Mac([2; 6]), ..it.nets[1].clone() })),
            ("port 0", |it| {
                it.nets[1].link = Link::User {
                    forwards: vec![Forward { protocol: Protocol::Udp, host_port: 0, guest_port: 1 }],
                }
            }),
        ];
        for (what, change) in changes {
            let mut hardware = whole();
            change(&mut hardware);
            let why = hardware.check().expect_err(what).to_string();
            assert!(why.contains(what), "{why}: {what}");
        }
    }

    #[test]
    fn addresses_and_machine_types_print_as_they_parse() {
        for random in [0, 1, u64::MAX, 0x1234_5678_9abc_def0] {
            let mac = Mac::from_random(random);
            assert_eq!(mac.to_string().parse(), Ok(mac));
            assert_eq!(mac.0[0] & 3, 2, "{mac}: it is assigned locally to one card");
        }
        for bad in ["", "02:00:00:00:00", "02:00:00:00:00:0", "01:00:00:00:00:00", "02:00:00:00:00:00:00"] {
            assert_eq!(bad.parse::<Mac>(), Err(HardwareError::Mac), "{bad}");
        }
        assert_eq!("pc-q35-10.0".parse::<MachineType>().unwrap().to_string(), "pc-q35-10.0");
        for bad in ["", "q35", "microvm", "pc-q35-7.2,accel=kvm"] {
            assert_eq!(bad.parse::<MachineType>(), Err(HardwareError::Machine), "{bad}");
        }
    }
}
