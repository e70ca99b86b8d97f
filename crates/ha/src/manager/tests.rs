mod returns;

use super::*;
use crate::timing::{SHUTDOWN_MOVE_MAX, SHUTDOWN_MOVES_MAX};
use crate::{Canary, Command, End, Moment, Order, Phase, Reason, Spec};
use cairn_core::kit::Driver;
use cairn_types::Timestamp;

fn node(index: usize) -> HostName {
    format!("n{index}").parse().unwrap()
}

fn vm(index: usize) -> VmName {
    format!("vm{index}").parse().unwrap()
}

/// A manager, and machines that report nothing unless told so. The monitors agree at once.
struct Cluster {
    driver: Driver<Manager>,
    state: State,
    answers: BTreeMap<HostName, Answer>,
    /// What machines say with their next renewals.
    shuts_down: bool,
}

impl Cluster {
    fn new(machines: usize, state: State) -> Self {
        let nodes = (0..machines).map(|index| (node(index), false)).collect();
        let manager = Manager::new(Steady(0), state.clone(), nodes);
        let mut cluster =
            Cluster { driver: Driver::new(manager), state, answers: BTreeMap::new(), shuts_down: false };
        let effects = cluster.driver.handle(Event::Tick);
        cluster.follow(effects);
        cluster
    }

    fn follow(&mut self, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Answer { to, answer } => drop(self.answers.insert(to, answer)),
                Effect::Propose(batch) => {
                    self.state.decide(&batch, Timestamp(0));
                    let effects = self.driver.handle(Event::Applied(self.state.clone()));
                    self.follow(effects);
                }
            }
        }
    }

    fn renew(&mut self, index: usize, guests: &[(Incarnation, Guest)]) {
        self.renew_with(index, Some(crate::Host::default()), guests);
    }

    fn renew_with(&mut self, index: usize, host: Option<crate::Host>, guests: &[(Incarnation, Guest)]) {
        let capacity = Capacity { memory_mib: 64_000, host, ..Capacity::default() };
        let (sent, guests) = (self.driver.now().steady, guests.iter().copied().collect());
        let renewal = Renewal {
            boot: BootId(1),
            sent,
            capacity,
            guests,
            shuts_down: self.shuts_down,
            ..Renewal::default()
        };
        let effects = self.driver.handle(Event::Renewal { from: node(index), renewal });
        self.follow(effects);
    }

    fn hand(&mut self, event: Event) {
        let effects = self.driver.handle(event);
        self.follow(effects);
    }

    fn report(&mut self, index: usize, memory_mib: u64, rest: Renewal) {
        let capacity = Capacity { memory_mib, host: Some(crate::Host::default()), ..Capacity::default() };
        let renewal = Renewal { boot: BootId(1), sent: self.driver.now().steady, capacity, ..rest };
        self.hand(Event::Renewal { from: node(index), renewal });
    }

    fn sleep(&mut self, ms: u64) {
        let effects = self.driver.sleep(Duration::from_millis(ms));
        self.follow(effects);
    }

    /// VMs of a machine with their orders.
    fn orders(&self, index: usize) -> Vec<(VmName, Order)> {
        let orders = self.answers[&node(index)].orders.values();
        orders.map(|assignment| (assignment.vm.clone(), assignment.order)).collect()
    }
}

fn vms(count: usize) -> State {
    let mut state = State::default();
    for index in 0..count {
        let spec = Spec { memory_mib: 1_000, priority: index as i32, ..Spec::default() };
        for command in [Command::Create { vm: vm(index), spec }, Command::Start { vm: vm(index) }] {
            state.run(&command, &BTreeSet::new(), Timestamp(0)).unwrap();
        }
    }
    state
}

