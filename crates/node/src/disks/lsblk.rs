//! Reads the output of `lsblk`.

use cairn_mon_api::{Content, DISKS_MAX, Disk, REPORT_TEXT_LEN_MAX};
use serde::Deserialize;
use std::path::PathBuf;

/// The question whose answer [`parse`] reads. Without `--tree` it is a flat list.
pub const ARGUMENTS: [&str; 5] = [
    "--json",
    "--tree",
    "--bytes",
    "--output",
    "PATH,TYPE,SIZE,MODEL,SERIAL,ROTA,RO,FSTYPE,LABEL,PTTYPE,MOUNTPOINTS",
];

/// Devices that are no disks of this machine: memory, and images that it has attached.
const NO_DISKS: [&str; 6] = ["/dev/zram", "/dev/ram", "/dev/nbd", "/dev/rbd", "/dev/drbd", "/dev/fd"];
/// Smallest disk that is worth an OSD.
const SIZE_MIN_BYTES: u64 = 1 << 30;

#[derive(Deserialize)]
struct Listing {
    blockdevices: Vec<Device>,
}

#[derive(Deserialize)]
struct Device {
    path: String,
    r#type: String,
    size: u64,
    model: Option<String>,
    serial: Option<String>,
    rota: bool,
    ro: bool,
    fstype: Option<String>,
    label: Option<String>,
    pttype: Option<String>,
    mountpoints: Vec<Option<String>>,
    #[serde(default)]
    children: Vec<Device>,
}

/// Returns the disks in the order of their paths.
pub fn parse(output: &[u8]) -> serde_json::Result<Vec<Disk>> {
    let listing: Listing = serde_json::from_slice(output)?;
    let mut disks: Vec<Disk> =
        listing.blockdevices.iter().filter(|device| is_disk(device)).map(disk).collect();
    disks.sort_by(|a, b| a.path.cmp(&b.path));
    disks.truncate(DISKS_MAX);
    Ok(disks)
}

