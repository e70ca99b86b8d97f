//! Takes the cluster at its word: loses a machine when health is OK, stops one when that is called safe, and shuts all
//! of them down.

use super::CANARY_SEEDS;
use super::faults::Fault;
use super::hosts::{Service, bridges, features};
use super::plan::{finish, prepare, rules, vm};
use super::world::{Event, Speed, World, name};
use cairn_core::kit::Rng;
use cairn_core::kit::seeds;
use cairn_ha::health::{problems, stop_risks};
use cairn_ha::{Canary, Command, Halt, Leave, Restart, Spec, Vm, VmName};
use cairn_types::PoolId;
use std::collections::BTreeMap;
use std::time::Duration;

const VMS: usize = 6;
const ROUNDS: usize = 5;
/// Longest time that an agent holds up the shutdown of its machine.
const SHUTDOWN_S: u64 = 150;
/// Longest time until VMs run again. A frozen guest uses up its time to shut down first.
const RETURN_S: u64 = 240;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Trial {
    Loss,
    Stop,
    Shutdown,
}

const MIXED: &[Trial] = &[Trial::Loss, Trial::Loss, Trial::Stop, Trial::Stop, Trial::Shutdown];

impl World {
    fn wait_ms(&mut self, range: (u64, u64)) {
        let ms = self.draw(range);
        self.run_until(self.now() + Duration::from_millis(ms));
    }

    /// Fails unless `lacks` has nothing to say within so many seconds.
    fn expect(&mut self, seconds: u64, promise: &str, lacks: impl Fn(&World) -> Option<String>) {
        for _ in 0..seconds {
            if self.failure.is_some() || lacks(self).is_none() {
                return;
            }
            self.wait_ms((1_000, 1_000));
        }
        if let Some(what) = lacks(self) {
            self.fail(format!("{promise}, but {what}"));
        }
    }

    fn expect_service(&mut self, promise: &str, wanted: &[(VmName, Service)]) {
        self.expect(RETURN_S, promise, |world| {
            wanted.iter().find_map(|(vm, wanted)| {
                let found = world.service(vm);
                let is_kept = found
                    .is_some_and(|it| it.has_network >= wanted.has_network && it.has_kvm >= wanted.has_kvm);
                (!is_kept).then(|| format!("{vm} has {found:?}: {}", world.monitors.state.vms[vm].describe()))
            })
        });
    }

    fn wanted(&self, test: impl Fn(&Vm) -> bool) -> Vec<VmName> {
        let all = self.monitors.state.vms.iter();
        all.filter(|(_, vm)| vm.is_wanted() && test(vm)).map(|(name, _)| name.clone()).collect()
    }

