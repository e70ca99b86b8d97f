//! Injected faults: which operations they affect, and what they do.

use std::io;
use std::ops::Range;

/// Kind of operation that a fault can affect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OpKind {
    /// Queued and blocking reads.
    Read,
    /// Queued, blocking and immediate writes.
    Write,
    /// Queued flushes and blocking syncs.
    Flush,
    /// Queued discards.
    Discard,
}

/// Effect of a fault on an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// The operation fails with this `errno` (EIO, ENOSPC, EROFS …). After a failed write the content of its
    /// range is unknown, after a failed flush that of everything it should have covered.
    Error(i32),
    /// The operation reports success but does nothing: a write is lost, a flush makes nothing durable, a read
    /// leaves its buffer unchanged.
    Lie,
    /// A durable write reports success but is not durable: like any other write, it needs a flush.
    Volatile,
    /// A write lands at this offset instead of its own and reports success.
    Misdirect(u64),
    /// A read returns its data with this bit flipped. The medium keeps the right one.
    FlipBit(u64),
    /// A queued operation completes only after this many calls of `poll`.
    Slow(u32),
    /// A read fails with EIO until the whole range of the rule is written, as with a bad sector of a real disk.
    Unreadable,
}

impl Fault {
    /// The error this fault reports, if it reports one.
    pub(super) fn error(self) -> io::Result<()> {
        match self {
            Fault::Error(errno) => Err(io::Error::from_raw_os_error(errno)),
            _ => Ok(()),
        }
    }
}

/// A fault and the operations that it affects.
#[derive(Clone, Debug)]
pub struct FaultRule {
    /// Kind of operation.
    pub kind: OpKind,
    /// Byte range of the affected operations. Flushes always match.
    pub range: Range<u64>,
    /// Number of matching operations that pass before the first fault.
    pub skip: u64,
    /// Number of operations affected after that. Then the rule is spent.
    pub count: u64,
    /// Effect on these operations.
    pub fault: Fault,
}

impl FaultRule {
    /// A rule for every operation of a kind, anywhere.
    pub fn every(kind: OpKind, fault: Fault) -> Self {
        FaultRule { kind, range: 0..u64::MAX, skip: 0, count: u64::MAX, fault }
    }

    /// A rule for one operation of a kind: the one after `skip` others.
    pub fn nth(kind: OpKind, skip: u64, fault: Fault) -> Self {
        FaultRule { kind, range: 0..u64::MAX, skip, count: 1, fault }
    }

    /// Limits the rule to operations that touch a byte range.
    #[must_use]
    pub fn within(mut self, range: Range<u64>) -> Self {
        self.range = range;
        self
    }
}

/// The rules of one device, in order. The first that matches applies.
#[derive(Clone, Debug, Default)]
pub(super) struct FaultPlan(pub(super) Vec<FaultRule>);

impl FaultPlan {
    pub(super) fn strike(&mut self, kind: OpKind, offset: u64, len: u64) -> Option<Fault> {
        for rule in &mut self.0 {
            let is_covered = offset <= rule.range.start && rule.range.end <= offset + len;
            if rule.fault == Fault::Unreadable && kind == OpKind::Write && is_covered {
                rule.count = 0;
            }
            let touches =
                kind == OpKind::Flush || (rule.range.start < offset + len && offset < rule.range.end);
            if rule.kind != kind || !touches || rule.count == 0 {
                continue;
            }
            if rule.skip > 0 {
                rule.skip -= 1;
                continue;
            }
            rule.count -= 1;
            return Some(if rule.fault == Fault::Unreadable { Fault::Error(libc::EIO) } else { rule.fault });
        }
        None
    }
}
