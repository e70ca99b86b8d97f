//! Tests of the mgr's handling of reports.

use super::*;
use cairn_core::kit::Rng;
use cairn_ha::{Batch, Command, Incarnation, Spec, Step};
use cairn_mon_api::history::{Availability, Record, Subject};
use cairn_mon_api::load::{Counters, GuestReport, Load};
use cairn_mon_api::{
    MgrStatus, MonStatus, NodeId, NodeInfo, NodeMap, NodeReport, NodeStatus, OsdStatus, PgStatus, PoolStatus,
    Status, StopCheck, Usage,
};
use cairn_types::{
    CrushBlob, Fsid, Health, HostName, MgrInfo, MonId, MonInfo, MonMap, OsdInfo, OsdUuid, PgCounts, PgId,
    PgReport, PgState, Pool, PoolId, Timestamp,
};

const LIFETIME_MS: u64 = REPORT_LIFETIME.as_millis() as u64;
const CLEAN: PgState = PgState(PgState::ACTIVE.0 | PgState::CLEAN.0);

fn addr(nonce: u64) -> EntityAddr {
    EntityAddr { socket: "127.0.0.1:6800".parse().unwrap(), nonce }
}

fn now(ms: u64) -> Now {
    Now { steady: Steady(ms * 1_000), wall: Timestamp(1_000_000 + ms) }
}

/// Passes an event in at this time, and returns the effects.
pub(crate) fn handle(mgr: &mut Mgr, ms: u64, event: Event) -> Vec<Effect> {
    let mut effects = Vec::new();
    mgr.handle(now(ms), event, &mut effects);
    effects
}

/// Like [`handle`], for an event without effects.
#[track_caller]
pub(crate) fn tell(mgr: &mut Mgr, ms: u64, event: Event) {
    assert_eq!(handle(mgr, ms, event), []);
}

pub(crate) fn mgr_map(epoch: u32, active: &str, nonce: u64) -> MgrMap {
    let info = MgrInfo { addr: addr(nonce), since: Timestamp(0) };
    MgrMap { epoch: Epoch(epoch), active: Some((active.to_owned(), info)), standbys: BTreeMap::new() }
}

/// Returns a map with three OSDs that have been up since epoch 5, and one pool with four placement groups.
pub(crate) fn osd_map() -> OsdMap {
    let mut map = OsdMap::new(Fsid([1; 16]), Timestamp(0), CrushBlob::new(1, Vec::new()));
    map.epoch = Epoch(10);
    for osd in 0..3 {
        let info = OsdInfo { up: true, up_from: Epoch(5), ..OsdInfo::new(OsdUuid([osd as u8; 16])) };
        map.osds.insert(OsdId(osd), info);
    }
    let pool = Pool::new("vms", 3, 4);
    map.pools.insert(PoolId(1), pool);
    map
}

fn pg(seed: u32) -> PgId {
    PgId { pool: PoolId(1), seed }
}

pub(crate) fn group(seed: u32, epoch: u32, state: PgState) -> PgReport {
    PgReport {
        coding: None,
        space: None,
        pg: pg(seed),
        epoch: Epoch(epoch),
        state,
        up: vec![OsdId(0), OsdId(1), OsdId(2)],
        acting: vec![OsdId(0), OsdId(1), OsdId(2)],
        last_epoch_clean: Epoch(7 + seed),
        last_scrub: Timestamp(seed.into()),
        objects: 10,
        stored_bytes: 1000,
        counts: PgCounts { copies: 30, degraded: 1, misplaced: 2, unfound: 0 },
        blocked_by: Vec::new(),
    }
}

pub(crate) fn report(osd: i32, write_ops: u64, pgs: Vec<PgReport>) -> Event {
    let mut counters = OsdCounters { write_ops, write_bytes: write_ops * 4096, ..OsdCounters::default() };
    (0..write_ops).for_each(|_| counters.write_latency.add(700));
    let report = OsdReport {
        osd: OsdId(osd),
        up_from: Epoch(5),
        epoch: Epoch(10),
        stat: OsdStat { total_bytes: 100, used_bytes: 10, pgs: 4, ..OsdStat::default() },
        counters,
        pgs,
        unheard: Vec::new(),
        load: Default::default(),
    };
    Event::Report { from: OsdId(osd), report: Box::new(report) }
}

