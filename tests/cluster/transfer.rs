//! `cairn image import` and `cairn image export` from and to all kinds of sources. They finish completely or
//! leave nothing behind.

use crate::harness::served::Served;
use crate::harness::tools::succeed;
use crate::harness::{Cluster, soon};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::process::{Child, Output, Stdio};
use std::thread::sleep;
use std::time::Duration;

const MIB: usize = 1 << 20;

fn noise(len: usize) -> Vec<u8> {
    (0..len as u64 / 8).flat_map(|n| (n + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes()).collect()
}

/// Starts an import that waits for the rest of its data.
fn half_an_import(cluster: &Cluster, name: &str) -> Child {
    let arguments = ["image", "import", "-", name, "--size", "64MiB"];
    let mut import =
        cluster.command(&arguments).stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    import.stdin.as_mut().unwrap().write_all(&noise(8 * MIB)).unwrap();
    soon("the image is listed", || cluster.ok(&["image", "ls", "vms"]).contains("unfinished"));
    import
}

fn end(child: Child, signal: Signal) -> Output {
    kill_process(Pid::from_child(&child), signal).unwrap();
    // Its input stays open, so only the signal can end it.
    crate::harness::tools::ended(child)
}

#[test]
fn an_import_that_is_interrupted_leaves_no_image_that_looks_whole() {
    let cluster = Cluster::small("1GiB");
    for signal in [Signal::INT, Signal::TERM] {
        let import = half_an_import(&cluster, "vms/disk");
        for arguments in [
            &["image", "export", "vms/disk", "copy"][..],
            &["image", "info", "vms/disk"],
            &["image", "create", "vms/disk", "--size", "1GiB"],
            &["nbd", "serve", "vms/disk", "--socket", "s"],
        ] {
            cluster.refused(arguments, "image 'vms/disk' is incomplete");
        }
        let output = end(import, signal);
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{said}");
        assert!(said.ends_with("cairn: interrupted\n"), "{said}");
        assert_eq!(cluster.json(&["image", "ls", "vms"]), serde_json::json!([]));
        // No objects of the image are left.
        let objects = cluster.ok(&["object", "ls", "vms"]);
        assert!(!objects.contains("rbd_data"), "{objects}");
    }

    // An import that was killed could not clean up. The next import replaces its image once the client is
    // known to be dead.
    let mut import = half_an_import(&cluster, "vms/disk");
    import.kill().unwrap();
    import.wait().unwrap();
    cluster.refused(&["image", "info", "vms/disk"], "`cairn image rm vms/disk` removes it");
    std::fs::write(cluster.path("data"), noise(MIB)).unwrap();
    soon("the next import", || cluster.run(&["image", "import", "data", "vms/disk"]).status.success());
    cluster.ok(&["image", "export", "vms/disk", "copy"]);
    assert!(std::fs::read(cluster.path("copy")).unwrap() == noise(MIB));
    assert_eq!(cluster.json(&["image", "ls", "vms"]).as_array().map(Vec::len), Some(1));
}

#[test]
fn an_export_that_is_interrupted_leaves_no_file() {
    let cluster = Cluster::small("1GiB");
    std::fs::write(cluster.path("data"), noise(32 * MIB)).unwrap();
    cluster.ok(&["image", "import", "data", "vms/disk"]);
    std::fs::create_dir(cluster.path("out")).unwrap();
    // The export waits for the paused OSD.
    cluster.ok(&["dev", "pause", "osd.0"]);
    for signal in [Signal::INT, Signal::TERM] {
        let arguments = ["image", "export", "vms/disk", "out/copy"];
        let export = cluster.command(&arguments).stderr(Stdio::piped()).spawn().unwrap();
        soon("it has begun", || std::fs::read_dir(cluster.path("out")).unwrap().count() == 1);
        sleep(Duration::from_millis(500));
        assert!(!cluster.path("out/copy").exists());
        assert_eq!(end(export, signal).status.code(), Some(1));
        assert_eq!(std::fs::read_dir(cluster.path("out")).unwrap().count(), 0);
    }
    cluster.ok(&["dev", "resume", "osd.0"]);
    cluster.ok(&["image", "export", "vms/disk", "out/copy"]);
    assert!(std::fs::read(cluster.path("out/copy")).unwrap() == noise(32 * MIB));
}

// Needs: qemu-utils, archives
#[test]
fn disks_come_from_files_pipes_and_other_formats() {
    let cluster = Cluster::small("1GiB");
    // The disk has holes, and data in its last bytes.
    let raw = File::create(cluster.path("a disk.raw")).unwrap();
    raw.set_len(8 << 30).unwrap();
    raw.write_all_at(&noise(3 * MIB), 5000).unwrap();
    raw.write_all_at(b"the end", (8 << 30) - 7).unwrap();
    let is_same = |image: &str| {
        let copy = cluster.path("copy");
        cluster.ok(&["image", "export", image, "copy"]);
        // Unlike cmp, it does not read the holes that both have.
        let original = cluster.path("a disk.raw");
        succeed(
            "qemu-img",
            &["compare", "-f", "raw", "-F", "raw", copy.to_str().unwrap(), original.to_str().unwrap()],
        );
        assert_eq!(copy.metadata().unwrap().len(), 8 << 30);
        assert!(copy.metadata().unwrap().blocks() * 512 < 64 << 20, "holes stay holes");
        std::fs::remove_file(copy).unwrap();
    };
    cluster.ok(&["image", "import", "a disk.raw", "vms/raw"]);
    is_same("vms/raw");

    // Commands as a user types them in a shell.
    let shell = |script: &str| {
        let cairn = env!("CARGO_BIN_EXE_cairn");
        let mut command = std::process::Command::new("bash");
        let script = format!("cairn() {{ '{cairn}' \"$@\"; }}; set -e; {script}");
        command.args(["-c", &script]).current_dir(cluster.path(""));
        let output = command.output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        (output.status.success(), said)
    };
    let (done, said) = shell(
        "truncate -s 100M disk; echo it >>disk; xz -0k disk
         cairn image import <(xzcat disk.xz) vms/substituted --size $(stat -c %s disk)
         xzcat disk.xz | cairn image import /dev/stdin vms/piped --size $(stat -c %s disk)
         cairn image import - vms/redirected <disk
         cat disk.xz | cairn image import - vms/unpacked
         for name in substituted piped redirected unpacked; do cairn image export vms/$name - | cmp -n $(stat -c %s disk) - disk; done",
    );
    assert!(done, "{said}");
    assert_eq!(cluster.json(&["image", "info", "vms/redirected"])["size"], (100 << 20) + 512);
    assert_eq!(cluster.json(&["image", "info", "vms/unpacked"])["size"], (100 << 20) + 512);

    for format in ["qcow2", "vmdk", "vdi", "vhdx"] {
        let (from, to) = (cluster.path("a disk.raw"), cluster.path(&format!("a disk.{format}")));
        let (from, to) = (from.to_str().unwrap(), to.to_str().unwrap());
        succeed("qemu-img", &["convert", "-f", "raw", "-O", format, from, to]);
        cluster.ok(&["image", "import", to, &format!("vms/{format}")]);
        is_same(&format!("vms/{format}"));
    }
    // `--raw` imports the file as it is.
    cluster.ok(&["image", "import", "--raw", "a disk.qcow2", "vms/bytes"]);
    cluster.ok(&["image", "export", "vms/bytes", "bytes"]);
    let len = cluster.path("a disk.qcow2").metadata().unwrap().len();
    assert!(
        std::fs::read(cluster.path("bytes")).unwrap()[..len as usize]
            == std::fs::read(cluster.path("a disk.qcow2")).unwrap()
    );

    // An image that refers to another file of this machine is rejected.
    let overlay = cluster.path("overlay.qcow2");
    let overlay = overlay.to_str().unwrap();
    let base = cluster.path("a disk.raw");
    succeed("qemu-img", &["create", "-q", "-f", "qcow2", "-F", "raw", "-b", base.to_str().unwrap(), overlay]);
    cluster.refused(&["image", "import", overlay, "vms/overlay"], "refers to other files");
    // For a damaged image, the error is that of qemu-img, and no image is left.
    let damaged = File::options().write(true).open(cluster.path("a disk.qcow2")).unwrap();
    damaged.write_all_at(&[0xff; 4096], 3 << 16).unwrap();
    assert!(!cluster.run(&["image", "import", "a disk.qcow2", "vms/damaged"]).status.success());
    cluster.refused(&["image", "info", "vms/damaged"], "there is no image");
}

// Needs: nbd, qemu-utils
#[test]
fn every_size_that_can_be_made_is_used_to_its_last_byte() {
    let cluster = Cluster::small("1GiB");
    for (name, options) in [
        ("odd", &["--size", "1000"][..]),
        ("smallest", &["--size", "512"]),
        ("small-objects", &["--size", "64GiB", "--object-size", "4KiB"]),
        ("large-objects", &["--size", "128TiB", "--object-size", "8MiB"]),
        ("largest", &["--size", "64TiB"]),
    ] {
        let image = format!("vms/{name}");
        let made = cluster.json(&[&["image", "create", &image], options].concat());
        let size = made["size"].as_u64().unwrap();
        assert_eq!(size % 512, 0);
        let mut served = Served::start(&cluster, &image);
        let len = size.min(32 << 20);
        let at = size - len;
        let uri = served.uri();
        // QEMU and libnbd both use the whole size.
        let (write, read) = (format!("write -P 7 {at} {len}"), format!("read -P 7 {at} {len}"));
        let said = succeed("qemu-io", &["-f", "raw", "-c", &write, "-c", &read, &uri]);
        assert!(!said.contains("failed") && !said.contains("error"), "{image}: {said}");
        let seen: serde_json::Value = serde_json::from_str(&succeed("nbdinfo", &["--json", &uri])).unwrap();
        assert_eq!(seen["exports"][0]["export-size"], size);
        assert!(served.stop().success());
    }
}
