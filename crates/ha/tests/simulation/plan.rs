//! What happens in a run: VMs, rules and faults, all from the seed.

use super::faults::Fault;
use super::machine::Machine;
use super::world::{Event, Speed, World, name};
use cairn_core::Steady;
use cairn_core::kit::Rng;
use cairn_ha::{Command, Leave, Phase, Rule, Spec, VmName};
use cairn_types::PoolId;
use std::collections::BTreeSet;
use std::time::Duration;

/// Faults begin after the VMs have been started.
const CALM: Duration = Duration::from_secs(20);
/// Longest time until everything is well after the last fault. It has room for a guest that does not shut
/// down, for the wait when most machines are silent, and for pauses between restarts.
const HEAL_MAX: Duration = Duration::from_secs(1_200);
/// Nothing may change any more for so long. It is longer than a machine has to be up before VMs return to it.
const QUIET: Duration = Duration::from_secs(100);

/// Faults that a run may have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Profile {
    Everything,
    /// Only the switch.
    Switch,
    /// Machines that are cut off or paused, mostly for about as long as their lease.
    Narrow,
}

pub fn vm(index: usize) -> VmName {
    format!("vm{index}").parse().expect("a name")
}

impl World {
    /// Why it is not the case that every VM runs once, where the monitors have it, and nothing is left over.
    pub fn is_unwell(&self, vms: usize) -> Option<String> {
        let state = &self.monitors.state;
        if !state.fenced.is_empty() {
            return Some(format!("not confirmed: {:?}", state.fenced));
        }
        for index in 0..vms {
            let found = &state.vms[&vm(index)];
            let place = (found.placement.node.clone(), found.placement.incarnation);
            let runs = |machine: &Machine| {
                let mut there = machine.on_network(self.now()).filter(|(_, process)| process.vm == vm(index));
                there.any(|(incarnation, _)| place == (Some(machine.name.clone()), incarnation))
            };
            if found.placement.phase != Phase::Started || !self.machines.iter().any(runs) {
                return Some(format!("vm{index} does not run: {found:?}"));
            }
        }
        let processes: usize = self.machines.iter().map(|machine| machine.vms.len()).sum();
        (processes != vms).then(|| format!("{processes} processes for {vms} VMs"))
    }
}

/// Creates the VMs, waits for a leader, and starts them.
pub fn prepare(world: &mut World, vms: usize, rules: &[Rule], rng: &mut Rng) {
    while world.monitors.leader().is_none() && world.failure.is_none() {
        world.run_until(world.now() + Duration::from_millis(100));
    }
    for index in 0..vms {
        let spec = Spec {
            memory_mib: 1_024,
            pools: [PoolId(1)].into(),
            bridges: ["br0".to_owned()].into(),
            priority: rng.below(3) as i32,
            leave: match rng.below(5) {
                0 => Leave::Stop,
                1 => Leave::Restart,
                _ => Leave::Migrate,
            },
            ..Spec::default()
        };
        world.ask(&Command::Create { vm: vm(index), spec }).expect("a leader").expect("accepted");
    }
    for rule in rules {
        let command = Command::AddRule { rule: rule.clone(), accepts_moves: false };
        world.ask(&command).expect("a leader").expect("accepted");
    }
    for index in 0..vms {
        world.ask(&Command::Start { vm: vm(index) }).expect("a leader").expect("accepted");
    }
}

pub fn rules(rng: &mut Rng, machines: usize) -> Vec<Rule> {
    let nodes = |indices: &[usize]| {
        indices.iter().enumerate().map(|(at, &index)| (name(index), -(at as i32))).collect()
    };
    let all = [
        Rule::Apart([vm(0), vm(1)].into()),
        Rule::Together([vm(2), vm(3)].into()),
        Rule::Nodes {
            vms: BTreeSet::from([vm(4)]),
            nodes: nodes(&[0, machines - 1]),
            is_strict: true,
            has_failback: rng.permille(500),
        },
        Rule::Nodes {
            vms: BTreeSet::from([vm(2), vm(5)]),
            nodes: nodes(&[1, 2]),
            is_strict: false,
            has_failback: rng.permille(700),
        },
    ];
    all.into_iter().filter(|_| rng.permille(600)).collect()
}

fn narrow_fault(rng: &mut Rng, machines: usize, vms: usize) -> (Fault, Duration) {
    let (machine, vm) = (rng.below(machines as u64) as usize, rng.below(vms as u64) as usize);
    let fault = match rng.below(9) {
        0 => Fault::IsolateFromMachines(machine),
        1 | 2 => Fault::IsolateLeader,
        3 | 4 => Fault::PauseMachine(machine),
        5 => Fault::PauseAgent(machine),
        6 => Fault::PauseVm(vm),
        7 => Fault::KillAgent(machine),
        _ => Fault::Clog(machine),
    };
    let ms = if rng.permille(150) { rng.between(10_000, 40_000) } else { rng.between(2_000, 8_000) };
    (fault, Duration::from_millis(ms))
}