#[test]
fn a_machine_starts_a_few_vms_at_once_by_priority() {
    let mut cluster = Cluster::new(1, vms(6));
    cluster.renew(0, &[]);
    let starts = |cluster: &Cluster, order| -> Vec<VmName> {
        let orders = cluster.orders(0).into_iter().filter(|(_, found)| *found == order);
        orders.map(|(vm, _)| vm).collect()
    };
    assert_eq!(starts(&cluster, Order::Start), [vm(5), vm(4), vm(3), vm(2)]);
    assert_eq!(starts(&cluster, Order::Hold), [vm(1), vm(0)]);
    // Two of them run. The next ones follow without a new renewal.
    let incarnations = [5, 4].map(|index| cluster.state.vms[&vm(index)].placement.incarnation);
    cluster.renew(0, &incarnations.map(|incarnation| (incarnation, Guest::Running)));
    assert_eq!(starts(&cluster, Order::Start), [vm(3), vm(2), vm(1), vm(0)]);
}

#[test]
fn vms_wait_for_their_pools() {
    let mut state = vms(1);
    let spec = Spec { pools: [PoolId(3)].into(), ..Spec::default() };
    state.run(&Command::Set { vm: vm(0), spec }, &BTreeSet::new(), Timestamp(0)).unwrap();
    let mut cluster = Cluster::new(1, state);
    let pools_down = |cluster: &mut Cluster, pools: &[PoolId]| {
        let effects = cluster.driver.handle(Event::PoolsDown(pools.iter().copied().collect()));
        cluster.follow(effects);
    };
    pools_down(&mut cluster, &[PoolId(3)]);
    cluster.renew(0, &[]);
    assert_eq!(cluster.state.vms[&vm(0)].placement.waits_for, Some(crate::NoPlace::Pool(PoolId(3))));
    pools_down(&mut cluster, &[]);
    assert_eq!(cluster.orders(0), [(vm(0), Order::Start)]);
    // It has a machine already when the pool stops serving.
    pools_down(&mut cluster, &[PoolId(3)]);
    assert_eq!(cluster.orders(0), [(vm(0), Order::Hold)]);
}

#[test]
fn a_silent_machine_is_lost_after_its_lease_and_not_before() {
    let mut cluster = Cluster::new(3, vms(1));
    (0..3).for_each(|index| cluster.renew(index, &[]));
    let incarnation = cluster.state.vms[&vm(0)].placement.incarnation;
    let others = |cluster: &mut Cluster| (1..3).for_each(|index| cluster.renew(index, &[]));
    for _ in 0..6 {
        cluster.sleep(500);
        others(&mut cluster);
    }
    cluster.sleep(149);
    assert_eq!(cluster.state.vms[&vm(0)].placement.incarnation, incarnation, "3.149 s");
    cluster.sleep(1);
    let placement = &cluster.state.vms[&vm(0)].placement;
    assert!(placement.incarnation > incarnation && placement.node == Some(node(1)));
    assert_eq!(cluster.orders(1), [(vm(0), Order::Start)], "it does not wait for the next renewal");
}

#[test]
fn most_machines_silent_at_once_are_no_reason_to_move() {
    let mut cluster = Cluster::new(3, vms(3));
    (0..3).for_each(|index| cluster.renew(index, &[]));
    let before = cluster.state.clone();
    for _ in 0..120 {
        cluster.sleep(1_000);
        cluster.renew(2, &[]);
    }
    let incarnations =
        |state: &State| -> Vec<_> { state.vms.values().map(|vm| vm.placement.incarnation).collect() };
    assert_eq!(incarnations(&cluster.state), incarnations(&before));
    for _ in 0..5 {
        cluster.sleep(1_000);
        cluster.renew(2, &[]);
    }
    assert!(cluster.state.vms.values().all(|vm| vm.placement.node == Some(node(2))), "they are really gone");
}

