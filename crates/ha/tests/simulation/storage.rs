//! Lasting faults between machines and the OSDs, while all machines reach the monitors.

use super::world::{Event, STORAGE, Speed, World, name};
use cairn_core::kit::network::HostId;
use cairn_core::kit::seeds;
use cairn_ha::manager::{self, Storage};
use cairn_ha::{Canary, Command, Halt, Incarnation, Spec, Status, VmName, agent};
use cairn_types::{PathFault, PathProbe, PoolId, SocketAddrs};
use std::time::Duration;

impl World {
    fn is_cut_from_storage(&self, machine: usize) -> bool {
        let (machine, storage) = (HostId(machine as u16), HostId(STORAGE as u16));
        self.network.is_cut(machine, storage) || self.network.is_cut(storage, machine)
    }

    pub fn probe(&mut self, machine: usize, addr: SocketAddrs) {
        let is_cut = self.is_cut_from_storage(machine);
        let probe = if is_cut { PathProbe::Failed(PathFault::Unanswered) } else { PathProbe::CLEAN };
        self.after(
            if is_cut { 525_000 } else { 3_000 },
            Event::ToAgent { machine, event: agent::Event::Probed(addr, probe) },
        );
    }

    pub fn tell_storage(&mut self) {
        let serving = (!self.monitors.pools_down).then_some(PoolId(1)).into_iter().collect();
        self.tell_manager(manager::Event::Storage(Storage {
            osds: [([10, 0, 0, 1], 6800).into()].into(),
            serving,
            ..Storage::default()
        }));
    }

    /// Counts a second for which a write has waited, or its answer.
    pub fn note_wait(&mut self, machine: usize, incarnation: Incarnation, waits: bool) {
        let Some(process) = self.machines[machine].vms.get_mut(&incarnation) else { return };
        let was_told = process.waited_s > 5;
        process.waited_s = if waits { process.waited_s + 1 } else { 0 };
        if was_told || process.waited_s > 5 {
            let status =
                Status { halt: process.halt.or(waits.then_some(Halt::WaitsForStorage)), ..Status::default() };
            self.tell_agent(machine, agent::Event::Status { incarnation, status });
        }
    }
}

fn run(seed: u64) -> Result<(), String> {
    let machines = 3 + seed as usize % 3;
    let speed = Speed { commit_us: (1_000, 50_000), start_us: (100_000, 1_000_000) };
    let mut world = World::new(seed, machines, 65_536, speed, seeds::is_traced());
    let wait = |world: &mut World, s| {
        world.run_until(world.now() + Duration::from_secs(s));
        world.failure.clone().map_or(Ok(()), Err)
    };
    wait(&mut world, 5)?;
    let vms: Vec<VmName> = (0..world.draw((1, 6))).map(|n| format!("vm{n}").parse().unwrap()).collect();
    for vm in &vms {
        let spec = Spec { pools: [PoolId(1)].into(), ..Spec::default() };
        for command in [Command::Create { vm: vm.clone(), spec }, Command::Start { vm: vm.clone() }] {
            world.ask(&command).expect("a leader").expect("accepted");
        }
    }
    wait(&mut world, 10)?;
    let before = world.monitors.state.clone();
    let mut cut: Vec<usize> = (0..machines).collect();
    world.rng.shuffle(&mut cut);
    cut.truncate(world.draw((1, machines as u64)) as usize);
    for &machine in &cut {
        let mut link = [HostId(machine as u16), HostId(STORAGE as u16)];
        world.rng.shuffle(&mut link);
        world.network.cut(link[0], link[1], true);
    }
    // Then the machines that reach the OSDs cannot write either.
    world.monitors.pools_down = world.rng.permille(200);
    world.tell_storage();
    let has_refuge = cut.len() < machines && !world.monitors.pools_down;
    wait(&mut world, 25)?;
    for _ in 0..4 {
        let writes = |world: &World, vm| world.disks.writes_since(vm, Incarnation(0));
        let counts: Vec<u64> = vms.iter().map(|vm| writes(&world, vm)).collect();
        wait(&mut world, 10)?;
        for (vm, count) in vms.iter().zip(counts) {
            let was_cut = cut.iter().any(|machine| before.vms[vm].placement.node == Some(name(*machine)));
            let starts = world.starts.iter().filter(|(_, started, _)| started == vm).count();
            let has_moved =
                world.monitors.state.vms[vm].placement.incarnation != before.vms[vm].placement.incarnation;
            if has_moved != (was_cut && has_refuge) || starts != 1 + usize::from(has_moved) {
                return Err(format!(
                    "{vm} has moved: {has_moved}, with {starts} starts; {cut:?} are cut off"
                ));
            }
            if has_refuge && writes(&world, vm) == count {
                return Err(format!("{vm} does not write; {cut:?} are cut off"));
            }
        }
    }
    Ok(())
}

#[test]
fn a_vm_moves_once_to_where_it_can_write_and_otherwise_stays() {
    for seed in seeds::range(1..101) {
        assert_eq!(run(seed), Ok(()), "seed {seed}");
    }
}

#[test]
fn the_canaries_of_cut_off_machines_are_found() {
    for &canary in Canary::OF_STORAGE {
        Canary::set(Some(canary));
        assert!((1..=100).any(|seed| run(seed).is_err()), "{canary:?}");
    }
}
