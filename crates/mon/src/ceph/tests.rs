use super::*;
use crate::service::{ClusterState, Draft, Genesis};
use cairn_ceph::Client;
use cairn_ceph::maps::History;
use cairn_core::kit::Rng;
use cairn_mon_api::ceph::{CephCommand, Key};
use cairn_mon_api::{AuthCommand, ClusterCommand, Hypervisor, PoolGrant};
use cairn_types::{
    AuthEntity, AuthKey, EntityName, Fsid, KeyHash, Level, OsdFlag, PoolAccess, SessionId, Timestamp,
};
use cairn_wire::ceph::Reader;
use serde_json::{Value, json};

fn name() -> EntityName {
    "client.admin".parse().unwrap()
}

fn key(n: u8) -> AuthKey {
    AuthKey { hash: KeyHash([n; 32]), expires: Timestamp(0) }
}

fn cluster(level: Level) -> ClusterState {
    let auth = [(name(), AuthEntity::new(key(1), Rights::Operator))].into_iter().collect();
    ClusterState::at_level(
        Genesis { fsid: Fsid([3; 16]), now: Timestamp(0), mons: BTreeMap::new(), auth },
        level,
    )
}

fn change(state: &mut ClusterState, request: Request) -> Result<(), ErrorCode> {
    let mut draft = Draft::new(state, Timestamp(1));
    draft.run(&request).map_err(|refusal| refusal.code())?;
    draft.finish().iter().for_each(|transaction| state.apply(transaction).unwrap());
    Ok(())
}

/// Carries out a command on a connection in crc mode, and returns its output.
fn run(state: &mut ClusterState, command: Value) -> Result<Vec<u8>, ErrorCode> {
    let client = Client { name: name(), key: key(1).hash, session: SessionId::new(1, &name()), host: None };
    let peer = Peer { client, session_key: Key([0; 16]), is_secure: false };
    let facts = Facts {
        services: &state.services,
        peer: &peer,
        rights: &Rights::Operator,
        figures: None,
        entropy: ([9; 32], Key([9; 16])),
    };
    match plan(facts, 1, &Ask::Command(command.to_string())) {
        Ok(Plan::Send(message)) => Ok(message.data.concat()),
        Ok(Plan::Change(requests) | Plan::Prepare(requests)) => {
            requests.into_iter().try_for_each(|one| change(state, one)).map(|()| Vec::new())
        }
        Err(Stop::Refused(code, _)) => Err(code),
        Err(Stop::NeedsFigures) => Err(ErrorCode::AGAIN),
    }
}

fn set_key(state: &mut ClusterState, n: u8) -> Result<(), ErrorCode> {
    change(state, Request::Ceph(CephCommand::SetKey { name: name(), beside: key(n).hash, key: Key([n; 16]) }))
}

#[test]
fn enabling_keeps_the_tickets_of_running_clients() {
    let enable = |n| Request::Ceph(CephCommand::Enable(Key([n; 16])));
    let mut state = cluster(Level(3));
    let disable = Request::Ceph(CephCommand::Disable);
    for (request, secret) in
        [(enable(1), Some(1)), (enable(2), Some(1)), (disable, None), (enable(3), Some(3))]
    {
        change(&mut state, request).unwrap();
        assert_eq!(state.services.osd.ticket_secret(), secret.map(|n| Key([n; 16])));
    }
}

#[test]
fn a_cephx_key_lasts_until_its_certificate_is_revoked_and_is_in_the_backup() {
    let mut state = cluster(Level(3));
    assert_eq!(set_key(&mut state, 2), Err(ErrorCode::NOENT));
    set_key(&mut state, 1).unwrap();
    // Expired certificates make room for these.
    for n in 2..20 {
        change(&mut state, Request::Auth(AuthCommand::AddKey { name: name(), key: key(n) })).unwrap();
    }
    set_key(&mut state, 19).unwrap();
    assert_eq!(state.services.osd.cephx_keys_of(&name()).len(), 2);
    assert_eq!(
        run(&mut state, json!({ "prefix": "auth get-key", "entity": "client.admin" })),
        Err(ErrorCode::ACCES)
    );
    change(&mut state, Request::Auth(AuthCommand::RevokeOldKeys { name: name() })).unwrap();
    assert_eq!(Vec::from_iter(state.backup().services.osd.cephx_keys.values()), [&Key([19; 16])]);
}

#[test]
fn an_address_fences_its_session_or_its_network() {
    let (mut state, session) = (cluster(Level(3)), SessionId::new(1 << 38 | 7, &name()));
    let (port, nonce) = session.as_port_and_nonce();
    for (action, is_fenced) in [("add", true), ("rm", false), ("rm", false)] {
        let command = |addr: &str, range: Value| json!({ "prefix": "osd blocklist", "blocklistop": action, "addr": addr, "range": range });
        run(&mut state, command(&format!("v1:[2001:db8::1]:{port}/{nonce}"), Value::Null)).unwrap();
        run(&mut state, command("192.0.2.0/24", "range".into())).unwrap();
        run(&mut state, command("198.51.100.1:0/0", Value::Null)).unwrap();
        // A client's own address says nothing of its session.
        assert_eq!(run(&mut state, command("198.51.100.2:0/24", Value::Null)), Err(ErrorCode::INVAL));
        assert_eq!(state.osd_map().is_blocklisted(session, None), is_fenced);
        let fenced = ["192.0.2.9", "198.51.100.1", "198.51.100.2", "2001:db8::1"]
            .map(|ip| state.osd_map().is_network_blocklisted(ip.parse().unwrap()));
        assert_eq!(fenced, [is_fenced, is_fenced, false, false]);
    }
}

