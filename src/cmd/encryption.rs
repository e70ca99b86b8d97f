//! `cairn encryption`: encryption of the OSDs' disks.

use super::output::columns;
use super::session::block_on;
use super::{Context, Format, act, print, print_json};
use anyhow::{bail, ensure};
use cairn_admin::Call;
use cairn_admin::actions::encryption::{Convert, KeyProtection, NEEDS_MACHINES, Protect, Unprotect};
use cairn_machine::DEFAULT_DIR;
use cairn_machine::opener::RecoveryArg;
use cairn_machine::unlock::unlock_all;
use cairn_mon_api::NodeInfo;
use cairn_mon_api::keys::{KeyMap, KeyState, Protection};
use cairn_types::{OsdId, OsdMap};
use serde_json::json;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Longest wait for running OSDs to rewrite their key slots.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(60);

/// Subcommands of `cairn encryption`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// Show which OSDs are encrypted, and what unlocks them
    Status,
    Protect(Call<Protect>),
    Unprotect(Call<Unprotect>),
    Unlock(UnlockArgs),
    Convert(Call<Convert>),
}

/// Unlock the waiting OSDs of this machine with the recovery key
///
/// It needs no other machine and no quorum. An OSD keeps its key until its process ends.
#[derive(clap::Args)]
#[command(mut_arg("recovery_key", |arg| arg.required_unless_present("unlock_with")))]
pub struct UnlockArgs {
    #[command(flatten)]
    recovery: RecoveryArg,
    /// Directory of the cluster
    #[arg(long, default_value = DEFAULT_DIR)]
    dir: PathBuf,
}

/// Runs a subcommand of `cairn encryption`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Status => block_on(status(context)),
        // The recovery key is printed before the wait, which may be interrupted.
        Command::Protect(call) => protect(context, &call).and_then(|()| block_on(wait_for_osds(context))),
        Command::Unprotect(call) => act(context, &call).and_then(|()| block_on(wait_for_osds(context))),
        Command::Unlock(args) => block_on(unlock(context, &args)),
        Command::Convert(call) => act(context, &call),
    }
}

/// An error may come after the change, such as that of a full disk under the output.
fn protect(context: &Context, call: &Call<Protect>) -> anyhow::Result<()> {
    let recovery_key =
        || block_on(async { Ok(context.session().await?.mon.nodes().await?.keys.policy.recovery()) });
    let before = recovery_key()?;
    match act(context, call) {
        Err(error) if recovery_key().is_ok_and(|now| now != before) => Err(error.context(
            "the recovery key was replaced, but not shown: run `cairn encryption protect --new-recovery-key` now",
        )),
        outcome => outcome,
    }
}

/// An OSD's state for programs, and its meaning.
fn describe(keys: &KeyMap, osd: OsdId, state: Option<KeyState>) -> (&'static str, &'static str) {
    let is_beside_key = keys.osds.get(&osd).is_some_and(|record| record.is_beside_key);
    match state {
        None => ("plain", "not encrypted; `cairn encryption convert` encrypts it"),
        Some(KeyState::Unknown) => ("starting", "encrypted; it has not reported yet"),
        Some(KeyState::Locked) => ("locked", "encrypted; it waits for its key"),
        Some(KeyState::Open(_)) => ("open", "encrypted, but its disk has the key"),
        Some(_) if is_beside_key => {
            ("open", "encrypted, but it is a file on the system disk, which has the key")
        }
        Some(state) if keys.is_current(state) => ("protected", "encrypted, and the key is sealed"),
        Some(_) => ("outdated", "encrypted; it needs former keys until it has run with the new ones"),
    }
}

async fn read(session: &super::session::Session) -> anyhow::Result<(KeyMap, OsdMap)> {
    Ok((session.mon.nodes().await?.keys, session.mon.osd_map().await?))
}

