//! One store of format 1: its index, with the changes in its log on top.

pub mod format;
mod index;
pub mod log;
mod region;

pub use format::ObjectName;

use crate::reader::error::damaged;
use format::{BLOCK, Head, Remap, SECTOR, Slot, Superblock};
use index::Index;
use log::Changes;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Bound;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

/// Omap entries by key.
pub type Omap = BTreeMap<Vec<u8>, Vec<u8>>;

/// OSDs accepted no larger object.
const OBJECT_BYTES_MAX: u64 = 15 << 20;

/// Whether a file or block device has a store of format 1.
pub fn is_old_store(path: &Path) -> bool {
    File::open(path).is_ok_and(|file| superblock(&file).is_ok())
}

/// Reads the first superblock or, if that is damaged, the one behind the log.
fn superblock(file: &File) -> io::Result<Superblock> {
    let mut sector = [0; SECTOR];
    for place in [0].into_iter().chain((17..=32).map(|shift| BLOCK + (1 << shift))) {
        match file.read_exact_at(&mut sector, place).ok().and_then(|()| Superblock::version(&sector)) {
            Some(1) => return Superblock::decode(&sector),
            Some(version) => return Err(damaged(format!("it has format {version}, not 1"))),
            None => {}
        }
    }
    Err(damaged("it has no superblock"))
}

/// What placement groups read from a store.
pub trait Objects {
    fn head(&self, key: &[u8]) -> io::Result<Option<Head>>;

    /// The first key of an object after `after`.
    fn next_key(&self, after: &[u8]) -> io::Result<Option<Vec<u8>>>;

    /// The omap entries of an object whose keys start with `prefix`.
    fn omap(&self, head: &Head, prefix: &[u8]) -> io::Result<Omap>;

    /// The data of an object, and the numbers of the blocks in it that are damaged.
    fn data(&self, head: &Head) -> io::Result<(Vec<u8>, Vec<usize>)>;
}

pub struct Store {
    file: Arc<File>,
    index: Index,
    changes: Changes,
}

impl Store {
    pub fn open(file: Arc<File>) -> io::Result<Store> {
        let layout = superblock(&file)?;
        let index = Index::new(Arc::clone(&file), layout.index_offset, layout.index_bytes);
        let changes = Changes::read(&file, &layout, index.checkpoint()?)?;
        Ok(Store { file, index, changes })
    }

    fn blocks(&self, nid: u64) -> io::Result<BTreeMap<u64, Slot>> {
        let mut blocks = self.index.blocks(nid)?;
        for remap in self.changes.blocks.get(&nid).into_iter().flatten() {
            match remap {
                Remap::Map(first, slots) => blocks.extend((*first..).zip(slots.iter().copied())),
                Remap::Unmap(holes) => blocks.extract_if(holes.clone(), |_, _| true).for_each(drop),
            }
        }
        Ok(blocks)
    }
}

impl Objects for Store {
    fn head(&self, key: &[u8]) -> io::Result<Option<Head>> {
        self.changes.heads.get(key).map_or_else(|| self.index.head(key), |head| Ok(head.clone()))
    }

    fn next_key(&self, after: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let changed = &self.changes.heads;
        let stored = self.index.next_key(after, |key| !matches!(changed.get(key), Some(None)))?;
        let later = changed.range::<[u8], _>((Bound::Excluded(after), Bound::Unbounded));
        let mut earlier = later.take_while(|(key, _)| stored.as_ref().is_none_or(|stored| *key < stored));
        let logged = earlier.find_map(|(key, head)| head.as_ref().map(|_| key.clone()));
        Ok(logged.or(stored))
    }

    fn omap(&self, head: &Head, prefix: &[u8]) -> io::Result<Omap> {
        let is_stored = head.omap != 0 && !self.changes.dropped_omaps.contains(&head.omap);
        let mut entries = if is_stored { self.index.omap(head.omap, prefix)? } else { Omap::new() };
        let changed = self.changes.omaps.get(&head.omap).into_iter().flatten();
        for (key, value) in changed.filter(|(key, _)| key.starts_with(prefix)) {
            match value {
                Some(value) => entries.insert(key.clone(), value.clone()),
                None => entries.remove(key),
            };
        }
        Ok(entries)
    }

    fn data(&self, head: &Head) -> io::Result<(Vec<u8>, Vec<usize>)> {
        const LEN: usize = BLOCK as usize;
        if head.size > OBJECT_BYTES_MAX {
            return Err(damaged(format!("the object has {} bytes", head.size)));
        }
        let count = head.size.div_ceil(BLOCK);
        let blocks = self.blocks(head.nid)?;
        let blocks: Vec<(usize, Slot)> =
            blocks.range(..count).map(|(at, slot)| (*at as usize, *slot)).collect();
        let mut data = vec![0; count as usize * LEN];
        let mut bad = Vec::new();
        for run in
            blocks.chunk_by(|a, b| a.0 + 1 == b.0 && a.1.position.checked_add(BLOCK) == Some(b.1.position))
        {
            let (first, slot) = run[0];
            let is_read =
                self.file.read_exact_at(&mut data[first * LEN..][..run.len() * LEN], slot.position).is_ok();
            for (at, slot) in run {
                let block = &mut data[at * LEN..][..LEN];
                // One unreadable sector fails the read of the whole run.
                let is_read = is_read || self.file.read_exact_at(block, slot.position).is_ok();
                if !is_read || crc32fast::hash(block) != slot.crc32 {
                    bad.push(*at);
                }
            }
        }
        data.truncate(head.size as usize);
        Ok((data, bad))
    }
}
