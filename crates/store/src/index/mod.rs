//! The metadata index: the state as of the last checkpoint, in an embedded key-value library on a region of
//! the device. Writes never wait for it.

mod batch;
mod checksums;
mod database;
mod deltas;
mod evicted;
mod free_map;
mod journal;
mod shards;
mod space;
mod spans;

pub use batch::Batch;
pub use checksums::{ChecksumChanges, ChecksumPage};
pub use deltas::Appended;
pub use journal::JournalBatch;
pub use shards::{Stored, damaged_family};
pub use space::Space;

use crate::device::BlockingDevice;
use crate::device::checked::{CheckedRegion, Mirroring};
use crate::device::fetch::Miss;
use crate::error::{Damage, IndexError, StoreError};
use crate::format::values::{Checkpoint, Head, ShardKey};
use crate::key::{pg_key, pg_of};
use crate::limits::INDEX_FILL_SHARE;
use crate::pace::Pace;
use bytes::Bytes;
use cairn_types::PgId;
use database::{Instance, Place};
use redb::{ReadOnlyTable, ReadableDatabase, ReadableTable, TableDefinition};
use std::collections::BTreeSet;
use std::ops::{Bound, Range, RangeInclusive};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

const META: TableDefinition<'_, u8, &[u8]> = TableDefinition::new("meta");
const COLLECTIONS: TableDefinition<'_, &[u8], ()> = TableDefinition::new("collections");
const HEADS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("heads");
const COMMON_SHARDS: TableDefinition<'_, (u64, u32), &[u8]> = TableDefinition::new("common_shards");
const SHARD_REFS: TableDefinition<'_, (u64, u32), u32> = TableDefinition::new("shard_refs");
const OMAP: TableDefinition<'_, (u64, &[u8]), &[u8]> = TableDefinition::new("omap");
const REFS: TableDefinition<'_, u64, u32> = TableDefinition::new("refs");
const BITMAP: TableDefinition<'_, u32, &[u8]> = TableDefinition::new("bitmap");

/// Key of the checkpoint in `META`.
const CHECKPOINT: u8 = 0;

/// The open index.
#[derive(Debug)]
pub struct Index {
    instances: Mutex<Instances>,
    /// Pace of commits.
    pub pace: Arc<Pace>,
    pub(crate) mirroring: Arc<Mirroring>,
    panicked: Panicked,
}

#[derive(Debug)]
struct Instances {
    place: Place,
    /// A snapshot of the last commit, made on its thread because that reads pages.
    snapshot: Option<Snapshot>,
    current: Arc<Instance>,
    /// The one that the last commit has replaced. A snapshot may read from it until the next commit.
    former: Option<Arc<Instance>>,
    /// The batch of the last commit, if that did not fit.
    unfit: Option<Batch>,
}

/// Page cache while an index is compacted, in bytes.
const COMPACT_CACHE_BYTES: usize = 64 << 20;

/// Page cache while an index is created, in bytes.
const CREATE_CACHE_BYTES: usize = 1 << 20;

/// The first panic of the library. The library is not called again after it.
type Panicked = Arc<OnceLock<StoreError>>;

/// The state of the last checkpoint, unchanged by later ones while it is read.
pub struct Snapshot {
    heads: ReadOnlyTable<&'static [u8], &'static [u8]>,
    shards: shards::Tables<ShardKey>,
    common_shards: ReadOnlyTable<(u64, u32), &'static [u8]>,
    families: shards::Tables<u64>,
    checksums: Option<ReadOnlyTable<u64, &'static [u8]>>,
    shard_refs: ReadOnlyTable<(u64, u32), u32>,
    omap: ReadOnlyTable<(u64, &'static [u8]), &'static [u8]>,
    refs: ReadOnlyTable<u64, u32>,
    journals: ReadOnlyTable<&'static [u8], &'static [u8]>,
    journal_chunks: ReadOnlyTable<&'static [u8], &'static [u8]>,
    panicked: Panicked,
}

impl std::fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Snapshot")
    }
}

