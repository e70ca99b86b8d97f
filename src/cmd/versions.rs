//! `cairn versions`.

use super::session::block_on;
use super::{Context, Format, print, print_json};
pub use cairn_admin::versions::read;

pub fn run(context: &Context) -> anyhow::Result<()> {
    let listing = block_on(async { read(&context.session().await?).await })?;
    match context.format {
        Format::Text => print(&listing.text()),
        Format::Json => print_json(&listing.document()),
    }
}
