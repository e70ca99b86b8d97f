//! VMs in a cluster of `cairn up`.
//!
//! Needs: root, e2fsprogs, nftables, guests

use crate::containers::TEMPLATE;
use crate::harness::guest::write_system;
use crate::harness::vm::attach;
use crate::harness::{Cluster, SOON, soon, tools};
use crate::vms::{GUEST, next};

/// The command lines of all processes that work in the cluster's directory.
fn processes(cluster: &Cluster) -> Vec<String> {
    let all = std::fs::read_dir("/proc").unwrap().flatten();
    let lines = all.filter_map(|entry| std::fs::read_to_string(entry.path().join("cmdline")).ok());
    lines.filter(|line| line.contains(cluster.path(".cairn/").to_str().unwrap())).collect()
}

#[test]
fn a_vm_fails_over_moves_and_returns_on_one_machine() {
    let cluster = Cluster::up("1GiB");
    let kernel = write_system(&cluster.path("initramfs"), GUEST);
    let mut create: Vec<&str> =
        "vm create web --disk 1MiB --memory 128MiB --initrd initramfs".split(' ').collect();
    create.extend([
        "--kernel",
        kernel.to_str().unwrap(),
        "--append",
        "console=ttyS0 no_timer_check panic=-1 quiet",
    ]);
    cluster.ok(&create);
    let node = || {
        let vm = &cluster.json(&["vm", "ls"])[0];
        (vm["state"] == "started").then(|| vm["node"].as_str().unwrap().to_owned())
    };
    let console = || attach(cluster.command(&["vm", "console", "web"])).1;
    let (first, written) = (node().unwrap(), next(&console(), "synced"));

    cluster.ok(&["dev", "kill", &first]);
    cluster.refused(&["dev", "kill", &first], &format!("cairn dev start {first}"));
    soon("the VM runs elsewhere", || node().is_some_and(|node| node != first));
    assert!(next(&console(), "found") >= written);
    assert_eq!(cluster.status().unwrap()["osd"]["up"], 2);

    cluster.ok(&["dev", "start", &first]);
    cluster.wait_for("all is well", SOON, |status| status["health"]["status"] == "HEALTH_OK");
    let (second, lines) = (node().unwrap(), console());
    next(&lines, "synced");
    cluster.ok(&["vm", "migrate", "web"]);
    assert_ne!(node().unwrap(), second);
    let written = next(&console(), "synced");
    // The console from before the migration follows the guest.
    while next(&lines, "synced") <= written {}

    // SIGHUP ends only the agent, and the next one takes the VM over.
    let third = node().unwrap();
    let agent = cairn_conf::running(&cluster.path(&format!(".cairn/{third}/run/node.pid"))).unwrap().unwrap();
    let runners = || {
        processes(&cluster)
            .into_iter()
            .filter(|line| line.contains(&format!("/{third}/run/vm/")) && line.contains("vm\0run"))
            .collect::<Vec<_>>()
    };
    let before = runners();
    // So that a slow start of the agent causes no failover.
    cluster.ok(&["vm", "set", "web", "--restart", "never"]);
    agent.signal(rustix::process::Signal::HUP).unwrap();
    assert!(agent.wait(SOON).unwrap());
    cluster.ok(&["dev", "start", &third]);
    assert_eq!((runners(), 1), (before.clone(), before.len()));
    cluster.ok(&["vm", "set", "web", "--restart", "always"]);

    assert!(processes(&cluster).iter().any(|line| line.contains("vm\0run")));
    cluster.ok(&["down"]);
    assert_eq!(processes(&cluster), [""; 0]);
    cluster.ok(&["up", "--detach"]);
    soon("the VM returns", || node().is_some());
    assert!(next(&console(), "found") >= written);
    cluster.ok(&["down"]);
}

#[test]
fn a_guest_is_frozen_for_a_snapshot() {
    let cluster = Cluster::up("1GiB");
    let kernel = tools::cached("CAIRN_GUEST_KERNEL", "guest-kernel");
    let script = format!("cd \"$0\" && {TEMPLATE} && mkdir -p lib/modules && cp -r \"$1\" lib/modules/6.1");
    tools::succeed("sh", &["-c", &script, cluster.path("").to_str().unwrap(), kernel.to_str().unwrap()]);
    cluster.ok(&["vm", "kernel", "import", "--root", "."]);
    cluster.ok(&["vm", "create", "web", "--template", "tiny.tar.gz", "--disk", "32MiB", "--cpus", "1"]);
    soon("the agent reports", || cluster.json(&["vm", "top"])[0]["os"] == "Tiny 1");
    assert_eq!(cluster.json(&["vm", "snap", "create", "web", "a"])["frozen"], true);
    cluster.ok(&["down"]);
}

