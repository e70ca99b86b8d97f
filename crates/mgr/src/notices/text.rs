//! The texts of notices, and their JSON form. `docs/guide/notices.md` describes it.

use crate::core::notices::Message;
use cairn_mon_api::notices::{Level, NoticeEvent, QuorumEvent};
use cairn_types::{Fsid, HealthCode, HealthStatus, Timestamp};
use serde_json::{Value, json};
use std::fmt::Write as _;

const NO_QUORUM_STEP: &str = "if `cairn status` answers on another machine, check the network of this one. Otherwise \
    start the machines with monitors: VMs are frozen until more than half of those run";

fn count(events: usize, one: &str, several: &str) -> Option<String> {
    match events {
        0 => None,
        1 => Some(format!("1 {one}")),
        more => Some(format!("{more} {several}")),
    }
}

fn severity(level: &Level) -> HealthStatus {
    level.severity.into()
}

fn line(event: &NoticeEvent) -> String {
    match event {
        NoticeEvent::Health { code, level: Some(level), summary, .. } => {
            format!("{} {code}: {summary}", severity(level))
        }
        NoticeEvent::Health { code, level: None, .. } => format!("{code} is resolved"),
        NoticeEvent::Failover { vm, node, took_ms, .. } => {
            format!("VM {vm} failed, and runs again on {node} after {:.1} s", *took_ms as f64 / 1e3)
        }
        NoticeEvent::Test { asked_by } => format!("This is a test, which {asked_by} asked for"),
        NoticeEvent::Quorum(QuorumEvent { mgr, lost_at, is_lost: true }) => {
            format!("No quorum: the monitors have not answered {mgr} since {lost_at}")
        }
        NoticeEvent::Quorum(QuorumEvent { mgr, lost_at, is_lost: false }) => {
            format!("The quorum is back: {mgr} had lost it at {lost_at}")
        }
    }
}

/// What a message is about, in one line.
pub(super) fn subject(message: &Message) -> String {
    if let [(_, _, event)] = &message.events[..] {
        return line(event);
    }
    let number =
        |test: fn(&NoticeEvent) -> bool| message.events.iter().filter(|(.., event)| test(event)).count();
    let problems = number(|event| matches!(event, NoticeEvent::Health { level: Some(_), .. }));
    let resolved = number(|event| matches!(event, NoticeEvent::Health { level: None, .. }));
    let failovers = number(|event| matches!(event, NoticeEvent::Failover { .. }));
    let dark_room = message.events.iter().find_map(|(.., event)| match event {
        NoticeEvent::Health { code: HealthCode::RoomDark, level: Some(_), summary, .. } => {
            Some(summary.clone())
        }
        _ => None,
    });
    let parts = [
        dark_room,
        count(problems, "problem", "problems"),
        count(failovers, "VM failed and runs again", "VMs failed and run again"),
        count(resolved, "problem is resolved", "problems are resolved"),
    ];
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    if parts.is_empty() { "tests".to_owned() } else { parts.join(", ") }
}

/// All of a message.
pub(super) fn text(fsid: Fsid, message: &Message) -> String {
    let mut text = String::new();
    for (_, at, event) in &message.events {
        let _ = writeln!(text, "{at}  {}", line(event));
        match event {
            NoticeEvent::Health { next_step, .. } if !next_step.is_empty() => {
                let _ = writeln!(text, "    Next: {next_step}");
            }
            NoticeEvent::Failover { timeline, .. } => {
                let start = timeline.first().map_or(Timestamp(0), |(at, _)| *at);
                for (at, what) in timeline {
                    let _ = writeln!(text, "    {:>8.3} s  {what}", at.since_ms(start) as f64 / 1e3);
                }
            }
            NoticeEvent::Quorum(QuorumEvent { is_lost: true, .. }) => {
                let _ = writeln!(text, "    Next: {NO_QUORUM_STEP}");
            }
            _ => {}
        }
        text.push('\n');
    }
    if message.lost > 0 {
        let lost = message.lost;
        let _ = writeln!(text, "Earlier notifications could not be delivered, and are lost: {lost}.");
    }
    let _ = writeln!(text, "Notice {} of cluster {fsid}. `cairn health` shows how it is now.", message.id);
    text
}

fn document((id, at, event): &(u64, Timestamp, NoticeEvent)) -> Value {
    let mut document = match event {
        NoticeEvent::Health { code, level, summary, next_step } => json!({
            "type": "health",
            "code": code.to_string(),
            "severity": level.as_ref().map(|level| severity(level).to_string()),
            "summary": summary,
            "next_step": next_step,
        }),
        NoticeEvent::Failover { vm, node, took_ms, timeline, .. } => {
            let start = timeline.first().map_or(Timestamp(0), |(at, _)| *at);
            let moment = |(at, what): &(Timestamp, String)| json!({"time_ms": at.0, "after_ms": at.since_ms(start), "what": what});
            json!({
                "type": "failover",
                "vm": vm.to_string(),
                "node": node.to_string(),
                "took_ms": took_ms,
                "timeline": timeline.iter().map(moment).collect::<Vec<_>>(),
            })
        }
        NoticeEvent::Test { asked_by } => json!({"type": "test", "asked_by": asked_by.to_string()}),
        NoticeEvent::Quorum(QuorumEvent { mgr, lost_at, is_lost }) => {
            json!({"type": "quorum", "lost": is_lost, "lost_at_ms": lost_at.0, "mgr": mgr.to_string()})
        }
    };
    document["notice"] = json!(id);
    document["time_ms"] = json!(at.0);
    document
}

pub(super) fn json(fsid: Fsid, message: &Message) -> Value {
    json!({
        "id": message.id,
        "cluster": fsid.to_string(),
        "lost": message.lost,
        "subject": subject(message),
        "text": text(fsid, message),
        "events": message.events.iter().map(document).collect::<Vec<_>>(),
    })
}
