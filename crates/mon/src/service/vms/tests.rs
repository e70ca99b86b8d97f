use crate::monitor::{decode_state, encode_state};
use crate::service::nodes::tests::{cluster, name, put};
use crate::service::vms::Watch;
use crate::service::watch::{Due, Observe};
use crate::service::{ClusterState, Draft, Refusal};
use cairn_core::Steady;
use cairn_ha::{Batch, Command, Incarnation, NoPlace, Phase, Spec, Step, VmName};
use cairn_mon_api::hardware::{Disk, DiskKind, Hold, ImageId};
use cairn_mon_api::{ClusterCommand, Hardware, LeaderCommand, Query, Reading, Reply, Request, VmCommand};
use cairn_types::{Digest, Fenced, PgId, PgProblem, PgState, PoolId, SessionId, Timestamp};
use cairn_wire::ErrorCode;

fn run(state: &mut ClusterState, request: Request) -> Result<Reply, Refusal> {
    let mut draft = Draft::new(state, Timestamp(1));
    let reply = draft.run(&request);
    if let Some(transaction) = draft.finish() {
        state.apply(&transaction).expect("a draft applies to its base");
    }
    reply
}

fn vm() -> VmName {
    "web".parse().expect("a name")
}

fn hardware() -> Box<Hardware> {
    let image = ImageId { pool: PoolId(3), name: "web".to_owned(), id: None };
    Box::new(Hardware { disks: vec![Disk::new(image, DiskKind::Disk)], ..Hardware::new(1) })
}

fn create() -> Request {
    Request::Vm(VmCommand::Create { vm: vm(), hardware: hardware(), spec: Spec::default() })
}

fn ha(command: Command) -> Request {
    Request::Vm(VmCommand::Ha(command))
}

/// Has the leader decide one thing.
fn lead(state: &mut ClusterState, step: Step) {
    let decided = &state.services.vms.ha;
    let batch = Batch { term: decided.term.max(1), number: decided.number + 1, steps: vec![step] };
    run(state, Request::Leader(LeaderCommand::Vms(batch))).expect("the leader decides");
}

fn place(state: &mut ClusterState, on: &str) -> Incarnation {
    let after = state.services.vms.ha.vms[&vm()].placement.incarnation;
    lead(state, Step::Lost { vm: vm(), incarnation: after });
    lead(state, Step::Place { vm: vm(), after, on: name(on) });
    state.services.vms.ha.vms[&vm()].placement.incarnation
}

/// A cluster with two machines and a VM that is to run.
fn with_vm() -> ClusterState {
    let mut state = cluster();
    for (n, host) in [(1, "n1"), (2, "n2")] {
        run(&mut state, Request::Node(put(host, n))).expect("accepted");
    }
    run(&mut state, create()).expect("accepted");
    run(&mut state, ha(Command::Start { vm: vm() })).expect("accepted");
    state
}

#[test]
fn a_vm_is_kept_with_its_hardware() {
    let mut state = with_vm();
    let found = &state.services.vms.ha.vms[&vm()];
    assert_eq!((found.spec.memory_mib, &found.spec.pools), (2048 + 256, &[PoolId(3)].into()));
    assert_eq!(run(&mut state, create()).expect_err("it exists").code(), ErrorCode::EXIST);
    let Ok(Reading::Vm(whole)) = state.services.read(Query::Vm(vm())) else { panic!("it is there") };
    assert_eq!(whole.hardware, *hardware());
    assert_eq!(decode_state(&encode_state(&state)).expect("it reads"), state);

    let before = state.clone();
    let tiny = Box::new(Hardware { memory_mib: 1, ..*hardware() });
    let set = VmCommand::Set { vm: vm(), hardware: tiny, spec: Spec::default() };
    assert_eq!(run(&mut state, Request::Vm(set)).expect_err("too small").code(), ErrorCode::INVAL);
    let bare = Command::Create { vm: "db".parse().unwrap(), spec: Spec::default() };
    run(&mut state, ha(bare)).expect_err("it has no hardware");
    run(&mut state, ha(Command::Remove { vm: vm() })).expect_err("it is to run");
    assert_eq!(state, before);

    run(&mut state, ha(Command::Stop { vm: vm(), at_once: true })).expect("accepted");
    run(&mut state, ha(Command::Remove { vm: vm() })).expect("accepted");
    assert!(state.services.vms.hardware.is_empty());
}

