//! Internal to cairn's daemons and commands; not a library for other programs.
//!
//! Erasure coding. A primary *folds* each version of an object into a *generation*: k+m shards that never change.
//! The procedures here have no I/O: they are futures whose calls an OSD's core answers.
//!
//! | what | module |
//! |---|---|
//! | sets of blocks | `blocks` |
//! | where a block is in the shards; parity; compression | `stripe` |
//! | which sectors of a version are coded | `coded` |
//! | requests to the holders of shards | [`shelf`] |
//! | procedures and their calls | [`task`] |
//! | reads, with decoding; differences between versions | `reader`; `diff` |
//! | one version to shards, and back | `fold`, `unfold` |
//! | move, rebuild and scrub of an object's shards | `repair` |
//! | passes over a PG; garbage collection | [`pass`]; `garbage` |
//! | which objects are converted; the space that they take | `policy`; `count` |
//! | move and rebuild while the objects of a PG are unknown | `listing` |
//!
//! `docs/internals/erasure-coding.md` has the invariants.

mod blocks;
mod coded;
mod count;
mod diff;
mod fold;
mod garbage;
mod listing;
pub mod pass;
mod policy;
mod reader;
mod repair;
pub mod shelf;
mod stripe;
pub mod task;
mod unfold;

pub use blocks::{BLOCK, BlockSet, Blocks};
pub use coded::{Coded, Generation, SECTOR};
pub use count::Count;
pub use diff::{Ranges, correct_diff};
pub use fold::write_shards;
pub use garbage::{make_room, release};
pub use listing::fill_targets;
pub use policy::Policy;
pub use reader::fill;
pub use stripe::weighted_sum;

cairn_types::canaries! {
    /// Deliberate bugs that the simulator must find.
    pub enum Canary {
        CommitAfterKShards,
        DropBeforeCommit,
        DropWhatACloneNames,
        PunchRewrittenBlock,
        NumberWithoutEpoch,
        DeadNeighbourNotZeroed,
        FoldDuringMove,
        DiffIgnoresShards,
        NoSweep,
        SweepNewerEpoch,
        SweepRunningFold,
        SweepUnfoundObject,
        EndMoveWithoutSince,
        SkipPosition,
        PatchInPlace,
        AbsentShardIsZeros,
        ScrubSkipsParity,
        CommitAfterRollback,
        DiscardKeepsBit,
        EqualChecksumIsEqual,
        FoldPricedAsWrite,
        SweepBeforeRedo,
        MoveBeforeRedo,
        FoldMakesClone,
        ShardsFillOsds,
        RecodingExpands,
        PutBeforeHandover,
    }
}
