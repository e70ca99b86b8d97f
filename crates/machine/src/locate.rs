//! Finds the disk of an OSD by its superblock. The link `store` in its directory is only the last known place: disks
//! without a serial number change their names, and others do when they move to another controller.

use super::store;
use anyhow::{Context, bail};
use cairn_command::session::Session;
use cairn_conf::{ClientConf, DaemonConf, Layout};
use cairn_store::format::superblock::{SUPERBLOCK_BYTES, Superblock, second_places};
use cairn_types::{Fsid, OsdId, OsdUuid};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

/// Longest wait for the disks, of which one may hang, and for the monitors.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Devices that are made of others. A member shows the same superblock, and must not be used alone.
const COMPOSED: [&str; 5] =
    ["/dev/md", "/dev/dm-", "/dev/mapper/", "/dev/disk/by-id/md-", "/dev/disk/by-id/dm-"];

/// Whose store is meant.
#[derive(Clone, Copy, Debug)]
pub(super) struct Owner {
    pub fsid: Fsid,
    pub osd: OsdId,
    /// Tells it from a destroyed OSD with the same number. `None` if it is not known.
    pub uuid: Option<OsdUuid>,
}

impl Owner {
    pub fn of(conf: &DaemonConf) -> Option<Owner> {
        Some(Owner { fsid: conf.fsid, osd: conf.name.osd_id()?, uuid: None })
    }

    pub fn owns(self, found: &Superblock) -> bool {
        (found.cluster, found.osd) == (self.fsid.0, self.osd.0)
            && self.uuid.is_none_or(|uuid| uuid.0 == found.store)
    }

    /// Takes no lock, which could keep another OSD from starting.
    pub fn is_on(self, device: &Path) -> bool {
        File::open(device).is_ok_and(|file| self.is_in(|block, place| file.read_exact_at(block, place)))
    }

    /// The second superblock counts only if the first is unreadable. Behind other content, it is left over from before
    /// somebody formatted the disk.
    fn is_in(self, read_at: impl Fn(&mut [u8], u64) -> io::Result<()>) -> bool {
        let is_at = |place| {
            let mut block = vec![0; SUPERBLOCK_BYTES as usize];
            read_at(&mut block, place).map(|()| {
                matches!(Superblock::decode(&block), Ok(Some(found)) if self.owns(&found) && found.places().contains(&place))
            })
        };
        is_at(0).unwrap_or_else(|_| second_places(u64::MAX).any(|place| is_at(place).unwrap_or(false)))
    }
}

/// Corrects the link of an OSD that is about to start, if its store is on another disk.
pub async fn before_start(conf: &DaemonConf) -> anyhow::Result<()> {
    let link = store::path_of(conf)?;
    if Owner::of(conf).is_some_and(|owner| may_move(&link) && !owner.is_on(&link)) {
        search(conf).await?;
    }
    // The start does not wait for it. Erasing them could hit a block that has data by now.
    std::thread::spawn(move || {
        for kind in crate::device::signatures(&link)
            .unwrap_or_default()
            .iter()
            .filter(|kind| kind.ends_with("raid_member"))
        {
            tracing::warn!(
                "the disk still has a signature of {kind}, so an array may take it at the next boot: `cairn osd replace` with --wipe erases that"
            );
        }
    });
    Ok(())
}

/// Like [`before_start`], but also if the link leads to an earlier store of this OSD, which only the monitors know.
pub async fn search(conf: &DaemonConf) -> anyhow::Result<()> {
    let link = store::path_of(conf)?;
    let Some(owner) = Owner::of(conf).filter(|_| may_move(&link)) else { return Ok(()) };
    // OSDs must start without monitors too, since those are rebuilt from them.
    let owner = Owner { uuid: uuid(conf, owner.osd).await, ..owner };
    if !owner.is_on(&link)
        && let Some(device) = find(owner, cairn_node::disks::unused_devices()?)?
    {
        tracing::info!("found the store of {} on {}", owner.osd, device.display());
        store::relink(&link, &device).with_context(|| format!("cannot replace {}", link.display()))?;
    }
    Ok(())
}

fn may_move(link: &Path) -> bool {
    let is_plain = |to: PathBuf| !COMPOSED.iter().any(|prefix| to.to_string_lossy().starts_with(prefix));
    link.read_link().is_ok_and(is_plain) && !link.is_file() && !store::half_made(link).is_symlink()
}

