//! OVF 1 and 2, with the extensions of VMware.

use super::values::{self, base_name, number, numbered, percent_decoded};
use super::vmx::{Settings, add_new_tpm};
use super::xml::{self, Element};
use super::{Bus, Definition, Disk, DiskKind, DiskSource, Network, Nic, Os, virtualbox};
use anyhow::{Context, bail, ensure};

const ITEMS_MAX: usize = 512;

/// What is read, or changes nothing that a guest depends on. [`Element::unknown`] has the syntax.
const KNOWN: &str = "References/* DiskSection/* NetworkSection/* DeploymentOptionSection/* Strings/* VirtualSystem \
    VirtualSystem/Info VirtualSystem/Name VirtualSystem/OperatingSystemSection/* VirtualSystem/AnnotationSection/* \
    VirtualSystem/ProductSection/* VirtualSystem/EulaSection/* VirtualSystem/BootOrderSection/* VirtualSystem/Machine/* \
    VirtualSystem/VirtualHardwareSection VirtualSystem/VirtualHardwareSection/Info VirtualSystem/VirtualHardwareSection/System/* \
    VirtualSystem/VirtualHardwareSection/Config VirtualSystem/VirtualHardwareSection/ExtraConfig";
const KNOWN_IN_ITEMS: &str = "Address AddressOnParent AllocationUnits AutomaticAllocation Caption Connection Description \
    ElementName HostResource InstanceID InstanceId Parent ResourceSubType ResourceType VirtualQuantity VirtualQuantityUnits Config";

// The resource types of CIM.
const PROCESSOR: u32 = 3;
const MEMORY: u32 = 4;
const IDE_CONTROLLER: u32 = 5;
const SCSI_CONTROLLER: u32 = 6;
const ETHERNET: u32 = 10;
const CD_DRIVE: u32 = 15;
const DVD_DRIVE: u32 = 16;
const DISK_DRIVE: u32 = 17;
const OTHER_CONTROLLER: u32 = 20;
const USB_CONTROLLER: u32 = 23;
const GRAPHICS: u32 = 24;
const LOGICAL_DISK: u32 = 31;

/// A piece of virtual hardware.
#[derive(Clone, Copy, Default)]
struct Item<'a>(Element<'a>);

impl<'a> Item<'a> {
    fn get(self, name: &str) -> Option<&'a str> {
        self.0.child(name).text()
    }

    fn id(self) -> Option<&'a str> {
        self.get("InstanceID").or(self.get("InstanceId"))
    }

    fn number(self, name: &str) -> Option<u32> {
        self.get(name)?.parse().ok()
    }

    fn subtype(self) -> String {
        self.get("ResourceSubType").unwrap_or_default().to_ascii_lowercase()
    }
}

