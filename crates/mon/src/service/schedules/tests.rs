use super::*;
use crate::service::health::Quorum;
use crate::service::{ClusterState, Draft};
use cairn_mon_api::Request;
use cairn_types::{Fsid, Level};

const MINUTE_MS: u64 = 60_000;

/// The cluster's state, and the wall clock of its leader.
struct Cluster {
    state: ClusterState,
    now: Timestamp,
}

fn disk() -> ImagePath {
    ImagePath { pool: "vms".to_owned(), image: "disk 1".to_owned() }
}

impl Cluster {
    fn new() -> Self {
        Cluster::at_level(Level::NEWEST)
    }

    fn at_level(level: Level) -> Self {
        let genesis = Genesis {
            fsid: Fsid([3; 16]),
            now: Timestamp(0),
            mons: BTreeMap::new(),
            auth: Default::default(),
        };
        Cluster { state: ClusterState::at_level(genesis, level), now: Timestamp(MINUTE_MS) }
    }

    fn run(&mut self, command: ScheduleCommand) -> Result<Reply, ErrorCode> {
        self.ask(Request::Schedule(command))
    }

    fn ask(&mut self, request: impl Into<Request>) -> Result<Reply, ErrorCode> {
        let mut draft = Draft::new(&self.state, self.now);
        let reply = draft.run(&request.into()).map_err(|refusal| refusal.code());
        if let Some(transaction) = draft.finish() {
            self.state.apply(&transaction).expect("a draft applies to its base");
        }
        reply
    }

    fn set(&mut self, every_ms: u64, keep: &str) -> Result<Reply, ErrorCode> {
        let keep = keep.parse().unwrap_or_default();
        self.run(ScheduleCommand::Set { image: disk(), every_ms, keep, to: None })
    }

    fn record(&mut self, made: bool, failure: Option<&str>) {
        let (run, failure) = (made.then_some(self.now), failure.map(str::to_owned));
        self.run(ScheduleCommand::Record { image: disk(), run, newest: run, failure })
            .expect("it has a schedule");
    }

    fn schedule(&self) -> Schedule {
        self.state.services.schedules.schedules.get(&disk()).cloned().expect("it has a schedule")
    }

    /// What health says about schedules now.
    fn problem(&self) -> Option<String> {
        self.check(HealthCode::ScheduleFailed)
    }

    fn check(&self, code: HealthCode) -> Option<String> {
        let (quorum, state) = (&Quorum::default(), &self.state);
        let view = View {
            state,
            quorum,
            digest: None,
            machines: None,
            unreachable: None,
            paths: None,
            now: self.now,
        };
        let mut health = Health::default();
        ScheduleMap::health(view, &mut health);
        health.checks.remove(&code).map(|check| check.summary + "|" + &check.next_step)
    }

