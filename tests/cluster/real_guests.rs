//! Debian with systemd, cloud-init and the guest agent, as a VM and as a container. Its network has no route out.
//!
//! Needs: root, e2fsprogs, nftables, guests, cloud

use crate::containers::{outages, read, type_on_screen};
use crate::harness::hosts::{Host, Hosts};
use crate::harness::tools;
use crate::vm_host::{sh, shown};
use serde_json::Value;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// An emulated Debian boots for minutes on a busy machine.
const PATIENCE: Duration = Duration::from_secs(1200);
const ADDRESS: &str = "10.99.0.20";
const OTHER_ADDRESS: &str = "10.99.0.21";
const OPTIONS: &str = "--memory 384MiB --cpus 1 --cpu x86-64-v2 --net bridge=br0 --ssh-key ../key.pub --ip 10.99.0.20/24 \
    --gateway 10.99.0.1";
const BOOT: &str = "cat /proc/sys/kernel/random/boot_id";
const HOST_KEY: &str = "cat /etc/ssh/ssh_host_ed25519_key.pub";
/// Debian's cloud kernel lacks the driver. This selects the device's fast clock, and enables it.
const ARM_WATCHDOG: &str = r#"cd /sys/bus/pci/devices/0000:00:1a.0
    printf "\4\0" | dd of=config bs=2 seek=48 conv=notrunc; printf "\2" | dd of=config bs=1 seek=104 conv=notrunc"#;

struct Site {
    hosts: Hosts,
    user: &'static str,
    begun: Instant,
}

impl Site {
    /// `prepare` runs on the first machine, where `root` is Debian's root file system.
    fn new(user: &'static str, prepare: &str) -> Site {
        let (begun, hosts) = (Instant::now(), Hosts::with_cluster(3, "2GiB"));
        hosts.connect_guests();
        for (index, host) in hosts.all().iter().enumerate() {
            assert_eq!(sh(host, "ip route show default; ip -6 route show default"), "");
            sh(host, &format!("ip address add 10.99.0.{}/24 dev br0", index + 2));
        }
        let (first, root) = (&hosts.all()[0], tools::cached("CAIRN_GUEST_CLOUD", "debian-12-cloud"));
        std::os::unix::fs::symlink(root, first.path("root")).unwrap();
        sh(first, "ssh-keygen -q -t ed25519 -N '' -f ../key && cairn ha lease 10s");
        sh(first, prepare);
        Site { hosts, user, begun }
    }

    #[track_caller]
    fn until(&self, what: &str, mut test: impl FnMut() -> bool) {
        let until = Instant::now() + PATIENCE;
        while !test() {
            assert!(Instant::now() < until, "not within {PATIENCE:?}: {what}");
            std::thread::sleep(Duration::from_secs(2));
        }
        eprintln!("{:4} s  {}: {what}", self.begun.elapsed().as_secs(), self.user);
    }

    fn try_ssh(&self, from: &Host, address: &str, script: &str) -> Result<String, String> {
        let options = "-F none -i ../key -o BatchMode=yes -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null \
            -o IdentityAgent=none -o KexAlgorithms=curve25519-sha256 -o ConnectTimeout=60 -o ServerAliveInterval=30";
        let mut ssh = from.program("ssh");
        ssh.args(options.split(' ')).args(["-l", self.user, address, &format!("sudo sh -ec '{script}'")]);
        let output = ssh.output().unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    }

    #[track_caller]
    fn ssh(&self, from: &Host, script: &str) -> String {
        self.try_ssh(from, ADDRESS, script).expect(script)
    }

    #[track_caller]
    fn prints(&self, from: &Host, what: &str, script: &str, expected: &str) {
        self.until(what, || self.try_ssh(from, ADDRESS, script).is_ok_and(|said| said == expected));
    }

