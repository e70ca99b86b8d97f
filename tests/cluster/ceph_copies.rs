//! Copies of images that RBD clients write, roll back and describe.
//!
//! Needs: rbd

use crate::copies::{LEN, create_disk, export_during, snapshots};
use crate::harness::ceph::{self, CephClient};
use crate::harness::nbd::{Command, Nbd};
use crate::harness::served::Served;
use crate::harness::{Cluster, tools};
use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;

fn play(cluster: &Cluster, script: &str) {
    for line in script.lines() {
        cluster.ok(&Vec::from_iter(line.split_whitespace()));
    }
}

/// Runs Python with the pool `vms` as `pool`, and the header of vms/a as `header`.
fn python(client: &CephClient, script: &str) -> std::process::Command {
    let start = "import sys, rados, rbd
cluster = rados.Rados(conffile='', rados_id='op')
cluster.connect()
pool = cluster.open_ioctx('vms')
with rbd.Image(pool, 'a', read_only=True) as image:
    header = 'rbd_header.' + image.id()";
    let mut command = client.command("/usr/bin/python3");
    command.args(["-c", &format!("{start}\n{script}")]);
    command
}

fn run_python(client: &CephClient, script: &str) {
    let output = tools::output(&mut python(client, script)).unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn no_reader_mixes_two_moments() {
    let cluster = ceph::cluster();
    let client = CephClient::operator(&cluster, "op");
    create_disk(&cluster);
    play(&cluster, "image snap create vms/a@ones");
    let ones = vec![1; LEN];

    // A guest that has rolled its disk back, and goes on.
    let script = "with rbd.Image(pool, 'a') as image:
    image.rollback_to_snap('ones')
    print(flush=True)
    sys.stdin.readline()
    image.write(bytes([2]) * image.size(), 0)";
    let mut guest = python(&client, script).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    assert_eq!(BufReader::new(guest.stdout.take().unwrap()).read_line(&mut String::new()).unwrap(), 1);
    let output = export_during(&cluster, "image export vms/a -", || {
        writeln!(guest.stdin.take().unwrap()).unwrap();
        assert!(guest.wait().unwrap().success());
    });
    assert!(output.status.success() && output.stdout == ones, "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(snapshots(&cluster, "vms/a"), 1);

    let mut served = Served::read_only(&cluster, "vms/a");
    let mut nbd = Nbd::connect(&served.socket).unwrap();
    let output = export_during(&cluster, "image export vms/a -", || {
        client.ok("rbd snap rollback --no-progress vms/a@ones");
    });
    assert!(output.status.success() && output.stdout == vec![2; LEN]);
    nbd.send(0, Command::Read { offset: 0, len: 4096 }).unwrap();
    assert_ne!(nbd.reply().unwrap().1, 0, "a reader from before the rollback fails");
    drop(nbd);
    served.stop();

    // As librbd leaves the image if it is killed in a rollback.
    run_python(&client, "pool.set_xattr(header.replace('header', 'object_map'), 'cairn.restoring', b'1')");
    cluster.refused(&["image", "export", "vms/a", "out"], "in progress or was interrupted");
    play(&cluster, "image snap rollback vms/a@ones\nimage export vms/a /dev/null");

    // As cairn leaves it.
    let interrupt = "with rbd.Image(pool, 'a') as image, rados.WriteOpCtx() as change:
    pool.set_omap(change, ('cairn.rollback',), (image.snap_get_id('ones').to_bytes(8, 'little'),))
    pool.operate_write_op(change, header)";
    run_python(&client, interrupt);
    client.refused("rbd export vms/a mixed", "export error");
    assert!(client.run("rbd ls -l vms").status.success());
    play(&cluster, "image clone vms/a@ones vms/child");
    for (image, content) in [("child", &ones[..]), ("a", &[])] {
        assert!(client.run(&format!("rbd export vms/{image} -")).stdout == content, "{image}");
    }
    play(&cluster, "image snap rollback vms/a@ones");
    assert!(client.run("rbd export vms/a -").stdout == ones);
}

#[test]
fn an_invalid_map_that_librbd_has_copied_hides_no_data() {
    let cluster = ceph::cluster();
    let client = CephClient::operator(&cluster, "op");
    create_disk(&cluster);
    for line in [
        "feature disable vms/a fast-diff object-map",
        "snap create vms/a@s",
        "feature enable vms/a object-map fast-diff",
        "object-map rebuild vms/a",
        "snap rollback vms/a@s",
        "snap create vms/a@later",
        "snap rm vms/a@s",
    ] {
        assert!(client.run(&format!("rbd {line}")).status.success(), "{line}");
    }
    play(
        &cluster,
        "image export-diff vms/a@later diff\nimage create vms/b --size 1MiB\nimage import-diff diff vms/b",
    );
    for image in ["vms/a@later", "vms/a", "vms/b"] {
        assert!(cluster.run(&["image", "export", image, "-"]).stdout == vec![1; LEN], "{image}");
    }
}

#[test]
fn every_copy_has_the_metadata_of_its_image() {
    let cluster = ceph::cluster();
    let client = CephClient::operator(&cluster, "op");
    std::fs::create_dir(cluster.path("backups")).unwrap();
    play(&cluster, "vm create a --disk 4MiB --memory 64MiB --no-start\npool create other --pg-num 1");
    client.ok("rbd image-meta set vms/a conf_rbd_qos_iops_limit 500");
    client.ok("rbd image-meta set vms/a key 'ä b'");
    client.ok("rbd export --no-progress --export-format 2 vms/a theirs");
    play(
        &cluster,
        &format!(
            "image import theirs vms/imported
             image export --export-format 2 vms/a ours
             image cp vms/a vms/copy
             image snap create vms/a@s
             image clone vms/a@s vms/clone
             vm create from --from vms/a --memory 64MiB --no-start
             vm clone a full
             vm snap create a one
             vm clone a linked --snapshot one
             backup target add nas --path {}
             backup create a
             backup restore a --as restored
             vm disk move a disk0 --pool other",
            cluster.path("backups").display()
        ),
    );
    client.ok("rbd import --no-progress --export-format 2 ours vms/exported");
    let list = |image: &str| {
        let mut all = client.json(&format!("rbd image-meta list {image}"));
        let owner = all.as_object_mut().unwrap().remove("cairn.made_for");
        (all, owner)
    };
    let (wanted, owner) = list("vms/a");
    assert_eq!(wanted, serde_json::json!({"conf_rbd_qos_iops_limit": "500", "key": "ä b"}));
    for name in ["imported", "exported", "copy", "clone", "from", "full", "linked", "restored"] {
        let found = list(&format!("vms/{name}"));
        assert_eq!(found.0, wanted, "{name}");
        assert_ne!(found.1, owner, "{name} was not made for that VM");
    }
    assert_eq!(list("other/a"), (wanted, owner));
}

#[test]
fn librbd_reads_each_version_of_a_clone_from_before_the_protocol() {
    let cluster = Cluster::new();
    play(&cluster, "up --detach --mons 1 --osd-size 1GiB");
    create_disk(&cluster);
    play(&cluster, "image snap create vms/a@base\nimage clone vms/a@base vms/b");
    let mut served = Served::start(&cluster, "vms/b");
    let mut nbd = Nbd::connect(&served.socket).unwrap();
    let (mut content, mut versions) = (vec![1; LEN], Vec::new());
    let mut write = |n: usize| {
        let (offset, data) = (n * 200 * 1024, [n as u8 + 2; 4096]);
        nbd.send(0, Command::Write { offset: offset as u64, data: &data }).unwrap();
        assert_eq!(nbd.reply().unwrap(), (0, 0));
        content[offset..offset + 4096].copy_from_slice(&data);
        content.clone()
    };
    for n in 0..3 {
        versions.push((format!("vms/b@{n}"), write(n)));
        play(&cluster, &format!("image snap create vms/b@{n}"));
    }
    write(3);
    assert!(cluster.ok(&["image", "info", "vms/b"]).contains("partial-copy-up"));

    play(&cluster, "ceph enable");
    write(4);
    // An object that did not exist yet.
    versions.push(("vms/b".into(), write(LEN / (200 * 1024) - 1)));
    drop(nbd);
    served.stop();
    let client = CephClient::operator(&cluster, "op");
    for (name, content) in versions {
        assert!(client.run(&format!("rbd export {name} -")).stdout == content, "{name}");
    }
}

#[test]
fn the_protocol_stays_off_until_the_copies_for_clones_fit() {
    let cluster = Cluster::new();
    play(
        &cluster,
        "up --detach --mons 1 --osd-size 256MiB
        image create vms/a --size 32MiB
        bench image vms/a --workload write --block-size 1MiB --ops 32 --duration 200s
        image snap create vms/a@base",
    );
    for n in 0..8 {
        play(&cluster, &format!("image clone vms/a@base vms/{n}"));
        play(
            &cluster,
            &format!("bench image vms/{n} --force --workload randwrite --block-size 4KiB --ops 100"),
        );
    }
    cluster.refused(&["ceph", "enable"], "MiB in pool vms, which has room for");
    assert_eq!(cluster.json(&["ceph", "status"])["enabled"], false);
    (1..8).for_each(|n| play(&cluster, &format!("image rm --now vms/{n}")));
    play(&cluster, "ceph enable");
    assert_eq!(cluster.json(&["ceph", "status"])["incomplete_clones"], 0);
}
