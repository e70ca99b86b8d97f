use super::*;
use cairn_mon_api::{
    AuthCommand, ConfigCommand, ConfigSection, Evidence, FailureReport, LeaderCommand, MonCommand,
    NodeCommand, Once, PoolSetting, Readiness, TaskId, Work,
};
use cairn_types::{
    AuthEntity, AuthKey, CrushBlob, EntityAddr, Epoch, Fsid, OsdFlag, OsdUuid, Pool, SnapId, Timestamp,
    Weight,
};
use cairn_wire::RequestId;

const KEY: KeyHash = KeyHash([7; 32]);

fn name(text: &str) -> EntityName {
    text.parse().expect("a name")
}

fn pool(name: &str) -> Pool {
    Pool::new(name, 3, 8)
}

/// Pools vms, iso and other, and a client of each kind.
fn map() -> OsdMap {
    let mut map = OsdMap::new(Fsid([1; 16]), Timestamp(0), CrushBlob::new(1, Vec::new()));
    for (id, name) in [(1, "vms"), (2, "iso"), (3, "other")] {
        map.pools.insert(PoolId(id), pool(name));
    }
    let of = |pools: &[(i64, PoolAccess)]| Rights::Hypervisor {
        pools: pools.iter().map(|(pool, access)| (PoolId(*pool), *access)).collect(),
    };
    for (who, rights) in [
        ("client.admin", Rights::Operator),
        ("client.n1", Rights::Machine),
        ("client.grafana", Rights::Monitoring),
        ("client.hv1", of(&[(1, PoolAccess::Write), (2, PoolAccess::Read)])),
        ("client.hv2", of(&[(1, PoolAccess::Write)])),
        ("client.big", of(&[(1, PoolAccess::Write), (3, PoolAccess::Write)])),
    ] {
        let key = AuthKey { hash: KEY, expires: Timestamp(9) };
        map.auth.insert(name(who), AuthEntity { keys: vec![key], rights });
    }
    map
}

fn check(who: &str, asked: &Call) -> Result<(), Denied> {
    let (map, who) = (map(), name(who));
    call(&map, &who, admit(&map, &who, &KEY)?, asked)
}

fn may(who: &str, request: Request) -> bool {
    check(who, &Call::Change { once: None, request }).is_ok()
}

fn tell(who: &str, told: &DaemonNews) -> Result<(), Denied> {
    let (map, who) = (map(), name(who));
    news(&who, admit(&map, &who, &KEY)?, told)
}

fn addr() -> EntityAddr {
    "127.0.0.1:6800/1".parse().expect("an address")
}

fn boot(osd: i32) -> Request {
    let (public, cluster) = (addr(), addr());
    Request::Osd(OsdCommand::Boot {
        osd: OsdId(osd),
        uuid: OsdUuid([1; 16]),
        public,
        cluster,
        clean: None,
        incarnations: Vec::new(),
        ready: Readiness::default(),
    })
}

fn fence(owner: &str, for_ms: u64) -> Request {
    let who = Fenced::Session(SessionId::new(5, &name(owner)));
    Request::Cluster(ClusterCommand::Block { who, addr: None, for_ms })
}

fn next_snap(pool: &str) -> Request {
    Request::Pool(PoolCommand::NextSnap { name: pool.to_owned() })
}

