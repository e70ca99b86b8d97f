//! What all formats say about a VM, in the same terms.

use std::net::IpAddr;

/// A VM or container as its hypervisor describes it. Names and tags need not be valid in cairn.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Definition {
    /// The VM's name, or the container's host name.
    pub name: Option<String>,
    /// A container has one disk, `rootfs`, and no firmware.
    pub is_container: bool,
    /// Virtual CPUs of all sockets, at least 1.
    pub cpus: u32,
    /// Memory in bytes.
    pub memory: u64,
    /// Such as `host` or `x86-64-v2-AES`; `None` for the hypervisor's default.
    pub cpu_model: Option<String>,
    /// The guest's operating system.
    pub os: Os,
    /// The nearest machine type of QEMU.
    pub chipset: Chipset,
    /// How the guest boots.
    pub firmware: Firmware,
    /// The SMBIOS UUID. Its 32 hexadecimal digits are those that the guest shows and QEMU's `-uuid` takes.
    pub uuid: Option<u128>,
    /// The generation ID, as QEMU's `vmgenid` device takes it.
    pub vmgenid: Option<u128>,
    /// In the order of the definition.
    pub tags: Vec<String>,
    /// Free text, which may have several lines.
    pub notes: String,
    /// Whether it starts with its host, if the format says so.
    pub autostart: Option<bool>,
    /// Lower numbers start first.
    pub start_order: Option<u32>,
    /// Seconds between its start and that of the next VM.
    pub start_delay: Option<u32>,
    /// Whether it has a channel for QEMU's guest agent.
    pub has_agent: bool,
    /// Whether Proxmox gave it a cloud-init drive. That is not among the disks.
    pub has_cloud_init: bool,
    /// Boot devices in their order, then the other drives, then EFI variables and TPM state.
    pub disks: Vec<Disk>,
    /// In the order of their slots.
    pub nics: Vec<Nic>,
    /// Addresses of name servers. Without any, Proxmox gives it those of its host.
    pub dns: Vec<IpAddr>,
    /// Domains in which short names are looked up.
    pub search_domains: Vec<String>,
    /// The user that cloud-init creates.
    pub user: Option<String>,
    /// Lines of `authorized_keys`.
    pub ssh_keys: Vec<String>,
    /// How the owners on a container's volume differ from those inside it. Empty if they do not.
    pub id_map: Vec<IdRange>,
    /// A phrase for each thing that has an effect and no field here, such as `PCI passthrough (hostpci0)`.
    pub left_out: Vec<String>,
}

impl Definition {
    pub(super) fn leave_out(&mut self, what: impl Into<String>) {
        self.left_out.push(what.into());
    }
}

/// User or group ids of an unprivileged container.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IdRange {
    /// Whether they are those of groups.
    pub is_group: bool,
    /// The first one as the container sees it.
    pub inside: u32,
    /// The same on its volume.
    pub outside: u32,
    /// Their number.
    pub count: u32,
}

/// How a card gets an address from its network.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Dynamic {
    /// By DHCP for IPv4.
    Dhcp4,
    /// By DHCPv6.
    Dhcp6,
    /// From the advertisements of routers.
    Slaac,
}

/// A family of operating systems.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Os {
    /// Any distribution.
    Linux,
    /// Any version.
    Windows,
    /// Another one, or the definition does not say.
    #[default]
    Other,
}

/// The emulated mainboard.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Chipset {
    /// With PCI and IDE.
    #[default]
    I440fx,
    /// With PCI Express and SATA.
    Q35,
}

/// The program that boots the guest.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Firmware {
    /// A legacy BIOS.
    #[default]
    Bios,
    /// UEFI without Secure Boot.
    Uefi,
    /// UEFI with Secure Boot.
    SecureBoot,
}

