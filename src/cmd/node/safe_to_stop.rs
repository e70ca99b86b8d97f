//! `cairn node safe-to-stop`, and how its answer is shown.

use crate::cmd::session::{Session, block_on};
use crate::cmd::{Context, Format, print, print_json};
use cairn_admin::forecast::overwrites_without;
use cairn_api::document::stop::StopAnswer;
use cairn_mon_api::StopCheck;
use cairn_types::{OsdId, OsdMap};
use serde_json::json;
use std::fmt::Write;
use std::process::ExitCode;

/// Exit code if something must not be stopped. Codes 1 and 2 mean that the command failed.
const EXIT_UNSAFE: u8 = 3;

/// Check whether a machine or a room is safe to stop; exit code 3 if not
///
/// It is safe if every placement group keeps enough complete replicas, the monitors keep their quorum, a mgr
/// is left, and each of its VMs would run on another machine.
#[derive(clap::Args)]
pub struct Args {
    /// Name of the machine, or of a room
    node: String,
}

pub fn run(context: &Context, Args { node }: &Args) -> anyhow::Result<ExitCode> {
    let (check, mut checks, warnings) = block_on(async {
        let session = context.session().await?;
        let mut warnings = warnings(&session, node, &[]).await?;
        warnings.extend(room_warning(&session.mon.osd_map().await?, node));
        Ok((session.mon.stop_check(node).await?, session.mon.node_stop_checks().await?, warnings))
    })?;
    checks.remove(node);
    let Some(check) = check else {
        return Err(cairn_admin::missing(format!(
            "there is no machine '{node}': `cairn node ls` lists them"
        )));
    };
    let others = checks.into_iter().filter(|(_, check)| check.is_down).map(|(name, _)| name).collect();
    show(context, node, &check, others, &warnings)
}

/// What a stretched cluster would not survive while a machine or a room is off.
fn room_warning(map: &OsdMap, name: &str) -> Option<String> {
    let stretch = map.stretch.as_deref()?;
    if name == stretch.witness {
        return Some("meanwhile, the loss of a room or of the link between them ends the quorum".to_owned());
    }
    if stretch.room_named(name).is_some() {
        return Some("meanwhile, new data is in one room, and one more failure stops I/O".to_owned());
    }
    let room = stretch.room_of(name).filter(|room| !stretch.rooms[*room].machines[name].is_empty())?;
    Some(format!("meanwhile, the loss of room {} stops I/O", stretch.rooms[1 - room].name))
}

/// What the stop of some OSDs, or else of the machine `what`, does although it is safe.
pub async fn warnings(session: &Session, what: &str, osds: &[OsdId]) -> anyhow::Result<Vec<String>> {
    let (map, digest) = (session.mon.osd_map().await?, session.mon.digest().await?.unwrap_or_default());
    overwrites_without(&map, &digest, what, osds)
}

/// Prints whether `what` may be stopped. `down` has other machines that do not answer.
pub fn show(
    context: &Context,
    what: &str,
    check: &StopCheck,
    down: Vec<String>,
    warnings: &[String],
) -> anyhow::Result<ExitCode> {
    match context.format {
        Format::Json => {
            let mut document = serde_json::to_value(StopAnswer::new(what, check))?;
            document["others_down"] = json!(down);
            document["warnings"] = json!(warnings);
            print_json(&document)?;
        }
        Format::Text => {
            let mut text = text(what, check, &down);
            text.extend(
                warnings.iter().filter(|_| check.is_safe()).map(|warning| format!("Warning: {warning}.\n")),
            );
            print(&text)?;
        }
    }
    Ok(exit_code(check.is_safe()))
}

/// The exit code of a command that says whether something may be stopped.
pub fn exit_code(is_safe: bool) -> ExitCode {
    if is_safe { ExitCode::SUCCESS } else { ExitCode::from(EXIT_UNSAFE) }
}

fn text(what: &str, check: &StopCheck, down: &[String]) -> String {
    match (check.is_safe(), check.is_down) {
        (true, true) => return format!("Yes: {what} does not run.\n"),
        (true, false) => return format!("Yes: the cluster serves without {what}.\n"),
        (false, _) => {}
    }
    let mut text = format!("No: the cluster needs {what} now.\n");
    for risk in &check.risks {
        let _ = writeln!(text, "  {risk}");
    }
    for name in down {
        let _ = writeln!(text, "  {name} does not answer: bring it back first; `cairn health` says how");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_mon_api::StopRisk;

    #[test]
    fn the_answer_has_the_reasons_and_what_to_do_first() {
        let pool = StopRisk::Pool { pool: "vms".to_owned(), pgs: 12, of: 32, min_size: 2 };
        let quorum = StopRisk::Quorum { left: 1, needed: 2 };
        let check = StopCheck { is_down: false, risks: vec![pool, quorum, StopRisk::LastMgr] };
        let wanted = "\
No: the cluster needs n2 now.
  I/O to 12 of 32 placement groups of pool 'vms' would stop: they need 2 complete copies, and enough shards if erasure-coded
  the monitors would lose their quorum: 1 would be left, and 2 are needed
  it is the last mgr: there would be no statistics
  n3 does not answer: bring it back first; `cairn health` says how
";
        assert_eq!(text("n2", &check, &["n3".to_owned()]), wanted);
        assert_eq!(text("n2", &StopCheck::default(), &[]), "Yes: the cluster serves without n2.\n");
    }
}
