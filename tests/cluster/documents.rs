//! The commands in the documents for new users must work as described.
//!
//! Needs: qemu-utils

use crate::harness::{Cluster, soon};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};

#[allow(dead_code, reason = "its `main`")]
#[path = "../../crates/client/examples/object_and_image.rs"]
mod object_and_image;

fn document(name: &str) -> String {
    std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(name)).unwrap()
}

/// The code lines of a section, which are indented by four spaces.
fn code(document: &str, section: &str) -> Vec<String> {
    let lines = document.lines().skip_while(|line| *line != section).skip(1);
    let lines = lines.take_while(|line| !line.starts_with('#'));
    let code: Vec<String> = lines.filter_map(|line| line.strip_prefix("    ")).map(str::to_owned).collect();
    assert!(!code.is_empty(), "there is no code in '{section}'");
    code
}

/// Runs a script in the cluster's directory, with `cairn` in the path.
fn shell(cluster: &Cluster, script: &str) -> Command {
    let programs = Path::new(env!("CARGO_BIN_EXE_cairn")).parent().unwrap();
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
    let mut command = Command::new("bash");
    command.args(["-c", script]).current_dir(cluster.path("")).env("PATH", path).env_remove("CAIRN_CONF");
    command
}

/// A process that is killed when the test ends, even if it fails.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn start(cluster: &Cluster, command: &str) -> Running {
    Running(shell(cluster, &format!("exec {command}")).stdout(Stdio::null()).spawn().unwrap())
}

fn run(cluster: &Cluster, script: &str) -> Output {
    shell(cluster, script).output().unwrap()
}

#[track_caller]
fn ok(cluster: &Cluster, script: &str) -> String {
    let output = run(cluster, script);
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn the_disk_of_the_readme_is_made_served_filled_and_survives_a_kill() {
    let cluster = Cluster::up("2GiB");
    ok(
        &cluster,
        "qemu-img create -q -f qcow2 debian.qcow2 64M && qemu-io -c 'write -P 5 1M 8M' debian.qcow2",
    );
    let socket = cluster.path("disk.sock");
    let mut served = None;
    let mut ran = 0;
    for line in code(&document("README.md"), "## A disk") {
        let line = line.replace("/tmp/disk.sock", socket.to_str().unwrap());
        if line.starts_with("cairn nbd serve") {
            served = Some(start(&cluster, &line));
            soon("it is served", || socket.exists());
        } else if let Some((_, drive)) = line.split_once("-drive file=") {
            // Check the disk that the guest would get, without starting a guest.
            let uri = drive.split(',').next().unwrap();
            let info = ok(&cluster, &format!("qemu-img info '{uri}'"));
            assert!(info.contains("10 GiB"), "{info}");
        } else {
            for command in line.split("; ") {
                match command {
                    "cairn health" => {
                        soon("a dead OSD is told", || run(&cluster, command).status.code() == Some(3))
                    }
                    // It runs until it is stopped.
                    "cairn watch" => {
                        assert_eq!(run(&cluster, "timeout 2 cairn watch").status.code(), Some(124))
                    }
                    command => _ = ok(&cluster, command),
                }
            }
        }
        ran += 1;
    }
    assert!(ran >= 7);
    let read = ok(
        &cluster,
        &format!("qemu-io -r -f raw -c 'read -P 5 1M 8M' 'nbd+unix:///?socket={}'", socket.display()),
    );
    assert!(read.contains("read 8388608/8388608") && !read.contains("failed"), "{read}");
    assert!(served.is_some());
}

// Needs: root, e2fsprogs, nftables, guests
#[test]
fn the_failover_of_the_readme_kills_the_node_of_the_vm() {
    let cluster = Cluster::up("1GiB");
    ok(&cluster, "qemu-img create -q -f qcow2 debian.qcow2 64M");
    let lines = code(&document("README.md"), "## A failover");
    ok(&cluster, &lines[0]);
    let vm = || cluster.json(&["vm", "ls"])[0].clone();
    if vm()["node"] == "n1" {
        cluster.ok(&["vm", "migrate", "web"]);
    }
    let first = vm()["node"].as_str().unwrap().to_owned();
    let said = ok(&cluster, &format!("set -e\n{}", lines[1..lines.len() - 1].join("\n")));
    assert!(said.starts_with(&format!("{first} is killed")), "{said}");
    soon("the VM runs elsewhere", || vm()["node"] != first && vm()["state"] == "started");
}

// Needs: nbd
#[test]
fn the_client_example_and_nbd_over_tls_work_as_documented() {
    let cluster = Cluster::small("1GiB");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(object_and_image::run(&cluster.path(".cairn/cairn.toml"))).unwrap();

    cluster.ok(&["image", "create", "vms/disk", "--size", "1GiB"]);
    let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let text = document("docs/guide/nbd.md").replace("10809", &port.to_string());
    let scripts: Vec<&str> =
        text.split("```").skip(1).step_by(2).filter_map(|code| code.strip_prefix("sh\n")).collect();
    let [serve, look] = scripts[..] else { panic!("{scripts:?}") };
    let _served = start(&cluster, serve);
    soon("it is served", || TcpStream::connect(("127.0.0.1", port)).is_ok());
    let by_name = look.replace("export=vms/disk", "export=disk").replace("mkdir", "mkdir -p");
    for script in [look, &by_name] {
        let info = ok(&cluster, script);
        assert!(info.contains("1 GiB"), "{info}");
    }
}

// Needs: fio
#[test]
fn the_parts_of_the_readme_run_by_themselves() {
    let cluster = Cluster::new();
    let map = Path::new(env!("CARGO_MANIFEST_DIR")).join("crates/crush/tests/data/text/random-1.txt");
    std::fs::copy(map, cluster.path("map.txt")).unwrap();
    let lines = code(&document("README.md"), "## The parts by themselves");
    assert!(lines.len() >= 4);
    for line in lines {
        let command = line.split("   #").next().unwrap().trim();
        // Run it for a short time only, to see that it works.
        let quick = if command.starts_with("cairn store bench") { "--runtime 100ms --rounds 1" } else { "" };
        ok(&cluster, &format!("{} {quick}", command.replace("4GiB", "512MiB")));
    }
}
