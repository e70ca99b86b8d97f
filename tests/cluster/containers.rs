//! Containers, and what cairn knows of a guest. The template has only busybox.
//!
//! Needs: root, e2fsprogs, nftables, guests

use crate::harness::hosts::Host;
use crate::harness::vm::terminal;
use crate::harness::wait::next_of;
use crate::harness::{SOON, soon, tools};
use crate::vm_host::{one_machine, sh};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

pub const TEMPLATE: &str = r#"mkdir -p root/bin root/sbin root/etc && cp "$(command -v busybox)" root/bin &&
    for name in bin/sh sbin/init; do ln -s /bin/busybox root/$name; done &&
    echo '::shutdown:/bin/busybox umount -ar' >root/etc/inittab && echo 'PRETTY_NAME="Tiny 1"' >root/etc/os-release &&
    tar -czf tiny.tar.gz -C root ."#;

/// The JSON of a command, or null if it fails.
pub fn read(host: &Host, command: &str) -> Value {
    serde_json::from_slice(&host.shell(&format!("cairn {command} --format json")).stdout).unwrap_or_default()
}

/// The reasons for the outages of `vm NAME` or `node NAME`, the newest first.
pub fn outages(host: &Host, subject: &str) -> Vec<String> {
    let history = read(host, &subject.replace(' ', " history "));
    let down = history["events"].as_array().into_iter().flatten().filter(|event| event["state"] == "down");
    down.map(|event| event["reason"].as_str().unwrap().to_owned()).collect()
}

/// Types a command at the console, and returns its output as one line. `then` follows it.
fn typed(host: &Host, command: &str, then: &str) -> String {
    let (mut keys, lines) = terminal(host, "web");
    while !next_of(&lines, SOON).unwrap().contains("built-in commands") {}
    writeln!(keys, "echo; echo said: $({command}); {then}").unwrap();
    loop {
        if let Some(said) = next_of(&lines, SOON).unwrap().strip_prefix("said: ") {
            return said.to_owned();
        }
    }
}

/// Types lower-case letters on the screen of `web`, as the web UI does (RFC 6143).
pub fn type_on_screen(host: &Host, line: &str) {
    let mut screen = UnixStream::connect(host.path(&sh(host, "find cluster -type s -name vnc"))).unwrap();
    // The version, no authentication, and a shared screen.
    for (expected, answer) in [(12, &b"RFB 003.008\n"[..]), (2, &[1]), (4, &[1])] {
        screen.read_exact(&mut vec![0; expected]).unwrap();
        screen.write_all(answer).unwrap();
    }
    for [high, low] in line.bytes().map(|letter| [0, letter]).chain([[0xff, 0x0d]]) {
        screen.write_all(&[1, 0].map(|is_down| [4, is_down, 0, 0, 0, 0, high, low]).concat()).unwrap();
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn import_kernel(host: &Host) {
    let kernel = tools::cached("CAIRN_GUEST_KERNEL", "guest-kernel");
    sh(host, &format!("mkdir -p lib/modules && cp -r {} lib/modules/6.1 && mkdir boot", kernel.display()));
    sh(host, "mv lib/modules/6.1/vmlinuz boot/vmlinuz-6.1 && cairn vm kernel import --root .");
}

#[test]
fn a_container_of_proxmox_keeps_its_identity() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    import_kernel(host);
    let config = concat!(env!("CARGO_MANIFEST_DIR"), "/crates/files/tests/samples/pct.conf");
    sh(
        host,
        &format!(
            "{TEMPLATE} && echo mine >root/etc/machine-id && install -D {config} dump/etc/vzdump/pct.conf"
        ),
    );
    sh(
        host,
        "truncate -s 1G root/lastlog && tar --sparse -czf vzdump.tar.gz -C dump ./etc/vzdump/pct.conf -C ../root .",
    );
    sh(host, "cairn vm import vzdump.tar.gz --name web --bridge user --start");
    assert_eq!(typed(host, "cat /etc/machine-id /sys/class/net/eth0/address", ":"), "mine bc:24:11:00:00:01");
}

#[test]
fn an_unprivileged_container_owns_its_files() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    import_kernel(host);
    // A capability of version 3, for the namespace whose root is 100000.
    let capability = r"\1\0\0\3\0\40\0\0\0\0\0\0\0\0\0\0\0\0\0\0\240\206\1\0";
    sh(
        host,
        &format!(
            "{TEMPLATE} && printf 'root:x:0:0::/:/bin/sh\\ndb:x:70:71::/:/bin/sh\\n' >root/etc/passwd &&
            mkdir -m 700 root/db && echo rows >'root/db/a b' && touch 'root/db/new\nline' && cp root/bin/busybox root/bin/ping &&
            chown -hR 100000:100000 root && chown -R 100070:100071 root/db && chmod 4755 root/bin/ping &&
            mkfs.ext4 -q -O mmp -E root_owner=100000:100000 -d root volume 32M && printf '{capability}' >capability &&
            debugfs -w -R 'ea_set -f capability /bin/ping security.capability' volume &&
            cairn image import volume vms/vm-101-disk-0 --raw &&
            printf 'hostname: web\\nmemory: 256\\nunprivileged: 1\\nrootfs: cairn-vms:vm-101-disk-0,size=32M\\n' >101.conf"
        ),
    );
    sh(
        host,
        "cairn vm import 101.conf --dry-run && cairn vm import 101.conf && cairn image export vms/web mapped",
    );
    assert!(
        sh(host, "e2fsck -fn mapped >&2 && debugfs -R 'ea_list /bin/ping' mapped")
            .contains("(20) = 01 00 00 02 00 20")
    );
    sh(host, "cairn image export vms/vm-101-disk-0 - | cmp - volume && cairn vm start web");
    let read = "PATH=/run/cairn/bin; stat -c %u:%g:%a / /bin/ping /db/new*; su db -c 'read -r it </db/a\\ b; echo $it'";
    assert_eq!(typed(host, read, ":"), "0:0:755 0:0:4755 70:71:644 rows");
}

