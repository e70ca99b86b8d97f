//! Checkpoint files. The part of the OSD map history that can no longer change is stored in separate files,
//! which are written only once. A checkpoint of a large cluster therefore has a few MiB instead of the whole
//! history.

use super::format::{self, CheckpointRef, MapsRef};
use super::{Damage, StorageError, io_error, numbers, write_whole};
use crate::monitor::{Checkpoint, Save, decode_history, decode_state, encode_history, encode_state};
use cairn_paxos::Slot;
use cairn_types::Epoch;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

pub(super) fn checkpoint_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("checkpoint.{number}"))
}

fn maps_path(dir: &Path, first: Epoch) -> PathBuf {
    dir.join(format!("maps.{}", first.0))
}

/// Writes checkpoints, on any thread. A checkpoint takes effect when a log record refers to it.
#[derive(Clone)]
pub(super) struct Checkpoints {
    dir: PathBuf,
    /// Number of the next checkpoint file, shared by all writers in this directory.
    next: Arc<AtomicU64>,
    /// History files used by the newest saved state.
    maps: BTreeMap<Epoch, MapsRef>,
}

impl Checkpoints {
    /// Creates a writer for a new monitor, starting with checkpoint 1.
    pub fn new(dir: &Path) -> Checkpoints {
        Checkpoints { dir: dir.to_owned(), next: Arc::new(AtomicU64::new(1)), maps: BTreeMap::new() }
    }

    /// Reads the current checkpoint and returns it with a writer that continues after its number.
    pub fn open(
        dir: &Path,
        known: Option<CheckpointRef>,
    ) -> Result<(Checkpoints, Option<Checkpoint>), StorageError> {
        let mut checkpoints = Checkpoints::new(dir);
        let Some(known) = known else { return Ok((checkpoints, None)) };
        checkpoints.next = Arc::new(AtomicU64::new(known.number + 1));
        let path = checkpoint_path(dir, known.number);
        let bytes = read_file(&path, known.len, known.crc32)?;
        let damaged = |path: PathBuf| StorageError::Damaged { path, offset: 0, what: Damage::Checkpoint };
        let (maps, state) = format::read_head::<Vec<MapsRef>>(&bytes).map_err(|_| damaged(path.clone()))?;
        super::check_level(&path, state)?;
        if maps.is_empty() {
            return Ok((checkpoints, Some(Checkpoint { slot: known.slot, state: state.into() })));
        }
        let mut parts = Vec::new();
        for known in &maps {
            let path = maps_path(dir, known.first);
            let bytes = read_file(&path, known.len, known.crc32)?;
            parts.push(decode_history(&bytes.into()).map_err(|_| damaged(path))?);
        }
        checkpoints.maps = maps.into_iter().map(|known| (known.first, known)).collect();
        let state = decode_state(&state.into()).map_err(|_| damaged(path.clone()))?;
        let state = state.with_history(parts).map_err(|_| damaged(path))?;
        Ok((checkpoints, Some(Checkpoint { slot: known.slot, state: encode_state(&state) })))
    }

    /// Writes a complete state to a checkpoint file and makes it durable.
    pub fn write(&self, checkpoint: &Checkpoint) -> Result<CheckpointRef, StorageError> {
        self.write_with(&[], checkpoint.slot, checkpoint.state.as_slice())
    }

    /// Writes the files of a state and makes them durable. The previously saved state is in effect by now, so
    /// files that only older states used are removed first.
    pub fn save(&mut self, save: &Save) -> Result<CheckpointRef, StorageError> {
        self.remove_old_maps();
        let (parts, state) = save.state.split_history();
        let mut maps = Vec::new();
        for part in parts {
            let first = part.first();
            let known = match self.maps.get(&first) {
                Some(known) => *known,
                None => {
                    let bytes = encode_history(&part);
                    let bytes = bytes.as_slice();
                    write_whole(&self.dir, &maps_path(&self.dir, first), bytes)?;
                    MapsRef { first, len: bytes.len() as u64, crc32: crc32fast::hash(bytes) }
                }
            };
            maps.push(known);
        }
        let written = self.write_with(&maps, save.slot, encode_state(&state).as_slice())?;
        self.maps = maps.into_iter().map(|known| (known.first, known)).collect();
        Ok(written)
    }

    fn write_with(&self, maps: &[MapsRef], slot: Slot, state: &[u8]) -> Result<CheckpointRef, StorageError> {
        let number = self.next.fetch_add(1, Relaxed);
        let mut bytes = format::head(&maps)?;
        bytes.extend(state);
        write_whole(&self.dir, &checkpoint_path(&self.dir, number), &bytes)?;
        Ok(CheckpointRef { number, slot, len: bytes.len() as u64, crc32: crc32fast::hash(&bytes) })
    }

    /// Removes history files that the newest saved state does not use. A failure is harmless.
    pub fn remove_old_maps(&self) {
        for first in numbers(&self.dir, "maps").unwrap_or_default() {
            let first = Epoch(u32::try_from(first).unwrap_or(u32::MAX));
            if !self.maps.contains_key(&first) {
                let _ = fs::remove_file(maps_path(&self.dir, first));
            }
        }
    }
}

fn read_file(path: &Path, len: u64, crc32: u32) -> Result<Vec<u8>, StorageError> {
    let bytes = fs::read(path).map_err(io_error("read", path))?;
    if bytes.len() as u64 != len || crc32fast::hash(&bytes) != crc32 {
        return Err(StorageError::Damaged { path: path.to_owned(), offset: 0, what: Damage::Checkpoint });
    }
    Ok(bytes)
}
