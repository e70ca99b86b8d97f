//! What is due: each step is tried on a draft of the state, so that later ones see it.

use super::returns::without_returning;
use super::{Manager, Node, Reach};
use crate::limits::MAX_STEPS;
use crate::placement::{Planner, choose, is_waiting, preference, restart_in_place, whatif};
use crate::timing::{
    LISTEN_MAX, MOST_SILENT_WAIT, MOVES_AT_ONCE, PAUSE_MAX, PAUSE_MIN, RETURN_AFTER, SHUTDOWN_MAX,
    SHUTDOWN_MOVE_MAX, SHUTDOWN_MOVES_MAX, STABLE_AFTER, lease_end,
};
use crate::{
    Canary, End, Guest, Halt, Incarnation, Leave, Machines, NoPlace, Phase, Placement, Reason, Requested,
    Restart, Rule, State, Step, Vm, VmName,
};
use cairn_core::{Now, Steady};
use cairn_types::{HostName, Timestamp};
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::time::Duration;

/// Steps with the state that they make.
struct Draft {
    state: State,
    steps: Vec<Step>,
    now: Now,
}

impl Draft {
    /// Adds a step if it fits.
    fn add(&mut self, step: Step) {
        if self.steps.len() < MAX_STEPS && self.state.step(&step, self.now.wall) {
            self.steps.push(step);
        }
    }

    /// Records the error of a process of a VM, if its machine has told one.
    fn add_cause(&mut self, vm: &VmName, node: &Node, process: Incarnation) {
        if let Some(error) = node.heard.as_ref().and_then(|heard| heard.statuses.get(&process)?.error.clone())
        {
            self.add(Step::Cause((vm.clone(), self.state.vms[vm].placement.incarnation, error)));
        }
    }

    fn is_unfenced(&self, vm: &VmName) -> bool {
        self.state.vms[vm].placement.status.halt == Some(Halt::Unfenced)
    }
}

/// What has a timeout or a pause of its own: one phase of one incarnation, and one attempt to migrate it or shut it down.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Stage {
    incarnation: Incarnation,
    phase: Phase,
    migration: Option<Incarnation>,
    asked: Option<(Timestamp, u32)>,
}

impl Stage {
    fn of(placement: &Placement) -> Stage {
        let migration = placement.migration.as_ref().map(|migration| migration.incarnation);
        Stage {
            incarnation: placement.incarnation,
            phase: placement.phase,
            migration,
            asked: placement.asked,
        }
    }
}

impl Manager {
    /// Returns the steps that are due.
    pub(super) fn decide(&mut self, now: Now) -> Vec<Step> {
        self.remember(now.steady);
        let mut vms: Vec<VmName> = self.state.vms.keys().cloned().collect();
        vms.sort_by_cached_key(|vm| self.state.rank(vm));
        let mut draft = Draft { state: self.observe(&self.state, now.steady), steps: Vec::new(), now };
        if let Some(step) = self.powered_on(now.steady) {
            return vec![step];
        }
        self.confirm_gone(&mut draft);
        for vm in &vms {
            self.follow_reports(&mut draft, vm);
        }
        self.judge_storage(&draft.state, now.steady);
        let machines = self.machines(now.steady);
        self.plan(&draft.state, &machines, now.steady);
        if !self.are_most_silent(now.steady) {
            for vm in &vms {
                self.lose(&mut draft, vm);
            }
        }
        for vm in &vms {
            self.place(&mut draft, &machines, vm);
        }
        // Most VMs have no reason to leave: do not look through all rules for each.
        let in_rules: BTreeSet<&VmName> = self.state.rules.values().flat_map(Rule::vms).collect();
        for vm in &vms {
            let placement = &draft.state.vms[vm].placement;
            let has_to = placement.occupies().is_some_and(|node| self.is_to_be_left(node));
            if has_to || placement.home.is_some() || in_rules.contains(vm) {
                self.leave(&mut draft, &machines, vm);
            }
        }
        draft.steps
    }

