//! Proxmox's configurations of VMs and containers: the files, or the output of `qm config` and `pct config`.

use super::values::{self, base_name, is_true, number, numbered, percent_decoded};
use super::{
    Bus, Chipset, Definition, Disk, DiskKind, DiskSource, Dynamic, Firmware, IdRange, Network, Nic, Os,
};
use crate::format::ends_with;
use anyhow::{Context, bail, ensure};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Keys without their numbers, and what is lost with them.
const LEFT_OUT: &[(&str, &str)] = &[
    ("affinity", "CPU pinning"),
    ("args", "extra arguments of QEMU"),
    ("audio", "sound card"),
    ("balloon", "automatic ballooning"),
    ("cicustom", "custom cloud-init files"),
    ("cipassword", "cloud-init password"),
    ("cpulimit", "CPU limit"),
    ("cpuunits", "CPU weight"),
    ("dev", "device passthrough"),
    ("hookscript", "hook script"),
    ("hostpci", "PCI passthrough"),
    ("hugepages", "huge pages"),
    ("numa", "NUMA topology"),
    ("protection", "protection from removal"),
    ("serial", "serial port of the host"),
    ("swap", "swap space"),
    ("template", "use as a template"),
    ("unused", "detached disk"),
    ("usb", "USB passthrough"),
    ("vga", "display type"),
    ("virtiofs", "shared directory"),
    ("vmstate", "memory of the hibernated VM"),
];

/// Options that are read, or that change nothing for a guest on cairn's storage.
const DISK_OPTIONS: &str = "file volume size media serial format efitype pre-enrolled-keys ms-cert version backup replicate \
    aio cache discard detect_zeroes iothread queues ssd shared rerror werror";
const NIC_OPTIONS: &str =
    "model macaddr hwaddr bridge tag mtu link_down firewall rate trunks queues type name ip ip6 gw gw6";

/// A value such as `local:vm-1-disk-0,size=4G`.
#[derive(Clone, Copy, Default)]
struct Options<'a>(&'a str);

impl<'a> Options<'a> {
    fn pairs(self) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.0
            .split(',')
            .map(|part| part.split_once('=').unwrap_or(("", part)))
            .map(|(key, value)| (key.trim(), value.trim()))
    }

    fn get(self, key: &str) -> Option<&'a str> {
        self.pairs().find(|pair| pair.0 == key && !pair.1.is_empty()).map(|pair| pair.1)
    }

    /// The option whose key may be omitted.
    fn main(self, key: &str) -> Option<&'a str> {
        self.get("").or(self.get(key))
    }

    fn is_on(self, key: &str) -> bool {
        self.get(key).is_some_and(is_true)
    }
}

#[derive(Default)]
struct Parser<'a> {
    settings: BTreeMap<&'a str, Options<'a>>,
    vm: Definition,
    /// Bytes of the mount points whose files a backup has.
    mounted: u64,
}

pub fn parse(text: &str) -> anyhow::Result<Definition> {
    let mut parser = Parser::default();
    parser.read_lines(text)?;
    parser.set_defaults();
    let mut settings = Vec::from_iter(parser.settings.clone());
    settings.sort_by_key(|(key, _)| numbered(key));
    for (key, options) in settings {
        parser.apply(key, options).with_context(|| format!("invalid setting {key}"))?;
    }
    parser.order_disks();
    Ok(parser.vm)
}

