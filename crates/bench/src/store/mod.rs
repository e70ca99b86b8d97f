//! `cairn store bench`.

mod fill;
mod fio;
mod load;
mod report;
mod sparse;
mod workload;

use anyhow::{Context, bail};
use cairn_command::text;
use cairn_machine::device::{about, make, open, random_uuid};
use cairn_store::device::file::{Access, FileDevice, QueueKind};
use cairn_store::device::sim::SplitMix64;
use cairn_store::device::{AlignedBuf, BlockingDevice};
use cairn_store::format::superblock::Superblock;
use cairn_store::limits::BLOCK_BYTES;
use cairn_store::{CreateOptions, OpenOptions, Store};
use cairn_types::{ObjectKey, PgId};
use fio::Fio;
use load::{Content, OBJECT_BYTES, Outcome, SMALL_BYTES, settle};
use report::{Ratio, Row, Who, Written};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use workload::{Kind, TABLE, Workload};

/// Most objects that are measured by default: 4 GiB.
const OBJECTS_DEFAULT: u64 = 1024;
/// Most requests in flight, which is the store's limit.
const DEPTH_MAX: i64 = 1024;

/// Measure a store, and optionally the raw disk
///
/// Writes, measures and removes objects of 4 MiB in a pool of its own. Other data in the store is not
/// changed. CPU time covers all threads, in kernel and user mode. Write amplification is the number of bytes
/// written to the device per byte of payload.
#[derive(clap::Args)]
pub struct Args {
    /// File or block device with a store
    device: PathBuf,
    /// Create the store first, with --size
    #[arg(long)]
    create: bool,
    /// Size of the file to create, such as 16GiB
    #[arg(long, value_name = "SIZE", value_parser = text::parse_size, requires = "create")]
    size: Option<u64>,
    /// Overwrite existing data on the device
    #[arg(long, requires = "create")]
    force: bool,
    /// Workload; may be repeated [default: randwrite 4KiB at depth 1 and 32, seqwrite and seqread 4MiB at 4,
    /// randread 4KiB at 32]
    #[arg(long, value_enum)]
    workload: Vec<Kind>,
    /// Duration of each run, such as 10s or 500ms
    #[arg(long, value_name = "TIME", value_parser = text::parse_duration, default_value = "10s")]
    runtime: Duration,
    /// Runs of each workload, interleaved with fio's [default: 1, with --beside-fio 3]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: Option<u32>,
    /// Size of each operation, a power of two from 4KiB to 4MiB
    #[arg(long, value_name = "SIZE", value_parser = parse_block)]
    block_size: Option<u64>,
    /// Operations in flight
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=DEPTH_MAX as u64))]
    depth: Option<u64>,
    /// Number of objects of 4 MiB [default: 1024, or half of the free space]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    objects: Option<u64>,
    /// First fill the store to this percentage and fragment it
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u64).range(1..=95))]
    fill: Option<u64>,
    /// Also run fio on a file of the same size next to the store
    #[arg(long)]
    beside_fio: bool,
    /// Only create this many objects with one block each, and report the memory use
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..),
        conflicts_with_all = ["workload", "fill", "beside_fio", "objects"])]
    sparse_objects: Option<u64>,
    /// I/O interface to the device
    #[arg(long, value_enum, default_value_t = Queue::Auto)]
    queue: Queue,
    /// Keep the objects in the store
    #[arg(long)]
    keep: bool,
}

/// [`QueueKind`], as an argument.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
enum Queue {
    /// io_uring if available, otherwise threads
    Auto,
    /// io_uring
    Uring,
    /// Blocking I/O in threads
    Threads,
}

fn parse_block(words: &str) -> Result<u64, String> {
    let bytes = text::parse_size(words)?;
    if bytes.is_power_of_two() && (SMALL_BYTES..=OBJECT_BYTES).contains(&bytes) {
        Ok(bytes)
    } else {
        Err("must be a power of two from 4KiB to 4MiB".to_owned())
    }
}

/// Gets a part of the report as soon as it is ready.
pub type Show<'a> = &'a dyn Fn(&str) -> anyhow::Result<()>;

