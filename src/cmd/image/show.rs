//! `cairn image ls` and `cairn image info`.

use super::ImageName;
use crate::cmd::answer_to;
use crate::cmd::output::columns;
use crate::cmd::pool_client::pool;
use crate::cmd::session::block_on;
use crate::cmd::text::bytes;
use crate::cmd::{Context, Format, print, print_json, table};
use anyhow::bail;
use cairn_admin::queries::images::ListImages;
use cairn_api::document::images::{self, Image, Listed, Parent, Unfinished, Unreadable};
use cairn_client::image;

/// List images
#[derive(clap::Args)]
pub struct Ls {
    /// Name of the pool [default: all pools that this certificate may use]
    pool: Option<String>,
}

/// Show the properties of an image
#[derive(clap::Args)]
pub struct Info {
    /// Pool and name of the image, such as vms/disk1
    #[arg(value_name = "POOL/NAME")]
    name: ImageName,
}

fn parent(image: &Image) -> Option<String> {
    image.parent.as_ref().map(|Parent { pool, name, snapshot, .. }| format!("{pool}/{name}@{snapshot}"))
}

pub fn ls(context: &Context, args: &Ls) -> anyhow::Result<()> {
    let images = match &args.pool {
        // It may be a namespace, and must exist.
        Some(name) => block_on(async { Ok(images::of_pool(&pool(context, name).await?, name).await?) })?,
        None => answer_to(context, &ListImages { pool: None })?,
    };
    show(context, args, &images)?;
    // The others are shown, but who asked for all of them has to know.
    for listed in &images {
        if let Listed::Unreadable(Unreadable { pool, failure }) = listed {
            bail!("the images of pool {pool} are missing: {failure}");
        }
    }
    Ok(())
}

fn show(context: &Context, args: &Ls, images: &[Listed]) -> anyhow::Result<()> {
    if context.format == Format::Json {
        return print_json(&images);
    }
    let name = |pool: &str, name: &str| match args.pool {
        Some(_) => name.to_owned(),
        None => format!("{pool}/{name}"),
    };
    let other = |name: String, size: &str| [&name, size, "-", "", "-", ""].map(str::to_owned);
    print(&columns(
        ["NAME", ">SIZE", ">SNAPSHOTS", "PARENT", "ID", "USED BY"],
        images.iter().map(|listed| match listed {
            Listed::Whole(image) => {
                let (parent, snapshots) = (parent(image).unwrap_or_default(), image.snapshots.to_string());
                [
                    name(&image.pool, &image.name),
                    bytes(image.size),
                    snapshots,
                    parent,
                    image.id.clone(),
                    users(image),
                ]
            }
            Listed::Unfinished(Unfinished { pool, name: image, .. }) => {
                other(name(pool, image), "unfinished")
            }
            Listed::Unreadable(Unreadable { pool, .. }) => other(name(pool, "*"), "unknown"),
        }),
    ))
}

fn users(image: &Image) -> String {
    let users = if image.used_by.is_empty() { "-".to_owned() } else { image.used_by.join(", ") };
    image.problem.iter().fold(users, |users, problem| format!("{users} (unusable: {problem})"))
}

pub fn info(context: &Context, args: &Info) -> anyhow::Result<()> {
    let name = &args.name;
    let image = block_on(async {
        let pool = pool(context, &name.pool).await?;
        Ok(Image::new(&pool, &name.pool, image::info(&pool, &name.image).await?).await?)
    })?;
    let parent = match (&image.parent, parent(&image)) {
        (Some(Parent { overlap, .. }), Some(parent)) => {
            format!("{parent}, for the first {}", bytes(*overlap))
        }
        _ => "none".to_owned(),
    };
    match context.format {
        Format::Json => print_json(&image),
        Format::Text => print(&table(&[
            ("image", name.to_string()),
            ("size", format!("{} ({} bytes)", bytes(image.size), image.size)),
            ("objects", format!("{} of {}", image.objects, bytes(image.object_size))),
            ("snapshots", image.snapshots.to_string()),
            ("parent", parent),
            ("used by", users(&image)),
            ("id", image.id),
            ("object names", format!("{}.*", image.object_prefix)),
            ("format", "RBD 2".to_owned()),
            ("features", image.features.join(", ")),
        ])),
    }
}
