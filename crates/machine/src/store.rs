//! The store of an OSD in a cluster's directory. It is created under a temporary name and renamed when it is
//! complete.

use crate::device::{PROBE_BYTES, refuse_content};
use crate::locate::Owner;
use anyhow::{Context, bail};
use cairn_conf::{ClientConf, DaemonConf, Layout, OsdConf, Role};
use cairn_osd::daemon::{Memory, NewOsd, create_with_key};
use cairn_store::device::BlockingDevice;
use cairn_store::device::file::{Access, FileMedium};
use cairn_store::format::superblock::{SUPERBLOCK_BYTES, Superblock};
use cairn_store::keys::DiskKey;
use cairn_store::{CreateOptions, StoreError};
use cairn_types::{OsdId, OsdMap};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const BY_ID: &str = "/dev/disk/by-id";

/// The state of an OSD's store, by its directory and by the OSD map.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Found {
    /// There is a store.
    Store,
    /// There is no store, and the map has no such OSD: create one.
    Nothing,
    /// There is no store, and the map has an OSD that never booted: its creation was interrupted.
    HalfMade,
    /// There is no store, although the map has an OSD that booted or was destroyed. The operator must decide.
    Gone,
}

/// Determines the state of an OSD's store.
pub fn look(conf: &DaemonConf, osd: OsdId, map: &OsdMap) -> anyhow::Result<Found> {
    let path = path_of(conf)?;
    if path.try_exists().with_context(|| format!("cannot access {}", path.display()))? {
        return Ok(Found::Store);
    }
    Ok(match map.osds.get(&osd) {
        None => Found::Nothing,
        Some(info) if info.up_from.0 == 0 && !info.is_destroyed() => Found::HalfMade,
        Some(_) => Found::Gone,
    })
}

/// An existing disk for an OSD: a block device, or a file that has its length already.
#[derive(Clone, Debug)]
pub struct Disk {
    path: PathBuf,
    /// Size of the disk.
    pub len_bytes: u64,
    is_wiped: bool,
}

impl Disk {
    /// Checks that the disk is empty. With `wipe`, whatever is on it will be lost.
    pub fn open(path: &Path, wipe: bool) -> anyhow::Result<Self> {
        let path = stable(Path::new(BY_ID), &std::path::absolute(path)?);
        let medium = FileMedium::open(&path, Access::ReadWrite)?;
        if !wipe {
            refuse_content(&medium, &path, "--wipe")?;
        }
        Ok(Disk { len_bytes: medium.geometry().len_bytes, path, is_wiped: wipe })
    }
}

/// A path that leads to the same disk after a restart: one of `links` if there is one. The kernel numbers disks in the
/// order in which it finds them.
fn stable(links: &Path, path: &Path) -> PathBuf {
    let links = std::fs::read_dir(links).into_iter().flatten();
    let mut links: Vec<PathBuf> = links.filter_map(|entry| Some(entry.ok()?.path())).collect();
    links.sort();
    let is_same = |link: &PathBuf| {
        // This one goes with the data that the store replaces.
        let is_of_data =
            link.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"lvm-pv-uuid-"));
        !is_of_data && link.canonicalize().is_ok_and(|disk| path.canonicalize().is_ok_and(|own| own == disk))
    };
    links.into_iter().find(is_same).unwrap_or_else(|| path.to_owned())
}

/// The index region of a new store, where it differs from the store's default. That gives a small device an eighth,
/// although the index can grow, and what is free of the region holds no data.
fn index_bytes(device_bytes: u64) -> Option<u64> {
    const LEAST: u64 = 24 << 20;
    (device_bytes / 8 > LEAST).then(|| (device_bytes / 32).max(LEAST))
}