/// Runs the benchmark, and returns its report as a document.
pub fn run(args: &Args, show: Show<'_>) -> anyhow::Result<serde_json::Value> {
    if args.create {
        let options =
            CreateOptions { osd: -1, store: random_uuid(), force: args.force, ..CreateOptions::default() };
        let superblock = make(&args.device, args.size, &options)?;
        if args.beside_fio {
            lay_out(args, &superblock)?;
        }
    }
    let is_uring = is_uring(args)?;
    // The queue is chosen here, so that the report names the one that was used.
    let queue = if is_uring { QueueKind::Uring } else { QueueKind::Threads };
    let mut store = Store::open(&args.device, &OpenOptions::default(), queue).map_err(about(&args.device))?;
    load::make_groups(&store).map_err(in_store(args))?;
    let mut result = serde_json::json!({
        "device": args.device.display().to_string(),
        "queue": if is_uring { "io_uring" } else { "threads" },
    });
    if let Some(count) = args.sparse_objects {
        let mut memory = Vec::new();
        store = sparse::measure(&args.device, store, queue, count, |row| {
            show(&row.as_text())?;
            memory.push(row);
            Ok(())
        })
        .map_err(in_store(args))?;
        result["memory"] = serde_json::to_value(memory)?;
    } else {
        let bench = Bench::prepare(args, &store, is_uring)?;
        let rows = bench.rows(show)?;
        let ratios: Vec<Ratio> =
            bench.workloads.iter().filter_map(|workload| Ratio::of(workload, &rows)).collect();
        ratios.iter().try_for_each(|ratio| show(&ratio.as_text()))?;
        result["objects"] = (bench.objects.len() as u64).into();
        result["object_bytes"] = OBJECT_BYTES.into();
        result["fill_percent"] = args.fill.into();
        result["rows"] = serde_json::to_value(rows)?;
        result["ratios"] = serde_json::to_value(ratios)?;
    }
    if !args.keep {
        load::remove_groups(&store).map_err(in_store(args))?;
    }
    store.close().map_err(about(&args.device))?;
    Ok(result)
}

/// Writes the whole data region once, as fio does with its file. The file system then need not allocate
/// blocks for either during the measurement.
fn lay_out(args: &Args, superblock: &Superblock) -> anyhow::Result<()> {
    let device = open(&args.device, Access::ReadWrite)?;
    let zeros = AlignedBuf::new(OBJECT_BYTES as usize);
    let end = superblock.data_offset + superblock.data_blocks * BLOCK_BYTES;
    for offset in (superblock.data_offset..end).step_by(zeros.len()) {
        let len = (end - offset).min(zeros.len() as u64) as usize;
        device
            .write_at(offset, &zeros[..len])
            .with_context(|| format!("cannot write all of {}", args.device.display()))?;
    }
    device.sync().with_context(|| format!("cannot write all of {}", args.device.display()))
}

fn in_store(args: &Args) -> impl Fn(anyhow::Error) -> anyhow::Error + '_ {
    |error| error.context(args.device.display().to_string())
}

/// Whether the store will use io_uring.
fn is_uring(args: &Args) -> anyhow::Result<bool> {
    let kind = match args.queue {
        Queue::Auto => QueueKind::Auto,
        Queue::Uring => QueueKind::Uring,
        Queue::Threads => QueueKind::Threads,
    };
    Ok(FileDevice::new(open(&args.device, Access::ReadWrite)?, kind)?.is_uring())
}

/// A store that is prepared for the measurement.
struct Bench<'a> {
    args: &'a Args,
    store: &'a Store,
    workloads: Vec<Workload>,
    objects: Arc<[(PgId, ObjectKey)]>,
    content: Arc<Content>,
    queue_name: &'static str,
    fio: Option<Fio>,
}

impl<'a> Bench<'a> {
    fn prepare(args: &'a Args, store: &'a Store, is_uring: bool) -> anyhow::Result<Self> {
        let start = Instant::now();
        let note = |words: &str| eprintln!("[{:7.1} s] {words}", start.elapsed().as_secs_f64());
        let mut rng = SplitMix64::new(0);
        let content = Arc::new(Content::new(&mut rng));
        let room = store.usage()?.free_bytes / OBJECT_BYTES;
        let count = args.objects.unwrap_or((room / 2).clamp(1, OBJECTS_DEFAULT));
        // While a whole object is overwritten, its old and new data both take space.
        if count >= room {
            bail!(
                "{} has space for {room} objects, not for {count}; use a smaller --objects",
                args.device.display()
            );
        }
        let objects: Arc<[_]> = (0..count).map(|number| load::object("bench", number)).collect();
        let whole = objects.to_vec();
        fill::write_whole(store, whole.into_iter(), &content, &mut rng).map_err(in_store(args))?;
        note(&format!("wrote {count} objects of 4 MiB"));
        if let Some(percent) = args.fill {
            fill::fill(store, percent, &content, &mut rng, &note).map_err(in_store(args))?;
            // Write the objects again, into the fragmented free space.
            let whole = objects.to_vec();
            fill::write_whole(store, whole.into_iter(), &content, &mut rng).map_err(in_store(args))?;
            let usage = store.usage()?;
            note(&format!(
                "wrote the {count} objects again; {:.1} % of the store is in use",
                100.0 * usage.used_bytes as f64 / usage.data_bytes as f64
            ));
        }
        let fio =
            args.beside_fio.then(|| Fio::new(&args.device, count * OBJECT_BYTES, is_uring)).transpose()?;
        if fio.is_some() {
            note("wrote fio's file");
        }
        let queue_name = if is_uring { "io_uring" } else { "threads" };
        Ok(Bench { args, store, workloads: workloads(args), objects, content, queue_name, fio })
    }

