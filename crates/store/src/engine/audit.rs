//! Verifies the store's own metadata on the device, and repairs it: superblocks, log and index.
//!
//! The scrub of a collection pays for its share. The reads run between commits, on the thread of the index. So no record
//! is overwritten and no page changes meanwhile, and no request waits for them.

use super::Engine;
use crate::device::{BlockingDevice, Device};
use crate::error::StoreError;
use crate::format::superblock::SUPERBLOCK_BYTES;
use cairn_types::{ObjectId, PgId};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

/// Fewest steps through the index for which the scrub of one collection pays: 64 MiB.
const STEPS_MIN: u64 = 64;

/// Damage of a store's metadata since it was opened, in blocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MetadataDamage {
    /// Replaced by another copy.
    pub repaired: u64,
    /// Without an intact copy. The store stops when it needs one of them from the device.
    pub lost: u64,
}

/// The work that is left, in its order.
#[derive(Debug, Default)]
pub struct Audit {
    /// Whether there may be any.
    pub is_active: bool,
    /// The step that runs. No other is started before its result is taken.
    running: Option<Arc<OnceLock<Result<Found, StoreError>>>>,
    wants_superblocks: bool,
    /// Whether the last step that was started is that for the superblocks.
    is_at_superblocks: bool,
    /// The transactions whose records are to be read: after the first, up to the second.
    records: (u64, u64),
    index_steps: u64,
    /// Of each collection, the place in scrub order of the object that was scrubbed last.
    scrubbed: BTreeMap<PgId, u32>,
}

impl Audit {
    pub fn at_open() -> Self {
        Audit { is_active: true, ..Audit::default() }
    }

    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub fn is_checking_superblocks(&self) -> bool {
        self.is_running() && self.is_at_superblocks
    }
}

#[derive(Clone, Copy, Debug)]
enum Found {
    Nothing,
    /// A damaged record at this device offset.
    Record(u64),
}

/// Writes a block of known content again if the device has another one. Returns whether it had.
pub(super) fn restore(device: &dyn BlockingDevice, offset: u64, good: &[u8]) -> Result<bool, StoreError> {
    let mut found = vec![0; SUPERBLOCK_BYTES as usize];
    if device.read_at(offset, &mut found).is_ok() && found == good {
        return Ok(false);
    }
    let failed = |source| StoreError::Device { action: "repair metadata", offset, source: Arc::new(source) };
    device.write_at(offset, good).and_then(|()| device.sync()).map_err(failed)?;
    Ok(true)
}

impl<D: Device> Engine<D> {
    /// What reads and scrubs have found in the metadata.
    pub fn metadata_damage(&self) -> MetadataDamage {
        let index = self.state.index();
        MetadataDamage { repaired: index.mirroring.repaired(), lost: index.region().lost_blocks() }
    }

    /// Reads of data that the device has failed since the store was opened.
    pub fn read_errors(&self) -> u64 {
        self.state.read_errors
    }

    /// Verifies a share of the metadata if this object begins the scrub of its collection.
    pub(super) fn audit_with(&mut self, pg: PgId, object: &ObjectId) {
        let (audit, place) = (&mut self.audit, object.hash.reverse_bits());
        // Below level 3, an upgrade could change the superblock beside a repair.
        if !self.state.index().mirroring.is_on()
            || audit.scrubbed.insert(pg, place).is_some_and(|last| last < place)
        {
            return;
        }
        audit.scrubbed.retain(|pg, _| self.state.collections().contains(pg));
        let all = self.state.index().region().verify_steps();
        let share = all.div_ceil(audit.scrubbed.len().max(1) as u64).max(STEPS_MIN);
        audit.index_steps = (audit.index_steps + share).min(all);
        (audit.is_active, audit.wants_superblocks, audit.records) = (true, true, (0, self.durable_seq));
    }

    #[cold]
    pub(super) fn step_audit(&mut self) {
        while self.audit.is_active && self.failure.is_none() {
            if let Some(running) = &self.audit.running {
                let Some(result) = running.get().cloned() else { return };
                self.audit.running = None;
                match result {
                    Ok(Found::Nothing) => {}
                    // Memory has its content, and after a checkpoint nothing needs it.
                    Ok(Found::Record(offset)) => {
                        self.state.index().mirroring.count_repair("the log", offset);
                        self.request_checkpoint();
                    }
                    Err(error) => return self.fail(error),
                }
            }
            if self.checkpointing.is_committing() {
                return;
            }
            self.start_audit_step();
        }
    }

    fn start_audit_step(&mut self) {
        let (device, index) = (self.device.blocking(), Arc::clone(self.state.index()));
        self.audit.is_at_superblocks = std::mem::take(&mut self.audit.wants_superblocks);
        if self.audit.is_at_superblocks {
            let mut blocks = self.state.space.descriptions();
            blocks.extend(self.superblock.places().map(|place| (place, self.superblock.encode())));
            self.run_audit_step(move || {
                for (offset, good) in blocks {
                    if restore(&*device, offset, &good)? {
                        index.mirroring.count_repair("the store's layout", offset);
                    }
                }
                Ok(Found::Nothing)
            });
        } else if let Some((part, last_seq)) = self.log.part(self.audit.records) {
            self.audit.records.0 = last_seq;
            self.run_audit_step(move || {
                Ok(part.first_damaged(&*device).map_or(Found::Nothing, Found::Record))
            });
        } else if self.audit.index_steps > 0 || index.region().needs_sync() {
            self.audit.index_steps = self.audit.index_steps.saturating_sub(1);
            self.run_audit_step(move || index.verify_step(true).map(|()| Found::Nothing));
        } else {
            self.audit.is_active = false;
        }
    }

    fn run_audit_step(&mut self, step: impl FnOnce() -> Result<Found, StoreError> + Send + 'static) {
        let result = Arc::clone(self.audit.running.insert(Arc::default()));
        self.runner.run(Box::new(move || drop(result.set(step()))));
    }
}