    /// The version that a subscriber with this one is told.
    fn published(&self, have: u64) -> Option<u64> {
        let mut wants = MonSubscribe { schedules: Some(have), ..MonSubscribe::default() };
        let who = "client.a".parse().expect("a name");
        match self.state.services.schedules.publish(&who, &mut wants)? {
            Publication::Schedules(version) => Some(version),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn limits_hold() {
    let mut cluster = Cluster::new();
    for (every_ms, keep, expected) in [
        (15 * MINUTE_MS, "8h,7d,4w", None),
        (EVERY_MIN_MS, "1h", None),
        (EVERY_MIN_MS - 1_000, "1h", Some(ErrorCode::INVAL)),
        (EVERY_MIN_MS + 1, "1h", Some(ErrorCode::INVAL)),
        (EVERY_MAX_MS + 1_000, "1d", Some(ErrorCode::INVAL)),
        (MINUTE_MS, "nothing", Some(ErrorCode::INVAL)),
        (MINUTE_MS, "17h", Some(ErrorCode::RANGE)),
        (MINUTE_MS, "999w", None),
        (MINUTE_MS, "1000w", Some(ErrorCode::RANGE)),
    ] {
        assert_eq!(cluster.set(every_ms, keep).err(), expected, "{every_ms} {keep}");
    }
    let (image, keep) = (ImagePath { pool: String::new(), ..disk() }, Keep { days: 1, ..Keep::default() });
    let nameless = ScheduleCommand::Set { image, every_ms: MINUTE_MS, keep, to: None };
    assert_eq!(cluster.run(nameless), Err(ErrorCode::INVAL));
}

#[test]
fn a_schedule_that_fails_or_is_late_is_reported() {
    let mut cluster = Cluster::new();
    cluster.set(MINUTE_MS, "1h").expect("a new schedule");
    cluster.now = cluster.now.plus_ms(2 * MINUTE_MS);
    assert_eq!(cluster.problem(), None);
    cluster.now = cluster.now.plus_ms(1);
    let late = cluster.problem().expect("it is late");
    assert!(
        late.starts_with("the active mgr makes no scheduled snapshots of vms/disk 1: it has none|"),
        "{late}"
    );

    cluster.record(true, None);
    assert_eq!(cluster.problem(), None);
    cluster.record(false, Some("no such image"));
    assert_eq!(cluster.problem(), None, "a restart of an OSD needs nobody");
    cluster.now = cluster.now.plus_ms(5_000);
    cluster.record(false, Some(&"x".repeat(10_000)));
    let failed = cluster.problem().expect("it fails");
    assert!(
        failed.contains("vms/disk 1 fail: xxx") && failed.contains("its newest one is 5 s old"),
        "{failed}"
    );
    assert!(failed.len() < 1_000 && failed.ends_with("schedule rm 'vms/disk 1'`"), "{failed}");
    assert_eq!(cluster.schedule().failure.map(|failure| cluster.now.since_ms(failure.since)), Some(5_000));
    cluster.record(true, None);
    assert_eq!(cluster.problem(), None);
}

#[test]
fn subscribers_learn_of_schedules_but_not_of_results() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.published(0), None);
    cluster.set(MINUTE_MS, "1h").expect("a new schedule");
    assert_eq!((cluster.published(0), cluster.published(1)), (Some(1), None));
    cluster.record(true, None);
    assert_eq!(cluster.published(1), None);
    cluster.set(2 * MINUTE_MS, "1h").expect("another interval");
    assert_eq!(cluster.published(1), Some(2));
    assert_eq!(cluster.schedule().newest, Some(cluster.now));
    let remove = ScheduleCommand::Remove { image: disk() };
    assert_eq!(cluster.run(remove.clone()), Ok(Reply::Done));
    assert_eq!(cluster.published(2), Some(3));
    assert_eq!(cluster.run(remove), Err(ErrorCode::NOENT));
}

#[test]
fn a_copy_that_fails_or_is_late_is_reported() {
    let mut cluster = Cluster::new();
    let to = Some(Destination { peer: "away".to_owned(), pool: "copies".to_owned() });
    let set = ScheduleCommand::Set {
        image: disk(),
        every_ms: MINUTE_MS,
        keep: Keep { days: 1, ..Keep::default() },
        to: to.clone(),
    };
    assert_eq!(cluster.run(set.clone()), Err(ErrorCode::NOENT), "there is no such cluster");
    let peer = Peer {
        fsid: Fsid([7; 16]),
        monitors: Vec::new(),
        ca_pem: "x".repeat(PEM_LEN_MAX),
        cert_pem: String::new(),
        key_pem: cairn_mon_api::notices::Secret("hunter2".to_owned()),
    };
    let add = |name: &str, ca_pem: &str| {
        let peer = Peer { ca_pem: ca_pem.to_owned(), ..peer.clone() };
        ScheduleCommand::AddPeer { name: name.to_owned(), peer }
    };
    assert_eq!(cluster.run(add("away:x", "")), Err(ErrorCode::INVAL));
    assert_eq!(cluster.run(add("away", &"x".repeat(PEM_LEN_MAX + 1))), Err(ErrorCode::INVAL));
    assert_eq!(cluster.run(add("away", "x")), Ok(Reply::Done));
    let other = ScheduleCommand::AddPeer {
        name: "away".to_owned(),
        peer: Peer { fsid: Fsid([8; 16]), ..peer.clone() },
    };
    assert_eq!(cluster.run(other), Err(ErrorCode::EXIST));
    assert!(!format!("{:?}", cluster.state.services.schedules).contains("hunter2"));
    assert_eq!(cluster.run(set), Ok(Reply::Done));
    let rm = ScheduleCommand::RemovePeer { name: "away".to_owned() };
    assert_eq!(cluster.run(rm.clone()), Err(ErrorCode::BUSY));
    assert_eq!(cluster.run(add("away", "renewed")), Ok(Reply::Done));
    assert_eq!(cluster.state.services.schedules.peers.get("away").unwrap().ca_pem, "renewed");

    let copy = |cluster: &mut Cluster, newest, failure: Option<&str>| {
        let failure = failure.map(str::to_owned);
        let record = ScheduleCommand::RecordCopy { image: disk(), newest, sending: newest, failure };
        cluster.run(record).expect("it has a copy");
    };
    let is_late_after = |cluster: &mut Cluster, ms| {
        cluster.now = cluster.now.plus_ms(ms);
        cluster.record(true, None);
        cluster.problem().is_some_and(|problem| problem.contains("is late: it is incomplete"))
    };
    assert!(is_late_after(&mut cluster, 4 * MINUTE_MS), "the first transfer does not begin");
    let sending = Some(cluster.now);
    cluster.run(ScheduleCommand::RecordCopy { image: disk(), newest: None, sending, failure: None }).unwrap();
    for _ in 0..3 {
        // The first transfer takes long.
        cluster.now = cluster.now.plus_ms(10 * MINUTE_MS);
        cluster.record(true, None);
        assert_eq!(cluster.problem(), None);
    }
    assert!(is_late_after(&mut cluster, FIRST_COPY_MS), "it does not end");
    let begun = cluster.now;
    copy(&mut cluster, Some(begun), None);
    cluster.now = begun.plus_ms(3 * MINUTE_MS + 1);
    cluster.record(true, None);
    let late = cluster.problem().expect("it is late");
    assert!(
        late.contains("mirroring of vms/disk 1 to away:copies is late: its newest snapshot is 3 min old"),
        "{late}"
    );
    copy(&mut cluster, None, Some("no answer"));
    copy(&mut cluster, None, Some("no answer"));
    let failed = cluster.problem().expect("it fails");
    assert!(failed.contains("has stalled: no answer"), "{failed}");
    assert_eq!(cluster.schedule().copy.and_then(|copy| copy.newest), Some(begun));
    cluster.run(ScheduleCommand::Remove { image: disk() }).expect("it has a schedule");
    assert_eq!(cluster.run(rm), Ok(Reply::Done));
}

#[test]
fn a_late_backup_is_reported_and_its_schedule_follows_its_vm() {
    use cairn_ha::Command::{Remove, Rename};
    use cairn_mon_api::vm_schedules::{LastRun, VmScheduleCommand as Of};
    use cairn_mon_api::{Hardware, VmCommand};
    const HOUR_MS: u64 = 60 * MINUTE_MS;
    let name = |name: &str| name.parse().unwrap();
    let job = |vm| VmJob::own(name(vm), Some("nas".into()));
    let plan = Plan { every_ms: 24 * HOUR_MS, at_ms: 0, keep: Keep::USUAL, ..Plan::default() };
    let target = |path: &str| BackupTarget { path: path.into(), id: 1, key: None, nfs: None };
    let mut cluster = Cluster::new();
    assert_eq!(cluster.ask(Of::SetTarget("nas".into(), target("nas"))), Err(ErrorCode::INVAL));
    cluster.ask(Of::SetTarget("nas".into(), target("/nas"))).unwrap();
    assert_eq!(cluster.ask(Of::SetTarget("same".into(), target("/nas/."))), Err(ErrorCode::EXIST));
    assert_eq!(cluster.ask(Of::Set(job("web"), plan.clone())), Err(ErrorCode::NOENT));
    let create =
        VmCommand::Create { vm: name("web"), hardware: Box::new(Hardware::new(1)), spec: Default::default() };
    cluster.ask(Request::Vm(create)).unwrap();
    cluster.ask(Of::Set(job("web"), plan)).unwrap();
    cluster.ask(Of::Record(job("web"), Some(LastRun { at: cluster.now, requests: 0 }), None)).unwrap();
    cluster.now = cluster.now.plus_ms(35 * HOUR_MS);
    assert_eq!(cluster.problem(), None);

    cluster.now = cluster.now.plus_ms(2 * HOUR_MS);
    cluster.ask(Request::Vm(VmCommand::Ha(Rename((name("web"), name("shop")))))).unwrap();
    cluster.ask(Of::Run(job("shop"))).unwrap();
    assert!(cluster.problem().unwrap().starts_with("the backup of VM shop to nas is late"));
    assert_eq!(cluster.ask(Of::RemoveTarget("nas".into())), Err(ErrorCode::BUSY));
    cluster.ask(Request::Vm(VmCommand::Ha(Remove { vm: name("shop") }))).unwrap();
    assert_eq!((cluster.problem(), cluster.ask(Of::RemoveTarget("nas".into()))), (None, Ok(Reply::Done)));
}

mod backups {
    use super::*;
    use cairn_mon_api::hardware::{Disk, DiskKind, ImageId};
    use cairn_mon_api::notices::Secret;
    use cairn_mon_api::vm_schedules::{LastRun, VmScheduleCommand as Of};
    use cairn_mon_api::{Hardware, VmCommand};

