use super::*;
use crate::monitor::{decode_state, encode_state};
use crate::service::Draft;
use crate::service::watch::Watch as Leader;
use cairn_mon_api::{NodeCommand, Output, Request};
use cairn_types::{Fsid, OsdId};
use std::time::Duration;

const MINUTE_MS: u64 = 60_000;

fn host(name: &str) -> HostName {
    name.parse().expect("a host name")
}

/// The cluster's state, and the wall clock of its leader.
struct Cluster {
    state: ClusterState,
    now: Timestamp,
}

impl Cluster {
    /// A cluster with machines n1 and n2.
    fn new() -> Self {
        let state = ClusterState::new(Genesis {
            fsid: Fsid([3; 16]),
            now: Timestamp(0),
            mons: BTreeMap::new(),
            auth: Default::default(),
        });
        let mut cluster = Cluster { state, now: Timestamp(MINUTE_MS) };
        for n in 1..=2 {
            let (public, cluster_addrs) = (vec![[10, 0, 0, n].into()], vec![]);
            let (name, version) = (host(&format!("n{n}")), "0.1.0".to_owned());
            let put = NodeCommand::Put {
                name,
                public,
                cluster: cluster_addrs,
                authority: None,
                version,
                labels: None,
            };
            cluster.request(&Request::Node(put)).expect("a new machine");
        }
        cluster
    }

    fn request(&mut self, request: &Request) -> Result<Reply, Refusal> {
        let mut draft = Draft::new(&self.state, self.now);
        let reply = draft.run(request);
        if let Some(transaction) = draft.finish() {
            self.state.apply(&transaction).expect("a draft applies to its base");
        }
        reply
    }

    fn run(&mut self, command: TaskCommand) -> Result<Reply, ErrorCode> {
        self.request(&Request::Task(command)).map_err(|refusal| refusal.code())
    }

    fn ask(&mut self, node: &str, work: Work) -> Result<Reply, ErrorCode> {
        let (node, asked_by) = (host(node), "client.n1".parse().expect("a name"));
        self.run(TaskCommand::Create {
            node,
            work,
            asked_by,
            command: "cairn osd create".to_owned(),
            user: None,
        })
    }

    fn claim(&mut self, task: u64, node: &str, agent: u64, after: Option<u64>) -> Result<Reply, ErrorCode> {
        self.run(TaskCommand::Claim { task: TaskId(task), node: host(node), agent, after })
    }

    fn end(&mut self, task: u64, agent: u64) -> Result<Reply, ErrorCode> {
        let result = Ok(Output::Osd(OsdId(3)));
        self.run(TaskCommand::End { task: TaskId(task), node: host("n1"), agent, result })
    }

    fn outcome(&self, task: u64) -> Option<&Outcome> {
        match &self.state.services.tasks.tasks.get(&TaskId(task))?.state {
            TaskState::Ended { outcome, .. } => Some(outcome),
            _ => None,
        }
    }

    /// What the agent of a machine is sent that knows this version.
    fn published(&self, node: &str, have: u64) -> Option<(u64, Vec<u64>)> {
        let who = EntityName::new(EntityKind::Client, node).expect("a name");
        let mut wants = MonSubscribe { tasks: Some(have), ..MonSubscribe::default() };
        match self.state.services.tasks.publish(&who, &mut wants)? {
            Publication::Tasks { version, tasks } => {
                assert_eq!(wants.tasks, Some(version));
                Some((version, tasks.into_iter().map(|(id, _)| id.0).collect()))
            }
            other => panic!("{other:?}"),
        }
    }
}

fn restart(osd: i32) -> Work {
    Work::RestartDaemon(OsdId(osd).into())
}

#[test]
fn a_task_is_done_by_its_machine_and_once() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.ask("n3", restart(1)), Err(ErrorCode::NOENT));
    assert_eq!(cluster.ask("n1", Work::StopDaemon("client.n1".parse().unwrap())), Err(ErrorCode::INVAL));
    assert_eq!(cluster.ask("n1", restart(1)), Ok(Reply::Task { task: TaskId(1) }));
    assert_eq!(cluster.published("n2", 0), None);
    assert_eq!(cluster.published("n1", 0), Some((1, vec![1])));
    assert_eq!(cluster.published("n1", 1), None);

    assert_eq!(cluster.claim(1, "n2", 7, None), Err(ErrorCode::STALE), "it is for another machine");
    assert_eq!(cluster.end(1, 7), Err(ErrorCode::STALE), "it was not claimed");
    assert_eq!(cluster.claim(1, "n1", 7, None), Ok(Reply::Done));
    assert_eq!(cluster.claim(1, "n1", 7, None), Err(ErrorCode::STALE), "it runs already");
    assert_eq!(
        cluster.claim(1, "n1", 8, None),
        Err(ErrorCode::STALE),
        "the agent saw it before it was claimed"
    );
    assert_eq!(cluster.claim(1, "n1", 8, Some(7)), Ok(Reply::Done), "the agent was restarted");
    assert_eq!(cluster.end(1, 7), Err(ErrorCode::STALE));
    assert_eq!(cluster.end(1, 8), Ok(Reply::Done));
    assert_eq!(cluster.outcome(1), Some(&Outcome::Done(Output::Osd(OsdId(3)))));
    assert_eq!(cluster.claim(1, "n1", 9, Some(8)), Err(ErrorCode::STALE));
    assert_eq!(cluster.published("n1", 1), Some((4, vec![])));
    let Some(Ok(Reading::Tasks(tasks))) = cluster.state.services.tasks.read(Query::Tasks(None)) else {
        panic!()
    };
    assert_eq!(tasks.len(), 1);
    assert_eq!(decode_state(&encode_state(&cluster.state)).expect("it reads"), cluster.state);
}