    fn lose_if_healthy(&mut self, machine: usize) -> &'static str {
        let now = self.machines[0].clock.now(self.now()).wall;
        let is_ok =
            self.view().is_some_and(|(state, machines)| problems(&state, machines.as_ref(), now).is_empty());
        let loss = if self.rng.permille(600) { Fault::Power(machine) } else { Fault::Isolate(machine) };
        let protected = self.wanted(|vm| vm.spec.restart == Restart::Always).into_iter();
        let wanted: Vec<_> = protected.map(|vm| (vm, Service { has_network: true, has_kvm: true })).collect();
        self.begin(loss);
        // On a machine that is cut off, only the kernel is left to silence the guests.
        self.begin(Fault::PauseAgent(machine));
        self.machines[machine].vms.values_mut().for_each(|process| process.guard.is_paused = true);
        self.wait_ms((10_000, 10_000));
        if is_ok {
            self.expect_service("health was OK", &wanted);
        }
        if is_ok { "losses with health OK" } else { "losses after a warning" }
    }

    fn stop_if_safe(&mut self, machine: usize) -> &'static str {
        let node = name(machine);
        if self
            .view()
            .is_none_or(|(state, machines)| stop_risks(&state, machines.as_ref()).contains_key(&node))
        {
            return "stops refused";
        }
        let there = self.wanted(|vm| vm.placement.occupies() == Some(&node));
        let wanted: Vec<_> = there.iter().map(|vm| (vm.clone(), self.service_on(machine, vm))).collect();
        let stop = if self.rng.permille(500) { Fault::Power(machine) } else { Fault::ShutDown(machine) };
        self.begin(stop);
        self.expect(RETURN_S, "it was safe to stop", |world| {
            world.machines[machine].is_on.then(|| "it stays on".into())
        });
        self.expect_service("it was safe to stop", &wanted);
        if wanted.is_empty() { "stops without VMs" } else { "stops with VMs" }
    }

    fn shut_down_all(&mut self) -> &'static str {
        (0..VMS).for_each(|index| self.halt(&vm(index), None));
        // Earlier faults have cut these off.
        let gone = |vm: &VmName| {
            self.machines.iter().flat_map(|it| it.vms.values()).all(|it| it.vm != *vm || it.is_killed)
        };
        self.dirty.retain(|vm| !gone(vm));
        let wanted = self.wanted(|vm| vm.spec.restart == Restart::Always || vm.condition() == "running");
        let is_asked = self.rng.permille(400) && self.ask(&Command::ShutDownAll(90)).is_some();
        if is_asked {
            self.expect(SHUTDOWN_S, "the cluster was shut down", |world| {
                world
                    .monitors
                    .state
                    .vms
                    .iter()
                    .find(|(_, vm)| !vm.placement.is_gone)
                    .map(|(vm, _)| format!("{vm} runs"))
            });
        }
        let spread_s = [0, 1, if is_asked { 100 } else { 20 }][self.rng.below(3) as usize];
        for machine in 0..self.machines.len() {
            let stop = if is_asked && self.rng.permille(500) {
                Fault::Power(machine)
            } else {
                Fault::ShutDown(machine)
            };
            let after = self.draw((0, spread_s * 1_000_000));
            self.after(after, Event::Fault(stop));
        }
        self.expect(SHUTDOWN_S, "all machines were shut down", |world| {
            let on = world.machines.iter().find(|it| it.is_on).map(|it| format!("{} stays on", it.name));
            on.or(world.dirty.first().map(|vm| format!("{vm} lost its power")))
        });
        self.heal_hosts();
        self.end(Fault::PowerAll);
        self.wait_ms((41_000, 41_000));
        self.heal();
        let wanted: Vec<_> =
            wanted.into_iter().map(|vm| (vm, Service { has_network: true, has_kvm: true })).collect();
        self.expect_service("the power is back", &wanted);
        if is_asked { "shutdowns by command" } else { "shutdowns by signal" }
    }

    fn heal_hosts(&mut self) {
        (0..self.machines.len()).for_each(|machine| self.refit(machine, 32_768, 0));
    }

    /// Repairs the faults of a round, and starts the VMs that they have stopped.
    fn restore(&mut self) {
        (0..VMS).for_each(|index| self.end(Fault::PauseVm(index)));
        self.heal();
        (0..VMS).for_each(|index| self.halt(&vm(index), None));
        self.wait_ms((10_000, 10_000));
        (0..VMS).for_each(|index| drop(self.ask(&Command::Start { vm: vm(index) })));
    }
}

fn spec(rng: &mut Rng) -> Spec {
    Spec {
        memory_mib: 1_024 * rng.between(1, 3),
        pools: [PoolId(1)].into(),
        bridges: bridges(rng, 500),
        needs: features(rng, 250),
        priority: rng.below(3) as i32,
        restart: if rng.permille(60) { Restart::Never } else { Restart::Always },
        leave: [Leave::Stop, Leave::Restart, Leave::Migrate, Leave::Migrate][rng.below(4) as usize],
        ..Spec::default()
    }
}

/// Runs one seed, and counts what it has tried.
fn run(seed: u64, trials: &[Trial], trace: bool, tried: &mut BTreeMap<&'static str, u64>) -> Option<String> {
    let mut rng = Rng::fork(seed, "promises");
    let machines = rng.between(3, 5) as usize;
    let speed = Speed { commit_us: (500, 30_000), start_us: (500, 300_000) };
    let mut world = World::new(seed, machines, 0, speed, trace);
    world.has_deaf_guests = false;
    // Nothing starts before the machines have memory.
    prepare(&mut world, VMS, &rules(&mut rng, machines), &mut rng);
    for index in 0..VMS {
        let spec = spec(&mut rng);
        world.note(|| format!("vm{index} has {spec:?}"));
        world.ask(&Command::Set { vm: vm(index), spec }).expect("a leader").expect("accepted");
    }
    for _ in 0..ROUNDS {
        let bad = rng.below(3);
        (0..machines).for_each(|machine| world.refit(machine, 1_024 * rng.between(4, 12), bad));
        world.wait_ms((0, 70_000));
        let (machine, other) = (rng.below(machines as u64) as usize, rng.below(machines as u64) as usize);
        let halt = [Halt::Panicked, Halt::OutOfSpace, Halt::Unfenced, Halt::Unfenced][rng.below(4) as usize];
        let trial = trials[rng.below(trials.len() as u64) as usize];
        match rng.below(5) {
            0 => world.halt(&vm(rng.below(VMS as u64) as usize), Some(halt)),
            1 => world.refit(other, 1_024 * rng.between(4, 12), 4),
            // Maintenance has a health check of its own.
            2 if trial != Trial::Loss => world.begin(Fault::Maintenance(other)),
            _ => {}
        }
        // The next renewals tell the leader.
        world.wait_ms((1_500, 6_000));
        let what = match trial {
            Trial::Loss => world.lose_if_healthy(machine),
            Trial::Stop => world.stop_if_safe(machine),
            Trial::Shutdown => world.shut_down_all(),
        };
        *tried.entry(what).or_default() += 1;
        if world.failure.is_some() {
            return world.failure;
        }
        world.restore();
    }
    world.heal_hosts();
    finish(&mut world, VMS);
    world.failure
}

