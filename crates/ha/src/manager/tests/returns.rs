//! VMs that run on the second of three machines, and have the first as their home.

use super::*;
use crate::Leave;
use crate::health::problems;
use crate::timing::RETURN_AFTER;

const RENEWAL_MS: u64 = 500;

struct Away {
    cluster: Cluster,
    memory_mib: [u64; 3],
    silent: Option<usize>,
}

impl Away {
    /// One step before the VMs, of 1,000 MiB each, may return. The last one ranks first.
    fn new(ways: &[Leave], memory_mib: [u64; 3]) -> Away {
        let mut state = vms(ways.len());
        for (index, &way) in ways.iter().enumerate() {
            let place = Step::Place { vm: vm(index), after: Incarnation(0), on: node(1) };
            assert!(state.step(&place, Timestamp(0)));
            let placed = state.vms.get_mut(&vm(index)).unwrap();
            (placed.spec.leave, placed.placement.home) = (way, Some(node(0)));
        }
        let mut away = Away { cluster: Cluster::new(3, state), memory_mib, silent: None };
        away.renew();
        away.steps(RETURN_AFTER.as_millis() as u64 / RENEWAL_MS - 1);
        assert_eq!(away.phases(), vec![Phase::Started; ways.len()]);
        away
    }

    fn renew(&mut self) {
        for index in (0..3).filter(|index| Some(*index) != self.silent) {
            let placements = self.cluster.state.vms.values().map(|vm| &vm.placement);
            let there = placements.filter(|placement| placement.occupies() == Some(&node(index)));
            let guests = there.map(|placement| (placement.incarnation, Guest::Running)).collect();
            self.cluster.report(index, self.memory_mib[index], Renewal { guests, ..Renewal::default() });
        }
    }

    fn steps(&mut self, count: u64) {
        for _ in 0..count {
            self.cluster.sleep(RENEWAL_MS);
            self.renew();
        }
    }

    fn phases(&self) -> Vec<Phase> {
        self.cluster.state.vms.values().map(|vm| vm.placement.phase).collect()
    }

    fn warnings(&self) -> Vec<String> {
        let machines = self.cluster.driver.core.machines(self.cluster.driver.now().steady);
        problems(&self.cluster.state, Some(&machines), Timestamp(0)).into_iter().map(|it| it.what).collect()
    }
}

#[test]
fn a_migration_home_waits_until_every_machine_is_heard() {
    let mut away = Away::new(&[Leave::Migrate], [1_000; 3]);
    away.steps(3);
    assert_eq!(away.cluster.orders(0), [(vm(0), Order::Receive)]);

    let mut away = Away::new(&[Leave::Migrate], [1_000; 3]);
    away.silent = Some(2);
    away.steps(2);
    assert_eq!(away.cluster.orders(0), [(vm(0), Order::Hold)]);
    away.steps(3);
    assert_eq!(
        (away.phases(), away.cluster.orders(0)),
        (vec![Phase::Started], vec![]),
        "before the failover"
    );
}

#[test]
fn a_vm_that_restarts_at_home_keeps_the_memory_there() {
    let mut away = Away::new(&[Leave::Migrate, Leave::Restart, Leave::Restart], [1_000, 3_000, 0]);
    away.steps(10);
    assert_eq!(away.phases(), [Phase::Started, Phase::Started, Phase::Relocate]);
}

#[test]
fn a_vm_is_restarted_at_home_only_if_it_could_start_where_it_is() {
    let mut away = Away::new(&[Leave::Restart], [1_000, 999, 0]);
    away.steps(10);
    assert_eq!(away.phases(), [Phase::Started]);
    away.memory_mib[1] = 1_000;
    away.steps(2);
    assert_eq!((away.phases(), away.warnings()), (vec![Phase::Relocate], vec![]));
    away.memory_mib[1] = 999;
    away.steps(1);
    let lack = "it waits for a machine with QEMU and 1000 MiB of free memory";
    let expected = [
        format!("VM vm0 has no other place if n0 fails: {lack}"),
        format!("VM vm0 is restarted on n0, and cannot start on n1 if that fails: {lack}"),
    ];
    assert_eq!(away.warnings(), expected);
}
