//! `cairn upgrade --from-dir` on a cluster of release 8da68bb. `tests/releases/8da68bb/make` tells its history.

#[path = "../releases/8da68bb/pattern.rs"]
mod pattern;

use crate::harness::{Cluster, SOON, soon};
use cairn_client::image::{self, Image, LockPolicy, OpenMode, Piece};
use cairn_client::{Client, ClientOptions, ObjectIo, Pool, objects};
use cairn_conf::{ClientConf, PidFile};
use cairn_wire::Payload;
use cairn_wire::op::{OpFlags, OpKind, OpOutput};
use pattern::pattern;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

const CONVERT: [&str; 4] = ["upgrade", "--from-dir", ".cairn", "--yes"];
const COMMAND: &str = "`cairn upgrade --from-dir .cairn --yes`";
const ORPHAN: &str = "rbd_data.2000000000.0000000000000000";

fn old_cluster() -> Cluster {
    let cluster = Cluster::new();
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/releases/8da68bb/cluster.tar.gz");
    let mut tar = Command::new("tar");
    tar.args(["--no-same-owner", "--touch", "-xzf"]).arg(archive).current_dir(cluster.path(""));
    assert!(tar.status().unwrap().success());
    cluster
}

/// Contents of all files below a directory. Those of directories are empty.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let (name, path) = entry.map(|entry| (PathBuf::from(entry.file_name()), entry.path())).unwrap();
        if path.is_dir() {
            found.extend(files(&path).into_iter().map(|(below, content)| (name.join(below), content)));
        }
        found.insert(name, if path.is_dir() { Vec::new() } else { fs::read(&path).unwrap() });
    }
    found
}

/// Changes a byte in one block of the object `thrice` on one OSD.
fn damage(cluster: &Cluster, osd: u32, block: usize) {
    let path = cluster.path(&format!(".cairn/osd.{osd}/store"));
    let content = &pattern("thrice", 1, 3 * 4096)[block * 4096..][..4096];
    let unit = fs::read(&path).unwrap().chunks(4096).rposition(|unit| unit == content).unwrap();
    File::options().write(true).open(path).unwrap().write_all_at(b"!", unit as u64 * 4096 + 77).unwrap();
}

/// The objects of a pool that belong to no image, by namespace and name.
fn expected_objects(pool: &str) -> BTreeMap<(String, String), Vec<u8>> {
    let mut all = BTreeMap::new();
    let mut add = |name: &str, generation, len| {
        all.insert((String::new(), name.to_owned()), pattern(name, generation, len))
    };
    for at in (0..8).filter(|_| pool != "single") {
        for (kind, generation, len) in [
            ("kept", 1, 5000),
            ("early", 2, 4500),
            ("late", 2, 4500),
            ("new-early", 1, 100),
            ("new-late", 1, 100),
        ] {
            add(&format!("{kind}-{at}"), generation, len);
        }
    }
    match pool {
        "single" => _ = add("alone", 1, 9000),
        "disks" => _ = (add("thrice", 1, 3 * 4096), add(ORPHAN, 1, 10)),
        _ => {
            for (name, len) in
                [("empty", 0), ("large", (1 << 20) + 70_001), ("rbd_id.not an image", 100), ("rich", 10)]
            {
                add(name, 1, len);
            }
            (0..300).for_each(|at| _ = add(&format!("backlog-{at}"), 1, 20));
            let mut sparse = vec![0; 10 << 20];
            sparse[9 << 20..][..100].copy_from_slice(&pattern("sparse", 1, 100));
            all.insert((String::new(), "sparse".to_owned()), sparse);
            all.insert(("tenant".to_owned(), "kept-0".to_owned()), pattern("kept-0", 7, 300));
        }
    }
    all
}

async fn ask(pool: &Pool, object: &str, op: OpKind) -> OpOutput {
    let answer = pool.operate(object, vec![op.into()], Payload::none(), OpFlags::default()).await.unwrap();
    answer.results[0].output.clone()
}

/// Xattrs or omap entries, as `key=value`.
async fn entries(pool: &Pool, object: &str, op: OpKind) -> Vec<String> {
    let OpOutput::Entries { entries, .. } = ask(pool, object, op).await else { panic!("no entries") };
    entries.iter().map(|(key, value)| format!("{}={}", key.escape_ascii(), value.escape_ascii())).collect()
}

fn omap(prefix: &str) -> OpKind {
    OpKind::OmapGetVals { after: Default::default(), prefix: prefix.to_owned().into(), max: 1024 }
}

async fn check_objects(pool: &Pool) {
    let mut of_images = Vec::new();
    for name in image::list(pool).await.unwrap() {
        of_images.extend([image::info(pool, &name).await.unwrap().id, name, "rbd_directory".to_owned()]);
    }
    let mut listed = BTreeSet::new();
    let list = |object: cairn_types::ObjectId| {
        if !object.name.split('.').any(|part| of_images.iter().any(|known| known == part)) {
            listed.insert((object.namespace, object.name));
        }
        true
    };
    objects::ls(pool, list).await.unwrap();
    let expected = expected_objects(pool.pool_name());
    assert_eq!(listed, expected.keys().cloned().collect());
    for ((namespace, name), content) in expected {
        let read = vec![OpKind::Read { offset: 0, len: 0 }.into()];
        let answer = pool.operate_in(&namespace, "", &name, read, Payload::none()).await.unwrap();
        let found: Vec<&[u8]> = answer.data.segments().iter().map(|segment| &segment.data()[..]).collect();
        assert!(found.concat() == content, "{name} in '{namespace}' differs");
    }
}