#[test]
fn health_and_safe_to_stop_keep_their_promises() {
    let mut tried = BTreeMap::new();
    if seeds::is_replay() {
        return assert_eq!(run(seeds::first(1), MIXED, seeds::is_traced(), &mut tried), None);
    }
    let (first, seeds) = (seeds::first(1), seeds::runs(100));
    let failed = (first..first + seeds)
        .filter_map(|seed| Some(format!("seed {seed}: {}", run(seed, MIXED, false, &mut tried)?)));
    let failed: Vec<String> = failed.take(10).collect();
    println!("{seeds} seeds from {first} on: {tried:?}");
    assert!(failed.is_empty(), "{failed:#?}\nreplay with CAIRN_SEED and --no-capture");
    assert!(tried.len() == 7 && tried.values().all(|count| *count > seeds / 10), "some cases are too rare");
}

#[test]
fn a_lost_answer_to_the_receiver_of_a_guest_breaks_no_promise() {
    for seed in [5_500_320, 5_500_352] {
        assert_eq!(run(seed, MIXED, false, &mut BTreeMap::new()), None, "seed {seed}");
    }
}

#[test]
fn a_waiting_vm_does_not_take_the_planned_place_of_one_that_leaves() {
    assert_eq!(run(1_500_907_072, MIXED, false, &mut BTreeMap::new()), None);
}

#[test]
fn a_vm_does_not_wait_for_the_maintenance_of_a_machine_that_it_left_earlier() {
    assert_eq!(run(1_501_907_158, MIXED, false, &mut BTreeMap::new()), None);
}

#[test]
fn a_killed_sender_of_a_guest_needs_no_fence() {
    assert_eq!(run(1_600_002_073, MIXED, false, &mut BTreeMap::new()), None);
}

fn hold(seeds: &[u64]) {
    let failure = |&seed| Some((seed, run(seed, MIXED, false, &mut BTreeMap::new())?));
    assert_eq!(seeds.iter().filter_map(failure).collect::<Vec<_>>(), []);
}

#[test]
fn a_vm_that_restarts_to_return_keeps_a_place() {
    hold(&[1_610_000_630, 1_610_001_423, 1_610_005_782, 1_650_002_296, 1_650_005_029, 1_650_005_396]);
}

#[test]
fn health_counts_a_relocated_vm_at_its_next_place() {
    hold(&[1_650_003_322, 1_650_004_912]);
}

#[test]
fn a_return_takes_no_memory_from_the_vms_of_a_machine_that_has_just_failed() {
    hold(&[1_610_002_997, 1_650_003_877]);
}

#[test]
fn a_vm_that_leaves_does_not_wait_for_a_partner_that_did_not_run() {
    hold(&[1_650_000_092]);
}

#[test]
fn a_guest_that_was_killed_before_a_shutdown_is_not_its_fault() {
    hold(&[1_650_000_858]);
}

#[test]
fn broken_promises_are_found() {
    for &canary in Canary::OF_HOSTS.iter().rev() {
        let (trial, promise) = match canary {
            Canary::StopIgnoresVms | Canary::FlawsIgnored => (Trial::Stop, "it was safe to stop"),
            Canary::StorageStopsFirst | Canary::MaintenanceHidesShutdown | Canary::PressOnce => {
                (Trial::Shutdown, "all machines were shut down")
            }
            Canary::RunUnfenced => (Trial::Loss, "two guests"),
            _ => (Trial::Loss, "health was OK"),
        };
        Canary::set(Some(canary));
        let fails = |seed| {
            Some((
                seed,
                run(seed, &[trial], false, &mut BTreeMap::new()).filter(|it| it.starts_with(promise))?,
            ))
        };
        let found = (1..=CANARY_SEEDS).find_map(fails);
        Canary::set(None);
        let (seed, what) = found.unwrap_or_else(|| panic!("{canary:?} was not found"));
        println!("{canary:?}: seed {seed}: {what}");
        assert_eq!(run(seed, &[trial], false, &mut BTreeMap::new()), None, "without {canary:?}");
    }
}