#[test]
fn a_machine_is_not_answered_while_its_vms_are_moved() {
    let mut cluster = Cluster::new(2, vms(1));
    (0..2).for_each(|index| cluster.renew(index, &[]));
    for _ in 0..6 {
        cluster.sleep(500);
        cluster.renew(1, &[]);
    }
    // The monitors have not agreed yet when the machine comes back.
    let effects = cluster.driver.sleep(Duration::from_millis(500));
    let [Effect::Propose(batch)] = effects.as_slice() else { panic!("{effects:?}") };
    assert!(matches!(batch.steps.as_slice(), [Step::Lost { .. }, Step::Place { .. }]));
    cluster.answers.clear();
    cluster.renew(0, &[(Incarnation(1), Guest::Frozen)]);
    assert!(cluster.answers.is_empty());
    cluster.follow(effects);
    assert_eq!(cluster.orders(0), [], "the process of the first incarnation has to end");
    assert_eq!(cluster.orders(1), [(vm(0), Order::Start)]);
}

#[test]
fn a_new_leader_answers_nobody_before_its_first_batch() {
    let nodes = BTreeMap::from([(node(0), false)]);
    let mut driver = Driver::new(Manager::new(Steady(0), State::default(), nodes));
    let renewal = Renewal::default();
    let effects = driver.handle(Event::Renewal { from: node(0), renewal });
    let [Effect::Propose(batch)] = effects.as_slice() else { panic!("{effects:?}") };
    assert_eq!((batch.term, batch.number, batch.steps.len()), (1, 1, 0));
    assert_eq!(driver.sleep(PROPOSE_AGAIN), effects, "it may have been lost");
}

#[test]
fn a_vm_that_fails_again_and_again_has_pauses() {
    let mut cluster = Cluster::new(2, vms(1));
    (0..2).for_each(|index| cluster.renew(index, &[]));
    let mut phases = Vec::new();
    for _ in 0..4 {
        let placement = cluster.state.vms[&vm(0)].placement.clone();
        let on = usize::from(placement.node == Some(node(1)));
        cluster.renew(on, &[(placement.incarnation, Guest::Ended(End::Failed))]);
        let started = cluster.driver.now().steady;
        while cluster.state.vms[&vm(0)].placement.phase == Phase::Recovery {
            cluster.sleep(500);
            (0..2).for_each(|index| cluster.renew(index, &[]));
        }
        let pause = cluster.driver.now().steady.since(started).as_secs();
        phases.push((cluster.state.vms[&vm(0)].placement.phase, pause));
    }
    let starting = |pause| (Phase::Starting, pause);
    assert_eq!(phases, [starting(0), starting(5), starting(10), (Phase::Error, 0)]);
}

#[test]
fn the_pause_before_a_restart_counts_from_the_failure() {
    let mut cluster = Cluster::new(2, vms(1));
    (0..2).for_each(|index| cluster.renew(index, &[]));
    let placement = |cluster: &Cluster| cluster.state.vms[&vm(0)].placement.clone();
    cluster.renew(0, &[(placement(&cluster).incarnation, Guest::Ended(End::Failed))]);
    let second = placement(&cluster).incarnation;
    let mut phases = Vec::new();
    for guest in [[Guest::Running; 20].as_slice(), &[Guest::Ended(End::Failed); 6]].concat() {
        cluster.sleep(1_000);
        cluster.renew(1, &[]);
        cluster.renew(0, &[(second, guest)]);
        phases.push(placement(&cluster).phase);
    }
    assert_eq!(phases, [[Phase::Started; 20].as_slice(), &[Phase::Recovery; 5], &[Phase::Starting]].concat());
}

/// A cluster whose only VM runs on the first of two machines, with the report of that machine.
fn one_running_vm() -> (Cluster, [(Incarnation, Guest); 1]) {
    let mut cluster = Cluster::new(2, vms(1));
    cluster.renew(0, &[]);
    let guests = [(cluster.state.vms[&vm(0)].placement.incarnation, Guest::Running)];
    cluster.renew(0, &guests);
    cluster.renew(1, &[]);
    (cluster, guests)
}