/// Changes that take an operator: at least one of each service.
fn changes_of_operators() -> Vec<Request> {
    let (osds, osd) = (vec![OsdId(1)], OsdId(1));
    let vms = || "vms".to_owned();
    let mut requests: Vec<Request> = [
        OsdCommand::Create {
            uuid: OsdUuid([1; 16]),
            id: None,
            class: None,
            weight: Weight::ONE,
            location: Default::default(),
        },
        OsdCommand::Out { osds: osds.clone() },
        OsdCommand::In { osds: osds.clone() },
        OsdCommand::Down { osds },
        OsdCommand::Destroy { osd, confirmed: true },
        OsdCommand::Purge { osd, confirmed: true },
        OsdCommand::Lost { osd, confirmed: true },
        OsdCommand::Reweight { osd, weight: Weight::ONE },
        OsdCommand::CrushSet { bytes: Default::default() },
    ]
    .map(Request::Osd)
    .into();
    requests.extend(
        [
            PoolCommand::Set { name: vms(), setting: PoolSetting::Size(1) },
            PoolCommand::Remove { name: vms(), confirm: vms() },
        ]
        .map(Request::Pool),
    );
    requests.extend(
        [
            ClusterCommand::Flag { flag: OsdFlag::Pause, on: true },
            ClusterCommand::Block { who: Fenced::Host("n1".parse().expect("a host")), addr: None, for_ms: 1 },
            ClusterCommand::Unblock { who: Fenced::Session(SessionId(1)) },
        ]
        .map(Request::Cluster),
    );
    requests.extend([
        Request::Config(ConfigCommand::Remove { section: ConfigSection::Global, option: String::new() }),
        Request::Mon(MonCommand::Remove { name: "a".to_owned() }),
        Request::Auth(AuthCommand::Revoke { name: name("client.admin") }),
        Request::Node(NodeCommand::Remove { name: "n1".parse().expect("a host") }),
    ]);
    requests
}

#[test]
fn a_mgr_balances_and_splits() {
    let scale = PoolCommand::Scale((PoolId(1), cairn_mon_api::ScaleStep::PgNum(64)));
    let plan = PgCommand::Upmaps(cairn_mon_api::UpmapPlan { epoch: Epoch(1), sets: BTreeMap::new() });
    for request in [Request::Pg(plan), Request::Pool(scale)] {
        let senders = ["mgr.a", "client.admin", "client.hv1", "client.grafana", "osd.1"];
        assert_eq!(senders.map(|who| may(who, request.clone())), [true, true, false, false, false]);
    }
}

#[test]
fn only_operators_and_machines_change_the_cluster() {
    for request in changes_of_operators() {
        for who in ["client.admin", "client.n1"] {
            assert!(may(who, request.clone()), "{who}: {request:?}");
        }
        for who in ["client.hv1", "client.grafana", "client.stranger", "osd.0", "mon.a", "mgr.a"] {
            assert!(!may(who, request.clone()), "{who}: {request:?}");
        }
    }
}

#[test]
fn a_hypervisor_uses_its_own_pools_alone() {
    for (who, pool, is_allowed) in [
        ("client.hv1", "vms", true),
        ("client.hv1", "iso", false),
        ("client.hv1", "other", false),
        ("client.hv1", "missing", false),
        ("client.big", "other", true),
        ("client.grafana", "vms", false),
        ("client.admin", "other", true),
    ] {
        assert_eq!(may(who, next_snap(pool)), is_allowed, "{who}: {pool}");
        let id = map().pool_by_name(pool).map_or(PoolId(9), |(id, _)| id);
        let named = NamedImage { pool: id, id: "1".into(), from: "a".into(), to: None };
        for command in [
            PoolCommand::NextSnapIn(id),
            PoolCommand::RemoveSnapIn((id, SnapId(1))),
            PoolCommand::NameImage(named),
        ] {
            assert_eq!(may(who, Request::Pool(command)), is_allowed, "{who}: {pool}");
        }
    }
}

#[test]
fn a_hypervisor_fences_nobody_who_can_reach_more_than_itself() {
    for (who, owner, is_allowed) in [
        ("client.hv1", "client.hv1", true),
        ("client.hv1", "client.hv2", true),
        ("client.hv2", "client.hv1", true),
        ("client.big", "client.hv1", true),
        ("client.hv1", "client.big", false),
        ("client.hv1", "client.admin", false),
        ("client.hv1", "client.n1", false),
        ("client.hv1", "client.nobody", false),
        ("client.grafana", "client.hv1", false),
        ("client.admin", "client.big", true),
    ] {
        assert_eq!(may(who, fence(owner, LOCK_FENCE_MS)), is_allowed, "{who} fences {owner}");
    }
    let longer = || fence("client.hv1", LOCK_FENCE_MS + 1);
    assert!(!may("client.hv1", longer()) && may("client.admin", longer()));
}