pub(crate) fn active() -> Mgr {
    let mut mgr = Mgr::new("a", addr(7));
    tell(&mut mgr, 0, Event::MgrMap(mgr_map(1, "a", 7)));
    tell(&mut mgr, 0, Event::OsdMaps { full: Some(osd_map()), increments: Vec::new() });
    mgr
}

fn host(name: &str) -> HostName {
    name.parse().unwrap()
}

/// VMs `web0`, `web1` and so on. Each has been lost with n1 at 10 s, and runs on n2 since 14.5 s.
pub(crate) fn failed_over(count: u64) -> cairn_ha::State {
    let mut state = cairn_ha::State::default();
    let nodes = ["n1", "n2"].map(host).into();
    for n in 1..=count {
        let vm: cairn_ha::VmName = format!("web{}", n - 1).parse().unwrap();
        let [first, second] = [2 * n - 1, 2 * n].map(Incarnation);
        state.run(&Command::Create { vm: vm.clone(), spec: Spec::default() }, &nodes, Timestamp(0)).unwrap();
        state.run(&Command::Start { vm: vm.clone() }, &nodes, Timestamp(0)).unwrap();
        let steps = [
            (0, Step::Place { vm: vm.clone(), after: Incarnation(0), on: host("n1") }),
            (1_000, Step::Started { vm: vm.clone(), incarnation: first }),
            (10_000, Step::Lost { vm: vm.clone(), incarnation: first }),
            (10_100, Step::Place { vm: vm.clone(), after: first, on: host("n2") }),
            (14_500, Step::Started { vm, incarnation: second }),
        ];
        for (number, (at, step)) in (1..).zip(steps) {
            state.decide(&Batch { term: n, number, steps: vec![step] }, Timestamp(at));
        }
    }
    state
}