/// The second in which each migration of the first VM begins or ends, while no process listens for the guest.
fn migrations(cluster: &mut Cluster, guests: &[(Incarnation, Guest)], seconds: u64) -> Vec<(u64, bool)> {
    let attempt = |cluster: &Cluster| cluster.state.vms[&vm(0)].placement.migration.clone();
    let mut changes = Vec::new();
    for second in 1..=seconds {
        let before = attempt(cluster);
        cluster.sleep(1_000);
        cluster.renew(0, guests);
        cluster.renew(1, &[]);
        if attempt(cluster) != before {
            changes.push((second, attempt(cluster).is_some()));
        }
    }
    changes
}

#[test]
fn a_migration_that_times_out_is_repeated_after_a_pause() {
    let (mut cluster, guests) = one_running_vm();
    cluster.hand(Event::Nodes([(node(0), true), (node(1), false)].into()));
    let expected = [(60, false), (65, true), (125, false), (135, true), (195, false)];
    assert_eq!(migrations(&mut cluster, &guests, 200), expected);
}

#[test]
fn a_migration_that_replaces_another_has_its_own_timeout() {
    let (mut cluster, guests) = one_running_vm();
    let migrate = Command::Migrate { vm: vm(0), to: node(1) };
    for commands in [vec![migrate.clone()], vec![Command::Stay { vm: vm(0) }, migrate]] {
        for command in commands {
            cluster.state.run(&command, &[node(0), node(1)].into(), Timestamp(0)).unwrap();
        }
        cluster.hand(Event::Applied(cluster.state.clone()));
        assert_eq!(migrations(&mut cluster, &guests, 50), []);
    }
    assert_eq!(migrations(&mut cluster, &guests, 20), [(10, false)]);
}

#[test]
fn a_vm_that_has_failed_does_not_pause_when_its_machine_is_lost() {
    let mut cluster = Cluster::new(3, vms(1));
    let place = |cluster: &Cluster| {
        let placement = &cluster.state.vms[&vm(0)].placement;
        let on = (0..3).find(|index| placement.node == Some(node(*index))).unwrap();
        (on, placement.incarnation)
    };
    (0..3).for_each(|index| cluster.renew(index, &[]));
    for _ in 0..2 {
        let (on, incarnation) = place(&cluster);
        cluster.renew(on, &[(incarnation, Guest::Ended(End::Failed))]);
    }
    for _ in 0..12 {
        cluster.sleep(500);
        (0..3).for_each(|index| cluster.renew(index, &[]));
    }
    let (lost, incarnation) = place(&cluster);
    for _ in 0..7 {
        cluster.sleep(500);
        (0..3).filter(|index| *index != lost).for_each(|index| cluster.renew(index, &[]));
    }
    assert!(place(&cluster).1 > incarnation, "{:?}", cluster.state.vms[&vm(0)].placement);
}

#[test]
fn a_machine_that_was_removed_during_its_maintenance_keeps_no_vm_waiting() {
    let mut state = vms(1);
    let spec = Spec { leave: crate::Leave::Stop, ..Spec::default() };
    state.run(&Command::Set { vm: vm(0), spec }, &BTreeSet::new(), Timestamp(0)).unwrap();
    let mut cluster = Cluster::new(2, state);
    cluster.renew(0, &[]);
    let incarnation = cluster.state.vms[&vm(0)].placement.incarnation;
    cluster.renew(0, &[(incarnation, Guest::Running)]);
    let nodes = |nodes: &[(usize, bool)]| {
        Event::Nodes(nodes.iter().map(|(index, is_serviced)| (node(*index), *is_serviced)).collect())
    };
    let effects = cluster.driver.handle(nodes(&[(0, true), (1, false)]));
    cluster.follow(effects);
    assert_eq!(cluster.orders(0), [(vm(0), Order::ShutDown)]);
    cluster.renew(0, &[(incarnation, Guest::Ended(End::Asked))]);
    cluster.renew(1, &[]);
    assert_eq!(cluster.state.vms[&vm(0)].placement.phase, Phase::Recovery, "it waits for its machine");
    let effects = cluster.driver.handle(nodes(&[(1, false)]));
    cluster.follow(effects);
    cluster.renew(1, &[]);
    cluster.sleep(1_000);
    assert_eq!(cluster.state.vms[&vm(0)].placement.node, Some(node(1)));
}