#[test]
fn everybody_reads_maps_but_hypervisors_no_secrets() {
    let all = ["client.admin", "client.n1", "client.grafana", "client.hv1", "osd.0", "mgr.a"];
    for (query, not_for) in [
        (Query::OsdMap(None), None),
        (Query::Health, None),
        (Query::MonMap, None),
        (Query::Auth, Some("client.hv1")),
        (Query::Config, Some("client.hv1")),
        (Query::Nodes, None),
    ] {
        for who in all {
            assert_eq!(
                check(who, &Call::Read(query.clone())).is_ok(),
                not_for != Some(who),
                "{who}: {query:?}"
            );
        }
        assert!(check("client.stranger", &Call::Read(query)).is_err());
    }
}

#[test]
fn a_certificate_without_its_key_in_the_list_is_rejected() {
    let (map, other) = (map(), KeyHash([8; 32]));
    let error = |who: &str| admit(&map, &name(who), &other).expect_err("rejected").to_string();
    assert!(error("client.admin").contains("is revoked"));
    assert!(error("client.stranger").contains("has no rights"));
    assert!(admit(&map, &name("osd.0"), &other).is_ok());
}

#[test]
fn an_osd_speaks_for_itself_only() {
    assert!(may("osd.1", boot(1)));
    for other in ["osd.2", "mon.a", "mgr.1", "client.hv1", "client.admin"] {
        assert!(!may(other, boot(1)), "{other}");
    }
    let up_thru = PgCommand::UpThru { osd: OsdId(1), up_from: Epoch(1), want: Epoch(2) };
    assert!(may("osd.1", Request::Pg(up_thru.clone())) && !may("osd.2", Request::Pg(up_thru)));
    let temp = PgCommand::Temp { from: OsdId(1), sets: Default::default() };
    assert!(may("osd.1", Request::Pg(temp.clone())) && !may("client.admin", Request::Pg(temp)));
    let report = FailureReport {
        reporter: OsdId(1),
        target: OsdId(2),
        up_from: Epoch(1),
        evidence: Evidence::Refused,
    };
    assert!(tell("osd.1", &DaemonNews::Failure(report)).is_ok());
    let error = tell("osd.3", &DaemonNews::Failure(report)).expect_err("not as another");
    assert_eq!(error.to_string(), "osd.3 may not speak for osd.1");
    assert!(tell("client.hv1", &DaemonNews::OsdBeacon { osd: OsdId(1), up_from: Epoch(1) }).is_err());
}

#[test]
fn only_the_machine_itself_does_its_tasks() {
    let node: HostName = "n1".parse().expect("a name");
    let claim = TaskCommand::Claim { task: TaskId(1), node: node.clone(), agent: 1, after: None };
    let create = TaskCommand::Create {
        node,
        work: Work::RestartDaemon(name("osd.1")),
        asked_by: name("client.admin"),
        user: None,
        command: String::new(),
    };
    for (who, claims, creates) in [
        ("client.n1", true, false),
        ("client.admin", false, true),
        ("client.hv1", false, false),
        ("mgr.n1", false, false),
    ] {
        assert_eq!(may(who, Request::Task(claim.clone())), claims, "{who}");
        assert_eq!(may(who, Request::Task(create.clone())), creates, "{who}");
    }
}