    fn is_in_maintenance(&self, node: &HostName) -> bool {
        self.nodes.get(node).is_some_and(|node| node.in_maintenance)
    }

    fn is_to_be_left(&self, node: &HostName) -> bool {
        self.state.shutdown.is_some() || self.nodes.get(node).is_some_and(Node::is_to_be_left)
    }

    fn is_shutting_down(&self, node: &HostName) -> bool {
        self.nodes.get(node).is_some_and(|node| self.shuts_down(node))
    }

    /// Fixes where the VMs of a machine go when they begin to leave it. They leave in any order, and one must not take
    /// the only place of another.
    fn plan(&mut self, state: &State, machines: &Machines, now: Steady) {
        let is_settled = self.is_settled(now);
        for (name, node) in &mut self.nodes {
            if !node.is_to_be_left() || Canary::PlanNotFollowed.is_on() {
                node.plan = None;
            } else if node.plan.is_none() && is_settled {
                let plan = whatif(state, machines, name).into_iter();
                node.plan = Some(plan.filter_map(|(vm, on)| Some((vm, on.ok()?))).collect());
            }
        }
    }

    /// The planned machine of a VM, if it is still a place for it.
    fn planned(&self, state: &State, machines: &Machines, name: &VmName, moves: bool) -> Option<HostName> {
        let from = self.nodes.get(state.vms[name].placement.node.as_ref()?)?;
        let plan = from.plan.as_ref()?;
        let to = plan.get(name).filter(|to| !moves || state.processor_mismatch(name, to).is_none())?;
        // A partner that was waiting for room before must not make the VM wait too.
        let mut state = Cow::Borrowed(state);
        for partner in state.group(name).1.iter().filter(|vm| !plan.contains_key(*vm)) {
            if state.vms.get(partner).is_some_and(is_waiting) {
                state.to_mut().vms.get_mut(partner)?.requested = Requested::ShutDown;
            }
        }
        choose(&state, &only(machines, to), name, moves).ok()
    }

    /// Whether a machine shuts down so soon that guests have to shut down as well instead of moving.
    fn ends_moves(&self, node: &HostName, now: Steady) -> bool {
        let since = self.nodes.get(node).and_then(|node| node.shuts_down_since);
        since.is_some_and(|since| now >= since + SHUTDOWN_MOVE_MAX)
    }

    /// Notes since when VMs with failures, or that move or are asked to shut down, are as they are.
    fn remember(&mut self, now: Steady) {
        let mut before = std::mem::take(&mut self.unsettled);
        for (name, vm) in &self.state.vms {
            let placement = &vm.placement;
            let is_calm =
                placement.restarts == 0 && placement.failed.is_empty() && placement.failed_moves == 0;
            if is_calm && placement.migration.is_none() && placement.asked.is_none() {
                continue;
            }
            let present = Stage::of(placement);
            let known = before.remove(name).filter(|(stage, _)| *stage == present);
            self.unsettled.insert(name.clone(), known.unwrap_or((present, now)));
        }
    }

    /// For how long such a VM has been as it is. A stage that the draft has made begins now.
    pub(super) fn lasted(&self, name: &VmName, placement: &Placement, now: Steady) -> Duration {
        let known = self.unsettled.get(name).filter(|(stage, _)| *stage == Stage::of(placement));
        known.map_or(Duration::ZERO, |(_, since)| now.since(*since))
    }

    /// Releases fences whose processes are gone, and the former length of leases.
    fn confirm_gone(&self, draft: &mut Draft) {
        for (&session, fence) in &self.state.fenced {
            let is_gone = match self.nodes.get(&fence.node) {
                // It was removed from the cluster, and with it all that ran there.
                Some(node) if !node.is_member => draft.now.steady >= node.until,
                Some(node) => matches!(node.guest(fence.incarnation), Some(Guest::Ended(_))),
                None => false,
            };
            if is_gone {
                draft.add(Step::Gone { session });
            }
        }
        let State { lease_ms, former_lease_ms: former_ms, .. } = self.state;
        if lease_ms != former_ms && draft.now.steady >= self.leases_since + lease_end(former_ms) {
            draft.add(Step::LeaseSettled { former_ms });
        }
    }

