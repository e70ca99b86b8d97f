//! Keys that change, and keys for one namespace.
//!
//! Needs: rbd

use crate::harness::ceph::{self, CephClient};
use crate::harness::guest::Guest;
use crate::harness::{soon, tools};
use std::io::Write as _;
use std::process::{Child, Stdio};

const NOT_PERMITTED: &str = "Operation not permitted";
const CHECKS: &str = "
while sleep 0.1; do
  dd if=/dev/urandom of=/tmp/block bs=64k count=1
  dd if=/tmp/block of=/dev/vda bs=64k oflag=direct conv=fsync || say failed
  dd if=/dev/vda bs=64k count=1 iflag=direct | cmp - /tmp/block || say failed
  say checked
done 2>/dev/null
";

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// QEMU's block layer with an open disk. It takes commands, and its exit status says whether any has failed.
fn writer(client: &CephClient, image: &str) -> Child {
    let mut command = client.command("qemu-io");
    let qemu =
        command.args(["-f", "raw", "-t", "none", &client.uri(image)]).stdin(Stdio::piped()).spawn().unwrap();
    writeln!(qemu.stdin.as_ref().unwrap(), "write -P 7 0 4k").unwrap();
    soon("it has the lock", || client.ok(&format!("rbd lock ls {image}")).contains("auto"));
    qemu
}

fn finish(mut qemu: Child) {
    writeln!(qemu.stdin.as_ref().unwrap(), "write -P 8 4k 4k\nread -P 7 0 4k").unwrap();
    assert!(qemu.wait().unwrap().success());
}

// Needs: e2fsprogs, guests
#[test]
fn a_key_gains_a_pool_under_a_guest_and_loses_one_only_by_force() {
    let cluster = ceph::cluster();
    let client = CephClient::hypervisor(&cluster, "hv");
    cluster.ok(&words("pool create fast --pg-num 1"));
    client.ok("rbd create vms/a --size 4");
    let mut guest = Guest::start(&cluster, &client.uri("vms/a"), CHECKS);
    guest.says("checked");
    client.refused("rbd create fast/b --size 4", NOT_PERMITTED);
    cluster.refused(&words("auth set hv --pool fast"), "would lose its rights on vms");
    cluster.refused(&words("auth set hv --pool vms/a"), "would lose its rights on vms");
    cluster.refused(&words("auth set admin --pool fast"), "is no hypervisor");
    cluster.refused(&words("--conf hv/cairn.toml auth set hv --pool vms --pool fast"), "may not");
    cluster.ok(&words("auth set hv --pool vms --pool fast"));
    client.ok("rbd create fast/b --size 4");
    cluster.ok(&words("--conf hv/cairn.toml image create fast/c --size 4MiB"));
    guest.catch_up();
    (0..5).for_each(|_| _ = guest.says("checked"));
    guest.kill();
    cluster.ok(&words("auth set hv --pool fast --force"));
    client.refused("rbd ls vms", NOT_PERMITTED);
}

#[test]
fn ceph_auth_takes_the_capabilities_of_the_guides_from_an_operator() {
    let cluster = ceph::cluster();
    let (operator, other) = (CephClient::operator(&cluster, "op"), CephClient::hypervisor(&cluster, "hv"));
    let caps = |osd: &str| format!("client.k mon 'profile rbd' osd '{osd}' mgr 'profile rbd pool=vms'");
    let [create, widen] =
        ["get-or-create", "caps"].map(|verb| move |osd| format!("ceph auth {verb} {}", caps(osd)));
    let (read, write) = ("profile rbd-read-only pool=vms", "profile rbd pool=vms");
    operator.ok("rbd pool init vms");
    let keyring = operator.ok(&create(read));
    assert_eq!(operator.ok(&create(read)), keyring);
    std::fs::write(cluster.path("k"), &keyring).unwrap();
    let use_key = "env CEPH_ARGS= rbd --id k --keyring k create vms/a --size 4";
    operator.refused(use_key, NOT_PERMITTED);
    operator.refused(&create(write), "capabilities differ");
    for osd in ["allow rwx pool=vms", "profile rbd", "profile rbd pool=vms namespace=a*"] {
        operator.refused(&widen(osd), &format!("capability 'osd {osd}'"));
    }
    for line in
        [&create(read), &widen(write), "ceph auth ls", "ceph auth get client.k", "ceph auth get-key client.k"]
    {
        other.refused(line, "EACCES");
    }
    operator.refused("ceph auth ls --ms_mon_client_mode crc", "secure");
    operator.ok(&widen(write));
    operator.ok(use_key);
    assert_eq!(operator.json("ceph auth get client.k")[0]["caps"]["osd"], write);
    let key = operator.ok("ceph auth get-key client.k");
    assert!(keyring.contains(&key) && operator.ok("ceph auth ls").contains(&key));
}

