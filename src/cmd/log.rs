//! `cairn log` and `cairn watch`: the cluster log.

use super::session::{block_on, now_ms};
use super::{Context, Format, ask, print, text};
use cairn_admin::document::load::Event;
use cairn_admin::queries::load::ListEvents;
use cairn_mon_api::log::{Entry, Importance, LOG_LEVEL, LogQuery, LoggedHealth, Reasons, Source, of_osd_map};
use cairn_mon_client::{CallError, MonClient};
use cairn_types::{OsdMap, Timestamp};
use clap::builder::TypedValueParser as _;
use std::time::Duration;

/// Entries that are shown without a time or a number.
const LINES: u32 = 100;
/// How far the monitors' clocks may be ahead of this one.
const CLOCK_SKEW_MS: u64 = 60_000;
const WATCH_INTERVAL: Duration = Duration::from_millis(300);

/// Show what has happened to the cluster, and why
#[derive(clap::Args)]
pub struct Args {
    /// Begin so long ago, such as 12h, or at a time in UTC, such as 2026-11-21T04:00
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<Timestamp>,
    /// End so long ago, or at a time in UTC
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<Timestamp>,
    /// Only entries of this level or a graver one
    #[arg(long, value_parser = levels())]
    level: Option<Importance>,
    /// Only so many of the newest entries [default: 100 without --since]
    #[arg(long, short = 'n')]
    lines: Option<u32>,
}

fn levels() -> impl clap::builder::TypedValueParser<Value = Importance> {
    clap::builder::PossibleValuesParser::new(["info", "warning", "error"]).map(|level| match level.as_str() {
        "error" => Importance::Error,
        "warning" => Importance::Warning,
        _ => Importance::Info,
    })
}

/// Reads an age, or the beginning of a time as the log writes it.
pub fn parse_time(typed: &str) -> Result<Timestamp, String> {
    const MIDNIGHT: &str = "0000-00-00T00:00:00.000Z";
    let begun = typed.trim().trim_end_matches('Z').replace(' ', "T");
    let time = MIDNIGHT.get(begun.len()..).and_then(|rest| format!("{begun}{rest}").parse().ok());
    // A number alone could be a year, an hour or seconds.
    let ago = || {
        text::parse_duration(typed.trim_end_matches(" ago"))
            .ok()
            .filter(|_| typed.contains(char::is_alphabetic))
    };
    time.or_else(|| Some(Timestamp(now_ms().saturating_sub(text::millis(ago()?)))))
        .ok_or_else(|| "must be an age such as 12h, or a time in UTC such as 2026-11-21T04:00".to_owned())
}

pub fn run(context: &Context, args: &Args) -> anyhow::Result<()> {
    let end = args.until.unwrap_or(Timestamp(u64::MAX)).min(Timestamp(now_ms() + CLOCK_SKEW_MS));
    if let Some(since) = args.since.filter(|since| *since > end) {
        let why = format!("--since {since} is in the future, or after --until: times are in UTC");
        return Err(cairn_admin::Refused::Invalid(why).into());
    }
    let query = ListEvents {
        since_ms: args.since.map(|time| time.0),
        until_ms: args.until.map(|time| time.0),
        level: args.level,
        after: None,
        last: args.lines.or(args.since.is_none().then_some(LINES)),
    };
    ask(context, &query, |events| events.iter().map(|event| format!("{event}\n")).collect())
}

/// Prints the failed health checks, and then new entries until the process is stopped.
pub fn watch(context: &Context) -> anyhow::Result<()> {
    block_on(async {
        let mon = context.session().await?.mon;
        let mut watcher = Watcher { map: mon.osd_map().await?, health: LoggedHealth::default(), after: 0 };
        if watcher.has_log() {
            watcher.after =
                mon.log(LogQuery { count: 1, ..LogQuery::ALL }).await?.last().map_or(0, |(id, _)| *id);
        }
        let mut events = unlogged(watcher.health.follow(&mon.health().await?, |_| true));
        loop {
            for event in events {
                let line = if context.format == Format::Json {
                    serde_json::to_string(&event)?
                } else {
                    event.to_string()
                };
                print(&format!("{line}\n"))?;
            }
            tokio::time::sleep(WATCH_INTERVAL).await;
            events = watcher.next(&mon).await.unwrap_or_else(|error| {
                unlogged(vec![Entry::new(Importance::Error, Source::Cluster, "", &error.to_string())])
            });
        }
    })
}

/// Entries that this command has made itself.
fn unlogged(entries: Vec<Entry>) -> Vec<Event> {
    entries.into_iter().map(|entry| Event::from((0, Entry { at: Timestamp(now_ms()), ..entry }))).collect()
}

struct Watcher {
    map: OsdMap,
    health: LoggedHealth,
    /// Number of the last entry that was printed.
    after: u64,
}

impl Watcher {
    fn has_log(&self) -> bool {
        self.map.levels.cluster >= LOG_LEVEL
    }

    async fn next(&mut self, mon: &MonClient) -> Result<Vec<Event>, CallError> {
        if self.has_log() {
            let new = mon.log(LogQuery { after: self.after, ..LogQuery::ALL }).await?;
            self.after = new.last().map_or(self.after, |(id, _)| *id);
            return Ok(new.into_iter().map(Event::from).collect());
        }
        // During an upgrade, the cluster has no log yet.
        let (map, health) = (mon.osd_map().await?, mon.health().await?);
        let mut entries = of_osd_map(&self.map, &map, &Reasons::default());
        entries.extend(self.health.follow(&health, |_| true));
        self.map = map;
        Ok(unlogged(entries))
    }
}

#[test]
fn a_time_is_an_age_or_the_beginning_of_one_in_the_log() {
    let text = |typed| parse_time(typed).map(|time| time.to_string());
    assert_eq!(text("2026-11-21").as_deref(), Ok("2026-11-21T00:00:00.000Z"));
    assert_eq!(text("2026-11-21 04:08").as_deref(), Ok("2026-11-21T04:08:00.000Z"));
    assert_eq!(text("2026-11-21T04:08:21.807Z").as_deref(), Ok("2026-11-21T04:08:21.807Z"));
    assert_eq!(now_ms().abs_diff(parse_time("2h").unwrap().0 + 7_200_000) / 60_000, 0);
    assert!(["", "2026-13-01", "04:00", "12", "last night"].map(parse_time).iter().all(Result::is_err));
}
