//! The short path: a read or a write of an existing object whose state is cached, in a plain group (`docs/write.md`).
//!
//! It has the same effects as the general path, in the same order, and the simulator compares them. Each step may
//! decline. The general path then goes on from there, and it alone reports errors.

mod header;
mod read;
mod write;

pub use header::{Inline, LoggedWrite, WriteHeader};

use super::Osd;
use cairn_pg::ClientOp;
use cairn_types::PgId;

/// Clients' reads and writes of data since the start of an OSD.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct PathCounts {
    /// All reads.
    pub reads: u64,
    /// Reads that began on the short path.
    pub short_reads: u64,
    /// All writes.
    pub writes: u64,
    /// Writes that began on the short path.
    pub short_writes: u64,
}

impl Osd {
    /// Turns the short path on or off, at any time. It is on at first.
    pub fn set_short_path(&mut self, is_on: bool) {
        self.has_short_path = is_on;
    }

    /// How many operations have taken the short path.
    pub fn path_counts(&self) -> PathCounts {
        self.path_counts
    }

    /// Earlier events must not be overtaken.
    fn may_take_short_path(&self) -> bool {
        self.has_short_path && self.todo.is_empty()
    }

    /// Starts an operation that was just registered, if it is plain.
    pub(super) fn start_plain(&mut self, pgid: PgId, op: &ClientOp, is_for_replica: bool) -> Option<()> {
        use cairn_wire::op::OpKind::{Read, SparseRead, Write, WriteFull};

        match self.ops.get(&op.id)?.request.ops.last()?.kind {
            Read { .. } | SparseRead { .. } => {
                self.path_counts.reads += 1;
                self.start_plain_read(pgid, op, is_for_replica)?;
                self.path_counts.short_reads += 1;
            }
            Write { .. } | WriteFull { .. } => {
                self.path_counts.writes += 1;
                self.start_plain_write(pgid, op)?;
                self.path_counts.short_writes += 1;
            }
            _ => return None,
        }
        Some(())
    }
}