#[test]
fn a_machine_that_was_off_does_no_old_tasks() {
    let mut cluster = Cluster::new();
    cluster.ask("n1", restart(1)).unwrap();
    cluster.ask("n1", restart(2)).unwrap();
    let timeout = Duration::from_millis(TASK_CLAIM_TIMEOUT_MS);
    let start = Steady(0);
    let mut leader = Leader::new(&cluster.state, start);
    assert_eq!(leader.tick(&cluster.state, None, start).requests, []);
    cluster.claim(2, "n1", 7, None).unwrap();
    leader.observe(&cluster.state, start);
    let due = leader.tick(&cluster.state, None, start + timeout);
    let expired = Request::Leader(LeaderCommand::TaskExpired { task: TaskId(1) });
    assert_eq!(due.requests, std::slice::from_ref(&expired));
    cluster.request(&expired).unwrap();
    assert_eq!((cluster.outcome(1), cluster.outcome(2)), (Some(&Outcome::Expired), None));

    // All monitors were off as well, so no leader has measured the time.
    cluster.ask("n1", restart(1)).unwrap();
    cluster.now = cluster.now.plus_ms(TASK_CLAIM_TIMEOUT_MS + 1);
    assert_eq!(cluster.claim(3, "n1", 8, None), Err(ErrorCode::STALE));
}

#[test]
fn a_task_can_be_stopped_until_it_has_ended() {
    let mut cluster = Cluster::new();
    let stop = |task| TaskCommand::Stop { task: TaskId(task) };
    assert_eq!(cluster.run(stop(1)), Err(ErrorCode::NOENT));
    cluster.ask("n1", restart(1)).unwrap();
    cluster.claim(1, "n1", 7, None).unwrap();
    assert_eq!(cluster.run(stop(1)), Ok(Reply::Done));
    assert_eq!(cluster.outcome(1), Some(&Outcome::Stopped));
    assert_eq!(cluster.run(stop(1)), Err(ErrorCode::STALE));
    assert_eq!(cluster.end(1, 7), Err(ErrorCode::STALE));
}

#[test]
fn tasks_and_their_texts_are_limited() {
    let mut cluster = Cluster::new();
    for _ in 0..MAX_OPEN_PER_NODE {
        cluster.ask("n1", restart(1)).unwrap();
    }
    assert_eq!(cluster.ask("n1", restart(1)), Err(ErrorCode::RANGE));
    cluster.claim(1, "n1", 7, None).unwrap();
    let progress = Progress { percent: Some(200), step: "é".repeat(TASK_TEXT_LEN_MAX) };
    cluster.run(TaskCommand::Progress { task: TaskId(1), node: host("n1"), agent: 7, progress }).unwrap();
    let TaskState::Running { progress, .. } = &cluster.state.services.tasks.tasks[&TaskId(1)].state else {
        panic!()
    };
    assert_eq!((progress.percent, progress.step.len()), (Some(100), TASK_TEXT_LEN_MAX));

    for n in 0..MAX_ENDED as u64 + 9 {
        cluster.now = cluster.now.plus_ms(1);
        let Ok(Reply::Task { task }) = cluster.ask("n2", restart(1)) else { panic!("task {n}") };
        cluster.run(TaskCommand::Stop { task }).unwrap();
    }
    assert_eq!(cluster.state.services.tasks.tasks.len(), MAX_OPEN_PER_NODE + MAX_ENDED);
    cluster.now = cluster.now.plus_ms(1);
    cluster.end(1, 7).unwrap();
    assert!(cluster.outcome(1).is_some(), "the oldest task is the newest that ended");
}

#[test]
fn tasks_that_succeed_do_not_push_out_one_that_did_not() {
    let mut cluster = Cluster::new();
    cluster.ask("n1", restart(1)).unwrap();
    cluster.run(TaskCommand::Stop { task: TaskId(1) }).unwrap();
    for task in 2..MAX_ENDED as u64 + 9 {
        cluster.now = cluster.now.plus_ms(1);
        cluster.ask("n1", restart(1)).unwrap();
        cluster.claim(task, "n1", 7, None).unwrap();
        cluster.end(task, 7).unwrap();
    }
    let tasks = &cluster.state.services.tasks.tasks;
    assert_eq!((tasks.len(), tasks.contains_key(&TaskId(1))), (MAX_ENDED, true));
}
