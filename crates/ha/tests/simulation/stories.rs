//! Scenarios in plain sentences, for placement above all. The facts are those that Proxmox publishes of its
//! manager.
//!
//! Each line is one sentence: something that happens, or something that has to be so within ten minutes.
//! "stays" means that nothing changes for three minutes.

use super::faults::Fault;
use super::world::{Event, Speed, World};
use cairn_core::Steady;
use cairn_core::kit::seeds;
use cairn_ha::{Canary, Command, Leave, Phase, Restart, Rule, Spec, VmName};
use cairn_types::HostName;
use std::time::Duration;

/// The manager has noticed what happened after this time.
const NOTICED: Duration = Duration::from_millis(100);
const SOON: Duration = Duration::from_secs(600);
const LONG: Duration = Duration::from_secs(180);

struct Story {
    world: World,
}

/// Tells a story, and panics with the sentence that is not true.
#[track_caller]
fn story(text: &str) {
    let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let words: Vec<&str> = lines[0].split(' ').collect();
    let ["there", "are", count, "machines", rest @ ..] = words.as_slice() else { panic!("'{}'", lines[0]) };
    let memory_gib: u64 = if let ["with", gib, "GiB"] = rest { gib.parse().expect("a number") } else { 64 };
    let speed = Speed { commit_us: (1_000, 5_000), start_us: (100_000, 200_000) };
    let count = count.parse().expect("a number");
    let trace = seeds::is_traced();
    let mut story = Story { world: World::new(1, count, memory_gib * 1_024, speed, trace) };
    story.wait(Duration::from_secs(5));
    for line in &lines[1..] {
        story.world.note(|| format!("== {line}"));
        let result = story.tell(&line.split(' ').collect::<Vec<_>>());
        story.wait(NOTICED);
        if let Err(why) = result.and_then(|()| story.world.failure.clone().map_or(Ok(()), Err)) {
            panic!("'{line}' is not true: {why}");
        }
    }
}

fn vm(text: &str) -> VmName {
    text.parse().expect("a name")
}

fn index(machine: &str) -> usize {
    machine.trim_start_matches('n').parse().expect("a machine")
}

fn names(words: &[&str]) -> Vec<String> {
    words.iter().filter(|word| **word != "and").map(|word| word.trim_end_matches(',').to_owned()).collect()
}

impl Story {
    fn wait(&mut self, time: Duration) {
        self.world.run_until(self.world.now() + time);
    }

    fn ask(&mut self, command: Command) -> Result<(), String> {
        loop {
            match self.world.ask(&command) {
                Some(done) => return done.map(|_| ()).map_err(|refusal| refusal.to_string()),
                None if self.world.failure.is_some() => return Ok(()),
                None => self.wait(Duration::from_millis(100)),
            }
        }
    }

    fn rule(&mut self, rule: Rule) -> Result<(), String> {
        self.ask(Command::AddRule { rule, accepts_moves: true })
    }

    /// Waits until something is so.
    fn soon(&mut self, is_true: impl Fn(&World) -> bool, what: &str) -> Result<(), String> {
        let end = self.world.now() + SOON;
        while !is_true(&self.world) {
            if self.world.now() > end || self.world.failure.is_some() {
                let vms = self.world.monitors.state.vms.get(&vm(what)).map(|vm| &vm.placement);
                return Err(format!("{:?}, {vms:?}", self.world.failure));
            }
            self.wait(Duration::from_millis(100));
        }
        Ok(())
    }

