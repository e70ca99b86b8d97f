//! `cairn image pull` from a real Ceph, and the guide that takes a reader from Proxmox to cairn.
//!
//! Needs: root, rbd, ceph-daemons, jq, e2fsprogs, nftables, guests

use crate::harness::hosts::{Host, Hosts};
use crate::harness::soon;
use crate::vm_host::{one_machine, sh};
use serde_json::Value;
use std::process::Stdio;
use std::time::Duration;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
const CLIENT: &str = "export CEPH_CONF=$PWD/ceph/ceph.conf CEPH_ARGS='--id test'";
const PULL: &str = "image pull rbd --to vms --ceph-conf ceph/ceph.conf --id test";
const WRITER: &str = "fio --name=guest --ioengine=rbd --clientname=test --pool=rbd --direct=1 --rw=randwrite --bs=4k \
    --size=4M --rate_iops=20 --time_based --runtime=10m --thread --output=/dev/null";

/// One machine, with a Ceph of one OSD beside cairn.
fn beside_ceph() -> Hosts {
    let hosts = one_machine();
    let settings = "work=$PWD MIB=1048576 PATIENCE=120; await() { shift; until \"$@\"; do sleep 0.2; done; }";
    sh(
        &hosts.all()[0],
        &format!("bash -ec '{settings}; . {ROOT}/tests/run/ceph.sh; start_ceph 1 1024' >/dev/null 2>&1"),
    );
    hosts
}

fn in_ceph(host: &Host, script: &str) -> String {
    sh(host, &format!("set -e; {CLIENT}; {script}"))
}

fn pull(host: &Host, more: &str) -> Vec<Value> {
    let line = format!("{PULL} {more}");
    host.json(&line.split_whitespace().collect::<Vec<_>>())["images"].as_array().unwrap().clone()
}

/// Starts a guest's writes to an image. `kill $(cat guest)` ends them.
fn start_writer(host: &Host, image: &str) {
    in_ceph(host, &format!("{WRITER} --rbdname={image} >/dev/null 2>&1 & echo $! >guest"));
    soon("it has the image open", || in_ceph(host, &format!("rbd status {image}")).contains("watcher="));
}

/// What `rbd` shows of each image of a pool: parent, snapshots, metadata and checksums.
const DESCRIBE: &str = r#"
import hashlib, sys, rados, rbd
conf, client, pool = sys.argv[1:]
# Else reading counts as a use of the source.
no_trace = {"rbd_atime_update_interval": "0"}
with rados.Rados(conffile=conf, conf=no_trace, rados_id=client) as cluster, cluster.open_ioctx(pool) as io:
    for namespace in [""] + sorted(rbd.RBD().namespace_list(io)):
        io.set_namespace(namespace)
        for name in sorted(rbd.RBD().list(io)):
            with rbd.Image(io, name, read_only=True) as image:
                parent = image.parent_info()[1:] if name.startswith("clone") else None
                print(namespace, name, parent, list(image.metadata_list()))
                for snap in [it["name"] for it in image.list_snaps()] + [None]:
                    image.set_snap(snap)
                    content = image.read(0, image.size())
                    print("", snap, snap and image.is_protected_snap(snap), len(content), hashlib.sha256(content).hexdigest())
"#;