impl Index {
    /// Creates an empty index with its first checkpoint.
    pub fn create(
        device: Arc<dyn BlockingDevice>,
        region: (u64, u64),
        checkpoint: Checkpoint,
    ) -> Result<(), StoreError> {
        let place = Place::new(&device, &Space::of_region(region), CREATE_CACHE_BYTES);
        let index = Index::start(place, Place::create)?;
        let panicked = Arc::clone(&index.panicked);
        guarded(&panicked, move || index.commit(&Batch { checkpoint, ..Batch::default() }).map(drop))
    }

    /// Opens the index with a page cache of `cache_bytes`.
    pub fn open(
        device: Arc<dyn BlockingDevice>,
        space: &Space,
        cache_bytes: usize,
    ) -> Result<Self, StoreError> {
        Index::start(Place::new(&device, space, cache_bytes), Place::open)
    }

    /// Moves the pages of a closed index to its front if it has twice the space that its entries may need, and drops
    /// the extensions that are then unused.
    pub fn compact(device: &Arc<dyn BlockingDevice>, space: &mut Space) -> Result<(), StoreError> {
        let place = Place::new(device, space, COMPACT_CACHE_BYTES);
        guarded(&Panicked::default(), || {
            let mut instance = place.open()?;
            let checkpoint = instance.checkpoint()?.and_then(|bytes| Checkpoint::decode(bytes.into()).ok());
            if checkpoint.is_some_and(|of| of.index_bytes < place.capacity_bytes() / INDEX_FILL_SHARE / 2) {
                tracing::info!("compacting the index");
                instance.db.compact(redb::CompactionMode::Balanced).map_err(IndexError)?;
                drop(instance);
                space.shrink_to(place.len_bytes()?);
            }
            Ok(())
        })
    }

    /// The batch of the last commit if that failed for lack of space. It can be repeated after [`Self::extend`].
    pub fn unfit_batch(&self) -> Option<Batch> {
        self.instances().unfit.take()
    }

    /// Lets the next commit use a space that has grown.
    pub fn extend(&self, device: &Arc<dyn BlockingDevice>, space: &Space) {
        let place = &mut self.instances().place;
        (place.device, place.len) = (space.joined(device), space.len_bytes());
    }

    fn start(place: Place, how: fn(&Place) -> Result<Instance, StoreError>) -> Result<Self, StoreError> {
        let panicked = Panicked::default();
        let current = Arc::new(guarded(&panicked, || how(&place))?);
        let (pace, mirroring) = (Arc::clone(&place.pace), Arc::clone(&place.mirroring));
        let instances = Mutex::new(Instances { place, snapshot: None, current, former: None, unfit: None });
        Ok(Index { pace, mirroring, instances, panicked })
    }

    fn instances(&self) -> MutexGuard<'_, Instances> {
        self.instances.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn current(&self) -> Arc<Instance> {
        Arc::clone(&self.instances().current)
    }

    pub(crate) fn region(&self) -> Arc<CheckedRegion> {
        Arc::clone(&self.instances().current.region)
    }

    /// See [`CheckedRegion::verify_step`]. No commit may run meanwhile.
    pub(crate) fn verify_step(&self, repairs: bool) -> Result<(), StoreError> {
        let offset = self.instances().place.offset;
        guarded(&self.panicked, || {
            self.region().verify_step(repairs).map_err(device_error("repair the index", offset))
        })
    }

    /// Verifies all blocks of a mirrored index.
    pub(crate) fn verify(&self, repairs: bool) -> Result<(), StoreError> {
        let steps = if self.mirroring.is_on() { self.region().verify_steps() } else { 0 };
        (0..steps).try_for_each(|_| self.verify_step(repairs))
    }

    /// The library's panic, if there was one. The store must then stop, whichever thread it happened on.
    pub fn panicked(&self) -> Option<&StoreError> {
        self.panicked.get()
    }

