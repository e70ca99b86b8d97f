use super::*;
use crate::Step;
use crate::{Command, Spec};
use cairn_types::Timestamp;

fn node(name: &str) -> HostName {
    name.parse().unwrap()
}

fn machines(all: &[(&str, u64)]) -> Machines {
    let capacity = |memory_mib| Capacity { memory_mib, bridges: ["br0".to_owned()].into(), host: None };
    all.iter().map(|&(name, memory_mib)| (node(name), capacity(memory_mib))).collect()
}

fn add(state: &mut State, name: &str, spec: Spec) -> VmName {
    let vm: VmName = name.parse().unwrap();
    for command in [Command::Create { vm: vm.clone(), spec }, Command::Start { vm: vm.clone() }] {
        state.run(&command, &BTreeSet::new(), Timestamp(0)).unwrap();
    }
    vm
}

fn place(state: &mut State, machines: &Machines, vm: &VmName) -> Result<HostName, NoPlace> {
    let on = choose(state, machines, vm, false)?;
    let after = state.vms[vm].placement.incarnation;
    assert!(state.step(&Step::Place { vm: vm.clone(), after, on: on.clone() }, Timestamp(0)));
    Ok(on)
}

#[test]
fn vms_go_where_most_memory_is_free() {
    let (mut state, machines) = (State::default(), machines(&[("n1", 4_000), ("n2", 5_000)]));
    let spec = Spec { memory_mib: 2_000, ..Spec::default() };
    let mut next = |name| {
        let vm = add(&mut state, name, spec.clone());
        place(&mut state, &machines, &vm)
    };
    let places = ["a", "b", "c", "d"].map(&mut next);
    assert_eq!(places, ["n2", "n1", "n2", "n1"].map(|name| Ok(node(name))));
    assert_eq!(next("e"), Err(NoPlace::Memory(2_000)));
}

#[test]
fn the_reason_names_what_comes_closest_to_a_place() {
    let mut state = State::default();
    let spec = Spec { memory_mib: 3_000, bridges: ["br1".to_owned()].into(), ..Spec::default() };
    let vm = add(&mut state, "a", spec);
    assert_eq!(choose(&state, &Machines::new(), &vm, false), Err(NoPlace::NoMachine));
    let mut machines = machines(&[("n1", 8_000), ("n2", 2_000)]);
    assert_eq!(choose(&state, &machines, &vm, false), Err(NoPlace::Bridge("br1".into())));
    machines.get_mut(&node("n2")).unwrap().bridges.insert("br1".into());
    assert_eq!(choose(&state, &machines, &vm, false), Err(NoPlace::Memory(3_000)));
}

#[test]
fn a_machine_without_qemu_is_not_blamed_for_its_processor() {
    let (mut state, mut machines) = (State::default(), machines(&[("n1", 4_000)]));
    let vm = add(
        &mut state,
        "a",
        Spec { needs: ["CPU flag aes", "QEMU"].map(Feature::new).into(), ..Spec::default() },
    );
    for (has, lacks) in [(None, "QEMU"), (Some("QEMU"), "CPU flag aes")] {
        let features = has.into_iter().map(Feature::new).collect();
        machines.get_mut(&node("n1")).unwrap().host =
            Some(Host { features, emulates: false, bridge_faults: [].into() });
        assert_eq!(choose(&state, &machines, &vm, false), Err(NoPlace::Feature(Feature::new(lacks))));
    }
}

#[test]
fn what_would_happen_if_a_machine_were_lost() {
    let (mut state, machines) = (State::default(), machines(&[("n1", 4_000), ("n2", 4_000)]));
    for (name, priority) in [("a", 0), ("b", 0), ("c", 5)] {
        let vm = add(&mut state, name, Spec { memory_mib: 2_000, priority, ..Spec::default() });
        place(&mut state, &machines, &vm).unwrap();
    }
    let [a, b, c] = ["a", "b", "c"].map(|name| name.parse::<VmName>().unwrap());
    // a and c are on n1. There is room for one of them on n2: for that with the higher priority.
    let plan = whatif(&state, &machines, &node("n1"));
    assert_eq!(plan, [(c, Ok(node("n2"))), (a.clone(), Err(NoPlace::Memory(2_000)))]);
    assert_eq!(whatif(&state, &machines, &node("n2")), [(b.clone(), Err(NoPlace::Memory(2_000)))]);
    let expected = BTreeMap::from([(node("n1"), vec![a]), (node("n2"), vec![b])]);
    assert_eq!(unprotected(&state, &machines), expected);
}

#[test]
fn a_large_cluster_has_a_place_for_every_vm() {
    let mut state = State::default();
    let machines: Machines = (0..40)
        .map(|n| (node(&format!("n{n}")), Capacity { memory_mib: 100_000, ..Capacity::default() }))
        .collect();
    for index in 0..1_000 {
        let vm = add(&mut state, &format!("vm{index}"), Spec { memory_mib: 1_000, ..Spec::default() });
        place(&mut state, &machines, &vm).unwrap();
    }
    assert!(unprotected(&state, &machines).is_empty());
}

