//! References between services follow a rename, end with a removal, and never reach a namesake.

use crate::services::support::{Cluster, START, make_pool, node};
use cairn_ha::{Command, NoPlace, Rule, Spec, VmName};
use cairn_mon::monitor::{encode_state, level_of_payload};
use cairn_mon::service::health::{Quorum, View, health};
use cairn_mon::service::vms::images::check_present;
use cairn_mon::service::{ClusterState, Genesis};
use cairn_mon_api::hardware::{Disk, DiskKind, ImageId};
use cairn_mon_api::notices::Secret;
use cairn_mon_api::rights::{Grant, Role};
use cairn_mon_api::schedules::{Destination, ImagePath, Keep, NamedPool, Peer, SchedulePatch};
use cairn_mon_api::users::UserCommand;
use cairn_mon_api::{
    Dangling, Hardware, ImageCheck, NamedImage, NodeCommand, PoolCommand, PoolSetting, Request,
    ScheduleCommand, VmCommand, VmPatch,
};
use cairn_types::{Fsid, HealthCode, Level, PoolId, SnapId};
use cairn_wire::ErrorCode;

const POOL: PoolId = PoolId(1);

fn rename_pool(from: &str, to: &str) -> Request {
    Request::Pool(PoolCommand::Set { name: from.into(), setting: PoolSetting::Name(to.into()) })
}

fn remove_pool(name: &str) -> Request {
    Request::Pool(PoolCommand::Remove { name: name.into(), confirm: name.into() })
}

fn name_image(id: &str, from: &str, to: Option<&str>) -> Request {
    let named = NamedImage { pool: POOL, id: id.into(), from: from.into(), to: to.map(Into::into) };
    Request::Pool(PoolCommand::NameImage(named))
}

fn image(name: &str, id: Option<&str>) -> ImageId {
    ImageId { pool: POOL, name: name.into(), id: id.map(Into::into) }
}

fn path(image: &str) -> ImagePath {
    ImagePath { pool: "vms".into(), image: image.into() }
}

fn vm(name: &str) -> VmName {
    name.parse().unwrap()
}

fn hardware(image: ImageId) -> Box<Hardware> {
    Box::new(Hardware { disks: vec![Disk::new(image, DiskKind::Cdrom)], ..Hardware::new(1) })
}

fn create_vm(name: &str, image: ImageId) -> Request {
    Request::Vm(VmCommand::Create { vm: vm(name), hardware: hardware(image), spec: Spec::default() })
}

fn schedule_by_name(image: &str) -> Request {
    Request::Schedule(ScheduleCommand::Set {
        image: path(image),
        every_ms: 60_000,
        keep: Keep::USUAL,
        to: None,
    })
}

fn patch_schedule(name: &str, id: &str, edit: impl FnOnce(&mut SchedulePatch)) -> Request {
    let mut patch =
        SchedulePatch { image: path(name), id: image(name, Some(id)), every_ms: None, keep: None, to: None };
    edit(&mut patch);
    Request::Schedule(ScheduleCommand::Patch(Box::new(patch)))
}

fn patch_vm(before: &Hardware, edit: impl FnOnce(&mut (Hardware, Spec))) -> Request {
    let before = (before.clone(), Spec::default());
    let mut after = before.clone();
    edit(&mut after);
    Request::Vm(VmCommand::Patch(Box::new(VmPatch { vm: vm("web"), before, after })))
}

fn schedules(cluster: &Cluster) -> Vec<String> {
    let all = cluster.state.services.schedules.schedules.iter();
    all.map(|(path, schedule)| {
        let to = schedule.copy.as_ref().map(|copy| format!(" {}", copy.to)).unwrap_or_default();
        format!("{path} {}s {}{to}", schedule.every_ms / 1_000, schedule.keep)
    })
    .collect()
}

fn give_roles(cluster: &mut Cluster, paths: &[&str]) {
    let grants =
        || paths.iter().map(|path| Grant { path: path.parse().unwrap(), role: Role::Operator }).collect();
    let (name, password) = (|| "a".to_owned(), Secret("$argon2id$".into()));
    for command in [
        UserCommand::Create { name: name(), password, grants: grants(), groups: Vec::new() },
        UserCommand::SetGroup { name: name(), grants: grants() },
        UserCommand::CreateToken { name: name(), hash: Default::default(), grants: grants(), expires: None },
    ] {
        cluster.ok(Request::User(command));
    }
}

fn roles(cluster: &Cluster) -> Vec<&str> {
    let map = &cluster.state.services.users;
    let grants = &map.users.get("a").unwrap().grants;
    assert_eq!([&map.groups.get("a").unwrap().grants, &map.tokens.get("a").unwrap().grants], [grants; 2]);
    grants.iter().map(|grant| grant.path.as_str()).collect()
}

