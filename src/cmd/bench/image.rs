//! `cairn bench image`.

use super::objects::with_bar;
use super::report;
use crate::cmd::Context;
use crate::cmd::daemon::stopping::unless_asked_to;
use crate::cmd::image::ImageName;
use crate::cmd::pool_client::pool;
use crate::cmd::session::block_on;
use anyhow::bail;
use cairn_admin::dependants::{Guard, Operation};
use cairn_client::Pool;
use cairn_client::bench::Work;
use cairn_client::bench::{Load, Measured, Progress, Summary, image as workers};
use cairn_client::image::{Image, LockPolicy, OpenMode};
use cairn_types::ShellWord;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// Measure reads or writes of an image
///
/// Writing destroys the data in the image, so it takes an empty one, or --force.
#[derive(clap::Args)]
pub struct Args {
    /// Pool and name of the image, such as vms/disk1
    #[arg(value_name = "POOL/NAME")]
    name: ImageName,
    /// Kind of load
    #[arg(long, value_enum, default_value_t = Kind::Randread)]
    workload: Kind,
    #[command(flatten)]
    load: super::Load,
    /// Write even if the image has data, or is the disk of a stopped VM
    #[arg(long)]
    force: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
enum Kind {
    /// Sequential writes
    Write,
    /// Sequential reads
    Read,
    /// Random writes
    Randwrite,
    /// Random reads
    Randread,
}

impl Kind {
    fn work(self) -> Work {
        match self {
            Kind::Write => Work::Write,
            Kind::Read => Work::Read,
            Kind::Randwrite => Work::RandomWrite,
            Kind::Randread => Work::RandomRead,
        }
    }

    fn is_write(self) -> bool {
        matches!(self, Kind::Write | Kind::Randwrite)
    }
}

#[derive(serde::Serialize)]
struct Document {
    image: String,
    workload: &'static str,
    block_len: u64,
    depth: u16,
    #[serde(flatten)]
    summary: Summary,
}

pub fn run(context: &Context, args: &Args) -> anyhow::Result<()> {
    let (name, load) = (&args.name, &args.load);
    let measured = block_on(async {
        if !args.workload.is_write() {
            return open_and_measure(context, args).await;
        }
        let (workload, force) =
            (format!("{:?}", args.workload).to_lowercase(), if args.force { " --force" } else { "" });
        let arguments = format!("{} --workload {workload}{force}", ShellWord(&name.to_string()));
        context
            .admin(None)
            .await?
            .audited("bench image", &arguments, Box::pin(open_and_measure(context, args)))
            .await
    })?;
    let (work, block_len, depth) = (args.workload.work(), load.block_size, load.depth);
    let summary = measured.summary(block_len);
    let document =
        Document { image: name.to_string(), workload: report::name(work), block_len, depth, summary };
    let row = report::Row { work, block_len, depth, summary };
    report::show(context.format, &document, &row)
}

async fn open_and_measure(context: &Context, args: &Args) -> anyhow::Result<Measured> {
    let (name, pool) = (&args.name.image, pool(context, &args.name.pool).await?);
    let mut mode = OpenMode::ReadOnly;
    if args.workload.is_write() {
        Guard::new(&pool, name, Operation::Overwrite, "overwrite").with_force(args.force).check().await?;
        mode = OpenMode::ReadWrite(LockPolicy::Keep);
    }
    let image = Image::open(&pool, name, mode).await?;
    // If the run is stopped, the lock is released as at a normal end.
    let measured = unless_asked_to(measure(args, &image)).await;
    let closed = image.close().await;
    let measured = measured?;
    closed?;
    Ok(measured)
}

async fn measure(args: &Args, image: &Image<Pool>) -> anyhow::Result<Measured> {
    let options = &args.load;
    let block_len = options.block_size;
    if block_len == 0 || block_len > image.size() {
        bail!(
            "invalid block size {block_len}: must be 1 to the size of image {}, which is {} bytes",
            args.name,
            image.size()
        );
    }
    if args.workload.is_write() && !args.force && image.has_data().await? {
        bail!("image {} has data, which writing destroys; use a new image, or add --force", args.name);
    }
    let load = Load {
        work: args.workload.work(),
        block_len,
        depth: options.depth,
        span: image.size(),
        seed: options.seed(),
        ops_max: options.ops.unwrap_or(u64::MAX),
        duration: options.duration,
    };
    let progress = Arc::new(Progress::default());
    let run = async { Ok(workers::run(image, load, progress.clone()).await?) };
    with_bar(options.duration, || progress.done.load(Relaxed), run).await
}
