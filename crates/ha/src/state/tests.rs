use super::*;
use cairn_types::Timestamp;
use std::collections::{BTreeMap, BTreeSet};

const NOW: Timestamp = Timestamp(1);

fn vm(name: &str) -> VmName {
    name.parse().unwrap()
}

fn node(name: &str) -> HostName {
    name.parse().unwrap()
}

fn nodes() -> BTreeSet<HostName> {
    ["n1", "n2", "n3"].map(node).into()
}

/// VMs that are to run and have no place yet.
fn state(vms: &[&str]) -> State {
    let mut state = State::default();
    for name in vms {
        run(&mut state, Command::Create { vm: vm(name), spec: Spec::default() }).unwrap();
        run(&mut state, Command::Start { vm: vm(name) }).unwrap();
    }
    state
}

fn run(state: &mut State, command: Command) -> Result<Done, Refusal> {
    let before = state.clone();
    let done = state.run(&command, &nodes(), NOW);
    assert!(done.is_ok() || *state == before, "a rejected request changes nothing");
    done
}

fn place(state: &mut State, name: &str, on: &str) -> Incarnation {
    let after = state.vms[&vm(name)].placement.incarnation;
    assert!(state.step(&Step::Lost { vm: vm(name), incarnation: after }, NOW) || after.0 == 0);
    assert!(state.step(&Step::Place { vm: vm(name), after, on: node(on) }, NOW));
    state.vms[&vm(name)].placement.incarnation
}

fn add(state: &mut State, rule: Rule) -> Result<Done, Refusal> {
    run(state, Command::AddRule { rule, accepts_moves: false })
}

fn on_nodes(vms: &[&str], nodes: &[&str], is_strict: bool) -> Rule {
    let nodes = nodes.iter().map(|name| (node(name), 0)).collect();
    Rule::Nodes { vms: vms.iter().map(|name| vm(name)).collect(), nodes, is_strict, has_failback: true }
}

#[test]
fn placing_a_vm_elsewhere_fences_its_session() {
    let mut state = state(&["web"]);
    let first = place(&mut state, "web", "n1");
    let register =
        |incarnation, session| Command::Register { vm: vm("web"), node: node("n1"), incarnation, session };
    let elsewhere =
        Command::Register { vm: vm("web"), node: node("n2"), incarnation: first, session: SessionId(4) };
    assert!(run(&mut state, elsewhere).is_err(), "it was placed on n1");
    run(&mut state, register(first, SessionId(5))).unwrap();
    run(&mut state, register(first, SessionId(5))).expect("the answer was lost");
    let second_process = run(&mut state, register(first, SessionId(6)));
    assert_eq!(second_process, Err(Refusal::Over { vm: vm("web"), incarnation: first }));
    assert!(state.fenced.is_empty());
    let second = place(&mut state, "web", "n2");
    assert!(second > first);
    let fence = Fence { vm: vm("web"), incarnation: first, node: node("n1") };
    assert_eq!(state.fenced.iter().collect::<Vec<_>>(), [(&SessionId(5), &fence)]);
    assert!(run(&mut state, register(first, SessionId(7))).is_err(), "it is too late");
    assert!(!state.step(&Step::Place { vm: vm("web"), after: first, on: node("n3") }, NOW));
    assert!(state.step(&Step::Gone { session: SessionId(5) }, NOW));
    assert!(state.fenced.is_empty());
}

#[test]
fn a_vm_that_was_asked_to_leave_goes_on_after_its_machine_was_lost() {
    for (how, phase) in [(End::Asked, Phase::Recovery), (End::ShutDown, Phase::Stopped)] {
        let mut state = state(&["web"]);
        let incarnation = place(&mut state, "web", "n1");
        let vm = vm("web");
        let why = Reason::Maintenance(node("n1"));
        for step in [
            Step::Started { vm: vm.clone(), incarnation },
            Step::Leave { vm: vm.clone(), incarnation, why },
            Step::Lost { vm: vm.clone(), incarnation },
            Step::Ended { vm: vm.clone(), incarnation, how },
        ] {
            assert!(state.step(&step, NOW), "{step:?}");
        }
        assert_eq!(state.vms[&vm].placement.phase, phase, "{how:?}");
    }
}