    /// A snapshot of the last checkpoint, which can be read while another is written.
    pub fn snapshot(&self) -> Result<Snapshot, StoreError> {
        if let Some(snapshot) = self.instances().snapshot.take() {
            return Ok(snapshot);
        }
        guarded(&self.panicked, || {
            let txn = self.current().db.begin_read().map_err(IndexError)?;
            Ok(Snapshot {
                heads: txn.open_table(HEADS).map_err(IndexError)?,
                shards: shards::Tables::open(&txn, shards::SHARDS)?,
                common_shards: txn.open_table(COMMON_SHARDS).map_err(IndexError)?,
                families: shards::Tables::open(&txn, shards::FAMILIES)?,
                checksums: shards::open_filled(&txn, checksums::CHECKSUMS)?,
                shard_refs: txn.open_table(SHARD_REFS).map_err(IndexError)?,
                omap: txn.open_table(OMAP).map_err(IndexError)?,
                refs: txn.open_table(REFS).map_err(IndexError)?,
                journals: txn.open_table(journal::JOURNALS).map_err(IndexError)?,
                journal_chunks: txn.open_table(journal::CHUNKS).map_err(IndexError)?,
                panicked: Arc::clone(&self.panicked),
            })
        })
    }

    /// Loads what is read once, at open: the checkpoint, the collections and, by calls of `chunk`, the free
    /// map. `chunk` returns whether a chunk is valid.
    pub fn load(
        &self,
        chunk: impl FnMut(u32, &[u8]) -> bool + Send,
    ) -> Result<(Checkpoint, BTreeSet<PgId>), StoreError> {
        guarded(&self.panicked, || {
            let txn = self.current().db.begin_read().map_err(IndexError)?;
            let meta = txn.open_table(META).map_err(IndexError)?;
            let value = meta.get(CHECKPOINT).map_err(IndexError)?.ok_or(Damage::NoCheckpoint)?;
            let checkpoint = Checkpoint::decode(Bytes::copy_from_slice(value.value()))
                .map_err(|_| Damage::Entry { table: "meta", key: "checkpoint".into() })?;
            let mut collections = BTreeSet::new();
            for entry in txn.open_table(COLLECTIONS).map_err(IndexError)?.iter().map_err(IndexError)? {
                let (key, ()) = entry.map(|(key, _)| (key, ())).map_err(IndexError)?;
                let pg = pg_of(key.value()).filter(|_| {
                    key.value().len() == pg_key(PgId { pool: cairn_types::PoolId(0), seed: 0 }).len()
                });
                collections.insert(pg.ok_or_else(|| Damage::Entry {
                    table: "collections",
                    key: format!("{:02x?}", key.value()),
                })?);
            }
            free_map::load(&txn.open_table(BITMAP).map_err(IndexError)?, chunk)?;
            Ok((checkpoint, collections))
        })
    }
}

impl Snapshot {
    /// An object's head.
    pub fn head(&self, key: &[u8]) -> Result<Option<Head>, StoreError> {
        guarded(&self.panicked, || {
            let Some(value) = self.heads.get(key).map_err(IndexError)? else { return Ok(None) };
            let head = Head::decode(Bytes::copy_from_slice(value.value()));
            Ok(Some(head.map_err(|_| Damage::Entry {
                table: "heads",
                key: format!("{:?}", crate::key::object_of(key)),
            })?))
        })
    }

    /// Number of objects that have a common shard; 0 if there is none with this key.
    pub fn shard_refs(&self, key: ShardKey) -> Result<u32, StoreError> {
        guarded(&self.panicked, || {
            Ok(self.shard_refs.get(key).map_err(IndexError)?.map_or(0, |value| value.value()))
        })
    }

    /// Calls `visit` for all common shards, in order, with the number of objects that have them.
    pub fn each_shard_refs(&self, mut visit: impl FnMut(ShardKey, u32)) -> Result<(), StoreError> {
        guarded(&self.panicked, || {
            for entry in self.shard_refs.iter().map_err(IndexError)? {
                let (key, count) = entry.map_err(IndexError)?;
                visit(key.value(), count.value());
            }
            Ok(())
        })
    }

    /// Reference count of a shared unit; `None` if only one slot refers to it.
    pub fn refs(&self, unit: u64) -> Result<Option<u32>, StoreError> {
        guarded(&self.panicked, || Ok(self.refs.get(unit).map_err(IndexError)?.map(|value| value.value())))
    }

    /// Reference counts of adjacent shared units, as far as they are stored. See [`Self::refs`].
    pub fn refs_of(&self, units: Range<u64>) -> Result<Vec<(u64, u32)>, StoreError> {
        guarded(&self.panicked, || {
            let range = self.refs.range(units).map_err(IndexError)?;
            range
                .map(|entry| {
                    let (unit, count) = entry.map_err(IndexError)?;
                    Ok((unit.value(), count.value()))
                })
                .collect()
        })
    }