    /// Returns the machine on which the guest runs in the end.
    fn changes_migrates_and_fails_over(&self) -> &Host {
        let first = &self.hosts.all()[0];
        let home =
            |asked: &Host| self.hosts.all().iter().find(|host| shown(asked)["node"] == host.name).unwrap();
        self.prints(first, "SSH at the static address", "hostname", "web");
        assert!(self.ssh(first, "ip route").contains("default via 10.99.0.1"));
        self.until("the address is in vm ls", || first.ok(&["vm", "ls"]).contains(ADDRESS));
        assert_eq!(read(first, "vm top")[0]["os"], "Debian GNU/Linux 12 (bookworm)");

        sh(first, "cairn vm disk add web --size 64MiB");
        self.prints(first, "a disk is added live", "blockdev --getsize64 /dev/vdc", "67108864");
        let disk =
            self.ssh(first, "mkfs.ext4 -qL data /dev/vdc; mount /dev/vdc /mnt; cat /sys/block/vdc/serial");
        sh(first, &format!("cairn vm disk resize web {disk} --size 128MiB"));
        let size = &format!("blockdev --getsize64 /dev/disk/by-id/virtio-{disk}");
        self.prints(first, "it is grown live", size, "134217728");

        self.ssh(first, "resize2fs /dev/vdc; echo unsynced >/mnt/a");
        let said = sh(first, "cairn vm snap create web a 2>&1");
        assert!(said.contains("The guest's file systems were frozen."), "{said}");
        let disks = shown(first)["disks"].clone();
        let image = disks.as_array().unwrap().last().unwrap()["image"].as_str().unwrap();
        let frozen = sh(first, &format!("cairn image export {image}@a - >data && debugfs -R 'cat /a' data"));
        assert_eq!(frozen, "unsynced", "it needs no replay of the journal");

        let (boot, source) = (self.ssh(first, BOOT), home(first));
        let said = sh(first, "cairn vm migrate web && cairn vm snap create web arrived 2>&1");
        assert!(said.contains("The guest's file systems were frozen."), "{said}");
        self.prints(first, "it has migrated", &format!("echo moved >/mnt/b; sync; {BOOT}"), &boot);
        let lost = home(first);
        assert_ne!(lost.name, source.name);
        self.until("the agent answers there", || read(first, "vm top")[0]["addresses"][0] == ADDRESS);
        assert_eq!(outages(first, "vm web"), [""; 0]);

        let (key, token) =
            (self.ssh(first, HOST_KEY), first.json(&["token", "create", "charts", "--role", "viewer"]));
        lost.cut_power();
        self.prints(source, "it has failed over with the grown disk", size, "134217728");
        assert_ne!(self.ssh(source, BOOT), boot);
        assert_eq!(
            self.ssh(source, &format!("mount -L data /mnt; cat /mnt/b; {HOST_KEY}")),
            format!("moved\n{key}")
        );
        assert_eq!(outages(source, "vm web"), [format!("lost contact with {}", lost.name)]);
        self.until("the machine's outage is recorded", || {
            outages(source, &format!("node {}", lost.name)).len() == 1
        });
        assert!(source.metric("cairn_vm_memory_used_bytes") > 0.0);
        for part in ["vm+web", &lost.name] {
            let url = format!("https://{}:7180/api/v1/figures?of={part}&last=hour&points=1", source.address);
            let secret = token["token"].as_str().unwrap();
            let figures =
                sh(source, &format!("curl -sk --noproxy '*' -H 'Authorization: Bearer {secret}' '{url}'"));
            let figures: Value = serde_json::from_str(&figures).unwrap();
            for name in ["cpu_percent", "memory_used_bytes", "write_bytes_per_s", "net_out_bytes_per_s"] {
                assert!(figures["series"][name]["max"][0].as_f64() > Some(0.0), "{part} {name}: {figures}");
            }
        }
        eprintln!("{}{}", source.ok(&["vm", "history", "web"]), source.ok(&["vm", "top"]));
        home(source)
    }

    fn has_a_clone_with_its_own_identity(&self, host: &Host) {
        let key = self.ssh(host, HOST_KEY);
        assert_eq!(read(host, "vm shutdown web --timeout 10m")["power_cut"], false);
        sh(host, &format!("cairn vm clone web copy --ip {OTHER_ADDRESS}/24 && cairn vm start copy"));
        let ssh = |script| self.try_ssh(host, OTHER_ADDRESS, script);
        self.until("a clone has its own address and name", || {
            ssh("hostname").is_ok_and(|name| name == "copy")
        });
        assert_ne!(ssh(HOST_KEY).unwrap(), key);
    }
}

