//! The hardware of a running guest changes. The guest says what it sees.
//!
//! Needs: root, e2fsprogs, nftables, guests

use crate::harness::hosts::{Host, Hosts};
use crate::harness::vm::{boot, console, signal, terminal, transport};
use crate::harness::wait::next_of;
use crate::harness::{SOON, cd, soon};
use crate::vm_host::{create, one_machine, sh, shown};
use serde_json::json;
use std::io::Write;
use std::process::ChildStdin;
use std::sync::mpsc::Receiver;

/// Runs each line from its console. `dev` finds a disk by its serial number, and `card` a card by its last byte.
const GUEST: &str = r#"
dmesg -n 1; stty -echo
dev() { echo /dev/$(grep -lx $1 /sys/block/vd*/serial | cut -d/ -f4); }
disks() { for d in /sys/block/vd*; do echo $(cat $d/serial)=$(($(cat $d/size) / 2048)); done | sort; }
card() { grep -l 02:00:00:00:00:$1 /sys/class/net/*/address | cut -d/ -f5; }
places() { for d in /sys/bus/pci/devices/*; do echo ${d##*/}=$(cat $d/device); done; }
put() { printf '%-512s' $3 | dd of=$(dev $1) seek=$2 oflag=direct conv=fsync 2>/dev/null; }
get() { dd if=$(dev $1) skip=$2 count=1 iflag=direct 2>/dev/null | tr -d ' \0'; echo; }
tpm() { echo $1 | xxd -r -p >/tmp/c; { dd if=/tmp/c >&3; dd count=1 <&3 | xxd -p -c 256; } 3<>/dev/tpm0 2>/dev/null; }
say ready
while read -r line; do say answer $(eval "$line" 2>&1); done
"#;

/// The VM `web`, on the machine where it runs.
struct Guest<'a> {
    host: &'a Host,
    keys: ChildStdin,
    lines: Receiver<String>,
}

impl<'a> Guest<'a> {
    fn create(hosts: &'a Hosts, options: &str) -> Self {
        create(&hosts.all()[0], options, GUEST);
        Guest::find(hosts, &hosts.all()[0]).booted()
    }

    fn find(hosts: &'a Hosts, asked: &Host) -> Self {
        let node = shown(asked)["node"].clone();
        let host = hosts.all().iter().find(|host| node == host.name.as_str()).unwrap();
        let (keys, lines) = terminal(host, "web");
        Guest { host, keys, lines }
    }

    fn booted(self) -> Self {
        says(&self.lines, "guest: ready");
        self
    }

    #[track_caller]
    fn ask(&self, command: &str) -> String {
        writeln!(&self.keys, "{command}").unwrap();
        says(&self.lines, "guest: answer")
    }

    #[track_caller]
    fn sees(&self, command: &str, expected: &str) {
        soon(&format!("`{command}` gives '{expected}'"), || {
            let seen = self.ask(command);
            println!("{seen}");
            seen == expected
        });
    }

    /// Runs a subcommand of `cairn vm`, which must leave nothing pending.
    #[track_caller]
    fn live(&self, command: &str) {
        let said = sh(self.host, &format!("cairn vm {command}"));
        assert_eq!(shown(self.host)["pending"], json!([]), "{command}: {said}");
    }

    fn migrate(self, hosts: &'a Hosts) -> Self {
        sh(self.host, "cairn vm migrate web");
        Guest::find(hosts, self.host)
    }

    fn fail_over(self, hosts: &'a Hosts) -> Self {
        self.host.switch_off();
        let other = hosts.all().iter().find(|host| host.name != self.host.name).unwrap();
        soon("the VM runs elsewhere", || {
            let vm = shown(other);
            vm["state"] == "started" && vm["node"] != self.host.name.as_str()
        });
        Guest::find(hosts, other).booted()
    }

    /// Runs a command of the TPM with an empty password. Returns what follows the code for success.
    #[track_caller]
    fn tpm(&self, code_and_handles: &str, parameters: &str) -> String {
        let body = format!("{code_and_handles} 00000009 40000009 0000 00 0000 {parameters}").replace(' ', "");
        let answer = self.ask(&format!("tpm 8002{:08x}{body}", 6 + body.len() / 2));
        assert_eq!(answer.get(12..20), Some("00000000"), "{answer}");
        answer[20..].to_owned()
    }
}

