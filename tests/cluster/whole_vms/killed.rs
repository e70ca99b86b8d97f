//! Commands that make a VM are killed between their steps, which last too briefly to be polled for. So gdb stops them.
//!
//! Needs: root, e2fsprogs, gdb, nftables, guests

use super::*;
use crate::harness::soon;
use crate::vm_host::one_machine;

/// A function, and the number of its calls that pass.
type Step = (&'static str, u32);

const FIRST_IMAGE_BEGUN: Step = ("::open_any", 0);
const SOME_FINISHED: Step = ("owner::set_owner", 1);
const ALL_FINISHED: Step = ("Admin::change", 0);
const VM_CREATED: Step = ("unclaimed::release", 0);

const COMMANDS: [(&str, &str); 3] = [
    ("restored", "backup restore web --as"),
    ("cloned", "vm clone web --snapshot one"),
    ("created", "vm create --from vms/web@one --disk 9MiB --uefi --no-start"),
];

struct Killer<'a> {
    host: &'a Host,
    /// Each with the path of its function.
    symbols: Vec<(String, String)>,
}

impl Killer<'_> {
    fn new(host: &Host) -> Killer<'_> {
        let [raw, plain] = ["", "-C"].map(|option| sh(host, &format!("nm -pj {option} $(command -v cairn)")));
        let both = raw.lines().zip(plain.lines());
        Killer { host, symbols: both.map(|(raw, plain)| (raw.to_owned(), path_of(plain))).collect() }
    }

    #[track_caller]
    fn kill_at(&self, (function, passing): Step, line: &str) {
        let found = self.symbols.iter().filter(|(_, plain)| plain.ends_with(function));
        let stops: String =
            found.map(|(raw, _)| format!("-ex 'break {raw}' -ex 'ignore $bpnum {passing}' ")).collect();
        let gdb = format!("gdb -batch -nx -readnever {stops} -ex run -ex kill --args cairn {line} 2>&1");
        let said = sh(self.host, &gdb);
        assert!(said.contains("killed]"), "{line} has not reached {function}: {said}");
    }
}

/// Turns `<a::B>::c::<D<E>>` into `<a::B::c`.
fn path_of(demangled: &str) -> String {
    let mut depth = 0;
    let without_arguments = demangled.trim_end_matches(|c| {
        depth += i32::from(c == '>');
        let is_argument = depth > 0;
        depth -= i32::from(c == '<');
        is_argument
    });
    without_arguments.trim_end_matches("::").replace('>', "")
}

fn images(host: &Host) -> Vec<String> {
    column(&json(host, "image ls vms"), "name")
}

#[test]
#[ignore = "takes minutes"]
fn a_killed_restore_clone_or_creation_leaves_a_whole_vm_or_nothing() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    create_web(host);
    sh(host, "mkdir nas && cairn backup target add nas --path nas");
    sh(host, "cairn backup create web && cairn vm snap create web one");
    let (killer, data) = (Killer::new(host), content(host, "web", ""));

    for (name, command) in COMMANDS {
        killer.kill_at(ALL_FINISHED, &format!("{command} {name}"));
        sh(host, &format!("cairn {command} {name}"));
        assert_eq!(images(host).iter().find(|image| image.ends_with(".2")), None);
        killer.kill_at(VM_CREATED, &format!("{command} {name}-whole"));
    }
    killer.kill_at(VM_CREATED, "backup restore web --as removed");
    sh(host, "cairn vm rm removed");
    let mut expected = images(host);

    killer.kill_at(ALL_FINISHED, "backup restore web --as written");
    scatter(host, "vms/written", 1, 1, 0);
    expected.push("written".to_owned());
    killer.kill_at(ALL_FINISHED, "backup restore web --replace");
    for (name, command) in COMMANDS {
        for (index, step) in [FIRST_IMAGE_BEGUN, SOME_FINISHED, ALL_FINISHED].into_iter().enumerate() {
            killer.kill_at(step, &format!("{command} {name}{index}"));
        }
    }
    // A mgr looks for such images soon after its start, and then once an hour.
    host.switch_off();
    host.switch_on();
    host.wait_for("the pool is clean", is_clean);
    soon("the mgr has removed the rest", || images(host).len() <= expected.len());
    assert_eq!(images(host), expected);
    assert_eq!(column(&json(host, "vm ls"), "name").len(), 1 + 2 * COMMANDS.len());
    for vm in ["web", "restored", "restored-whole", "cloned", "cloned-whole", "removed"] {
        assert_eq!(content(host, vm, ""), data, "{vm}");
    }
    sh(
        host,
        "cairn image export vms/created - >disk && cmp -n 65536 disk noise && cairn vm start cloned-whole",
    );
}

#[test]
#[ignore = "takes a minute"]
fn mirroring_resumes_after_a_killed_removal_of_the_promoted_vm() {
    let hosts = mirrors::split_brain();
    let [east, west] = hosts.all() else { unreachable!() };
    Killer::new(west).kill_at(("promotions::end", 0), "vm rm web");
    assert_eq!(json(west, "vm ls"), serde_json::json!([]));
    west.switch_off();
    west.switch_on();
    soon("a snapshot arrives", || {
        east.run(&words("vm schedule run web"));
        sh(west, "cairn vm mirror ls || true").contains("web")
    });
}

#[test]
fn a_killed_import_leaves_no_vm_with_a_disk_of_proxmox_and_can_be_repeated() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    sh(
        host,
        "printf 'name: web\\nscsi0: cairn-vms:vm-100-disk-0\\nscsi1: cairn-vms:vm-100-disk-1\\n' >100.conf",
    );
    for index in 0..2 {
        sh(
            host,
            &format!(
                "head -c 1M /dev/urandom >{index} && cairn image import {index} vms/vm-100-disk-{index} --raw"
            ),
        );
    }
    let killer = Killer::new(host);
    // The monitors are told before and after each rename.
    for (passing, left) in [(1, ["vm-100-disk-1", "web"]), (2, ["web", "web.disk1"])] {
        killer.kill_at(("Admin::change", passing), "vm import 100.conf");
        assert_eq!(images(host), left);
        assert_eq!(json(host, "vm ls"), serde_json::json!([]));
    }
    sh(host, "cairn vm import 100.conf");
    sh(host, "cairn image export vms/web - | cmp - 0 && cairn image export vms/web.disk1 - | cmp - 1");
    refused(host, "image rm vms/web.disk1", "in use by VM web");
}