impl<'a> Parser<'a> {
    fn setting(&self, key: &str) -> Options<'a> {
        self.settings.get(key).copied().unwrap_or_default()
    }

    fn read_lines(&mut self, text: &'a str) -> anyhow::Result<()> {
        let mut is_current = true;
        for (line, at) in text.lines().map(str::trim).zip(1..) {
            if let Some(section) = line.strip_prefix('[') {
                is_current = false;
                match section.to_ascii_lowercase().as_str() {
                    "pending]" | "pve:pending]" => self.vm.leave_out("pending changes"),
                    special if special.starts_with("special:") => {}
                    _ => self.vm.leave_out("snapshots"),
                }
            } else if !is_current
                || line.is_empty()
                || line.starts_with("#qmdump#")
                || line.starts_with("#vzdump#")
            {
                continue;
            } else if let Some(note) = line.strip_prefix('#') {
                self.vm.notes += &(percent_decoded(note) + "\n");
            } else {
                let is_key = |key: &str| {
                    key.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || "._-".contains(c))
                };
                match line.split_once([':', '=']).map(|(key, value)| (key.trim(), value.trim())) {
                    Some((_, "")) => {}
                    // The only key that matters and is repeated.
                    Some(("lxc.idmap" | "lxc.id_map", range)) => {
                        self.vm.id_map.push(
                            id_range(range).with_context(|| format!("invalid lxc.idmap in line {at}"))?,
                        );
                    }
                    Some((key, value)) if is_key(key) => _ = self.settings.insert(key, Options(value)),
                    // A prompt that was copied from the terminal with the output.
                    Some((user, rest)) if user.contains('@') && rest.contains(['#', '$']) => {}
                    _ => bail!("line {at} is not a setting such as `memory: 2048`"),
                }
            }
        }
        Ok(())
    }

    fn set_defaults(&mut self) {
        self.vm.is_container = self.settings.contains_key("rootfs");
        (self.vm.cpus, self.vm.memory) = (1, 512 << 20);
        self.vm.autostart = Some(is_true(self.setting("onboot").0));
        self.vm.os = match self.setting("ostype").0 {
            os if self.vm.is_container || os.starts_with("l2") => Os::Linux,
            os if os.starts_with('w') => Os::Windows,
            _ => Os::Other,
        };
        if self.vm.id_map.is_empty() && is_true(self.setting("unprivileged").0) {
            self.vm.id_map = [false, true]
                .map(|is_group| IdRange { is_group, inside: 0, outside: 100_000, count: 65_536 })
                .into();
        }
        if self.vm.is_container && !self.settings.contains_key("cores") {
            self.vm.leave_out("use of all CPUs of the host");
        }
    }

    /// Keys come in alphabetical order, so `vcpus` follows `sockets`, and `rootfs` the mount points.
    fn apply(&mut self, key: &str, options: Options<'_>) -> anyhow::Result<()> {
        let (vm, value) = (&mut self.vm, options.0);
        let words = value.split([';', ',', ' ']).filter(|word| !word.is_empty());
        match numbered(key).0 {
            "name" | "hostname" => vm.name = Some(value.into()),
            "description" => vm.notes = percent_decoded(value),
            "tags" => vm.tags = words.map(Into::into).collect(),
            "arch" => ensure!(["x86_64", "amd64", "i386"].contains(&value), "{value:?} is not x86"),
            "cores" | "sockets" => vm.cpus = vm.cpus.saturating_mul(number(value)?),
            "vcpus" => vm.cpus = number(value)?,
            "memory" => {
                vm.leave_out_options(key, options, "current");
                // This also catches `4,096`.
                vm.memory = values::bytes(options.main("current").unwrap_or(value), 1 << 20)?;
                ensure!(
                    options.pairs().filter(|pair| pair.0.is_empty()).count() <= 1,
                    "{value:?} is not a number"
                );
            }
            "cpu" => {
                vm.leave_out_options(key, options, "cputype flags");
                vm.cpu_model = options.main("cputype").map(Into::into);
                vm.left_out.extend(options.get("flags").map(|flags| format!("CPU flags ({flags})")));
            }
            "machine" => {
                vm.leave_out_options(key, options, "type viommu");
                let machine = options.main("type").unwrap_or_default();
                vm.chipset = if machine.contains("q35") { Chipset::Q35 } else { Chipset::I440fx };
                vm.left_out.extend(machine.contains('.').then(|| format!("machine version ({machine})")));
                vm.left_out.extend(options.get("viommu").map(|_| "virtual IOMMU".into()));
            }
            "bios" if value == "ovmf" => vm.firmware = Firmware::Uefi,
            "bios" => ensure!(value == "seabios", "{value:?} must be seabios or ovmf"),
            "smbios" => {
                vm.uuid = options.get("uuid").map(values::uuid).transpose()?;
                if options.pairs().any(|(key, _)| key != "uuid" && key != "base64") {
                    vm.leave_out("SMBIOS strings");
                }
            }
            "vmgenid" if value.len() > 1 => vm.vmgenid = Some(values::uuid(value)?),
            "agent" => {
                vm.leave_out_options(key, options, "enabled fstrim_cloned_disks");
                vm.has_agent = options.main("enabled").is_some_and(is_true);
            }
            "startup" => {
                vm.leave_out_options(key, options, "order up down");
                vm.start_order = options.main("order").map(number).transpose()?;
                vm.start_delay = options.get("up").map(number).transpose()?;
                vm.left_out.extend(options.get("down").map(|_| "shutdown timeout".into()));
            }
            "nameserver" => vm.dns = words.map(address).collect::<Result<_, _>>()?,
            "searchdomain" => vm.search_domains = words.map(Into::into).collect(),
            "ciuser" => vm.user = Some(value.into()),
            "sshkeys" => {
                vm.ssh_keys = percent_decoded(value).lines().map(|line| line.trim().into()).collect();
                vm.ssh_keys.retain(|line| !line.is_empty() && !line.starts_with('#'));
            }
            "ide" | "sata" | "scsi" | "virtio" | "efidisk" | "tpmstate" | "rootfs" => {
                self.add_disk(key, options)?
            }
            "net" => self.add_nic(key, options)?,
            "mp" => {
                let path = options.get("mp").unwrap_or_default();
                if options.is_on("backup")
                    && options.main("volume").is_some_and(|volume| !volume.starts_with('/'))
                {
                    self.mounted = self.mounted.saturating_add(size(options)?.unwrap_or(0));
                    vm.leave_out(format!(
                        "separate volume for {path} ({key}); a backup puts its files on the root disk"
                    ));
                } else {
                    vm.leave_out(format!("mount point {path} with its files ({key})"));
                }
            }
            "parent" => vm.leave_out("snapshots"),
            "localtime" if is_true(value) != (vm.os == Os::Windows) => vm.leave_out("time zone of the clock"),
            "acpi" | "kvm" | "reboot" if !is_true(value) => vm.leave_out(format!("setting {key}: 0")),
            "serial" if value == "socket" => {}
            "vga" if value == "std" || value.starts_with("serial") => {}
            // These are read with other keys.
            "boot" | "bootdisk" | "onboot" | "ostype" | "scsihw" | "unprivileged" => {}
            "ipconfig" => vm.leave_out_options(key, options, "ip ip6 gw gw6"),
            // These have their default, or matter only to Proxmox.
            "acpi" | "citype" | "ciupgrade" | "cmode" | "console" | "digest" | "features" | "hotplug"
            | "kvm" | "localtime" | "lock" | "meta" | "reboot" | "tablet" | "tty" | "vmgenid" => {}
            stem => match LEFT_OUT.iter().find(|known| known.0 == stem) {
                Some(_) if value == "0" => {}
                Some((_, what)) => vm.leave_out(format!("{what} ({key})")),
                None => vm.leave_out(format!("setting {key}")),
            },
        }
        Ok(())
    }

    fn add_disk(&mut self, key: &str, options: Options<'_>) -> anyhow::Result<()> {
        let has_virtio_scsi = self.setting("scsihw").0.starts_with("virtio-scsi");
        let vm = &mut self.vm;
        let volume = options.main("file").or(options.get("volume")).context("it names no volume")?;
        let stem = volume.trim_end_matches(".qcow2").trim_end_matches(".raw").trim_end_matches(".vmdk");
        if stem.ends_with("-cloudinit") || stem.ends_with(":cloudinit") {
            vm.has_cloud_init = true;
            return Ok(());
        }
        let source = match volume.split_once(':').filter(|_| !volume.starts_with('/')) {
            Some((storage, name)) => {
                DiskSource::Volume { storage: storage.into(), name: base_name(name).into() }
            }
            None if volume == "none" => DiskSource::Empty,
            None => DiskSource::File { name: volume.into(), is_raw: !ends_with(volume, &["qcow2", "vmdk"]) },
        };
        let kind = if options.get("media") == Some("cdrom") { DiskKind::Cdrom } else { DiskKind::Disk };
        let mut disk = Disk {
            size: size(options)?,
            serial: options.get("serial").map(percent_decoded),
            ..Disk::new(key, kind, source)
        };
        match numbered(key).0 {
            // The IDE drives of q35 are on its AHCI controller.
            "ide" if !self.settings.get("machine").is_some_and(|machine| machine.0.contains("q35")) => {
                disk.bus = Some(Bus::Ide)
            }
            "ide" | "sata" => disk.bus = Some(Bus::Sata),
            "scsi" => disk.bus = Some(if has_virtio_scsi { Bus::VirtioScsi } else { Bus::OtherScsi }),
            "virtio" => disk.bus = Some(Bus::Virtio),
            "efidisk" if vm.firmware == Firmware::Bios => return Ok(()),
            "efidisk" => {
                disk.kind = DiskKind::EfiVariables;
                if options.is_on("pre-enrolled-keys") {
                    vm.firmware = Firmware::SecureBoot;
                }
            }
            "tpmstate" if options.get("version") == Some("v2.0") => disk.kind = DiskKind::TpmState,
            "tpmstate" => {
                vm.leave_out("TPM 1.2");
                return Ok(());
            }
            _ => disk.size = disk.size.map(|size| size.saturating_add(self.mounted)),
        }
        for (option, value) in options.pairs() {
            let what = match option.split('_').next() {
                Some("bps" | "mbps" | "iops") => "I/O limits",
                Some("wwn") => "WWN",
                Some("ro" | "snapshot") if is_true(value) => "write protection",
                Some("ro" | "snapshot" | "") => continue,
                _ if DISK_OPTIONS.split(' ').any(|known| known == option) => continue,
                _ => &format!("option {option}"),
            };
            vm.leave_out(format!("{what} of {key}"));
        }
        vm.disks.push(disk);
        Ok(())
    }

    fn add_nic(&mut self, key: &str, options: Options<'_>) -> anyhow::Result<()> {
        const MODELS: [&str; 7] = ["virtio", "e1000", "i825", "ne2k", "pcnet", "rtl8139", "vmxnet3"];
        let pair = options.pairs().find(|(key, _)| MODELS.iter().any(|model| key.starts_with(model)));
        let (model, ip) = if self.vm.is_container {
            (Some("veth"), options)
        } else {
            (pair.map(|pair| pair.0).or(options.main("model")), self.setting(&key.replace("net", "ipconfig")))
        };
        let addresses = ["ip", "ip6"].into_iter().filter_map(|key| ip.get(key));
        let addresses = addresses.filter(|text| !["dhcp", "auto", "manual"].contains(text));
        let ways = [
            ("ip", "dhcp", Dynamic::Dhcp4),
            ("ip6", "dhcp", Dynamic::Dhcp6),
            ("ip6", "auto", Dynamic::Slaac),
        ];
        self.vm.leave_out_options(key, options, &format!("{NIC_OPTIONS} {}", pair.unwrap_or_default().0));
        if let Some(name) = options.get("name").filter(|name| *name != format!("eth{}", self.vm.nics.len())) {
            self.vm.leave_out(format!("the name {name} of {key}"));
        }
        self.vm.nics.push(Nic {
            key: key.into(),
            dynamic: ways
                .into_iter()
                .filter(|(key, word, _)| ip.get(key) == Some(word))
                .map(|(.., way)| way)
                .collect(),
            mac: values::mac(pair.map(|pair| pair.1).or(options.get("macaddr")).or(options.get("hwaddr")))?,
            model: model.context("it names no model")?.into(),
            network: options.get("bridge").map_or(Network::Nat, |name| Network::Bridge(name.into())),
            vlan: values::vlan(options.get("tag"))?,
            // 1 stands for the MTU of the bridge.
            mtu: options.get("mtu").filter(|mtu| *mtu != "1").map(number).transpose()?,
            is_disconnected: options.is_on("link_down"),
            addresses: addresses.map(address_with_prefix).collect::<Result<_, _>>()?,
            gateways: ["gw", "gw6"]
                .into_iter()
                .filter_map(|key| ip.get(key))
                .map(address)
                .collect::<Result<_, _>>()?,
        });
        for (option, what) in [("firewall", "firewall"), ("rate", "rate limit"), ("trunks", "VLAN trunks")] {
            if options.get(option).is_some_and(|value| value != "0") {
                self.vm.leave_out(format!("{what} of {key}"));
            }
        }
        Ok(())
    }

    fn order_disks(&mut self) {
        let (boot, boot_disk) = (self.setting("boot"), self.setting("bootdisk").0);
        // The older form has letters: c for `bootdisk`, d for CDs, and n for the network.
        let (order, letters) = (boot.get("order"), boot.main("legacy").unwrap_or("cdn"));
        if order.unwrap_or(letters).starts_with('n') {
            self.vm.leave_out("network boot");
        }
        self.vm.disks.sort_by_cached_key(|disk| {
            let place = match order {
                Some(order) => order.split(';').position(|key| key.trim() == disk.key),
                None if disk.kind == DiskKind::Cdrom => letters.find('d'),
                None => letters.find('c').filter(|_| boot_disk.is_empty() || boot_disk == disk.key),
            };
            (place.unwrap_or(usize::MAX), disk.kind)
        });
    }
}