    fn job(vm: &str) -> VmJob {
        VmJob::own(vm.parse().unwrap(), Some("nas".into()))
    }

    fn plan(hours: u64) -> Plan {
        let every_ms = hours * 60 * MINUTE_MS;
        Plan { every_ms, at_ms: 0, keep: Keep::USUAL, ..Plan::default() }
    }

    fn hardware(tag: &str) -> Box<Hardware> {
        let disk = Disk::new(ImageId { pool: PoolId(1), name: "a".into(), id: None }, DiskKind::Disk);
        Box::new(Hardware { disks: vec![disk], tags: [tag.to_owned()].into(), ..Hardware::new(1) })
    }

    fn create(vm: &str, tag: &str) -> Request {
        Request::Vm(VmCommand::Create { vm: job(vm).vm, hardware: hardware(tag), spec: Default::default() })
    }

    fn with_target() -> Cluster {
        with_target_at(Level::NEWEST)
    }

    fn with_target_at(level: Level) -> Cluster {
        let (mut cluster, key) = (Cluster::at_level(level), Some(Secret("a".repeat(64))));
        cluster
            .ask(Of::SetTarget("nas".into(), BackupTarget { path: "/nas".into(), id: 1, key, nfs: None }))
            .unwrap();
        cluster.ask(create("a", "test")).unwrap();
        cluster
    }

