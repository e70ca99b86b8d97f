//! `cairn upgrade` without a subcommand: carries out `cairn_node::plan::Upgrade`.

use super::Args;
use crate::cmd::session::block_on;
use crate::cmd::{Context, job, print_line, versions};
use crate::version;
use cairn_mon_api::Versions;
use cairn_node::plan::Upgrade;
use cairn_types::Level;
use std::fmt::Write as _;
use std::io::{IsTerminal, Write as _};
use tokio::sync::watch;

pub fn run(context: &Context, args: &Args) -> anyhow::Result<()> {
    let listing = block_on(async {
        let session = context.session().await?;
        let (told, steps) = watch::channel(String::new());
        tokio::spawn(show(steps));
        let mut plan = Upgrade::new(version::build(), args.keep_vms, args.allow_pause);
        job::carry_out_telling(&session, &mut plan, "cairn upgrade", &told).await?;
        versions::read(&session).await
    })?;
    print_line(context.format, &outcome(&listing.versions), &listing.document())
}

/// Prints a line for each step. A terminal has a spinner for those that only wait.
async fn show(mut steps: watch::Receiver<String>) {
    while steps.changed().await.is_ok() {
        let step = steps.borrow_and_update().clone();
        let mut out = std::io::stderr();
        if !out.is_terminal() || step.starts_with("restart") {
            // The upgrade goes on when its terminal is gone.
            let _ = writeln!(out, "{step}");
        }
    }
}

fn outcome(versions: &Versions) -> String {
    let own = version::build();
    let mut text = format!("The cluster runs cairn {own}.");
    for process in versions.processes.iter().filter(|process| process.build.version != own) {
        let step = match process.vm() {
            Some(vm) => format!("`cairn vm migrate {vm}`, or a stop and a start, renews it"),
            None => "restart it when it suits you".to_owned(),
        };
        let _ = write!(text, "\n  {process} keeps working with {}: {step}", process.build.version);
    }
    if versions.levels.cluster < Level::NEWEST {
        let _ = write!(
            text,
            "\nIt still has level {}, so you can go back to a release of that level. `cairn upgrade finish` raises it to {}.",
            versions.levels.cluster,
            Level::NEWEST
        );
    }
    text
}
