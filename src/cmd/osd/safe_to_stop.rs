//! `cairn osd safe-to-stop`.

use super::parse_osd;
use crate::cmd::Context;
use crate::cmd::node::safe_to_stop::{show, warnings};
use crate::cmd::session::block_on;
use cairn_types::OsdId;
use std::process::ExitCode;

/// Some OSDs.
#[derive(clap::Args)]
pub struct OsdList {
    /// OSD ids, such as 3 or osd.3
    #[arg(required = true, value_name = "OSD", value_parser = parse_osd)]
    pub osds: Vec<OsdId>,
}

pub fn run(context: &Context, OsdList { osds }: &OsdList) -> anyhow::Result<ExitCode> {
    let names = osds.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let (check, warnings) = block_on(async {
        let session = context.session().await?;
        Ok((session.mon.osd_stop_check(osds.clone()).await?, warnings(&session, &names, osds).await?))
    })?;
    show(context, &names, &check, Vec::new(), &warnings)
}
