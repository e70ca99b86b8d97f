//! Metrics of health, monitors, machines, VMs and tasks, from what the monitors know.

use super::list::*;
use super::page::Page;
use crate::core::{Failover, Overview};
use cairn_ha::Phase;
use cairn_mon_api::{Content, NodeMap, NodeStatus, Outcome, TaskState};
use cairn_types::{HealthStatus, Timestamp};

pub(super) fn add(page: &mut Page, overview: &Overview) {
    let Overview { status, mons, nodes, reports, stop_checks, vms, tasks, history, schedules } = overview;
    page.add(&HEALTH_STATUS, [], status.health.status as u64);
    for (code, check) in &status.health.checks {
        let severity = HealthStatus::from(check.severity).to_string();
        page.add(&HEALTH_DETAIL, [&code.to_string(), &severity], true);
    }
    page.add(&MON_MAP_EPOCH, [], u64::from(mons.epoch.0));
    for name in mons.mons.keys() {
        let mon = &format!("mon.{name}");
        page.add(&MON_QUORUM_STATUS, [mon], status.mon.quorum.contains(name));
        page.add(&MON_LEADER, [mon], status.mon.leader.as_ref() == Some(name));
    }
    for (node, check) in stop_checks {
        page.add(&NODE_SAFE_TO_STOP, [node], check.is_safe());
    }
    for report in reports {
        add_node(page, nodes, report);
    }
    add_vms(page, vms);
    add_backups(page, schedules);
    super::load::add(page, reports, history);
    let states = ["waiting", "running", "done", "failed", "stopped", "expired"];
    for state in states {
        let count = tasks.iter().filter(|(_, task)| word(&task.state) == state).count();
        page.add(&TASKS, [state], count as u64);
    }
}

fn add_node(page: &mut Page, nodes: &NodeMap, status: &NodeStatus) {
    let Some(info) = nodes.nodes.get(&status.name) else { return };
    let node = status.name.as_str();
    let is_silent = status.is_silent();
    page.add(&NODE_MAINTENANCE, [node], info.maintenance_since.is_some());
    // Without a report and before the time is over, the monitors' leader is new: nobody knows.
    if is_silent || status.report.is_some() {
        page.add(&NODE_UP, [node], !is_silent);
    }
    let kernel = status.report.as_ref().map_or("", |report| &report.kernel);
    let address = info.public.first().map(ToString::to_string).unwrap_or_default();
    page.add(&NODE_METADATA, [node, &address, &info.version, kernel], true);
    // Figures of a machine that is off would look as if it ran.
    let Some(report) = status.report.as_ref().filter(|_| !is_silent) else { return };
    page.add(&NODE_PROCESSORS, [node], u64::from(report.processors));
    page.add(&NODE_LOAD, [node], f64::from(report.load_percent) / 100.0);
    page.add(&NODE_MEMORY_BYTES, [node], report.memory_bytes);
    page.add(&NODE_MEMORY_AVAILABLE_BYTES, [node], report.memory_available_bytes);
    page.add(&NODE_CLOCK_AHEAD, [node], status.clock_ahead_ms as f64 / 1e3);
    for disk in &report.disks {
        let state = match disk.content {
            Content::Empty => "empty",
            Content::Data(_) => "data",
            Content::InUse(_) => "in use",
        };
        page.add(&NODE_DISK_BYTES, [node, &disk.path, state], disk.size_bytes);
        let smart = disk.smart.unwrap_or_default();
        for (metric, value) in [
            (&NODE_DISK_PASSED, smart.passed.map(f64::from)),
            (&NODE_DISK_WEAR, smart.wear_percent.map(|percent| f64::from(percent) / 100.0)),
            (&NODE_DISK_ERRORS, smart.media_errors.map(|count| count as f64)),
            (&NODE_DISK_CELSIUS, smart.temperature_celsius.map(f64::from)),
        ] {
            value.into_iter().for_each(|value| page.add(metric, [node, &disk.path], value));
        }
    }
    if let Some(space) = &report.system_disk {
        page.add(&NODE_SYSTEM_FREE, [node], space.free_bytes);
    }
}

fn add_backups(page: &mut Page, map: &cairn_mon_api::ScheduleMap) {
    let all = map
        .backups
        .keys()
        .chain(map.vms.keys())
        .filter(|job| job.images.is_none())
        .map(|job| job.without_job());
    for job in &std::collections::BTreeSet::from_iter(all) {
        let Some(target) = &job.backup else { continue };
        let (vm, state) = (&job.vm.to_string(), map.backups.get(job));
        // Below level 3, only the last good run is known.
        let newest = state.map_or_else(
            || map.siblings(job).filter_map(|(_, it)| Some(it.last?.at)).max(),
            |state| state.newest,
        );
        page.add(&VM_BACKUP_TIME, [vm, target], newest.map_or(0.0, |at| at.0 as f64 / 1e3));
        page.add(&VM_BACKUPS_DAMAGED, [vm, target], f64::from(state.map_or(0, |state| state.damaged)));
    }
}

fn add_vms(page: &mut Page, state: &cairn_ha::State) {
    let seconds = |time: Timestamp| time.0 as f64 / 1e3;
    for (name, vm) in &state.vms {
        let (name, placement) = (&name.to_string(), &vm.placement);
        let node = placement.occupies().map_or("", |node| node.as_str());
        page.add(&VM_STATUS, [name, node, &placement.phase.to_string()], true);
        page.add(&VM_WANTED, [name], vm.requested == cairn_ha::Requested::Started);
        // A guest on a silent machine may still run.
        let is_halted = placement.status.halt.is_some_and(|halt| halt != cairn_ha::Halt::MachineSilent);
        page.add(&VM_RUNNING, [name], placement.phase == Phase::Started && !is_halted);
        page.add(&VM_STATE_TIME, [name], seconds(placement.since));
        if let Some(failover) = Failover::of(vm) {
            let node = failover.node.as_str();
            page.add(&VM_FAILOVER_TIME, [name, node], seconds(failover.ended));
            page.add(&VM_FAILOVER_DURATION, [name, node], failover.took_ms as f64 / 1e3);
        }
    }
}

fn word(state: &TaskState) -> &'static str {
    match state {
        TaskState::Waiting => "waiting",
        TaskState::Running { .. } => "running",
        TaskState::Ended { outcome, .. } => match outcome {
            Outcome::Done(_) => "done",
            Outcome::Failed(_) => "failed",
            Outcome::Stopped => "stopped",
            Outcome::Expired => "expired",
        },
    }
}