    fn numbered(number: Option<u32>, tag: Option<&str>, plan: Option<Plan>) -> Of {
        Of::Job((BackupJob { target: "nas".into(), tag: tag.map(Into::into), number, images: None }, plan))
    }

    fn of_tag(tag: Option<&str>, plan: Option<Plan>) -> Of {
        numbered(None, tag, plan)
    }

    /// The plans of a VM: its own, and then by job.
    fn plans(cluster: &Cluster, vm: &str) -> Vec<Plan> {
        cluster.state.services.schedules.siblings(&job(vm)).map(|(_, it)| it.plan.clone()).collect()
    }

    fn hours(plans: &[Plan]) -> Vec<u64> {
        plans.iter().map(|plan| plan.every_ms / MINUTE_MS / 60).collect()
    }

    #[test]
    fn jobs_and_an_own_schedule_coexist_and_none_owns_the_backups_of_another() {
        let mut cluster = with_target();
        for (tag, every) in [(Some("test"), 24), (Some("test"), 1), (Some("test"), 24), (None, 2)] {
            cluster.ask(of_tag(tag, Some(plan(every)))).unwrap();
        }
        cluster.ask(Of::Set(job("a"), plan(5))).unwrap();
        let before = plans(&cluster, "a");
        assert_eq!(hours(&before), [5, 24, 1, 2]);
        for plan in &before {
            assert_eq!(before.iter().filter(|other| other.owns(plan.series)).collect::<Vec<_>>(), [plan]);
            assert!(!plan.owns(None));
        }

        cluster.now = cluster.now.plus_ms(1);
        cluster.ask(numbered(Some(1), Some("test"), Some(plan(12)))).unwrap();
        cluster.ask(Of::Set(job("a"), plan(6))).unwrap();
        let changed = plans(&cluster, "a");
        assert_eq!(hours(&changed), [6, 12, 1, 2]);
        assert!(changed.iter().zip(&before).all(|(now, then)| now.owns(then.series)));

        cluster.ask(numbered(Some(3), None, None)).unwrap();
        cluster.ask(Of::Remove(job("a"))).unwrap();
        assert_eq!(cluster.ask(Of::Remove(job("a"))), Err(ErrorCode::BUSY));
        assert_eq!(cluster.ask(numbered(Some(3), None, Some(plan(2)))), Err(ErrorCode::NOENT));
        cluster.ask(of_tag(None, Some(plan(2)))).unwrap();
        cluster.ask(Of::Set(job("a"), plan(5))).unwrap();
        let successors = plans(&cluster, "a");
        assert!([0, 3].iter().all(|at| !successors[*at].owns(before[*at].series)));

        let untag = VmCommand::Set { vm: job("a").vm, hardware: hardware("old"), spec: Default::default() };
        cluster.ask(Request::Vm(untag)).unwrap();
        assert_eq!(hours(&plans(&cluster, "a")), [5, 2]);
    }

