//! `cairn image import` and `cairn image export`. A partial result never gets its final name.

use super::clone::open;
use super::{ImageAt, ImageName};
use crate::cmd::daemon::stopping::unless_asked_to;
use crate::cmd::pool_client::pool;
use crate::cmd::progress::bar;
use crate::cmd::session::block_on;
use crate::cmd::text::bytes;
use crate::cmd::{Context, is_standard, print_line, text};
use anyhow::bail;
use cairn_client::Pool;
use cairn_client::image::{self, CreateOptions, Image};
use cairn_files::{Origin, Output};
use cairn_types::ShellWord;
use serde_json::json;
use std::path::{Path, PathBuf};

/// Create an image from a file, a device or the standard input
///
/// Raw disks are copied without zeros and holes. Other formats (qcow2, VMDK, VDI, VHDX, VPC) are converted by
/// qemu-img, which must be installed. Files of `rbd export --export-format 2` have snapshots, which the image gets,
/// too. The image cannot be opened before it is complete. A failed or interrupted import removes it.
#[derive(clap::Args)]
pub struct Import {
    /// File, device or pipe; - is the standard input
    file: PathBuf,
    /// Pool and name of the new image, such as vms/disk1
    #[arg(value_name = "POOL/NAME")]
    name: ImageName,
    /// Size of the image; required for a pipe [default: size of the disk, rounded up to 512 bytes]
    #[arg(long, value_parser = text::parse_disk_size)]
    size: Option<u64>,
    /// Copy the bytes as they are, whatever their format
    #[arg(long)]
    raw: bool,
}

/// Copy an image or a snapshot to a file, a device or the standard output
///
/// A file is raw, with holes, and gets its name only when it is complete. With --export-format 2 it has the snapshots of
/// the image, too. `cairn image import` and `rbd import --export-format 2` read it.
#[derive(clap::Args)]
pub struct Export {
    /// The image, such as vms/disk1, or a snapshot, such as vms/disk1@monday
    #[arg(value_name = "POOL/NAME[@SNAPSHOT]")]
    name: ImageAt,
    /// New file, or existing device or pipe; - is the standard output
    file: PathBuf,
    /// 1: a raw disk; 2: RBD's format for images with their snapshots
    #[arg(long, value_name = "FORMAT", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=2))]
    export_format: u8,
    /// Overwrite a device that is not empty
    #[arg(long)]
    force: bool,
}

pub fn import(context: &Context, args: &Import) -> anyhow::Result<()> {
    let name = &args.name;
    let size = block_on(copy_in(context, &args.file, name, args.size, args.raw))?;
    let line = format!("Imported {} as image {name} ({}).", Origin::of(&args.file), bytes(size));
    print_line(context.format, &line, &json!({"pool": name.pool, "name": name.image, "size": size}))
}

/// Creates an image from a file, and returns its size. `raw` copies the bytes as they are.
pub async fn copy_in(
    context: &Context,
    file: &Path,
    name: &ImageName,
    size: Option<u64>,
    raw: bool,
) -> anyhow::Result<u64> {
    let progress = bar("importing", "bytes");
    let told = |step, done, all| {
        progress.set_message(step);
        progress.set_length(all);
        progress.set_position(done);
    };
    let (origin, shown) = (Origin::of(file), name.to_string());
    let import = unless_asked_to(cairn_files::Import::open(&origin, &shown, size, raw, &told)).await?;
    let filled =
        fill(context, name, import.options(), async |image| import.copy_to(image, &told).await).await;
    progress.finish_and_clear();
    filled
}

/// Creates an image and fills it with `copy`. If that fails, no image is left. Returns the image's size.
pub async fn fill(
    context: &Context,
    name: &ImageName,
    options: CreateOptions,
    copy: impl AsyncFnOnce(&Image<Pool>) -> anyhow::Result<()>,
) -> anyhow::Result<u64> {
    let pool = pool(context, &name.pool).await?;
    let image = image::begin(&pool, &name.image, options).await?;
    let filled = unless_asked_to(async {
        copy(&image).await?;
        Ok(image.finish().await?)
    });
    let filled = filled.await;
    let closed = image.close().await;
    if let Err(error) = filled {
        if let Err(left) =
            unless_asked_to(async { Ok(image::remove(&pool, &name.image, |_, _| {}).await?) }).await
        {
            let command = format!("cairn image rm {}", ShellWord(&name.to_string()));
            eprintln!(
                "cairn: cannot remove the incomplete image {name} ({left}); remove it with `{command}`"
            );
        }
        return Err(error);
    }
    closed?;
    Ok(image.size())
}

pub fn export(context: &Context, args: &Export) -> anyhow::Result<()> {
    let name = &args.name;
    if args.export_format == 2 && name.snap.is_some() {
        bail!("format 2 has all snapshots of an image; name only the image, such as {}", name.image);
    }
    let size = block_on(unless_asked_to(async {
        let output = Output::open(&args.file, args.force)?;
        let image = open(context, name).await?;
        let progress = bar("exporting", "bytes");
        progress.set_length(image.size());
        let copied = match args.export_format {
            1 => output.fill(&image, &|_, done, _| progress.set_position(done)).await,
            _ => {
                let pool = pool(context, &name.image.pool).await?;
                let done = |done| progress.set_position(done);
                let export =
                    async |file| Ok(image::export_image(&pool, &name.image.image, file, &done).await?);
                output.stream(export).await
            }
        };
        progress.finish_and_clear();
        copied?;
        Ok(image.size())
    }))?;
    if is_standard(&args.file) {
        return Ok(());
    }
    let line = format!("Exported image {name} to {} ({}).", args.file.display(), bytes(size));
    let ImageAt { image, snap } = name;
    let mut document = json!({"pool": image.pool, "name": image.image, "size": size});
    if let Some(snap) = snap {
        document["snapshot"] = json!(snap);
    }
    print_line(context.format, &line, &document)
}