/// A drive, or the storage of the firmware or the TPM.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Disk {
    /// Unique in the definition, such as `scsi0`, `vda` or `sata0:1`.
    pub key: String,
    /// What it holds.
    pub kind: DiskKind,
    /// `None` for EFI variables, TPM state and the disk of a container.
    pub bus: Option<Bus>,
    /// Size in bytes, if the definition or the archive's header has it.
    pub size: Option<u64>,
    /// The serial number that the guest sees, if one is set.
    pub serial: Option<String>,
    /// Where its data are.
    pub source: DiskSource,
    /// Its storage and its name in Proxmox, also if a file of that name comes with the definition.
    pub volume: Option<(String, String)>,
}

impl Disk {
    pub(super) fn new(key: &str, kind: DiskKind, source: DiskSource) -> Disk {
        let volume = if let DiskSource::Volume { storage, name } = &source {
            Some((storage.clone(), name.clone()))
        } else {
            None
        };
        Disk { key: key.into(), kind, bus: None, size: None, serial: None, source, volume }
    }

    /// Whether its data come with the definition.
    pub fn is_carried(&self) -> bool {
        matches!(self.source, DiskSource::File { .. } | DiskSource::Member(_))
    }
}

/// What a [`Disk`] holds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum DiskKind {
    /// A hard disk.
    Disk,
    /// A CD or DVD drive.
    Cdrom,
    /// The variable store of OVMF.
    EfiVariables,
    /// The state of a TPM 2.0.
    TpmState,
}

impl DiskKind {
    /// Whether it becomes a part of [`State`](super::State) instead of an image.
    pub fn is_state(self) -> bool {
        matches!(self, DiskKind::EfiVariables | DiskKind::TpmState)
    }
}

/// The controller of a drive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Bus {
    /// A virtio-blk device.
    Virtio,
    /// A virtio-scsi controller.
    VirtioScsi,
    /// Such as LSI or PVSCSI. The guest may lack virtio drivers.
    OtherScsi,
    /// An AHCI controller.
    Sata,
    /// An IDE controller.
    Ide,
    /// An NVMe controller.
    Nvme,
}

/// Where the data of a [`Disk`] are.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DiskSource {
    /// There are none: a drive without a CD, a blank disk, or a new TPM.
    Empty,
    /// A regular file beside the definition.
    File {
        /// Without a directory.
        name: String,
        /// The format is not detected then: a guest can write any header to its disk.
        is_raw: bool,
    },
    /// A part of the archive, by its name there.
    Member(String),
    /// A Proxmox volume that does not come with the definition.
    Volume {
        /// Proxmox's name of the storage, which may differ from that of its pool.
        storage: String,
        /// Such as `vm-100-disk-0`: without a directory or the base of a linked clone.
        name: String,
    },
    /// An RBD image, of any cluster.
    Rbd {
        pool: String,
        /// Name of the image, after its namespace if it has one.
        image: String,
    },
    /// A path, device or URL that is missing or must not be read.
    Outside(String),
}

/// A network interface.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Nic {
    /// Such as `net0` or `ethernet1`.
    pub key: String,
    /// `None` if the definition leaves it to the hypervisor.
    pub mac: Option<[u8; 6]>,
    /// In lower case, such as `virtio`, `e1000`, `vmxnet3` or `veth`. Empty if unknown.
    pub model: String,
    /// What it is connected to.
    pub network: Network,
    /// From 1 to 4094.
    pub vlan: Option<u16>,
    /// In bytes; `None` for that of the bridge.
    pub mtu: Option<u16>,
    /// Its link is down when the VM starts.
    pub is_disconnected: bool,
    /// Static addresses with the lengths of their prefixes, IPv4 first.
    pub addresses: Vec<(IpAddr, u8)>,
    /// The other ways in which it gets addresses.
    pub dynamic: Vec<Dynamic>,
    /// Default gateways, IPv4 first.
    pub gateways: Vec<IpAddr>,
}

/// The other end of a [`Nic`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Network {
    /// The hypervisor's own NAT.
    #[default]
    Nat,
    /// A bridge of the host.
    Bridge(String),
    /// A name that only the old hypervisor knows, such as `default` or `VM Network`.
    Named(String),
}