#[test]
fn one_transaction_fences_and_places() {
    let mut state = with_vm();
    let first = place(&mut state, "n1");
    let session = SessionId(7);
    let register =
        |node, incarnation| ha(Command::Register { vm: vm(), node: name(node), incarnation, session });
    run(&mut state, register("n2", first)).expect_err("it was placed on n1");
    run(&mut state, register("n1", first)).expect("accepted");
    assert!(!state.osd_map().is_blocklisted(session, None));

    lead(&mut state, Step::Lost { vm: vm(), incarnation: first });
    let version = state.version();
    lead(&mut state, Step::Place { vm: vm(), after: first, on: name("n2") });
    assert_eq!(state.version(), version + 1);
    assert!(state.osd_map().is_blocklisted(session, None));
    run(&mut state, register("n1", first)).expect_err("it is over");

    // The entry stays until the machine has confirmed that the process is gone.
    let who = Fenced::Session(session);
    let unblock = Request::Cluster(ClusterCommand::Unblock { who: who.clone() });
    assert_eq!(run(&mut state, unblock.clone()).expect_err("it may write").code(), ErrorCode::BUSY);
    let years = state.block(&who).expect("an entry").for_ms / 86_400_000 / 365;
    lead(&mut state, Step::Gone { session });
    let minutes = state.block(&who).expect("an entry").for_ms / 60_000;
    assert_eq!((years, minutes), (10, 10));
    run(&mut state, unblock).expect("an ordinary entry");
}

/// Its machine is cut off and no other one can take it, so it waits. A schedule wants the lock of its disk.
#[test]
fn no_client_breaks_the_lock_of_a_guest_that_may_only_be_frozen() {
    let mut state = with_vm();
    let (incarnation, session) = (place(&mut state, "n1"), SessionId(7));
    run(&mut state, ha(Command::Register { vm: vm(), node: name("n1"), incarnation, session }))
        .expect("accepted");
    lead(&mut state, Step::Lost { vm: vm(), incarnation });
    let (who, addr) = (Fenced::Session(session), Some([10, 0, 0, 1].into()));
    let evict = Request::Cluster(ClusterCommand::Block { who, addr, for_ms: 1_000 });
    assert_eq!(run(&mut state, evict.clone()).expect_err("it may go on").code(), ErrorCode::BUSY);
    run(&mut state, ha(Command::Stop { vm: vm(), at_once: true })).expect("accepted");
    run(&mut state, evict).expect("nobody wants it any more");
}

#[test]
fn a_vm_waits_until_its_pool_serves() {
    let (mut state, mut watch, mut now) = (with_vm(), Watch::default(), Steady(1));
    // Lets the leader decide until it has nothing more to say, and returns what the VM waits for.
    let mut wait = |digest: Option<&Digest>, seconds: u64| {
        now = Steady(now.0 + seconds * 1_000_000);
        for step in 0..3 {
            let mut due = Due::default();
            watch.observe(&state, now);
            watch.tick(&state, digest.filter(|_| step == 0), now, &mut due);
            for request in due.requests {
                run(&mut state, request).expect("accepted");
            }
        }
        state.services.vms.ha.vms[&vm()].placement.waits_for.clone()
    };
    let digest = |state, for_ms| {
        let pg = PgId { pool: PoolId(3), seed: 1 };
        Digest {
            problems: vec![PgProblem { pg, state, acting: vec![], for_ms, blocked_by: Vec::new() }],
            ..Digest::default()
        }
    };
    let no_machine = Some(NoPlace::NoMachine);
    assert_eq!(wait(Some(&digest(PgState::PEERING, 2_000)), 0), no_machine, "it peers as usual");
    let pool = Some(NoPlace::Pool(PoolId(3)));
    assert_eq!(wait(Some(&digest(PgState::PEERING, 60_000)), 2), pool);
    assert_eq!(wait(None, 2), pool);
    assert_eq!(wait(Some(&digest(PgState::ACTIVE | PgState::DEGRADED, 60_000)), 2), no_machine);
    assert_eq!(wait(Some(&digest(PgState::PEERING, 60_000)), 2), pool);
    assert_eq!(wait(None, 60), no_machine, "nobody knows any more");
}

