//! Tests of a machine's part in the cluster under virtual time.

use super::*;
use cairn_core::kit::{Driver, Rng};
use cairn_mon_api::{NewDisk, Outcome, Progress, TaskState};
use cairn_types::{EntityAddr, Epoch, Fsid, MgrInfo, MonChange, MonId, MonInfo, OsdId, Timestamp};

/// Incarnation of the agent under test.
const AGENT: u64 = 7;

fn machine() -> Driver<Member> {
    let mut machine = Driver::new(Member::new("n2".to_owned(), AGENT, false));
    assert_eq!(machine.handle(Event::Tick), [Effect::Begin(Duty::Register)]);
    let registered = Event::DutyEnded { duty: Duty::Register, is_done: true };
    assert_eq!(machine.handle(registered), [Effect::SendReport]);
    machine
}

fn restart(osd: i32) -> Work {
    Work::RestartDaemon(OsdId(osd).into())
}

fn create() -> Work {
    Work::CreateOsd {
        id: None,
        class: None,
        is_plain: false,
        fits_count: false,
        disk: NewDisk::File { size_bytes: 1 << 30 },
    }
}

fn task(id: u64, work: Work, state: TaskState) -> (TaskId, Task) {
    let (node, asked_by) = ("n2".parse().unwrap(), "client.n1".parse().unwrap());
    (
        TaskId(id),
        Task { node, work, asked_by, asked_at: Timestamp(0), command: String::new(), state, user: None },
    )
}

fn running(agent: u64) -> TaskState {
    TaskState::Running { agent, since: Timestamp(0), progress: Progress::default() }
}

fn claim(id: u64, after: Option<u64>) -> Effect {
    Effect::Claim { task: TaskId(id), after }
}

fn accepted(id: u64) -> Event {
    Event::Claimed(TaskId(id), Claimed::Accepted)
}

const NOTHING: Result<Output, String> = Ok(Output::Nothing);

#[test]
fn a_task_begins_when_its_claim_is_accepted_and_is_done_once() {
    let mut machine = machine();
    let list = || Event::Tasks(vec![task(1, restart(1), TaskState::Waiting)]);
    assert_eq!(machine.handle(list()), [claim(1, None)]);
    assert_eq!(machine.handle(list()), [], "it was claimed already");
    assert_eq!(machine.handle(accepted(1)), [Effect::Work(TaskId(1), restart(1))]);
    assert_eq!(machine.handle(Event::Tasks(vec![task(1, restart(1), running(AGENT))])), []);
    assert_eq!(machine.handle(Event::Ended(TaskId(1), NOTHING)), [Effect::End(TaskId(1), NOTHING)]);
    assert_eq!(machine.handle(Event::EndReported(TaskId(1))), []);
    assert_eq!(machine.sleep(Duration::from_secs(60)), []);

    assert_eq!(machine.handle(Event::Tasks(vec![task(2, restart(1), TaskState::Waiting)])), [claim(2, None)]);
    assert_eq!(machine.handle(Event::Claimed(TaskId(2), Claimed::Rejected)), []);
    assert_eq!(machine.sleep(Duration::from_secs(60)), [], "it waits for a newer list");
}

#[test]
fn what_an_agent_before_has_begun_is_done_again_only_if_that_does_no_harm() {
    let mut machine = machine();
    let tasks = vec![task(1, restart(1), running(3)), task(2, create(), running(3))];
    assert_eq!(machine.handle(Event::Tasks(tasks)), [claim(1, Some(3)), claim(2, Some(3))]);
    assert_eq!(machine.handle(accepted(1)), [Effect::Work(TaskId(1), restart(1))]);
    let effects = machine.handle(accepted(2));
    assert!(matches!(&effects[..], [Effect::End(TaskId(2), Err(_))]), "{effects:?}");
}

#[test]
fn tasks_on_the_same_daemon_run_one_after_the_other() {
    let mut machine = machine();
    let works = [restart(1), create(), restart(1), create(), restart(2)];
    let tasks = works.into_iter().zip(1..).map(|(work, id)| task(id, work, TaskState::Waiting)).collect();
    assert_eq!(machine.handle(Event::Tasks(tasks)), [claim(1, None), claim(2, None), claim(5, None)]);
    machine.handle(accepted(1));
    machine.handle(Event::Ended(TaskId(1), NOTHING));
    assert_eq!(machine.handle(Event::EndReported(TaskId(1))), [claim(3, None)]);
}