    /// Records what the machine of a VM has reported.
    fn follow_reports(&self, draft: &mut Draft, name: &VmName) {
        let placement = &self.state.vms[name].placement;
        let Some(node) = placement.occupies().and_then(|node| self.nodes.get(node)) else { return };
        let (vm, incarnation) = (name.clone(), placement.incarnation);
        let is_silent = draft.now.steady >= node.until;
        let is_brief = node.heard.as_ref().is_some_and(|heard| heard.is_brief);
        match node.guest(incarnation) {
            // The cause comes with the next renewal.
            Some(Guest::Ended(End::Failed)) if is_brief && !is_silent => {}
            Some(Guest::Ended(how)) => {
                draft.add(Step::Ended { vm, incarnation, how });
                if how == End::Failed {
                    draft.add_cause(name, node, incarnation);
                }
            }
            _ if is_silent && !node.is_member => {
                draft.add(Step::Ended { vm, incarnation, how: End::Missing });
            }
            Some(Guest::Running) if !is_silent => draft.add(Step::Started { vm, incarnation }),
            Some(Guest::Frozen) if !is_silent && !draft.is_unfenced(name) => {
                draft.add(Step::Frozen { vm, incarnation })
            }
            Some(Guest::Sending(percent)) if !is_silent => draft.add(Step::Sent { vm, incarnation, percent }),
            _ => {}
        }
        let runs = !is_silent && matches!(node.guest(incarnation), Some(Guest::Running | Guest::Frozen));
        if let Some((at, timeout_s)) = placement.asked.filter(|_| runs && self.spares(&self.state.vms[name]))
            && self.lasted(name, placement, draft.now.steady) >= Duration::from_secs(timeout_s.into())
        {
            draft.add(Step::KeepsRunning((name.clone(), incarnation, at)));
        }
        self.follow_move(draft, name);
        if placement.phase == Phase::Started && self.lasted(name, placement, draft.now.steady) >= STABLE_AFTER
        {
            draft.add(Step::Settled { vm: name.clone(), incarnation });
        }
    }

    /// Ends a move when nobody waits for the guest any more.
    fn follow_move(&self, draft: &mut Draft, name: &VmName) {
        let placement = &self.state.vms[name].placement;
        let Some(migration) = &placement.migration else { return };
        let node = self.nodes.get(&migration.to);
        let has_ended = node.is_none_or(|node| {
            draft.now.steady >= node.until
                || self.shuts_down(node)
                || matches!(node.guest(migration.incarnation), Some(Guest::Ended(_)))
        });
        let is_late =
            migration.listens.is_none() && self.lasted(name, placement, draft.now.steady) >= LISTEN_MAX;
        let is_last_minute =
            placement.node.as_ref().is_some_and(|from| self.ends_moves(from, draft.now.steady));
        let gives_way = migration.listens.is_none()
            && placement.why.returns_to().is_some()
            && self.is_any_going(draft.now.steady);
        if has_ended || is_late || gives_way || is_last_minute || draft.is_unfenced(name) {
            draft.add(Step::NotMoved { vm: name.clone(), incarnation: placement.incarnation });
            if let Some(node) = node {
                draft.add_cause(name, node, migration.incarnation);
            }
        }
    }

    /// Whether most machines have become silent at once. Then it is probably the network, and they will be
    /// back. A room that the storage has given up is lost, however many machines it has.
    fn are_most_silent(&self, now: Steady) -> bool {
        let counts =
            |node: &&Node| node.is_member && !node.is_to_be_left() && now < node.until + MOST_SILENT_WAIT;
        let lit = self.nodes.iter().filter(|(name, _)| !self.storage.dark.contains(*name));
        let counted = lit.map(|(_, node)| node).filter(counts);
        let silent = counted.clone().filter(|node| now >= node.until && node.reach != Reach::Evicted).count();
        silent * 2 > counted.count()
    }