fn missing(cluster: &Cluster) -> String {
    let (state, quorum) = (&cluster.state, &Quorum::default());
    let mut health = health(View {
        state,
        quorum,
        digest: None,
        machines: None,
        unreachable: None,
        paths: None,
        now: START,
    });
    health.checks.remove(&HealthCode::ImageMissing).map(|check| check.detail.join("; ")).unwrap_or_default()
}

#[test]
fn snapshots_of_a_renamed_pool_never_reach_its_namesake() {
    let mut cluster = Cluster::usual();
    let next = |pool| Request::Pool(PoolCommand::NextSnapIn(PoolId(pool)));
    for request in
        [Request::Session, rename_pool("vms", "old"), make_pool("vms"), Request::Session, next(1), next(2)]
    {
        cluster.ok(request);
    }
    cluster.ok(Request::Pool(PoolCommand::RemoveSnapIn((POOL, SnapId(1)))));
    let removed: Vec<u64> =
        cluster.state.osd_map().pools.values().map(|pool| pool.removed_snaps.count()).collect();
    assert_eq!(removed, [1, 0]);
    assert_eq!(cluster.refused(next(3)).code(), ErrorCode::NOENT);
}

#[test]
fn schedules_and_roles_follow_their_pool_at_every_level() {
    for level in [Level::RELEASED, Level::NEWEST] {
        let genesis =
            Genesis { fsid: Fsid([3; 16]), now: START, mons: Default::default(), auth: Default::default() };
        let mut cluster = Cluster { state: ClusterState::at_level(genesis, level), now: START };
        give_roles(&mut cluster, &["/pools/vms", "/pools/vms2", "/vms/vms"]);
        cluster.batch(&[make_pool("vms"), schedule_by_name("a"), create_vm("web", image("a", None))]);
        cluster.batch(&[rename_pool("vms", "old"), make_pool("vms")]);
        assert_eq!(schedules(&cluster), ["old/a 60s 8h,7d,4w"]);
        assert_eq!(roles(&cluster), ["/pools/old", "/pools/vms2", "/vms/vms"]);
        assert_eq!(missing(&cluster), "");
        cluster.batch(&[remove_pool("old"), make_pool("old")]);
        assert_eq!((schedules(&cluster).len(), roles(&cluster)), (0, vec!["/pools/vms2", "/vms/vms"]));
        assert_eq!(missing(&cluster), "VM web lacks its image a of the removed pool 1");
        assert!(check_present(&cluster.state, &vm("web")).is_err());
        assert_eq!(level_of_payload(encode_state(&cluster.state).as_slice()), level);
    }
}

#[test]
fn a_removed_vm_or_machine_leaves_no_role_and_no_entry_in_rules() {
    let mut cluster = Cluster::usual();
    give_roles(&mut cluster, &["/vms/a", "/vms/b", "/nodes/n1", "/nodes"]);
    for (n, name) in [(1, "a"), (2, "b"), (3, "c")] {
        cluster.batch(&[node(&format!("n{n}"), n), create_vm(name, image(name, None))]);
    }
    let apart = |vms: &str| Rule::Apart(vms.split(' ').map(vm).collect());
    let on = |name, nodes: &[&str], is_strict| {
        let nodes = nodes.iter().map(|node| (node.parse().unwrap(), 1)).collect();
        Rule::Nodes { vms: [vm(name)].into(), nodes, is_strict, has_failback: false }
    };
    for rule in [apart("a b"), apart("a b c"), on("b", &["n1"], true), on("c", &["n1"], false)] {
        cluster.ok(Request::Vm(VmCommand::Ha(Command::AddRule { rule, accepts_moves: true })));
    }
    cluster.ok(Request::Vm(VmCommand::Ha(Command::Remove { vm: vm("a") })));
    cluster.ok(Request::Node(NodeCommand::Remove { name: "n1".parse().unwrap() }));
    assert_eq!(roles(&cluster), ["/vms/b", "/nodes"]);
    let rules: Vec<Rule> = cluster.state.services.vms.ha.rules.values().cloned().collect();
    assert_eq!(rules, [apart("b c"), on("b", &[], true)]);
}

