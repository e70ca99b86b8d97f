//! The index library on its region, and the way to the last pages of that region.
//!
//! The library doubles its file when it runs out of pages, and cannot be told a limit. So it would fail with up to half
//! of the region unused. Instead the region lets it go on in memory, and the commit is repeated by a second instance
//! that finds a file as long as the region. For the device this is the same as a crash and a restart.

use super::{CHECKPOINT, META, Space, device_error};
use crate::device::BlockingDevice;
use crate::device::checked::{Backend, CheckedRegion, Mirroring};
use crate::device::overlay::Overlay;
use crate::error::{IndexError, StoreError};
use crate::pace::Pace;
use redb::{Database, ReadableDatabase, ReadableTable};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Where an index is, and how it is opened.
#[derive(Clone, Debug)]
pub(super) struct Place {
    pub device: Arc<dyn BlockingDevice>,
    pub offset: u64,
    pub len: u64,
    pub cache_bytes: usize,
    pub pace: Arc<Pace>,
    pub mirroring: Arc<Mirroring>,
}

/// One instance of the library.
#[derive(Debug)]
pub(super) struct Instance {
    pub db: Database,
    pub region: Arc<CheckedRegion>,
    outgrown: Arc<AtomicBool>,
}

impl Instance {
    /// Whether it has asked for more than the region has. It can still be read, but nothing that it has written since
    /// is on the device.
    pub fn is_outgrown(&self) -> bool {
        self.outgrown.load(Ordering::Acquire)
    }

    /// The encoded checkpoint of its last commit; `None` in a new index.
    pub fn checkpoint(&self) -> Result<Option<Vec<u8>>, StoreError> {
        let table = match self.db.begin_read().map_err(IndexError)?.open_table(META) {
            Err(redb::TableError::TableDoesNotExist(_)) => return Ok(None),
            table => table.map_err(IndexError)?,
        };
        Ok(table.get(CHECKPOINT).map_err(IndexError)?.map(|value| value.value().to_vec()))
    }
}

impl Place {
    pub fn new(device: &Arc<dyn BlockingDevice>, space: &Space, cache_bytes: usize) -> Self {
        let (offset, len) = (space.offset(), space.len_bytes());
        Place {
            device: space.joined(device),
            offset,
            len,
            cache_bytes,
            pace: Arc::default(),
            mirroring: Mirroring::new(space.is_mirrored),
        }
    }

    /// Length of the library's file on the device, in bytes.
    pub fn len_bytes(&self) -> Result<u64, StoreError> {
        Ok(self.region()?.len_bytes())
    }

    /// Maximum length of the library's file, in bytes.
    pub fn capacity_bytes(&self) -> u64 {
        self.mirroring.capacity_bytes(self.len)
    }

    pub fn create(&self) -> Result<Instance, StoreError> {
        let region = CheckedRegion::create(Arc::clone(&self.device), self.offset, self.len);
        self.start(region.map_err(device_error("make the index", self.offset))?)
    }

    pub fn open(&self) -> Result<Instance, StoreError> {
        self.start(self.region()?)
    }

    /// Opens the index with all pages of the region, except those of the last commit, free.
    pub fn open_whole(&self) -> Result<Instance, StoreError> {
        let open = || {
            let region = self.region()?;
            region
                .set_len(self.capacity_bytes().max(region.len_bytes()))
                .map_err(device_error("grow the index", self.offset))?;
            self.start(region)
        };
        // Closing frees the pages of the commit before the last. It also shortens the file.
        drop(open()?);
        open()
    }

    /// The encoded checkpoint that a restart would find. Writes nothing.
    pub fn durable_checkpoint(&self) -> Result<Option<Vec<u8>>, StoreError> {
        let device = Arc::new(Overlay::new(Arc::clone(&self.device)));
        Place { device, pace: Arc::default(), ..self.clone() }.open()?.checkpoint()
    }

    /// The error of a commit that does not fit into the whole region.
    pub fn full(&self) -> StoreError {
        device_error("grow the index", self.offset)(io::ErrorKind::StorageFull.into())
    }

    fn region(&self) -> Result<CheckedRegion, StoreError> {
        CheckedRegion::open_with(Arc::clone(&self.device), self.offset, self.len, Arc::clone(&self.mirroring))
            .map_err(device_error("open the index", self.offset))
    }

    fn start(&self, mut region: CheckedRegion) -> Result<Instance, StoreError> {
        region.set_pace(Arc::clone(&self.pace));
        let outgrown = region.allow_outgrowing();
        let region = Arc::new(region);
        let db = Database::builder()
            .set_cache_size(self.cache_bytes)
            .create_with_backend(Backend(Arc::clone(&region)));
        Ok(Instance { db: db.map_err(IndexError)?, region, outgrown })
    }
}