    #[test]
    fn backups_from_before_the_upgrade_stay_with_the_schedule_that_made_them() {
        let mut cluster = with_target_at(Level(3));
        for request in [
            create("b", "prod"),
            create("c", "prod"),
            of_tag(None, Some(plan(1))).into(),
            of_tag(Some("prod"), Some(plan(24))).into(),
            Of::Set(job("c"), plan(5)).into(),
            Of::Record(job("b"), Some(LastRun { at: cluster.now, requests: 0 }), None).into(),
        ] {
            cluster.ask(request).unwrap();
        }
        cluster.now = cluster.now.plus_ms(1);
        let levels = cairn_types::Levels { cluster: Level(4), clients: Level::FIRST };
        cluster.ask(Request::Cluster(cairn_mon_api::ClusterCommand::Raise(levels))).unwrap();
        for request in
            [of_tag(Some("prod"), Some(plan(2))), Of::Set(job("b"), plan(3)), Of::Set(job("c"), plan(6))]
        {
            cluster.ask(request).unwrap();
        }
        for (vm, all, owner) in [("a", vec![1], 1), ("b", vec![3, 1, 24, 2], 24), ("c", vec![6, 1, 24, 2], 6)]
        {
            let mut plans = plans(&cluster, vm);
            assert_eq!(hours(&plans), all);
            plans.retain(|plan| plan.owns(None));
            assert_eq!(hours(&plans), [owner]);
        }
        assert!(cluster.state.services.schedules.vms[&VmJob { job: Some(2), ..job("b") }].last.is_some());
    }

    #[test]
    fn below_level_4_a_vm_follows_one_job_as_it_comes_and_changes_its_tags() {
        let mut cluster = with_target_at(Level(3));
        let mut hours_after = |request: Request| {
            cluster.ask(request)?;
            Ok(cluster
                .state
                .services
                .schedules
                .vms
                .values()
                .map(|it| it.plan.every_ms / MINUTE_MS / 60)
                .collect())
        };
        assert_eq!(hours_after(of_tag(Some("prod"), Some(plan(2))).into()), Ok(vec![]));
        assert_eq!(hours_after(create("b", "prod")), Ok(vec![2]));
        assert_eq!(hours_after(of_tag(None, Some(plan(1))).into()), Ok(vec![1, 2]));
        assert_eq!(hours_after(Of::Remove(job("a")).into()), Err(ErrorCode::BUSY));
        assert_eq!(hours_after(Of::Set(job("a"), plan(5)).into()), Ok(vec![5, 2]));
        let untag = VmCommand::Set { vm: job("b").vm, hardware: hardware("old"), spec: Default::default() };
        assert_eq!(hours_after(Request::Vm(untag)), Ok(vec![5, 1]));
        assert_eq!(hours_after(Of::Remove(job("a")).into()), Ok(vec![1, 1]));
        assert_eq!(hours_after(of_tag(None, None).into()), Ok(vec![]));
        assert_eq!(hours_after(Of::RemoveTarget("nas".into()).into()), Err(ErrorCode::BUSY));
    }

    #[test]
    fn health_tells_of_damaged_and_of_missing_backups() {
        let mut cluster = with_target();
        let (old, now) = (cluster.now, cluster.now.plus_ms(3 * 24 * 60 * MINUTE_MS));
        cluster.now = now;
        cluster.ask(Of::Set(job("a"), plan(24))).unwrap();
        cluster.ask(Of::Record(job("a"), Some(LastRun { at: now, requests: 0 }), None)).unwrap();
        let mut warnings = |newest, damaged| {
            cluster.ask(Of::Checked((job("a"), BackupState { checked: now, newest, damaged }))).unwrap();
            [HealthCode::BackupDamaged, HealthCode::BackupMissing].map(|code| cluster.check(code).is_some())
        };
        assert_eq!(warnings(Some(now), 0), [false, false]);
        assert_eq!(warnings(Some(now), 2), [true, false]);
        assert_eq!(warnings(Some(old), 2), [true, true]);
        assert_eq!(warnings(None, 0), [false, true]);
        cluster.ask(Request::Vm(VmCommand::Ha(cairn_ha::Command::Remove { vm: job("a").vm }))).unwrap();
        assert!(cluster.state.services.schedules.backups.is_empty());
    }

    #[test]
    fn only_those_who_run_schedules_read_a_key() {
        let map = with_target().state.services.schedules;
        assert_eq!(map.hidden().targets.values().next().unwrap().key, Some(Secret(String::new())));
    }
}
