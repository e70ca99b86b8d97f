//! When VMs and machines were up and down.

use cairn_mon_api::history::{PERIODS, Record, Standing, Subject};
use serde::Serialize;
use std::cmp::Reverse;
use utoipa::ToSchema;

/// The history of a VM or a machine.
#[derive(Debug, Serialize, ToSchema)]
pub struct History {
    /// For the last day, week, month and year.
    pub availability: Vec<Availability>,
    /// The newest first.
    pub events: Vec<HistoryEvent>,
}

/// The recorded part of a period. Time in the states `off` and `unknown` does not count.
#[derive(Debug, Serialize, ToSchema)]
pub struct Availability {
    /// `day`, `week`, `month` or `year`.
    pub last: &'static str,
    /// Share of the time that it was up. Null if it was never meant to run.
    pub percent: Option<f64>,
    /// Time that it was up.
    pub up_ms: u64,
    /// Time that it was down.
    pub down_ms: u64,
    /// Number of times that it was down.
    pub outages: u32,
}

/// The beginning of a state.
#[derive(Debug, Serialize, ToSchema)]
pub struct HistoryEvent {
    /// `vm` or `node`.
    pub kind: &'static str,
    /// Name of the VM or machine.
    pub name: String,
    /// Milliseconds since 1970.
    pub time_ms: u64,
    /// `up`, `down` (an outage), `off` (on purpose) or `unknown`.
    pub state: &'static str,
    /// The machine of a VM.
    pub node: Option<String>,
    /// The cause.
    pub reason: String,
    /// Time until its next event. Null for the present state.
    pub duration_ms: Option<u64>,
}

impl History {
    /// Describes the answer for one VM or machine.
    pub fn new(records: &[Record]) -> History {
        let periods = PERIODS.into_iter().zip(records.iter().flat_map(|record| &record.availability));
        let availability = periods.map(|((last, _), it)| Availability {
            last,
            percent: it.ratio().map(|ratio| 100.0 * ratio),
            up_ms: it.up_ms,
            down_ms: it.down_ms,
            outages: it.outages,
        });
        History { availability: availability.collect(), events: events(records) }
    }
}

/// The events of all records, the newest first.
pub fn events(records: &[Record]) -> Vec<HistoryEvent> {
    let mut all = Vec::new();
    for Record { subject, events, .. } in records {
        let (kind, name) = match subject {
            Subject::Vm(vm) => ("vm", vm.to_string()),
            Subject::Node(node) => ("node", node.to_string()),
        };
        all.extend(events.iter().enumerate().rev().map(|(index, event)| HistoryEvent {
            kind,
            name: name.clone(),
            time_ms: event.at.0,
            state: match event.standing {
                Standing::Up => "up",
                Standing::Down => "down",
                Standing::Off => "off",
                Standing::Unknown => "unknown",
            },
            node: event.node.as_ref().map(ToString::to_string),
            reason: event.reason.to_string(),
            duration_ms: events.get(index + 1).map(|next| next.at.since_ms(event.at)),
        }));
    }
    all.sort_by_key(|event| Reverse(event.time_ms));
    all
}
