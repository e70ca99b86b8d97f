//! A state that is made from the OSDs' maps.

use crate::services::support::{Cluster, START, addr, boot, session, set};
use cairn_mon::monitor::{decode_state, encode_state};
use cairn_mon::service::{ClusterState, Heir, Remains};
use cairn_mon_api::{ClusterCommand, LeaderCommand, Once, OsdCommand, Request};
use cairn_types::{Epoch, OsdFlag, OsdId, OsdMap, OsdMapIncremental, Weight};
use cairn_wire::RequestId;

const HOUR_MS: u64 = 3_600_000;

/// The maps that an OSD has: the first one, and the changes up to an epoch.
fn maps(cluster: &Cluster, last: Epoch) -> (OsdMap, Vec<OsdMapIncremental>) {
    let maps = cluster.state.osd_maps();
    let first = maps.map_at(maps.first()).expect("it is kept");
    let changes = (first.epoch.0 + 1..=last.0).map(|epoch| {
        let map = |epoch| maps.map_at(Epoch(epoch)).expect("it is kept");
        map(epoch - 1).diff(&map(epoch))
    });
    (first.clone(), changes.collect())
}

fn rebuild(cluster: &Cluster, unknown: &[i32], backup: Option<ClusterState>) -> ClusterState {
    let (first, increments) = maps(cluster, cluster.epoch());
    let unknown = unknown.iter().copied().map(OsdId).collect();
    let heir = Heir { name: "b".to_owned(), addrs: vec![addr(3301, 0)], new_key: None };
    let remains = Remains { first, increments, unknown, backup };
    ClusterState::rebuild(remains, heir, START.plus_ms(HOUR_MS), u64::MAX).expect("it is made")
}

fn fence(who: u64, for_ms: u64) -> Request {
    Request::Cluster(ClusterCommand::Block { who: session(who), addr: None, for_ms })
}

#[test]
fn a_rebuilt_state_goes_on_from_the_newest_map() {
    let mut cluster = Cluster::usual();
    cluster.ok(fence(7, 48 * HOUR_MS));
    cluster.ok(fence(8, 1));
    let (before, known) = (cluster.state.osd_map().clone(), cluster.state.mon_map().clone());
    let state = rebuild(&cluster, &[], None);

    let map = state.osd_map();
    assert!(map.epoch.0 > before.epoch.0 + 1_000);
    assert_eq!(OsdMap { epoch: before.epoch, modified: before.modified, ..map.clone() }, before);
    // An OSD that lacks some epochs receives them.
    assert_eq!(state.osd_maps().map_at(before.epoch).as_ref(), Some(&before));
    // Fenced clients stay fenced for as long as it was meant, and for an hour at least.
    let for_ms = |who| state.block(&session(who)).expect("it is fenced").for_ms;
    assert_eq!((for_ms(7), for_ms(8)), (48 * HOUR_MS, HOUR_MS));

    let mons = state.mon_map();
    assert_eq!(mons.mons.keys().collect::<Vec<_>>(), ["b"]);
    assert!(mons.mons["b"].id >= known.next_id && mons.epoch > known.epoch && mons.created != known.created);
    assert!(state.version() > cluster.state.version());

    // What was asked of the lost monitors may have been carried out. It is not carried out again.
    let mut cluster = Cluster { state, now: cluster.now };
    let id = RequestId { client: 1, incarnation: 0, tid: 1 };
    let flag = Request::Cluster(ClusterCommand::Flag { flag: OsdFlag::NoOut, on: true });
    let mut draft = cairn_mon::service::Draft::new(&cluster.state, cluster.now);
    draft.run_once(Once { id, born: 5 }, &flag).expect_err("it is too old");
    cluster.ok(flag);
}

#[test]
fn unknown_osds_cannot_come_back_with_their_data() {
    let mut cluster = Cluster { state: rebuild(&Cluster::usual(), &[2], None), now: START };
    assert!(cluster.osd(2).is_destroyed() && !cluster.osd(2).up && cluster.osd(1).up);
    cluster.refused(boot(2, 5));
}

#[test]
fn a_backup_has_what_osds_do_not_have() {
    let mut cluster = Cluster::usual();
    cluster.ok(set("osd_heartbeat_grace_ms", "4000"));
    let backup = cluster.state.backup();
    cluster.ok(Request::Session);
    assert_eq!(cluster.state.backup(), backup, "only changes that matter change it");
    let backup = decode_state(&encode_state(&backup)).expect("it reads");
    let state = rebuild(&cluster, &[], Some(backup));
    assert_eq!(state.config().values, cluster.state.config().values);
    assert!(state.config().version > cluster.state.config().version);
}

#[test]
fn a_disk_that_was_slow_gets_its_primary_affinity_back() {
    let mut cluster = Cluster::usual();
    let slow = |osd, is_slow| Request::Leader(LeaderCommand::OsdSlow { osd: OsdId(osd), is_slow });
    cluster.ok(slow(1, true));
    cluster.ok(slow(2, true));
    let backup = cluster.state.backup();
    cluster.ok(slow(2, false));
    let affinity = Request::Osd(OsdCommand::PrimaryAffinity { osd: OsdId(2), affinity: Weight(0x8000) });
    cluster.ok(affinity);
    let mut cluster = Cluster { state: rebuild(&cluster, &[], Some(backup)), now: START };
    for osd in [1, 2] {
        cluster.ok(slow(osd, false));
    }
    assert_eq!([1, 2].map(|osd| cluster.osd(osd).primary_affinity), [Weight::ONE, Weight(0x8000)]);
}