#[test]
#[ignore = "takes ten minutes"]
fn debian_as_a_vm() {
    let site = Site::new("debian", &format!(
            "mkfs.ext4 -q -d root/ disk.raw 1G &&
            printf '#cloud-config\nmanage_etc_hosts: true\nssh_genkeytypes: [ed25519]\nbootcmd: [touch /run/given]\n' >user &&
            cairn vm create web --from disk.raw --kernel root/boot/vmlinuz-* --initrd root/boot/initrd.img-* {OPTIONS} \
            --user-data user --append 'root=/dev/vda rw console=ttyS0 quiet no_timer_check norandmaps mitigations=off' && rm disk.raw"
    ));
    let host = site.changes_migrates_and_fails_over();
    assert_eq!(site.ssh(host, "ls /run/given; cat /run/cloud-init/cloud-id"), "/run/given\nnocloud");
    site.has_a_clone_with_its_own_identity(host);
}

/// Makes `disk.raw` as Debian installs itself, with a loader only in `\EFI\debian`. The hook stands for resolvconf.
const UEFI_DISK: &str = r#"set -e; mkfs.ext4 -q -d root/ system 1G
    printf '#!/bin/sh\nfor ip in $IF_DNS_NAMESERVERS; do echo nameserver $ip >>/etc/resolv.conf; done\n' >hook
    printf '[ -z "$IF_DNS_SEARCH" ] || echo search $IF_DNS_SEARCH >>/etc/resolv.conf\n' >>hook; chmod +x hook
    debugfs -w -R 'write hook /etc/network/if-up.d/dns' system
    printf 'search -s -f /linux\nlinux /linux root=/dev/vda2 rw console=ttyS0 quiet no_timer_check norandmaps mitigations=off\n' >cfg
    printf 'initrd /initrd\nboot\n' >>cfg
    grub-mkstandalone -O x86_64-efi --modules='part_gpt fat' --locales= --fonts= --themes= -o grubx64.efi boot/grub/grub.cfg=cfg
    truncate -s 1100M disk.raw; printf ',64M,U\n,,L\n' | sfdisk -q --label gpt disk.raw
    mformat -i disk.raw@@1M -T 131072; mmd -i disk.raw@@1M EFI EFI/debian; mcopy -i disk.raw@@1M grubx64.efi ::EFI/debian
    mcopy -i disk.raw@@1M root/boot/vmlinuz-* ::linux; mcopy -i disk.raw@@1M root/boot/initrd.img-* ::initrd
    dd if=system of=disk.raw bs=1M seek=65 conv=notrunc,sparse status=none; rm system"#;

// Needs: uefi-disks
#[test]
#[ignore = "takes five minutes"]
fn an_imported_debian_boots_by_uefi_and_resolves_a_name() {
    let site = Site::new("debian", UEFI_DISK);
    let host = &site.hosts.all()[0];
    let key = sh(host, "cut -d' ' -f1,2 ../key.pub | sed 's/ /%20/'");
    let config = format!(
        "name: web\nbios: ovmf\nmachine: q35\nmemory: 512\nostype: l26\nvirtio0: local:disk\nide2: local:vm-100-cloudinit\n\
        net0: virtio=BC:24:11:00:00:01,bridge=vmbr0\nipconfig0: ip={ADDRESS}/24,gw=10.99.0.1\nsshkeys: {key}\n"
    );
    std::fs::write(host.path("100.conf"), config).unwrap();
    sh(
        host,
        "dnsmasq -C /dev/null -R -h -x dns.pid --bind-interfaces -a 10.99.0.2 --address=/db.example.org/192.0.2.7 &&
        printf 'search example.org\\nnameserver 10.99.0.2\\n' >resolv.conf && mount --bind resolv.conf /etc/resolv.conf &&
        cairn vm import 100.conf --bridge br0 --start",
    );
    site.prints(
        host,
        "it resolves a name",
        "ls -d /sys/firmware/efi; getent hosts db | cut -c-9",
        "/sys/firmware/efi\n192.0.2.7",
    );
}