#[test]
fn no_lock_is_broken_whose_owner_may_wait_for_the_protocol() {
    let mut state = cluster(Level(3));
    set_key(&mut state, 1).unwrap();
    let fence = |count, addr: &str| {
        let who = cairn_types::Fenced::Session(SessionId::new(count, &name()));
        Request::Cluster(ClusterCommand::Block { who, addr: addr.parse().ok(), for_ms: 1_000 })
    };
    assert_eq!(change(&mut state, fence(1, "192.0.2.1")), Err(ErrorCode::BUSY));
    let enable = Request::Ceph(CephCommand::Enable(Key([1; 16])));
    for request in [fence(1, "by an operator"), fence(1, "192.0.2.1"), enable, fence(2, "192.0.2.1")] {
        assert_eq!(change(&mut state, request), Ok(()));
    }
}

#[test]
fn a_subscriber_gets_a_whole_map_and_then_each_increment() {
    let (mut state, mut history, mut subscription) =
        (cluster(Level(3)), History::default(), Subscription::default());
    subscription.add("osdmap", 0);
    for (epochs, increments) in
        [(0, Some(0)), (0, None), (2, Some(2)), (40, Some(40)), (300, Some(0)), (2, Some(2))]
    {
        for n in 0..epochs {
            change(
                &mut state,
                Request::Cluster(ClusterCommand::Flag { flag: OsdFlag::Pause, on: n % 2 == 0 }),
            )
            .unwrap();
        }
        let message = subscription.due(&state.services, &mut history).pop();
        assert_eq!(message.map(|message| Reader::new(&message.front[16..]).u32().unwrap()), increments);
    }
}

#[test]
fn every_command_survives_any_arguments() {
    let (mut state, mut rng, mut accepted) = (cluster(Level(3)), Rng::new(1), 0);
    let table = run(&mut state, json!({ "prefix": "get_command_descriptions" })).unwrap();
    let values = json!([
        null,
        true,
        -1,
        1e300,
        8,
        "",
        "p",
        "ä\n",
        "add",
        "size",
        "[/",
        "::/999",
        "1.2.3.4:65535/1",
        [],
        {}
    ]);
    let values = values.as_array().unwrap();
    for described in serde_json::from_slice::<BTreeMap<String, Value>>(&table).unwrap().values() {
        let signature = described["sig"].as_array().unwrap();
        for _ in 0..300 {
            let mut command =
                json!({ "prefix": Vec::from_iter(signature.iter().filter_map(Value::as_str)).join(" ") });
            for argument in signature.iter().filter_map(|part| part["name"].as_str()) {
                command[argument] = rng.choose(values).unwrap().clone();
            }
            accepted += usize::from(run(&mut state, command).is_ok());
        }
    }
    assert!(accepted > 2_000, "{accepted}");
    values.iter().for_each(|value| assert_eq!(run(&mut state, value.clone()), Err(ErrorCode::INVAL)));
}

#[test]
fn a_right_on_a_namespace_is_in_the_backup_until_it_is_replaced() {
    let mut state = cluster(Level(3));
    run(&mut state, json!({ "prefix": "osd pool create", "pool": "p", "pg_num": 1 })).unwrap();
    let pool = state.osd_map().pool_by_name("p").unwrap().0;
    let grants = vec![PoolGrant { pool, namespace: Some("a".into()), access: PoolAccess::Write }];
    let new = Hypervisor {
        name: "client.t".parse().unwrap(),
        grants: grants.clone(),
        key: Some(key(2)),
        cephx_key: None,
    };
    change(&mut state, Request::Auth(AuthCommand::Put(new))).unwrap();
    assert_eq!(Vec::from_iter(state.backup().services.osd.namespace_grants.values()), [&grants]);
    let caps = |osd: &str| json!({ "prefix": "auth caps", "entity": "client.t", "caps": ["osd", osd] });
    // The first is how Ceph's clients list all namespaces. None may become a right on the whole pool.
    for namespace in ["\u{1}", "", "''", "a b", "a/b", "*"] {
        assert_eq!(
            run(&mut state, caps(&format!("profile rbd pool=p namespace={namespace}"))),
            Err(ErrorCode::INVAL)
        );
    }
    run(&mut state, caps("profile rbd pool=p")).unwrap();
    assert!(state.services.osd.namespace_grants.is_empty());
}

#[test]
fn a_monitor_is_shown_at_the_usual_port_only_while_it_listens_there() {
    let mons = [("a".to_owned(), vec!["192.0.2.1:10000/0".parse().unwrap()])].into();
    let genesis = Genesis { fsid: Fsid([3; 16]), now: Timestamp(0), mons, auth: Default::default() };
    let mut state = ClusterState::at_level(genesis, Level(3));
    for (listens, port) in [(true, 3300), (false, 10000)] {
        change(&mut state, Request::Ceph(CephCommand::UsualPort(("a".into(), listens)))).unwrap();
        let dump = run(&mut state, json!({ "prefix": "mon dump", "format": "json" })).unwrap();
        assert_eq!(
            serde_json::from_slice::<Value>(&dump).unwrap()["mons"][0]["addr"],
            format!("192.0.2.1:{port}/0")
        );
    }
}

#[test]
fn text_stays_text_in_xml() {
    let json = json!({ "pools": [{ "1 <a>": "</b>&\u{1}" }] });
    assert_eq!(
        xml::document("df", &json),
        "<stats><pools><pool><_1__a_>&lt;/b&gt;&amp; </_1__a_></pool></pools></stats>"
    );
}
