//! Chooses the number of OSDs for a disk. An OSD works on one thread, which a fast disk outruns.

use super::disks::Disks;
use super::osd::{self, NewOsd};
use super::shared_disk;
use cairn_command::session::Session;
use cairn_conf::Layout;
use cairn_mon_api::{Content, Disk, SharedDisk};
use cairn_node::disks::partitions;
use cairn_types::OsdId;
use std::path::Path;
use std::time::Duration;

/// Random reads of 4 KiB that one OSD's thread serves in a second (`docs/guide/sizing.md`).
const OSD_READS_PER_S: u64 = 60_000;
const MEASURE_FOR: Duration = Duration::from_millis(500);
const COUNT_MAX: u64 = 8;
/// Guests keep half of the processors, and most of the memory.
const PROCESSORS_PER_OSD: u64 = 2;
const MEMORY_PER_OSD: u64 = 8 << 30;
/// Log and index take too much of a smaller store.
const STORE_BYTES_MIN: u64 = 128 << 30;

/// What the OSDs of a disk have to share.
struct Resources {
    processors: u64,
    memory_bytes: u64,
    /// Flash disks of the machine that have OSDs or may get them, this one included.
    disks: u64,
    disk_bytes: u64,
}

impl Resources {
    /// The number of OSDs, and the reason. The disk is measured only if the machine has room for several.
    fn count(&self, measure: impl FnOnce() -> Result<u64, String>) -> (u8, String) {
        let Resources { processors, memory_bytes, disks, disk_bytes } = *self;
        let shared = if disks > 1 { format!(" for {disks} flash disks") } else { String::new() };
        let bounds = [
            (
                processors / PROCESSORS_PER_OSD / disks,
                format!("the machine has {processors} processors{shared}"),
            ),
            (
                memory_bytes / MEMORY_PER_OSD / disks,
                format!("the machine has {} GiB of memory{shared}", memory_bytes >> 30),
            ),
            (
                disk_bytes / STORE_BYTES_MIN,
                format!(
                    "the disk has {} GiB, and each of several needs {}",
                    disk_bytes >> 30,
                    STORE_BYTES_MIN >> 30
                ),
            ),
            (COUNT_MAX, "more gain little".to_owned()),
        ];
        let (most, bound) = bounds.into_iter().min_by_key(|(most, _)| *most).expect("there are some");
        if most < 2 {
            return (1, bound);
        }
        let rate = match measure() {
            Ok(rate) => rate,
            Err(why) => return (1, format!("the disk could not be measured: {why}")),
        };
        let measured = format!("the disk reads {rate} blocks a second, and one OSD about {OSD_READS_PER_S}");
        match (rate / OSD_READS_PER_S).max(1) {
            wanted if wanted <= most => (wanted as u8, measured),
            _ => (most as u8, format!("{measured}, but {bound}")),
        }
    }
}

/// The number of OSDs for a whole flash disk, and the reason. `None` for any other device.
async fn choose(session: &Session, layout: &Layout, path: &Path) -> anyhow::Result<Option<(u8, String)>> {
    let Ok(device) = path.canonicalize() else { return Ok(None) };
    let mut disks = Disks::default().list(layout)?;
    disks.retain(|disk| !disk.is_rotational);
    let Some(disk) = disks.iter().find(|disk| Path::new(&disk.path) == device) else { return Ok(None) };
    let found = match partitions::count(&device) {
        Ok(found) => found,
        Err(error) => return Ok(Some((1, format!("it cannot be partitioned: {error}")))),
    };
    if let Some(count) = found {
        return Ok(Some((count, "it has partitions for so many".to_owned())));
    }
    if shared_disk::check_placement(&session.mon.osd_map().await?).is_err() {
        return Ok(Some((1, "a pool has the failure domain osd".to_owned())));
    }
    let is_for_osds = |other: &&Disk| {
        other.path == disk.path || !other.osds.is_empty() || !matches!(other.content, Content::InUse(_))
    };
    let machine = cairn_node::load::report(cairn_net::clock::now().wall);
    let resources = Resources {
        processors: machine.processors.into(),
        memory_bytes: machine.memory_bytes,
        disks: disks.iter().filter(is_for_osds).count() as u64,
        disk_bytes: disk.size_bytes,
    };
    let measure =
        move || cairn_store::random_reads_per_s(&device, MEASURE_FOR).map_err(|error| error.to_string());
    Ok(Some(tokio::task::spawn_blocking(move || resources.count(measure)).await?))
}

/// Creates as many OSDs as suit the device of `new`. Returns the first, and what was chosen if there was a choice.
pub async fn create(
    session: &Session,
    layout: &Layout,
    new: NewOsd,
) -> anyhow::Result<(OsdId, Option<String>)> {
    let Some(path) = &new.device else { return Ok((osd::create(session, layout, &new).await?, None)) };
    let Some((count, why)) = choose(session, layout, path).await? else {
        return Ok((osd::create(session, layout, &new).await?, None));
    };
    let path = path.display().to_string();
    if count == 1 {
        return Ok((osd::create(session, layout, &new).await?, Some(format!("{path} has one OSD: {why}."))));
    }
    let note = format!("{path} has {count} OSDs: {why}.");
    let disk = SharedDisk { path, serial: new.serial.clone(), wipe: new.wipe, count, only: None };
    Ok((shared_disk::create(session, layout, &disk, new).await?, Some(note)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVER: Resources =
        Resources { processors: 64, memory_bytes: 512 << 30, disks: 1, disk_bytes: 8 << 40 };

    #[test]
    fn a_disk_gets_the_osds_that_it_can_keep_busy() {
        let counts = [0, 95_000, 130_000, 400_000, 2_000_000].map(|rate| SERVER.count(|| Ok(rate)).0);
        assert_eq!(counts, [1, 1, 2, 6, 8]);
        assert_eq!(
            SERVER.count(|| Err("no".to_owned())),
            (1, "the disk could not be measured: no".to_owned())
        );
    }

    #[test]
    fn all_disks_of_a_machine_share_its_processors_and_memory() {
        let fast = || Ok(500_000);
        let (count, why) = Resources { disks: 10, ..SERVER }.count(fast);
        assert!(count == 3 && why.ends_with("but the machine has 64 processors for 10 flash disks"), "{why}");
        assert_eq!(Resources { memory_bytes: 32 << 30, disks: 2, ..SERVER }.count(fast).0, 2);
        assert_eq!(Resources { disk_bytes: 480_000_000_000, ..SERVER }.count(fast).0, 3);
        let small = Resources { processors: 2, ..SERVER }.count(|| panic!("it need not be measured"));
        assert_eq!(small, (1, "the machine has 2 processors".to_owned()));
    }
}
