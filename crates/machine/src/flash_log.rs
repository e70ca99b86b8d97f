//! Creates an OSD on a hard disk with its log and index on a flash disk, which several such OSDs share.

use super::disks::{Disks, stores};
use super::osd::{self, NewOsd};
use super::{device, shared_disk, store};
use anyhow::{Context, Error, bail, ensure};
use cairn_command::session::Session;
use cairn_command::text;
use cairn_conf::Layout;
use cairn_mon_api::{Content, Disk, LoggedDisk};
use cairn_node::disks::check;
use cairn_node::disks::log_volume::{self, Volume};
use cairn_store::device::file::Access;
use cairn_store::format::superblock::{SUPERBLOCK_BYTES, Superblock};
use cairn_store::{StoreError, regions};
use cairn_types::OsdId;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const MIB: u64 = 1 << 20;

/// The flash that suits a hard disk, and the least that works, in bytes. The checksums of a full disk need 1/128.
fn flash_bytes(disk_bytes: u64) -> (u64, u64) {
    let log =
        regions::log_bytes(disk_bytes + disk_bytes / 8) + 2 * SUPERBLOCK_BYTES + log_volume::OVERHEAD_BYTES;
    let best = (disk_bytes / 32).max(32 * MIB);
    [best, (disk_bytes / 128).max(best.min(1 << 30))].map(|index| (log + index).next_multiple_of(MIB)).into()
}

/// The size of a new partition. `waiting` hard disks will want one on this flash disk, this one included.
fn share(disk_bytes: u64, free_bytes: u64, waiting: u64, wanted: Option<u64>) -> Result<u64, String> {
    let (best, least) = flash_bytes(disk_bytes);
    let size = wanted.unwrap_or((free_bytes / waiting.max(1)).clamp(least, best)) / MIB * MIB;
    if size < least {
        return Err(format!(
            "a disk of {} needs a --log-size of at least {}",
            text::bytes(disk_bytes),
            text::size(least)
        ));
    }
    if size > free_bytes {
        return Err(format!(
            "it has {} free, and the log needs {}: name another flash disk",
            text::bytes(free_bytes),
            text::bytes(size)
        ));
    }
    Ok(size)
}

/// Size of the index of a new store on a volume, so that it ends with the flash. `None` for any other device.
pub(super) fn index_bytes(device: &Path, device_bytes: u64) -> Option<u64> {
    let number = Volume::at(device)?.members()?.0.metadata().ok()?.rdev();
    let sectors = std::fs::read_to_string(format!(
        "/sys/dev/block/{}:{}/size",
        libc::major(number),
        libc::minor(number)
    ));
    let flash_bytes = 512 * sectors.ok()?.trim().parse::<u64>().ok()?;
    flash_bytes
        .checked_sub(log_volume::OVERHEAD_BYTES + 2 * SUPERBLOCK_BYTES + regions::log_bytes(device_bytes))
}

/// Frees the disks of the volume that the link of a store leads to, if it does.
pub(super) fn release(layout: &Layout, link: &Path) -> anyhow::Result<()> {
    Volume::at(link).map_or(Ok(()), |volume| remove(layout, &volume))
}

fn remove(layout: &Layout, volume: &Volume) -> anyhow::Result<()> {
    let disks = Disks::default()
        .list(layout)?
        .into_iter()
        .filter(|disk| disk.content != Content::Empty && disk.osds.is_empty());
    let disks: Vec<PathBuf> = disks.map(|disk| disk.path.into()).collect();
    volume.remove(&disks).with_context(|| format!("cannot remove {}", volume.path().display()))
}

/// The device that has the store of a disk: its volume, if it has one.
pub(super) fn store_of(disk: &Path) -> anyhow::Result<PathBuf> {
    if !device::is_block_device(disk) {
        return Ok(disk.to_owned());
    }
    let Some(volume) = Volume::over(disk)? else { return Ok(disk.to_owned()) };
    volume.activate().with_context(|| {
        format!("{} needs the flash disk with its log: move that here too", disk.display())
    })?;
    Ok(volume.path().canonicalize()?)
}

