//! A running guest with UEFI, two disks and a TPM outlives its cluster.
//!
//! Needs: root, qemu-utils, e2fsprogs, nftables, guests

use super::backups::{back_up_changes, flip};
use super::*;
use crate::harness::SOON;
use crate::harness::guest::write_system;
use crate::harness::hosts::Hosts;
use crate::harness::vm::terminal;
use crate::harness::wait::next_of;
use std::io::Write;
use std::process::ChildStdin;
use std::sync::mpsc::Receiver;

/// The firmware's shell starts Linux. Only the first time, it adds a boot entry, which later starts try and name.
const STARTUP: &str = r"if exist fs0:\first then
bcfg boot add 0 fs0:\startup.nsh mine
rm -q fs0:\first
endif
fs0:\linux.efi initrd=\initrd console=ttyS0 quiet no_timer_check
";

/// Runs the lines of its console. `tpm` sends a command in hexadecimal digits, and prints the answer.
const GUEST: &str = r#"
tpm() { echo "$*" | xxd -r -p >/tmp/ask; exec 3<>/dev/tpm0; dd if=/tmp/ask >&3; dd count=1 <&3 | xxd -p -c 99; }
scatter() { for at in $(seq $1 $2 $3); do dd if=/dev/urandom of=/dev/vdb bs=4k count=1 seek=$at; done; sync; }
say ready; while read -r line; do say done $(eval "$line" 2>/dev/null); done"#;

/// An empty password. The commands are TPM2_NV_DefineSpace, _Write and _Read, for 8 bytes of the owner.
const AUTH: &str = "00000009 40000009 0000 00 0000";
const DEFINE: [&str; 2] = ["8002 0000002d 0000012a 40000001", "0000 000e 01500001 000b 00020002 0000 0008"];
const WRITE: &str = "8002 0000002b 00000137 40000001 01500001";
const READ: [&str; 2] = ["8002 00000023 0000014e 40000001 01500001", "0008 0000"];

struct Console(ChildStdin, Receiver<String>);

impl Console {
    fn of(host: &Host, firmware_says: &str) -> Console {
        let (keys, lines) = terminal(host, "web");
        let console = Console(keys, lines);
        console.wait_for(firmware_says);
        console.wait_for("guest: ready");
        console
    }

    fn wait_for(&self, start: &str) -> String {
        let mut seen = Vec::new();
        while let Ok(line) = next_of(&self.1, SOON) {
            match line.split_once(start) {
                Some((_, rest)) => return rest.trim().to_owned(),
                None if seen.len() < 200 => seen.push(line),
                None => break,
            }
        }
        panic!("no '{start}' in {seen:#?}")
    }

    fn run(&mut self, line: &str) -> String {
        writeln!(self.0, "{line}").unwrap();
        self.wait_for("guest: done")
    }

    /// What the guest sees of its data, its identity and its TPM.
    fn state(&mut self) -> String {
        let ids = "cat /sys/class/net/eth0/address /sys/class/dmi/id/product_uuid";
        self.run(&format!("head -c 64m /dev/vda | md5sum; md5sum /dev/vdb; {ids}; tpm {}", READ.join(AUTH)))
    }
}

#[test]
#[ignore = "takes minutes"]
fn a_running_guest_is_restored_into_a_new_cluster() {
    let hosts = Hosts::new(2);
    let [old, new] = hosts.all() else { unreachable!() };
    found_cluster(old);
    sh(old, "mkdir esp nas && cairn backup target add nas --path nas");
    std::fs::copy(write_system(&old.path("esp/initrd"), GUEST), old.path("esp/linux.efi")).unwrap();
    std::fs::write(old.path("esp/startup.nsh"), STARTUP.replace('\n', "\r\n")).unwrap();
    std::fs::write(old.path("esp/first"), "yes").unwrap();
    sh(
        old,
        "qemu-img convert fat:esp esp.raw &&
         cairn vm create web --from esp.raw --uefi --tpm on --memory 384MiB --cpus 1 --no-start &&
         cairn vm disk add web --size 64MiB && cairn vm start web",
    );
    let mut guest = Console::of(old, "bcfg: Add Boot");
    guest.run(&format!("tpm {}", DEFINE.join(AUTH)));
    json(old, "backup create web");
    guest.run(&format!("dd if=/dev/urandom of=/dev/vdb bs=1M count=16 conv=fsync; tpm {WRITE} {AUTH} 0008 1111111111111111 0000"));
    back_up_changes(old, 16 << 20);
    guest.run(&format!("scatter 3 32 16383; tpm {WRITE} {AUTH} 0008 0123456789abcdef 0000"));
    back_up_changes(old, 512 << 12);
    let (state, hardware) = (guest.state(), lasting_hardware(old));
    eprintln!("the guest has {state}");
    assert!(state.contains("0123456789abcdef") && state.contains(&identity(old, "web")[1]));
    guest.run("scatter 0 1 9");

    old.cut_power();
    std::fs::rename(old.path("nas"), new.path("nas")).unwrap();
    std::fs::remove_dir_all(old.path("cluster")).unwrap();
    flip(new);
    refused(new, "backup verify --path nas", "is damaged");
    flip(new);
    assert_eq!(json(new, "backup verify --path nas")["verified"], 3);
    found_cluster(new);
    json(new, "backup restore web --path nas --start");
    assert_eq!((Console::of(new, "\"mine\" from PciRoot").state(), lasting_hardware(new)), (state, hardware));
    json(new, "vm stop web");
}
