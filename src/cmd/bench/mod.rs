//! `cairn bench`: measures a cluster with load from the client library.

mod image;
mod objects;
mod report;

use super::pool_client::options;
use super::{Context, print_line, text};
use cairn_bench::cluster;
use std::process::ExitCode;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Subcommands of `cairn bench`.
#[derive(clap::Subcommand)]
pub enum Command {
    Cluster(cluster::Args),
    /// Measure writes of objects to a pool
    Write(objects::Args),
    /// Measure reads of the objects that `bench write --keep` left
    Read(objects::Args),
    /// Measure reads or writes of an image; writing destroys its data
    Image(image::Args),
    /// Print the counters of recovery whenever they change, for benches/compare
    #[command(hide = true)]
    Recovered,
}

/// Size, depth and duration of a load.
#[derive(clap::Args)]
pub struct Load {
    /// Size of each operation
    #[arg(long, value_name = "SIZE", value_parser = text::parse_size, default_value = "4KiB")]
    block_size: u64,
    /// Operations in flight
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024), default_value = "32")]
    depth: u16,
    /// Duration
    #[arg(long, value_name = "TIME", value_parser = text::parse_duration, default_value = "10s")]
    duration: Duration,
    /// Maximum number of operations
    #[arg(long, value_name = "N")]
    ops: Option<u64>,
    /// Seed for random data and offsets [default: from the clock]
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
}

impl Load {
    fn seed(&self) -> u64 {
        let now = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos() as u64;
        self.seed.unwrap_or_else(now)
    }
}

pub fn warn_of_slow_build() {
    if cfg!(debug_assertions) {
        eprintln!("warning: this build of cairn is not optimised: measure with `cargo build --release`");
    }
}

/// Runs a subcommand of `cairn bench`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<ExitCode> {
    let measures = !matches!(command, Command::Recovered);
    match command {
        Command::Cluster(args) => {
            let outcome = cluster::run(|| options(context), &args)?;
            print_line(context.format, outcome.text.trim(), &outcome.document)?;
            anyhow::ensure!(
                outcome.failures.is_empty(),
                "the benchmark is incomplete: {}",
                outcome.failures.join("; ")
            );
        }
        Command::Recovered => cluster::print_recovered(&options(context)?)?,
        Command::Write(args) => objects::write(context, &args)?,
        Command::Read(args) => objects::read(context, &args)?,
        Command::Image(args) => image::run(context, &args)?,
    }
    if measures {
        warn_of_slow_build();
    }
    Ok(ExitCode::SUCCESS)
}