impl Definition {
    /// Lists the options of a setting that are not among the `known` words.
    fn leave_out_options(&mut self, key: &str, options: Options<'_>, known: &str) {
        for (option, _) in options.pairs().filter(|(option, _)| !option.is_empty()) {
            if known.split(' ').all(|known| known != option) {
                self.leave_out(format!("option {option} of {key}"));
            }
        }
    }
}

/// Reads a text such as `u 0 100000 65536`.
fn id_range(text: &str) -> anyhow::Result<IdRange> {
    let [kind @ ("u" | "g"), inside, outside, count] = text.split_whitespace().collect::<Vec<_>>()[..] else {
        bail!("it must be such as `u 0 100000 65536`")
    };
    Ok(IdRange {
        is_group: kind == "g",
        inside: number(inside)?,
        outside: number(outside)?,
        count: number(count)?,
    })
}

/// Reads a size such as `32G` or `4.5G`. That of a container without a quota is 0.
fn size(options: Options<'_>) -> anyhow::Result<Option<u64>> {
    let Some(text) = options.get("size") else { return Ok(None) };
    let unit = "KMGT".chars().zip(1..).find_map(|(unit, power)| Some((text.strip_suffix(unit)?, power)));
    let (digits, power) = unit.unwrap_or((text, 0));
    let size = (number::<f64>(digits)? * 1024f64.powi(power)) as u64;
    Ok((size > 0).then_some(size))
}

fn address(text: &str) -> anyhow::Result<IpAddr> {
    text.parse().ok().with_context(|| format!("invalid IP address {text:?}"))
}

fn address_with_prefix(text: &str) -> anyhow::Result<(IpAddr, u8)> {
    let (ip, prefix) =
        text.split_once('/').with_context(|| format!("the address {text:?} has no prefix length"))?;
    let (ip, prefix) = (address(ip)?, number(prefix)?);
    ensure!(prefix <= if ip.is_ipv4() { 32 } else { 128 }, "the prefix of {text:?} is too long");
    Ok((ip, prefix))
}