#[test]
#[ignore = "takes ten minutes"]
fn a_client_of_the_guides_share_writes_on_after_a_power_cut() {
    let guide = include_str!("../../docs/guide/shared-files.md").replace("192.0.2.", "10.99.0.");
    let lines = |prompt| guide.lines().filter_map(move |line| line.trim().strip_prefix(prompt));
    let site = Site::new(
        "debian",
        "cp -a root/ tree && echo 'ssh_genkeytypes: [ed25519]' >tree/etc/cloud/cloud.cfg.d/99_keys.cfg &&
        mkfs.ext4 -q -d tree disk.raw 1G && qemu-img convert -O qcow2 disk.raw debian.qcow2 && rm -r tree disk.raw",
    );
    let first = &site.hosts.all()[0];
    std::fs::write(first.path("files.yaml"), guide.split("```").nth(1).unwrap().trim_start_matches("yaml\n"))
        .unwrap();
    // This Debian has no boot loader.
    let boot = "--kernel root/boot/vmlinuz-* --initrd root/boot/initrd.img-* --memory 384MiB --cpus 1 --cpu x86-64-v2 \
        --append 'root=/dev/vda rw console=ttyS0 quiet no_timer_check norandmaps mitigations=off'";
    for line in lines("n1# ") {
        sh(first, &line.replace("vm create files", &format!("vm create files {boot}")));
    }
    sh(
        first,
        &format!(
            "cairn vm create client --from debian.qcow2 {boot} --net bridge=br0 --ssh-key ../key.pub --ip {OTHER_ADDRESS}/24"
        ),
    );
    let home = |vm: &str| {
        let node = read(first, &format!("vm show {vm}"))["node"].clone();
        site.hosts.all().iter().find(|host| node == host.name).unwrap()
    };
    let (lost, other) = (home("files"), home("client"));
    assert_ne!(lost.name, other.name);
    let client = |script: &str| site.try_ssh(other, OTHER_ADDRESS, script);
    site.until("the share is mounted", || client(lines("client# ").next().unwrap()).is_ok());
    let writer = "n=0; while n=$((n + 1)) && echo $n >&3 && sync /mnt/count; do echo $n >>/run/done; sleep 0.2; done; touch /run/failed";
    client(&format!("(exec 3>/mnt/count; {writer}) >/dev/null 2>&1 &")).unwrap();
    let written = || client("cat /run/done | wc -l").map_or(0, |count| count.parse::<usize>().unwrap());
    site.until("the client writes", || written() > 50);
    lost.cut_power();
    let before = written();
    site.until("it writes on", || written() > before + 20);
    let lines = client("test ! -e /run/failed; dd if=/mnt/count iflag=direct bs=1M status=none").unwrap();
    assert!(
        lines.lines().map(|line| line.parse::<usize>().unwrap()).eq(1..=lines.lines().count())
            && lines.lines().count() > before,
        "{lines}"
    );

    sh(other, "cairn vm set files --probe tcp:2050");
    site.until("a probe that fails is in health", || {
        String::from_utf8_lossy(&other.run(&["health"]).stdout).contains("its probe tcp:2050 fails")
    });
    site.until("and in the history", || {
        outages(other, "vm files").concat().contains("cannot connect to 10.99.0.20:2050")
    });
    sh(other, "cairn vm set files --probe tcp:2049");
    site.until("it is up again", || read(other, "vm history files")["events"][0]["state"] == "up");

    client("cd /etc; python3 -m http.server 8080 >/dev/null 2>&1 &").unwrap();
    sh(other, "cairn vm set client --probe http:8080/missing");
    site.until("an error of HTTP counts", || outages(other, "vm client").concat().contains("404"));
    sh(other, "cairn vm set client --probe http:8080/hostname");
    site.until("a page counts", || read(other, "vm history client")["events"][0]["state"] == "up");
}

