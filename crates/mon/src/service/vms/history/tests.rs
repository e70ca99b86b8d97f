use super::observe::EVENTS_MAX;
use super::*;
use crate::service::Draft;
use crate::service::nodes::tests::{cluster, name, put};
use Standing::{Down, Off, Unknown, Up};
use cairn_ha::{Batch, Command, End, Halt, Incarnation, Spec, Step, VmName};
use cairn_mon_api::{Hardware, LeaderCommand, Request, VmCommand};

struct World {
    state: ClusterState,
    now_s: u64,
    halt: Option<Halt>,
    silence: (u64, bool),
}

fn web() -> VmName {
    "web".parse().unwrap()
}

impl World {
    /// The VM runs on n1 since second 10.
    fn new() -> World {
        let mut world = World { state: cluster(), now_s: 10, halt: None, silence: (0, true) };
        world.run(Request::Node(put("n1", 1)));
        world.run(Request::Node(put("n2", 2)));
        world.create(web(), 1);
        world.run(Request::Vm(VmCommand::Ha(Command::Start { vm: web() })));
        world.step(|vm, incarnation| Step::Wait { vm, incarnation, why: cairn_ha::NoPlace::NoMachine });
        world.look();
        world.start_on("n1");
        world.look();
        world
    }

    fn create(&mut self, vm: VmName, uuid: u128) {
        self.run(Request::Vm(VmCommand::Create {
            vm,
            hardware: Box::new(Hardware::new(uuid)),
            spec: Spec::default(),
        }));
    }

    fn now(&self) -> Timestamp {
        Timestamp(self.now_s * 1000)
    }

    fn run(&mut self, request: Request) {
        let mut draft = Draft::new(&self.state, self.now());
        draft.run(&request).unwrap();
        self.state.apply(&draft.finish_anyway()).unwrap();
    }

    fn step(&mut self, step: impl FnOnce(VmName, Incarnation) -> Step) {
        let ha = &self.state.services.vms.ha;
        let steps = vec![step(web(), ha.vms[&web()].placement.incarnation)];
        self.run(Request::Leader(LeaderCommand::Vms(Batch { term: 1, number: ha.number + 1, steps })));
    }

    fn start_on(&mut self, node: &str) {
        self.step(|vm, after| Step::Place { vm, after, on: name(node) });
        self.step(|vm, incarnation| Step::Started { vm, incarnation });
    }

    fn look(&mut self) {
        let mut vms = self.state.services.vms.ha.clone();
        vms.vms.get_mut(&web()).unwrap().placement.status.halt = self.halt;
        for _ in 0..3 {
            let Some(update) = update(&self.state, &vms, |_| Some(self.silence), self.now()) else { return };
            self.run(Request::Leader(LeaderCommand::History(update)));
        }
        panic!("the history does not come to rest");
    }

    fn record(&self, subject: &Subject) -> Record {
        read(&self.state, Some(subject), self.now()).unwrap().remove(0)
    }

    fn events(&self, subject: &Subject) -> Vec<(u64, Standing)> {
        self.record(subject).events.iter().map(|event| (event.at.0 / 1000, event.standing)).collect()
    }
}

#[test]
fn a_failover_is_one_outage_whether_or_not_a_leader_looked_meanwhile() {
    for looks in [true, false] {
        let (mut world, vm) = (World::new(), Subject::Vm(web()));
        world.now_s = 53;
        world.step(|vm, incarnation| Step::Lost { vm, incarnation });
        if looks {
            world.look();
        }
        world.now_s = 55;
        world.start_on("n2");
        world.now_s = 110;
        world.look();
        assert_eq!(world.events(&vm), [(10, Up), (50, Down), (55, Up)]);
        let Record { availability, events, .. } = world.record(&vm);
        assert_eq!(availability[0], Availability { up_ms: 95_000, down_ms: 5_000, outages: 1 });
        assert_eq!(events[1].reason.to_string(), "lost contact with n1");
        assert_eq!(events[2].node, Some(name("n2")));
    }
}

#[test]
fn only_what_nobody_asked_for_is_an_outage() {
    let (mut world, vm) = (World::new(), Subject::Vm(web()));
    for halt in [Some(Halt::MachineSilent), Some(Halt::Paused), None, Some(Halt::OutOfSpace), None] {
        (world.now_s, world.halt) = (world.now_s + 10, halt);
        world.look();
    }
    world.now_s = 70;
    world.run(Request::Vm(VmCommand::Ha(Command::Stop { vm: web(), at_once: true })));
    world.step(|vm, incarnation| Step::Ended { vm, incarnation, how: End::Killed });
    world.look();
    assert_eq!(world.events(&vm), [(10, Up), (30, Off), (40, Up), (50, Down), (60, Up), (70, Off)]);
    world.now_s = 55 + 86_400;
    let ratios: Vec<_> = world.record(&vm).availability.iter().map(|it| (it.up_ms, it.down_ms)).collect();
    assert_eq!(ratios[..2], [(10_000, 5_000), (40_000, 10_000)]);

    world.run(Request::Vm(VmCommand::Ha(Command::Remove { vm: web() })));
    world.create(web(), 2);
    world.look();
    assert_eq!(world.events(&vm), [(world.now_s, Off)], "a namesake inherits nothing");
    assert!(!world.state.services.vms.history.events.contains_key(&Key::Vm(1)));
}

#[test]
fn a_machine_is_down_since_its_last_report_and_unknown_without_a_leader() {
    let mut world = World::new();
    for (now_s, silence) in [(60, (31_000, true)), (70, (1_000, false)), (80, (0, true)), (1000, (0, true))] {
        (world.now_s, world.silence) = (now_s, silence);
        world.look();
    }
    assert_eq!(
        world.events(&Subject::Node(name("n1"))),
        [(10, Up), (29, Down), (80, Up), (80, Unknown), (1000, Up)]
    );
    assert!(read(&world.state, Some(&Subject::Node(name("n9"))), world.now()).is_err());
}

#[test]
fn the_history_is_bounded_and_in_order_whatever_the_clock_does() {
    let (mut world, vm) = (World::new(), Subject::Vm(web()));
    for round in 0..300 {
        (world.now_s, world.halt) = (round % 70, (round % 2 == 0).then_some(Halt::Panicked));
        world.look();
    }
    assert_eq!(world.state.services.vms.history.events[&Key::Vm(1)].len(), EVENTS_MAX);
    assert!(world.events(&vm).is_sorted_by_key(|(at, _)| *at));
    (3..512).for_each(|uuid| world.create(format!("vm{uuid}").parse().unwrap(), uuid));
    world.look();
    assert_eq!(world.events(&vm).len(), 64);
    let all = read(&world.state, None, world.now()).unwrap();
    assert_eq!((all.len(), all.iter().map(|record| record.events.len()).sum()), (512, NEWEST_MAX));
}
