//! Upgrades on the model of a cluster.

use super::*;
use cairn_ha::Leave;
use cairn_mon_api::Process;
use cairn_types::{Build, Level};
use std::collections::VecDeque;

const NEW: &str = "0.2.0";

/// Three machines with new agents and old daemons, and an old VM on n2. Each look takes a second.
struct Model {
    seen: Seen,
    versions: Versions,
    /// Whether a VM finds another machine.
    has_room: bool,
}

fn process(name: &str, role: &str, version: &str) -> Process {
    let build = Build { version: version.to_owned(), level: Level::NEWEST, role: role.to_owned() };
    Process { name: name.parse().expect("a name"), host: None, build }
}

fn node(name: &str) -> HostName {
    name.parse().expect("a host name")
}

impl Model {
    fn new(leave: Leave) -> Model {
        let (mut seen, mut versions) = (cluster(3), Versions::default());
        (seen.status.mon.leader, seen.status.mgr.active) = (Some("n1".to_owned()), Some("n2".to_owned()));
        for n in 1..=3 {
            seen.nodes.nodes.get_mut(&node(&format!("n{n}"))).expect("a node").version = NEW.to_owned();
            let daemons = [format!("mon.n{n}"), format!("mgr.n{n}"), format!("osd.{}", n - 1)];
            versions.processes.extend(daemons.map(|name| process(&name, "daemon", "old")));
        }
        let vm: VmName = "web".parse().expect("a name");
        let spec = Spec { leave, ..Spec::default() };
        for command in [Command::Create { vm: vm.clone(), spec }, Command::Start { vm: vm.clone() }] {
            seen.vms.run(&command, &Default::default(), Timestamp(0)).expect("accepted");
        }
        let place = cairn_ha::Step::Place { vm, after: Incarnation(0), on: node("n2") };
        seen.vms.decide(&Batch { term: 1, number: 1, steps: vec![place] }, Timestamp(0));
        versions.processes.insert(process("client.n2", "vm web", "old"));
        Model { seen, versions, has_room: true }
    }

    fn change(&mut self, request: &Request) -> String {
        let nodes = &mut self.seen.nodes.nodes;
        match request {
            Request::Node(NodeCommand::Put { name, labels: Some(labels), .. }) => {
                nodes.get_mut(name).expect("a node").labels = labels.clone();
                format!("{} {name}", if labels.is_empty() { "unmark" } else { "mark" })
            }
            Request::Node(NodeCommand::Maintenance { name, on }) => {
                nodes.get_mut(name).expect("a node").maintenance_since = on.then_some(Timestamp(1));
                if *on && self.has_room {
                    self.seen.vms = State::default();
                    self.versions.processes.retain(|process| process.vm().is_none());
                }
                format!("maintenance {} {name}", if *on { "on" } else { "off" })
            }
            other => panic!("{other:?}"),
        }
    }

    /// Returns what the job does, without its waits. It is killed after so many of these steps.
    fn run(&mut self, mut plan: Upgrade, steps_max: usize) -> Vec<String> {
        let (mut steps, mut told) = (Vec::new(), VecDeque::from([self.versions.clone()]));
        for _ in 0..200 {
            self.seen.status.time.0 += 1_000;
            self.seen.digest.as_mut().expect("a mgr").osdmap_epoch = Epoch(9);
            // Monitors tell their leader of new builds a moment later.
            *plan.versions().expect("it needs them") = told.pop_front().expect("a list");
            told.push_back(self.versions.clone());
            match plan.next(&self.seen) {
                Step::Change(requests) => {
                    let left = requests.iter().take(steps_max - steps.len()).collect::<Vec<_>>();
                    steps.extend(left.into_iter().map(|request| self.change(request)));
                }
                // The driver does not repeat the last task either.
                Step::Work(node, order) if steps.last() == Some(&format!("{node}: {order}")) => {}
                Step::Work(node, order) => {
                    let name = order.daemon().expect("a restart");
                    self.versions.processes.retain(|process| process.name != name);
                    self.versions.processes.insert(process(&name.to_string(), "daemon", NEW));
                    steps.push(work(&mut self.seen, &node, &order));
                }
                Step::Wait(_) => {}
                Step::Done => return steps,
                Step::Blocked(why) => return [steps, vec![why]].concat(),
            }
            if steps.len() == steps_max {
                return steps;
            }
        }
        panic!("the job does not end: {steps:#?}");
    }

    fn run_all(&mut self) -> Vec<String> {
        self.run(Upgrade::new(NEW, false, false), usize::MAX)
    }
}

const CONTROL: [&str; 6] = [
    "n1: restart mgr.n1",
    "n3: restart mgr.n3",
    "n2: restart mgr.n2",
    "n2: restart mon.n2",
    "n3: restart mon.n3",
    "n1: restart mon.n1",
];
const OSDS: [&str; 3] = ["n1: restart osd.0", "n2: restart osd.1", "n3: restart osd.2"];
const MACHINES: [&str; 7] =
    [OSDS[0], "mark n2", "maintenance on n2", OSDS[1], "maintenance off n2", "unmark n2", OSDS[2]];

#[test]
fn monitors_come_first_and_then_machine_by_machine() {
    let mut model = Model::new(Leave::Migrate);
    assert_eq!(model.run_all(), [&CONTROL[..], &MACHINES].concat());
    assert_eq!(model.run_all(), [""; 0], "nothing is left to do");
}

