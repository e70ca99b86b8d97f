//! The monitors and stores of one cluster.

use crate::reader::codec::{Reader, malformed, require};
use crate::reader::error::{Error, damaged};
use crate::reader::map::{OsdInfo, OsdMap, Pool};
use crate::reader::mon::State;
use crate::reader::pg::{Entry, Object, Pg, Replica, STATE_VERSION};
use crate::reader::store::format::{ObjectKey, pg_key};
use crate::reader::store::{Objects, Store};
use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A stopped cluster. Its monitors and OSDs cannot start while this exists.
pub struct Cluster {
    state: State,
    stores: BTreeMap<i32, Store>,
    /// OSDs that may have data and cannot be read, each with the reason.
    unreadable: BTreeMap<i32, String>,
    faults: Vec<String>,
    _locks: Vec<Arc<File>>,
}

/// Opens a file for reading, with a lock that conflicts with its daemon's.
fn lock(path: &Path) -> Result<io::Result<Arc<File>>, Error> {
    match File::open(path).map(|file| (file.try_lock_shared(), file)) {
        Ok((Ok(()), file)) => Ok(Ok(Arc::new(file))),
        Ok((Err(TryLockError::WouldBlock), _)) => Err(Error::InUse(path.to_owned())),
        Ok((Err(TryLockError::Error(error)), _)) | Err(error) => Ok(Err(error)),
    }
}

/// Checks that a store is this OSD's. Returns the newest epoch of the OSD map that it has.
fn identify(store: &Store, map: &OsdMap, osd: &OsdInfo) -> io::Result<u32> {
    let host = store.head(&ObjectKey::own("osd").encode(&pg_key(-1, 0)))?.ok_or_else(malformed)?;
    // The superblock, and the maps by kind and epoch.
    let entries = store.omap(&host, b"")?;
    let from = &mut Reader(entries.get(&b"s"[..]).ok_or_else(malformed)?);
    require(from.u8()? == STATE_VERSION)?;
    if from.array()? != map.fsid || Some(from.array()?) != osd.uuid {
        return Err(damaged("it belongs to another OSD"));
    }
    let epochs = entries.keys().filter_map(|key| key.get(1..)?.first_chunk());
    Ok(epochs.map(|epoch| u32::from_be_bytes(*epoch)).max().unwrap_or(0))
}

impl Cluster {
    /// Opens the data directories of the monitors, and the stores by the numbers of their OSDs. Damaged ones are
    /// left out, as long as the others have everything.
    pub fn open(monitors: &[PathBuf], paths: &BTreeMap<i32, PathBuf>) -> Result<Cluster, Error> {
        let (mut locks, mut faults) = (Vec::new(), Vec::new());
        for dir in monitors {
            locks.extend(lock(&dir.join("lock"))?.ok());
        }
        let state = State::read(monitors, &mut faults).map_err(|error| Error::Monitors(error.to_string()))?;
        let (map, mut stores, mut unreadable) = (&state.map, BTreeMap::new(), BTreeMap::new());
        // The operator has given up the data of a destroyed OSD. One that never booted has none.
        for (&id, osd) in map.osds.iter().filter(|(_, osd)| osd.uuid.is_some() && osd.up_from > 0) {
            let Some(path) = paths.get(&id) else {
                unreadable.insert(id, format!("osd.{id} has no directory"));
                continue;
            };
            let opened = lock(path)?.inspect(|file| locks.push(Arc::clone(file))).and_then(Store::open);
            match opened.and_then(|store| Ok((identify(&store, map, osd)?, store))) {
                Ok((epoch, _)) if epoch > map.epoch => {
                    let why = format!("it ends at epoch {}, but osd.{id} has epoch {epoch}", map.epoch);
                    return Err(Error::Monitors(why));
                }
                Ok((_, store)) => _ = stores.insert(id, store),
                Err(error) => _ = unreadable.insert(id, format!("cannot read {}: {error}", path.display())),
            }
        }
        faults.extend(unreadable.values().cloned());
        Ok(Cluster { state, stores, unreadable, faults, _locks: locks })
    }

    /// The newest OSD map.
    pub fn map(&self) -> &OsdMap {
        &self.state.map
    }

    /// The monitors and stores that were left out, each with the reason.
    pub fn faults(&self) -> &[String] {
        &self.faults
    }

