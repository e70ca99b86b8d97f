use super::*;
use crate::service::health::View;
use crate::service::{ClusterState, Draft, Genesis};
use cairn_mon_api::{OsdCommand, PoolCommand, Request};
use cairn_types::{Fsid, Health, HealthCode, KeyHash, OsdUuid, PoolAccess, PoolId, Timestamp, Weight};

const YEAR_MS: u64 = 365 * 86_400_000;

fn name(text: &str) -> EntityName {
    text.parse().expect("a name")
}

fn key(n: u8) -> AuthKey {
    AuthKey { hash: KeyHash([n; 32]), expires: Timestamp(YEAR_MS) }
}

fn cluster() -> ClusterState {
    let admin = AuthEntity { keys: vec![key(1)], rights: Rights::Operator };
    let auth = [(name("client.admin"), admin)].into_iter().collect();
    ClusterState::new(Genesis { fsid: Fsid([3; 16]), now: Timestamp(0), mons: Default::default(), auth })
}

fn ask(state: &mut ClusterState, request: Request) -> Result<Reply, Refusal> {
    let mut draft = Draft::new(state, Timestamp(1));
    let reply = draft.run(&request);
    if let Some(transaction) = draft.finish() {
        state.apply(&transaction).expect("a draft applies to its base");
    }
    reply
}

fn run(state: &mut ClusterState, command: AuthCommand) -> Result<Reply, ErrorCode> {
    ask(state, Request::Auth(command)).map_err(|refusal| refusal.code())
}

fn create(who: &str, n: u8, rights: Rights) -> AuthCommand {
    AuthCommand::Create { name: name(who), key: key(n), rights }
}

fn keys(state: &ClusterState, who: &str) -> Vec<AuthKey> {
    state.auth()[&name(who)].keys.clone()
}

#[test]
fn entities_are_created_get_new_keys_and_are_revoked() {
    let mut state = cluster();
    let who = || name("client.a");
    assert_eq!(run(&mut state, create("client.a", 2, Rights::Monitoring)), Ok(Reply::Done));
    assert_eq!(run(&mut state, create("client.a", 2, Rights::Monitoring)), Ok(Reply::Done), "repeated");
    assert_eq!(run(&mut state, create("client.a", 3, Rights::Operator)), Err(ErrorCode::EXIST));
    for n in [3, 4, 4] {
        assert_eq!(run(&mut state, AuthCommand::AddKey { name: who(), key: key(n) }), Ok(Reply::Done));
    }
    assert_eq!(keys(&state, "client.a"), [key(2), key(3), key(4)]);
    assert_eq!(run(&mut state, AuthCommand::RevokeOldKeys { name: who() }), Ok(Reply::Done));
    assert_eq!(keys(&state, "client.a"), [key(4)]);
    assert_eq!(run(&mut state, AuthCommand::Remove { name: who() }), Err(ErrorCode::BUSY));
    for _ in 0..2 {
        assert_eq!(run(&mut state, AuthCommand::Revoke { name: who() }), Ok(Reply::Done));
    }
    assert!(state.auth()[&who()].is_revoked());
    assert_eq!(run(&mut state, AuthCommand::AddKey { name: who(), key: key(5) }), Err(ErrorCode::BUSY));
    assert_eq!(run(&mut state, create("client.a", 5, Rights::Operator)), Ok(Reply::Done), "made anew");
    assert_eq!(run(&mut state, AuthCommand::Revoke { name: who() }), Ok(Reply::Done));
    assert_eq!(run(&mut state, AuthCommand::Remove { name: who() }), Ok(Reply::Done));
    assert_eq!(run(&mut state, AuthCommand::Revoke { name: who() }), Err(ErrorCode::NOENT));
}