#[test]
fn a_container_is_set_up_measured_and_restarted_after_a_panic() {
    let hosts = one_machine();
    let (host, neighbour) = (&hosts.all()[0], hosts.connect_guests());
    let key = |name: &str| format!("ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAI{} {name}", "A".repeat(43));
    sh(host, &format!("{TEMPLATE} && echo {} >ann && echo {} >bob", key("ann"), key("bob")));
    import_kernel(host);
    host.refused(&["vm", "create", "web", "--template", "ann"], "not a tar archive");
    host.refused(
        &["vm", "create", "web", "--template", "tiny.tar.gz", "--container-kernel", "5"],
        "only 6.1",
    );
    sh(host, "cairn image import tiny.tar.gz vms/tiny --raw");
    sh(
        host,
        "cairn vm create web --template vms/tiny --disk 32MiB --memory 192MiB --cpus 1 --net bridge=br0 --net user \
         --ip 10.99.0.7/24 --allow-source 10.99.0.9 --ssh-key ann",
    );

    host.refused(&["vm", "disk", "detach", "web", "disk1"], "the modules of its kernel");
    host.refused(&["vm", "disk", "set", "web", "disk0", "--bus", "sata"], "it must use virtio");
    host.refused(&["vm", "disk", "detach", "web", "disk0"], "stop the container");

    let guest = || read(host, "vm top")[0].clone();
    soon("the agent reports", || guest()["addresses"][1] == "10.0.2.15");
    assert!(host.ok(&["vm", "ls"]).contains("10.99.0.7"));
    assert_eq!(guest()["os"], "Tiny 1");
    soon("its load is measured", || {
        neighbour.reaches("10.99.0.7")
            && ["cpu_percent", "net_in_bytes_per_s"].iter().all(|it| guest()[it].as_f64() > Some(0.0))
    });
    assert_eq!(host.json(&["vm", "snap", "create", "web", "a"])["frozen"], true);
    soon("the screen has a shell", || {
        type_on_screen(host, "busybox ip address add 10.99.0.9 dev eth0");
        neighbour.reaches("10.99.0.9")
    });

    sh(
        host,
        "cairn vm set web --ip 10.99.0.8/24 --ssh-key bob && cairn vm disk resize web disk0 --size 64MiB",
    );
    let panic = "echo own >>/root/.ssh/authorized_keys; sync; sleep 1; echo c >/proc/sysrq-trigger";
    assert_eq!(typed(host, "hostname; cat /root/.ssh/authorized_keys", panic), format!("web {}", key("ann")));
    soon("it has restarted with its new address", || neighbour.reaches("10.99.0.8"));
    assert_eq!(outages(host, "vm web"), ["its kernel has panicked"]);
    sh(host, "grep 'console: .*sysrq triggered crash' cluster/log/vm.web.log");
    let said = typed(host, "cat /root/.ssh/authorized_keys; [ $(stat -fc %b /) -gt 8192 ] && echo grown", "");
    assert_eq!(said, format!("own {} grown", key("bob")));

    assert_eq!(host.json(&["vm", "shutdown", "web"])["power_cut"], false);
    assert_eq!(
        host.json(&["vm", "rm", "web", "--disks", "--force"])["images"],
        json!(["vms/web"]),
        "the kernel is shared"
    );
}
