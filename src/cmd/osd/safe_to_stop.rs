//! `cairn osd safe-to-stop`.

use super::change::Several;
use crate::cmd::Context;
use crate::cmd::node::safe_to_stop::show;
use crate::cmd::session::block_on;
use std::process::ExitCode;

pub fn run(context: &Context, Several { osds }: &Several) -> anyhow::Result<ExitCode> {
    let check = block_on(async { Ok(context.session().await?.mon.osd_stop_check(osds.clone()).await?) })?;
    let names = osds.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    show(context, &names, &check, Vec::new())
}