#[test]
fn one_transaction_fences_the_process_from_which_a_guest_came() {
    let mut state = with_vm();
    let (former, next) = (SessionId(7), SessionId(8));
    let first = place(&mut state, "n1");
    let register = |node, incarnation, session| {
        ha(Command::Register { vm: vm(), node: name(node), incarnation, session })
    };
    run(&mut state, register("n1", first, former)).expect("accepted");
    lead(&mut state, Step::Started { vm: vm(), incarnation: first });
    run(&mut state, ha(Command::Migrate { vm: vm(), to: name("n2") })).expect("it runs");
    let migration = state.services.vms.ha.vms[&vm()].placement.migration.clone().expect("it moves");
    let incarnation = migration.incarnation;
    let listen = Command::Listen { vm: vm(), node: name("n2"), incarnation, session: next, port: 7 };
    run(&mut state, ha(listen)).expect("accepted");
    assert!(!state.osd_map().is_blocklisted(former, None), "the guest runs there");
    assert_eq!(decode_state(&encode_state(&state)).expect("it reads"), state);
    let version = state.version();
    run(&mut state, register("n2", incarnation, next)).expect("accepted");
    assert_eq!(state.version(), version + 1);
    assert!(state.osd_map().is_blocklisted(former, None) && !state.osd_map().is_blocklisted(next, None));
    let back = Command::Return { vm: vm(), node: name("n1"), incarnation: first };
    assert_eq!(run(&mut state, ha(back)).expect_err("it is too late").code(), ErrorCode::STALE);
}

#[test]
fn rebuilt_monitors_start_all_vms_anew() {
    let mut state = with_vm();
    let backup = state.backup();
    let incarnation = place(&mut state, "n1");
    lead(&mut state, Step::Started { vm: vm(), incarnation });
    assert_eq!(state.backup(), backup, "only what owners change is in the copy");
    let above = 1 << 40;
    let rebuilt = backup.services.vms.ha.rebuilt(above, Timestamp(5));
    let placement = &rebuilt.vms[&vm()].placement;
    assert_eq!((placement.phase, placement.occupies()), (Phase::Recovery, None));
    assert!(rebuilt.last_incarnation > incarnation && rebuilt.version >= above);
}

fn whole(state: &ClusterState) -> cairn_mon_api::WholeVm {
    let Ok(Reading::Vm(whole)) = state.services.read(Query::Vm(vm())) else { panic!("it is there") };
    *whole
}

fn patch(state: &mut ClusterState, change: impl FnOnce(&mut Hardware)) -> Result<Reply, Refusal> {
    let before = (whole(state).hardware, whole(state).vm.spec);
    let mut after = before.clone();
    change(&mut after.0);
    run(state, Request::Vm(VmCommand::Patch(Box::new(cairn_mon_api::VmPatch { vm: vm(), before, after }))))
}

fn image(name: &str) -> ImageId {
    ImageId { pool: PoolId(4), name: name.to_owned(), id: None }
}

#[test]
fn a_failover_completes_a_change_however_far_the_guest_had_it() {
    for steps in 0..3 {
        let mut state = with_vm();
        let incarnation = place(&mut state, "n1");
        patch(&mut state, |it| (it.cpus, it.disks[0].image) = (4, image("other"))).expect("accepted");
        let changed = whole(&state);
        assert_eq!((changed.current(), changed.pending().len()), (&*hardware(), 3));
        assert_eq!(decode_state(&encode_state(&state)).expect("it reads"), state);
        let mut running = changed.running.clone().expect("it differs");
        changed.pending()[..steps].iter().for_each(|change| running.hardware.apply(change));
        let report = Request::Vm(VmCommand::Runs(Box::new((vm(), running))));
        run(&mut state, report.clone()).expect("accepted");
        assert_eq!(whole(&state).pending().len(), 3 - steps);
        let is_in_use = super::images::all(&state.services.vms).any(|(_, image)| image.name == "web");
        assert_eq!(is_in_use, steps == 0);

        assert!(place(&mut state, "n2") > incarnation);
        assert_eq!(run(&mut state, report).expect_err("it comes late").code(), ErrorCode::STALE);
        assert_eq!(whole(&state).current(), &changed.hardware);
    }
}