#[test]
#[ignore = "runs rbd for minutes"]
fn a_pool_arrives_as_it_was_whenever_the_pull_is_killed() {
    let hosts = beside_ceph();
    let host = &hosts.all()[0];
    in_ceph(
        host,
        r#"w() { qemu-io -f raw -c "$2" "rbd:rbd/$1:id=test" >/dev/null; }
        head -c 24M /dev/urandom >noise; rbd import --no-progress noise template; rbd resize --no-progress --size 32 template
        rbd image-meta set template owner 'Büro 1'; rbd snap create template@base; rbd snap protect template@base
        for n in 0 1 2 3 4 5 6 7 8 9; do rbd clone template@base clone$n; w clone$n "write -P 1$n ${n}M 4k"; done
        w clone1 'discard 4M 4M'; rbd snap create clone1@a; w clone1 'write -P 7 30M 64k'; rbd snap create clone1@b
        rbd snap protect clone1@b; rbd clone clone1@b clone-of-clone; rbd image-meta remove clone2 owner
        rbd resize --no-progress --allow-shrink --size 8 clone3; rbd resize --no-progress --size 40 clone3
        rbd namespace create rbd/tenant; rbd namespace create rbd/empty; rbd create --size 8 --object-size 1M rbd/tenant/data
        rbd bench --io-type write --io-total 1M rbd/tenant/data >/dev/null; rbd snap create rbd/tenant/data@gone"#,
    );
    start_writer(host, "clone0");

    // Each attempt gets further, so the kills meet many steps.
    for attempt in 1..=6 {
        let mut killed = host.command(&PULL.split(' ').chain(["--no-finish"]).collect::<Vec<_>>());
        let mut killed = killed.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        std::thread::sleep(Duration::from_millis(1_500 + attempt * 1_630));
        killed.kill().unwrap();
        killed.wait().unwrap();
    }
    assert!(pull(host, "--no-finish").iter().all(|it| it["name"].as_str().unwrap().ends_with(".pulling")));
    in_ceph(
        host,
        "rbd snap rm --no-progress rbd/tenant/data@gone; rbd snap create clone0@late; rbd snap rename clone1@a clone1@first",
    );
    let waiting: Vec<_> = pull(host, "").into_iter().filter(|it| it["state"] == "waiting").collect();
    assert!(
        matches!(&waiting[..], [it] if it["name"] == "vms/clone0.pulling" && it["writer"].is_string()),
        "{waiting:?}"
    );
    sh(host, "kill $(cat guest)");
    let last = pull(host, "--wait --verify");
    assert_eq!(last.iter().filter(|it| it["state"] == "finished").count(), 13);
    let pause_ms = last.iter().find(|it| it["name"] == "vms/clone0").unwrap()["pause_ms"].as_u64().unwrap();
    eprintln!(
        "a pause of {} ms was expected, and it took {pause_ms} ms with the verification",
        waiting[0]["pause_ms"]
    );

    sh(host, "cairn ceph enable && cairn auth create op --kind operator --ceph --dir cluster --out op");
    std::fs::write(host.path("describe.py"), DESCRIBE).unwrap();
    let [there, here] = ["ceph/ceph.conf test rbd", "op/ceph.conf op vms"]
        .map(|it| sh(host, &format!("/usr/bin/python3 describe.py {it}")));
    assert!(there == here && !there.contains("cairn-pull"), "{there}\n\n{here}");
    assert_eq!(sh(host, "rbd -c op/ceph.conf --id op namespace ls vms | xargs"), "NAME empty tenant");
    let counters: Value =
        serde_json::from_str(&in_ceph(host, "ceph daemon ceph/ceph-osd.0.asok perf dump")).unwrap();
    let (in_ceph_bytes, mut stored) = (counters["bluestore"]["bluestore_allocated"].as_f64().unwrap(), 0.0);
    soon("cairn stores little more than Ceph", || {
        stored = host.json(&["df"])["pools"][0]["stored_bytes"].as_f64().unwrap();
        stored > 24e6 && stored <= 1.1 * in_ceph_bytes
    });
    eprintln!("cairn stores {stored} bytes, and Ceph {in_ceph_bytes}");

    sh(host, "cairn bench image vms/clone5 --workload randwrite --ops 1 --force");
    let verify = "image pull rbd/clone5 --to vms --ceph-conf ceph/ceph.conf --id test --verify";
    host.refused_after_steps(&verify.split(' ').collect::<Vec<_>>(), "its content differs");
}