async fn check_images(disks: &Pool, acknowledged: &BTreeSet<usize>) {
    assert_eq!(image::list(disks).await.unwrap(), ["blank", "busy", "system"]);
    let open = async |name| Image::open(disks, name, OpenMode::ReadWrite(LockPolicy::Keep)).await.unwrap();
    let (blank, busy, system) = (open("blank").await, open("busy").await, open("system").await);
    assert_eq!((blank.size(), blank.info().order, system.info().order), (1 << 30, 22, 16));

    let mut expected = vec![0; (2 << 20) + 1000];
    expected[..400_000].copy_from_slice(&pattern("system", 1, 400_000));
    expected[5000..75_000].copy_from_slice(&pattern("system", 2, 70_000));
    expected[100_000..250_000].fill(0);
    expected[2 << 20..].copy_from_slice(&pattern("end", 1, 1000));
    assert!(Piece::concat(system.read(0, system.size()).await.unwrap()) == expected);
    let header = |image: &Image<Pool>| format!("rbd_header.{}", image.info().id);
    assert_eq!(entries(disks, &header(&system), omap("metadata_")).await, ["metadata_owner=ada"]);

    let (found, written) = (Piece::concat(busy.read(0, 1 << 20).await.unwrap()), pattern("busy", 1, 1 << 20));
    for (at, (found, written)) in found.chunks(4096).zip(written.chunks(4096)).enumerate() {
        assert!(found == written || (image::is_zero(found) && !acknowledged.contains(&at)), "block {at}");
    }
    // Its writer was killed with the lock. The cookie of an owner starts with "auto".
    let xattrs = entries(disks, &header(&busy), OpKind::GetXattrs).await;
    assert!(!xattrs.concat().contains("auto"), "{xattrs:?}");
    busy.write(0, vec![1; 4096].into()).await.unwrap();
    busy.close().await.unwrap();
}

/// Starts the converted cluster and compares all that it has.
fn check_contents(cluster: &Cluster) {
    cluster.ok(&["up", "--detach", "--timeout", "120s"]);
    cluster.wait_until_clean(SOON);
    let settings = |mut pools: Value| {
        let keys = "name id size min_size pg_num rule flags application quota_bytes quota_objects autoscale";
        let pools = pools.as_array_mut().unwrap().iter();
        pools.map(|pool| keys.split(' ').map(|key| pool[key].clone()).collect()).collect::<Vec<Value>>()
    };
    let old = serde_json::from_slice(&fs::read(cluster.path("pools.json")).unwrap()).unwrap();
    assert_eq!(settings(cluster.json(&["pool", "ls"])), settings(old));

    let acknowledged = fs::read_to_string(cluster.path("acknowledged")).unwrap();
    let acknowledged: BTreeSet<usize> = acknowledged.lines().map(|line| line.parse().unwrap()).collect();
    assert!((100..256).contains(&acknowledged.len()));
    let conf = ClientConf::load(&cluster.path(".cairn/cairn.toml")).unwrap();
    let options = ClientOptions { identity: conf.load_identity().unwrap(), monitors: conf.monitors.into() };
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let client = Client::connect(&options).await.unwrap();
        for name in ["disks", "things", "single"] {
            check_objects(&client.pool(name).await.unwrap()).await;
        }
        let things = client.pool("things").await.unwrap();
        assert_eq!(entries(&things, "rich", OpKind::GetXattrs).await, ["colour=green"]);
        assert_eq!(ask(&things, "rich", OpKind::OmapGetHeader).await, OpOutput::Bytes("header".into()));
        let found =
            [entries(&things, "rich", omap("key-0")).await, entries(&things, "rich", omap("key-1")).await];
        let expected = (0..1500).filter(|at| *at != 3).map(|at| format!("key-{at:04}=value-{at}"));
        assert_eq!(found.concat(), expected.collect::<Vec<_>>());
        check_images(&client.pool("disks").await.unwrap(), &acknowledged).await;
    });
}

#[test]
fn a_killed_and_damaged_cluster_is_converted_with_every_acknowledged_write() {
    let cluster = old_cluster();
    // No replica of this object is whole, and one monitor is lost.
    (0..3).for_each(|osd| damage(&cluster, osd, osd as usize));
    fs::write(cluster.path(".cairn/mon.a/data/log.1"), "lost").unwrap();
    // One store is outside the directory.
    fs::rename(cluster.path(".cairn/osd.2/store"), cluster.path("disk")).unwrap();
    symlink(cluster.path("disk"), cluster.path(".cairn/osd.2/store")).unwrap();
    let before = files(&cluster.path(".cairn"));

    let said = cluster.json(&CONVERT);
    assert_eq!((said["copied"]["pools"].as_u64(), said["copied"]["images"].as_u64()), (Some(3), Some(3)));
    check_contents(&cluster);
    assert!(files(&cluster.path(".cairn.8da68bb")) == before, "the old files have changed");
    assert!(!cluster.path(".cairn.upgrade").exists());
}

