use super::*;
use cairn_core::Steady;
use cairn_mon_api::power::{Boot, PowerJob, Turn};

/// Looks after its order at which a machine is down, reports again, and has its OSD back.
const TIMES: [u32; 3] = [3, 6, 9];

/// Runs jobs in turns, and returns the machines in the order of their shutdowns. At look `amnesia`, their agents restart.
fn run(jobs: &[&[usize]], amnesia: u32, stays_off: bool) -> (Vec<usize>, Seen) {
    let mut seen = cluster(3);
    let names: Vec<HostName> = seen.nodes.nodes.keys().cloned().collect();
    let begin = |nodes: &&[usize]| {
        let turn = |n: &usize| Turn {
            node: names[*n].clone(),
            boot: 0,
            osds: vec![OsdId(*n as i32)],
            was_in_maintenance: false,
        };
        (
            Job::default(),
            Reboot::new(PowerJob { turns: nodes.iter().map(turn).collect(), stays_off, is_forced: false }),
        )
    };
    let (mut runners, mut ordered, mut order, mut lease) =
        (jobs.iter().map(begin).collect::<Vec<_>>(), [None; 3], Vec::new(), None);
    for look in 0..200 {
        if look == amnesia {
            (runners, lease) = (jobs.iter().map(begin).collect(), None);
        }
        let has = |n: usize, stage: usize| {
            ordered[n].is_some_and(|at| look >= at + TIMES[stage]) && (stage == 0 || !stays_off)
        };
        let down = [0, 1, 2].map(|n| has(n, 0) && !has(n, 2));
        assert!(down.iter().filter(|it| **it).count() < 2, "two machines are down");
        let mut checks = BTreeMap::new();
        for (n, is_down) in down.into_iter().enumerate() {
            seen.osd_map.osds.insert(OsdId(n as i32), OsdInfo { up: !is_down, ..info(1) });
            seen.reports[n].report.as_mut().unwrap().boot =
                Some(Boot { id: has(n, 1).into(), uptime_s: 0, is_service: true });
            let risks = Vec::from_iter(
                (!is_down && down.contains(&true)).then_some(StopRisk::Quorum { left: 1, needed: 2 }),
            );
            checks.insert(names[n].to_string(), StopCheck { is_down, risks });
        }
        let mut done = 0;
        for (at, (job, plan)) in runners.iter_mut().enumerate() {
            *plan.node_checks().unwrap() = checks.clone();
            match job.next(plan, &seen, Steady(0)) {
                Action::Take if *lease.get_or_insert(at) == at => job.granted(),
                Action::Release => lease = None,
                Action::Take | Action::Step(Step::Wait(_)) => {}
                Action::Step(Step::Done) => done += 1,
                Action::Step(Step::Change(requests)) => {
                    let [Request::Node(NodeCommand::Maintenance { name, on })] = &requests[..] else {
                        panic!("{requests:?}")
                    };
                    seen.nodes.nodes.get_mut(name).unwrap().maintenance_since = on.then_some(Timestamp(0));
                }
                Action::Step(Step::Work(node, Work::Shutdown(_))) => {
                    let n = names.iter().position(|name| *name == node).unwrap();
                    assert!(
                        lease == Some(at)
                            && seen.nodes.nodes.get(&node).unwrap().maintenance_since.is_some()
                            && !down[n]
                    );
                    order.extend((*ordered[n].get_or_insert(look) == look).then_some(n));
                }
                other => panic!("{other:?}"),
            }
        }
        if done == jobs.len() {
            assert_eq!(down.contains(&true), stays_off);
            return (order, seen);
        }
    }
    panic!("it does not end")
}

fn in_maintenance(seen: &Seen) -> usize {
    seen.nodes.nodes.values().filter(|node| node.maintenance_since.is_some()).count()
}

#[test]
fn a_rolling_reboot_resumes_at_any_step() {
    for amnesia in 0..45 {
        let (order, seen) = run(&[&[1, 2, 0]], amnesia, false);
        assert_eq!((order, in_maintenance(&seen)), (vec![1, 2, 0], 0), "{amnesia}");
    }
}

#[test]
fn reboots_that_begin_together_take_turns() {
    assert_eq!(run(&[&[0], &[1], &[2]], 0, false).0.len(), 3);
}

#[test]
fn a_machine_that_is_powered_off_stays_in_maintenance() {
    for amnesia in 0..10 {
        assert_eq!(in_maintenance(&run(&[&[1]], amnesia, true).1), 1);
    }
}