#[test]
fn a_machine_that_shuts_down_is_left_even_without_another_place() {
    let mut cluster = Cluster::new(1, vms(1));
    cluster.renew(0, &[]);
    let incarnation = cluster.state.vms[&vm(0)].placement.incarnation;
    cluster.renew(0, &[(incarnation, Guest::Running)]);
    cluster.shuts_down = true;
    cluster.renew(0, &[(incarnation, Guest::Running)]);
    assert_eq!(cluster.orders(0), [(vm(0), Order::ShutDown)]);
    cluster.renew(0, &[(incarnation, Guest::Ended(End::Asked))]);
    assert_eq!(cluster.orders(0), []);
    assert_eq!(cluster.state.vms[&vm(0)].placement.phase, Phase::Recovery);
    // Its agent starts again, with or without the machine.
    cluster.shuts_down = false;
    cluster.renew(0, &[]);
    assert_eq!(cluster.orders(0), [(vm(0), Order::Start)]);
}

#[test]
fn guests_leave_a_machine_that_shuts_down_while_there_is_time() {
    let mut cluster = Cluster::new(2, vms(1));
    cluster.renew(0, &[]);
    let guests = [(cluster.state.vms[&vm(0)].placement.incarnation, Guest::Running)];
    cluster.renew(0, &guests);
    cluster.renew(1, &[]);
    // Renewals for a while, in which nobody receives the guest.
    let wait = |cluster: &mut Cluster, seconds: u64| {
        for _ in 0..seconds {
            cluster.sleep(1_000);
            cluster.shuts_down = true;
            cluster.renew(0, &guests);
            cluster.shuts_down = false;
            cluster.renew(1, &[]);
        }
    };
    wait(&mut cluster, 1);
    let placement = &cluster.state.vms[&vm(0)].placement;
    assert_eq!((placement.phase, &placement.why), (Phase::Migrate, &Reason::ShutsDown(node(0))));
    wait(&mut cluster, SHUTDOWN_MOVE_MAX.as_secs() - 1);
    assert_eq!(cluster.state.vms[&vm(0)].placement.phase, Phase::Migrate);
    wait(&mut cluster, 1);
    assert_eq!(cluster.orders(0), [(vm(0), Order::ShutDown)]);
}

#[test]
fn a_guest_that_cannot_leave_a_machine_that_shuts_down_is_shut_down() {
    let mut cluster = Cluster::new(2, vms(1));
    cluster.renew(0, &[]);
    let guests = [(cluster.state.vms[&vm(0)].placement.incarnation, Guest::Running)];
    cluster.renew(0, &guests);
    cluster.renew(1, &[]);
    cluster.shuts_down = true;
    cluster.renew(0, &guests);
    cluster.shuts_down = false;
    for _ in 0..SHUTDOWN_MOVES_MAX {
        let migration = cluster.state.vms[&vm(0)].placement.migration.clone().expect("it moves");
        cluster.renew(1, &[(migration.incarnation, Guest::Ended(End::Failed))]);
        for _ in 0..5 {
            cluster.sleep(1_000);
            cluster.shuts_down = true;
            cluster.renew(0, &guests);
            cluster.shuts_down = false;
            cluster.renew(1, &[]);
        }
    }
    assert_eq!(cluster.orders(0), [(vm(0), Order::ShutDown)]);
}