async fn uuid(conf: &DaemonConf, osd: OsdId) -> Option<OsdUuid> {
    let client = ClientConf::load(&Layout::new(conf.path.ancestors().nth(2)?).client_conf()).ok()?;
    let session = Session::start(&client).await.ok()?;
    session.impatient(TIMEOUT).osd_map().await.ok()?.osds.get(&osd)?.uuid
}

fn find(owner: Owner, devices: Vec<PathBuf>) -> anyhow::Result<Option<PathBuf>> {
    let (sender, matches) = channel();
    for device in devices {
        let sender = sender.clone();
        let read = move || drop(owner.is_on(&device).then(|| sender.send(device)));
        std::thread::Builder::new().spawn(read).context("cannot start a thread")?;
    }
    drop(sender);
    let until = Instant::now() + TIMEOUT;
    let next = || matches.recv_timeout(until.saturating_duration_since(Instant::now())).ok();
    let mut found: Vec<PathBuf> = std::iter::from_fn(next).collect();
    found.sort();
    if let [first, second, ..] = &found[..] {
        bail!(
            "both {} and {} have a store of {}: detach the outdated one, or point the link `store` in the OSD's \
             directory to the other",
            first.display(),
            second.display(),
            owner.osd
        );
    }
    Ok(found.pop())
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_store::CreateOptions;

    #[test]
    fn a_store_is_told_from_those_of_other_osds_clusters_and_times() {
        let dir = tempfile::tempdir().unwrap();
        let disks = [(1, 3, 1), (1, 4, 2), (2, 3, 3), (1, 3, 4)].map(|(cluster, osd, store)| {
            let path = dir.path().join(format!("disk{store}"));
            let options =
                CreateOptions { cluster: [cluster; 16], osd, store: [store; 16], ..Default::default() };
            crate::device::make(&path, Some(64 << 20), &options).unwrap();
            path
        });
        let owner = Owner { fsid: Fsid([1; 16]), osd: OsdId(3), uuid: None };
        assert_eq!(find(owner, disks[..3].to_vec()).unwrap().as_ref(), Some(&disks[0]));
        assert!(find(owner, disks.to_vec()).unwrap_err().to_string().contains("disk4 have a store of osd.3"));
        let owner = Owner { uuid: Some(OsdUuid([4; 16])), ..owner };
        assert_eq!(find(owner, disks.to_vec()).unwrap().as_ref(), Some(&disks[3]));
        assert_eq!(find(owner, disks[..3].to_vec()).unwrap(), None);
        for (disk, stays) in disks.iter().zip([true, true, true, false]) {
            store::erase_own(disk, owner).unwrap();
            assert_eq!(store::Disk::open(disk, false).is_err(), stays, "{disk:?}");
        }
    }

    #[test]
    fn a_store_is_found_behind_an_unreadable_sector_but_not_behind_other_content() {
        let dir = tempfile::tempdir().unwrap();
        let (path, options) = (dir.path().join("disk"), CreateOptions { osd: 3, ..Default::default() });
        crate::device::make(&path, Some(64 << 20), &options).unwrap();
        let owner = Owner { fsid: Fsid(options.cluster), osd: OsdId(3), uuid: None };
        let file = File::options().read(true).write(true).open(&path).unwrap();
        let read = |block: &mut [u8], place| match place {
            0 => Err(io::Error::other("bad sector")),
            _ => file.read_exact_at(block, place),
        };
        assert!(owner.is_in(read));
        assert!(!Owner { osd: OsdId(4), ..owner }.is_in(read));
        file.write_all_at(&[7; 4096], 0).unwrap();
        assert!(!owner.is_on(&path));
    }

    #[test]
    fn an_array_is_not_replaced_by_one_of_its_members() {
        let dir = tempfile::tempdir().unwrap();
        for (name, moves) in [("md-uuid-none", false), ("dm-name-none", false), ("ata-none", true)] {
            let link = dir.path().join(name);
            std::os::unix::fs::symlink(format!("/dev/disk/by-id/{name}"), &link).unwrap();
            assert_eq!(may_move(&link), moves, "{name}");
        }
    }
}