    /// Notices that the machine of a VM is lost.
    fn lose(&self, draft: &mut Draft, name: &VmName) {
        let vm = &draft.state.vms[name];
        let restarts = vm.spec.restart == Restart::Always;
        if vm.placement.phase == Phase::Stopping && !(restarts && vm.is_wanted()) {
            // A guest that was shutting down can complete that if its machine is back soon.
            let timeout =
                self.timeout_s(vm).map_or(SHUTDOWN_MAX, |seconds| Duration::from_secs(seconds.into()));
            let patience = if vm.requested == Requested::ShutDown { timeout } else { Duration::ZERO };
            let node = vm.placement.occupies().and_then(|node| self.nodes.get(node));
            if node.is_some_and(|node| draft.now.steady >= node.until + patience) {
                let incarnation = vm.placement.incarnation;
                draft.add(Step::Abandon { vm: name.clone(), incarnation });
            }
        } else if restarts
            && vm.placement.phase != Phase::Recovery
            && self.is_on_lost_machine(vm, draft.now.steady)
        {
            let incarnation = vm.placement.incarnation;
            draft.add(Step::Lost { vm: name.clone(), incarnation });
        }
    }

    fn is_on_lost_machine(&self, vm: &Vm, now: Steady) -> bool {
        let node = vm.placement.occupies().and_then(|node| self.nodes.get(node));
        node.is_some_and(|node| now >= node.until)
    }

    /// Finds a place for a VM that has none, or whose machine is lost.
    fn place(&self, draft: &mut Draft, machines: &Machines, name: &VmName) {
        let (vm, now) = (draft.state.vms[name].clone(), draft.now.steady);
        let incarnation = vm.placement.incarnation;
        let may_return = !vm.placement.is_gone && !self.is_on_lost_machine(&vm, now);
        let is_due = vm.placement.phase == Phase::Recovery && now >= self.places_from;
        if !vm.is_wanted() || !is_due || may_return {
            return;
        }
        let mut choice = self.choose(&draft.state, machines, name, &vm, now);
        if Canary::FenceWithoutPlace.is_on() {
            choice = choice.or_else(|why| vm.placement.node.clone().ok_or(why));
        }
        draft.add(match choice {
            Ok(on) => Step::Place { vm: name.clone(), after: incarnation, on },
            Err(why) => Step::Wait { vm: name.clone(), incarnation, why },
        });
    }

    fn choose(
        &self,
        state: &State,
        machines: &Machines,
        name: &VmName,
        vm: &Vm,
        now: Steady,
    ) -> Result<HostName, NoPlace> {
        let placement = &vm.placement;
        // Its home may be a machine that it left long ago: only the last one keeps it stopped.
        if let Some(last) = placement.node.as_ref().filter(|last| self.is_in_maintenance(last))
            && (placement.home.as_ref() == Some(last) || placement.why == Reason::Maintenance(last.clone()))
            && state.way_to_leave(name) == Leave::Stop
        {
            return Err(NoPlace::Maintenance(last.clone()));
        }
        if let Some(&pool) = vm.spec.pools.intersection(&self.pools_down).next() {
            return Err(NoPlace::Pool(pool));
        }
        if matches!(placement.why, Reason::Failed(_)) && self.lasted(name, placement, now) < pause(vm) {
            return Err(NoPlace::Pause);
        }
        // The first restarts after a failure are on the same machine.
        let has_failed = placement.restarts > 0 && matches!(placement.why, Reason::Failed(_));
        let same = placement.node.as_ref().filter(|_| has_failed);
        if let Some(Ok(node)) = same.map(|node| choose(state, &only(machines, node), name, false)) {
            return Ok(node);
        }
        match self.planned(state, machines, name, false) {
            Some(node) => Ok(node),
            None => {
                let machines = self.without_reserved(state, machines, name);
                Planner::new(state, &machines).start(name).or_else(NoPlace::last_resort)
            }
        }
    }