pub fn parse(text: &str) -> anyhow::Result<Definition> {
    let document = xml::parse(text, "Envelope")?;
    let envelope = Element::root(&document);
    let count = envelope.all("VirtualSystem").count();
    ensure!(count == 1, "it describes {count} VMs: must be 1; export each VM by itself, as OVF 1 or 2");
    let system = envelope.first("VirtualSystem");
    let (hardware, os) = (system.child("VirtualHardwareSection"), system.child("OperatingSystemSection"));
    let os_names = [os.get("osType"), os.child("OSType").text(), os.child("Description").text()];
    let mut vm = Definition {
        name: system.child("Name").text().or(system.get("id")).map(Into::into),
        cpus: 1,
        os: os_names.into_iter().flatten().map(values::os).find(|os| *os != Os::Other).unwrap_or_default(),
        notes: system.first("Annotation").text().unwrap_or_default().into(),
        ..Definition::default()
    };
    let settings = hardware
        .children()
        .filter_map(|config| Some((config.get("key")?.to_ascii_lowercase(), config.get("value")?.into())));
    let version = hardware.first("VirtualSystemType").text().and_then(|name| numbered(name).1);
    let settings = Settings::new(settings.collect());
    settings.apply_platform(&mut vm, version.unwrap_or(0))?;
    settings.leave_out_others(&mut vm, &[]);
    vm.left_out.extend(envelope.unknown(KNOWN, &["Item", "StorageItem", "EthernetPortItem"]));

    let items = items(envelope, hardware)?;
    let mut drives = Vec::new();
    for &item in &items {
        let (quantity, subtype) = (item.get("VirtualQuantity").unwrap_or("0"), item.subtype());
        vm.left_out.extend(item.0.unknown(KNOWN_IN_ITEMS, &[]));
        match item.number("ResourceType").context("an <Item> has no valid <ResourceType>")? {
            PROCESSOR => vm.cpus = number(quantity).context("invalid count of CPUs")?,
            MEMORY => {
                vm.memory =
                    bytes(quantity, item.get("AllocationUnits").unwrap_or("MB")).context("invalid memory")?
            }
            ETHERNET => add_nic(&mut vm, item)?,
            DISK_DRIVE | LOGICAL_DISK => drives.push((DiskKind::Disk, item)),
            CD_DRIVE | DVD_DRIVE => drives.push((DiskKind::Cdrom, item)),
            IDE_CONTROLLER | SCSI_CONTROLLER | OTHER_CONTROLLER | USB_CONTROLLER | GRAPHICS => {}
            _ if subtype == "vmware.vmci" => {}
            _ if subtype == "vmware.vtpm" => add_new_tpm(&mut vm),
            _ => vm.leave_out(format!(
                "device {:?}",
                item.get("ElementName").or(item.get("Caption")).unwrap_or(&subtype)
            )),
        }
    }
    let controller = |item: Item<'_>| {
        items.iter().copied().find(|other| other.id() == item.get("Parent")).unwrap_or_default()
    };
    drives.sort_by_cached_key(|&(kind, item)| {
        let place = system.all("BootOrderSection").position(|boot| match boot.get("instanceId") {
            None => kind == DiskKind::Cdrom && boot.has("type", "cdrom"),
            id => id == item.id(),
        });
        (
            place.unwrap_or(usize::MAX),
            kind,
            controller(item).number("Address"),
            item.number("AddressOnParent"),
        )
    });
    for (kind, item) in drives {
        let index = vm.disks.iter().filter(|disk| disk.kind == kind).count();
        let key = format!("{}{index}", if kind == DiskKind::Cdrom { "cdrom" } else { "disk" });
        let (source, size) = medium(envelope, item, kind).with_context(|| format!("cannot take {key}"))?;
        vm.disks.push(Disk { bus: Some(bus(controller(item))), size, ..Disk::new(&key, kind, source) });
    }
    if system.first("Property").exists() {
        vm.leave_out("OVF properties, by which an appliance configures itself");
    }
    if system.child("Machine").exists() {
        virtualbox::apply(&mut vm, system.child("Machine"))?;
    }
    Ok(vm)
}

/// The names of the files whose lengths are stated, with those in bytes.
pub fn file_lengths(text: &str) -> anyhow::Result<Vec<(String, u64)>> {
    let document = xml::parse(text, "Envelope")?;
    let files = Element::root(&document).child("References").children();
    Ok(files
        .filter_map(|file| Some((percent_decoded(file.get("href")?), file.get("size")?.parse().ok()?)))
        .collect())
}

/// The hardware of the default configuration.
fn items<'a>(envelope: Element<'a>, hardware: Element<'a>) -> anyhow::Result<Vec<Item<'a>>> {
    let options = envelope.child("DeploymentOptionSection");
    let default = options.children().find(|option| option.get("default").is_some_and(values::is_true));
    let chosen = default.unwrap_or(options.child("Configuration")).get("id");
    let items: Vec<_> = hardware
        .children()
        .filter(|item| {
            item.name().ends_with("Item") && item.get("bound").is_none_or(|bound| bound == "normal")
        })
        .filter(|item| {
            item.get("configuration").is_none_or(|ids| ids.split(' ').any(|id| Some(id) == chosen))
        })
        .map(Item)
        .collect();
    ensure!(items.len() <= ITEMS_MAX, "it has more than {ITEMS_MAX} devices");
    Ok(items)
}