#[test]
fn a_vm_that_is_created_after_an_election_gets_the_same_processor() {
    let cluster = Cluster::up("1GiB");
    let processor_of = |name| {
        cluster.ok(&["vm", "create", name, "--disk", "1MiB", "--net", "none", "--no-start"]);
        cluster.json(&["vm", "show", name])["current"]["cpu"].take()
    };
    let before = processor_of("before");
    assert_eq!(before, "x86-64-v3");
    cluster.ok(&[
        "dev",
        "stop",
        &format!("mon.{}", cluster.status().unwrap()["mon"]["leader"].as_str().unwrap()),
    ]);
    assert_eq!(processor_of("after"), before);
}

/// Hides `erms` from QEMU's answers once the file `updated` exists, as an update of the microcode may. Without a
/// machine type it always does, as QEMU does with flags that it has withdrawn.
const QEMU_WRAPPER: &str = r#"#!/bin/bash
PATH=${0%/bin/*}/lib/bin:${PATH#*:}
[[ (-e ${0%/*}/updated || $* = *'-machine none'*) && $* = *'-qmp stdio'* ]] || exec qemu-system-x86_64 "$@"
qemu-system-x86_64 "$@" | sed 's/"erms": true/"erms": false/'
"#;

#[test]
fn a_vm_fails_over_after_an_update_has_taken_a_cpu_flag() {
    let cluster = Cluster::up("1GiB");
    // Outside /usr, the sandbox lets the wrapper run only what is in `lib` beside its directory.
    let prefix = tempfile::tempdir().unwrap();
    let copy = r#"chmod 755 "$0"; own=$(command -v qemu-system-x86_64); [[ $own == /usr/* ]] || cp -a "${own%/bin/*}" "$0/lib""#;
    tools::succeed("bash", &["-c", copy, prefix.path().to_str().unwrap()]);
    let (bin, wrapper) = (prefix.path().join("bin"), prefix.path().join("bin/qemu-system-x86_64"));
    let install = || {
        std::fs::write(&wrapper, QEMU_WRAPPER).unwrap();
        tools::succeed("chmod", &["755", wrapper.to_str().unwrap()]);
    };
    std::fs::create_dir(&bin).unwrap();
    install();
    // The first VM starts the agents, which inherit this path.
    let line = "vm create web --disk 1MiB --memory 64MiB --cpus 1 --net none --cpu-flag -smep";
    let mut create = cluster.command(&Vec::from_iter(line.split(' ')));
    create.env("PATH", format!("{}:{}", bin.display(), std::env::var("PATH").unwrap()));
    let output = tools::output(&mut create).unwrap();
    assert!(output.status.success(), "{output:?}");

    let run = |line: &str| cluster.ok(&Vec::from_iter(line.split(' ')));
    cluster.refused(&["vm", "set", "web", "--cpu-flag", "-smpe"], "no machine offers the CPU flag 'smpe'");
    let flags = || cluster.json(&["vm", "show", "web"])["current"]["cpu_flags"].to_string();
    soon("the guest has reported its flags", || flags().contains("erms") && !flags().contains("smep"));

    std::fs::write(bin.join("updated"), "").unwrap();
    install();
    soon("only a restart can move it", || {
        let stderr = cluster.run(&["vm", "migrate", "web"]).stderr;
        String::from_utf8_lossy(&stderr).contains("its guest has booted with CPU flags erms")
    });
    let node = || {
        let vm = &cluster.json(&["vm", "ls"])[0];
        (vm["state"] == "started").then(|| vm["node"].as_str().unwrap().to_owned())
    };
    let first = node().unwrap();
    run(&format!("dev kill {first}"));
    soon("it runs elsewhere without the flag", || {
        node().is_some_and(|node| node != first) && !flags().contains("erms")
    });
    assert_eq!(cluster.json(&["vm", "show", "web"])["pending"], serde_json::json!([]));
    run("vm migrate web");
}