    /// The machines without the memory that is planned for VMs which rank before this one, and have yet to leave a
    /// machine that shuts down.
    fn without_reserved<'a>(
        &self,
        state: &State,
        machines: &'a Machines,
        name: &VmName,
    ) -> Cow<'a, Machines> {
        let mut machines = Cow::Borrowed(machines);
        for (from, node) in self.nodes.iter().filter(|(_, node)| self.shuts_down(node)) {
            for (other, to) in node.plan.iter().flatten() {
                let Some(vm) = state.vms.get(other).filter(|vm| vm.is_wanted()) else { continue };
                // One that migrates counts already, a lost one has had its turn, and a group is placed as a whole.
                let is_reserved = vm.placement.occupies() == Some(from)
                    && vm.placement.migration.is_none()
                    && vm.placement.phase != Phase::Recovery
                    && state.rank(other) < state.rank(name)
                    && !state.group(name).1.contains(other);
                if is_reserved && let Some(capacity) = machines.to_mut().get_mut(to) {
                    capacity.memory_mib = capacity.memory_mib.saturating_sub(vm.spec.memory_mib);
                }
            }
        }
        machines
    }

    /// Has a VM leave its machine, with those that run together with it, if it has to run elsewhere.
    fn leave(&self, draft: &mut Draft, machines: &Machines, name: &VmName) {
        let vm = &draft.state.vms[name];
        // A guest that is about to run can still move, unless all machines stop.
        let cannot_move = draft.state.shutdown.is_some()
            || (vm.placement.phase == Phase::Starting && vm.placement.session.is_none());
        if let Some(node) = vm.placement.occupies().filter(|node| cannot_move && self.is_shutting_down(node))
        {
            let (incarnation, why) = (vm.placement.incarnation, Reason::ShutsDown(node.clone()));
            return draft.add(Step::Leave { vm: name.clone(), incarnation, why });
        }
        let runs = |vm: &Vm| vm.is_wanted() && vm.placement.phase == Phase::Started;
        let Some(node) = vm.placement.occupies().filter(|_| runs(vm)) else { return };
        let (together, group) = draft.state.group(name);
        let is_busy =
            |vm: &VmName| matches!(draft.state.vms[vm].placement.phase, Phase::Starting | Phase::Migrate);
        if group.iter().any(is_busy) {
            return; // They are about to run, and leave together then.
        }
        let Some((why, on)) = self.reason_to_leave(&draft.state, machines, name, node, draft.now.steady)
        else {
            return;
        };
        let joins_others = matches!(why, Reason::Rule(rule) if Some(rule) == together);
        let leaving = if joins_others { vec![name.clone()] } else { group };
        let on = on.filter(|on| {
            draft.state.way_to_leave(name) == Leave::Migrate
                && draft.state.processor_mismatch(name, on).is_none()
        });
        let pause = doubling(vm.placement.failed_moves.into());
        if on.is_some() && self.lasted(name, &vm.placement, draft.now.steady) < pause {
            return; // It could not move a moment ago.
        }
        let moving = |vm: &&Vm| vm.placement.migration.is_some() && vm.placement.occupies() == Some(node);
        let moving = draft.state.vms.values().filter(moving).count();
        if on.is_some() && moving > 0 && moving + leaving.len() > MOVES_AT_ONCE {
            return; // Its turn comes when others have left.
        }
        for vm in leaving {
            let (incarnation, why) = (draft.state.vms[&vm].placement.incarnation, why.clone());
            draft.add(match &on {
                Some(on) => Step::Migrate { vm, incarnation, on: on.clone(), why },
                None => Step::Leave { vm, incarnation, why },
            });
        }
    }

    /// Returns why a VM has to leave its machine, and the machine that it can have then. There is none if it is
    /// to be stopped.
    fn reason_to_leave(
        &self,
        state: &State,
        machines: &Machines,
        name: &VmName,
        node: &HostName,
        now: Steady,
    ) -> Option<(Reason, Option<HostName>)> {
        let (vm, way) = (&state.vms[name], state.way_to_leave(name));
        let elsewhere = |machines: &Machines, moves: bool| {
            let mut machines = machines.clone();
            machines.remove(node);
            choose(state, &machines, name, moves)
        };
        let refuge =
            || self.planned(state, machines, name, true).map_or_else(|| elsewhere(machines, true), Ok);
        let is_urgent = self.is_shutting_down(node) && !Canary::MaintenanceHidesShutdown.is_on();
        if self.is_in_maintenance(node) && (way == Leave::Stop || !is_urgent) {
            let on = refuge().ok();
            return (way == Leave::Stop || on.is_some()).then(|| (Reason::Maintenance(node.clone()), on));
        }
        if self.is_to_be_left(node) {
            // A guest that cannot move is shut down, and starts when there is another place.
            let may_move = vm.placement.failed_moves < SHUTDOWN_MOVES_MAX && !self.ends_moves(node, now);
            let on = may_move.then(|| refuge().or_else(NoPlace::last_resort).ok()).flatten();
            return Some((Reason::ShutsDown(node.clone()), on));
        }
        let (together, group) = state.group(name);
        if let Some(rule) = state.broken_rule(name) {
            let on = elsewhere(machines, Some(rule) != together).or_else(NoPlace::last_resort).ok();
            return on.map(|on| (Reason::Rule(rule), Some(on)));
        }
        let failback = state.node_rule(name).filter(|rule| rule.3).map(|rule| rule.1);
        let has_wish = vm.placement.home.is_some() || failback.is_some();
        let runs = |vm: &&VmName| state.vms[*vm].placement.occupies().is_some();
        if !has_wish || way == Leave::Stop || group.iter().find(runs) != Some(name) {
            return None;
        }
        // VMs that have to leave their machine come first.
        if self.is_any_going(now) {
            return None;
        }
        let is_back =
            |name: &HostName| self.nodes.get(name).is_some_and(|node| now >= node.up_since + RETURN_AFTER);
        // The other machine may fail while the guest shuts down.
        let is_safe = || way == Leave::Migrate || restart_in_place(state, machines, name).is_ok();
        let mut back = without_returning(state, machines);
        // A return is not worth the restart of a guest that was meant to migrate.
        back.retain(|to, _| {
            is_back(to) && (way != Leave::Migrate || state.processor_mismatch(name, to).is_none())
        });
        let present = preference(state, name, node);
        let best = || {
            elsewhere(&back, true).ok().filter(|node| preference(state, name, node) >= present && is_safe())
        };
        if let Some(home) = vm.placement.home.as_ref().filter(|home| back.contains_key(*home)) {
            return best().filter(|node| node == home).map(|home| (Reason::Home(home.clone()), Some(home)));
        }
        let is_better = |node: &HostName| failback.is_some_and(|nodes| nodes.get(node).copied() > present);
        let on = back.keys().any(is_better).then(best)?.filter(is_better)?;
        Some((Reason::Failback(on.clone()), Some(on)))
    }
}

impl Node {
    /// Whether VMs have to leave the machine, and none may come.
    pub(super) fn is_to_be_left(&self) -> bool {
        self.in_maintenance || self.shuts_down_since.is_some()
    }

    fn guest(&self, incarnation: Incarnation) -> Option<Guest> {
        self.heard.as_ref()?.guests.get(&incarnation).copied()
    }
}

fn only(machines: &Machines, node: &HostName) -> Machines {
    machines.get(node).map(|capacity| (node.clone(), capacity.clone())).into_iter().collect()
}

/// Pause before the next start of a VM that fails.
fn pause(vm: &Vm) -> Duration {
    let placement = &vm.placement;
    let tries = usize::from(vm.spec.max_restart) + 1;
    doubling((placement.failed.len() * tries + usize::from(placement.restarts)).saturating_sub(1))
}

/// Pause after so many failures in a row.
fn doubling(failures: usize) -> Duration {
    match failures {
        0 => Duration::ZERO,
        failures => (PAUSE_MIN * (1 << (failures - 1).min(8))).min(PAUSE_MAX),
    }
}