#[test]
fn a_guest_that_stood_still_says_so_once() {
    let mut cluster = Cluster::new(1, vms(1));
    cluster.renew(0, &[]);
    let incarnation = cluster.state.vms[&vm(0)].placement.incarnation;
    let mut timeline = |guest| {
        cluster.renew(0, &[(incarnation, guest)]);
        let timeline = &cluster.state.vms[&vm(0)].placement.timeline;
        timeline.iter().map(|(_, moment)| moment.clone()).collect::<Vec<_>>()
    };
    assert_eq!(timeline(Guest::Running).last(), Some(&Moment::Started));
    let cause = Moment::Interrupted(Reason::MachineLost(node(0)));
    let frozen = [cause.clone(), Moment::Frozen];
    assert_eq!(timeline(Guest::Frozen), frozen);
    assert_eq!(timeline(Guest::Frozen), frozen);
    let all = [cause, Moment::Frozen, Moment::Started];
    assert_eq!(timeline(Guest::Running), all);
    assert_eq!(timeline(Guest::Running), all);
    let (_, said) = &cluster.state.vms[&vm(0)].placement.describe_timeline()[0];
    assert!(said.contains("the leading monitor") && !said.contains(node(0).as_str()), "{said}");
}

#[test]
fn a_stop_risks_vms_without_another_place_and_without_restarts() {
    let mut cluster = Cluster::new(1, vms(2));
    cluster.renew(0, &[]);
    let (mut state, machines) = (cluster.state, [(node(0), Capacity::default())].into());
    state.vms.get_mut(&vm(1)).unwrap().spec.restart = crate::Restart::Never;
    let risks = &crate::health::stop_risks(&state, Some(&machines))[&node(0)];
    assert!(
        matches!(&risks[..], [first, second] if first.contains("no other place") && second.contains("not restarted"))
    );
}

#[test]
fn a_vm_that_is_stopped_while_its_machine_is_lost_does_not_wait_for_the_machine() {
    for (restart, at_once, wait_s) in [
        (crate::Restart::Never, true, 5),
        (crate::Restart::Always, true, 5),
        (crate::Restart::Never, false, 130),
    ] {
        let mut state = vms(1);
        let spec = Spec { restart, ..Spec::default() };
        state.run(&Command::Set { vm: vm(0), spec }, &BTreeSet::new(), Timestamp(0)).unwrap();
        let mut cluster = Cluster::new(3, state);
        cluster.renew(0, &[]);
        let incarnation = cluster.state.vms[&vm(0)].placement.incarnation;
        let session = cairn_types::SessionId(7);
        for command in [
            Command::Register { vm: vm(0), node: node(0), incarnation, session },
            Command::Stop { vm: vm(0), at_once },
        ] {
            cluster.state.run(&command, &BTreeSet::new(), Timestamp(0)).unwrap();
        }
        let effects = cluster.driver.handle(Event::Applied(cluster.state.clone()));
        cluster.follow(effects);
        for second in 0..wait_s {
            let phase = cluster.state.vms[&vm(0)].placement.phase;
            assert!(second > 2 || phase == Phase::Stopping, "its lease is not over");
            cluster.sleep(1_000);
            (1..3).for_each(|index| cluster.renew(index, &[]));
        }
        assert_eq!(cluster.state.vms[&vm(0)].placement.phase, Phase::Stopped);
        assert!(cluster.state.fenced.contains_key(&session), "its process may still exist");
    }
}

