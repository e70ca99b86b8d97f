//! The fast path: a read or a write of an existing object whose state is cached, in a quiet PG (`docs/internals/write.md`).
//!
//! It has the same effects as the general path, in the same order, and the simulator compares them. Each step may
//! decline. The general path then goes on from there, and it alone reports errors.

mod declined;
mod header;
mod read;
mod write;

pub use declined::{Declined, DeclinedCounts};
pub use header::{Inline, LoggedWrite, WriteHeader};

use super::Osd;
use cairn_pg::ClientOp;
use cairn_types::PgId;
use cairn_wire::op::{OpKind, OpRequest};

/// Clients' reads and writes of data since the start of an OSD.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct PathCounts {
    /// All reads.
    pub reads: u64,
    /// Reads that began on the fast path.
    pub short_reads: u64,
    /// All writes.
    pub writes: u64,
    /// Writes that began on the fast path.
    pub fast_writes: u64,
    /// Why the other writes did not.
    pub declined_writes: DeclinedCounts,
}

/// The direction in which the last operation of a request moves data.
#[derive(Clone, Copy)]
pub(super) enum Transfer {
    Read,
    Write,
}

impl Transfer {
    #[inline]
    pub fn of(request: &OpRequest) -> Option<Transfer> {
        match request.ops.last()?.kind {
            OpKind::Read { .. } | OpKind::SparseRead { .. } => Some(Transfer::Read),
            OpKind::Write { .. } | OpKind::WriteFull { .. } => Some(Transfer::Write),
            _ => None,
        }
    }
}

impl Osd {
    /// Turns the fast path on or off, at any time. It is on at first.
    pub fn set_fast_path(&mut self, is_on: bool) {
        self.has_fast_path = is_on;
    }

    /// How many operations have taken the fast path.
    pub fn path_counts(&self) -> PathCounts {
        self.path_counts
    }

    /// Earlier events must not be overtaken.
    pub(super) fn may_take_fast_path(&self) -> bool {
        self.has_fast_path && self.todo.is_empty()
    }

    /// Starts an operation that was just registered, if it fits the fast path. Returns whether it has.
    pub(super) fn start_fast_path(
        &mut self,
        pgid: PgId,
        op: &ClientOp,
        transfer: Transfer,
        is_for_replica: bool,
    ) -> bool {
        match transfer {
            Transfer::Read => {
                let has_started = self.start_fast_read(pgid, op, is_for_replica).is_some();
                self.path_counts.reads += 1;
                self.path_counts.short_reads += u64::from(has_started);
                has_started
            }
            Transfer::Write => {
                let started = self.start_fast_write(pgid, op);
                self.path_counts.writes += 1;
                match started {
                    Ok(()) => self.path_counts.fast_writes += 1,
                    Err(reason) => self.path_counts.declined_writes.add(reason),
                }
                started.is_ok()
            }
        }
    }
}
