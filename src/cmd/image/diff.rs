//! `cairn image diff` and `du`, and diffs in files: `export-diff` and `merge-diff`.

use super::{ImageAt, ImageName};
use crate::cmd::daemon::stopping::unless_asked_to;
use crate::cmd::output::columns;
use crate::cmd::pool_client::pool;
use crate::cmd::progress::bar;
use crate::cmd::session::block_on;
use crate::cmd::text::bytes;
use crate::cmd::{Context, Format, is_standard, print, print_json, print_line};
use cairn_admin::actions::transfer::{Changes, open};
use cairn_client::Pool;
use cairn_client::image::{self, Change, Comparison, DiffHeader, Usage};
use cairn_files::Output;
use futures_util::TryStreamExt;
use serde_json::json;
use std::fmt::Write as _;
use std::path::PathBuf;
use std::pin::pin;

/// Bytes of output that are printed at a time.
const PAGE_LEN: usize = 64 << 10;

/// List the ranges of an image that differ from an older snapshot
///
/// Without --from-snap, these are the ranges with data.
#[derive(clap::Args)]
pub struct Diff {
    /// The image, such as vms/disk1, or a snapshot, such as vms/disk1@monday
    #[arg(value_name = "POOL/NAME[@SNAPSHOT]")]
    name: ImageAt,
    /// Older snapshot of the same image
    #[arg(long, value_name = "SNAPSHOT")]
    from_snap: Option<String>,
}

/// Show the disk usage of an image and its snapshots
///
/// USED is the data that a snapshot does not share with the one before it, before replication.
#[derive(clap::Args)]
pub struct Du {
    /// Pool and name of the image, such as vms/disk1
    #[arg(value_name = "POOL/NAME")]
    name: ImageName,
}

/// Export the changes since a snapshot as an incremental diff
///
/// `cairn image import-diff` and `rbd import-diff` apply it to a copy of the image. Without --from-snap, the file has
/// all data.
#[derive(clap::Args)]
pub struct ExportDiff {
    /// The image, such as vms/disk1, or a snapshot, such as vms/disk1@monday
    #[arg(value_name = "POOL/NAME[@SNAPSHOT]")]
    name: ImageAt,
    /// New file, or existing device or pipe; - is the standard output
    file: PathBuf,
    /// Older snapshot, which the copy already has
    #[arg(long, value_name = "SNAPSHOT")]
    from_snap: Option<String>,
    /// Overwrite a device that is not empty
    #[arg(long)]
    force: bool,
}

/// Merge two consecutive files of export-diff
#[derive(clap::Args)]
pub struct MergeDiff {
    /// The older diff; - is the standard input
    first: PathBuf,
    /// The diff that starts from the snapshot with which the first one ends
    second: PathBuf,
    /// New file, or existing device or pipe; - is the standard output
    file: PathBuf,
    /// Overwrite a device that is not empty
    #[arg(long)]
    force: bool,
}

async fn compare(
    context: &Context,
    name: &ImageAt,
    from: Option<&String>,
) -> anyhow::Result<Comparison<Pool>> {
    let ImageAt { image, snap } = name;
    let pool = pool(context, &image.pool).await?;
    Ok(Comparison::open(&pool, &image.image, from.map(String::as_str), snap.as_deref()).await?)
}

pub fn diff(context: &Context, args: &Diff) -> anyhow::Result<()> {
    block_on(unless_asked_to(async {
        let comparison = compare(context, &args.name, args.from_snap.as_ref()).await?;
        let mut changes = pin!(comparison.changes());
        // There may be millions of ranges, so they are not collected.
        let mut page = match context.format {
            Format::Json => "[".to_owned(),
            Format::Text => format!("{:>16}  {:>12}  TYPE\n", "OFFSET", "LENGTH"),
        };
        let mut separator = "\n  ";
        while let Some(Change { offset, len, has_data }) = changes.try_next().await? {
            let kind = if has_data { "data" } else { "zero" };
            match context.format {
                Format::Json => {
                    let change = json!({"offset": offset, "length": len, "type": kind});
                    write!(page, "{separator}{change}")?;
                    separator = ",\n  ";
                }
                Format::Text => writeln!(page, "{offset:>16}  {len:>12}  {kind}")?,
            }
            if page.len() >= PAGE_LEN {
                print(&page)?;
                page.clear();
            }
        }
        if context.format == Format::Json {
            page += "\n]\n";
        }
        print(&page)
    }))
}

pub fn du(context: &Context, args: &Du) -> anyhow::Result<()> {
    let name = &args.name;
    let progress = bar("examining", "objects");
    let used = block_on(unless_asked_to(async {
        let pool = pool(context, &name.pool).await?;
        Ok(image::usage(&pool, &name.image, |done, all| {
            progress.set_length(all);
            progress.set_position(done);
        })
        .await?)
    }));
    progress.finish_and_clear();
    let used = used?;
    let document = |Usage { snap, size, used }: &Usage| json!({"snapshot": snap, "size": size, "used": used});
    if context.format == Format::Json {
        return print_json(&used.iter().map(document).collect::<Vec<_>>());
    }
    let total: u64 = used.iter().map(|usage| usage.used).sum();
    let rows = used.into_iter().map(|Usage { snap, size, used }| {
        let name = ImageAt { image: name.clone(), snap };
        [name.to_string(), bytes(size), bytes(used)]
    });
    let total = ["total".to_owned(), String::new(), bytes(total)];
    print(&columns(["NAME", ">SIZE", ">USED"], rows.chain([total])))
}

pub fn export(context: &Context, args: &ExportDiff) -> anyhow::Result<()> {
    let ExportDiff { name, file, from_snap, force } = args;
    let progress = bar("exporting", "bytes");
    let exported = block_on(async {
        let open = async { Ok((Output::open(file, *force)?, pool(context, &name.image.pool).await?)) };
        let (output, pool) = unless_asked_to(open).await?;
        let exported = name.export_with(&pool, async |moment| {
            let comparison = moment.compare(from_snap.as_deref()).await?;
            progress.set_length(comparison.size());
            let done = |done| progress.set_position(done);
            output.stream(async |file| Ok(image::export_diff(&comparison, file, &done).await?)).await?;
            Ok(comparison.size())
        });
        exported.await
    });
    progress.finish_and_clear();
    let size = exported?;
    if is_standard(file) {
        return Ok(());
    }
    let since = from_snap.as_ref().map(|snap| format!(" since snapshot {snap}")).unwrap_or_default();
    let line = format!("Exported the changes of {name}{since} to {}.", file.display());
    let header = DiffHeader { from: from_snap.clone(), to: name.snap.clone(), size, is_protected: false };
    print_line(context.format, &line, &Changes::new(&name.image, header))
}

pub fn merge(context: &Context, args: &MergeDiff) -> anyhow::Result<()> {
    let MergeDiff { first, second, file, force } = args;
    let header = block_on(unless_asked_to(async {
        let inputs = [open(first)?, open(second)?].map(tokio::fs::File::from_std);
        let [first, second] = inputs;
        let merge = async |file| Ok(image::merge_diffs(first, second, file).await?);
        Output::open(file, *force)?.stream(merge).await
    }))?;
    if is_standard(file) {
        return Ok(());
    }
    let line = format!("Merged both diffs into {}.", file.display());
    let DiffHeader { from, to, size, .. } = header;
    print_line(context.format, &line, &json!({"from_snapshot": from, "snapshot": to, "size": size}))
}