#[test]
fn a_missing_feature_excludes_a_machine_and_a_flaw_makes_it_the_last() {
    let mut state = State::default();
    let needs = BTreeSet::from([Feature::new("UEFI firmware")]);
    let bridges = BTreeSet::from(["br0".to_owned()]);
    let vm =
        add(&mut state, "web", Spec { needs: needs.clone(), bridges: bridges.clone(), ..Spec::default() });
    let whole = Host { features: needs, ..Host::default() };
    let bridge_faults = [("br0".to_owned(), Note::new("br0 has no link"))].into();
    let mut machines = Machines::new();
    for (name, host, answer) in [
        ("n1", Host::default(), "waits for a machine with UEFI firmware"),
        (
            "n2",
            Host { bridge_faults, ..whole.clone() },
            "has no better machine than n2, where br0 has no link",
        ),
        (
            "n3",
            Host { emulates: true, ..whole.clone() },
            "has no better machine than n3, where KVM is missing",
        ),
        ("n4", whole, "n4"),
    ] {
        machines
            .insert(node(name), Capacity { memory_mib: 4_096, bridges: bridges.clone(), host: Some(host) });
        let choice = choose(&state, &machines, &vm, false);
        assert_eq!(choice.map_or_else(|why| why.to_string(), |node| node.to_string()), answer);
    }
}

#[test]
fn the_largest_cluster_is_planned_too() {
    let mut state = State::default();
    let capacity = Capacity { memory_mib: 64 * 2_048, ..Capacity::default() };
    let mut machines: Machines = (0..64).map(|n| (node(&format!("n{n}")), capacity.clone())).collect();
    for (index, on) in (0..crate::limits::MAX_VMS).zip(machines.keys().cloned().cycle()) {
        let vm = add(&mut state, &format!("vm{index}"), Spec::default());
        assert!(state.step(&Step::Place { vm, after: crate::Incarnation(0), on }, Timestamp(0)));
    }
    machines.insert(node("spare"), Capacity { memory_mib: 63 * 2_048, ..capacity });
    let problems = crate::health::problems(&state, Some(&machines), Timestamp(0));
    assert_eq!(problems.len(), 64, "one VM of each machine");
}

#[test]
fn vms_that_forward_the_same_port_need_a_machine_each() {
    let (mut state, machines) = (State::default(), machines(&[("n1", 64_000), ("n2", 8_000)]));
    let port = Feature::new("a free TCP port 2222");
    let [a, b] = ["a", "b"].map(|name| add(&mut state, name, Spec::default()));
    for (vm, on) in [(&a, "n1"), (&b, "n2")] {
        state.vms.get_mut(vm).unwrap().spec.ports = [port.clone()].into();
        assert_eq!(place(&mut state, &machines, vm), Ok(node(on)));
    }
    assert_eq!(whatif(&state, &machines, &node("n1")), [(a, Err(NoPlace::Feature(port)))]);
}

#[test]
fn a_plan_counts_a_waiting_vm_that_starts_together_with_a_lost_one() {
    for (priority, place_of_c) in [(1, Err(NoPlace::Memory(2_000))), (-1, Ok(node("n2")))] {
        let mut state = State::default();
        let spec = Spec { memory_mib: 2_000, ..Spec::default() };
        let [a, c] = ["a", "c"].map(|name| add(&mut state, name, spec.clone()));
        for vm in [&a, &c] {
            place(&mut state, &machines(&[("n1", 4_000)]), vm).unwrap();
        }
        let b = add(&mut state, "b", Spec { priority, ..spec });
        let rule = crate::Rule::Together([a.clone(), b.clone()].into());
        state
            .run(
                &Command::AddRule { rule, accepts_moves: true },
                &[node("n1"), node("n2")].into(),
                Timestamp(0),
            )
            .unwrap();
        let machines = machines(&[("n1", 4_000), ("n2", 4_000)]);
        assert!(choose(&state, &machines, &b, false).is_err());
        assert_eq!(whatif(&state, &machines, &node("n1")), [(a, Ok(node("n2"))), (c, place_of_c)]);
    }
}

#[test]
fn the_vms_of_a_room_go_to_the_other_one_and_not_to_the_witness() {
    let mut state = State::default();
    state.sites.rooms =
        [("a1", "a"), ("a2", "a"), ("b1", "b")].map(|(name, room)| (node(name), node(room))).into();
    state.sites.witnesses.insert(node("w"));
    let machines = machines(&[("a1", 9_000), ("a2", 8_000), ("b1", 3_000), ("w", 99_000)]);
    let [first, second] = [("first", "a1"), ("second", "a2")].map(|(name, expected)| {
        let vm = add(&mut state, name, Spec { memory_mib: 2_000, ..Spec::default() });
        assert_eq!(place(&mut state, &machines, &vm), Ok(node(expected)));
        vm
    });
    assert!(unprotected(&state, &machines).is_empty());
    let plan = whatif(&state, &machines, &node("a"));
    assert_eq!(plan, [(first.clone(), Ok(node("b1"))), (second, Err(NoPlace::Memory(2_000)))]);
    let problems = crate::health::problems(&state, Some(&machines), Timestamp(0));
    assert!(format!("{problems:?}").contains("VM second has no other place if room a fails"), "{problems:?}");
    assert_eq!(destination(&state, &machines, &first, Some(&node("w"))), Ok(node("w")));
}
