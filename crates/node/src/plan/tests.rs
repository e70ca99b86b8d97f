//! Each job is carried out on a model of a cluster that does at once what a step asks for.

mod encrypt;
mod jobs;
mod reboot;
mod upgrade;

use super::*;
use cairn_ha::{Batch, Command, Incarnation, Spec, VmName};
use cairn_mon_api::keys::{KeyCommand, KeyState, OsdKey};
use cairn_mon_api::{
    Content, Disk, MgrStatus, MonCommand, MonStatus, NewDisk, NodeCommand, NodeId, NodeInfo, OsdCommand,
    OsdStatus, PgStatus, PoolStatus, StopRisk, Usage,
};
use cairn_types::{
    CrushBlob, EntityName, Epoch, Fsid, Health, IoRates, MonId, MonInfo, OsdInfo, OsdStat, OsdUuid, PgId,
    PgProblem, PoolId, SharedMap, Timestamp,
};
use std::fmt::Write;

const CLEAN: PgState = PgState(PgState::ACTIVE.0 | PgState::CLEAN.0);
const PGS: u32 = 8;

/// A CRUSH map with one OSD on each host.
fn crush(hosts: usize) -> CrushBlob {
    let mut text = (0..hosts).map(|n| format!("device {n} osd.{n}\n")).collect::<String>();
    text += "type 0 osd\ntype 1 host\ntype 2 root\n";
    for n in 0..hosts {
        let (id, name) = (-2 - n as i32, n + 1);
        let _ =
            writeln!(text, "host n{name} {{\n id {id}\n alg straw2\n hash 0\n item osd.{n} weight 1.000\n}}");
    }
    text += "root default {\n id -1\n alg straw2\n hash 0\n";
    (1..=hosts).for_each(|n| _ = writeln!(text, " item n{n} weight 1.000"));
    text += "}\nrule replicated_rule {\n id 0\n type replicated\n step take default\n step chooseleaf firstn 0 type host\n step emit\n}\n";
    let map = cairn_crush::text::compile(&text).expect("a valid map");
    CrushBlob::new(1, binary::encode(&map).expect("a small map"))
}

fn info(run: u32) -> OsdInfo {
    OsdInfo { up: true, up_from: Epoch(run), weight: Weight::ONE, ..OsdInfo::new(OsdUuid([run as u8; 16])) }
}

