//! A copy is the disk at one moment, and whole.

use crate::harness::nbd::{Command, Nbd};
use crate::harness::served::Served;
use crate::harness::{Cluster, soon, tools};
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Output, Stdio};

/// More than a copy reads ahead.
pub const LEN: usize = 48 << 20;

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// Creates vms/a with a 1 in each of its [`LEN`] bytes.
pub fn create_disk(cluster: &Cluster) {
    std::fs::write(cluster.path("ones"), vec![1; LEN]).unwrap();
    cluster.ok(&words("image import ones vms/a"));
}

/// Writes the first block and then the last one.
pub fn write_both_ends(served: &Served, byte: u8) {
    let mut nbd = Nbd::connect(&served.socket).unwrap();
    for offset in [0, LEN as u64 - 4096] {
        nbd.send(0, Command::Write { offset, data: &[byte; 4096] }).unwrap();
        assert_eq!(nbd.reply().unwrap(), (0, 0));
    }
}

/// Starts an export to the standard output, and takes only its first byte.
fn stalled(cluster: &Cluster, line: &str) -> (Child, u8) {
    let mut export =
        cluster.command(&words(line)).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut first = [0];
    export.stdout.as_mut().unwrap().read_exact(&mut first).expect(line);
    (export, first[0])
}

/// Runs `meanwhile` in the middle of an export.
pub fn export_during(cluster: &Cluster, line: &str, meanwhile: impl FnOnce()) -> Output {
    let (export, first) = stalled(cluster, line);
    meanwhile();
    let mut output = export.wait_with_output().unwrap();
    output.stdout.insert(0, first);
    output
}

pub fn snapshots(cluster: &Cluster, image: &str) -> usize {
    cluster.json(&["image", "snap", "ls", image]).as_array().unwrap().len()
}

fn shell(cluster: &Cluster, script: &str) -> Output {
    let script = format!("cairn() {{ '{}' \"$@\"; }}; set -e; {script}", crate::harness::program().display());
    let mut bash = std::process::Command::new("bash");
    tools::output(bash.args(["-c", &script]).current_dir(cluster.path("")).env_remove("CAIRN_CONF")).unwrap()
}

#[test]
fn an_export_beside_a_writer_is_of_one_moment_and_leaves_no_snapshot() {
    let cluster = Cluster::small("1GiB");
    create_disk(&cluster);
    let served = Served::start(&cluster, "vms/a");
    let during = |line| {
        write_both_ends(&served, 1);
        let output = export_during(&cluster, line, || write_both_ends(&served, 2));
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        std::fs::write(cluster.path("out"), output.stdout).unwrap();
    };
    during("image export vms/a -");
    cluster.ok(&words("image import out vms/raw"));
    during("image export vms/a - --export-format 2");
    cluster.ok(&words("image import out vms/whole"));
    during("image export-diff vms/a -");
    cluster.ok(&words("image create vms/diff --size 1MiB"));
    cluster.ok(&words("image import-diff out vms/diff"));
    for copy in ["vms/raw", "vms/whole", "vms/diff"] {
        assert!(cluster.run(&["image", "export", copy, "-"]).stdout == vec![1; LEN], "{copy}");
        assert_eq!(snapshots(&cluster, copy), 0);
    }
    assert_eq!(snapshots(&cluster, "vms/a"), 0);

    let (interrupted, _) = stalled(&cluster, "image export vms/a -");
    let pid = rustix::process::Pid::from_child(&interrupted);
    rustix::process::kill_process(pid, rustix::process::Signal::INT).unwrap();
    assert!(!interrupted.wait_with_output().unwrap().status.success());
    assert_eq!(snapshots(&cluster, "vms/a"), 0);

    let (mut killed, _) = stalled(&cluster, "image export vms/a -");
    killed.kill().unwrap();
    killed.wait().unwrap();
    assert_eq!(snapshots(&cluster, "vms/a"), 1);
    soon("the next copy removes it", || {
        cluster.ok(&words("image export vms/a /dev/null"));
        snapshots(&cluster, "vms/a") == 0
    });
}

#[test]
fn the_mgr_removes_the_snapshot_of_a_killed_copy() {
    let cluster = Cluster::small("1GiB");
    create_disk(&cluster);
    let (mut killed, _) = stalled(&cluster, "image export vms/a -");
    killed.kill().unwrap();
    killed.wait().unwrap();
    assert_eq!(snapshots(&cluster, "vms/a"), 1);
    cluster.wait_for("it is gone", std::time::Duration::from_secs(240), |_| {
        std::thread::sleep(std::time::Duration::from_secs(2));
        snapshots(&cluster, "vms/a") == 0
    });
}

#[test]
fn a_disk_in_use_can_be_exported_from_a_full_pool() {
    let cluster = Cluster::small("1GiB");
    create_disk(&cluster);
    let served = Served::start(&cluster, "vms/a");
    write_both_ends(&served, 1);
    cluster.ok(&words("pool set vms quota_bytes 16MiB"));
    std::fs::write(cluster.path("thing"), "it").unwrap();
    let has_room = || cluster.run(&words("object put vms thing thing")).status.success();
    soon("the pool is full", || !has_room());
    assert!(cluster.run(&words("image export vms/a -")).stdout == vec![1; LEN]);
    let output = export_during(&cluster, "image export vms/a -", || {
        cluster.ok(&words("pool set vms quota_bytes 1GiB"));
        soon("the pool has room", has_room);
        write_both_ends(&served, 2);
    });
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(said.contains("was written while it was copied") && output.stdout.len() < LEN, "{said}");
}

#[test]
fn an_import_gives_back_what_was_exported_or_fails() {
    let cluster = Cluster::small("1GiB");
    let ended = shell(
        &cluster,
        "seq 200000 | head -c 1M >photo.img; tar -cf exact photo.img; cp exact padded; truncate -s 4M padded
         cairn image import --raw exact vms/exact; cairn image import --raw padded vms/padded
         cairn image export vms/exact exact.raw; cairn image import exact.raw vms/file
         cairn image export vms/padded - | cairn image import - vms/pipe
         cairn image export vms/padded - | cairn image import - vms/sized --size 4MiB
         cairn image import --unpack padded vms/unpacked; cairn image import exact vms/member
         for pair in file:exact pipe:padded sized:padded unpacked:photo.img member:photo.img; do
           cairn image export vms/${pair%:*} - | cmp - ${pair#*:}
         done",
    );
    assert!(ended.status.success(), "{ended:?}");
    assert_eq!(cluster.path("exact.raw").metadata().unwrap().permissions().mode() & 0o777, 0o600);

    let cut = shell(&cluster, "head -c -1 photo.img | cairn image import - vms/cut --size 1MiB");
    let said = String::from_utf8_lossy(&cut.stderr);
    assert!(!cut.status.success() && said.contains("ends after 1048575 of 1048576 bytes"), "{said}");
    cluster.refused(&words("image info vms/cut"), "there is no image");
}
