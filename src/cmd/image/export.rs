//! `cairn image export`. A partial result never gets its final name.

use super::ImageAt;
use crate::cmd::daemon::stopping::unless_asked_to;
use crate::cmd::pool_client::pool;
use crate::cmd::progress::bar;
use crate::cmd::session::block_on;
use crate::cmd::text::bytes;
use crate::cmd::{Context, is_standard, print_line};
use anyhow::bail;
use cairn_client::image::{self};
use cairn_files::Output;
use serde_json::json;
use std::path::PathBuf;

/// Export an image or a snapshot to a file, a device or the standard output
///
/// The result has the disk as it was at the start, also if a VM writes to it. A file is raw, with holes, and gets its name
/// only when it is complete. With --export-format 2 it has the snapshots and the metadata of the image, too. `cairn image
/// import` and `rbd import --export-format 2` read it.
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

pub fn export(context: &Context, args: &Export) -> anyhow::Result<()> {
    let name = &args.name;
    if args.export_format == 2 && name.snap.is_some() {
        bail!("format 2 has all snapshots of an image; name only the image, such as {}", name.image);
    }
    let size = block_on(async {
        let open =
            async { Ok((Output::open(&args.file, args.force)?, pool(context, &name.image.pool).await?)) };
        let (output, pool) = unless_asked_to(open).await?;
        let progress = bar("exporting", "bytes");
        let done = |done| progress.set_position(done);
        let exported = name.export_with(&pool, async |moment| {
            let size = moment.image().size();
            progress.set_length(size);
            if args.export_format == 1 {
                output.fill(moment.image(), &|_, bytes, _| done(bytes)).await?;
            } else {
                output.stream(async |file| Ok(image::export_moment(moment, file, &done).await?)).await?;
            }
            Ok(size)
        });
        let exported = exported.await;
        progress.finish_and_clear();
        exported
    })?;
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
