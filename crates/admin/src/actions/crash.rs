//! The crashes of daemons.

use super::prelude::*;
use cairn_mon_api::NodeCommand;

outputs! {
    /// The crashes that were acknowledged.
    Archived { archived: Vec<u64> }
}

/// Acknowledge crashes, so that health no longer reports them
#[derive(clap::Args)]
pub struct Archive {
    /// Numbers of the crashes, from `cairn crash ls`
    #[arg(required_unless_present = "all", value_name = "ID")]
    ids: Vec<u64>,
    /// Acknowledge all crashes
    #[arg(long, conflicts_with = "ids")]
    all: bool,
}

impl Action for Archive {
    const COMMAND: &str = "crash archive";
    const RIGHT: &str = NODES;
    type Output = Archived;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let mut ids = self.ids.clone();
        if self.all {
            let records = admin.mon().nodes().await?.crashes;
            ids.extend(records.iter().filter(|record| !record.is_archived).map(|record| record.id));
        }
        ids.sort_unstable();
        ids.dedup();
        if !ids.is_empty() {
            admin.change(Request::Node(NodeCommand::ArchiveCrashes(ids.clone()))).await?;
        }
        let line = match &ids[..] {
            [] => "There is no new crash.".to_owned(),
            [id] => format!("Crash {id} is archived."),
            several => format!("{} crashes are archived.", several.len()),
        };
        done(line, Archived { archived: ids })
    }
}
