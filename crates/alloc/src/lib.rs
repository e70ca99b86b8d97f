//! Internal to cairn's daemons and commands; not a library for other programs.
//!
//! The allocator of the program. Its entry points are compiled where it is declared, and `--release` does not
//! optimise the program's own crate.

/// An operation allocates some tens of times, for messages, keys and records. With the system's allocator
/// this took a seventh of an OSD's time at depth 32 (`docs/decisions/allocator.md`).
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
