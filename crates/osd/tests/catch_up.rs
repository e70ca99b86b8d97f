//! Cost of a start after a long absence, with many groups and many epochs in which other groups moved.

use crate::crush;
use cairn_core::{Core, Now};
use cairn_mon_api::MapBatch;
use cairn_osd::core::{Config, Effect, Event, Osd, Setup, Superblock, Usage};
use cairn_pg::PgInfo;
use cairn_types::{
    EntityAddr, Epoch, Fsid, OsdId, OsdInfo, OsdMap, OsdMapIncremental, OsdUuid, PgId, Pool, PoolId,
    Timestamp,
};
use crush::crush;
use std::collections::BTreeMap;

const OSDS: i32 = 100;
const GROUPS: u32 = 250;
/// Groups of the pool. The OSD has a copy of `GROUPS` of them.
const PG_NUM: u32 = 8_192;
const EPOCHS: u32 = 10_000;
const MEMORY_MAX_KIB: u64 = 200 << 10;
const POOL: PoolId = PoolId(1);

fn uuid(osd: i32) -> OsdUuid {
    OsdUuid([osd as u8 + 1; 16])
}

fn first_map(fsid: Fsid) -> OsdMap {
    let mut map = OsdMap::new(fsid, Timestamp(1), crush(OSDS));
    let pool = Pool::new("vms", 3, PG_NUM);
    map.pool_max = POOL;
    map.pools.insert(POOL, pool);
    for osd in 0..OSDS {
        let addr = Some(EntityAddr { socket: ([10, 0, 0, osd as u8], 6800).into(), nonce: 1 });
        let info =
            OsdInfo { up: true, up_from: Epoch(1), public: addr, cluster: addr, ..OsdInfo::new(uuid(osd)) };
        map.osds.insert(OsdId(osd), info);
    }
    map
}

/// Each epoch moves one group to other OSDs or back, and primaries record `up_thru`.
fn storm(fsid: Fsid) -> Vec<OsdMapIncremental> {
    let mut temp: BTreeMap<PgId, Vec<OsdId>> = BTreeMap::new();
    let change = |epoch: u32| {
        let mut change = OsdMapIncremental::empty(Epoch(epoch), fsid, Timestamp(1));
        let pgid = PgId { pool: POOL, seed: epoch * 7 % PG_NUM };
        let away = match temp.remove(&pgid) {
            Some(_) => None,
            None => Some((0..3).map(|n| OsdId((epoch as i32 + n) % OSDS)).collect::<Vec<_>>()),
        };
        away.iter().for_each(|away| drop(temp.insert(pgid, away.clone())));
        change.pg_temp.insert(pgid, away);
        change.up_thru.insert(OsdId(epoch as i32 % OSDS), Epoch(epoch - 1));
        change
    };
    (2..=EPOCHS + 1).map(change).collect()
}

/// Peak memory of this process, KiB.
fn peak_memory_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim().strip_suffix(" kB").unwrap().parse().unwrap()
}

fn setup(fsid: Fsid, maps: (OsdMap, Vec<OsdMapIncremental>), groups: u32) -> Setup {
    let group = |seed| cairn_pg::PersistedPg::new(PgInfo::new(PgId { pool: POOL, seed }, Epoch(1), Epoch(0)));
    let addr = "10.0.0.1:6800/1".parse().unwrap();
    Setup {
        superblock: Superblock::new(fsid, uuid(0), OsdId(0)),
        maps: Some(maps),
        groups: (0..groups).map(group).collect(),
        removing: Vec::new(),
        public: addr,
        cluster: addr,
        usage: Usage { log_entries_max: 1 << 20, step_bytes: 1 << 20, ..Usage::default() },
    }
}

#[test]
fn a_start_removes_groups_whose_pool_is_gone() {
    let fsid = Fsid([9; 16]);
    let mut removal = OsdMapIncremental::empty(Epoch(2), fsid, Timestamp(1));
    removal.removed_pools.insert(POOL);
    let setup = setup(fsid, (first_map(fsid), vec![removal]), 1);
    let mut osd = Osd::new(Now::default(), setup, Config::default()).unwrap();
    let mut effects = Vec::new();
    osd.handle(Now::default(), Event::Start, &mut effects);
    let is_removal = |effect: &Effect| matches!(effect, Effect::RemovePg { pgid } if pgid.pool == POOL);
    assert!(effects.iter().any(is_removal), "{effects:?}");
}

#[test]
fn ten_thousand_epochs_behind_takes_little_memory() {
    let fsid = Fsid([9; 16]);
    let changes = storm(fsid);
    let (stored, new) = changes.split_at(changes.len() / 2);
    let setup = setup(fsid, (first_map(fsid), stored.to_vec()), GROUPS);
    let mut osd = Osd::new(Now::default(), setup, Config::default()).unwrap();
    osd.handle(Now::default(), Event::Start, &mut Vec::new());
    for increments in new.chunks(100) {
        let batch = MapBatch { full: None, increments: increments.to_vec(), oldest: Epoch(1) };
        osd.handle(Now::default(), Event::Maps(batch), &mut Vec::new());
    }
    assert_eq!(osd.map().unwrap().epoch, Epoch(EPOCHS + 1));
    assert_eq!(osd.groups().count(), GROUPS as usize);
    for group in osd.groups() {
        // Only changes of a group's acting set begin an interval.
        let moved = changes.iter().rfind(|change| change.pg_temp.contains_key(&group.pgid()));
        let since = moved.map_or(Epoch(1), |change| change.epoch);
        let current = group.past_intervals().current.as_ref().unwrap();
        assert_eq!(current.first, since, "{}", group.pgid());
    }
    let peak = peak_memory_kib();
    assert!(peak < MEMORY_MAX_KIB, "{peak} KiB");
}
