//! The device class of a new OSD.

use cairn_mon::service::osd::crush::{decode, rule_roots};
use cairn_mon_api::Disk;
use cairn_types::{OsdId, OsdMap};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

/// The class of a block device. `None` for a file, and if the OSD is to keep the class of the disk that it replaces.
pub(super) fn of_new(map: &OsdMap, osd: OsdId, device: &Path) -> Option<&'static str> {
    let number = device.metadata().ok().filter(|found| found.file_type().is_block_device())?.rdev();
    let folder = format!("/sys/dev/block/{}:{}", libc::major(number), libc::minor(number));
    // A partition has the queue of its disk.
    let read = |queue| std::fs::read_to_string(format!("{folder}/{queue}/rotational"));
    let rotational = read("queue").or_else(|_| read("../queue")).ok()?;
    (!is_kept(map, osd)).then(|| Disk::class(rotational.trim() == "1"))
}

/// Whether the operator has named the class of an OSD, or a pool depends on it.
fn is_kept(map: &OsdMap, osd: OsdId) -> bool {
    let Ok(crush) = decode(&map.crush) else { return false };
    let Some(class) = crush.item_classes.get(&osd.0) else { return false };
    let mut roots = map.pools.values().flat_map(|pool| rule_roots(&crush, pool.crush_rule));
    ![true, false].map(|rotates| crush.class_by_name(Disk::class(rotates))).contains(&Some(*class))
        || roots.any(|root| crush.item_classes.get(&root) == Some(class))
}