    /// Runs all workloads and returns their rows. Each row is also printed when it is ready.
    fn rows(&self, show: Show<'_>) -> anyhow::Result<Vec<Row>> {
        let rounds = self.args.rounds.unwrap_or(if self.fio.is_some() { 3 } else { 1 });
        let mut rows = Vec::new();
        show(&report::header())?;
        for workload in &self.workloads {
            for round in 1..=rounds {
                let mut add = |row: Row| {
                    let row = Row { round, ..row };
                    show(&row.as_text())?;
                    rows.push(row);
                    Ok::<_, anyhow::Error>(())
                };
                add(self.measure(workload, u64::from(round)).map_err(in_store(self.args))?)?;
                if let Some(fio) = &self.fio {
                    for way in fio.ways(workload) {
                        if workload.is_read_through_first() {
                            fio.read_whole()?;
                        }
                        add(fio.run(workload, &way, self.args.runtime)?)?;
                    }
                }
            }
        }
        Ok(rows)
    }

    /// Runs a workload on the store once.
    fn measure(&self, workload: &Workload, seed: u64) -> anyhow::Result<Row> {
        settle(self.store)?;
        if workload.is_read_through_first() {
            fill::read_whole(self.store, &self.objects)?;
        }
        let (counters, device_bytes) = (self.store.counters()?, load::written_bytes()?);
        let (objects, content) = (Arc::clone(&self.objects), Arc::clone(&self.content));
        let requests = workload.requests(objects, content, SplitMix64::new(seed), self.args.runtime);
        let outcome = load::run(self.store, workload.depth, requests)?;
        settle(self.store)?;
        let device_bytes = load::written_bytes()? - device_bytes;
        let written = Written::between(counters, self.store.counters()?, outcome.bytes, device_bytes);
        let Outcome { ops, bytes, elapsed, cpu, latency } = outcome;
        let us = |value_ns: u64| value_ns as f64 / 1e3;
        let seconds = elapsed.as_secs_f64();
        let is_write = workload.kind.is_write();
        Ok(Row {
            workload: workload.kind.name(),
            block_bytes: workload.block_bytes,
            depth: workload.depth,
            who: Who::Store,
            way: self.queue_name.to_owned(),
            round: 0,
            ops,
            seconds,
            iops: ops as f64 / seconds,
            mb_per_s: bytes as f64 / seconds / 1e6,
            mean_us: latency.mean() / 1e3,
            p50_us: us(latency.value_at_quantile(0.5)),
            p99_us: us(latency.value_at_quantile(0.99)),
            p999_us: us(latency.value_at_quantile(0.999)),
            max_us: us(latency.max()),
            cpu_us_per_op: cpu.as_secs_f64() * 1e6 / ops as f64,
            write_amplification: is_write.then(|| device_bytes as f64 / bytes as f64),
            written: is_write.then_some(written),
        })
    }
}

/// The requested workloads, or all.
fn workloads(args: &Args) -> Vec<Workload> {
    let mut chosen: Vec<Workload> = Vec::new();
    let wanted = TABLE.iter().filter(|row| args.workload.is_empty() || args.workload.contains(&row.kind));
    for row in wanted {
        let block_bytes = args.block_size.unwrap_or(row.block_bytes);
        let depth = args.depth.map_or(row.depth, |depth| depth as usize);
        let workload = Workload { block_bytes, depth, ..*row };
        if !chosen.contains(&workload) {
            chosen.push(workload);
        }
    }
    chosen
}
