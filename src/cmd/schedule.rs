//! `cairn schedule`: images that get snapshots by themselves.

use super::image::ImageName;
use super::output::columns;
use super::pool_client::pool;
use super::session::{Session, block_on, now_ms, unexpected};
use super::{Context, Format, done, print, print_json, print_line, text};
use crate::cmd::session::connect;
use cairn_client::image::info;
use cairn_mon_api::schedules::{Destination, ImagePath, Keep, Schedule, ScheduleFailure};
use cairn_mon_api::{Query, Reading, Request, ScheduleCommand, ScheduleMap};
use cairn_types::Timestamp;
use serde_json::{Value, json};
use std::process::ExitCode;
use std::time::Duration;

/// Subcommands of `cairn schedule`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// Make snapshots of an image at regular times, or change how often
    ///
    /// A VM that uses the image goes on. Only scheduled snapshots are ever removed, never those that you make.
    Add(Add),
    /// List the schedules with their results
    Ls,
    /// Make the next snapshot of an image now, and send it to the other cluster
    Run {
        /// Pool and name of the image, such as vms/disk1
        #[arg(value_name = "POOL/NAME")]
        name: ImageName,
    },
    /// End the schedule of an image; its snapshots stay
    Rm {
        /// Pool and name of the image, such as vms/disk1
        #[arg(value_name = "POOL/NAME")]
        name: ImageName,
    },
}

/// The schedule of an image.
#[derive(clap::Args)]
pub struct Add {
    /// Pool and name of the image, such as vms/disk1
    #[arg(value_name = "POOL/NAME")]
    name: ImageName,
    /// Time between two snapshots, such as 15m
    #[arg(long, value_name = "TIME", value_parser = text::parse_duration)]
    every: Duration,
    /// Which snapshots stay: all of the last 8 hours, one a day for 7 days, one a week for 4 weeks
    #[arg(long, value_name = "TIMES", default_value = "8h,7d,4w")]
    keep: Keep,
    /// Pool of another cluster where a copy follows the image, such as backup:vms
    #[arg(long, value_name = "CLUSTER:POOL", value_parser = parse_destination)]
    to: Option<Destination>,
}

fn parse_destination(text: &str) -> Result<Destination, String> {
    match text.split_once(':') {
        Some((peer, pool)) if !peer.is_empty() && !pool.is_empty() => {
            Ok(Destination { peer: peer.to_owned(), pool: pool.to_owned() })
        }
        _ => Err("must be CLUSTER:POOL, such as backup:vms".to_owned()),
    }
}

/// Runs a subcommand of `cairn schedule`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<ExitCode> {
    done(match command {
        Command::Add(args) => add(context, args),
        Command::Ls => ls(context),
        Command::Run { name } => {
            change(context, ScheduleCommand::Run { image: path(&name) })?;
            let line = format!("{name} gets a snapshot now.");
            print_line(context.format, &line, &json!({"pool": name.pool, "name": name.image}))
        }
        Command::Rm { name } => {
            change(context, ScheduleCommand::Remove { image: path(&name) })?;
            let line = format!("{name} gets no more scheduled snapshots. Those that it has stay.");
            print_line(context.format, &line, &json!({"pool": name.pool, "removed": name.image}))
        }
    })
}

pub fn path(name: &ImageName) -> ImagePath {
    ImagePath { pool: name.pool.clone(), image: name.image.clone() }
}

fn change(context: &Context, command: ScheduleCommand) -> anyhow::Result<()> {
    block_on(async { Ok(context.session().await?.mon.change(Request::Schedule(command)).await?) })?;
    Ok(())
}

fn add(context: &Context, Add { name, every, keep, to }: Add) -> anyhow::Result<()> {
    block_on(async {
        info(&pool(context, &name.pool).await?, &name.image).await?;
        let Some(to) = &to else { return Ok(()) };
        let map = read(&context.session().await?, Query::SchedulesToRun).await?;
        // The monitors refuse a cluster that does not exist.
        if let Some(peer) = map.peers.get(&to.peer) {
            connect(peer).await?.pool(&to.pool).await?;
        }
        Ok(())
    })?;
    let every_ms = u64::try_from(every.as_millis()).unwrap_or(u64::MAX);
    change(context, ScheduleCommand::Set { image: path(&name), every_ms, keep, to: to.clone() })?;
    let copy = to.as_ref().map(|to| format!(" A copy in {to} follows.")).unwrap_or_default();
    let line = format!("{name} gets a snapshot every {}. These stay: {keep}.{copy}", text::age(every_ms));
    let document = json!({
        "pool": name.pool,
        "name": name.image,
        "every_ms": every_ms,
        "keep": keep.to_string(),
        "to": to.map(|to| to.to_string()),
    });
    print_line(context.format, &line, &document)
}

pub async fn read(session: &Session, query: Query) -> anyhow::Result<ScheduleMap> {
    match session.mon.read(query).await? {
        Reading::Schedules(map) => Ok(map),
        other => Err(unexpected(&other)),
    }
}

fn ls(context: &Context) -> anyhow::Result<()> {
    let map = block_on(async { read(&context.session().await?, Query::Schedules).await })?;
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
