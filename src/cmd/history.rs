//! `cairn vm history` and `cairn node history`.

use crate::cmd::output::columns;
use crate::cmd::session::{block_on, now_ms};
use crate::cmd::{Context, Format, print, print_json, text};
use cairn_admin::document::history::History;
use cairn_mon_api::history::Subject;

/// Most outages last seconds.
fn duration(ms: u64) -> String {
    if ms < 60_000 { format!("{:.1} s", ms as f64 / 1e3) } else { text::age(ms) }
}

pub fn run(context: &Context, subject: Subject) -> anyhow::Result<()> {
    let history =
        History::new(&block_on(async { Ok(context.session().await?.mon.history(Some(subject)).await?) })?);
    if context.format == Format::Json {
        return print_json(&history);
    }
    if history.events.is_empty() {
        return print("Nothing is recorded yet.\n");
    }
    let periods = history.availability.iter().map(|it| {
        // Rounding up would hide a short outage.
        let percent =
            it.percent.map_or("-".to_owned(), |percent| format!("{:.3} %", (percent * 1e3).floor() / 1e3));
        [it.last.to_owned(), percent, duration(it.up_ms), duration(it.down_ms), it.outages.to_string()]
    });
    let events = history.events.iter().map(|event| {
        let state =
            event.node.as_ref().map_or(event.state.to_owned(), |node| format!("{} on {node}", event.state));
        let ago = text::age(now_ms().saturating_sub(event.time_ms));
        [ago, state, event.duration_ms.map_or("-".to_owned(), duration), event.reason.clone()]
    });
    let periods = columns(["LAST", ">AVAILABLE", ">UP", ">DOWN", ">OUTAGES"], periods);
    print(&format!("{periods}\n{}", columns([">AGO", "STATE", ">FOR", "REASON"], events)))
}