#[test]
fn a_job_that_is_killed_after_any_request_is_completed_by_the_next() {
    for killed_after in 1..CONTROL.len() + MACHINES.len() {
        let mut model = Model::new(Leave::Migrate);
        let steps = [model.run(Upgrade::new(NEW, false, false), killed_after), model.run_all()].concat();
        assert_eq!(steps.iter().filter(|step| step.contains("restart")).count(), 9, "{steps:#?}");
        assert!(model.versions.processes.iter().all(|process| process.build.version == NEW), "{steps:#?}");
        let is_untouched = |node: &NodeInfo| node.labels.is_empty() && node.maintenance_since.is_none();
        assert!(model.seen.nodes.nodes.values().all(is_untouched), "{steps:#?}");
    }
}

#[test]
fn no_vm_is_shut_down_and_none_holds_the_upgrade_up() {
    let without_moves = [&CONTROL[..], &OSDS].concat();
    assert_eq!(Model::new(Leave::Restart).run_all(), without_moves);
    assert_eq!(Model::new(Leave::Stop).run_all(), without_moves);
    assert_eq!(Model::new(Leave::Migrate).run(Upgrade::new(NEW, true, false), usize::MAX), without_moves);
    let mut crowded = Model { has_room: false, ..Model::new(Leave::Migrate) };
    assert_eq!(crowded.run_all(), [&CONTROL[..], &MACHINES].concat());
}

#[test]
fn the_next_machine_waits_for_as_long_as_a_new_leader_keeps_vms_away() {
    let mut model = Model { has_room: false, ..Model::new(Leave::Migrate) };
    model.run(Upgrade::new(NEW, false, false), CONTROL.len() + 3);
    let vm: VmName = "web".parse().expect("a name");
    let placement = &mut model.seen.vms.vms.get_mut(&vm).expect("a VM").placement;
    (placement.node, placement.home) = (Some(node("n1")), Some(node("n2")));
    model.versions.processes.retain(|process| process.vm().is_none());

    let left = model.seen.status.time;
    assert_eq!(model.run(Upgrade::new(NEW, false, false), 4), MACHINES[3..]);
    assert!(u128::from(model.seen.status.time.since_ms(left)) > cairn_ha::timing::RETURN_AFTER.as_millis());
}

#[test]
fn an_operators_maintenance_stays() {
    let mut model = Model::new(Leave::Migrate);
    model.seen.nodes.nodes.get_mut(&node("n2")).expect("a node").maintenance_since = Some(Timestamp(1));
    assert_eq!(model.run_all(), [&CONTROL[..], &OSDS].concat());
}

#[test]
fn nothing_restarts_unless_the_cluster_can_do_without_it() {
    let mut model = Model::new(Leave::Migrate);
    model.seen.nodes.nodes.get_mut(&node("n3")).expect("a node").version = "old".to_owned();
    assert!(matches!(&model.run_all()[..], [why] if why.starts_with("cairn 0.2.0 does not run on n3")));

    let mut model = Model::new(Leave::Migrate);
    model.seen.status.mon.quorum.pop();
    assert!(matches!(&model.run_all()[..], [why] if why.starts_with("mon.n3 does not answer")));

    let mut model = Model::new(Leave::Migrate);
    model.seen.stop_check.risks.push(StopRisk::Pool { pool: "one".to_owned(), pgs: 1, of: 8, min_size: 1 });
    assert!(matches!(&model.run_all()[CONTROL.len()..], [why] if why.contains("--allow-pause")));
    assert_eq!(model.run(Upgrade::new(NEW, false, true), usize::MAX), MACHINES);
}

#[test]
fn a_pool_without_a_spare_replica_is_named_before_any_restart() {
    let mut model = Model::new(Leave::Migrate);
    model.seen.osd_map.pools.insert(PoolId(2), cairn_types::Pool::new("one", 1, PGS));
    assert!(matches!(&model.run_all()[..], [why] if why.starts_with("pool 'one' has no replica to spare")));
    assert_eq!(model.run(Upgrade::new(NEW, false, true), usize::MAX), [&CONTROL[..], &MACHINES].concat());
    assert_eq!(model.run_all(), [""; 0], "no OSD is left to restart");
}

#[test]
fn nothing_restarts_while_the_cluster_or_a_client_has_a_retired_level() {
    let first_step = |model: Model| {
        let mut plan = Upgrade::new(NEW, false, false);
        *plan.versions().expect("it needs them") = model.versions;
        format!("{:?}", plan.next(&model.seen))
    };
    let mut unfinished = Model::new(Leave::Migrate);
    unfinished.seen.osd_map.levels.cluster = Level(2);
    let step = first_step(unfinished);
    assert!(step.starts_with("Blocked") && step.contains("upgrade it to release 0.3.0 first"), "{step}");

    let (mut with_old_vm, mut old) = (Model::new(Leave::Migrate), process("client.n1", "vm db", "0.2.0"));
    old.build.level = Level(2);
    with_old_vm.versions.processes.insert(old);
    let step = first_step(with_old_vm);
    assert!(step.starts_with("Blocked") && step.contains("VM db on n1 runs cairn 0.2.0"), "{step}");
}