/// A cluster of machines n1, n2 and so on, with an OSD, a monitor and a mgr each, and a pool of three copies.
fn cluster(hosts: usize) -> Seen {
    let names: Vec<String> = (1..=hosts).map(|n| format!("n{n}")).collect();
    let mut osd_map = OsdMap::new(Fsid([1; 16]), Timestamp(0), crush(hosts));
    osd_map.levels.cluster = cairn_types::Level::RELEASED;
    let pool = cairn_types::Pool::new("vms", 3, PGS);
    osd_map.pools.insert(PoolId(1), pool);
    let mut digest =
        Digest { pg_states: [(CLEAN, PGS.into())].into(), osdmap_epoch: Epoch(1), ..Digest::default() };
    let (mut nodes, mut reports) = (NodeMap::default(), Vec::new());
    let item = |id, depth, name: &str, kind: &str| TreeNode {
        id,
        depth,
        name: name.to_owned(),
        kind: kind.to_owned(),
        class: None,
        weight: Weight::ONE,
        same_disk: Vec::new(),
        log_disk: None,
    };
    let mut osd_tree = vec![item(-1, 0, "default", "root")];
    for (n, name) in names.iter().enumerate() {
        let osd = n as i32;
        osd_map.osds.insert(OsdId(osd), info(1));
        digest.osds.insert(OsdId(osd), OsdStat { pgs: 6, ..OsdStat::default() });
        osd_tree.extend([item(-2 - osd, 1, name, "host"), item(osd, 2, &format!("osd.{n}"), "osd")]);
        let node = NodeInfo {
            authority: (n == 0).then(|| std::net::SocketAddr::from(([10, 0, 0, 1], 1)).into()),
            id: NodeId(n as u32 + 1),
            public: vec![[10, 0, 0, n as u8 + 1].into()],
            cluster: Vec::new(),
            version: String::new(),
            labels: BTreeMap::new(),
            maintenance_since: None,
        };
        let name: HostName = name.parse().expect("a host name");
        let disk = |path: &str, content| Disk {
            path: path.to_owned(),
            size_bytes: 1 << 40,
            model: None,
            serial: None,
            smart: None,
            is_rotational: false,
            logs: Vec::new(),
            osds: Vec::new(),
            content,
        };
        let disks = vec![
            disk("/dev/sda", Content::InUse(format!("osd.{n}"))),
            disk("/dev/sdb", Content::Empty),
            disk("/dev/sdc", Content::Data("ext4".to_owned())),
        ];
        let report = Some(NodeReport { disks, ..NodeReport::default() });
        reports.push(NodeStatus { id: node.id, name: name.clone(), silent_ms: 0, clock_ahead_ms: 0, report });
        nodes.nodes.insert(name, node);
    }
    let mons = names
        .iter()
        .enumerate()
        .map(|(n, name)| (name.clone(), MonInfo { id: MonId(n as u32), addrs: vec![] }));
    let (created, modified, next_id) = (Timestamp(0), Timestamp(0), MonId(9));
    let mon_map = MonMap {
        epoch: Epoch(1),
        fsid: Fsid([1; 16]),
        created,
        modified,
        next_id,
        mons: mons.collect(),
        change: None,
    };
    let status = Status {
        fsid: Fsid([1; 16]),
        time: Timestamp(0),
        health: Health::default(),
        mon: MonStatus { epoch: Epoch(1), total: 3, quorum: names.clone(), leader: None, changing: false },
        mgr: MgrStatus { active: None, standbys: names },
        osd: OsdStatus { epoch: Epoch(1), total: 3, up: 3, r#in: 3, flags: Vec::new() },
        pool: PoolStatus { total: 1, objects: 0, stored_bytes: 0 },
        pg: PgStatus {
            total: PGS.into(),
            states: [(CLEAN, PGS.into())].into(),
            copies: 0,
            degraded: 0,
            misplaced: 0,
            unfound: 0,
        },
        usage: Usage::default(),
        io: IoRates::default(),
        movement: None,
    };
    let (digest, vms, stop_check) = (Some(digest), State::default(), StopCheck::default());
    Seen { osd_map, mon_map, osd_tree, nodes, status, digest, vms, stop_check, reports }
}

fn edit(osds: &mut SharedMap<OsdId, OsdInfo>, osd: OsdId, change: impl FnOnce(&mut OsdInfo)) {
    change(osds.get_mut(&osd).expect("it exists"));
}

/// Makes a change, and returns it in words.
fn change(seen: &mut Seen, request: &Request) -> String {
    match request {
        Request::Osd(OsdCommand::Out { osds }) => {
            for osd in osds {
                edit(&mut seen.osd_map.osds, *osd, |info| info.weight = Weight::ZERO);
                seen.digest.as_mut().expect("a mgr").osds.insert(*osd, OsdStat::default());
            }
            format!("out {osds:?}")
        }
        Request::Osd(OsdCommand::Purge { osd, .. }) => {
            assert!(!seen.osd_map.is_up(*osd), "the monitors reject that");
            seen.osd_map.osds.remove(osd);
            seen.osd_tree.retain(|item| item.id != osd.0);
            format!("purge {osd}")
        }
        Request::Osd(OsdCommand::Destroy { osd, .. }) => {
            assert!(!seen.osd_map.is_up(*osd), "the monitors reject that");
            edit(&mut seen.osd_map.osds, *osd, |info| (info.uuid, info.lost_at) = (None, Epoch(5)));
            format!("destroy {osd}")
        }
        Request::Mon(MonCommand::Remove { name }) => {
            seen.mon_map.mons.remove(name);
            seen.status.mon.quorum.retain(|other| other != name);
            format!("remove mon.{name}")
        }
        Request::Node(NodeCommand::Maintenance { name, .. }) => {
            seen.nodes.nodes.get_mut(name).expect("it exists").maintenance_since = Some(Timestamp(1));
            seen.vms = State::default();
            format!("the VMs leave {name}")
        }
        Request::Node(NodeCommand::Remove { name }) => {
            seen.nodes.nodes.remove(name);
            format!("remove {name}")
        }
        Request::Auth(cairn_mon_api::AuthCommand::Revoke { name }) => format!("revoke {name}"),
        Request::Node(NodeCommand::Keys(KeyCommand::Converting(osd))) => {
            seen.nodes.keys.converting = *osd;
            format!("converting {osd:?}")
        }
        other => panic!("{other:?}"),
    }
}

/// Has a machine work, and returns that in words.
fn work(seen: &mut Seen, node: &HostName, work: &Work) -> String {
    let osds = &mut seen.osd_map.osds;
    match work {
        Work::StopDaemon(name) => match name.osd_id() {
            Some(osd) => edit(osds, osd, |info| info.up = false),
            None => seen.status.mgr.standbys.retain(|mgr| mgr != name.id()),
        },
        Work::RestartDaemon(name) => {
            if let Some(osd) = name.osd_id() {
                edit(osds, osd, |info| info.up_from = info.up_from.next());
            }
        }
        Work::EncryptOsd(osd) => {
            osds.insert(*osd, info(7));
            seen.nodes.keys.osds.insert(*osd, OsdKey::new(OsdUuid([7; 16]), KeyState::Unknown));
        }
        Work::CreateOsd { id: Some(osd), disk, .. } => {
            osds.insert(*osd, OsdInfo { lost_at: Epoch(5), ..info(7) });
            let disks =
                seen.reports.iter_mut().flat_map(|node| &mut node.report).flat_map(|of| &mut of.disks);
            let is_used =
                |used: &&mut Disk| matches!(disk, NewDisk::Device { path, .. } if *path == used.path);
            disks.filter(is_used).for_each(|disk| disk.content = Content::InUse(osd.to_string()));
        }
        _ => {}
    }
    format!("{node}: {work}")
}

/// Carries a job out and returns its steps and its end. With `interrupted` each step is made by a new job.
fn run(seen: &mut Seen, make: &dyn Fn() -> Box<dyn Peek>, interrupted: bool) -> Vec<String> {
    let (mut plan, mut steps) = (make(), Vec::new());
    for _ in 0..30 {
        seen.reports.iter_mut().flat_map(|node| &mut node.report).for_each(|report| report.time.0 += 1);
        match plan.next(seen) {
            Step::Change(requests) => steps.extend(requests.iter().map(|request| change(seen, request))),
            Step::Work(node, order) => steps.push(work(seen, &node, &order)),
            Step::Wait(why) if steps.last() == Some(&why) => return steps,
            Step::Wait(why) => steps.push(why),
            Step::Done => return steps,
            Step::Blocked(why) => {
                steps.push(why);
                return steps;
            }
        }
        if interrupted {
            plan = make();
        }
    }
    panic!("the job does not end: {steps:#?}");
}

fn remove(node: &str) -> impl Fn() -> Box<dyn Peek> {
    let node: HostName = node.parse().expect("a host name");
    move || Box::new(RemoveNode::new(node.clone()))
}

fn replace(disk: bool) -> impl Fn() -> Box<dyn Peek> {
    let disk = disk.then_some(NewDisk::File { size_bytes: 1 << 30 });
    move || Box::new(ReplaceOsd::new(OsdId(1), disk.clone()).allow_degraded(true))
}

fn replace_by(path: &str) -> impl Fn() -> Box<dyn Peek> {
    let disk = NewDisk::Device { path: path.to_owned(), serial: None, wipe: false };
    move || Box::new(ReplaceOsd::new(OsdId(1), Some(disk.clone())).allow_degraded(true))
}

fn restart() -> Box<dyn Peek> {
    Box::new(RestartNode::new("n2".parse().expect("a host name")))
}

#[test]
fn a_machine_is_emptied_before_it_is_removed() {
    let wanted = [
        "out [OsdId(3)]",
        "n4: stop osd.3",
        "purge osd.3",
        "n4: stop mgr.n4",
        "remove mon.n4",
        "n4: stop mon.n4",
        "revoke client.n4",
        "revoke mgr.n4",
        "revoke mon.n4",
        "remove n4",
    ];
    assert_eq!(run(&mut cluster(4), &remove("n4"), false), wanted);
    let mut resumed = run(&mut cluster(4), &remove("n4"), true);
    resumed.insert(5, wanted[5].to_owned());
    assert_eq!(resumed, wanted, "the removed monitor ends by itself");
}

#[test]
fn vms_leave_a_machine_before_it_is_removed() {
    let mut seen = cluster(4);
    let (vm, node): (VmName, HostName) = ("web".parse().expect("a name"), "n4".parse().expect("a name"));
    let start =
        [Command::Create { vm: vm.clone(), spec: Spec::default() }, Command::Start { vm: vm.clone() }];
    for command in start {
        seen.vms.run(&command, &Default::default(), Timestamp(0)).expect("accepted");
    }
    let place = cairn_ha::Step::Place { vm, after: Incarnation(0), on: node };
    seen.vms.decide(&Batch { term: 1, number: 1, steps: vec![place] }, Timestamp(0));
    assert_eq!(run(&mut seen.clone(), &remove("n4"), false)[..2], ["the VMs leave n4", "out [OsdId(3)]"]);
    // Those of a machine that is off have gone elsewhere, or end with it.
    assert_eq!(run(&mut seen, &remove("n3"), false)[0], "out [OsdId(2)]");
}

#[test]
fn a_machine_that_the_copies_need_is_only_removed_when_it_is_off() {
    let mut seen = cluster(3);
    let steps = run(&mut seen, &remove("n2"), false);
    assert!(steps.len() == 1 && steps[0].contains("pool 'vms' has too few machines"), "{steps:?}");

    edit(&mut seen.osd_map.osds, OsdId(1), |info| info.up = false);
    seen.status.mgr.standbys.retain(|name| name != "n2");
    seen.status.mon.quorum.retain(|name| name != "n2");
    let steps = run(&mut seen, &remove("n2"), false);
    let wanted = ["out [OsdId(1)]", "purge osd.1", "remove mon.n2"];
    assert_eq!(
        (&steps[..3], steps.last().map(String::as_str)),
        (&wanted.map(str::to_owned)[..], Some("remove n2"))
    );
}

#[test]
fn nothing_is_given_up_that_others_may_need() {
    let mut seen = cluster(4);
    edit(&mut seen.osd_map.osds, OsdId(3), |info| info.up = false);
    let digest = seen.digest.as_mut().expect("a mgr");
    digest.pg_states = [(CLEAN, 7), (PgState::DOWN, 1)].into();
    let pg = PgId { pool: PoolId(1), seed: 3 };
    digest.problems =
        vec![PgProblem { pg, state: PgState::DOWN, acting: vec![], for_ms: 60_000, blocked_by: Vec::new() }];
    let steps = run(&mut seen, &remove("n4"), false);
    assert!(steps.len() == 1 && steps[0].contains("may need data of n4"), "{steps:?}");

    let mut seen = cluster(3);
    seen.status.mon.quorum.pop();
    edit(&mut seen.osd_map.osds, OsdId(1), |info| info.up = false);
    seen.status.mgr.standbys.retain(|name| name != "n2");
    let steps = run(&mut seen, &remove("n2"), false);
    assert!(steps.len() == 1 && steps[0].contains("need mon.n2 for their quorum"), "{steps:?}");
}

#[test]
fn a_failed_osd_is_kept_while_its_groups_are_stale() {
    let mut seen = cluster(3);
    edit(&mut seen.osd_map.osds, OsdId(1), |info| (info.up, info.down_at) = (false, Epoch(9)));
    let steps = run(&mut seen, &replace(true), false);
    assert_eq!(steps, ["waiting for statistics of the mgr"], "they are older than the failure");

    let digest = seen.digest.as_mut().expect("a mgr");
    digest.osdmap_epoch = Epoch(9);
    digest.pg_states = [(CLEAN, 7), (CLEAN | PgState::STALE, 1)].into();
    for job in [&replace(true) as &dyn Fn() -> Box<dyn Peek>, &remove("n2")] {
        let steps = run(&mut seen, job, false);
        assert_eq!(
            steps.last().map(String::as_str),
            Some("waiting for 1 placement groups that do not serve yet")
        );
    }
}

#[test]
fn a_disk_is_replaced_after_its_data_has_moved() {
    let wanted = ["out [OsdId(1)]", "n2: stop osd.1", "destroy osd.1", "n2: remove the files of osd.1"];
    assert_eq!(run(&mut cluster(4), &replace(false), false), wanted);
    let mut all =
        [&["waiting until n2 reports its disks"], &wanted[..], &["n2: create osd.1 on a new file"]].concat();
    assert_eq!(run(&mut cluster(4), &replace(true), false), all);
    // With as many copies as machines there is no other place for the data.
    all.remove(1);
    assert_eq!(run(&mut cluster(3), &replace(true), false), all);
}

#[test]
fn a_working_osd_is_not_given_up_unasked_if_its_data_has_no_other_place() {
    for disk in [None, Some(NewDisk::File { size_bytes: 1 << 30 })] {
        let make = || Box::new(ReplaceOsd::new(OsdId(1), disk.clone())) as Box<dyn Peek>;
        let mut seen = cluster(3);
        let steps = run(&mut seen, &make, false);
        assert!(steps.len() == 1 && steps[0].ends_with("accept that with --allow-degraded"), "{steps:?}");
        assert_eq!(seen.osd_map, cluster(3).osd_map);

        edit(&mut seen.osd_map.osds, OsdId(1), |info| info.up = false);
        for mut seen in [seen, cluster(4)] {
            assert!(run(&mut seen, &make, false).contains(&"destroy osd.1".to_owned()));
        }
    }
}

#[test]
fn a_new_disk_is_not_waited_for_by_pgs_that_are_lost() {
    for (state, waits) in [(PgState::INCOMPLETE | PgState::LOST, false), (PgState::INCOMPLETE, true)] {
        let mut seen = cluster(3);
        edit(&mut seen.osd_map.osds, OsdId(1), |info| (info.up, info.uuid) = (false, None));
        seen.status.pg.states.insert(state, 1);
        let steps = run(&mut seen, &replace(true), false);
        assert!(steps.contains(&"n2: create osd.1 on a new file".to_owned()), "{steps:?}");
        assert_eq!(steps.last().unwrap().starts_with("filling osd.1"), waits, "{steps:?}");
    }
}

#[test]
fn a_new_disk_is_filled_although_another_osd_is_down() {
    let degraded = PgState::ACTIVE | PgState::DEGRADED;
    for (state, acting, is_filled) in
        [(degraded, [0, 1], true), (degraded | PgState::RECOVERING, [0, 1], false), (degraded, [0, 2], false)]
    {
        let mut seen = cluster(3);
        edit(&mut seen.osd_map.osds, OsdId(2), |info| info.up = false);
        seen.status.pg.states = [(state, PGS.into())].into();
        let (digest, acting) = (seen.digest.as_mut().unwrap(), acting.map(OsdId).to_vec());
        digest.pg_states = [(state, PGS.into())].into();
        let problem = |seed| {
            let pg = PgId { pool: PoolId(1), seed };
            PgProblem { pg, state, acting: acting.clone(), for_ms: 0, blocked_by: Vec::new() }
        };
        digest.problems = (0..PGS).map(problem).collect();
        assert_eq!(seen.is_filled(OsdId(1)), is_filled, "{state} on {acting:?}");
    }
}

#[test]
fn an_osd_that_is_marked_lost_is_replaced_although_pgs_lack_it() {
    for is_lost in [false, true] {
        let mut seen = cluster(3);
        edit(&mut seen.osd_map.osds, OsdId(1), |info| {
            (info.up, info.lost_at) = (false, if is_lost { info.up_from.next() } else { Epoch(0) });
        });
        seen.digest.as_mut().unwrap().pg_states = [(PgState::PEERED, 1)].into();
        let steps = run(&mut seen, &replace(true), false);
        assert_eq!(steps.contains(&"n2: create osd.1 on a new file".to_owned()), is_lost, "{steps:?}");
    }
}

#[test]
fn the_osd_of_a_local_node_is_replaced_by_hand() {
    let mut seen = cluster(4);
    let node = seen.nodes.nodes.get_mut(&seen.reports[1].name).expect("n2");
    node.labels.insert(NodeInfo::LOCAL_LABEL.to_owned(), String::new());
    let steps = run(&mut seen, &replace(true), false);
    assert!(steps.len() == 1 && steps[0].contains("`cairn dev stop osd.1`"), "{steps:?}");
}

#[test]
fn a_disk_that_was_replaced_is_not_replaced_again_by_the_same_command() {
    let mut seen = cluster(3);
    let steps = run(&mut seen, &replace_by("/dev/sdb"), false);
    assert_eq!(steps.last().map(String::as_str), Some("n2: create osd.1 on /dev/sdb"));
    assert_eq!(run(&mut seen, &replace_by("/dev/sdb"), false), ["waiting until n2 reports its disks"]);

    let mut seen = cluster(3);
    run(&mut seen, &replace(true), false);
    let steps = run(&mut seen, &replace(true), false);
    assert!(steps.len() == 1 && steps[0].contains("may have its new file already"), "{steps:?}");
}

#[test]
fn nothing_is_given_up_for_a_disk_that_cannot_be_used() {
    for (path, why) in [("/dev/sdx", "n2 has no disk /dev/sdx"), ("/dev/sdc", "/dev/sdc is not empty")] {
        let steps = run(&mut cluster(4), &replace_by(path), false);
        assert!(steps.len() == 2 && steps[1].starts_with(why), "{steps:?}");
    }
}

#[test]
fn nothing_is_given_up_unless_the_new_osd_can_be_created_and_filled() {
    type Fault = fn(&mut Seen);
    let fill: Fault =
        |seen| seen.digest.as_mut().unwrap().osds.get_mut(&OsdId(1)).unwrap().used_bytes = 800 << 20;
    let faults: [(&str, Fault); 5] = [
        ("1024 MiB is too small for the 800 MiB", fill),
        ("waiting until n1 can sign", |seen| seen.reports[0].report = None),
        ("keeps its disk until n1 can sign", |seen| seen.reports[0].silent_ms = 31_000),
        ("keeps its disk until n2", |seen| seen.reports[1].silent_ms = 31_000),
        ("no machine signs", |seen| _ = seen.nodes.nodes.remove(&seen.reports[0].name)),
    ];
    for (why, fault) in faults {
        let mut seen = cluster(3);
        fault(&mut seen);
        let steps = run(&mut seen, &replace(true), false);
        assert!(steps.last().unwrap().contains(why), "{steps:?}");
        assert_eq!(seen.osd_map, cluster(3).osd_map);
    }
    // A smaller disk gets less data if others can take the rest.
    let mut seen = cluster(4);
    fill(&mut seen);
    assert_eq!(run(&mut seen, &replace(true), false).last().unwrap(), "n2: create osd.1 on a new file");
}

#[test]
fn a_blocked_job_takes_back_only_its_own_preparations() {
    for make in [&replace(false) as &dyn Fn() -> Box<dyn Peek>, &remove("n2")] {
        let (mut seen, mut first, mut second) = (cluster(4), make(), make());
        let Step::Change(out) = first.next(&seen) else { panic!("it marks the OSD out") };
        change(&mut seen, &out[0]);
        second.next(&seen);
        assert_eq!(first.undo(&seen), [Request::Osd(OsdCommand::In { osds: vec![OsdId(1)] })]);
        assert_eq!(second.undo(&seen), []);
    }
}

#[test]
fn an_osd_that_groups_need_is_not_replaced() {
    let mut seen = cluster(3);
    let risk = StopRisk::Pool { pool: "vms".to_owned(), pgs: 8, of: 8, min_size: 2 };
    seen.stop_check.risks.push(risk);
    let steps = run(&mut seen, &replace(true), false);
    assert!(steps.len() == 1 && steps[0].starts_with("waiting until osd.1 may be stopped"), "{steps:?}");
}

#[test]
fn daemons_restart_one_by_one_while_the_cluster_can_do_without_them() {
    let steps = run(&mut cluster(3), &restart, false);
    assert_eq!(steps[1..], ["n2: restart mgr.n2", "n2: restart mon.n2", "n2: restart osd.1"]);

    let mut seen = cluster(3);
    seen.status.mon.quorum.pop();
    let steps = run(&mut seen, &restart, false);
    assert!(
        steps.last().is_some_and(|last| last.starts_with("waiting until mon.n2 may be restarted")),
        "{steps:?}"
    );

    // The only copies are there, and waiting does not help.
    let mut seen = cluster(3);
    seen.stop_check.risks.push(StopRisk::Pool { pool: "vms".to_owned(), pgs: 8, of: 8, min_size: 1 });
    let steps = run(&mut seen, &restart, false);
    assert!(
        steps.last().is_some_and(|last| last.starts_with("the cluster cannot do without osd.1")),
        "{steps:?}"
    );
}

#[test]
fn the_next_daemon_waits_until_the_restarted_osd_is_up() {
    let mut seen = cluster(3);
    let mut plan = restart();
    while !matches!(plan.next(&seen), Step::Work(_, Work::RestartDaemon(name)) if name == EntityName::from(OsdId(1)))
    {
    }
    assert_eq!(plan.next(&seen), Step::Wait("waiting until osd.1 is up again".to_owned()));
    edit(&mut seen.osd_map.osds, OsdId(1), |info| info.up_from = Epoch(9));
    assert_eq!(plan.next(&seen), Step::Done);
}

#[test]
fn a_plan_needs_only_the_methods_that_were_released() {
    struct Own;
    impl Plan for Own {
        fn stops(&self) -> Vec<OsdId> {
            Vec::new()
        }

        fn next(&mut self, _: &Seen) -> Step {
            Step::Wait(String::new())
        }
    }
    assert!(!(&Own as &dyn Plan).needs_reports());
}
