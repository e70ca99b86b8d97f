use super::*;
use crate::monitor::{decode_state, encode_state};
use crate::service::{ClusterState, Draft};
use cairn_mon_api::notices::{Address, Secret};
use cairn_mon_api::{LeaderCommand, Request};
use cairn_types::{EntityAddr, Fsid};

/// The cluster's state, and the wall clock of its leader.
struct Cluster {
    state: ClusterState,
    now: Timestamp,
}

impl Cluster {
    /// A cluster with the active mgr `a`.
    fn new() -> Self {
        let genesis = Genesis {
            fsid: Fsid([3; 16]),
            now: Timestamp(0),
            mons: BTreeMap::new(),
            auth: Default::default(),
        };
        let mut cluster = Cluster { state: ClusterState::new(genesis), now: Timestamp(1_000) };
        let addr = EntityAddr { socket: ([127, 0, 0, 1], 1).into(), nonce: 1 };
        let seen = LeaderCommand::MgrSeen { name: "a".to_owned(), addr };
        cluster.request(&Request::Leader(seen)).expect("a new mgr");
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

    fn run(&mut self, command: NoticeCommand) -> Result<Reply, ErrorCode> {
        self.request(&Request::Notice(command)).map_err(|refusal| refusal.code())
    }

    fn add(&mut self, name: &str) -> Result<Reply, ErrorCode> {
        let address =
            Address::Webhook { url: Secret(format!("https://{name}/hunter2")), token: None, payload: None };
        self.run(NoticeCommand::Add { name: name.to_owned(), address })
    }

    fn record(&mut self, mgr: &str, after: u64, level: Option<Level>) -> Result<Reply, ErrorCode> {
        let event = NoticeEvent::Health {
            code: HealthCode::OsdDown,
            level,
            summary: "x".repeat(10_000),
            next_step: String::new(),
        };
        self.run(NoticeCommand::Record { mgr: mgr.to_owned(), after, events: vec![event] })
    }

    fn sent(&mut self, name: &str, id: u64) {
        let (mgr, name) = ("a".to_owned(), name.to_owned());
        self.run(NoticeCommand::Sent { mgr, name, id }).expect("a target");
    }

    fn map(&self) -> &NoticeMap {
        &self.state.services.notices
    }
}

const WARNING: Option<Level> = Some(Level { severity: Severity::Warning, count: 1 });

#[test]
fn a_notice_is_kept_until_all_targets_have_it() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.record("a", 0, WARNING), Err(ErrorCode::STALE), "there is nobody to tell");
    cluster.add("ops").expect("a new target");
    cluster.add("chat").expect("a new target");
    assert_eq!(cluster.add("ops"), Err(ErrorCode::EXIST));
    assert_eq!(cluster.record("b", 0, WARNING), Err(ErrorCode::PERM), "b is a standby");
    assert_eq!(cluster.record("a", 0, WARNING), Ok(Reply::Notice { id: 1 }));
    assert_eq!(cluster.record("a", 0, WARNING), Err(ErrorCode::STALE), "it has been told");
    assert_eq!(cluster.map().told.len(), 1);
    cluster.sent("ops", 1);
    assert_eq!(cluster.map().waiting("ops").count(), 0);
    let (_, kept) = cluster.map().waiting("chat").next().expect("it waits");
    assert!(
        matches!(&kept.events[..], [NoticeEvent::Health { summary, .. }] if summary.len() == EVENT_TEXT_LEN_MAX)
    );
    cluster.sent("chat", 1);
    assert!(cluster.map().notices.is_empty());

    let asked_by = "client.admin".parse().expect("a name");
    let test = NoticeCommand::Test { name: "ops".to_owned(), asked_by };
    assert_eq!(cluster.run(test), Ok(Reply::Notice { id: 2 }));
    let waiting = ["ops", "chat"].map(|name| cluster.map().waiting(name).count());
    assert_eq!(waiting, [1, 0]);
    cluster.run(NoticeCommand::Remove { name: "ops".to_owned() }).expect("a target");
    assert!(cluster.map().notices.is_empty());
    cluster.run(NoticeCommand::Remove { name: "chat".to_owned() }).expect("a target");
    assert_eq!((cluster.map().told.len(), cluster.map().last_id), (0, 2));
}

#[test]
fn health_names_a_target_that_cannot_be_reached() {
    let mut cluster = Cluster::new();
    cluster.add("ops").expect("a new target");
    let failed = NoticeCommand::Failed {
        mgr: "a".to_owned(),
        name: "ops".to_owned(),
        why: "connection refused".to_owned(),
    };
    cluster.run(failed.clone()).expect("a target");
    let check = |cluster: &Cluster, now: Timestamp| {
        let quorum = Default::default();
        let view = View {
            state: &cluster.state,
            quorum: &quorum,
            digest: None,
            machines: None,
            unreachable: None,
            paths: None,
            now,
        };
        let health = crate::service::health::health(view);
        health.checks.get(&HealthCode::NotifyFailed).map(|check| check.summary.clone())
    };
    assert_eq!(check(&cluster, cluster.now), None, "a mail server may restart");
    cluster.now = cluster.now.plus_ms(60_000);
    cluster.run(failed).expect("a target");
    let summary = check(&cluster, cluster.now).expect("it has failed for a minute");
    assert_eq!(summary, "notifications do not reach ops: connection refused");
    cluster.sent("ops", 0);
    assert_eq!(check(&cluster, cluster.now), None);
}

#[test]
fn secrets_are_for_the_mgr_and_survive_the_loss_of_all_monitors() {
    let mut cluster = Cluster::new();
    cluster.add("ops").expect("a new target");
    let Some(Ok(reading)) = cluster.map().read(Query::Notices) else { panic!("no answer") };
    assert!(!encoded(&reading).contains("hunter2"));
    let backup = cluster.state.backup();
    cluster.record("a", 0, WARNING).expect("a notice");
    assert_eq!(cluster.state.backup(), backup, "only what operators change is in the copy");
    let copy = decode_state(&encode_state(&backup)).expect("the state has a binary form");
    let targets = &copy.services.notices.targets;
    assert!(
        matches!(&targets.get("ops").expect("it is kept").address, Address::Webhook { url, .. } if url.0.contains("hunter2"))
    );
}

fn encoded(value: &impl Serialize) -> String {
    let config = bincode::config::standard();
    String::from_utf8_lossy(&bincode::serde::encode_to_vec(value, config).expect("it has a binary form"))
        .into_owned()
}