#[test]
fn a_machine_in_maintenance_is_left_by_two_vms_at_a_time() {
    let mut cluster = Cluster::new(2, vms(4));
    cluster.renew(0, &[]);
    let running = |cluster: &Cluster| -> Vec<(Incarnation, Guest)> {
        let placements = cluster.state.vms.values().map(|vm| &vm.placement);
        placements.map(|placement| (placement.incarnation, Guest::Running)).collect()
    };
    let guests = running(&cluster);
    cluster.renew(0, &guests);
    cluster.renew(1, &[]);
    let effects = cluster.driver.handle(Event::Nodes([(node(0), true), (node(1), false)].into()));
    cluster.follow(effects);
    let orders = |cluster: &Cluster, index, order| -> Vec<VmName> {
        let orders = cluster.orders(index).into_iter().filter(|(_, found)| *found == order);
        orders.map(|(vm, _)| vm).collect()
    };
    // Those with the highest priority go first.
    assert_eq!(orders(&cluster, 1, Order::Receive), [vm(3), vm(2)]);
    assert_eq!(orders(&cluster, 0, Order::Send), [], "nobody waits for them yet");
    let next = cluster.state.vms[&vm(3)].placement.migration.as_ref().unwrap().incarnation;
    let session = cairn_types::SessionId(7);
    let listen = Command::Listen { vm: vm(3), node: node(1), incarnation: next, session, port: 1 };
    cluster.state.run(&listen, &BTreeSet::new(), Timestamp(0)).unwrap();
    let effects = cluster.driver.handle(Event::Applied(cluster.state.clone()));
    cluster.follow(effects);
    assert_eq!(orders(&cluster, 0, Order::Send), [vm(3)]);
    // The process there ends, and the VM stays. The next attempt follows after a pause.
    cluster.renew(1, &[(next, Guest::Ended(End::Failed))]);
    let placement = &cluster.state.vms[&vm(3)].placement;
    assert_eq!((placement.phase, &placement.why), (Phase::Started, &Reason::NotMoved(node(1))));
    for _ in 0..9 {
        cluster.sleep(1_000);
        cluster.renew(0, &guests);
        cluster.renew(1, &[]);
    }
    assert_eq!(cluster.state.vms[&vm(3)].placement.phase, Phase::Started, "two others move");
    assert_eq!(orders(&cluster, 1, Order::Receive), [vm(2), vm(1)]);
}

#[test]
fn these_tests_find_canaries() {
    assert!(Canary::AnswerWhileMoving.is_found_by(a_machine_is_not_answered_while_its_vms_are_moved));
    assert!(Canary::AnswerBeforeOffice.is_found_by(a_new_leader_answers_nobody_before_its_first_batch));
}

#[test]
fn vms_that_leave_in_any_order_follow_one_plan() {
    fn test() {
        // The large one comes first in the plan, and last in fact: it has to shut down.
        let mut state = vms(2);
        let large = &mut state.vms.get_mut(&vm(1)).unwrap().spec;
        (large.memory_mib, large.leave) = (2_000, crate::Leave::Restart);
        let mut cluster = Cluster::new(3, state);
        for (index, memory_mib) in [3_000, 2_000, 1_000].into_iter().enumerate() {
            cluster.report(index, memory_mib, Renewal::default());
        }
        let guests = [1, 2].map(|number| (Incarnation(number), Guest::Running)).into();
        cluster.report(0, 3_000, Renewal { guests, shuts_down: true, ..Renewal::default() });
        assert_eq!(cluster.state.vms[&vm(0)].placement.heads_for(), Some(&node(2)));
    }
    test();
    assert!(Canary::PlanNotFollowed.is_found_by(test));
}

#[test]
fn the_cause_of_a_failure_is_kept_even_if_the_agent_is_new() {
    let mut cluster = Cluster::new(1, vms(1));
    cluster.renew_with(0, None, &[]);
    assert_eq!(cluster.orders(0), [], "the features of the machine are unknown");
    cluster.report(0, 2_000, Renewal::default());
    let failed = [(Incarnation(1), Guest::Ended(End::Failed))];
    cluster.renew_with(0, None, &failed);
    let status = Status { error: Some(crate::Note::new("qemu: no such device")), ..Status::default() };
    let statuses = [(Incarnation(1), status)].into();
    cluster.report(0, 2_000, Renewal { guests: failed.into(), statuses, ..Renewal::default() });
    assert_eq!(cluster.state.vms[&vm(0)].describe(), "the VM failed on n0: qemu: no such device");
}

#[test]
fn a_shutdown_ends_when_half_of_the_machines_have_restarted() {
    let mut state = vms(1);
    state.run(&Command::ShutDownAll(60), &BTreeSet::new(), Timestamp(0)).unwrap();
    let mut cluster = Cluster::new(3, state);
    for restarted in 0..3 {
        for index in 0..3 {
            let first_version = if index < restarted { cluster.state.version } else { 1 };
            cluster.report(index, 2_000, Renewal { first_version, ..Renewal::default() });
        }
        cluster.sleep(1_000);
        assert_eq!(cluster.state.vms[&vm(0)].placement.is_gone, restarted < 2);
    }
}