async fn status(context: &Context) -> anyhow::Result<()> {
    let session = context.session().await?;
    let (keys, map) = read(&session).await?;
    let KeyProtection { protection, recovery_key_id, .. } = KeyProtection::of(&keys.policy);
    let holders: Vec<String> =
        keys.policy.recipients().into_iter().flat_map(|to| to.holders.into_keys()).collect();
    let osds = keys.states(&map).map(|(osd, state)| (osd, describe(&keys, osd, state)));
    if context.format == Format::Json {
        let osds: Vec<_> = osds.map(|(osd, (state, _))| json!({"id": osd.0, "state": state})).collect();
        return print_json(&json!({
            "protection": protection, "recovery_key_id": recovery_key_id, "holders": holders, "osds": osds,
            "converting": keys.converting.map(|osd| osd.0),
        }));
    }
    let id = recovery_key_id.unwrap_or_default();
    let mut text = match keys.policy.protection {
        Protection::Machines(_) if holders.len() > 1 => {
            format!(
                "Key protection is on: any two of {} unlock the OSDs, or recovery key {id}.\n",
                holders.join(", ")
            )
        }
        Protection::Off if keys.policy.is_sealed() => format!(
            "Basic protection is on: any system disk unlocks the OSDs, and so do the data disks of two machines together, or \
             recovery key {id}. `cairn encryption protect` also protects against the theft of a whole machine.\n"
        ),
        Protection::Off if keys.policy.basic.is_some() => format!(
            "Each disk has its key. Basic protection begins when the cluster has two machines, all machines run, and each \
             that has OSDs runs an encrypted one. The recovery key is {id}.\n"
        ),
        Protection::Unset if session.mon.nodes().await?.nodes.values().all(NodeInfo::is_local) => {
            format!("Key protection is off: {NEEDS_MACHINES}.\n")
        }
        Protection::Unset | Protection::Off => {
            "Key protection is off: `cairn encryption protect` turns it on, with or without --basic.\n"
                .to_owned()
        }
        _ => format!("Key protection is on: only recovery key {id} unlocks the OSDs.\n"),
    };
    if keys.states(&map).any(|(osd, state)| matches!(describe(&keys, osd, state).0, "outdated" | "locked")) {
        text += "If the recovery key was replaced, an OSD that is outdated or locked may still need a former one.\n";
    }
    if let Some(osd) = keys.converting {
        text += &format!(
            "The conversion is at {osd}; if it was interrupted, repeat `cairn encryption convert`.\n"
        );
    }
    let rows = osds.map(|(osd, (state, meaning))| [osd.to_string(), state.to_owned(), meaning.to_owned()]);
    print(&format!("{text}\n{}", columns(["OSD", "STATE", "MEANING"], rows)))
}

/// Returns when the running OSDs have the new policy on their disks, and names those that it does not cover.
async fn wait_for_osds(context: &Context) -> anyhow::Result<()> {
    let (session, until) = (context.session().await?, Instant::now() + FOLLOW_TIMEOUT);
    loop {
        let (keys, map) = read(&session).await?;
        let is_on = keys.policy.protection.recovery().is_some();
        let behind =
            keys.states(&map).filter(|(_, state)| state.map_or(is_on, |state| !keys.is_current(state)));
        let behind: Vec<(OsdId, Option<KeyState>)> = behind.collect();
        let Some((osd, _)) = behind
            .iter()
            .find(|(osd, state)| state.is_some_and(|state| state != KeyState::Locked) && map.is_up(*osd))
        else {
            for (osd, state) in behind {
                let why = match state {
                    None => describe(&keys, osd, state).1,
                    Some(KeyState::Open(_)) => "down, and follows when it runs",
                    Some(_) => {
                        "down or locked, and follows when it runs: keep the former recovery key until then"
                    }
                };
                eprintln!("{osd} is {why}.");
            }
            return Ok(());
        };
        ensure!(Instant::now() < until, "the change is made, but {osd} has not followed it yet: see its log");
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
}

async fn unlock(context: &Context, args: &UnlockArgs) -> anyhow::Result<()> {
    let layout = cairn_migrate::detect::open(&context.dir(&args.dir)?)?;
    let opener = args.recovery.read()?;
    let (mut unlocked, mut failures) = (Vec::new(), Vec::new());
    for (osd, outcome) in unlock_all(&layout, &opener).await? {
        match outcome {
            Ok(()) => unlocked.push(osd),
            Err(error) => failures.push(format!("{osd} stays locked: {error:#}")),
        }
    }
    match context.format {
        Format::Json => {
            print_json(&json!({"unlocked": unlocked.iter().map(|osd| osd.0).collect::<Vec<_>>()}))?
        }
        Format::Text if unlocked.is_empty() && failures.is_empty() => {
            print("No OSD of this machine waits for its key.\n")?;
        }
        Format::Text => {
            print(&unlocked.iter().map(|osd| format!("{osd} is unlocked.\n")).collect::<String>())?
        }
    }
    if !failures.is_empty() {
        bail!(failures.join("; "));
    }
    Ok(())
}
