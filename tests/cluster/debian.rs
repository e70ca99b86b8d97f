//! The package on three fresh Debian machines, with the commands of `docs/guide/machines.md`.
//!
//! Needs: root, qemu-utils, package

use crate::harness::debian::{Debian, package};
use crate::harness::hosts::{Host, Hosts};
use crate::harness::transcript::{self, words, writes};
use crate::harness::{SOON, is_clean, report_time, soon, tools};
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Most commands to a disk on each machine, without those that only look.
const COMMANDS_MAX: usize = 8;
const CHECKS: [&str; 2] = ["cairn health", "cairn status"];

/// What the document has in place of the test's own values.
const FSID: &str = "3f2a6c1e-8b1d-4a57-9c0e-5d2f7b8a9c10";
const RECOVERY_KEY: &str = "This is recovery key 5c81d0e7:\n\n    7f3a-…\n\n";
const TOKEN: &str = "cairn-join-1/…";
const NETWORKS: [(&str, &str); 2] = [("10.10.0.", "10.77.0."), ("10.20.0.", "10.78.0.")];

fn status(machine: &Debian) -> Option<Value> {
    serde_json::from_slice(&machine.run("cairn status --format json").stdout).ok()
}

fn is_settled(machine: &Debian) -> bool {
    let has_quorum = |status: &Value| status["mon"]["quorum"].as_array().is_some_and(|mons| mons.len() == 3);
    status(machine).is_some_and(|status| is_clean(&status) && has_quorum(&status))
}

/// Runs the commands of the document.
struct Reader<'a> {
    machines: Vec<Debian<'a>>,
    /// The join token that was printed last.
    token: String,
    served: Vec<Child>,
    commands: usize,
}

impl Reader<'_> {
    /// Runs a command as the document has it, and returns what it prints, in the words of the document.
    fn run(&mut self, machine: usize, command: &str, expected: &str) -> String {
        let mut own = command.replace(TOKEN, &self.token);
        for (shown, real) in NETWORKS {
            own = own.replace(shown, real);
        }
        let machine = &self.machines[machine];
        let said = if let Some(command) = own.strip_suffix(" &") {
            let mut child =
                machine.command(&format!("exec {command}")).stdout(Stdio::piped()).spawn().unwrap();
            let mut line = String::new();
            BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
            self.served.push(child);
            line
        } else if CHECKS.contains(&command) {
            let until = Instant::now() + SOON;
            loop {
                let said = self.shown(&String::from_utf8(machine.run(&own).stdout).unwrap());
                let is_done = if writes() { is_settled(machine) } else { words(&said) == words(expected) };
                if is_done || Instant::now() > until {
                    return said;
                }
                sleep(Duration::from_millis(300));
            }
        } else {
            machine.ok(&own)
        };
        self.commands += 1;
        if said.starts_with("cairn-join-1/") {
            self.token = said.trim().to_owned();
        }
        self.shown(&said)
    }

    fn shown(&self, said: &str) -> String {
        let fsid = self.machines[0].ok("sed -n 's/^fsid = \"\\(.*\\)\"/\\1/p' /etc/cairn/cairn.toml");
        let mut said = said.replace(fsid.trim(), FSID);
        if let Some((_, rest)) = said.split_once("It is not shown again.") {
            said = format!("{RECOVERY_KEY}It is not shown again.{rest}");
        }
        if !self.token.is_empty() {
            said = said.replace(&self.token, TOKEN);
        }
        for (shown, real) in NETWORKS {
            said = said.replace(real, shown);
        }
        said
    }
}

/// The process of the node agent and of each daemon.
fn pids(machine: &Debian) -> BTreeMap<String, String> {
    let said =
        machine.ok("cd /var/lib/cairn/run && for f in $(ls | grep pid$); do echo ${f%.pid} $(cat $f); done");
    said.lines()
        .filter_map(|line| line.split_once(' '))
        .map(|(name, pid)| (name.into(), pid.into()))
        .collect()
}

#[test]
fn three_machines_of_the_document_have_a_disk_each_and_survive_the_package() {
    let hosts = Hosts::new(3);
    let package = package(&hosts.all()[0]);
    let packages = package.parent().unwrap().to_owned();
    let lintian = std::thread::spawn(move || {
        let mut lintian = Command::new("lintian");
        // To format each man page takes minutes. `./test --long package` does it.
        if std::env::var_os("CAIRN_LINT_MANUAL").is_none() {
            lintian.args(["--dont-check-part", "documentation/manual"]);
        }
        let output =
            lintian.args(["--allow-root", "--fail-on", "error,warning"]).arg(package).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    });
    let install = "dpkg --install /mnt/*.deb";
    let boot = |host| {
        let machine = Debian::boot(host, &packages);
        machine.ok(install);
        machine
    };
    let machines: Vec<Debian> = std::thread::scope(|scope| {
        let booting: Vec<_> = hosts.all().iter().map(|host: &Host| scope.spawn(move || boot(host))).collect();
        booting.into_iter().map(|machine| machine.join().unwrap()).collect()
    });
    lintian.join().unwrap();
    let notices = machines[0].ok("zcat /usr/share/doc/cairn/third-party-notices.gz");
    for notice in
        ["==== redb ", "==== libmimalloc-sys ", "Microsoft Corporation", "Copyright (c) Tokio Contributors"]
    {
        assert!(notices.contains(notice), "the notices lack {notice}");
    }

    let mut reader = Reader { machines, token: String::new(), served: Vec::new(), commands: 0 };
    let begun = Instant::now();
    transcript::read("docs/guide/machines.md", |machine, command, expected| {
        reader.run(machine, command, expected)
    });
    report_time("from the first command to a disk on each of three machines", begun.elapsed());
    assert!(reader.commands <= COMMANDS_MAX, "{} commands", reader.commands);
    let Reader { machines, mut served, .. } = reader;
    assert_eq!(served.len(), machines.len());
    for (n, machine) in machines.iter().enumerate() {
        let socket = machine.path(&format!("/run/disk{}.sock", n + 1));
        let script = ["-f", "raw", "-c", "write -P 7 1M 1M", "-c", "read -P 7 1M 1M"];
        let said =
            tools::succeed("qemu-io", &[&script[..], &[&format!("nbd+unix:///?socket={socket}")]].concat());
        assert!(said.contains("read 1048576/1048576") && !said.contains("failed"), "{said}");
    }

    // An upgrade replaces the agent and leaves the daemons running.
    let [first, second, third] = &machines[..] else { panic!() };
    let before = pids(second);
    assert_eq!(before.len(), 4, "{before:?}");
    second.ok(install);
    soon("the agent runs the new program", || {
        second.ok(&format!("readlink /proc/{}/exe", before["node"])) == "/usr/bin/cairn\n"
    });
    soon("all processes are the same", || pids(second) == before);

    // Without the package there are no daemons. With it they come back.
    third.ok("dpkg --remove cairn");
    assert_eq!(pids(third).len(), 0);
    third.ok(install);
    soon("all is clean again", || is_settled(first));
    let purged = third.run("dpkg --purge cairn");
    assert!(String::from_utf8_lossy(&purged.stderr).contains("stay in /var/lib/cairn"), "{purged:?}");
    third.ok("test -e /var/lib/cairn/node.toml && test -e /var/lib/cairn/osd.2/store");
    served.iter_mut().for_each(|child| _ = child.kill());
}