/// Makes the volume, unless an interrupted call has, and then the OSD.
pub async fn create(
    session: &Session,
    layout: &Layout,
    wanted: &LoggedDisk,
    like: NewOsd,
) -> anyhow::Result<OsdId> {
    let find = |path: &str| Path::new(path).canonicalize().with_context(|| format!("cannot find {path}"));
    let (disk, flash) = (find(&wanted.path)?, find(&wanted.log.path)?);
    ensure!(disk != flash, "--log-device must be another disk than --device");
    ensure!(
        device::is_block_device(&disk),
        "{} is no disk: a file cannot have its log elsewhere",
        wanted.path
    );
    let lock = File::create(layout.dir().join("log-volumes.lock"))?;
    lock.try_lock().context("another command creates an OSD with a log device; wait for that")?;
    let failed = || format!("cannot put a log on {}", wanted.log.path);
    Volume::remove_unfinished(&flash).with_context(failed)?;
    let mut is_new = false;
    let volume = match Volume::over(&disk)? {
        Some(volume)
            if let Some(osd) =
                volume.path().canonicalize().ok().and_then(|it| stores(layout).ok()?.remove(&it)) =>
        {
            bail!("{} is in use: {osd}", wanted.path)
        }
        Some(volume) if !wanted.wipe && volume.members().is_some() => volume,
        former => {
            let size = check_both(session, layout, wanted, [&disk, &flash], former.is_some()).await?;
            former.iter().try_for_each(|volume| remove(layout, volume))?;
            if wanted.wipe {
                device::wipe(&disk)?;
            }
            is_new = true;
            Volume::create(&disk, &flash, size).with_context(failed)?
        }
    };
    // A new volume shows whatever its partition had before.
    let wipe = is_new
        || matches!(
            Superblock::read(&*device::open(&volume.path(), Access::ReadOnly)?),
            Err(StoreError::NotAStore)
        );
    osd::create(session, layout, &NewOsd { device: Some(volume.path()), wipe, ..like }).await
}

/// Checks that both disks may be written. Returns the size of the partition.
async fn check_both(
    session: &Session,
    layout: &Layout,
    wanted: &LoggedDisk,
    [disk, flash]: [&Path; 2],
    has_volume: bool,
) -> anyhow::Result<u64> {
    let all = Disks::default().list(layout)?;
    let listed = |device: &Path| all.iter().find(|it| Path::new(&it.path) == device).cloned();
    let own = listed(disk);
    match own.clone() {
        Some(own) if has_volume => {
            let content = Content::Data("the volume of a former OSD".to_owned());
            check(&Disk { content, ..own }, wanted.serial.as_deref(), wanted.wipe).map_err(Error::msg)?;
        }
        Some(own) => check(&own, wanted.serial.as_deref(), wanted.wipe).map_err(Error::msg)?,
        None => ensure!(
            cairn_node::disks::disk_of(disk).is_none(),
            "{} is a partition: name a whole hard disk",
            wanted.path
        ),
    }
    let disk_bytes = match own.filter(|_| has_volume) {
        Some(own) => own.size_bytes,
        None => store::Disk::open(disk, wanted.wipe)?.len_bytes,
    };
    let log = &wanted.log;
    let mut ssd = listed(flash)
        .with_context(|| format!("{} is not a whole disk: `cairn node disks` lists those", log.path))?;
    ensure!(
        !ssd.is_rotational,
        "{} is a hard disk, so a log on it gains nothing: name a flash disk",
        log.path
    );
    let table = log_volume::logs_on(flash)?;
    if table.is_some() {
        shared_disk::check_placement(&session.mon.osd_map().await?)?;
        ssd.content = Content::Empty;
    }
    // Only its own serial number lets the flash disk be erased.
    let wipes = wanted.wipe && table.is_none() && log.serial.is_some();
    check(&ssd, log.serial.as_deref(), wipes)
        .map_err(|why| Error::msg(why.replace("--serial", "--log-serial")))?;
    let count = |is_rotational| {
        let is_free = |it: &&Disk| it.content == Content::Empty || !it.logs.is_empty();
        all.iter().filter(|it| it.is_rotational == is_rotational).filter(is_free).count() as u64
    };
    let free_bytes =
        table.as_ref().map_or(ssd.size_bytes.saturating_sub(4 * MIB), |table| table.largest_gap().1);
    let size = share(disk_bytes, free_bytes, count(true).div_ceil(count(false).max(1)), log.size_bytes);
    let size = size.map_err(|why| anyhow::anyhow!("cannot put a log on {}: {why}", log.path))?;
    if wipes {
        device::wipe(flash)?;
    }
    Ok(size)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flash_disk_is_shared_among_the_hard_disks_that_wait() {
        let gib = |free: u64, waiting, wanted: Option<u64>| {
            share(8 << 40, free << 30, waiting, wanted.map(|gib| gib << 30)).map(|size| size >> 30)
        };
        assert_eq!([gib(2_000, 4, None), gib(480, 4, None), gib(480, 12, None)], [Ok(257), Ok(120), Ok(65)]);
        assert_eq!(gib(480, 12, Some(300)), Ok(300));
        assert!(gib(60, 1, None).unwrap_err().contains("name another flash disk"));
        assert!(gib(480, 1, Some(10)).unwrap_err().contains("at least"));
    }
}