    /// Opens the pools one after the other, by ascending number.
    pub fn pools(&self) -> impl Iterator<Item = Result<PoolReader<'_>, Error>> {
        self.map().pools.iter().map(|(&id, settings)| {
            let pg =
                |seed| self.pg(id, seed).map_err(|why| Error::Pg { pool: settings.name.clone(), seed, why });
            Ok(PoolReader {
                settings,
                unreadable: &self.unreadable,
                pgs: (0..settings.pg_num).map(pg).collect::<Result<_, _>>()?,
            })
        })
    }

    fn pg(&self, pool: i64, seed: u32) -> Result<Pg<'_>, String> {
        let (key, mut replicas, mut unreadable) = (pg_key(pool, seed), Vec::new(), self.unreadable.clone());
        for (&osd, store) in &self.stores {
            match Replica::load(osd, store, &key) {
                Ok(replica) => replicas.extend(replica),
                Err(error) => _ = unreadable.insert(osd, format!("osd.{osd}: {error}")),
            }
        }
        let faults = || unreadable.values().map(String::as_str);
        let pg =
            Pg::new(key, replicas).map_err(|why| faults().fold(why, |all, next| format!("{all}, {next}")))?;
        let map = self.map();
        let hidden: Vec<OsdInfo> = unreadable.keys().map(|osd| map.osds[osd]).collect();
        let current: Vec<OsdInfo> = pg.current().map(|replica| map.osds[&replica.osd]).collect();
        let sizes = (self.state.lowest_min_size[&pool], map.pools[&pool].size);
        if may_hide_writes(&hidden, &current, pg.started, sizes) {
            Err(faults().collect::<Vec<_>>().join(", "))
        } else {
            Ok(pg)
        }
    }
}

/// Whether the unreadable OSDs alone may have served a PG after epoch `started`. The readable replicas would then
/// look current and be outdated.
fn may_hide_writes(
    unreadable: &[OsdInfo],
    current: &[OsdInfo],
    started: u32,
    (min_size, size): (u8, u8),
) -> bool {
    // A primary serves only after the map has its `up_thru` within the interval.
    let last_served = unreadable.iter().map(|osd| osd.up_thru).max().unwrap_or(0);
    // An acting set with fewer than `size` members keeps a current replica that is up.
    let stayed_up = |osd: &OsdInfo| osd.up_from <= started && (osd.is_up || osd.down_at > last_served);
    let was_needed = unreadable.len() < size.into() && current.iter().any(stayed_up);
    unreadable.len() >= min_size.into() && last_served > started && !was_needed
}

/// The objects of one pool.
pub struct PoolReader<'a> {
    /// The pool's entry in the OSD map.
    pub settings: &'a Pool,
    pgs: Vec<Pg<'a>>,
    unreadable: &'a BTreeMap<i32, String>,
}

impl PoolReader<'_> {
    /// Lists the objects, PG by PG. It keeps only its position in memory, and ends after an error.
    pub fn entries(&self) -> impl Iterator<Item = Result<Entry, Error>> {
        let (mut seed, mut after) = (0, None::<Vec<u8>>);
        std::iter::from_fn(move || {
            loop {
                match self.pgs.get(seed as usize)?.next(after.take().as_deref()) {
                    Ok(Some((key, name))) => {
                        after = Some(key.clone());
                        return Some(Ok(Entry { name, seed, key }));
                    }
                    Ok(None) => seed += 1,
                    Err(why) => {
                        let seed = std::mem::replace(&mut seed, self.settings.pg_num);
                        return Some(Err(Error::Pg { pool: self.settings.name.clone(), seed, why }));
                    }
                }
            }
        })
    }

    /// Reads an object of this pool and verifies its checksums. `None` if its creation was never acknowledged and
    /// did not survive.
    pub fn read(&self, entry: &Entry) -> Result<Option<Object>, Error> {
        let failed =
            |why| Error::Object { pool: self.settings.name.clone(), object: entry.name.to_string(), why };
        let with_stores = |why| self.unreadable.values().fold(why, |all, next| format!("{all}, {next}"));
        self.pgs[entry.seed as usize].read(&entry.key).map_err(with_stores).map_err(failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn osd(up_from: u32, up_thru: u32, down_at: Option<u32>) -> OsdInfo {
        let (is_up, down_at) = (down_at.is_none(), down_at.unwrap_or(0));
        OsdInfo {
            reweight: 1 << 16,
            uuid: Some([0; 16]),
            is_up,
            is_auto_out: false,
            up_from,
            up_thru,
            down_at,
        }
    }

    #[test]
    fn an_unreadable_osd_matters_only_if_it_may_have_served_alone() {
        let (unreadable, went_down) = ([osd(1, 20, None)], [osd(1, 10, Some(15))]);
        assert!(may_hide_writes(&unreadable, &went_down, 10, (1, 2)));
        assert!(may_hide_writes(&unreadable, &[], 0, (1, 1)));
        assert!(!may_hide_writes(&unreadable, &went_down, 10, (2, 3)));
        assert!(!may_hide_writes(&unreadable, &[osd(1, 10, None)], 10, (1, 2)));
        assert!(!may_hide_writes(&[osd(1, 8, Some(9))], &went_down, 10, (1, 2)));
        assert!(!may_hide_writes(&[], &[], 0, (1, 1)));
    }
}