#[test]
#[ignore = "takes ten minutes"]
fn copies_of_a_guest_with_networkd_get_their_own_leases() {
    let site = Site::new(
        "ann",
        r"cp -a root/ tree && echo 'system_info: {network: {renderers: [networkd], activators: [networkd]}}' \
        >tree/etc/cloud/cloud.cfg.d/99_networkd.cfg && echo 'ssh_genkeytypes: [ed25519]' >tree/etc/cloud/cloud.cfg.d/99_keys.cfg &&
        chroot tree systemctl -q enable systemd-networkd && chroot tree systemctl -q mask networking &&
        mkfs.ext4 -q -d tree disk.raw 1G && rm -r tree && echo secret >password &&
        printf '#!/bin/sh\necho ran >>/var/runs; sync\n' >user && mkdir nas && cairn backup target add nas --path nas",
    );
    let host = &site.hosts.all()[0];
    // Like most servers, it tells clients apart by their client ID.
    let options = "--no-daemon --conf-file=/dev/null --port=0 --interface=br0 --no-ping --dhcp-authoritative \
        --dhcp-range=10.99.0.100,10.99.0.200 --dhcp-leasefile=leases";
    let mut server = host.program("dnsmasq").args(options.split(' ')).spawn().unwrap();
    sh(
        host,
        "cairn vm create web --from disk.raw --kernel root/boot/vmlinuz-* --initrd root/boot/initrd.img-* --memory 384MiB \
        --cpus 1 --cpu x86-64-v2 --net bridge=br0 --ssh-key ../key.pub --user ann --password-file password --user-data user \
        --append 'root=/dev/vda rw console=ttyS0 quiet no_timer_check norandmaps mitigations=off'",
    );
    let report = &format!(
        "test -e /run/cloud-init/result.json; systemctl -q is-active systemd-networkd; hostname; cat /var/runs; \
         grep -c ^ann:.6 /etc/shadow; {HOST_KEY}"
    );
    // Returns its address and its host key.
    let set_up = |vm: &str| {
        let mut found = None;
        site.until(&format!("{vm} is set up"), || {
            let address = read(host, &format!("vm show {vm}"))["addresses"][0].as_str().map(str::to_owned);
            found = address.and_then(|address| Some((site.try_ssh(host, &address, report).ok()?, address)));
            found.is_some()
        });
        let (said, address) = found.unwrap();
        (address, said.strip_prefix(&format!("{vm}\nran\n1\n")).expect(&said).to_owned())
    };
    let original = set_up("web");
    sh(host, "cairn vm snap create web a && cairn backup create web && cairn backup restore web --as copy");
    sh(host, "cairn vm clone web clone --snapshot a --start && cairn vm start copy");
    let (addresses, keys): (BTreeSet<_>, BTreeSet<_>) =
        ["clone", "copy", "web"].map(set_up).into_iter().unzip();
    assert_eq!((addresses.len(), keys.len()), (3, 3), "{addresses:?}");

    sh(host, "cairn vm stop clone && cairn vm stop copy && cairn vm stop web");
    sh(host, &format!("cairn vm set web --ip {ADDRESS}/24 && cairn vm start web"));
    assert_eq!(set_up("web"), (ADDRESS.to_owned(), original.1));
    server.kill().and_then(|()| server.wait()).unwrap();
}

#[test]
#[ignore = "takes five minutes"]
fn debian_as_a_container() {
    let site = Site::new(
        "root",
        &format!(
            "tar --xattrs -cf debian.tar -C root/ . && cairn vm kernel import --root root &&
            cairn vm create web --template debian.tar --disk 1GiB {OPTIONS} && rm debian.tar"
        ),
    );
    let host = site.changes_migrates_and_fails_over();
    assert_eq!(site.ssh(host, "modprobe overlay; getcap /usr/bin/ping"), "/usr/bin/ping cap_net_raw=ep");
    type_on_screen(host, "touch typed");
    site.prints(host, "its screen has a shell", "ls /root/typed", "/root/typed");
    site.has_a_clone_with_its_own_identity(host);
    site.try_ssh(host, OTHER_ADDRESS, &format!("(sleep 5; {ARM_WATCHDOG}) >/dev/null 2>&1 &")).unwrap();
    site.until("the watchdog restarts it", || {
        outages(host, "vm copy").concat().contains("watchdog has expired")
    });
    site.until("it runs again", || read(host, "vm history copy")["events"][0]["state"] == "up");
}