/// Creates the store of an OSD whose number is free or was destroyed. Without a disk, it is a new file. Returns
/// its key, if it is encrypted.
pub async fn make(
    layout: &Layout,
    conf: &DaemonConf,
    map: &OsdMap,
    osd: OsdId,
    disk: Option<&Disk>,
    wanted: &super::osd::NewOsd,
) -> anyhow::Result<Option<DiskKey>> {
    let Role::Osd(own) = &conf.role else { bail!("{} is not an OSD", conf.name) };
    let admin = ClientConf::load(&layout.client_conf())?;
    let half = half_made(&own.store);
    match std::fs::remove_file(&half) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(error)
                .with_context(|| format!("cannot remove the incomplete store {}", half.display()));
        }
        _ => {}
    }
    let file_bytes = wanted.former.map_or(own.store_bytes, |former| former.len_bytes);
    let flash_index = disk.and_then(|disk| super::flash_log::index_bytes(&disk.path, disk.len_bytes));
    let new = NewOsd {
        identity: admin.load_identity()?,
        monitors: admin.monitors,
        store: disk.map_or(half.clone(), |disk| disk.path.clone()),
        len_bytes: disk.is_none().then_some(file_bytes),
        options: CreateOptions {
            force: disk.is_some_and(|disk| disk.is_wiped),
            index_bytes: flash_index.or(index_bytes(disk.map_or(file_bytes, |disk| disk.len_bytes))),
            has_flash_log: flash_index.is_some(),
            ..CreateOptions::default()
        },
        id: Some(osd),
        class: wanted
            .class
            .as_deref()
            .or_else(|| super::class::of_new(map, osd, &disk?.path))
            .map(str::to_owned),
        weight: wanted.former.and_then(|former| former.weight),
        location: own.location.clone().into_iter().collect(),
    };
    if let Some(disk) = disk {
        if disk.is_wiped {
            crate::device::wipe(&disk.path)?;
        }
        // If the creation is interrupted, this link shows whose incomplete store the disk has.
        let linked = std::os::unix::fs::symlink(&disk.path, &half).and_then(|()| sync_name(&half));
        linked.with_context(|| format!("cannot create {}", half.display()))?;
    }
    let key = (!wanted.is_plain).then(DiskKey::generate);
    let machine = super::machine::Machine::of(layout)?.name.unwrap_or_default();
    create_with_key(new, key.as_ref().zip(Some(machine.as_str())))
        .await
        .with_context(|| format!("cannot create {osd}"))?;
    let renamed = std::fs::rename(&half, &own.store).and_then(|()| sync_name(&own.store));
    renamed.with_context(|| format!("cannot create {}", own.store.display()))?;
    Ok(key)
}

pub(super) fn sync_name(path: &Path) -> io::Result<()> {
    std::fs::File::open(path.with_file_name("."))?.sync_all()
}

/// Points the link of a store to another device.
pub(super) fn relink(link: &Path, device: &Path) -> io::Result<()> {
    let new = link.with_extension("found");
    // It is there only after a crash.
    let _ = std::fs::remove_file(&new);
    std::os::unix::fs::symlink(stable(Path::new(BY_ID), device), &new)?;
    std::fs::rename(new, link)
}

/// What decides about the memory of an OSD of this machine.
pub fn memory(own: &OsdConf) -> Memory {
    // The device may have grown since it was set up. It is not opened: a disk that hangs would stop the caller.
    let len = own.store.metadata().ok().and_then(|found| {
        if found.is_file() {
            return Some(found.len());
        }
        let (major, minor) = (libc::major(found.rdev()), libc::minor(found.rdev()));
        let sectors = std::fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/size")).ok()?;
        Some(512 * sectors.trim().parse::<u64>().ok()?)
    });
    Memory {
        store_bytes: len.unwrap_or(own.store_bytes),
        machine_bytes: cairn_node::load::report(cairn_net::clock::now().wall).memory_bytes,
        target_bytes: own.memory_target_bytes,
        read_cache_bytes: own.read_cache_bytes,
        index_cache_bytes: own.index_cache_bytes,
    }
}

/// The path of an OSD's store, which may not exist yet.
pub fn path_of(conf: &DaemonConf) -> anyhow::Result<PathBuf> {
    match &conf.role {
        Role::Osd(own) => Ok(own.store.clone()),
        _ => bail!("{} is not an OSD", conf.name),
    }
}

/// Removes the store of an OSD from its disk or file, which then counts as empty.
pub fn erase(path: &Path, osd: OsdId) -> anyhow::Result<()> {
    let medium = FileMedium::open(path, Access::ReadWrite)?;
    let superblock = Superblock::read(&*medium)?;
    if superblock.osd != osd.0 {
        bail!("{} has the store of another OSD, osd.{}", path.display(), superblock.osd);
    }
    clear(&medium, &superblock)
}

