//! `cairn schedule`: images that get snapshots by themselves.

use super::output::columns;
use super::session::{block_on, now_ms};
use super::{Context, Format, print, print_json, text};
use crate::cmd::act;
use cairn_admin::Call;
use cairn_admin::actions::schedule;
use cairn_admin::dependants::schedules;
use cairn_mon_api::Query;
use cairn_mon_api::schedules::{ImagePath, Schedule, ScheduleFailure};
use cairn_types::Timestamp;
use serde_json::{Value, json};

/// Subcommands of `cairn schedule`.
#[derive(clap::Subcommand)]
pub enum Command {
    Add(Call<schedule::Add>),
    Set(Call<schedule::Set>),
    /// List the schedules with their results
    Ls,
    Run(Call<schedule::Run>),
    Rm(Call<schedule::Remove>),
}

/// Runs a subcommand of `cairn schedule`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Add(call) => act(context, &call),
        Command::Set(call) => act(context, &call),
        Command::Ls => ls(context),
        Command::Run(call) => act(context, &call),
        Command::Rm(call) => act(context, &call),
    }
}

fn ls(context: &Context) -> anyhow::Result<()> {
    let map = block_on(async { schedules(&context.session().await?.mon, Query::Schedules).await })?;
    if context.format == Format::Json {
        return print_json(&map.schedules.iter().map(document).collect::<Vec<_>>());
    }
    let now = Timestamp(now_ms());
    print(&columns(
        ["IMAGE", ">EVERY", "KEEP", ">NEWEST", "COPY", ">COPIED", "PROBLEM"],
        map.schedules.iter().map(|(image, schedule)| {
            let Schedule { every_ms, keep, newest, failure, copy, .. } = schedule;
            let ago = |at: Option<Timestamp>| {
                at.map_or("-".to_owned(), |at| format!("{} ago", text::age(now.since_ms(at))))
            };
            let failure = failure.as_ref().or(copy.as_ref().and_then(|copy| copy.failure.as_ref()));
            [
                image.to_string(),
                text::age(*every_ms),
                keep.to_string(),
                ago(*newest),
                copy.as_ref().map_or("-".to_owned(), |copy| copy.to.to_string()),
                ago(copy.as_ref().and_then(|copy| copy.newest)),
                failure.map_or("-".to_owned(), |failure| failure.why.clone()),
            ]
        }),
    ))
}

fn document((image, schedule): (&ImagePath, &Schedule)) -> Value {
    let problem = |failure: &Option<ScheduleFailure>| {
        failure.as_ref().map(|failure| json!({"since_ms": failure.since, "why": failure.why}))
    };
    let copy = schedule.copy.as_ref();
    json!({
        "pool": image.pool,
        "name": image.image,
        "every_ms": schedule.every_ms,
        "keep": schedule.keep.to_string(),
        "newest_ms": schedule.newest,
        "failure": problem(&schedule.failure),
        "to": copy.map(|copy| copy.to.to_string()),
        "copied_ms": copy.and_then(|copy| copy.newest),
        "copy_failure": copy.and_then(|copy| problem(&copy.failure)),
    })
}