#[track_caller]
fn says(lines: &Receiver<String>, what: &str) -> String {
    loop {
        if let Some((_, rest)) = next_of(lines, SOON).expect(what).split_once(what) {
            return rest.trim().to_owned();
        }
    }
}

#[test]
fn a_running_guest_gets_a_disk_and_the_rest_is_pending() {
    let hosts = one_machine();
    let guest = Guest::create(&hosts, "--net none --tpm on");
    let host = guest.host;
    guest.live("disk add web --size 2MiB");
    guest.live("disk resize web disk1 --size +1MiB");
    guest.sees("disks", "disk0=8 disk1=3");
    guest.tpm(NV_DEFINE, FOUR_BYTES);
    assert!(host.run(&["image", "export", "vms/web.tpm", "-"]).stdout.starts_with(b"cairnTPM"));
    for (command, why) in [
        ("disk resize web disk1 --size 1MiB", "can only grow"),
        ("disk detach web disk7", "has no disk7"),
        ("cd eject web disk0", "not a CD"),
        ("net add web --net user,vlan=7", "needs a bridge"),
        ("rename web shop", "stop it first"),
    ] {
        host.refused(&["vm"].into_iter().chain(command.split(' ')).collect::<Vec<_>>(), why);
    }
    assert_eq!(guest.ask("grep -ow avx2 /proc/cpuinfo"), "avx2", "the best level of the emulator");
    sh(host, "cairn vm set web --cpus 2");
    let vm = shown(host);
    assert_eq!(
        json!([vm["cpus"], vm["next"]["cpus"], vm["pending"]]),
        json!([1, 2, ["processors from 1 to 2"]])
    );
    guest.live("set web --revert");
    guest.live("disk detach web vms/web.disk1");
    guest.sees("disks", "disk0=8");
    sh(host, "cairn vm stop web");
    for (change, lacks) in [
        ("set web --memory 8TiB", "MiB of free memory"),
        ("set web --memory 128MiB --machine-type pc-q35-99.0", "QEMU machine type pc-q35-99.0"),
        ("net add web --net bridge=br9", "a bridge br9"),
    ] {
        let said = sh(host, &format!("cairn vm {change}"));
        assert!(said.contains("It cannot start now") && said.contains(lacks), "{said}");
    }
    sh(host, "cairn vm net rm web net0");
    assert!(host.json(&["vm", "set", "web", "--machine-type", "pc-q35-7.2"])["warning"].is_null());
    sh(host, "cairn image rm vms/web.disk1 && cairn vm rename web shop && cairn vm rm shop --disks");
    assert_eq!(host.json(&["image", "ls"]), json!([]));
}

#[test]
#[ignore = "takes a minute: ./test --long hardware"]
fn new_hardware_on_vhost_migrates_and_fails_over() {
    migrates_and_fails_over("vhost-user");
}

#[test]
#[ignore = "takes a minute: ./test --long hardware"]
fn new_hardware_on_nbd_migrates_and_fails_over() {
    migrates_and_fails_over("nbd");
}