/// An overview of two machines: n1 is silent, and n2 has taken over its VM.
pub(crate) fn overview(health: Health) -> Overview {
    let fsid = Fsid([1; 16]);
    let node = |id| NodeInfo {
        id: NodeId(id),
        public: vec![[10, 0, 0, id as u8].into()],
        cluster: Vec::new(),
        authority: None,
        version: "0.1.0".to_owned(),
        labels: BTreeMap::new(),
        maintenance_since: None,
    };
    let per_second = Counters { busy_us: 250_000, write_bytes: 4096, ..Counters::default() };
    let guest = GuestReport {
        vm: "web0".parse().unwrap(),
        uuid: 1,
        incarnation: Incarnation(2),
        per_second,
        memory_bytes: 1 << 30,
        memory_used_bytes: 1 << 20,
        agent: None,
    };
    let availability = Availability { up_ms: 99, down_ms: 1, outages: 1 };
    let record = |subject| Record { subject, availability: vec![availability], events: Vec::new() };
    let status = |id, name, silent_ms| NodeStatus {
        id: NodeId(id),
        name: host(name),
        silent_ms,
        clock_ahead_ms: 250,
        report: Some(NodeReport {
            processors: 8,
            load_percent: 150,
            system_disk: Some(cairn_mon_api::FileSystem {
                path: "/".into(),
                total_bytes: 8 << 30,
                free_bytes: 6 << 30,
            }),
            load: Some(Load { per_second, guests: vec![guest.clone()] }),
            memory_bytes: 64 << 30,
            memory_available_bytes: 16 << 30,
            disks: vec![cairn_mon_api::Disk {
                path: "/dev/sdb".to_owned(),
                size_bytes: 1 << 40,
                model: None,
                serial: None,
                smart: Some(cairn_mon_api::Smart {
                    passed: Some(true),
                    wear_percent: Some(19),
                    media_errors: Some(7),
                    temperature_celsius: Some(36),
                    ..Default::default()
                }),
                is_rotational: true,
                logs: Vec::new(),
                osds: Vec::new(),
                content: cairn_mon_api::Content::Empty,
            }],
            ..NodeReport::default()
        }),
    };
    Overview {
        status: Status {
            fsid,
            time: Timestamp(0),
            health,
            mon: MonStatus {
                epoch: Epoch(3),
                total: 2,
                quorum: vec!["n2".to_owned()],
                leader: Some("n2".to_owned()),
                changing: false,
            },
            mgr: MgrStatus { active: Some("a".to_owned()), standbys: Vec::new() },
            osd: OsdStatus { epoch: Epoch(10), total: 3, up: 3, r#in: 3, flags: Vec::new() },
            pool: PoolStatus { total: 1, objects: 0, stored_bytes: 0 },
            pg: PgStatus {
                total: 4,
                states: BTreeMap::new(),
                copies: 0,
                degraded: 0,
                misplaced: 0,
                unfound: 0,
            },
            usage: Usage::default(),
            io: IoRates::default(),
            movement: None,
        },
        mons: MonMap {
            epoch: Epoch(3),
            fsid,
            created: Timestamp(0),
            modified: Timestamp(0),
            next_id: MonId(3),
            mons: [1, 2].map(|id| (format!("n{id}"), MonInfo { id: MonId(id), addrs: Vec::new() })).into(),
            change: None,
        },
        nodes: NodeMap {
            migration_network: None,
            keys: Default::default(),
            crashes: Vec::new(),
            epoch: Epoch(2),
            last_id: 2,
            nodes: [(host("n1"), node(1)), (host("n2"), node(2))].into_iter().collect(),
        },
        reports: vec![status(1, "n1", 60_000), status(2, "n2", 2_000)],
        stop_checks: [("n2".to_owned(), StopCheck { is_down: false, risks: Vec::new() })].into(),
        vms: failed_over(1),
        schedules: {
            use cairn_mon_api::vm_schedules::{BackupState, VmJob};
            let (job, at) = (VmJob::own(guest.vm.clone(), Some("nas".into())), Timestamp(5_000));
            let backups =
                [(job, BackupState { checked: at, newest: Some(at), damaged: 0 })].into_iter().collect();
            cairn_mon_api::ScheduleMap { backups, ..Default::default() }
        },
        history: vec![record(Subject::Vm(guest.vm.clone())), record(Subject::Node(host("n1")))],
        tasks: Vec::new(),
    }
}

#[test]
fn a_standby_sends_only_beacons_and_rejects_reports() {
    let mut mgr = Mgr::new("a", addr(7));
    assert_eq!(handle(&mut mgr, 0, Event::Tick), [Effect::Beacon]);
    assert_eq!(handle(&mut mgr, 10, Event::Tick), [], "not before its time");
    assert_eq!(mgr.next_wakeup(), Some(Steady(0) + BEACON_INTERVAL));
    for (name, nonce) in [("b", 7), ("a", 6)] {
        tell(&mut mgr, 10, Event::MgrMap(mgr_map(1, name, nonce)));
        assert!(!mgr.is_active(), "{name} of run {nonce} is another");
    }
    assert_eq!(handle(&mut mgr, 10, report(0, 0, vec![])), [Effect::Rejected(ReportRejected::Standby)]);
}

#[test]
fn an_active_mgr_makes_a_digest_every_second_even_after_late_wake_ups() {
    let mut mgr = active();
    let digests = |effects: Vec<Effect>| {
        effects.into_iter().filter(|effect| matches!(effect, Effect::Digest(_))).count()
    };
    assert_eq!(digests(handle(&mut mgr, 0, Event::Tick)), 1);
    assert_eq!(digests(handle(&mut mgr, 999, Event::Tick)), 0);
    assert_eq!(digests(handle(&mut mgr, 9_500, Event::Tick)), 1);
    assert_eq!(mgr.next_wakeup(), Some(Steady(10_500_000)));
}

#[test]
fn unfolded_groups_count_as_replicated() {
    let (mut mgr, mut coded) = (active(), group(1, 10, CLEAN));
    coded.coding.get_or_insert_default().replicated_bytes = 7;
    tell(&mut mgr, 0, report(0, 0, vec![group(0, 10, CLEAN), coded]));
    assert_eq!(mgr.digest(now(100)).coding[&PoolId(1)].replicated_bytes, 1_007);
}

#[test]
fn a_coded_group_keeps_its_size_until_a_new_primary_has_counted() {
    let mut mgr = active();
    for (osd, busy_pgs, coded_bytes, expected) in
        [(0, 0, 900, 900), (1, 1, 0, 900), (1, 1, 800, 800), (1, 0, 0, 0)]
    {
        let mut coded = group(0, 10, CLEAN);
        let stat = coded.coding.get_or_insert_default();
        (stat.busy_pgs, stat.coded_bytes) = (busy_pgs, coded_bytes);
        tell(&mut mgr, 0, report(osd, 0, vec![coded]));
        assert_eq!(mgr.digest(now(100)).coding[&PoolId(1)].coded_bytes, expected);
    }
}

#[test]
fn groups_are_summed_and_those_not_reported_are_unknown() {
    let mut mgr = active();
    tell(&mut mgr, 0, report(0, 0, vec![group(0, 10, CLEAN), group(1, 10, CLEAN)]));
    let digest = mgr.digest(now(100));
    assert_eq!(digest.pg_states, [(CLEAN, 2)].into());
    assert_eq!(digest.last_epoch_clean_min, None, "two groups are not known");
    assert_eq!((digest.made, digest.osdmap_epoch), (Timestamp(1_000_100), Epoch(10)));
    tell(&mut mgr, 0, report(1, 0, vec![group(2, 10, CLEAN), group(3, 10, PgState::PEERING)]));
    let digest = mgr.digest(now(100));
    assert_eq!(digest.pg_total(), 4);
    assert_eq!(digest.last_epoch_clean_min, Some(Epoch(7)));
    let pool = digest.pools[&PoolId(1)];
    assert_eq!((pool.objects, pool.stored_bytes, pool.used_bytes), (40, 4000, 12_000));
    assert_eq!(pool.counts, PgCounts { copies: 120, degraded: 4, misplaced: 8, unfound: 0 });
    assert_eq!(digest.osds.len(), 2);
    assert_eq!(digest.problems.len(), 1);
    assert_eq!(digest.problems[0].pg, pg(3));
}

#[test]
fn of_two_reports_on_a_group_the_one_with_the_newer_map_counts() {
    let mut mgr = active();
    tell(&mut mgr, 0, report(0, 0, vec![group(0, 9, CLEAN)]));
    tell(&mut mgr, 1, report(1, 0, vec![group(0, 10, PgState::PEERING)]));
    tell(&mut mgr, 2, report(0, 0, vec![group(0, 9, CLEAN)]));
    assert_eq!(mgr.digest(now(3)).pg_states, [(PgState::PEERING, 1)].into());
}

#[test]
fn unconfirmed_groups_become_stale_and_removed_ones_disappear() {
    let mut mgr = active();
    tell(&mut mgr, 0, report(0, 0, vec![group(0, 10, CLEAN)]));
    tell(&mut mgr, 0, report(1, 0, vec![group(1, 10, CLEAN)]));
    tell(&mut mgr, LIFETIME_MS, report(0, 0, vec![group(0, 10, CLEAN)]));
    let stale = CLEAN | PgState::STALE;
    let digest = mgr.digest(now(LIFETIME_MS + 1));
    assert_eq!(digest.pg_states, [(CLEAN, 1), (stale, 1)].into());
    assert_eq!(digest.problems[0].for_ms, LIFETIME_MS + 1);

    let mut map = osd_map();
    map.epoch = Epoch(11);
    map.osds.get_mut(&OsdId(0)).unwrap().up = false;
    tell(&mut mgr, 0, Event::OsdMaps { full: Some(map.clone()), increments: Vec::new() });
    let digest = mgr.digest(now(LIFETIME_MS + 1));
    assert_eq!(digest.pg_states, [(stale, 2)].into(), "the primary is down");

    map.epoch = Epoch(12);
    map.pools.clear();
    map.osds.remove(&OsdId(1));
    tell(&mut mgr, 0, Event::OsdMaps { full: Some(map.clone()), increments: Vec::new() });
    let digest = mgr.digest(now(0));
    assert_eq!((digest.pg_total(), digest.osds.len(), digest.pools.len()), (0, 1, 0));

    map.epoch = Epoch(13);
    map.osds.get_mut(&OsdId(0)).unwrap().uuid = None;
    tell(&mut mgr, 0, Event::OsdMaps { full: Some(map), increments: Vec::new() });
    assert!(mgr.digest(now(0)).osds.is_empty(), "it is destroyed");
}

#[test]
fn only_reports_from_the_newest_incarnation_of_an_osd_count() {
    let mut mgr = active();
    let Event::Report { report: whole, .. } = report(1, 0, vec![]) else { unreachable!() };
    let by = |from: i32, change: &dyn Fn(&mut OsdReport)| {
        let mut changed = whole.clone();
        change(&mut changed);
        Event::Report { from: OsdId(from), report: changed }
    };
    let rejected = |mgr: &mut Mgr, event: Event| match handle(mgr, 0, event)[..] {
        [Effect::Rejected(why)] => why,
        ref other => panic!("{other:?}"),
    };
    let [of_another, of_old_run, of_unknown] =
        [by(2, &|_| ()), by(1, &|report| report.up_from = Epoch(4)), by(9, &|report| report.osd = OsdId(9))]
            .map(|event| rejected(&mut mgr, event));
    assert!(matches!(of_another, ReportRejected::NotItself { .. }), "{of_another:?}");
    assert!(matches!(of_old_run, ReportRejected::OldRun { .. }), "{of_old_run:?}");
    assert!(matches!(of_unknown, ReportRejected::Unknown { .. }), "{of_unknown:?}");
    // The OSD has booted again, and the mgr's map is older than that.
    let newer = |report: &mut OsdReport| (report.epoch, report.up_from) = (Epoch(12), Epoch(12));
    tell(&mut mgr, 0, by(1, &newer));
    let late = rejected(&mut mgr, by(1, &|report| report.epoch = Epoch(11)));
    assert!(matches!(late, ReportRejected::OldRun { .. }), "{late:?}");
}

#[test]
fn rates_average_a_few_reports_and_reset_on_restart_or_silence() {
    let mut mgr = active();
    for second in 0..30 {
        let ops = if second < 20 { second * 100 } else { 2_000 + (second - 20) * 500 };
        tell(&mut mgr, second * 1_000, report(0, ops, vec![]));
    }
    let io = mgr.digest(now(29_500)).io;
    assert!((450..=500).contains(&io.write_ops_per_s), "the last seconds count: {io:?}");
    assert_eq!(io.write_bytes_per_s, io.write_ops_per_s * 4096);
    assert_eq!(mgr.digest(now(29_000 + LIFETIME_MS + 1)).io, IoRates::default());

    let Event::Report { from, report: mut again } = report(0, 5, vec![]) else { unreachable!() };
    (again.up_from, again.epoch) = (Epoch(11), Epoch(11));
    tell(&mut mgr, 30_000, Event::Report { from, report: again });
    assert_eq!(mgr.digest(now(30_000)).io, IoRates::default(), "a new run counts from zero");
}

#[test]
fn the_list_of_problems_is_limited_and_starts_with_the_worst() {
    let mut mgr = active();
    let mut map = osd_map();
    map.epoch = Epoch(11);
    map.pools.get_mut(&PoolId(1)).unwrap().pg_num = 500;
    map.levels.cluster = Level::RELEASED;
    tell(&mut mgr, 0, Event::OsdMaps { full: Some(map), increments: Vec::new() });
    let states = [
        PgState::ACTIVE | PgState::REMAPPED,
        PgState::ACTIVE | PgState::UNDERSIZED | PgState::DEGRADED,
        PgState::PEERING,
        PgState::DOWN,
        CLEAN | PgState::SCRUBBING | PgState::DEEP,
    ];
    let pgs = (0..200).map(|seed| group(seed, 10, states[seed as usize % 5])).collect();
    tell(&mut mgr, 0, report(0, 0, pgs));
    let digest = mgr.digest(now(1));
    assert_eq!((digest.problems.len(), digest.pg_total()), (PROBLEMS_MAX, 200));
    let shown: Vec<PgState> = digest.problems.iter().map(|problem| problem.state).collect();
    assert!(shown[..40].iter().all(|state| *state == states[3]));
    assert!(shown[40..80].iter().all(|state| *state == states[2]));
    assert!(shown[80..].iter().all(|state| *state == states[1]));
    let effects = handle(&mut mgr, 1_000, Event::Tick);
    let Some(Effect::Digest(sent)) = effects.iter().find(|effect| matches!(effect, Effect::Digest(_))) else {
        panic!("{effects:?}")
    };
    for seed in 0..600 {
        assert_eq!(sent.state_of(pg(seed)), (seed < 200).then_some(states[seed as usize % 5]));
    }
}

#[test]
fn a_gap_in_the_maps_causes_a_request_for_a_full_one() {
    let mut mgr = Mgr::new("a", addr(7));
    let nothing = Event::OsdMaps { full: None, increments: Vec::new() };
    assert_eq!(handle(&mut mgr, 0, nothing), [Effect::AskOsdMap]);
    let mut mgr = active();
    let far = OsdMapIncremental::empty(Epoch(12), Fsid([1; 16]), Timestamp(0));
    let gap = Event::OsdMaps { full: None, increments: vec![far] };
    assert_eq!(handle(&mut mgr, 0, gap), [Effect::AskOsdMap]);
    assert_eq!(mgr.osd_map().unwrap().epoch, Epoch(10), "what it has stays");
}

#[test]
fn a_mgr_that_becomes_standby_discards_its_statistics() {
    let mut mgr = active();
    tell(&mut mgr, 0, report(0, 0, vec![group(0, 10, CLEAN)]));
    tell(&mut mgr, 0, Event::MgrMap(mgr_map(2, "b", 9)));
    tell(&mut mgr, 0, Event::MgrMap(mgr_map(1, "a", 7)));
    assert!(!mgr.is_active(), "an older map says nothing");
    tell(&mut mgr, 0, Event::MgrMap(mgr_map(3, "a", 7)));
    assert!(mgr.is_active() && mgr.osds().is_empty());
    assert_eq!(mgr.digest(now(0)).pg_total(), 0);
}

/// An OSD may report any numbers. They may make no sense, but must not end the mgr.
#[test]
fn no_valid_report_stops_a_mgr() {
    cairn_core::kit::storms(|seed| {
        let mut rng = Rng::new(seed);
        let (mut mgr, mut lies) = (active(), 0);
        for step in 0..200u64 {
            let osd = (step % 3) as i32;
            let groups = vec![group(0, 10, CLEAN), group(1, 10, PgState::DEGRADED), group(2, 10, CLEAN)];
            let Event::Report { from, report } = report(osd, 3 + step, groups) else { panic!("a report") };
            let Some(changed) = cairn_wire::fuzzing::garble(&*report, |bound| rng.below(bound)) else {
                continue;
            };
            lies += 1;
            let ms = step * 700;
            handle(&mut mgr, ms, Event::Report { from, report: Box::new(changed) });
            if step % 8 == 0 {
                handle(&mut mgr, ms, Event::Tick);
                crate::metrics::render(&mgr, now(ms));
            }
        }
        lies
    });
}