    fn tell(&mut self, words: &[&str]) -> Result<(), String> {
        let runs_on = |world: &World, name: &str, machine: &str| {
            let placement = &world.monitors.state.vms[&vm(name)].placement;
            let node: HostName = machine.parse().expect("a machine");
            placement.phase == Phase::Started && placement.node == Some(node)
        };
        match words {
            ["there", "is", "a", "VM", name, options @ ..] => {
                let mut spec = Spec { memory_mib: 1_024, ..Spec::default() };
                match options {
                    [] => {}
                    ["with", gib, "GiB"] => spec.memory_mib = gib.parse::<u64>().expect("a number") * 1_024,
                    ["with", "priority", priority] => spec.priority = priority.parse().expect("a number"),
                    ["that", "is", "never", "restarted"] => spec.restart = Restart::Never,
                    ["that", "stops", "for", "maintenance"] => spec.leave = Leave::Stop,
                    _ => panic!("{options:?}"),
                }
                self.ask(Command::Create { vm: vm(name), spec })
            }
            [name, "prefers" | "needs", nodes @ ..] => {
                let has_failback = !nodes.ends_with(&["without", "failback"]);
                let nodes = if has_failback { nodes } else { &nodes[..nodes.len() - 2] };
                let nodes = names(nodes).into_iter().enumerate();
                let nodes = nodes.map(|(at, node)| (node.parse().expect("a machine"), -(at as i32)));
                let (vms, is_strict) = ([vm(name)].into(), words[1] == "needs");
                self.rule(Rule::Nodes { vms, nodes: nodes.collect(), is_strict, has_failback })
            }
            [vms @ .., "run", "together"] => {
                self.rule(Rule::Together(names(vms).iter().map(|name| vm(name)).collect()))
            }
            [vms @ .., "run", "apart"] => {
                self.rule(Rule::Apart(names(vms).iter().map(|name| vm(name)).collect()))
            }
            [name, "is", "started"] => self.ask(Command::Start { vm: vm(name) }),
            [name, "is", "shut", "down"] => self.ask(Command::Stop { vm: vm(name), at_once: false }),
            [name, "is", "asked", "to", "shut", "down", "for", seconds, "s"] => {
                self.ask(Command::AskToShutDown((vm(name), seconds.parse().expect("a number"))))
            }
            [name, "ignores", "its", "button"] => {
                let all = self.world.machines.iter_mut().flat_map(|machine| machine.vms.values_mut());
                all.filter(|it| it.vm == vm(name)).for_each(|it| it.hears_from = Steady(u64::MAX));
                Ok(())
            }
            [name, "powers", "off"] => {
                for machine in 0..self.world.machines.len() {
                    let found = self.world.machines[machine].vms.iter().find(|(_, it)| it.vm == vm(name));
                    if let Some((&incarnation, _)) = found {
                        self.world.line.after_us(1, Event::PowersOff { machine, incarnation });
                    }
                }
                Ok(())
            }
            [machine, "loses", "power"] => {
                self.world.begin(Fault::Power(index(machine)));
                Ok(())
            }
            [machine, "has", "power"] => {
                self.world.end(Fault::Power(index(machine)));
                Ok(())
            }
            [machine, "shuts", "down"] => {
                self.world.begin(Fault::ShutDown(index(machine)));
                let is_off = |world: &World| !world.machines[index(machine)].is_on;
                self.soon(is_off, machine)
            }
            [machine, "is", "in", "maintenance"] => {
                self.world.begin(Fault::Maintenance(index(machine)));
                Ok(())
            }
            [machine, "is", "back", "from", "maintenance"] => {
                self.world.end(Fault::Maintenance(index(machine)));
                Ok(())
            }
            [name, "fails"] => {
                self.world.crash(&vm(name));
                Ok(())
            }
            [name, "runs", "on", machine] => self.soon(|world| runs_on(world, name, machine), name),
            [name, "stays", "on", machine] => {
                let incarnation = self.world.monitors.state.vms[&vm(name)].placement.incarnation;
                self.wait(LONG);
                let now = &self.world.monitors.state.vms[&vm(name)].placement;
                let stayed = now.incarnation == incarnation && runs_on(&self.world, name, machine);
                stayed.then_some(()).ok_or(format!("{now:?}"))
            }
            [name, "waits", "until" | "for", ..] => {
                let reason = words[1..].join(" ");
                let waits = |world: &World| {
                    let waits_for = &world.monitors.state.vms[&vm(name)].placement.waits_for;
                    waits_for.as_ref().is_some_and(|waits_for| waits_for.to_string() == reason)
                };
                self.soon(waits, name)
            }
            [name, "moves", "to", machine] => {
                let starts = self.world.starts.len();
                self.ask(Command::Migrate { vm: vm(name), to: machine.parse().expect("a machine") })?;
                self.soon(|world| runs_on(world, name, machine), name)?;
                let moved = self.world.moves > 0 && self.world.starts.len() == starts + 1;
                moved.then_some(()).ok_or_else(|| "it was restarted".to_owned())
            }
            ["one", "guest", "has", "moved"] => {
                let moves = self.world.moves;
                (moves == 1).then_some(()).ok_or_else(|| format!("{moves} have"))
            }
            [name, "is", phase] => {
                let is_so =
                    |world: &World| world.monitors.state.vms[&vm(name)].placement.phase.to_string() == *phase;
                self.soon(is_so, name)
            }
            _ => panic!("nobody knows what this means"),
        }
    }
}

