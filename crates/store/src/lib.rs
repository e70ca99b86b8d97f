//! Internal to cairn's daemons and commands; not a library for other programs.
//!
//! The object store of one OSD, on one file or block device.
//!
//! The format is described in `docs/internals/format/store.md`. A transaction passes these steps: submitted
//! ([`engine::Engine::submit`]) → planned against the state (`state::plan`) → applied to the state → written
//! in a log record with all others that wait (`engine::commit`) → acknowledged → written in place
//! (`engine::writeback`) → in the index (`engine::checkpoint`).

mod alloc;
mod canary;
pub mod device;
pub mod dump;
pub mod engine;
mod error;
mod fast_write;
pub mod format;
pub mod fsck;
mod index;
mod key;
pub mod keys;
pub mod limits;
mod pace;
mod raw;
pub mod regions;
mod size;
mod state;
mod store;
mod txn;

pub use canary::Canary;
pub use engine::{
    Attempts, Capacity, CreateOptions, Engine, Event, MetadataDamage, OpenOptions, ReadData, ReadRequest,
    ScrubRange, Stat, Usage,
};
pub use error::{DISK_FAULT, Damage, ReadError, StoreError, SubmitError, TransactionError};
pub use fast_write::{Change, FastWrite, JournalAppend};
pub use raw::{RawError, RawSpeed, random_reads_per_s};
pub use size::RecordSize;
pub use store::Store;
pub use store::local::LocalStore;
pub use txn::{Edit, Edits, JournalChange, Op, Sums, Transaction, block_copy_bytes, shard_copy_bytes};