fn fault(rng: &mut Rng, machines: usize, vms: usize) -> (Fault, Duration) {
    let (machine, vm) = (rng.below(machines as u64) as usize, rng.below(vms as u64) as usize);
    let other = (machine + 1 + rng.below(machines as u64 - 1) as usize) % machines;
    let fault = match rng.below(25) {
        0 | 1 => Fault::Power(machine),
        2 => Fault::PowerAll,
        3 | 4 => Fault::PauseMachine(machine),
        5 | 6 => Fault::PauseAgent(machine),
        7 => Fault::KillAgent(machine),
        8 | 9 => Fault::PauseVm(vm),
        10 => Fault::KillVm(vm),
        11 => Fault::Crash(vm),
        12 => Fault::OneWay(machine, other),
        13 => Fault::Isolate(machine),
        14 | 15 => Fault::IsolateFromMachines(machine),
        16 | 17 => Fault::IsolateLeader,
        18 => Fault::Switch,
        19 => Fault::Clog(machine),
        20 => Fault::Rough,
        21 => Fault::Maintenance(machine),
        22 => Fault::Stop(vm),
        23 => Fault::ShutDown(machine),
        _ => Fault::Lease,
    };
    let is_pause = matches!(fault, Fault::PauseMachine(_) | Fault::PauseAgent(_) | Fault::PauseVm(_));
    let ms = match rng.below(100) {
        0..50 => rng.between(100, 5_000),
        50..98 => rng.between(2_500, 30_000),
        _ if is_pause => rng.between(3_600_000, 8_000_000),
        _ => rng.between(30_000, 200_000),
    };
    (fault, Duration::from_millis(ms))
}

/// The result of a run.
pub struct Outcome {
    pub failure: Option<String>,
    pub faults: u64,
    pub writes: u64,
    pub moves: u64,
}

/// Runs one seed.
pub fn run(seed: u64, profile: Profile, trace: bool) -> Outcome {
    let mut rng = Rng::fork(seed, "plan");
    let machines = rng.between(3, 5) as usize;
    let vms = 6;
    let (commit, start) = (rng.between(1_000, 30_000), rng.between(1_000, 300_000));
    let speed = Speed { commit_us: (500, commit), start_us: (500, start) };
    let memory_mib = if rng.permille(700) { 16_384 } else { 6_144 };
    let mut world = World::new(seed, machines, memory_mib, speed, trace);
    let rules = rules(&mut rng, machines);
    prepare(&mut world, vms, &rules, &mut rng);
    world.run_until(world.now() + CALM);
    let before = world.monitors.state.last_incarnation;
    let faults = rng.between(3, 14);
    let mut end = world.now();
    for _ in 0..faults {
        let (fault, length) = match profile {
            Profile::Everything => fault(&mut rng, machines, vms),
            Profile::Narrow => narrow_fault(&mut rng, machines, vms),
            Profile::Switch => (Fault::Switch, Duration::from_millis(rng.between(100, 100_000))),
        };
        let at = world.now() + Duration::from_millis(rng.between(0, 60_000));
        world.line.at(at, Event::Fault(fault));
        world.line.at(at + length, Event::Ends(fault));
        end = end.max(at + length);
        if profile != Profile::Switch {
            // It is under way when the fault begins or ends.
            let near = if rng.permille(700) { at } else { at + length };
            let begins = Steady(near.0.saturating_sub(rng.between(0, 1_500_000))).max(world.now());
            let moves = Fault::Migrate(rng.below(vms as u64) as usize, rng.below(machines as u64) as usize);
            world.line.at(begins, Event::Fault(moves));
            if rng.permille(100) {
                world.line.at(begins + Duration::from_millis(rng.between(0, 2_000)), Event::Ends(moves));
            }
        }
    }
    world.run_until(end + Duration::from_secs(1));
    finish(&mut world, vms);
    if profile == Profile::Switch && world.monitors.state.last_incarnation != before {
        world.fail("a VM was restarted because of the switch".into());
    }
    Outcome { failure: world.failure, faults, writes: world.disks.writes, moves: world.moves }
}

/// Repairs everything, and waits until all is well and stays as it is.
pub fn finish(world: &mut World, vms: usize) {
    world.heal();
    let healed = world.now();
    let mut is_started = false;
    loop {
        world.run_until(world.now() + Duration::from_secs(5));
        if world.failure.is_some() {
            return;
        }
        if !is_started {
            // A VM that has failed too often waits for its owner. All others have to run by themselves.
            let has_failed = |index| world.monitors.state.vms[&vm(index)].placement.phase == Phase::Error;
            let waits = |index: &usize| has_failed(*index) || world.stopped.contains(index);
            let waiting: Vec<usize> = (0..vms).filter(waits).collect();
            is_started = waiting.iter().all(|&index| world.ask(&Command::Start { vm: vm(index) }).is_some());
            continue;
        }
        let unwell = world.is_unwell(vms);
        if unwell.is_none() && world.now() > world.monitors.last_change + QUIET {
            return;
        }
        if world.now() > healed + HEAL_MAX {
            let what = unwell.unwrap_or_else(|| "VMs do not stop moving".into());
            return world.fail(what);
        }
    }
}

/// The time from the death of a VM's machine until it runs elsewhere. `leads` says whether that machine leads
/// the monitors.
pub fn failover(seed: u64, leads: bool) -> Duration {
    let mut rng = Rng::fork(seed, "plan");
    // A commit of three monitors, and the start of a QEMU process.
    let speed = Speed { commit_us: (1_000, 20_000), start_us: (80_000, 250_000) };
    let mut world = World::new(seed, 3, 16_384, speed, false);
    prepare(&mut world, 3, &[Rule::Apart([vm(0), vm(1), vm(2)].into())], &mut rng);
    world.run_until(world.now() + CALM + Duration::from_millis(rng.below(5_000)));
    // The rule has spread the VMs. Without it, the one that loses its machine has a place.
    world.ask(&Command::RemoveRule { rule: cairn_ha::RuleId(1) }).expect("a leader").expect("accepted");
    let leader = world.monitors.leader().expect("there is one");
    let lost = if leads { leader } else { (leader + 1) % 3 };
    let died: Steady = world.now();
    world.begin(Fault::Power(lost));
    let count = world.starts.len();
    while world.starts.len() == count {
        assert!(world.now() < died + Duration::from_secs(60), "seed {seed}: no failover");
        world.run_until(world.now() + Duration::from_millis(10));
    }
    assert_eq!(world.failure, None);
    world.starts[count].0.since(died)
}