#[test]
fn no_key_that_a_client_may_use_is_dropped_for_a_new_one() {
    let mut state = cluster();
    let add = |who: &str, key| AuthCommand::AddKey { name: name(who), key };
    run(&mut state, create("client.a", 1, Rights::Monitoring)).expect("created");
    let expired = AuthKey { expires: Timestamp(0), ..key(2) };
    for key in [expired].into_iter().chain((3..=8).map(key)) {
        assert_eq!(run(&mut state, add("client.a", key)), Ok(Reply::Done));
    }
    assert_eq!(run(&mut state, add("client.a", key(9))), Ok(Reply::Done), "an expired one makes room");
    assert_eq!(run(&mut state, add("client.a", key(10))), Err(ErrorCode::RANGE));
    assert_eq!(run(&mut state, add("client.a", key(9))), Ok(Reply::Done), "repeated");
    assert_eq!(keys(&state, "client.a"), [1, 3, 4, 5, 6, 7, 8, 9].map(key));

    // Nobody cleans up after daemons that are made again and again.
    run(&mut state, create("mgr.n1", 1, Rights::Daemon { machine: None })).expect("created");
    for n in 2..=20 {
        assert_eq!(run(&mut state, add("mgr.n1", key(n))), Ok(Reply::Done));
    }
    assert_eq!(keys(&state, "mgr.n1"), [19, 20].map(key));
}

#[test]
fn the_last_operator_stays() {
    let mut state = cluster();
    let revoke = |who| AuthCommand::Revoke { name: name(who) };
    run(&mut state, create("client.a", 2, Rights::Monitoring)).expect("created");
    assert_eq!(run(&mut state, revoke("client.admin")), Err(ErrorCode::PERM));
    run(&mut state, create("client.n1", 2, Rights::Machine)).expect("created");
    assert_eq!(run(&mut state, revoke("client.admin")), Ok(Reply::Done));
    assert_eq!(run(&mut state, revoke("client.n1")), Err(ErrorCode::PERM));
}

#[test]
fn rights_fit_the_kind_of_entity_and_name_pools_that_exist() {
    let mut state = cluster();
    let daemon = || Rights::Daemon { machine: None };
    assert_eq!(run(&mut state, create("client.a", 2, daemon())), Err(ErrorCode::INVAL));
    assert_eq!(run(&mut state, create("osd.1", 2, Rights::Operator)), Err(ErrorCode::INVAL));
    let of = |pools: &[i64]| Rights::Hypervisor {
        pools: pools.iter().map(|pool| (PoolId(*pool), PoolAccess::Write)).collect(),
    };
    assert_eq!(run(&mut state, create("client.a", 2, of(&[]))), Err(ErrorCode::INVAL));
    assert_eq!(run(&mut state, create("client.a", 2, of(&[1]))), Err(ErrorCode::INVAL));
    let pool = PoolCommand::Create {
        name: "vms".to_owned(),
        size: None,
        min_size: None,
        pg_num: Some(8),
        rule: None,
        application: String::new(),
    };
    ask(&mut state, Request::Pool(pool)).expect("a pool");
    assert_eq!(run(&mut state, create("client.a", 2, of(&[1]))), Ok(Reply::Done));
}

#[test]
fn the_certificate_of_an_osd_ends_with_its_store() {
    let mut state = cluster();
    let (osd, machine) = (OsdId(0), || Some("n1".parse().expect("a host")));
    let made = OsdCommand::Create {
        uuid: OsdUuid([1; 16]),
        id: None,
        class: None,
        weight: Weight::ONE,
        location: [("root".to_owned(), "default".to_owned()), ("host".to_owned(), "n1".to_owned())].into(),
    };
    ask(&mut state, Request::Osd(made)).expect("an OSD");
    run(&mut state, create("osd.0", 2, Rights::Daemon { machine: machine() })).expect("created");
    ask(&mut state, Request::Osd(OsdCommand::Destroy { osd, confirmed: true })).expect("destroyed");
    let released = AuthEntity { keys: Vec::new(), rights: Rights::Daemon { machine: None } };
    assert_eq!(state.auth()[&name("osd.0")], released);
    run(&mut state, create("osd.0", 3, Rights::Daemon { machine: machine() })).expect("created anew");
}

