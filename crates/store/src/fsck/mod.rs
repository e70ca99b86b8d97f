//! Checks a store that is not in use, and fixes problems that can be fixed without losing data.
//!
//! The check reads the index and applies the log to it in memory. Nothing is written to the device, not even
//! by the index library. A repair first brings the index up to date with the log, as a checkpoint does. It
//! then commits one batch of corrections, all or nothing.

mod finding;
mod repair;
#[cfg(test)]
mod tests;
mod walk;
mod window;

pub use finding::Finding;

use crate::device::BlockingDevice;
use crate::device::crypt::unlock;
use crate::device::overlay::Overlay;
use crate::engine::OpenOptions;
use crate::engine::open::load;
use crate::error::StoreError;
use crate::format::superblock::{SUPERBLOCK_BYTES, Superblock};
use crate::keys::DiskKey;
use std::fmt;
use std::sync::Arc;
use walk::walk;

/// Maximum number of findings kept. Further ones are only counted.
pub const FINDINGS_MAX: usize = 10_000;

/// Options of a check.
#[derive(Clone, Copy, Debug, Default)]
pub struct FsckOptions {
    /// Whether to read all data and verify its checksums.
    pub deep: bool,
    /// Whether to fix what can be fixed safely.
    pub repair: bool,
}

/// Result of a check.
#[derive(Clone, Debug, Default)]
pub struct FsckReport {
    /// Problems that remain.
    pub findings: Vec<Finding>,
    /// Problems that were fixed.
    pub repaired: Vec<Finding>,
    /// Number of further findings beyond [`FINDINGS_MAX`].
    pub left_out: u64,
    /// Whether a requested repair only fixed the superblock. This happens if a part of the index cannot be
    /// read, because blocks that seem unused may then be in use.
    pub is_repair_withheld: bool,
    /// Number of objects checked.
    pub objects: u64,
    /// Number of data blocks that they use.
    pub blocks: u64,
    /// Bytes of data that were read and verified.
    pub verified_bytes: u64,
}

impl FsckReport {
    /// Whether no problem remains.
    pub fn is_clean(&self) -> bool {
        self.findings.is_empty() && self.left_out == 0
    }
}

impl fmt::Display for FsckReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for finding in &self.repaired {
            writeln!(f, "repaired: {finding}")?;
        }
        for finding in &self.findings {
            let hint = if finding.is_repairable() { " (can be repaired)" } else { "" };
            writeln!(f, "{finding}{hint}")?;
        }
        if self.left_out > 0 {
            writeln!(f, "{} more findings", self.left_out)?;
        }
        if self.is_repair_withheld {
            writeln!(f, "not repaired: part of the index is unreadable, so the unused space is unknown")?;
        }
        write!(
            f,
            "{} objects, {} blocks in use, {} bytes of data verified: {}",
            self.objects,
            self.blocks,
            self.verified_bytes,
            if self.is_clean() { "clean" } else { "NOT clean" }
        )
    }
}

/// A list of findings of limited length.
#[derive(Debug, Default)]
struct Findings {
    list: Vec<Finding>,
    left_out: u64,
    /// Whether any finding, kept or not, hides references.
    hides_references: bool,
}

impl Findings {
    fn add(&mut self, finding: Finding) {
        self.hides_references |= finding.hides_references();
        if self.list.len() < FINDINGS_MAX {
            self.list.push(finding);
        } else {
            self.left_out += 1;
        }
    }

    /// Records an entry that does not decode as a finding. Any other error ends the check.
    fn entry(&mut self, error: StoreError) -> Result<(), StoreError> {
        match error {
            StoreError::Damaged(damage) => {
                self.add(Finding::Entry(damage));
                Ok(())
            }
            error => Err(error),
        }
    }
}