#[test]
fn a_key_for_a_namespace_reads_lists_and_fences_nothing_in_another() {
    let cluster = ceph::cluster();
    let operator = CephClient::operator(&cluster, "op");
    operator.ok("rbd pool init vms");
    let [a, b] = ["a", "b"].map(|name| {
        operator.ok(&format!("rbd namespace create vms/{name}"));
        let client =
            CephClient::create(&cluster, name, &["--kind", "hypervisor", "--pool", &format!("vms/{name}")]);
        client.ok(&format!("rbd create vms/{name}/of-{name} --size 4"));
        client
    });
    operator.ok("rbd create vms/of-pool --size 4");
    assert!(cluster.ok(&["auth", "ls"]).contains("vms/b"));
    let native = |line: &str| format!("--conf a/cairn.toml {line}");
    for line in [
        "image create vms/a/new --size 4MiB",
        "image snap create vms/a/new@s",
        "image clone vms/a/new@s vms/a/clone",
        "image export vms/a/clone copy",
        "image rm vms/a/clone",
        "image snap rm vms/a/new@s",
    ] {
        cluster.ok(&words(&native(line)));
    }
    let own = ["image ls vms/a", "object ls vms/a"].map(|line| cluster.ok(&words(&native(line))));
    for listing in own.into_iter().chain(["rbd ls vms/a", "rados -p vms -N a ls"].map(|line| a.ok(line))) {
        assert_eq!(["of-a", "of-b", "of-pool"].map(|name| listing.contains(name)), [true, false, false]);
    }
    for line in [
        "rbd ls vms/b",
        "rbd ls vms",
        "rbd info vms/b/of-b",
        "rbd namespace ls vms",
        "rados -p vms -N b get rbd_id.of-b id",
        "rados -p vms -N b ls",
        "rados -p vms --all ls",
        "rados -p vms rm rbd_info",
    ] {
        a.refused(line, NOT_PERMITTED);
    }
    for line in [
        "image ls vms/b",
        "image ls vms",
        "image export vms/b/of-b stolen",
        "object ls vms/b",
        "object ls vms",
    ] {
        cluster.refused(&words(&native(line)), "not permitted");
    }

    let qemu = writer(&b, "vms/b/of-b");
    let lock = &b.json("rbd lock ls vms/b/of-b")[0];
    let fence = format!("ceph osd blocklist add {}", lock["address"]);
    a.refused(&fence, "none of its namespaces");
    a.refused("ceph osd blocklist add 127.0.0.1", "EACCES");
    let session = lock["locker"].as_str().unwrap().replace("client.", "session:");
    cluster.refused(&words(&native(&format!("osd blocklist add {session}"))), "none of its namespaces");
    finish(qemu);
    b.ok(&fence);
}