#[test]
fn a_copy_replaces_its_disk_only_if_no_later_guest_may_have_written() {
    let mut state = with_vm();
    let moved = |incarnation| {
        let (from, to) = (hardware().disks[0].image.clone(), image("copy"));
        Request::Vm(VmCommand::Moved(Box::new(cairn_mon_api::MovedDisk { vm: vm(), incarnation, from, to })))
    };
    let first = place(&mut state, "n1");
    run(&mut state, moved(first)).expect_err("nobody wants that");
    patch(&mut state, |it| it.disks[0].moves_to = Some(image("copy"))).expect("accepted");
    let second = place(&mut state, "n2");
    run(&mut state, moved(first)).expect_err("the copy is outdated");
    for _ in ["first", "repeated"] {
        run(&mut state, moved(second)).expect("accepted");
        let after = whole(&state);
        assert_eq!(after.hardware.disks, [Disk::new(image("copy"), DiskKind::Disk)]);
        assert_eq!((after.running, after.vm.spec.pools), (None, [PoolId(4)].into()));
    }
}

#[test]
fn a_copy_replaces_a_tpm_only_if_no_guest_has_run_since() {
    let mut state = with_vm();
    let moved = |incarnation, from| {
        let to = image("copy");
        Request::Vm(VmCommand::Moved(Box::new(cairn_mon_api::MovedDisk { vm: vm(), incarnation, from, to })))
    };
    patch(&mut state, |it| it.tpm = Some(image("tpm"))).expect("accepted");
    let before = whole(&state).vm.placement.incarnation;
    run(&mut state, moved(before, image("tpm"))).expect_err("it is about to start");
    let last = place(&mut state, "n1");
    run(&mut state, moved(last, image("tpm"))).expect_err("it runs");
    run(&mut state, ha(Command::Stop { vm: vm(), at_once: true })).expect("accepted");
    run(&mut state, moved(last, image("tpm"))).expect_err("it has not stopped yet");
    lead(&mut state, Step::Ended { vm: vm(), incarnation: last, how: cairn_ha::End::Killed });
    run(&mut state, moved(before, image("tpm"))).expect_err("the copy is outdated");
    run(&mut state, moved(last, hardware().disks[0].image.clone())).expect_err("a disk's move is announced");
    for _ in ["first", "repeated"] {
        run(&mut state, moved(last, image("tpm"))).expect("accepted");
        assert_eq!(whole(&state).hardware.tpm, Some(image("copy")));
    }
}

#[test]
fn only_a_stopped_vm_is_renamed_or_becomes_a_template() {
    let (mut state, new): (_, VmName) = (with_vm(), "shop".parse().unwrap());
    let rule = cairn_ha::Rule::Nodes {
        vms: [vm()].into(),
        nodes: [(name("n1"), 1)].into(),
        is_strict: true,
        has_failback: false,
    };
    run(&mut state, ha(Command::AddRule { rule, accepts_moves: true })).expect("accepted");
    let rename = |to: &VmName| ha(Command::Rename((vm(), to.clone())));
    run(&mut state, rename(&new)).expect_err("it is to run");
    patch(&mut state, |it| it.hold = Some(Hold::Template)).expect_err("it is to run");
    run(&mut state, ha(Command::Stop { vm: vm(), at_once: true })).expect("accepted");
    patch(&mut state, |it| it.hold = Some(Hold::Template)).expect("accepted");
    run(&mut state, ha(Command::Start { vm: vm() })).expect_err("it is a template");
    assert_eq!(run(&mut state, rename(&vm())).expect_err("the name is taken").code(), ErrorCode::EXIST);
    run(&mut state, rename(&new)).expect("accepted");
    let map = &state.services.vms;
    assert!(map.hardware.keys().eq([&new]) && map.ha.vms.keys().eq([&new]));
    assert!(map.ha.rules.values().flat_map(|rule| rule.vms()).eq([&new]));
}