/// Units are such as `byte * 2^20` or `MegaBytes`.
fn bytes(quantity: &str, units: &str) -> anyhow::Result<u64> {
    let unit = match units.replace(' ', "").to_ascii_lowercase().as_str() {
        "byte" | "bytes" => Some(1),
        "kb" | "kilobytes" => Some(1 << 10),
        "mb" | "megabytes" => Some(1 << 20),
        "gb" | "gigabytes" => Some(1 << 30),
        other => other.strip_prefix("byte*").and_then(|factor| {
            let (base, power) = factor.split_once('^').unwrap_or((factor, "1"));
            base.parse::<u64>().ok()?.checked_pow(power.parse().ok()?)
        }),
    };
    values::bytes(quantity, unit.with_context(|| format!("unknown unit {units:?}"))?)
}

fn bus(controller: Item<'_>) -> Bus {
    match controller.number("ResourceType") {
        _ if controller.subtype().contains("virtio") => Bus::VirtioScsi,
        _ if controller.subtype().contains("nvme") => Bus::Nvme,
        Some(IDE_CONTROLLER) => Bus::Ide,
        Some(SCSI_CONTROLLER) => Bus::OtherScsi,
        _ => Bus::Sata,
    }
}

/// The source and the size of what is in a drive.
fn medium(
    envelope: Element<'_>,
    item: Item<'_>,
    kind: DiskKind,
) -> anyhow::Result<(DiskSource, Option<u64>)> {
    let resource = item.get("HostResource").unwrap_or_default();
    let disk = envelope.child("DiskSection").find("Disk", "diskId", base_name(resource));
    let id = match disk.exists() {
        true => disk.get("fileRef"),
        false if resource.contains("file/") => Some(base_name(resource)),
        false if kind == DiskKind::Cdrom => None,
        false => bail!("the <DiskSection> lacks {resource:?}"),
    };
    ensure!(disk.get("parentRef").is_none(), "it has only the changes to another disk; export a full clone");
    // A capacity may name a property, whose value is asked for at deployment.
    let capacity = disk.get("capacity").and_then(|text| match text.strip_prefix("${") {
        Some(key) => envelope.find("Property", "key", key.trim_end_matches('}')).get("value"),
        None => Some(text),
    });
    let size = capacity
        .map(|text| bytes(text, disk.get("capacityAllocationUnits").unwrap_or("byte")))
        .transpose()?;
    let Some(id) = id else {
        ensure!(size.is_some() || kind == DiskKind::Cdrom, "it has neither a file nor a capacity");
        return Ok((DiskSource::Empty, size));
    };
    let file = envelope.child("References").find("File", "id", id);
    let name = file.get("href").with_context(|| format!("the <References> lack {id:?}"))?;
    ensure!(
        file.get("chunkSize").is_none(),
        "{name:?} is split into chunks; export the VM without a chunk size"
    );
    Ok((DiskSource::File { name: percent_decoded(name), is_raw: false }, size))
}

fn add_nic(vm: &mut Definition, item: Item<'_>) -> anyhow::Result<()> {
    let name = item.get("Connection").filter(|name| !name.eq_ignore_ascii_case("nat"));
    vm.left_out.extend(name.map(|name| format!("the VLAN of network {name:?}, if it has one")));
    vm.nics.push(Nic {
        key: format!("nic{}", vm.nics.len()),
        mac: values::mac(item.get("Address"))?,
        model: item.subtype(),
        network: name.map_or(Network::Nat, |name| Network::Named(name.into())),
        is_disconnected: item.get("AutomaticAllocation") == Some("false"),
        ..Nic::default()
    });
    Ok(())
}
