//! Data that an OSD stores besides its clients' objects. `docs/internals/format/osd.md` describes the bytes.
//!
//! | what | where | file |
//! |---|---|---|
//! | a group's info and log | journal of the group's collection | `pg` |
//! | a group's missing set, past intervals and remembered requests | omap of one object there | `pg` |
//! | a group's clone index | omap of another object there | `clone_index` |
//! | shards | a collection for each shelf | `shelves` |
//! | the superblock | omap of one object in a collection of no pool | `host` |
//! | maps | omap of the same object, in pieces | `host` |
//!
//! `writer` turns the core's effects into transactions.
//!
//! An ordinary write adds one entry to the journal, in the same transaction as its data.

mod answer;
mod bases;
pub mod clone_index;
mod clones;
mod damage_log;
mod duplicates;
mod export;
mod flat;
mod form;
mod host;
mod pg;
mod scrub;
mod shelves;
mod sizes;
#[cfg(test)]
mod tests;
mod usage;
mod writer;

pub use answer::{Answering, Reading, Step, read_result, sweep};
pub use clones::{CloneStore, find_clones};
pub use export::ExportedMaps;
pub use flat::JournalValues;
pub use form::FormError;
pub use host::{
    HOST, Host, KEEP_MAPS_STEP, MapsKept, create_host, load_host, maps_transaction, read_maps, superblock_op,
};
pub use pg::{LoadedPg, PgWriter, begin_removal, load_pg, meta_object, step_bytes};
pub use sizes::sizes;
pub use usage::look;
pub use writer::{Purpose, Writer};

use crate::object::OWN_POOL;
use cairn_store::{ReadError, StoreError};
use cairn_types::{Epoch, PgId};

/// Error in stored data.
#[derive(Debug, thiserror::Error)]
pub enum PersistError {
    /// The store does not answer.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A read failed.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A value does not decode.
    #[error("{}", source.advice(what))]
    Form {
        /// Description of the value.
        what: String,
        /// Description of the problem.
        source: FormError,
    },
    /// The parts of a group's state contradict each other.
    #[error(
        "group {pgid} in the store contradicts itself: {why}; destroy the OSD and let it be filled again"
    )]
    Pg {
        /// Group with the contradiction.
        pgid: PgId,
        /// Description of the contradiction.
        why: &'static str,
    },
    /// No OSD was created on the store.
    #[error("the store was made, but no OSD was created on it: run the creation of the OSD again")]
    NoSuperblock,
    /// A map is missing.
    #[error("the map of {epoch} is not in the store; destroy the OSD and let it be filled again")]
    NoMap {
        /// Epoch of the map.
        epoch: Epoch,
    },
}
