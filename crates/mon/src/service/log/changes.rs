//! Entries for the difference between two states.

use crate::service::Services;
use cairn_ha::{Moment, Phase, Reason, Vm, VmName};
use cairn_mon_api::history::{Event, Key, Standing};
use cairn_mon_api::log::Importance::{Info, Warning};
use cairn_mon_api::log::{Entry, Reasons, Source, of_osd_map};
use cairn_types::{Fenced, MgrMap};

pub(super) fn between(before: &Services, after: &Services, mut reasons: Reasons) -> Vec<Entry> {
    let (mut entries, ha) = (Vec::new(), &after.vms.ha);
    machines(before, after, &mut entries);
    for (name, last, vm) in before.vms.ha.vms.changes(&ha.vms) {
        if let Some((last, vm)) = last.zip(vm) {
            of_vm(name, last, vm, ha.lease_ms, &mut entries);
        }
    }
    for (session, _, fence) in before.vms.ha.fenced.changes(&ha.fenced) {
        let why = fence.map(|fence| format!("VM {} may still run on {}", fence.vm, fence.node));
        reasons.fenced.extend(why.map(|why| (Fenced::Session(*session), why)));
    }
    entries.extend(crate::service::iscsi::log_entries(&before.iscsi, &after.iscsi, &mut reasons));
    entries.extend(of_osd_map(before.osd.maps.current(), after.osd.maps.current(), &reasons));
    for (one, other, what) in [(after, before, "was added"), (before, after, "was removed")] {
        for name in one.mon.mons.keys().filter(|name| !other.mon.mons.contains_key(*name)) {
            entries.push(Entry::new(Info, Source::Mon, name, &format!("mon.{name} {what}")));
        }
    }
    entries.extend(of_mgr(&before.mgr, &after.mgr));
    entries
}

fn of_mgr(before: &MgrMap, after: &MgrMap) -> Option<Entry> {
    let active = |map: &MgrMap| map.active.as_ref().map(|(name, info)| (name.clone(), info.addr));
    let (importance, text) = match (active(before), active(after)) {
        (before, after) if before == after => return None,
        (Some((lost, _)), Some((name, _))) if lost != name => {
            (Warning, format!("mgr.{name} is active: mgr.{lost} is silent or cut off"))
        }
        (_, Some((name, _))) => (Info, format!("mgr.{name} is active")),
        (_, None) => (Warning, "no mgr is active".to_owned()),
    };
    Some(Entry::new(importance, Source::Mgr, "", &text))
}

fn machines(before: &Services, after: &Services, entries: &mut Vec<Entry>) {
    for (name, last, node) in before.nodes.nodes.changes(&after.nodes.nodes) {
        let what = match [last, node].map(|node| node.map(|node| node.maintenance_since.is_some())) {
            [None, _] => "has joined",
            [_, None] => "was removed",
            [Some(false), Some(true)] => "is in maintenance",
            [Some(true), Some(false)] => "is out of maintenance",
            _ => continue,
        };
        entries.push(Entry::new(Info, Source::Node, name, &format!("{name} {what}")));
    }
    for (key, last, events) in before.vms.history.events.changes(&after.vms.history.events) {
        let newest = |events: Option<&Vec<Event>>| events.and_then(|events| events.last().cloned());
        let (Key::Node(id), Some(last), Some(event)) = (key, newest(last), newest(events)) else { continue };
        let Some((name, _)) = after.nodes.nodes.iter().find(|(_, node)| node.id == *id) else { continue };
        let (importance, what) = match event.standing {
            _ if event.standing == last.standing => continue,
            Standing::Up => (Info, "is up"),
            Standing::Down => (Warning, "is down"),
            Standing::Off => (Info, "is off"),
            Standing::Unknown => (Warning, "was not observed"),
        };
        let text = format!("{name} {what} since {}: {}", event.at, event.reason);
        entries.push(Entry::new(importance, Source::Node, name, &text));
    }
}

fn of_vm(name: &VmName, last: &Vm, vm: &Vm, lease_ms: u64, entries: &mut Vec<Entry>) {
    let (last, now) = (&last.placement, &vm.placement);
    let mut add = |importance, what: &str| {
        entries.push(Entry::new(importance, Source::Vm, name, &format!("{name}: {what}")))
    };
    let place = now.node.as_ref().map_or_else(String::new, |node| format!(" on {node}"));
    for (step, (_, words)) in now.timeline.iter().zip(now.describe_timeline()) {
        if last.timeline.contains(step) {
            continue;
        }
        match &step.1 {
            Moment::Interrupted(Reason::Asked) | Moment::Placed(_) | Moment::Registered | Moment::Listens => {
            }
            Moment::Interrupted(Reason::MachineLost(_)) if words == step.1.to_string() => {
                add(
                    Warning,
                    &format!("{words}: it has not renewed its lease for {} s", lease_ms as f64 / 1e3),
                );
            }
            Moment::Interrupted(Reason::Failed(_)) if let Some(error) = &now.error => {
                add(Warning, &format!("{words}: {error}"));
            }
            Moment::Interrupted(Reason::MachineLost(_) | Reason::MachineRestarted(_) | Reason::Failed(_))
            | Moment::Waits(_)
            | Moment::Frozen => add(Warning, &words),
            Moment::Started => add(Info, &format!("{words}{place}")),
            Moment::Interrupted(_) | Moment::Moves(_) | Moment::TakenOver(_) | Moment::Stays => {
                add(Info, &words)
            }
        }
    }
    match now.phase {
        phase if phase == last.phase => {}
        Phase::Stopped => add(Info, &format!("it is stopped: {}", now.why)),
        Phase::Error => add(Warning, &vm.describe()),
        _ => {}
    }
}
