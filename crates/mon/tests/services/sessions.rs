//! What a hypervisor may do to the sessions and the log entries of others.

use crate::services::support::Cluster;
use cairn_core::Steady;
use cairn_mon::service::limits::MAX_FENCED_SESSIONS;
use cairn_mon::service::sessions::Sessions;
use cairn_mon_api::activity::{ActivityCommand, ENTRIES_MAX};
use cairn_mon_api::{AuthCommand, ClusterCommand, LockOwner, Request};
use cairn_types::{AuthKey, Fenced, KeyHash, PoolAccess, PoolId, Rights, SessionId};

fn session(count: u64) -> SessionId {
    SessionId::new(count, &"client.admin".parse().unwrap())
}

#[test]
fn a_session_is_silent_only_after_its_beacons_were_missed() {
    let mut cluster = Cluster::new();
    let at = |seconds: u64| Steady(0).plus_ms(seconds * 1_000);
    cluster.batch(&[Request::Session, Request::Session]);
    let mut sessions = Sessions::new(&cluster.state, at(100));
    sessions.beacon(session(2), at(105));
    cluster.ok(Request::Session);
    sessions.observe(&cluster.state, at(110));
    let silent_from = |count| (110..200).find(|now| sessions.check_silent(session(count), at(*now)).is_ok());
    assert_eq!([1, 2, 3, 4].map(silent_from), [Some(115), Some(120), Some(125), None]);
}

#[test]
fn fences_of_silent_sessions_leave_room_for_others() {
    let mut cluster = Cluster::new();
    let fence = |count| {
        Request::Cluster(ClusterCommand::BlockSilent(LockOwner { session: session(count), addr: None }))
    };
    let replies = cluster.batch(&(2..MAX_FENCED_SESSIONS as u64 + 2).map(fence).collect::<Vec<_>>());
    assert_eq!(replies.iter().flatten().count(), MAX_FENCED_SESSIONS / 2);
    cluster.ok(Request::Cluster(ClusterCommand::Block {
        who: Fenced::Session(session(1)),
        addr: None,
        for_ms: 1,
    }));
}

#[test]
fn a_hypervisor_cannot_flush_the_activity_log() {
    let mut cluster = Cluster::usual();
    let rights = Rights::Hypervisor { pools: [(PoolId(1), PoolAccess::Write)].into() };
    let key = AuthKey { hash: KeyHash([1; 32]), expires: cluster.now };
    cluster.ok(Request::Auth(AuthCommand::Create { name: "client.hv".parse().unwrap(), key, rights }));
    let record = |who: &str| {
        Request::Activity(ActivityCommand::Record { who: who.into(), command: String::new(), failure: None })
    };
    cluster.ok(record("anna"));
    cluster.batch(&vec![record("client.hv"); ENTRIES_MAX]);
    let entries = &cluster.state.services.activity.entries;
    assert_eq!((entries[&1].who.as_str(), entries.len()), ("anna", 1 + ENTRIES_MAX / 4));
}
