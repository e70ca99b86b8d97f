//! The disks of this machine, with the stores of OSDs on them.

use crate::device::PROBE_BYTES;
use crate::locate::Owner;
use cairn_conf::{DaemonConf, Layout};
use cairn_mon_api::{Content, DISK_OSDS_MAX, Disk, REPORT_TEXT_LEN_MAX};
use cairn_node::disks::disk_of;
use cairn_node::disks::log_volume::Volume;
use cairn_store::format::superblock::Superblock;
use cairn_store::limits::BLOCK_BYTES;
use cairn_types::{EntityName, OsdId};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

/// Lists disks again and again. A disk that seems to be empty is read only when something has changed, so that it can
/// sleep.
#[derive(Debug, Default)]
pub struct Disks {
    /// Disks that were read, their [`generation`] then, and what was found.
    seen: BTreeMap<String, (Disk, String, Content)>,
    /// The OSDs of this machine.
    osds: Stores,
}

/// OSDs by the device or file of their store.
type Stores = BTreeMap<PathBuf, EntityName>;

/// The OSDs of this machine, whether they run or not.
pub fn stores(layout: &Layout) -> anyhow::Result<Stores> {
    let mut stores = Stores::new();
    for name in layout.daemons()?.into_iter().filter(|name| name.osd_id().is_some()) {
        let conf = DaemonConf::load(&layout.daemon_conf(&name))?;
        let Ok(device) = super::store::path_of(&conf)?.canonicalize() else { continue };
        // The name of a lost disk may have passed to that of another OSD.
        if !stores.contains_key(&device) || Owner::of(&conf).is_some_and(|owner| owner.is_on(&device)) {
            stores.insert(device, name);
        }
    }
    Ok(stores)
}

impl Disks {
    /// Lists the disks of this machine.
    pub fn list(&mut self, layout: &Layout) -> anyhow::Result<Vec<Disk>> {
        let osds = stores(layout)?;
        if osds != self.osds {
            (self.osds, self.seen) = (osds, BTreeMap::new());
        }
        let mut disks = cairn_node::disks::disks()?;
        // An OSD with its log on flash is listed on its hard disk.
        let (mut places, mut logs) = (Stores::new(), BTreeMap::<PathBuf, Vec<OsdId>>::new());
        for (device, name) in self.osds.iter().take(DISK_OSDS_MAX) {
            let members = Volume::at(device).and_then(|volume| volume.members());
            if let Some(flash) = members.as_ref().and_then(|(log, _)| disk_of(log)) {
                logs.entry(flash).or_default().extend(name.osd_id());
            }
            places.insert(members.map_or(device.clone(), |(_, disk)| disk), name.clone());
        }
        let on_partition = |(partition, osd): (&PathBuf, &EntityName)| {
            Some((disk_of(partition)?, format!("{} has {osd}", partition.display())))
        };
        let mut users: BTreeMap<PathBuf, String> = places.iter().filter_map(on_partition).collect();
        users.extend(places.iter().map(|(device, osd)| (device.clone(), osd.to_string())));
        for disk in &mut disks {
            disk.logs = logs.remove(Path::new(&disk.path)).unwrap_or_default();
            disk.logs.sort();
            if !disk.logs.is_empty() {
                let osds: Vec<_> = disk.logs.iter().map(OsdId::to_string).collect();
                let text = format!("log of {}", osds.join(", "));
                disk.content = Content::InUse(text[..text.len().min(REPORT_TEXT_LEN_MAX)].to_owned());
            } else if let Some(user) = users.remove(Path::new(&disk.path)) {
                disk.content = Content::InUse(user);
            } else if disk.content == Content::Empty {
                disk.content = self.read(disk);
            }
        }
        for (device, name) in &places {
            let whole = disk_of(device).unwrap_or_else(|| device.clone());
            let path = device.to_str().filter(|path| path.len() <= REPORT_TEXT_LEN_MAX);
            if let Some(disk) = disks.iter_mut().find(|disk| Path::new(&disk.path) == whole) {
                disk.osds.extend(name.osd_id().zip(path.map(str::to_owned)));
            }
        }
        self.seen.retain(|path, _| disks.iter().any(|disk| disk.path == *path));
        Ok(disks)
    }

    fn read(&mut self, disk: &Disk) -> Content {
        let now = generation(&disk.path);
        match self.seen.get(&disk.path) {
            Some((known, then, content)) if known == disk && *then == now => content.clone(),
            _ => {
                let content = start_of(&disk.path).unwrap_or_else(|error| Content::InUse(error.to_string()));
                self.seen.insert(disk.path.clone(), (disk.clone(), now, content.clone()));
                content
            }
        }
    }
}

/// A text that changes when a disk is written, or replaced by one that looks the same.
fn generation(path: &str) -> String {
    let dir = Path::new("/sys/class/block").join(Path::new(path).file_name().unwrap_or_default());
    let read = |name| std::fs::read_to_string(dir.join(name)).unwrap_or_default();
    // The seventh field counts the written sectors.
    read("diskseq") + read("stat").split_whitespace().nth(6).unwrap_or_default()
}

/// What is at the start of a disk that `lsblk` knows nothing about. This takes no lock, which could keep a new OSD off
/// the disk.
fn start_of(path: &str) -> io::Result<Content> {
    let mut start = Vec::new();
    File::open(path)?.take(PROBE_BYTES).read_to_end(&mut start)?;
    let block = &start[..start.len().min(BLOCK_BYTES as usize)];
    Ok(match Superblock::decode(block) {
        Ok(Some(superblock)) => Content::Data(format!("store of osd.{}", superblock.osd)),
        Err(_) => Content::Data("store of another version of cairn".to_owned()),
        Ok(None) if start.iter().all(|byte| *byte == 0) => Content::Empty,
        Ok(None) => Content::Data("unknown data".to_owned()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    // Needs: root
    #[test]
    fn a_loop_device_is_read_again_after_a_write() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(1 << 30).unwrap();
        let losetup =
            |arguments: &[&str]| std::process::Command::new("losetup").args(arguments).output().unwrap();
        let attached = losetup(&["--find", "--show", file.path().to_str().unwrap()]);
        let path = String::from_utf8(attached.stdout).unwrap().trim().to_owned();
        let disk = cairn_node::disks::disks().unwrap().into_iter().find(|disk| disk.path == path).unwrap();
        let mut disks = Disks::default();
        let before = disks.read(&disk);
        let written = std::fs::write(&path, "photos").and_then(|()| File::open(&path)?.sync_all());
        let after = disks.read(&disk);
        losetup(&["--detach", &path]);
        written.unwrap();
        assert_eq!([before, after], [Content::Empty, Content::Data("unknown data".to_owned())]);
    }

    #[test]
    fn a_disk_with_anything_at_its_start_is_not_empty() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("disk");
        let path = path.to_str().unwrap();
        std::fs::write(path, vec![0; 1 << 21]).unwrap();
        assert_eq!(start_of(path).unwrap(), Content::Empty);
        let mut bytes = vec![0; 1 << 21];
        bytes[70_000] = 1;
        std::fs::write(path, &bytes).unwrap();
        assert_eq!(start_of(path).unwrap(), Content::Data("unknown data".to_owned()));
    }
}
