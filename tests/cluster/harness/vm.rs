//! VMs of a cluster, with the guests of `guest`.

use super::SOON;
use super::hosts::Host;
use super::wait::Wait;
use std::io::{BufRead, BufReader};
use std::process::{ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};

/// The process ids of a program on a machine, with their states, such as `T` for a stopped one.
pub fn processes(host: &Host, program: &str) -> Vec<(u32, char)> {
    let pids = Command::new("ip").args(["netns", "pids", &host.namespace]).output().unwrap().stdout;
    let pids = String::from_utf8(pids).unwrap();
    let found = pids.lines().filter_map(|pid| {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?.replace('\0', " ");
        let state = stat.rsplit_once(") ")?.1.chars().next()?;
        line.contains(program).then_some((pid.parse().ok()?, state))
    });
    found.collect()
}

/// Sends a signal to the only process of a program on a machine.
#[track_caller]
pub fn signal(host: &Host, program: &str, name: &str) {
    let found = processes(host, program);
    let [(pid, _)] = found[..] else { panic!("{program}: {found:?}") };
    assert!(Command::new("kill").args([name, &pid.to_string()]).status().unwrap().success());
}

/// How the only QEMU on a machine reaches its disks, in the words of `--disk-transport`.
#[track_caller]
pub fn transport(host: &Host) -> &'static str {
    let found = processes(host, "guest=");
    let [(pid, _)] = found[..] else { panic!("QEMU: {found:?}") };
    let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap();
    match (line.contains("vhost-user-blk-pci"), line.contains("virtio-blk-pci")) {
        (true, false) => "vhost-user",
        (false, true) => "nbd",
        _ => panic!("{line}"),
    }
}

/// What `cairn vm why` says.
pub fn why(host: &Host, vm: &str) -> Vec<String> {
    let steps = host.json(&["vm", "why", vm]);
    steps.as_array().unwrap().iter().map(|step| step["what"].as_str().unwrap().to_owned()).collect()
}

/// The lines of a guest's console. They begin with those that it has shown before.
pub fn console(host: &Host, vm: &str) -> Receiver<String> {
    terminal(host, vm).1
}

/// The keyboard and the lines of a guest's console.
pub fn terminal(host: &Host, vm: &str) -> (ChildStdin, Receiver<String>) {
    attach(host.command(&["vm", "console", vm]))
}

/// The same for a given `vm console`.
pub fn attach(mut command: Command) -> (ChildStdin, Receiver<String>) {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let keys = child.stdin.take().unwrap();
    let output = BufReader::new(child.stdout.take().unwrap());
    let (sender, lines) = channel();
    std::thread::spawn(move || {
        for line in output.split(b'\n').map_while(Result::ok) {
            let _ = sender.send(String::from_utf8_lossy(&line).trim().to_owned());
        }
        child.wait()
    });
    (keys, lines)
}

/// The start of the guest's kernel that runs now.
#[track_caller]
pub fn boot(lines: &Receiver<String>) -> String {
    while lines.try_recv().is_ok() {}
    let wait = Wait::begin();
    loop {
        let line = wait.receive(lines, SOON).unwrap();
        if let Some(boot) = line.strip_prefix("guest: boot ") {
            return boot.to_owned();
        }
    }
}