#[test]
fn the_highest_priority_that_is_up_wins() {
    story(
        "there are 3 machines
         there is a VM web
         web prefers n2, n1, n0
         web is started
         web runs on n2
         n2 loses power
         web runs on n1
         n1 has power
         n2 has power
         web runs on n2
         web stays on n2",
    );
}

fn a_deaf_guest_keeps_its_power_until_it_is_told_otherwise() {
    for end in [
        "web powers off\n web is stopped",
        "web is shut down\n web is stopped",
        "web is asked to shut down for 86400 s\n n0 shuts down\n web is stopped",
    ] {
        story(&format!(
            "there are 3 machines
             there is a VM web
             web needs n0
             web is started
             web runs on n0
             web ignores its button
             web is asked to shut down for 150 s
             web is stopping
             web runs on n0
             web stays on n0
             {end}"
        ));
    }
}

#[test]
fn a_guest_that_is_only_asked_to_shut_down_is_not_killed() {
    a_deaf_guest_keeps_its_power_until_it_is_told_otherwise();
    for &canary in Canary::OF_DEAF_GUESTS {
        Canary::set(Some(canary));
        let outcome = std::panic::catch_unwind(a_deaf_guest_keeps_its_power_until_it_is_told_otherwise);
        Canary::set(None);
        assert!(outcome.is_err(), "{canary:?} is not found");
    }
}

#[test]
fn a_vm_stays_without_failback() {
    story(
        "there are 3 machines
         there is a VM web
         web prefers n0, n1 without failback
         web is started
         web runs on n0
         n0 loses power
         web runs on n1
         n0 has power
         web stays on n1",
    );
}

#[test]
fn a_strict_rule_is_never_broken() {
    story(
        "there are 3 machines
         there is a VM web
         web needs n0
         web is started
         web runs on n0
         n0 loses power
         web waits for a machine that rule 1 allows
         n0 has power
         web runs on n0",
    );
}

#[test]
fn a_rule_that_is_not_strict_allows_others_in_need() {
    story(
        "there are 3 machines
         there is a VM web
         web prefers n0
         web is started
         web runs on n0
         n0 loses power
         web is started
         web runs on n1
         n0 has power
         web runs on n0",
    );
}

#[test]
fn one_restart_in_place_then_one_relocation_then_an_error() {
    story(
        "there are 3 machines
         there is a VM web
         web prefers n0, n1
         web is started
         web runs on n0
         web fails
         web runs on n0
         web fails
         web runs on n1
         web fails
         web runs on n1
         web fails
         web is error
         web is started
         web runs on n0",
    );
}

#[test]
fn without_another_machine_a_vm_is_tried_again_where_it_failed() {
    story(
        "there are 3 machines
         there is a VM web
         web needs n0
         web is started
         web runs on n0
         web fails
         web runs on n0
         web fails
         web runs on n0
         web fails
         web runs on n0
         web fails
         web is error",
    );
}

