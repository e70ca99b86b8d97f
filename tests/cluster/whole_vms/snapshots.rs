//! Snapshots, rollbacks, clones and templates.
//!
//! Needs: root, e2fsprogs, nftables, guests

use super::*;
use crate::harness::soon;
use crate::harness::vm::{boot, console, terminal};
use crate::vm_host::{create, one_machine};
use std::io::Write;

#[test]
fn a_vm_is_rolled_back_and_cloned_as_a_whole() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    create_web(host);
    let before = (content(host, "web", ""), lasting_hardware(host));
    sh(host, "cairn vm snap create web one");
    refused(host, "vm snap create web one", "already has one");
    refused(host, "image snap rm vms/web.data@one", "snapshot one of VM web");
    sh(host, "cairn vm disk detach web vms/web.data");
    refused(host, "image snap rm vms/web.data --all", "snapshot one of VM web");
    refused(host, "image rm vms/web.data", "snapshot one of VM web");
    assert_eq!(json(host, "vm snap ls web")[0]["detached"][0], "vms/web.data");
    refused(host, "vm snap rollback web one", "would overwrite image vms/web.data");
    sh(host, "cairn vm snap rollback web one --force");
    for image in ["vms/web", "vms/web.data", "vms/web.uefi"] {
        scatter(host, image, 1, 2, 8192);
    }
    sh(
        host,
        "cairn vm set web --memory 256MiB && cairn vm clone web copy && cairn image resize vms/web --size 9MiB",
    );
    assert_ne!(content(host, "copy", ""), before.0);

    // A rollback that ends after the first disk.
    let mut holder = Served::forced_on(host, "vms/web.data");
    refused(host, "vm snap rollback web one", "cannot start until");
    for line in ["vm start web", "vm snap create web two", "vm snap rm web one"] {
        refused(host, line, "cairn vm snap rollback web one");
    }
    holder.stop();
    sh(host, "cairn vm snap rollback web one");
    assert_eq!((content(host, "web", ""), lasting_hardware(host)), before);

    assert!(sh(host, "cairn vm template web && cairn vm clone web db").contains("linked clone"));
    for line in
        ["start web", "disk add web --size 1MiB", "disk resize web disk0 --size 1GiB", "set web --tpm on"]
    {
        refused(host, &format!("vm {line}"), "is a template");
    }
    assert_eq!(content(host, "db", ""), before.0);
    assert!(identity(host, "db").iter().zip(identity(host, "web")).all(|(new, old)| *new != old));
    refused(host, "vm rm web --disks", "has the clone vms/db");
    sh(host, "cairn vm rm db --disks && cairn vm rm copy --disks && cairn vm template web --undo");

    sh(host, "cairn pool set vms quota_objects 1");
    host.wait_for_health("POOL_FULL");
    for line in ["vm snap create web two", "image snap create vms/web@two"] {
        refused(host, line, "the pool has no space left: remove images or snapshots");
    }
    assert_eq!(column(&json(host, "vm snap ls web"), "name"), ["one"]);
    assert!(!sh(host, "cairn vm snap ls web").contains("UNUSABLE"));
    let listed = sh(host, "cairn image snap rm vms/web.data@one --force && cairn vm snap ls web");
    assert!(listed.contains("UNUSABLE: its part of vms/web.data is gone"), "{listed}");
    sh(host, "cairn vm rm web --disks && cairn image rm vms/web.data");
    assert!(!sh(host, "cairn image ls vms; cairn object ls vms").contains("web"));
    assert!(!sh(host, "cairn object ls vms").contains("cairn_vm."));
}

/// Counts on its first disk and then on its second, so the second is never ahead, and at most one behind.
const COUNTER: &str = "number=0; while true; do number=$((number+1))
  for disk in vda vdb; do printf '%-512s' $number | dd of=/dev/$disk conv=fsync 2>/dev/null; done; say boot $number
done";

