//! `cairn bench write` and `cairn bench read`.

use super::{Load, report};
use crate::cmd::daemon::stopping::unless_asked_to;
use crate::cmd::pool_client::pool;
use crate::cmd::progress::bar;
use crate::cmd::session::block_on;
use crate::cmd::{Context, text};
use cairn_client::bench::objects::{self as bench, BenchOptions};
use cairn_client::bench::{Progress, Work};
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::{interval, sleep};

/// Time between two updates of the progress bar.
const TICK: Duration = Duration::from_millis(200);

/// Load on the objects of a pool.
#[derive(clap::Args)]
pub struct Args {
    /// Name of the pool
    pool: String,
    #[command(flatten)]
    load: Load,
    /// Access blocks in random order
    #[arg(long)]
    random: bool,
    /// Number of objects
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..), default_value = "64")]
    objects: u64,
    /// Size of each object
    #[arg(long, value_name = "SIZE", value_parser = text::parse_size, default_value = "4MiB")]
    object_size: u64,
    /// Prefix of the objects' names
    #[arg(long, value_name = "TEXT", value_parser = parse_prefix, default_value = "cairn-bench.")]
    prefix: String,
    /// Keep the objects, for `bench read`
    #[arg(long)]
    keep: bool,
}

fn parse_prefix(text: &str) -> Result<String, &'static str> {
    if cairn_admin::dependants::is_reserved(text) {
        return Err("the objects of images and VMs have such names");
    }
    Ok(text.to_owned())
}

impl Args {
    fn options(&self, work: Work) -> BenchOptions {
        BenchOptions {
            work,
            block_len: self.load.block_size,
            object_len: self.object_size,
            objects: self.objects,
            depth: self.load.depth,
            duration: self.load.duration,
            ops_max: self.load.ops,
            prefix: self.prefix.clone(),
            seed: self.load.seed(),
        }
    }
}

pub fn write(context: &Context, args: &Args) -> anyhow::Result<()> {
    run(context, args, if args.random { Work::RandomWrite } else { Work::Write })
}

pub fn read(context: &Context, args: &Args) -> anyhow::Result<()> {
    run(context, args, if args.random { Work::RandomRead } else { Work::Read })
}

fn run(context: &Context, args: &Args, work: Work) -> anyhow::Result<()> {
    let options = args.options(work);
    let result = block_on(async {
        let pool = pool(context, &args.pool).await?;
        let progress = Arc::new(Progress::default());
        let told = progress.clone();
        // If the run is stopped, its objects are removed as at a normal end.
        let run = unless_asked_to(async { Ok(bench::run(&pool, &options, progress).await?) });
        let result = with_bar(args.load.duration, || told.done.load(Relaxed), run).await;
        if !work.is_read() && !args.keep {
            bench::clean_up(&pool, &options).await?;
        }
        result
    })?;
    report::show(
        context.format,
        &result,
        &report::Row { work, block_len: options.block_len, depth: options.depth, summary: result.summary },
    )
}

/// Shows a progress bar during a run.
pub async fn with_bar<T>(duration: Duration, ops: impl Fn() -> u64, run: impl Future<Output = T>) -> T {
    let since = std::time::Instant::now();
    let bar = bar("measuring", "ms");
    bar.set_length(duration.as_millis() as u64);
    let mut run = std::pin::pin!(run);
    let mut tick = interval(TICK);
    let mut end = std::pin::pin!(sleep(duration));
    let mut is_over = false;
    let result = loop {
        tokio::select! {
            result = &mut run => break result,
            _ = tick.tick() => {
                bar.set_position(since.elapsed().as_millis() as u64);
                bar.set_message(format!("{} operations", ops()));
            }
            () = &mut end, if !is_over => {
                is_over = true;
                bar.set_message("waiting for operations in flight");
            }
        }
    };
    bar.finish_and_clear();
    result
}