#[test]
fn a_task_that_an_operator_ends_is_given_up() {
    let mut machine = machine();
    machine.handle(Event::Tasks(vec![task(1, restart(1), TaskState::Waiting)]));
    machine.handle(accepted(1));
    assert_eq!(machine.handle(Event::Tasks(vec![])), [Effect::Cancel(TaskId(1))]);
    // It may still be on its way out, so the next one on that daemon waits.
    let next = || Event::Tasks(vec![task(2, restart(1), TaskState::Waiting)]);
    assert_eq!(machine.handle(next()), []);
    assert_eq!(machine.handle(Event::Ended(TaskId(1), NOTHING)), [claim(2, None)]);
    // This one is ended before its claim is answered.
    assert_eq!(machine.handle(Event::Tasks(vec![])), []);
    assert_eq!(machine.handle(accepted(2)), []);
}

#[test]
fn a_machine_reports_after_a_task_and_every_ten_seconds() {
    let mut machine = machine();
    assert_eq!(machine.sleep(Duration::from_secs(60)), [], "the first report is being made");
    assert_eq!(machine.handle(Event::Reported), []);
    assert_eq!(machine.sleep(REPORT_INTERVAL), [Effect::SendReport]);
    assert_eq!(machine.handle(Event::Reported), []);
    assert_eq!(machine.handle(Event::EndReported(TaskId(1))), [Effect::SendReport]);
}

fn mon_map(names: &str, change: Option<(MonStep, &str)>) -> MonMap {
    let addr = |n: u32| EntityAddr { socket: ([10, 0, 0, n as u8], 6789).into(), nonce: 0 };
    let mon = |n| MonInfo { id: MonId(n), addrs: vec![addr(n)] };
    MonMap {
        epoch: Epoch(1),
        fsid: Fsid([1; 16]),
        created: Timestamp(0),
        modified: Timestamp(0),
        next_id: MonId(9),
        mons: names.split_whitespace().map(str::to_owned).zip((1..).map(mon)).collect(),
        change: change.map(|(step, name)| MonChange { step, name: name.to_owned(), mon: mon(8) }),
    }
}

fn mgr_map(names: &str) -> MgrMap {
    let addr = EntityAddr { socket: ([10, 0, 0, 1], 7000).into(), nonce: 1 };
    let info = MgrInfo { addr, since: Timestamp(0) };
    let standbys = names.split_whitespace().map(|name| (name.to_owned(), info.clone())).collect();
    MgrMap { epoch: Epoch(1), active: None, standbys }
}

#[test]
fn a_machine_adds_its_monitor_when_one_is_needed_and_no_other_joins() {
    let mut machine = machine();
    let effects = machine.handle(Event::MonMap(mon_map("n1", None)));
    assert!(matches!(&effects[..], [Effect::SetMonitors(addrs)] if addrs.len() == 1), "{effects:?}");
    assert_eq!(machine.handle(Event::MgrMap(mgr_map("n1 n2"))), [], "two machines have one monitor");
    assert_eq!(machine.handle(Event::MonMap(mon_map("n1", Some((MonStep::Joins, "n3"))))), []);
    assert_eq!(machine.handle(Event::MgrMap(mgr_map("n1 n2 n3"))), [], "n3 joins");
    let add = [Effect::Begin(Duty::AddMonitor)];
    assert_eq!(machine.handle(Event::MonMap(mon_map("n1", None))), add);
    assert_eq!(machine.handle(Event::DutyEnded { duty: Duty::AddMonitor, is_done: false }), []);
    assert_eq!(machine.sleep(PAUSE), add);
    // The agent ended and left one that joins.
    machine.handle(Event::DutyEnded { duty: Duty::AddMonitor, is_done: false });
    let half = Event::MonMap(mon_map("n1", Some((MonStep::Joins, "n2"))));
    assert_eq!(machine.handle(half), [Effect::Begin(Duty::RemoveMonitor)]);
}