#[test]
#[ignore = "takes two minutes"]
fn killed_snapshots_never_stop_a_guest_and_the_others_show_one_moment() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    create(host, "--net none --no-start", COUNTER);
    sh(
        host,
        "cairn image create vms/log --size 8MiB && cairn vm set web --attach vms/log && cairn vm start web",
    );
    let lines = console(host, "web");
    boot(&lines);
    let mut rng = Rng::new(1);
    for round in 0..12 {
        let begun = std::time::Instant::now();
        sh(host, &format!("cairn vm snap create web a{round}"));
        let waited = begun.elapsed();
        sh(host, &format!("cairn vm snap create web b{round}"));
        let delay = (begun.elapsed() - waited).mul_f64(rng.between(30, 100) as f64 / 100.0);
        host.shell(&format!(
            "timeout -s KILL {} cairn vm snap create web killed{round}",
            delay.as_secs_f64()
        ));
        // The first write may have ended before the kill.
        assert_ne!(boot(&lines), boot(&lines));
    }
    sh(host, "cairn vm snap create web last");
    let names = column(&json(host, "vm snap ls web"), "name");
    assert!(names.len() < 37, "no command was killed");
    for image in ["web", "log"] {
        assert_eq!(column(&json(host, &format!("image snap ls vms/{image}")), "snapshot"), names);
    }
    for name in names {
        let number = |image| sh(host, &format!("cairn image export vms/{image}@{name} - | head -c 512"));
        let [first, second] = ["web", "log"].map(|image| number(image).parse::<u64>().unwrap());
        assert!(first == second || first == second + 1, "{name}: {first} and {second}");
    }
    refused(host, "vm snap rollback web last", "stop it first");

    sh(host, "cairn vm schedule add web --every 5s --keep 5s");
    refused(host, "schedule add vms/log --every 1h", "VM web has a schedule");
    let scheduled =
        || column(&json(host, "vm snap ls web"), "name").into_iter().find(|it| it.starts_with("sched"));
    soon("a scheduled snapshot", || scheduled().is_some());
    let first = scheduled();
    soon("it is pruned", || scheduled() != first);
    assert!(sh(host, "cairn vm snap ls web").contains("last"));
}

/// Writes files, and answers as a guest agent does. It really freezes, and confirms that only after a key is pressed.
const AGENT: &str = r#"
/sbin/mke2fs -q -t ext4 /dev/vda && mount -t ext4 /dev/vda /disk
(while date >/disk/now; do say boot written; sleep 0.2; done) &
state=thawed; exec 3<>$(ls /dev/vport*p1)
while true; do
  read -r ask <&3 || { sleep 1; continue; }
  case $ask in
    *sync*) answer=$(echo "$ask" | tr -cd 0-9) ;;
    *status*) answer="\"$state\"" ;;
    *-freeze*) fsfreeze --freeze /disk; state=frozen answer=1; say frozen; read -r key ;;
    *thaw*) fsfreeze --unfreeze /disk; state=thawed answer=1; say thawed ;;
    *) answer='[{"ip-addresses": [{"ip-address": "192.0.2.7"}]}]' ;;
  esac
  echo "{\"return\": $answer}" >&3
done"#;

#[test]
#[ignore = "takes a minute"]
fn a_guest_that_a_killed_command_has_frozen_thaws() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    create(host, "--net none", AGENT);
    let (mut keys, lines) = terminal(host, "web");
    let has_said = |what: &str| lines.try_iter().any(|line| line.ends_with(what));
    soon("the agent answers", || sh(host, "cairn vm ls").contains("192.0.2.7"));
    kill_when(host, "vm snap create web one", || has_said("frozen"));
    keys.write_all(b"\n\n").unwrap();
    soon("the guest is thawed", || has_said("thawed"));
    boot(&lines);
    assert_eq!(json(host, "vm snap ls web")[0]["complete"], false);
    assert_eq!(json(host, "vm snap create web one")["frozen"], true);
}