#[test]
fn a_batch_counts_once_and_not_after_a_later_leader() {
    let mut state = state(&["web"]);
    let place = Step::Place { vm: vm("web"), after: Incarnation(0), on: node("n1") };
    let batch = |term, number, steps| Batch { term, number, steps };
    state.decide(&batch(2, 1, vec![]), NOW);
    let before = state.clone();
    state.decide(&batch(1, 9, vec![place.clone()]), NOW);
    state.decide(&batch(2, 1, vec![place.clone()]), NOW);
    assert_eq!(state, before);
    state.decide(&batch(2, 2, vec![place]), NOW);
    assert_eq!(state.vms[&vm("web")].placement.phase, Phase::Starting);
}

#[test]
fn rules_that_cannot_be_met_are_rejected() {
    let mut state = state(&["a", "b", "c", "d"]);
    let apart = |vms: &[&str]| Rule::Apart(vms.iter().map(|name| vm(name)).collect());
    let left = |name| Err(Refusal::NoNodeLeft { vm: vm(name) });
    assert_eq!(add(&mut state, apart(&["a", "b", "c", "d"])), left("d"), "there are three machines");
    add(&mut state, apart(&["a", "b", "c"])).unwrap();
    add(&mut state, on_nodes(&["a", "b"], &["n1", "n2"], true)).unwrap();
    assert_eq!(add(&mut state, on_nodes(&["c"], &["n1"], true)), left("c"), "a and b need n1 and n2");
    add(&mut state, on_nodes(&["c"], &["n1"], false)).expect("others are allowed as well");
    let together = Rule::Together([vm("a"), vm("b")].into());
    assert!(matches!(add(&mut state, together), Err(Refusal::Contradiction { rule: RuleId(1), .. })));
    add(&mut state, Rule::Together([vm("a"), vm("d")].into())).unwrap();
    assert_eq!(add(&mut state, on_nodes(&["d"], &["n3"], true)), left("d"), "it runs with a");
    let unknown = add(&mut state, on_nodes(&["d"], &["n9"], true));
    assert_eq!(unknown, Err(Refusal::NoNode { node: node("n9") }));
    let again = add(&mut state, on_nodes(&["a"], &["n1"], false));
    assert_eq!(again, Err(Refusal::SameKind { vm: vm("a"), rule: RuleId(2) }));
    assert_eq!(add(&mut state, apart(&["a"])), Err(Refusal::TooSmall { least: 2 }));
    assert!(matches!(run(&mut state, Command::Remove { vm: vm("a") }), Err(Refusal::NotStopped { .. })));
}

#[test]
fn a_rule_moves_a_vm_only_if_that_is_accepted() {
    let mut state = state(&["a", "b"]);
    place(&mut state, "a", "n1");
    place(&mut state, "b", "n1");
    let would_move =
        |vms: &[&str]| Err(Refusal::WouldMove { vms: vms.iter().map(|name| vm(name)).collect() });
    let apart = Rule::Apart([vm("a"), vm("b")].into());
    assert_eq!(add(&mut state, apart.clone()), would_move(&["b"]));
    assert_eq!(add(&mut state, on_nodes(&["a"], &["n2"], true)), would_move(&["a"]));
    assert_eq!(add(&mut state, on_nodes(&["a"], &["n2"], false)), would_move(&["a"]), "it fails back");
    add(&mut state, on_nodes(&["a"], &["n1", "n2"], true)).expect("it stays");
    run(&mut state, Command::AddRule { rule: apart, accepts_moves: true }).unwrap();
    assert_eq!(state.broken_rule(&vm("b")), Some(RuleId(2)));
}

