//! `cairn image children`.

use super::ImageAt;
use crate::cmd::output::columns;
use crate::cmd::pool_client::pool;
use crate::cmd::session::block_on;
use crate::cmd::{Context, Format, print, print_json};
use cairn_client::image::{self};
use serde_json::json;

/// List the clones of an image's snapshots
#[derive(clap::Args)]
pub struct Children {
    /// The image, such as vms/debian, or one of its snapshots, such as vms/debian@12.5
    #[arg(value_name = "POOL/NAME[@SNAPSHOT]")]
    name: ImageAt,
}

pub fn children(context: &Context, args: &Children) -> anyhow::Result<()> {
    let ImageAt { image, snap } = &args.name;
    let clones = block_on(async {
        let pool = pool(context, &image.pool).await?;
        Ok(image::children(&pool, &image.image, snap.as_deref()).await?)
    })?;
    match context.format {
        Format::Json => {
            let document = |(snap, clone): &(String, image::ImageRef)| json!({"snapshot": snap, "pool": clone.pool, "name": clone.image});
            print_json(&clones.iter().map(document).collect::<Vec<_>>())
        }
        Format::Text => print(&columns(
            ["SNAPSHOT", "CLONE"],
            clones.into_iter().map(|(snap, clone)| [snap, clone.to_string()]),
        )),
    }
}