#[test]
fn a_source_that_changes_or_goes_is_noticed() {
    let hosts = beside_ceph();
    let host = &hosts.all()[0];
    let changes = [
        ("written", "rbd bench --io-type write --io-total 4K written"),
        ("returned", "rbd snap rollback --no-progress returned@a"),
        ("grown", "rbd resize --no-progress --size 8 grown"),
        ("labelled", "rbd image-meta set labelled key value"),
    ];
    for (name, _) in changes {
        in_ceph(
            host,
            &format!(
                "rbd create --size 4 {name}; rbd snap create {name}@a; rbd bench --io-type write --io-total 8K {name}"
            ),
        );
    }
    assert_eq!([pull(host, "").len(), pull(host, "--verify").len(), pull(host, "").len()], [4; 3]);
    let of = |name: &str| PULL.replace("pull rbd", &format!("pull rbd/{name}"));
    for (name, change) in changes {
        in_ceph(host, change);
        host.refused(&of(name).split(' ').collect::<Vec<_>>(), "after its copy was finished");
    }

    in_ceph(host, "rbd create --size 4 gone");
    sh(host, &format!("cairn {} --no-finish", of("gone")));
    in_ceph(host, "rbd snap purge --no-progress gone; rbd rm --no-progress gone");
    assert_eq!(pull(host, "--abort")[0]["name"], "vms/gone.pulling");
    assert!(pull(host, "--abort").is_empty() && !host.ok(&["image", "ls", "vms"]).contains("gone"));

    in_ceph(host, "rbd create --size 4 other; rbd create --size 4 taken");
    sh(host, "cairn image create vms/taken --size 1MiB");
    host.refused(&of("taken").split(' ').collect::<Vec<_>>(), "is not its copy");
    let other = "cairn image pull rbd/other --to vms --ceph-conf ceph/ceph.conf --id test";
    sh(host, &format!("{other} --no-finish && {other} --abort && ! cairn image ls vms | grep other"));
    assert_eq!(in_ceph(host, "rbd snap ls other; rbd snap ls taken"), "");
}

/// Stands for the Proxmox node, whose VM 100 is fio.
const SSH: &str = r#"#!/bin/sh
shift
case "$*" in
  'cat /etc/ceph/ceph.conf') cat ceph/ceph.conf ;;
  'cat /etc/pve/priv/ceph.client.admin.keyring') ceph -c ceph/ceph.conf --id test auth get-or-create client.admin mon 'allow *' osd 'allow *' ;;
  'qm config 100') printf '%s\n' 'name: web' 'memory: 128' 'ostype: l26' 'scsihw: virtio-scsi-single' 'scsi0: ceph:vm-100-disk-0,size=8M' 'net0: virtio=BC:24:11:00:00:01,bridge=vmbr0' ;;
  'qm set 100 --onboot 0') ;;
  'qm shutdown 100') kill "$(cat guest)"; while rbd -c ceph/ceph.conf --id test status vm-100-disk-0 | grep -q watcher=; do sleep 1; done ;;
  *) exit 9 ;;
esac
"#;

#[test]
fn the_guide_works_as_it_is_printed() {
    let hosts = beside_ceph();
    let (host, _neighbour) = (&hosts.all()[0], hosts.connect_guests());
    in_ceph(host, "rbd create --size 8 vm-100-disk-0; rbd snap create vm-100-disk-0@before; mkdir tools");
    std::fs::write(host.path("tools/ssh"), SSH).unwrap();
    start_writer(host, "vm-100-disk-0");
    let guide = std::fs::read_to_string(format!("{ROOT}/docs/guide/move-in.md")).unwrap();
    let steps = guide.split("\n## ").find(|section| section.starts_with("From Proxmox with Ceph")).unwrap();
    let commands: Vec<_> = steps.lines().filter_map(|line| line.trim().strip_prefix("n1# ")).collect();
    assert!(commands.len() > 6);
    for command in commands {
        eprintln!(
            "{command}\n{}",
            sh(host, &format!("chmod +x tools/ssh; PATH=$PWD/tools:$PATH; {command}"))
        );
    }
    assert_eq!(host.json(&["vm", "show", "web"])["state"], "started");
    assert_eq!(host.json(&["image", "snap", "ls", "vms/web"])[0]["snapshot"], "before");
    sh(host, "cairn vm stop web && cairn image export vms/web here");
    in_ceph(host, "rbd export vm-100-disk-0 - | cmp - here");

    sh(
        host,
        "cairn ceph enable && cairn auth create op --kind operator --ceph --dir cluster --out op && mv here web.raw",
    );
    let steps = guide.split("\n## ").find(|section| section.starts_with("Start before")).unwrap();
    for command in steps.lines().filter_map(|line| line.trim().strip_prefix("hv# ")) {
        let command = command.replace("/mnt/old", &host.path("").display().to_string());
        sh(host, &format!("export CEPH_CONF=op/ceph.conf CEPH_ARGS='--id op'; {command}"));
    }
    sh(host, "cairn image export vms/moved - | cmp - web.raw");
}
