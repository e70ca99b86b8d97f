//! Internal to cairn's daemons and commands; not a library for other programs.
//!
//! Benchmarks of a store and of a whole cluster, with their options and reports.

pub mod cluster;
pub mod store;

use cairn_client::bench::Work;

/// The name that fio has for a load.
pub fn name(work: Work) -> &'static str {
    match work {
        Work::Write => "write",
        Work::Read => "read",
        Work::RandomWrite => "randwrite",
        Work::RandomRead => "randread",
    }
}