fn migrates_and_fails_over(chosen: &str) {
    let hosts = Hosts::with_cluster(3, "1GiB");
    let neighbour = hosts.connect_guests();
    let guest = Guest::create(&hosts, &format!("--net user --disk-transport {chosen}"));
    assert_eq!(transport(guest.host), chosen);
    guest.live("disk add web --size 1MiB");
    guest.live("disk add web --size 2MiB");
    sh(guest.host, "cairn image resize vms/web.disk2 --size 4MiB");
    guest.sees("disks", "disk0=8 disk1=1 disk2=4");
    guest.ask("put disk2 8000 grown");
    // These leave gaps.
    guest.live("disk detach web disk1");
    guest.live("net add web --net bridge=br0,mac=02:00:00:00:00:07");
    guest.live("net rm web net0");
    guest.live("net set web net1 --net bridge=br0,mtu=1400");
    guest.sees("cat /sys/class/net/$(card 07)/mtu", "1400");
    guest.ask("ip address add 10.99.0.2/24 dev $(card 07); ip link set $(card 07) up");
    soon("the new card answers", || neighbour.reaches("10.99.0.2"));
    let said = sh(guest.host, "cairn vm net set web net1 --net bridge=br1,mtu=1400");
    assert!(said.contains("its machine has no bridge br1"), "{said}");
    sh(guest.host, "ip link add br1 up type bridge");
    guest.live("net set web net1 --net bridge=br1,mtu=1400");
    assert!(!neighbour.reaches("10.99.0.2"));
    guest.live("net set web net1 --net bridge=br0,mtu=1400");
    let places = guest.ask("places");

    sh(guest.host, "cairn vm set web --cpus 2 --memory 192MiB && cairn vm pause web");
    let guest = guest.migrate(&hosts);
    sh(guest.host, "cairn vm disk resize web disk2 --size 6MiB");
    let guest = guest.migrate(&hosts);
    sh(guest.host, "cairn vm resume web");
    guest.sees("disks; get disk2 8000; nproc", "disk0=8 disk2=6 grown 1");
    assert_eq!(shown(guest.host)["cpus"], 1);
    soon("the card answers on the new machine", || neighbour.reaches("10.99.0.2"));
    guest.ask("put disk2 12000 moved");

    // The machine is lost in the middle of a change: its QEMU never plugs the disk in.
    signal(guest.host, "guest=web", "-STOP");
    let mut cut = guest.host.command(&["vm", "disk", "add", "web", "--size", "5MiB"]).spawn().unwrap();
    soon("the change has begun", || shown(guest.host)["pending"].to_string().contains("add disk1"));
    let guest = guest.fail_over(&hosts);
    assert!(!cut.wait().unwrap().success());
    assert_eq!(
        guest.ask("disks; get disk2 8000; get disk2 12000; nproc"),
        "disk0=8 disk1=5 disk2=6 grown moved 2"
    );
    guest.live("disk detach web disk1");
    assert_eq!(guest.ask("places"), places);
}

#[test]
#[ignore = "takes a minute: ./test --long hardware"]
fn a_disk_moves_to_another_pool_under_writes_and_across_a_failover() {
    let hosts = Hosts::with_cluster(3, "1GiB");
    let guest = Guest::create(&hosts, "--net none");
    let image = |guest: &Guest| shown(guest.host)["disks"][0]["image"].clone();
    sh(guest.host, "cairn pool create fast --pg-num 4");
    guest.live("disk set web disk0 --iops 200");
    // It writes the same to a file in its memory.
    guest.ask("head -c 8388608 /dev/urandom >/tmp/d; dd if=/tmp/d of=/dev/vda bs=1M oflag=direct");
    guest.ask("(until [ -e /tmp/end ]; do n=$((RANDOM / 2)); dd if=/dev/urandom of=/tmp/d seek=$n count=1 conv=notrunc; \
               dd if=/tmp/d of=/dev/vda skip=$n seek=$n count=1 oflag=direct; done; rm /tmp/end) >/dev/null 2>&1 &");
    guest.live("disk move web disk0 --pool fast");
    guest.ask("touch /tmp/end; while [ -e /tmp/end ]; do sleep 0.1; done");
    let sum = guest.ask("md5sum </tmp/d | cut -c-32");
    let sum_of = |guest: &Guest, image: &str| {
        sh(guest.host, &format!("cairn image export {image} - | md5sum | cut -c-32"))
    };
    assert_eq!((image(&guest), &sum_of(&guest, "fast/web")), (json!("fast/web"), &sum));
    sh(guest.host, "cairn image rm vms/web");
    guest.live("disk resize web disk0 --size 8TiB");
    guest.sees("disks", "disk0=8388608");

    // Now its copy takes long enough to be cut, and outlasts a boot and a migration.
    let begin = |guest: &Guest| {
        let command =
            guest.host.command(&["vm", "disk", "move", "web", "disk0", "--pool", "vms"]).spawn().unwrap();
        soon("the copy has begun", || shown(guest.host)["moved_percent"].is_number());
        command
    };
    let mut cut = begin(&guest);
    let guest = guest.fail_over(&hosts);
    assert!(!cut.wait().unwrap().success());
    assert_eq!(guest.ask("head -c 8388608 /dev/vda | md5sum | cut -c-32"), sum);
    soon("the copy begins again", || shown(guest.host)["moved_percent"].is_number());
    let guest = guest.migrate(&hosts);
    guest.live("disk move web disk0 --cancel");
    assert_eq!(image(&guest), "fast/web");

    sh(guest.host, "cairn vm stop web && cairn image resize fast/web --size 8MiB --allow-shrink --force");
    guest.live("disk move web disk0 --pool vms");
    assert_eq!((image(&guest), sum_of(&guest, "vms/web")), (json!("vms/web"), sum));
}

