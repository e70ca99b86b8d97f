//! The data directory is a file system of its own, which fills.
//!
//! Needs: root, qemu-utils

use super::{content, words};
use crate::harness::hosts::{Host, Hosts};
use crate::harness::tools::succeed;
use crate::harness::{is_clean, soon};

struct Mounted(String);

impl Mounted {
    fn on(host: &Host, name: &str) -> Mounted {
        std::fs::create_dir(host.path(name)).unwrap();
        let path = host.path(name).display().to_string();
        succeed("mount", &["-t", "tmpfs", "-o", "size=200M", "none", &path]);
        std::fs::create_dir(host.path(name).join("lost+found")).unwrap();
        Mounted(path)
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = std::process::Command::new("umount").args(["--lazy", &self.0]).status();
    }
}

#[test]
fn a_full_system_disk_is_reported_and_images_can_still_be_deleted() {
    let hosts = Hosts::new(1);
    let [host] = hosts.all() else { panic!() };
    let _mounted = Mounted::on(host, "volume");
    std::os::unix::fs::symlink("volume", host.path("cluster")).unwrap();
    host.init();
    for _ in 0..2 {
        host.ok(&words("osd create --dir DIR --size 256MiB"));
    }
    host.ok(&words("pool create vms --size 1 --pg-num 8"));
    host.wait_for("both are in use", |status| is_clean(status) && status["osd"]["up"] == 2);
    assert!(host.json(&["df"])["pools"][0]["writable_bytes"].as_u64().unwrap() < 150 << 20);

    std::fs::write(host.path("raw"), content(8)).unwrap();
    let fits = |n: &u32| host.run(&["image", "import", "raw", &format!("vms/{n}")]).status.success();
    assert!((12..20).contains(&(0..30).take_while(fits).count()));
    host.wait_for_health("NODE_DISK_LOW");
    assert_eq!(host.json(&["crash", "ls"]), serde_json::json!([]));

    // Another program takes the rest, and the machine restarts.
    host.ok(&words("down --dir DIR"));
    assert!(std::fs::write(host.path("volume/hog"), content(64)).is_err());
    host.switch_on();
    host.wait_for("the OSDs are back", |status| is_clean(status) && status["osd"]["up"] == 2);
    (0..10).for_each(|n| _ = host.ok(&["image", "rm", &format!("vms/{n}")]));
    let mut names = 100..;
    soon("there is room again", || fits(&names.next().unwrap()));
    assert!(host.run(&words("image export vms/11 -")).stdout == content(8));
}

#[test]
fn images_can_be_deleted_after_another_program_has_filled_the_disk_under_a_writer() {
    let hosts = Hosts::new(1);
    let [host] = hosts.all() else { panic!() };
    let _mounted = Mounted::on(host, "cluster");
    host.init();
    host.ok(&words("osd create --dir DIR --size 256MiB"));
    host.ok(&words("pool create vms --size 1 --pg-num 8"));
    std::fs::write(host.path("raw"), content(48)).unwrap();
    host.ok(&words("image import raw vms/old"));
    host.shell("cat /dev/zero >cluster/hog");
    assert!(!host.run(&words("image import raw vms/new")).status.success());
    host.ok(&words("image rm vms/old"));
    std::fs::write(host.path("raw"), content(1)).unwrap();
    soon("there is room again", || host.run(&words("image import raw vms/small")).status.success());
}