#[test]
fn failures_are_forgotten_after_a_while() {
    story(
        "there are 3 machines
         there is a VM web
         web needs n0, n1
         web is started
         web runs on n0
         web fails
         web runs on n0
         web stays on n0
         web fails
         web runs on n0",
    );
}

#[test]
fn vms_leave_for_maintenance_and_return() {
    story(
        "there are 3 machines
         there is a VM web
         there is a VM db that stops for maintenance
         web prefers n0 without failback
         db needs n0
         web is started
         db is started
         web runs on n0
         db runs on n0
         n0 is in maintenance
         web runs on n1
         db waits for the end of the maintenance of n0
         n0 loses power
         web stays on n1
         n0 has power
         n0 is back from maintenance
         web runs on n0
         db runs on n0",
    );
}

#[test]
fn vms_leave_a_machine_that_shuts_down_and_return() {
    story(
        "there are 3 machines
         there is a VM web
         there is a VM db that stops for maintenance
         there is a VM disk
         web prefers n0 without failback
         db prefers n0 without failback
         disk needs n0
         web is started
         db is started
         disk is started
         web runs on n0
         db runs on n0
         disk runs on n0
         n0 shuts down
         web runs on n2
         one guest has moved
         db runs on n1
         disk waits for a machine that rule 3 allows
         n0 has power
         disk runs on n0
         web runs on n0
         db stays on n1",
    );
}

#[test]
fn a_vm_that_has_failed_returns_like_any_other() {
    story(
        "there are 3 machines
         there is a VM web
         web prefers n0 without failback
         web is started
         web runs on n0
         n0 is in maintenance
         web runs on n1
         web fails
         web runs on n1
         n0 is back from maintenance
         web runs on n0",
    );
}

#[test]
fn a_vm_moves_while_it_runs_and_stays_there() {
    story(
        "there are 3 machines
         there is a VM web
         web is started
         web runs on n0
         web moves to n1
         web stays on n1
         n1 loses power
         web runs on n0",
    );
}

#[test]
fn vms_that_run_together_move_together() {
    story(
        "there are 3 machines with 4 GiB
         there is a VM web with 2 GiB
         there is a VM db with 2 GiB
         there is a VM other with 3 GiB
         web and db run together
         other needs n1
         other is started
         other runs on n1
         web is started
         db is started
         web runs on n0
         db runs on n0
         n0 loses power
         web runs on n2
         db runs on n2
         n2 is in maintenance
         web stays on n2",
    );
}

#[test]
fn a_new_rule_moves_those_that_break_it() {
    story(
        "there are 3 machines
         there is a VM a with priority 2
         there is a VM b with priority 1
         there is a VM c
         a is started
         a runs on n0
         b is started
         b runs on n1
         c is started
         c runs on n2
         a and b run together
         b runs on n0
         a stays on n0
         b needs n2
         a runs on n2
         b runs on n2
         b and c run apart
         c runs on n0
         a stays on n2",
    );
}

#[test]
fn vms_that_run_apart_wait_for_a_machine_of_their_own() {
    story(
        "there are 3 machines
         there is a VM a with priority 3
         there is a VM b with priority 2
         there is a VM c with priority 1
         a, b and c run apart
         a is started
         b is started
         c is started
         a runs on n0
         b runs on n1
         c runs on n2
         n0 loses power
         a waits for a machine that rule 1 allows
         n0 has power
         a runs on n0",
    );
}

#[test]
fn a_guest_that_shuts_down_by_itself_is_not_started_again() {
    story(
        "there are 3 machines
         there is a VM web
         there is a VM batch that is never restarted
         web is started
         batch is started
         web runs on n0
         batch runs on n1
         web is shut down
         web is stopped
         n0 loses power
         n0 has power
         web is stopped
         batch fails
         batch is stopped",
    );
}