#[test]
fn health_warns_before_a_certificate_expires() {
    let mut state = cluster();
    run(&mut state, create("client.a", 2, Rights::Monitoring)).expect("created");
    run(&mut state, AuthCommand::Revoke { name: name("client.a") }).expect("revoked");
    let warning = |days_left: u64| {
        let (quorum, now) = (Default::default(), Timestamp(YEAR_MS - days_left * 86_400_000));
        let mut health = Health::default();
        check(
            View {
                state: &state,
                quorum: &quorum,
                digest: None,
                machines: None,
                unreachable: None,
                paths: None,
                now,
            },
            &mut health,
        );
        health.checks.get(&HealthCode::AuthExpires).map(|check| check.detail.clone())
    };
    assert_eq!(warning(31), None);
    assert_eq!(warning(29), Some(vec!["the certificate of client.admin expires in 29 days".to_owned()]));
    assert_eq!(warning(0), Some(vec!["the certificate of client.admin has expired".to_owned()]));
}

/// Three machines with a monitor each, of which the first `signers` have the CA key. It was signed at time 0.
fn machines(signers: u8) -> ClusterState {
    let socket = |n: u8| cairn_types::SocketAddrs::from(std::net::SocketAddr::from(([127, 0, 0, n], 1)));
    let mons =
        (1..=3).map(|n| (format!("n{n}"), vec![cairn_types::EntityAddr { socket: socket(n), nonce: 0 }]));
    let key = AuthKey { expires: Timestamp((366 + 732) * 86_400_000), ..key(1) };
    let auth = [(name("client.n1"), AuthEntity::new(key, Rights::Machine))].into_iter().collect();
    let mut state =
        ClusterState::new(Genesis { fsid: Fsid([3; 16]), now: Timestamp(0), mons: mons.collect(), auth });
    for n in 1..=3 {
        let put = cairn_mon_api::NodeCommand::Put {
            name: format!("n{n}").parse().expect("a host"),
            public: vec![socket(n).ip()],
            cluster: Vec::new(),
            authority: (n <= signers).then(|| socket(n)),
            version: String::new(),
            labels: None,
        };
        ask(&mut state, Request::Node(put)).expect("a machine");
    }
    state
}

fn checked(state: &ClusterState, day: u64, code: HealthCode) -> Option<cairn_types::HealthCheck> {
    let (quorum, now, mut health) = (&Default::default(), Timestamp(day * 86_400_000), Health::default());
    check(
        View { state, quorum, digest: None, machines: None, unreachable: None, paths: None, now },
        &mut health,
    );
    health.checks.remove(&code)
}

#[test]
fn health_warns_while_a_quorum_can_lack_the_ca_key() {
    let summary =
        |signers| checked(&machines(signers), 0, HealthCode::AuthSigners).map(|check| check.summary);
    assert!(summary(0).is_some_and(|text| text.starts_with("no machine has the CA key")));
    assert_eq!(summary(1).as_deref(), Some("the CA key is only on n1"));
    assert_eq!(summary(2), None);
}

#[test]
fn health_warns_a_week_after_a_renewal_was_due() {
    let mut state = machines(3);
    for gone in ["mon.n4", "osd.7"] {
        run(&mut state, create(gone, 2, Rights::Daemon { machine: "n1".parse().ok() })).expect("created");
    }
    let due = 366;
    assert_eq!(checked(&state, due + 7, HealthCode::AuthExpires), None);
    assert_eq!(
        checked(&state, due + 8, HealthCode::AuthExpires).expect("a warning").detail,
        ["the certificate of client.n1 expires in 724 days: its renewal is overdue"]
    );
}

#[test]
fn health_names_the_wrong_clock_even_if_it_is_the_leaders() {
    let detail = |ahead_s: [i64; 3]| {
        let clocks = (1..).zip(ahead_s).map(|(n, s)| (format!("n{n}").parse().expect("a host"), s * 1000));
        let mut health = Health::default();
        crate::service::nodes::clocks::check(&machines(3), &clocks.collect::<Vec<_>>(), &mut health);
        health.checks.remove(&HealthCode::NodeClockSkew).map(|check| check.detail.join("; "))
    };
    assert_eq!(detail([0, 60, -60]), None);
    assert_eq!(detail([0, -61, 0]).as_deref(), Some("the clock of n2 is 61 s behind the monitors'"));
    assert_eq!(detail([0, -600, -600]).as_deref(), Some("the clock of n1 is 10 min ahead of the monitors'"));
}