#[test]
fn only_the_mgr_gets_the_secrets_of_notices() {
    let sent = NoticeCommand::Sent { mgr: "a".to_owned(), name: "ops".to_owned(), id: 1 };
    for who in ["client.admin", "client.n1", "client.grafana", "client.hv1", "osd.0", "mgr.a", "mgr.b"] {
        let reads = |query| check(who, &Call::Read(query)).is_ok();
        assert_eq!(reads(Query::NoticesToSend("a".to_owned())), who == "mgr.a", "{who}");
        assert_eq!(reads(Query::Notices), who != "client.hv1", "{who}");
        for query in [Query::Backup, Query::Users, Query::UsersToCheck(0), Query::ProviderToAsk] {
            assert_eq!(reads(query), ["client.admin", "client.n1"].contains(&who), "{who}");
        }
        assert_eq!(may(who, Request::Notice(sent.clone())), who == "mgr.a", "{who}");
        let rm = NoticeCommand::Remove { name: "ops".to_owned() };
        assert_eq!(may(who, Request::Notice(rm)), ["client.admin", "client.n1"].contains(&who), "{who}");
    }
}

#[test]
fn only_the_machine_itself_speaks_for_its_vms() {
    use cairn_ha::{Command, Incarnation};
    let node = |text: &str| text.parse::<HostName>().expect("a name");
    let (vm, incarnation) = ("web".parse::<cairn_ha::VmName>().expect("a name"), Incarnation(3));
    let own = SessionId::new(7, &name("client.n1"));
    let commands = |on: &str, session| {
        let (vm, node) = (vm.clone(), node(on));
        [
            Command::Return { vm: vm.clone(), node: node.clone(), incarnation },
            Command::Register { vm: vm.clone(), node: node.clone(), incarnation, session },
            Command::Listen { vm, node, incarnation, session, port: 1 },
        ]
    };
    let may = |who: &str, command: Command| may(who, Request::Vm(VmCommand::Ha(command)));
    for command in commands("n1", own) {
        assert!(may("client.n1", command.clone()), "{command:?}");
        assert!(!may("client.admin", command.clone()), "{command:?}");
    }
    assert!(!commands("n2", own).into_iter().any(|command| may("client.n1", command)));
    let others = SessionId::new(7, &name("client.hv1"));
    assert!(!commands("n1", others).into_iter().skip(1).any(|command| may("client.n1", command)));
}

#[test]
fn a_mgr_speaks_for_itself_only() {
    let beacon = DaemonNews::MgrBeacon { name: "a".to_owned(), addr: addr() };
    assert!(tell("mgr.a", &beacon).is_ok());
    for other in ["mgr.b", "client.a", "mon.a"] {
        assert!(tell(other, &beacon).is_err(), "{other}");
    }
}

#[test]
fn requests_are_named_by_sessions_of_their_sender() {
    let given = Answer::Done { reply: Reply::Session { client: 7 }, version: 1 };
    let Answer::Done { reply: Reply::Session { client }, .. } = answer(&name("client.hv1"), given) else {
        panic!("another answer");
    };
    let call_of = |client| Call::Change {
        once: Some(Once { id: RequestId { client, incarnation: 0, tid: 1 }, born: 0 }),
        request: next_snap("vms"),
    };
    assert!(check("client.hv1", &call_of(client)).is_ok());
    for (who, client) in [("client.hv2", client), ("client.hv1", 7), ("client.hv1", 0)] {
        assert!(matches!(check(who, &call_of(client)), Err(Denied::OthersSession { .. })), "{who}");
    }
}

#[test]
fn nobody_asks_what_the_leader_decides() {
    let request = Request::Leader(LeaderCommand::OsdAutoOut { osd: OsdId(1) });
    for who in ["mon.a", "osd.1", "mgr.a", "client.admin"] {
        assert!(!may(who, request.clone()), "{who}");
    }
}

