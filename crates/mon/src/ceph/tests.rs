use super::*;
use crate::service::{ClusterState, Draft, Genesis};
use cairn_ceph::Client;
use cairn_ceph::maps::History;
use cairn_core::kit::Rng;
use cairn_mon_api::ceph::{CephCommand, Key};
use cairn_mon_api::{AuthCommand, ClusterCommand};
use cairn_types::{AuthEntity, AuthKey, EntityName, Fsid, KeyHash, Level, OsdFlag, SessionId, Timestamp};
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
    let facts = Facts { services: &state.services, peer: &peer, rights: &Rights::Operator, figures: None };
    match plan(facts, 1, &Ask::Command(command.to_string())) {
        Ok(Plan::Send(message)) => Ok(message.data.concat()),
        Ok(Plan::Change(requests)) => {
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
fn enabling_needs_the_level_and_keeps_the_tickets_of_running_clients() {
    let enable = |n| Request::Ceph(CephCommand::Enable(Key([n; 16])));
    assert!(change(&mut cluster(Level::FIRST), enable(1)).is_err());
    let mut state = cluster(Level(2));
    let disable = Request::Ceph(CephCommand::Disable);
    for (request, secret) in
        [(enable(1), Some(1)), (enable(2), Some(1)), (disable, None), (enable(3), Some(3))]
    {
        change(&mut state, request).unwrap();
        assert_eq!(state.services.osd.ticket_secret(), secret.map(|n| Key([n; 16])));
        assert_eq!(state.osd_map().levels.clients, Level(2));
    }
}

#[test]
fn a_cephx_key_lasts_until_its_certificate_is_revoked_and_is_in_the_backup() {
    let mut state = cluster(Level(2));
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
    let (mut state, session) = (cluster(Level(2)), SessionId::new(1 << 38 | 7, &name()));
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
    let mut state = cluster(Level(2));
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
        (cluster(Level(2)), History::default(), Subscription::default());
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
    let (mut state, mut rng, mut accepted) = (cluster(Level(2)), Rng::new(1), 0);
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
