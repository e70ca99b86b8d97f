//! `cairn osd safe-to-stop`.

use super::parse_osd;
use crate::cmd::Context;
use crate::cmd::node::safe_to_stop::show;
use crate::cmd::session::block_on;
use cairn_types::OsdId;
use std::process::ExitCode;

/// Some OSDs.
#[derive(clap::Args)]
pub struct Several {
    /// OSD ids, such as 3 or osd.3
    #[arg(required = true, value_name = "OSD", value_parser = parse_osd)]
    pub osds: Vec<OsdId>,
}

pub fn run(context: &Context, Several { osds }: &Several) -> anyhow::Result<ExitCode> {
    let check = block_on(async { Ok(context.session().await?.mon.osd_stop_check(osds.clone()).await?) })?;
    let names = osds.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    show(context, &names, &check, Vec::new())
}