    /// Calls `visit` for the reference counts of some units, in order.
    pub fn each_refs(
        &self,
        units: RangeInclusive<u64>,
        mut visit: impl FnMut(u64, u32),
    ) -> Result<(), StoreError> {
        guarded(&self.panicked, || {
            for entry in self.refs.range(units).map_err(IndexError)? {
                let (unit, count) = entry.map_err(IndexError)?;
                visit(unit.value(), count.value());
            }
            Ok(())
        })
    }

    /// Calls `more` with the keys of objects from a bound on, in order, until it returns `false`.
    pub fn each_head(
        &self,
        from: Bound<&[u8]>,
        mut more: impl FnMut(&[u8]) -> bool,
    ) -> Result<(), StoreError> {
        guarded(&self.panicked, || {
            for entry in self.heads.range((from, Bound::Unbounded)).map_err(IndexError)? {
                if !more(entry.map_err(IndexError)?.0.value()) {
                    break;
                }
            }
            Ok(())
        })
    }

    /// Calls `more` with the keys of heads in a range, from the last to the first, until it returns false.
    pub fn each_head_back(
        &self,
        from: &[u8],
        end: &[u8],
        mut more: impl FnMut(&[u8]) -> bool,
    ) -> Result<(), StoreError> {
        guarded(&self.panicked, || {
            for entry in self.heads.range(from..end).map_err(IndexError)?.rev() {
                if !more(entry.map_err(IndexError)?.0.value()) {
                    break;
                }
            }
            Ok(())
        })
    }

    /// One omap value.
    pub fn omap(&self, omap: u64, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        guarded(&self.panicked, || {
            let value = self.omap.get((omap, key)).map_err(IndexError)?;
            Ok(value.map(|value| Bytes::copy_from_slice(value.value())))
        })
    }

    /// Calls `more` with the entries of an omap from a bound on, in order, until it returns `false`.
    pub fn each_omap(
        &self,
        omap: u64,
        from: Bound<&[u8]>,
        mut more: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreError> {
        guarded(&self.panicked, || {
            let start = match from {
                Bound::Included(key) => Bound::Included((omap, key)),
                Bound::Excluded(key) => Bound::Excluded((omap, key)),
                Bound::Unbounded => Bound::Included((omap, &[][..])),
            };
            for entry in self.omap.range((start, Bound::Unbounded)).map_err(IndexError)? {
                let (key, value) = entry.map_err(IndexError)?;
                let (number, key) = key.value();
                if number != omap || !more(key, value.value()) {
                    break;
                }
            }
            Ok(())
        })
    }

    /// Numbers of all omaps that have entries.
    pub fn omap_numbers(&self) -> Result<BTreeSet<u64>, StoreError> {
        guarded(&self.panicked, || {
            let mut numbers = BTreeSet::new();
            for entry in self.omap.iter().map_err(IndexError)? {
                numbers.insert(entry.map_err(IndexError)?.0.value().0);
            }
            Ok(numbers)
        })
    }
}

fn device_error(action: &'static str, offset: u64) -> impl FnOnce(std::io::Error) -> StoreError {
    move |source| StoreError::Device { action, offset, source: Arc::new(source) }
}

/// Calls the library and converts a panic into an error, after which it is not called again.
///
/// The library verifies checksums, but a page that was written wrong, with a valid checksum, makes it panic.
fn guarded<T>(panicked: &Panicked, work: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
    if let Some(error) = panicked.get() {
        return Err(error.clone());
    }
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|payload| match payload.downcast_ref::<Miss>() {
        Some(miss) => Err((*miss).into()),
        None => Err(panicked.get_or_init(|| StoreError::of_panic(&*payload)).clone()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_panic_in_the_library_the_index_is_not_used_again() {
        let panicked = Panicked::default();
        assert!(guarded(&panicked, || Ok(1)).is_ok());
        let mut calls = 0;
        for _ in 0..2 {
            let error = guarded::<()>(&panicked, || {
                calls += 1;
                panic!("page {} is of no kind", 7)
            })
            .unwrap_err();
            assert!(error.to_string().contains("page 7 is of no kind"), "{error}");
        }
        assert_eq!(calls, 1);
    }
}