#[test]
fn a_parent_that_a_tenant_only_reads_can_go_after_its_clones() {
    let cluster = ceph::cluster();
    let operator = CephClient::operator(&cluster, "op");
    let told = cluster.ok(&words("auth create a --kind hypervisor --pool vms/a --read-pool vms/gold --ceph"));
    for part in ["rbd namespace create vms/gold", "--id a ls vms/a", "--pool vms --namespace a"] {
        assert!(told.contains(part), "{told}");
    }
    for line in ["namespace create vms/a", "namespace create vms/gold", "create vms/gold/base --size 4"] {
        operator.ok(&format!("rbd {line}"));
    }
    operator.ok("rbd snap create vms/gold/base@s");
    cluster.ok(&words("--conf a/cairn.toml image clone vms/gold/base@s vms/a/clone"));
    operator.ok("rbd snap rm vms/gold/base@s");
    cluster.ok(&words("--conf a/cairn.toml image rm vms/a/clone"));
    assert_eq!(operator.ok("rbd children --all vms/gold/base"), "");
    cluster.ok(&words("image snap rm --all vms/gold/base"));
    cluster.ok(&words("image rm vms/gold/base"));
}

/// Runs Python with a namespace of `vms` as `pool`, and returns whether that succeeded.
fn in_namespace(client: &CephClient, id: &str, namespace: &str, script: &str) -> bool {
    let start = format!(
        "import rados, rbd
cluster = rados.Rados(conffile='', rados_id='{id}')
cluster.connect()
pool = cluster.open_ioctx('vms')
pool.set_namespace('{namespace}')"
    );
    let mut python = client.command("/usr/bin/python3");
    tools::output(python.args(["-c", &format!("{start}\n{script}")])).unwrap().status.success()
}

#[test]
fn a_tenant_destroys_no_snapshot_of_another() {
    let cluster = ceph::cluster();
    let operator = CephClient::operator(&cluster, "op");
    operator.ok("rbd pool init vms");
    let [red, blue] = ["red", "blue"].map(|name| {
        operator.ok(&format!("rbd namespace create vms/{name}"));
        CephClient::create(&cluster, name, &["--kind", "hypervisor", "--pool", &format!("vms/{name}")])
    });
    red.ok("rbd create vms/red/a --size 4");
    let fill = |byte: u8| {
        let script = format!("with rbd.Image(pool, 'a') as image: image.write(bytes([{byte}]) * 4096, 0)");
        assert!(in_namespace(&red, "red", "red", &script));
    };
    // The monitors know the namespace of the first two, and not of the third.
    fill(0);
    red.ok("rbd snap create vms/red/a@s0");
    fill(1);
    cluster.ok(&words("image snap create vms/red/a@s1"));
    fill(2);
    operator.ok("rbd snap create vms/red/a@s2");
    fill(3);
    let listed = red.json("rbd snap ls vms/red/a");
    let ids = [0, 1, 2].map(|n| listed[n]["id"].as_u64().unwrap());
    let answers =
        ids.map(|id| in_namespace(&blue, "blue", "blue", &format!("pool.remove_self_managed_snap({id})")));

    // An operator who removes blue's images must not release what blue has written into their headers.
    blue.ok("rbd create vms/blue/bait --size 4");
    let header = format!("rbd_header.{}", blue.json("rbd info vms/blue/bait")["id"].as_str().unwrap());
    for id in ids {
        blue.ok(&format!("rados -p vms -N blue setomapval {header} cairn.snap.{id:016x} 1"));
    }
    cluster.ok(&words("image rm vms/blue/bait"));

    // A deferred release of an unused id is completed, in the same round or after those of the others.
    operator.ok("rbd snap create vms/red/a@gone");
    fill(4);
    let prefix = red.json("rbd info vms/red/a")["block_name_prefix"].as_str().unwrap().to_owned();
    let gone = &red.json("rbd snap ls vms/red/a")[3]["id"];
    let read = format!("pool.set_read({gone})\nassert pool.read('{prefix}.{:016x}', 1) == bytes([3])", 0);
    let has_data = || in_namespace(&red, "red", "red", &read);
    assert!(has_data());
    red.ok("rbd snap rm vms/red/a@gone");
    soon("its data is gone", || !has_data());
    for byte in 0..3 {
        let read = format!(
            "assert rbd.Image(pool, 'a', snapshot='s{byte}').read(0, 4096) == bytes([{byte}]) * 4096"
        );
        assert!(in_namespace(&red, "red", "red", &read), "s{byte}");
    }
    assert_eq!(answers, [false, false, true]);
}