#[test]
fn everything_has_a_limit() {
    let mut state = state(&[]);
    let create = |spec| Command::Create { vm: vm("web"), spec };
    for spec in [
        Spec { memory_mib: 0, ..Spec::default() },
        Spec { memory_mib: u64::MAX, ..Spec::default() },
        Spec { max_restart: 11, ..Spec::default() },
        Spec { bridges: ["x".repeat(16)].into(), ..Spec::default() },
        Spec { bridges: (0..17).map(|n| n.to_string()).collect(), ..Spec::default() },
        Spec { pools: (0..17).map(cairn_types::PoolId).collect(), ..Spec::default() },
    ] {
        assert!(run(&mut state, create(spec.clone())).is_err(), "{spec:?}");
    }
    assert_eq!(
        run(&mut state, Command::SetLease { lease_ms: 2_999 }),
        Err(Refusal::Lease { found_ms: 2_999 })
    );
    let many = (0..65).map(|n| node(&format!("n{n}"))).map(|node| (node, 0)).collect::<BTreeMap<_, _>>();
    run(&mut state, create(Spec::default())).unwrap();
    let vms = [vm("web")].into();
    let rule = Rule::Nodes { vms, nodes: many, is_strict: false, has_failback: false };
    assert!(matches!(add(&mut state, rule), Err(Refusal::TooMany { .. })));
    for _ in 0..100 {
        let placement = &mut state.vms.get_mut(&vm("web")).unwrap().placement;
        placement.note(NOW, Moment::Started);
        assert!(placement.timeline.len() <= crate::limits::MAX_TIMELINE);
    }
}

/// A VM on n1 that moves to n2, where session 6 waits for it. The first incarnation has session 5.
fn moving() -> (State, Incarnation, Incarnation) {
    let mut state = state(&["web"]);
    let first = place(&mut state, "web", "n1");
    run(&mut state, register("n1", first, 5)).unwrap();
    let migrate = |to| Command::Migrate { vm: vm("web"), to: node(to) };
    let early = run(&mut state, migrate("n2"));
    assert_eq!(early, Err(Refusal::NotStarted { vm: vm("web"), phase: Phase::Starting }));
    assert!(state.step(&Step::Started { vm: vm("web"), incarnation: first }, NOW));
    assert_eq!(run(&mut state, migrate("n9")), Err(Refusal::NoNode { node: node("n9") }));
    assert_eq!(run(&mut state, migrate("n1")), Err(Refusal::IsThere { vm: vm("web"), node: node("n1") }));
    run(&mut state, migrate("n2")).unwrap();
    let next = state.vms[&vm("web")].placement.migration.as_ref().unwrap().incarnation;
    assert!(run(&mut state, register("n2", next, 6)).is_err(), "nothing has arrived there");
    run(&mut state, listen("n2", next, 6)).unwrap();
    run(&mut state, listen("n2", next, 6)).expect("the answer was lost");
    assert!(run(&mut state, listen("n2", next, 7)).is_err(), "it is another process");
    (state, first, next)
}

fn register(on: &str, incarnation: Incarnation, session: u64) -> Command {
    Command::Register { vm: vm("web"), node: node(on), incarnation, session: SessionId(session) }
}

fn listen(on: &str, incarnation: Incarnation, session: u64) -> Command {
    Command::Listen { vm: vm("web"), node: node(on), incarnation, session: SessionId(session), port: 7 }
}

#[test]
fn either_the_next_process_takes_over_or_the_former_one_goes_on() {
    let come_back = |incarnation| Command::Return { vm: vm("web"), node: node("n1"), incarnation };
    let (mut state, first, next) = moving();
    assert!(run(&mut state, register("n2", next, 7)).is_err(), "it did not wait for the guest");
    run(&mut state, register("n2", next, 6)).unwrap();
    run(&mut state, register("n2", next, 6)).expect("the answer was lost");
    let placement = &state.vms[&vm("web")].placement;
    assert_eq!((placement.incarnation, placement.occupies()), (next, Some(&node("n2"))));
    assert!(state.fenced.contains_key(&SessionId(5)));
    assert_eq!(run(&mut state, come_back(first)), Err(Refusal::Over { vm: vm("web"), incarnation: first }));

    let (mut state, first, next) = moving();
    run(&mut state, come_back(first)).unwrap();
    run(&mut state, come_back(first)).expect("the answer was lost");
    assert!(run(&mut state, register("n2", next, 6)).is_err(), "it is too late");
    let placement = &state.vms[&vm("web")].placement;
    assert_eq!((placement.phase, placement.occupies()), (Phase::Started, Some(&node("n1"))));
    assert!(state.fenced.is_empty());
}