/// Like [`erase`], but does nothing unless the disk has the store of this owner.
pub(super) fn erase_own(path: &Path, owner: Owner) -> anyhow::Result<()> {
    let medium = FileMedium::open(path, Access::ReadWrite)?;
    match Superblock::read(&*medium) {
        Ok(found) if owner.owns(&found) => clear(&medium, &found),
        Ok(_) | Err(StoreError::NotAStore) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

fn clear(medium: &FileMedium, superblock: &Superblock) -> anyhow::Result<()> {
    let path = medium.path();
    // The copy at the start goes last: as long as it is there, this can be repeated.
    let [start, second] = superblock.places();
    let start_bytes = PROBE_BYTES.min(medium.geometry().len_bytes);
    for (place, len) in [(second, SUPERBLOCK_BYTES), (start, start_bytes)] {
        let written = medium.write_at(place, &vec![0; len as usize]).and_then(|()| medium.sync());
        written.with_context(|| format!("cannot write to {}", path.display()))?;
    }
    Ok(())
}

/// The name of a store until it is complete.
pub(super) fn half_made(store: &Path) -> PathBuf {
    let mut name = store.as_os_str().to_owned();
    name.push(".new");
    PathBuf::from(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_conf::{ClusterPlan, CreateError, create_cluster};
    use cairn_store::Engine;
    use cairn_store::device::file::FileDevice;
    use cairn_types::{CrushBlob, Epoch, Fsid, OsdInfo, OsdUuid, Timestamp};
    use std::time::SystemTime;

    #[test]
    fn the_index_starts_small() {
        let regions = [128 << 20, 256 << 20, 1 << 30, 1 << 40].map(index_bytes);
        assert_eq!(regions, [None, Some(24 << 20), Some(32 << 20), Some(32 << 30)]);
    }

    #[test]
    fn a_disk_is_empty_after_its_store_was_erased() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("disk");
        let medium = FileMedium::create(&path, 64 << 20).unwrap();
        let options = CreateOptions { osd: 3, ..CreateOptions::default() };
        Engine::<FileDevice>::create(medium, &options).unwrap();
        assert!(Disk::open(&path, false).is_err());
        assert!(erase(&path, OsdId(4)).is_err(), "it is another OSD's");
        erase(&path, OsdId(3)).unwrap();
        Disk::open(&path, false).unwrap();
    }

    #[test]
    fn a_disk_is_found_by_what_belongs_to_the_disk_itself() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, links) = (dir.path().canonicalize().unwrap().join("sdb"), dir.path().join("by-id"));
        std::fs::write(&disk, "").unwrap();
        assert_eq!(stable(&links, &disk), disk);
        std::fs::create_dir(&links).unwrap();
        std::os::unix::fs::symlink(&disk, links.join("lvm-pv-uuid-1")).unwrap();
        assert_eq!(stable(&links, &disk), disk);
        std::os::unix::fs::symlink(&disk, links.join("wwn-0x1")).unwrap();
        assert_eq!(stable(&links, &disk), links.join("wwn-0x1"));
    }

    #[test]
    fn a_store_is_created_only_for_an_osd_that_never_had_one() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path().join("cluster"));
        let plan = ClusterPlan {
            fsid: Fsid([1; 16]),
            now: SystemTime::now(),
            mons: 1,
            osds: 1,
            osd_bytes: 1,
            seed: 5,
        };
        create_cluster(&layout, &plan, |_| Ok::<_, CreateError>(())).unwrap();
        let conf = DaemonConf::load(&layout.daemon_conf(&OsdId(0).into())).unwrap();
        let mut map = OsdMap::new(plan.fsid, Timestamp(0), CrushBlob::new(1, Vec::new()));
        let found = |map: &OsdMap| look(&conf, OsdId(0), map).unwrap();
        assert_eq!(found(&map), Found::Nothing);
        map.osds.insert(OsdId(0), OsdInfo::new(OsdUuid([1; 16])));
        assert_eq!(found(&map), Found::HalfMade);
        map.osds.insert(OsdId(0), OsdInfo { up_from: Epoch(3), ..OsdInfo::new(OsdUuid([1; 16])) });
        assert_eq!(found(&map), Found::Gone);
        map.osds.insert(OsdId(0), OsdInfo { uuid: None, ..OsdInfo::new(OsdUuid([1; 16])) });
        assert_eq!(found(&map), Found::Gone);
        std::fs::write(path_of(&conf).unwrap(), "").unwrap();
        assert_eq!(found(&map), Found::Store);
    }
}