/// Checks the store on a device that is not in use. Calls `progress` with the work done and the total: blocks
/// of data for a deep check, otherwise objects.
///
/// # Errors
/// If the store is too damaged to be opened, or the device fails. When a repair is requested and the store
/// has features that a writer must support.
pub fn check(
    device: &Arc<dyn BlockingDevice>,
    options: &FsckOptions,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<FsckReport, StoreError> {
    check_with_key(device, None, options, progress)
}

/// As [`check`], also for a store whose key is sealed.
///
/// # Errors
/// As [`check`].
pub fn check_with_key(
    device: &Arc<dyn BlockingDevice>,
    key: Option<&DiskKey>,
    options: &FsckOptions,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<FsckReport, StoreError> {
    let mut superblock = Superblock::read(&**device)?;
    let device = &unlock(device, &superblock, key)?;
    if options.repair {
        superblock.check_writable()?;
    }
    let mut report = FsckReport::default();
    let bad_copies = check_superblocks(&**device, &superblock);
    let mut findings = Findings::default();
    bad_copies.iter().for_each(|&offset| findings.add(Finding::Superblock { offset }));
    {
        let unchanged = reading_only(device);
        let (mut state, _, _) = load(&unchanged, &superblock, &OpenOptions::default())?;
        let walk = walk(&mut state, &superblock, &**device, options.deep, &mut findings, progress);
        (report.objects, report.blocks, report.verified_bytes) = (walk.objects, walk.blocks, walk.deep_bytes);
        check_mirror(&state, &mut findings);
    }
    report.left_out = findings.left_out;
    if !options.repair || !findings.list.iter().any(Finding::is_repairable) && findings.left_out == 0 {
        report.findings = findings.list;
        return Ok(report);
    }
    repair::superblocks(&**device, &superblock, &bad_copies)?;
    report.is_repair_withheld = findings.hides_references;
    if !findings.hides_references {
        repair::index(device, &mut superblock)?;
    }
    // Another check finds what remains. Damaged data, which it does not look for, is added to that.
    let mut after = Findings::default();
    for offset in check_superblocks(&**device, &superblock) {
        after.add(Finding::Superblock { offset });
    }
    {
        let unchanged = reading_only(device);
        let (mut state, _, _) = load(&unchanged, &superblock, &OpenOptions::default())?;
        walk(&mut state, &superblock, &**device, false, &mut after, &mut |_, _| {});
        check_mirror(&state, &mut after);
    }
    let is_left = |finding: &Finding| {
        !finding.is_repairable() || after.list.iter().any(|other| other.to_string() == finding.to_string())
    };
    let (left, repaired) = findings.list.into_iter().partition(is_left);
    report.repaired = repaired;
    report.findings = after.list;
    report.findings.extend(left.into_iter().filter(|finding: &Finding| matches!(finding, Finding::Data(_))));
    report.left_out = after.left_out;
    Ok(report)
}

/// A view of the device that keeps all writes in memory.
pub(crate) fn reading_only(device: &Arc<dyn BlockingDevice>) -> Arc<dyn BlockingDevice> {
    Arc::new(Overlay::new(Arc::clone(device)))
}

fn check_mirror(state: &crate::state::State, findings: &mut Findings) {
    // It fails only after the walk has, which has said why.
    let _ = state.index().verify(false);
    if let blocks @ 1.. = state.index().mirroring.repaired() {
        findings.add(Finding::IndexCopies(blocks));
    }
}

/// Device offsets of the superblock copies that differ from the good one.
fn check_superblocks(device: &dyn BlockingDevice, superblock: &Superblock) -> Vec<u64> {
    let good = superblock.encode();
    let mut bad = Vec::new();
    // The next start completes such a change.
    let copies = if superblock.was_interrupted(device) { 1 } else { 2 };
    for place in superblock.places().into_iter().take(copies) {
        let mut block = vec![0; SUPERBLOCK_BYTES as usize];
        // An unreadable copy counts as a wrong one. Writing it may also make it readable.
        if device.read_at(place, &mut block).is_err() || block != good {
            bad.push(place);
        }
    }
    bad
}
