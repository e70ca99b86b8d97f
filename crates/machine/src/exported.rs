//! The maps of OSDs whose machines have lost their system disks. With them, monitors are rebuilt without giving those
//! OSDs up, and their disks are adopted afterwards.

use super::adopt::{identify, load};
use anyhow::{Context, anyhow, bail, ensure};
use cairn_osd::persist::ExportedMaps;
use cairn_store::keys::DiskKey;
use cairn_types::{OsdId, OsdMap};
use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};

/// Longest file that is read. A disk that is named by mistake must not fill the memory.
const FILE_BYTES_MAX: u64 = 1 << 30;

/// Reads the maps from the store of an OSD.
pub fn of_disk(device: &Path, key: Option<&DiskKey>) -> anyhow::Result<ExportedMaps> {
    identify(device)?;
    ExportedMaps::of(load(device, key)?).with_context(|| {
        format!("the OSD on {} has never run, so it has neither maps nor data", device.display())
    })
}

/// The content of one file.
#[derive(Clone, Debug)]
pub(super) struct Exported {
    path: PathBuf,
    pub maps: ExportedMaps,
    pub newest: OsdMap,
}

impl Exported {
    /// Reads files, of which each must have another OSD.
    pub fn read_all(paths: &[PathBuf]) -> anyhow::Result<BTreeMap<OsdId, Exported>> {
        let mut all = BTreeMap::new();
        for path in paths {
            let exported = Exported::read(path).with_context(|| {
                format!("cannot use {}, which must be a file of `cairn store export-maps`", path.display())
            })?;
            if let Some(Exported { path: other, maps, .. }) = all.insert(exported.maps.osd, exported) {
                bail!(
                    "both {} and {} have the maps of {}: name only one",
                    other.display(),
                    path.display(),
                    maps.osd
                );
            }
        }
        Ok(all)
    }

    fn read(path: &Path) -> anyhow::Result<Exported> {
        let mut bytes = Vec::new();
        std::fs::File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
        let maps = ExportedMaps::decode(&bytes).map_err(|why| anyhow!(why))?;
        let mut newest = maps.first.clone();
        maps.increments.iter().try_for_each(|change| newest.follow(change))?;
        newest.check()?;
        Ok(Exported { path: path.to_owned(), maps, newest })
    }

    /// Fails unless it is from the store that a map expects, and from after the last run that the map knows.
    pub fn check(&self, map: &OsdMap) -> anyhow::Result<()> {
        let (path, osd) = (self.path.display(), self.maps.osd);
        ensure!(
            self.newest.fsid == map.fsid,
            "{path} is of another cluster, {}: leave it out",
            self.newest.fsid
        );
        let info = map.osds.get(&osd).filter(|info| info.uuid == Some(self.maps.uuid));
        let info =
            info.with_context(|| format!("{path} is of a former {osd}, which was destroyed: leave it out"))?;
        let is_current = info.public.is_none_or(|run| self.maps.incarnations.contains(&run.nonce));
        ensure!(
            is_current,
            "{path} is older than the last run of {osd}: export the maps from its disk again"
        );
        Ok(())
    }
}