/// Returns the disks and partitions that are not mounted, and not part of another device.
pub fn unused(output: &[u8]) -> serde_json::Result<Vec<PathBuf>> {
    let listing: Listing = serde_json::from_slice(output)?;
    // Their array may not be assembled yet.
    let is_member = |device: &Device| {
        device.fstype.as_ref().is_some_and(|kind| kind.ends_with("raid_member") || kind == "mpath_member")
    };
    let is_unused = |device: &&Device| {
        !is_member(device) && mounted_at(device).is_none() && users(device).all(|user| user.r#type == "part")
    };
    let disks = listing.blockdevices.iter().filter(|device| is_disk(device) && !is_member(device));
    let all = disks.flat_map(|disk| {
        std::iter::once(disk).chain(disk.children.iter().filter(|child| child.r#type == "part"))
    });
    Ok(all.filter(is_unused).map(|device| PathBuf::from(&device.path)).collect())
}

fn is_disk(device: &Device) -> bool {
    // Loop devices that are read-only are packages of programs.
    let has_type = device.r#type == "disk" || device.r#type == "loop" && !device.ro;
    has_type && device.size > 0 && !NO_DISKS.iter().any(|prefix| device.path.starts_with(prefix))
}

fn disk(device: &Device) -> Disk {
    let text =
        |text: &Option<String>| text.as_deref().map(str::trim).filter(|text| !text.is_empty()).map(clip);
    Disk {
        path: clip(&device.path),
        size_bytes: device.size,
        model: text(&device.model),
        serial: text(&device.serial),
        smart: None,
        is_rotational: device.rota,
        logs: Vec::new(),
        osds: Vec::new(),
        content: content(device),
    }
}

fn content(device: &Device) -> Content {
    if let Some(place) = mounted_at(device) {
        return Content::InUse(match place {
            "[SWAP]" => "swap space".to_owned(),
            place => clip(&format!("mounted at {place}")),
        });
    }
    // Partitions can be removed with their disk, while volumes, arrays and encrypted disks are open.
    if let Some(user) = users(device).find(|user| user.r#type != "part") {
        return Content::InUse(clip(&format!("part of {}", user.path)));
    }
    if device.ro {
        return Content::InUse("read-only".to_owned());
    }
    if device.size < SIZE_MIN_BYTES {
        return Content::InUse("smaller than 1 GiB".to_owned());
    }
    match (&device.fstype, &device.pttype, device.children.len()) {
        (Some(kind), ..) => {
            let label = device.label.as_ref().map(|label| format!(" '{label}'"));
            Content::Data(clip(&format!("{kind}{}", label.unwrap_or_default())))
        }
        (None, Some(_), 0) => Content::Data("a partition table".to_owned()),
        (None, _, 0) => Content::Empty,
        (None, _, 1) => Content::Data("1 partition".to_owned()),
        (None, _, count) => Content::Data(format!("{count} partitions")),
    }
}

/// What is made from a device, at any depth.
fn users(device: &Device) -> Box<dyn Iterator<Item = &Device> + '_> {
    Box::new(device.children.iter().flat_map(|child| std::iter::once(child).chain(users(child))))
}

/// The place where a device or a part of it is mounted. Of several, the shortest tells most: `/`.
fn mounted_at(device: &Device) -> Option<&str> {
    let all =
        std::iter::once(device).chain(users(device)).flat_map(|device| device.mountpoints.iter().flatten());
    all.map(String::as_str).min_by_key(|place| place.len())
}

/// Shortens a text to what fits into a report.
fn clip(text: &str) -> String {
    text[..text.floor_char_boundary(REPORT_TEXT_LEN_MAX)].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disks_are_listed_with_what_is_on_them() {
        let disks = parse(include_bytes!("examples/server.json")).unwrap();
        let shown: Vec<_> = disks.iter().map(|disk| (disk.path.as_str(), disk.content.clone())).collect();
        let (data, in_use) =
            (|text: &str| Content::Data(text.into()), |text: &str| Content::InUse(text.into()));
        let expected = [
            ("/dev/loop3", Content::Empty),
            ("/dev/nvme0n1", in_use("mounted at /")),
            ("/dev/sda", Content::Empty),
            ("/dev/sdb", data("ext4 'photos'")),
            ("/dev/sdc", data("2 partitions")),
            ("/dev/sdd", in_use("part of /dev/mapper/vg0-old")),
            ("/dev/sde", in_use("smaller than 1 GiB")),
        ];
        assert_eq!(shown, expected);
        let Disk { size_bytes, model, serial, is_rotational, .. } = &disks[2];
        assert_eq!((*size_bytes, *is_rotational), (4_000_787_030_016, true));
        assert_eq!((model.as_deref(), serial.as_deref()), (Some("ST4000VN008-2DR166"), Some("ZDHB1234")));
    }

    /// `tests/run/debian-checks` sets these disks up. The file is the output of util-linux 2.38 there.
    #[test]
    fn partitions_volumes_and_arrays_of_a_real_debian_are_seen() {
        let output = include_bytes!("examples/debian-12.json");
        let disks = parse(output).unwrap();
        let in_use = |text: &str| Content::InUse(text.into());
        let expected = [
            in_use("mounted at /"),
            Content::Empty,
            Content::Empty,
            in_use("mounted at /mnt"),
            in_use("part of /dev/mapper/vg0-old"),
            in_use("part of /dev/md0"),
        ];
        assert_eq!(disks.into_iter().map(|disk| disk.content).collect::<Vec<_>>(), expected);
        assert_eq!(unused(output).unwrap(), ["/dev/vdb", "/dev/vdc", "/dev/vdd2"].map(PathBuf::from));
    }

    #[test]
    fn a_machine_without_udev_has_disks_too() {
        let disks = parse(include_bytes!("examples/container.json")).unwrap();
        assert_eq!(disks.len(), 1);
        assert_eq!(
            (disks[0].model.clone(), disks[0].content.clone()),
            (None, Content::InUse("mounted at /".into()))
        );
    }

    #[test]
    fn long_lists_and_texts_fit_into_a_report() {
        let device = |n: usize| {
            serde_json::json!({"path": format!("/dev/sd{n:04}"), "type": "disk", "size": 1_u64 << 40, "model": "é".repeat(999),
                "serial": null, "rota": true, "ro": false, "fstype": "x".repeat(999), "label": null, "pttype": null,
                "mountpoints": []})
        };
        let listing = serde_json::json!({"blockdevices": (0..200).map(device).collect::<Vec<_>>()});
        let disks = parse(listing.to_string().as_bytes()).unwrap();
        assert!(cairn_mon_api::NodeReport { disks, ..Default::default() }.is_valid());
    }
}