#[test]
fn whatever_happens_to_a_vm_ends_its_move() {
    let (moving, first, next) = moving();
    let lost = Step::Lost { vm: vm("web"), incarnation: first };
    let failed = Step::Ended { vm: vm("web"), incarnation: first, how: End::Failed };
    for step in [lost, failed, Step::NotMoved { vm: vm("web"), incarnation: first }] {
        let mut state = moving.clone();
        assert!(state.step(&step, NOW));
        assert!(run(&mut state, register("n2", next, 6)).is_err(), "{step:?}");
    }
    for command in [Command::Stay { vm: vm("web") }, Command::Stop { vm: vm("web"), at_once: false }] {
        let mut state = moving.clone();
        run(&mut state, command).unwrap();
        assert!(run(&mut state, register("n2", next, 6)).is_err());
    }
}

#[test]
fn no_vm_is_placed_where_one_is_moving_from_which_it_is_to_be_apart() {
    let mut state = state(&["a", "b"]);
    for (name, on) in [("a", "n1"), ("b", "n2")] {
        let incarnation = place(&mut state, name, on);
        assert!(state.step(&Step::Started { vm: vm(name), incarnation }, NOW));
    }
    add(&mut state, Rule::Apart([vm("a"), vm("b")].into())).unwrap();
    // The leader has chosen a machine for `a` before it knows of this.
    run(&mut state, Command::Migrate { vm: vm("b"), to: node("n3") }).unwrap();
    let after = state.vms[&vm("a")].placement.incarnation;
    assert!(state.step(&Step::Lost { vm: vm("a"), incarnation: after }, NOW));
    let mut is_placed = |on| state.step(&Step::Place { vm: vm("a"), after, on: node(on) }, NOW);
    assert!(!is_placed("n3"));
    assert!(is_placed("n1"));
}

#[test]
fn moves_obey_the_rules() {
    let mut state = state(&["a", "b", "c"]);
    for (name, on) in [("a", "n1"), ("b", "n1"), ("c", "n2")] {
        let incarnation = place(&mut state, name, on);
        assert!(state.step(&Step::Started { vm: vm(name), incarnation }, NOW));
    }
    add(&mut state, Rule::Apart([vm("a"), vm("c")].into())).unwrap();
    add(&mut state, Rule::Together([vm("a"), vm("b")].into())).unwrap();
    add(&mut state, on_nodes(&["c"], &["n2"], false)).unwrap();
    let migrate = |vm: &str, to| Command::Migrate { vm: vm.parse().unwrap(), to: node(to) };
    let refused = run(&mut state, migrate("b", "n2"));
    assert_eq!(refused, Err(Refusal::NotAllowed { vm: vm("a"), node: node("n2"), rule: RuleId(1) }));
    let refused = run(&mut state, migrate("c", "n3"));
    assert_eq!(refused, Err(Refusal::WouldReturn { vm: vm("c"), node: node("n2"), rule: RuleId(3) }));
    run(&mut state, migrate("b", "n3")).unwrap();
    let to = |name: &str| state.vms[&vm(name)].placement.heads_for().cloned();
    assert_eq!((to("a"), to("b")), (Some(node("n3")), Some(node("n3"))), "they move together");
}

#[test]
fn these_tests_find_a_canary() {
    assert!(crate::Canary::RegisterLate.is_found_by(placing_a_vm_elsewhere_fences_its_session));
}