#[test]
fn a_hypervisor_fences_others_on_condition_that_they_are_silent() {
    for (who, owner, is_narrowed) in [
        ("client.hv1", "client.admin", true),
        ("client.hv1", "client.removed", true),
        ("client.hv1", "client.hv2", false),
        ("client.grafana", "client.admin", false),
        ("client.admin", "client.n1", false),
    ] {
        let (map, mut asked) = (map(), Call::Change { once: None, request: fence(owner, LOCK_FENCE_MS) });
        narrow(&map, &map.auth[&name(who)].rights, &mut asked);
        let session = SessionId::new(5, &name(owner));
        let request = Request::Cluster(ClusterCommand::BlockSilent(LockOwner { session, addr: None }));
        assert_eq!(may(who, request.clone()), who != "client.grafana");
        assert_eq!(asked == Call::Change { once: None, request }, is_narrowed, "{who} fences {owner}");
        assert!(tell(who, &DaemonNews::SessionBeacon(session)).is_err());
    }
}

#[test]
fn whoever_changes_something_writes_the_log_as_itself() {
    for (sender, who, is_allowed) in [
        ("client.hv1", "client.hv1", true),
        ("client.hv1", "client.admin", false),
        ("client.hv1", "hv1", false),
        ("client.grafana", "client.grafana", false),
        ("client.n1", "anna", true),
    ] {
        let record = ActivityCommand::Record { who: who.into(), command: String::new(), failure: None };
        assert_eq!(may(sender, Request::Activity(record)), is_allowed, "{sender} as {who}");
    }
}

#[test]
fn a_reading_has_only_what_its_receiver_may_see() {
    let given = |who, mut reading| {
        restrict(&map().auth[&name(who)].rights, &mut reading);
        reading
    };
    let nodes = |all: &[(&str, Option<&str>, &str)]| {
        let entry = |&(name, authority, version): &(&str, Option<&str>, &str)| {
            let node = NodeInfo {
                id: cairn_mon_api::NodeId(1),
                public: Vec::new(),
                cluster: Vec::new(),
                authority: authority.map(|addr| addr.parse().unwrap()),
                version: version.to_owned(),
                labels: BTreeMap::new(),
                maintenance_since: None,
            };
            (name.parse::<HostName>().unwrap(), node)
        };
        Reading::Nodes(cairn_mon_api::NodeMap {
            nodes: all.iter().map(entry).collect(),
            ..Default::default()
        })
    };
    let signs = Some("127.0.0.1:1");
    assert_eq!(
        given("client.hv1", nodes(&[("n1", signs, "1"), ("n2", None, "1")])),
        nodes(&[("n1", signs, "")])
    );
    let image = |pool| cairn_mon_api::hardware::ImageId { pool: PoolId(pool), name: "a".into(), id: None };
    let images =
        |last| Reading::VmImages((1..=last).map(|pool| ("web".parse().unwrap(), image(pool))).collect());
    assert_eq!((given("client.hv1", images(3)), given("client.admin", images(3))), (images(2), images(3)));
}

#[test]
fn a_tenant_fences_only_who_writes_its_namespace_even_if_others_are_silent() {
    let mut map = map();
    for (who, namespace) in [("client.a", "a"), ("client.a2", "a"), ("client.b", "b")] {
        let grant =
            PoolGrant { pool: PoolId(1), namespace: Some(namespace.into()), access: PoolAccess::Write };
        let key = AuthKey { hash: KEY, expires: Timestamp(9) };
        map.auth.insert(name(who), AuthEntity::new(key, cairn_ceph::namespaces::rights_of(&[grant])));
    }
    let who = name("client.a");
    for (owner, at_once, if_silent) in [
        ("client.a2", true, true),
        ("client.hv2", false, true),
        ("client.admin", false, true),
        ("client.b", false, false),
        ("client.grafana", false, false),
    ] {
        let session = SessionId::new(5, &name(owner));
        let commands = [
            ClusterCommand::Block { who: Fenced::Session(session), addr: None, for_ms: 1 },
            ClusterCommand::BlockSilent(LockOwner { session, addr: None }),
        ];
        let asked = commands.map(|command| Call::Change { once: None, request: Request::Cluster(command) });
        assert_eq!(
            asked.map(|it| call(&map, &who, &map.auth[&who].rights, &it).is_ok()),
            [at_once, if_silent],
            "{owner}"
        );
    }
}