/// The monitors, an agent that is restarted at random, and an operator who stops tasks.
#[test]
fn no_task_is_done_twice() {
    for seed in 0..500 {
        let mut rng = Rng::new(seed);
        let mut tasks: BTreeMap<TaskId, Task> = BTreeMap::new();
        let mut created: BTreeMap<TaskId, u32> = BTreeMap::new();
        let mut agent = 1;
        let new_agent = |agent| Driver::new(Member::new("n2".to_owned(), agent, false));
        let mut machine = new_agent(agent);
        let mut works: BTreeSet<TaskId> = BTreeSet::new();
        // Messages between the agent and the monitors, in their order.
        let mut effects: Vec<Effect> = Vec::new();
        let ended = || TaskState::Ended { at: Timestamp(0), outcome: Outcome::Stopped };
        for step in 0..300 {
            let is_last = step >= 250;
            let event = match rng.below(8) {
                0 if !is_last => {
                    let work = if rng.permille(500) { create() } else { restart(rng.below(2) as i32) };
                    tasks.extend([task(tasks.len() as u64, work, TaskState::Waiting)]);
                    continue;
                }
                1 if !is_last && rng.permille(200) => {
                    agent += 1;
                    (machine, works) = (new_agent(agent), BTreeSet::new());
                    effects.clear();
                    continue;
                }
                2 if !is_last && rng.permille(200) => {
                    let id = TaskId(rng.below(tasks.len() as u64 + 1));
                    tasks.get_mut(&id).into_iter().for_each(|task| task.state = ended());
                    continue;
                }
                3 | 4 => {
                    let open = tasks.iter().filter(|(_, task)| task.is_open());
                    Event::Tasks(open.map(|(id, task)| (*id, task.clone())).collect())
                }
                5 => match works.pop_first() {
                    Some(id) => Event::Ended(id, NOTHING),
                    None => Event::Tick,
                },
                _ if effects.is_empty() => Event::Tick,
                _ => match effects.remove(0) {
                    Effect::Claim { task: id, after } => {
                        let task = tasks.get_mut(&id).unwrap();
                        let is_free = match task.state {
                            TaskState::Waiting => after.is_none(),
                            TaskState::Running { agent, .. } => after == Some(agent),
                            TaskState::Ended { .. } => false,
                        };
                        if is_free {
                            task.state = running(agent);
                        }
                        Event::Claimed(id, if is_free { Claimed::Accepted } else { Claimed::Rejected })
                    }
                    Effect::Work(id, work) => {
                        assert!(works.iter().all(|other| !tasks[other].work.excludes(&work)), "seed {seed}");
                        works.insert(id);
                        let times = created.entry(id).or_default();
                        *times += 1;
                        assert!(*times == 1 || work.is_repeatable(), "seed {seed}: {id} is done again");
                        continue;
                    }
                    Effect::End(id, _) => {
                        tasks.get_mut(&id).unwrap().state = ended();
                        Event::EndReported(id)
                    }
                    Effect::Begin(duty) => Event::DutyEnded { duty, is_done: true },
                    _ => continue,
                },
            };
            effects.extend(machine.handle(event));
        }
        // Nothing is left behind when everything is answered.
        for _ in 0..2_000 {
            let open = tasks.iter().filter(|(_, task)| task.is_open());
            let list = Event::Tasks(open.map(|(id, task)| (*id, task.clone())).collect());
            let event = match effects.pop() {
                Some(Effect::Claim { task: id, .. }) => {
                    tasks.get_mut(&id).unwrap().state = running(agent);
                    accepted(id.0)
                }
                Some(Effect::Work(id, _)) => Event::Ended(id, NOTHING),
                Some(Effect::End(id, _)) => {
                    tasks.get_mut(&id).unwrap().state = ended();
                    Event::EndReported(id)
                }
                _ => works.pop_first().map_or(list, |id| Event::Ended(id, NOTHING)),
            };
            effects.extend(machine.handle(event));
        }
        assert!(tasks.values().all(|task| !task.is_open()), "seed {seed}: {tasks:?}");
    }
}