fn ordered(orders: &[Option<u16>]) -> Cluster {
    let mut state = vms(orders.len());
    for (index, order) in orders.iter().copied().enumerate() {
        state.vms.get_mut(&vm(index)).unwrap().spec.startup = crate::Startup { order, delay_s: 90 };
    }
    Cluster::new(1, state)
}

/// Lets all VMs but `stuck` come up when they may. Returns the second in which each got its order.
fn start_times(cluster: &mut Cluster, stuck: Option<usize>) -> Vec<u64> {
    let (mut times, mut guests) = (BTreeMap::new(), Vec::new());
    for second in 0..400 {
        cluster.renew(0, &guests);
        for (name, _) in cluster.orders(0).into_iter().filter(|(_, order)| *order == Order::Start) {
            if !times.contains_key(&name) && stuck.map(vm) != Some(name.clone()) {
                guests.push((cluster.state.vms[&name].placement.incarnation, Guest::Running));
            }
            times.entry(name).or_insert(second);
        }
        cluster.sleep(1_000);
    }
    times.into_values().collect()
}

#[test]
fn vms_start_in_their_order_and_wait_only_a_minute_for_one_that_hangs() {
    let orders = [Some(1), Some(2), Some(2), Some(3), None];
    assert_eq!(start_times(&mut ordered(&orders), None), [0, 91, 91, 182, 0]);
    assert_eq!(start_times(&mut ordered(&orders), Some(0)), [0, 60, 60, 151, 0]);
}

#[test]
fn maintenance_migrates_to_a_fitting_processor_and_otherwise_restarts() {
    let cases = [
        (["AMD a", "Intel b"], false, Some(2)),
        (["AMD a", "AMD a"], false, None),
        (["Intel b", "Intel a"], true, Some(2)),
        (["Intel b", "Intel b"], true, None),
    ];
    for (others, has_host_cpu, expected) in cases {
        let mut state = vms(1);
        state.vms.get_mut(&vm(0)).unwrap().spec.cpu.is_host = has_host_cpu;
        let mut cluster = Cluster::new(3, state);
        for _ in 0..3 {
            for (index, processor) in ["Intel a"].iter().chain(&others).enumerate() {
                let (vendor, model) = processor.split_once(' ').unwrap();
                let features = crate::Processor::new(vendor, model, [].into_iter()).features().collect();
                let host = Some(crate::Host { features, ..crate::Host::default() });
                let capacity = Capacity { memory_mib: 64_000 - index as u64, host, ..Capacity::default() };
                let placement = &cluster.state.vms[&vm(0)].placement;
                let guests = placement.is_on(&node(index)).then_some((placement.incarnation, Guest::Running));
                let (sent, guests) = (cluster.driver.now().steady, guests.into_iter().collect());
                let renewal = Renewal { boot: BootId(1), sent, capacity, guests, ..Renewal::default() };
                cluster.hand(Event::Renewal { from: node(index), renewal });
            }
            cluster.sleep(500);
        }
        let (incarnation, session) =
            (cluster.state.vms[&vm(0)].placement.incarnation, cairn_types::SessionId(5));
        cluster
            .state
            .run(
                &Command::Register { vm: vm(0), node: node(0), incarnation, session },
                &BTreeSet::new(),
                Timestamp(0),
            )
            .unwrap();
        cluster.hand(Event::Applied(cluster.state.clone()));
        assert!(cluster.state.vms[&vm(0)].placement.is_on(&node(0)));
        cluster.hand(Event::Nodes((0..3).map(|index| (node(index), index == 0)).collect()));
        let placement = &cluster.state.vms[&vm(0)].placement;
        assert_eq!(placement.migration.as_ref().map(|it| it.to.clone()), expected.map(node), "{others:?}");
        assert_eq!(placement.phase, if expected.is_some() { Phase::Migrate } else { Phase::Relocate });
    }
}