#[test]
fn settings_of_a_schedule_stay_unless_the_image_is_another() {
    let mut cluster = Cluster::usual();
    let (ca_pem, cert_pem, key_pem) = (String::new(), String::new(), Secret(String::new()));
    let peer = Peer { fsid: Fsid([7; 16]), monitors: Vec::new(), ca_pem, cert_pem, key_pem };
    cluster.ok(Request::Schedule(ScheduleCommand::AddPeer { name: "away".into(), peer }));
    let to = Destination { peer: "away".into(), pool: "copies".into() };
    assert_eq!(cluster.refused(patch_schedule("a", "1", |_| {})).code(), ErrorCode::INVAL);
    cluster.ok(patch_schedule("a", "1", |patch| {
        (patch.every_ms, patch.keep, patch.to) =
            (Some(60_000), "52w".parse().ok(), Some(Some((to.clone(), PoolId(9)))));
    }));
    cluster.ok(patch_schedule("a", "1", |patch| patch.every_ms = Some(90_000)));
    for (id, name) in [(8, "namesake"), (9, "new")] {
        assert_eq!(schedules(&cluster), ["vms/a 90s 52w away:copies"]);
        let named = NamedPool { from: to.clone(), id: PoolId(id), to: name.into() };
        cluster.ok(Request::Schedule(ScheduleCommand::NamePool(named)));
    }
    assert_eq!(schedules(&cluster), ["vms/a 90s 52w away:new"]);
    // The pool is renamed after the sender has looked it up.
    cluster
        .batch(&[rename_pool("vms", "old"), patch_schedule("a", "2", |patch| patch.every_ms = Some(30_000))]);
    assert_eq!(schedules(&cluster), ["old/a 30s 8h,7d,4w"]);
}

#[test]
fn images_that_swap_names_keep_their_schedules() {
    let mut cluster = Cluster::usual();
    cluster.ok(patch_schedule("a", "1", |patch| patch.every_ms = Some(60_000)));
    cluster.ok(patch_schedule("b", "2", |patch| patch.every_ms = Some(90_000)));
    cluster.batch(&[name_image("1", "a", Some("b")), name_image("2", "b", Some("a"))]);
    assert_eq!(schedules(&cluster), ["vms/a 90s 8h,7d,4w", "vms/b 60s 8h,7d,4w"]);
}

#[test]
fn a_vm_follows_its_image_and_misses_it_until_that_is_repaired() {
    let mut cluster = Cluster::usual();
    let stored = |cluster: &Cluster| cluster.state.services.vms.hardware[&vm("web")].clone();
    cluster.batch(&[
        create_vm("web", image("a", None)),
        schedule_by_name("a"),
        name_image("1", "a", Some("a")),
    ]);
    cluster.batch(&[name_image("2", "a", None), name_image("1", "a", Some("b"))]);
    // An older command knows no ids.
    cluster.ok(Request::Vm(VmCommand::Set {
        vm: vm("web"),
        hardware: hardware(image("b", None)),
        spec: Spec::default(),
    }));
    assert_eq!(stored(&cluster).disks[0].image, image("b", Some("1")));
    assert_eq!(schedules(&cluster), ["vms/b 60s 8h,7d,4w"]);

    let checked = |found| Request::Vm(VmCommand::Checked(ImageCheck { pool: POOL, found }));
    let eject = patch_vm(&stored(&cluster), |(hardware, _)| hardware.disks.clear());
    for repair in [name_image("1", "b", Some("b")), checked(Dangling::default()), eject] {
        cluster.batch(&[name_image("1", "b", None), name_image("2", "b", Some("b"))]);
        assert_eq!(
            (missing(&cluster).as_str(), schedules(&cluster).len()),
            ("VM web lacks its image vms/b", 0)
        );
        assert_eq!(check_present(&cluster.state, &vm("web")), Err(NoPlace::Image((POOL, "b".into()))));
        cluster.ok(repair);
        assert_eq!(cluster.state.services.vms.dangling, Dangling::default());
    }
    cluster.ok(checked(Dangling { orphans: [image("c", Some("3"))].into(), ..Dangling::default() }));
    assert_eq!(missing(&cluster), "clone vms/c has lost its parent");
    cluster.ok(name_image("3", "c", None));
    assert_eq!(missing(&cluster), "");
}

#[test]
fn concurrent_changes_of_a_vm_do_not_overwrite_each_other() {
    let (mut cluster, read) = (Cluster::usual(), *hardware(image("a", None)));
    cluster.ok(create_vm("web", image("a", None)));
    cluster.ok(patch_vm(&read, |(hardware, _)| hardware.memory_mib = 512));
    for _ in 0..2 {
        cluster.ok(patch_vm(&read, |(hardware, spec)| (hardware.cpus, spec.priority) = (4, 7)));
    }
    let vms = &cluster.state.services.vms;
    assert_eq!(vms.hardware[&vm("web")], Hardware { cpus: 4, memory_mib: 512, ..read.clone() });
    let spec = &vms.ha.vms[&vm("web")].spec;
    assert_eq!((spec.priority, spec.memory_mib), (7, 768));
    assert_eq!(cluster.refused(patch_vm(&read, |(hardware, _)| hardware.cpus = 2)).code(), ErrorCode::AGAIN);
    assert_eq!(cluster.refused(patch_vm(&Hardware::new(2), |_| {})).code(), ErrorCode::NOENT);
}