// Commands of TPM 2.0, with the handles of the owner and of an index.
const NV_DEFINE: &str = "0000012a 40000001";
const NV_WRITE: &str = "00000137 40000001 01000001";
const NV_READ: &str = "0000014e 40000001 01000001";
const PCR_16_EXTEND: &str = "00000182 00000010";
/// That index, for the owner to read and write.
const FOUR_BYTES: &str = "0000 000e 01000001 000b 00020002 0000 0004";

#[test]
#[ignore = "takes a minute: ./test --long hardware"]
fn a_tpm_keeps_its_state_through_migration_and_failover() {
    let hosts = Hosts::with_cluster(3, "1GiB");
    let guest = Guest::create(&hosts, "--net none --tpm on");
    let stored = |guest: &Guest| guest.tpm(NV_READ, "0004 0000")[12..20].to_owned();
    let register = |guest: &Guest| guest.ask("cat /sys/class/tpm/tpm0/pcr-sha256/16");
    guest.tpm(NV_DEFINE, FOUR_BYTES);
    guest.tpm(NV_WRITE, "0004 11111111 0000");
    guest.tpm(PCR_16_EXTEND, &format!("00000001 000b {:064x}", 7));
    let extended = register(&guest);

    let guest = guest.migrate(&hosts);
    assert_eq!((stored(&guest).as_str(), &register(&guest)), ("11111111", &extended));
    guest.tpm(NV_WRITE, "0004 22222222 0000");
    let guest = guest.fail_over(&hosts);
    assert_eq!(stored(&guest), "22222222");
    assert_ne!(register(&guest), extended);

    signal(guest.host, "swtpm socket", "-KILL");
    soon("the VM has failed", || sh(guest.host, "cairn vm why web").contains("swtpm was killed"));
}

#[test]
#[ignore = "migrates: ./test --long hardware"]
fn an_appliance_boots_from_the_cd_that_was_inserted() {
    let hosts = Hosts::with_cluster(3, "1GiB");
    let first = &hosts.all()[0];
    for name in ["one", "two"] {
        std::fs::write(first.path(name), cd::bootable(&format!("guest: boot {name}"))).unwrap();
        sh(first, &format!("cairn image import {name} vms/{name}"));
    }
    sh(first, "cairn vm create web --os other --disk 1MiB --memory 64MiB --cpus 1");
    let boots = |guest: &Guest, name: &str| {
        sh(guest.host, "cairn vm reset web");
        says(&guest.lines, &format!("guest: boot {name}"));
    };
    let guest = Guest::find(&hosts, first);
    guest.live("cd insert web vms/one");
    boots(&guest, "one");
    guest.live("cd insert web vms/two");
    let guest = guest.migrate(&hosts);
    boots(&guest, "two");
    let said = sh(first, "cairn vm cd insert web vms/one --add");
    assert!(said.contains("Pending until it is stopped and started again: insert CD one"), "{said}");
    sh(first, "cairn vm stop web && cairn vm start web");
    assert_eq!(boot(&console(first, "web")), "two");
    let guest = Guest::find(&hosts, first);
    guest.live("set web --boot vms/one,disk0");
    boots(&guest, "one");
    guest.live("cd eject web");
    sh(first, "cairn image rm vms/one && cairn image rm vms/two && cairn vm migrate web");
}

#[test]
#[ignore = "the firmware takes a minute: ./test --long hardware"]
fn a_vm_for_windows_refuses_unsigned_code_and_is_made_again_from_its_images() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    let create = "cairn vm create web --os windows --memory 256MiB --cpus 1 --net user,mac=02:00:00:00:00:07";
    sh(host, create);
    // The firmware's own shell has no signature.
    says(&console(host, "web"), "Security Violation");
    let state = || sh(host, "for i in uefi tpm; do cairn image export vms/web.$i - | md5sum; done");
    sh(host, "cairn vm stop web");
    let (mut before, saved) = (shown(host)["current"].take(), state());
    assert_eq!([&before["disks"][0]["bus"], &before["nets"][0]["model"]], ["sata", "e1000"]);
    sh(host, &format!("cairn vm rm web && {create} --from vms/web --no-start"));
    let after = shown(host)["current"].take();
    for random in ["uuid", "vmgenid"] {
        before[random] = after[random].clone();
    }
    assert_eq!((after, state()), (before, saved));
}
