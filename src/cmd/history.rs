//! `cairn vm history` and `cairn node history`.

use crate::cmd::output::columns;
use crate::cmd::session::now_ms;
use crate::cmd::text;
use cairn_admin::document::history::History;

/// Most outages last seconds.
fn duration(ms: u64) -> String {
    if ms < 60_000 { format!("{:.1} s", ms as f64 / 1e3) } else { text::age(ms) }
}

pub fn text(history: History) -> String {
    if history.events.is_empty() {
        return "Nothing is recorded yet.\n".to_owned();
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
    format!("{periods}\n{}", columns([">AGO", "STATE", ">FOR", "REASON"], events))
}