#[test]
fn an_interrupted_conversion_is_completed_by_the_same_command() {
    let cluster = old_cluster();
    let before = files(&cluster.path(".cairn"));
    let mut first = cluster.command(&CONVERT).spawn().unwrap();
    soon("the new cluster has a pool", || {
        if let Some(status) = first.try_wait().unwrap() {
            assert!(status.success());
            return true;
        }
        let Some(Ok(attempt)) = fs::read_dir(cluster.path(".cairn.upgrade")).into_iter().flatten().next()
        else {
            return false;
        };
        let conf = attempt.path().join("cairn.toml");
        attempt.path().join("osd.2/store").exists()
            && cluster.run(&["pool", "show", "disks", "--conf", conf.to_str().unwrap()]).status.success()
    });
    first.kill().unwrap();
    first.wait().unwrap();
    cluster.ok(&CONVERT);

    // The state between the two renames.
    fs::create_dir(cluster.path(".cairn.upgrade")).unwrap();
    fs::rename(cluster.path(".cairn"), cluster.path(".cairn.upgrade/ready")).unwrap();
    cluster.refused(&["up", "--detach"], COMMAND);
    cluster.refused(&CONVERT[..3], COMMAND);
    assert!(cluster.ok(&CONVERT).starts_with("Completed"));

    // The state after them.
    fs::create_dir(cluster.path(".cairn.upgrade")).unwrap();
    assert!(cluster.ok(&CONVERT).contains("already converted"));
    assert!(!cluster.path(".cairn.upgrade").exists());
    check_contents(&cluster);
    assert!(files(&cluster.path(".cairn.8da68bb")) == before, "the old files have changed");
}

#[test]
fn refusals_change_nothing() {
    let cluster = old_cluster();
    let before = files(&cluster.path(""));
    let local = ["up --detach", "node run --dir .cairn", "dev start osd.0", "osd create", "mon add d"];
    for command in
        local.into_iter().chain(["status", "versions", "upgrade", "upgrade finish", "image ls vms"])
    {
        cluster.refused(&command.split(' ').collect::<Vec<_>>(), COMMAND);
    }
    let daemon = cluster.run(&["daemon", "mon", "--dir", ".cairn/mon.a"]);
    assert!(String::from_utf8_lossy(&daemon.stderr).contains("cairn upgrade --from-dir"));
    cluster.refused(&["store", "info", ".cairn/osd.0/store"], "cairn upgrade --from-dir");
    cluster.refused(&CONVERT[..3], "would copy 3 pools, 3 images and 389 other objects");
    cluster.refused(&CONVERT[..3], "Warning: image disks/half is left out");
    cluster.refused(&["upgrade", "--from-dir", "elsewhere", "--yes"], "elsewhere has no cluster");

    let store = File::open(cluster.path(".cairn/osd.1/store")).unwrap();
    store.lock().unwrap();
    cluster.refused(&CONVERT, "another process uses");
    drop(store);
    let up = PidFile::take(&cluster.path(".cairn/run/up.pid"), "up").unwrap();
    cluster.refused(&CONVERT, "is running; stop it with `cairn down`");
    drop(up);

    fs::create_dir(cluster.path(".cairn.8da68bb")).unwrap();
    cluster.refused(&CONVERT, "which exists");
    fs::remove_dir(cluster.path(".cairn.8da68bb")).unwrap();

    // The outdated osd.0 must not stand in for it.
    fs::rename(cluster.path(".cairn/osd.1/store"), cluster.path("away")).unwrap();
    cluster.refused(&CONVERT, "of pool 'things': cannot read");
    fs::rename(cluster.path("away"), cluster.path(".cairn/osd.1/store")).unwrap();
    // It has the only replica of some objects.
    fs::rename(cluster.path(".cairn/osd.0/store"), cluster.path("away")).unwrap();
    cluster.refused(&CONVERT, "no OSD has its newest version, cannot read");
    fs::rename(cluster.path("away"), cluster.path(".cairn/osd.0/store")).unwrap();
    assert!(files(&cluster.path("")) == before, "the old files have changed");

    (0..3).for_each(|osd| damage(&cluster, osd, 1));
    cluster.refused(&CONVERT, "object 'thrice' of pool 'disks'");
    assert!(files(&cluster.path("")).keys().eq(before.keys()));

    cluster.ok(&["up", "--detach", "--dir", "new", "--mons", "1", "--osds", "1", "--osd-size", "64MiB"]);
    cluster.ok(&["down", "--dir", "new"]);
    cluster.refused(&["upgrade", "--from-dir", "new", "--yes"], "is not a cluster of release 8da68bb");
}
