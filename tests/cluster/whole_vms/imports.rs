//! `cairn vm import`, with the samples of `cairn-files`.
//!
//! Needs: root, qemu-utils, e2fsprogs, nftables, guests

use super::*;
use crate::harness::vm::terminal;
use crate::harness::wait::next_of;
use crate::harness::{SOON, guest::write_system, soon};
use crate::vm_host::one_machine;
use cairn_files::vm::kit;
use std::io::Write as _;
use std::process::Stdio;

const UUID: &str = "00112233-4455-6677-8899-aabbccddeeff";
const MAC: &str = "bc:24:11:00:00:01";

fn sample_bytes(name: &str) -> Vec<u8> {
    std::fs::read(format!("{}/crates/files/tests/samples/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

/// A sample without the lines that have one of these words.
fn sample(name: &str, dropped: &[&str]) -> String {
    let text = String::from_utf8(sample_bytes(name)).unwrap();
    text.split_inclusive('\n').filter(|line| !dropped.iter().any(|word| line.contains(word))).collect()
}

fn images(host: &Host) -> Vec<String> {
    column(&json(host, "image ls vms"), "name")
}

#[test]
fn an_archive_keeps_its_firmware_and_a_damaged_one_leaves_nothing() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    let mut rng = Rng::new(1);
    let disk: Vec<u8> = (0..1 << 20).flat_map(|_| rng.next().to_le_bytes()).collect();
    let (variables, tpm) =
        (std::fs::read("/usr/share/OVMF/OVMF_VARS_4M.ms.fd").unwrap(), sample_bytes("tpmstate.raw"));
    let drives =
        [("drive-efidisk0", &variables[..]), ("drive-scsi1", &disk), ("drive-tpmstate0-backup", &tpm)];
    let archive = kit::vma(&sample("qemu-server.conf", &[]).replace("32G", "8M"), &drives);
    std::fs::write(host.path("web.vma"), &archive).unwrap();
    std::fs::write(host.path("cut.vma"), &archive[..archive.len() * 3 / 4]).unwrap();
    std::fs::write(host.path("disk"), disk).unwrap();

    refused(host, "vm import web.vma", "the archive lacks scsi0");
    refused(host, "vm import cut.vma --skip scsi0", "cut.vma");
    refused(host, "vm import cut.vma --skip scsi0 --dry-run", "cut.vma");
    assert!(sh(host, "cairn vm import web.vma --skip scsi0 --dry-run").contains("hostpci0"));
    assert_eq!(images(host), [""; 0]);

    sh(host, "gzip -1 <web.vma | cairn vm import - --skip scsi0 --bridge vmbr0=br0");
    sh(host, "cairn image export vms/web - | cmp - disk");
    sh(host, "cairn image export vms/web.uefi - | cmp - /usr/share/OVMF/OVMF_VARS_4M.ms.fd");
    let shown = json(host, "vm show web");
    assert_eq!(
        shown["current"]["nets"][0]["spec"],
        format!("bridge=br0,vlan=20,mtu=9000,model=virtio,mac={MAC}")
    );
    assert_eq!(shown["current"]["guest"]["ip"][0], "192.0.2.10/24");
    assert_eq!((&shown["current"]["secure_boot"], &shown["start_delay_s"]), (&true.into(), &30.into()));
    refused(host, "vm import web.vma --skip scsi0 --name second", "another VM has its UUID");
    assert_eq!(sh(host, "cairn image export vms/web.tpm - >tpm && head -c 8 tpm"), "cairnTPM");
    sh(
        host,
        "cairn vm net rm web net0 && cairn vm net set web net1 --net user && cairn vm set web --memory 128MiB --cpus 1 && cairn vm start web",
    );
}

#[test]
fn a_configuration_adopts_its_disk_unless_that_is_in_use() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    let config = sample("qemu-server.conf", &["scsi0:", "tpmstate0"]).replace("local-lvm:", "cairn-vms:");
    std::fs::write(host.path("other.conf"), &config).unwrap();
    std::fs::write(host.path("100.conf"), config.replace("ceph:", "cairn-vms:")).unwrap();
    refused(host, "vm create web --from 100.conf", "cairn vm import");
    refused(host, "vm import 100.conf", "--adopt scsi1=");
    sh(host, "cairn image create vms/vm-100-disk-1 --size 32GiB");
    sh(host, "cairn image import /usr/share/OVMF/OVMF_VARS_4M.ms.fd vms/vm-100-disk-0 --raw --size 4MiB");
    refused(host, "vm import other.conf --dry-run", "add --storage ceph");
    sh(host, "cairn vm import other.conf --dry-run --storage ceph");
    let mut served = Served::on(host, "vms/vm-100-disk-1");
    refused(host, "vm import 100.conf", "shut the VM down");
    assert!(served.stop().success());
    sh(
        host,
        "cairn vm import 100.conf && cairn image export vms/web.uefi - | cmp - /usr/share/OVMF/OVMF_VARS_4M.ms.fd",
    );
    // Proxmox finds nothing to delete but its EFI variables, which were copied.
    assert_eq!(images(host), ["vm-100-disk-0", "web", "web.uefi"]);
    refused(host, "vm import 100.conf --name second --unique", "cannot find scsi1");
    refused(host, "vm import 100.conf --name second --unique --adopt scsi1=vms/web", "in use by VM web");

    // The way back, with a name that is taken.
    sh(
        host,
        "cairn vm rm web && cairn image rename vms/web vms/vm-100-disk-1 && cairn image rm vms/web.uefi",
    );
    sh(host, "cairn image create vms/web --size 1MiB");
    let way_back = json(host, "vm import 100.conf")["way_back"].clone();
    assert_eq!(
        way_back,
        serde_json::json!(["cairn vm rm web", "cairn image rename vms/web.2 vms/vm-100-disk-1"])
    );
    way_back.as_array().unwrap().iter().for_each(|line| _ = sh(host, line.as_str().unwrap()));
    assert_eq!(images(host), ["vm-100-disk-0", "vm-100-disk-1", "web", "web.uefi"]);
}

#[test]
fn a_disk_file_that_qemu_writes_is_not_copied() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    sh(
        host,
        "truncate -s 1M vm-100-disk-0.raw && printf 'name: web\\nscsi0: local:vm-100-disk-0\\n' >100.conf",
    );
    let mut qemu = host.program("qemu-io");
    let mut qemu = qemu.args(["-f", "raw", "vm-100-disk-0.raw"]).stdin(Stdio::piped()).spawn().unwrap();
    writeln!(qemu.stdin.as_ref().unwrap(), "write -P 7 0 4k").unwrap();
    soon("QEMU has written", || std::fs::read(host.path("vm-100-disk-0.raw")).unwrap()[0] == 7);
    for line in [
        "vm import 100.conf",
        "image import vm-100-disk-0.raw vms/a",
        "vm create b --from vm-100-disk-0.raw --no-start",
    ] {
        refused(host, line, "another program writes to it");
    }
    assert!(sh(host, "cairn vm import 100.conf --dry-run 2>&1").contains("another program writes to it"));
    assert_eq!(images(host), [""; 0]);
    assert!(qemu.wait().unwrap().success());
    sh(host, "cairn vm import 100.conf && cairn image export vms/web - | cmp - vm-100-disk-0.raw");
}

#[test]
fn a_vm_from_the_disk_of_an_appliance_is_told_what_it_lacks() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    sh(
        host,
        "truncate -s 1M d.img && echo '<?xml?>' >d.ovf && tar -czf app d.ovf d.img && tar -czf disk d.img",
    );
    for (name, is_told) in [("app", true), ("disk", false)] {
        let said = sh(host, &format!("cairn vm create {name} --from {name} --no-start 2>&1"));
        assert_eq!(said.contains("`cairn vm import` also takes its firmware"), is_told, "{said}");
    }
}

#[test]
fn the_plan_and_the_import_agree() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    sh(
        host,
        "truncate -s 1152K disk && qemu-img convert -O qcow2 disk web.qcow2 && cp disk vm-100-disk-1.raw &&
        qemu-img convert -O vmdk -o subformat=monolithicFlat disk web.vmdk && cp web.vmdk web_1.vmdk &&
        qemu-img create -q -f vmdk -b web.vmdk -F vmdk snap.vmdk && sed s/web-flat/none/ web.vmdk >hollow.vmdk &&
        qemu-img convert -O vmdk -o subformat=streamOptimized disk web-1.vmdk && cp web-1.vmdk web-2.vmdk &&
        cp /usr/share/OVMF/OVMF_VARS.fd vm-100-disk-0.raw && cp /usr/share/OVMF/OVMF_VARS_4M.ms.fd web_VARS.fd",
    );
    let (stream, vmx, ovf) =
        (std::fs::read(host.path("web-1.vmdk")).unwrap(), sample("web.vmx", &[]), sample("web.ovf", &[]));
    let ova = kit::ova(&ovf, &[("web-1.vmdk", &stream), ("web-2.vmdk", &stream)]);
    let proxmox = sample("qemu-server.conf", &["scsi0:", "tpmstate0"]).replace("32G", "1152K");
    let pulled = vmx.replace("\"web\"", "\"Windows 10 x64\"") + "ethernet0.startConnected = \"FALSE\"\n";
    for (arguments, content, says) in [
        ("100.conf", proxmox.clone().into_bytes(), "(local-lvm:vm-100-disk-0), not taken"),
        (
            "100.conf --dns 192.0.2.9",
            proxmox.replace("nameserver:", "#").into_bytes(),
            "net1: bridge=br0,link=down",
        ),
        ("web.xml --skip sda", sample("libvirt.xml", &["tpm", "<backend"]).into_bytes(), "nvram, copied"),
        ("web.vmx", pulled.into_bytes(), "link=down,model=e1000,mac=bc:24:11:00:00:01"),
        ("web.vmx", vmx.replace("web.vmdk", "snap.vmdk").into_bytes(), "cannot take scsi0:0"),
        ("web.vmx", vmx.replace("web.vmdk", "hollow.vmdk").into_bytes(), "none.vmdk"),
        ("web.ovf", ovf.replace("1152", "4096").into_bytes(), "disk0, copied"),
        ("desk.ovf", sample_bytes("virtualbox.ovf"), "net0: bridge=br0"),
        ("web.ova", ova.clone(), "disk1, copied"),
        ("web.ova", ova[..ova.len() / 2].to_vec(), "cannot import"),
        ("web.ova", kit::ova(&ovf, &[("web-1.vmdk", &stream)]), "web-2.vmdk"),
    ] {
        std::fs::write(host.path(words(arguments)[0]), content).unwrap();
        let [plan, done] = ["--dry-run", ""].map(|option| {
            let output =
                host.shell(&format!("cairn vm import {arguments} --bridge br0 --format json {option}"));
            match serde_json::from_slice::<Value>(&output.stdout) {
                Ok(it) => format!("{} {} {}", it["name"].as_str().unwrap(), it["plan"], it["differences"]),
                Err(_) => String::from_utf8_lossy(&output.stderr).lines().last().unwrap().to_owned(),
            }
        });
        assert!(plan == done && plan.contains(says), "{arguments}:\n{plan}\n{done}");
        if arguments == "web.ovf" {
            assert_eq!(json(host, "image info vms/web")["size"], 4 << 20);
        }
        if !done.starts_with('{') {
            sh(host, &format!("cairn vm rm {} --disks", words(&done)[0]));
        }
        assert_eq!(images(host), [""; 0]);
    }
}

// Needs: uefi-disks
#[test]
fn a_uefi_disk_without_its_variables_starts_its_loader() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    let kernel = write_system(&host.path("initrd"), "");
    sh(
        host,
        &format!(
            "truncate -s 40M disk.raw && echo ,,U | sfdisk -q --label gpt disk.raw && mformat -i disk.raw@@1M -T 65536 &&
            mmd -i disk.raw@@1M EFI EFI/debian && mcopy -i disk.raw@@1M {} ::EFI/debian/grubx64.efi &&
            printf 'name: web\\nbios: ovmf\\nmemory: 256\\nvirtio0: local:disk\\n' >100.conf",
            kernel.display()
        ),
    );
    for command in ["import 100.conf --start", "create web --from disk.raw --uefi --memory 256MiB --cpus 1"] {
        sh(host, &format!("cairn vm {command}"));
        let (_keys, lines) = terminal(host, "web");
        // The firmware is silent while it reads the kernel, in small pieces.
        let said = std::iter::repeat_with(|| next_of(&lines, 2 * SOON).unwrap())
            .find(|line| line.contains("starting Boot"));
        assert!(said.as_ref().unwrap().contains("grubx64.efi"), "{command}: {said:?}");
        sh(host, "cairn vm stop web && cairn vm rm web --disks");
    }
}

// Needs: installer
#[test]
#[ignore = "boots five guests"]
fn each_kind_of_definition_boots_with_its_uuid() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    let script = "while :; do echo has $(cat /sys/class/dmi/id/product_uuid /sys/class/net/eth0/address) \
                  $(readlink /sys/class/net/eth0); sleep 1; done 2>/dev/null";
    sh(host, "mkdir cd && cp /usr/lib/ISOLINUX/isolinux.bin /usr/lib/syslinux/modules/bios/ldlinux.c32 cd");
    std::fs::copy(write_system(&host.path("cd/initrd"), script), host.path("cd/linux")).unwrap();
    sh(
        host,
        "echo 'default linux initrd=initrd console=ttyS0 quiet no_timer_check' >cd/isolinux.cfg &&
        xorriso -as mkisofs -quiet -o disk.raw -b isolinux.bin -no-emul-boot -boot-load-size 4 -boot-info-table \
          -isohybrid-mbr /usr/lib/ISOLINUX/isohdpfx.bin cd && truncate -s 32M disk.raw &&
        qemu-img convert -O qcow2 disk.raw web.qcow2 && cairn image import disk.raw vms/vm-100-disk-1 --raw &&
        qemu-img convert -O vmdk -o subformat=monolithicFlat disk.raw web.vmdk && cp web.vmdk web_1.vmdk &&
        qemu-img convert -O vmdk -o subformat=streamOptimized disk.raw stream.vmdk",
    );
    let [disk, stream] = ["disk.raw", "stream.vmdk"].map(|name| std::fs::read(host.path(name)).unwrap());
    let proxmox =
        sample("qemu-server.conf", &["scsi0:", "tpmstate0", "efidisk0", "ovmf", "q35"]).replace("32G", "32M");
    let ovf = sample("web.ovf", &["efi"]).replace("1152", "32768").replace("1179648", "33554432");
    let definitions = [
        ("100.conf --storage ceph", proxmox.replace('\n', "\r\n").into_bytes(), "0000:00:12.0"),
        ("web.vma", kit::vma(&proxmox, &[("drive-scsi1", &disk)]), MAC),
        ("web.xml --skip sda", sample("libvirt.xml", &["OVMF", "tpm", "<backend"]).into_bytes(), MAC),
        ("web.vmx", sample("web.vmx", &["efi"]).into_bytes(), UUID),
        ("web.ova", kit::ova(&ovf, &[("web-1.vmdk", &stream), ("web-2.vmdk", &stream)]), UUID),
    ];
    for (arguments, content, also_seen) in definitions {
        std::fs::write(host.path(words(arguments)[0]), content).unwrap();
        eprintln!("{}", sh(host, &format!("cairn vm import {arguments} --name web --bridge user")));
        sh(host, "cairn vm set web --memory 192MiB --cpus 1 && cairn vm start web");
        let (_keys, lines) = terminal(host, "web");
        let said =
            std::iter::repeat_with(|| next_of(&lines, SOON).unwrap()).find(|line| line.starts_with("has "));
        assert!(
            said.as_ref().is_some_and(|it| it.contains(UUID) && it.contains(also_seen)),
            "{arguments}: {said:?}"
        );
        // The guest's kernel has no driver for e1000.
        assert_eq!(identity(host, "web")[1], MAC);
        sh(host, "cairn vm stop web && cairn vm rm web --disks");
    }
}

// Needs: time
#[test]
#[ignore = "takes a minute"]
fn a_huge_archive_needs_little_memory_and_no_copy() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    let import = "TMPDIR=/nonexistent env time -f %M -o peak cairn vm import - && cat peak";
    sh(host, "mkfifo pipe");
    let pipe = host.path("pipe");
    std::thread::spawn(move || {
        let config = sample("qemu-server.conf", &["scsi0:", "tpmstate0", "efidisk0"]).replace("32G", "100G");
        let read = |_, offset: u64| if offset % (1 << 30) < 4 << 20 { vec![7; 64 << 10] } else { Vec::new() };
        kit::write_vma(std::fs::File::create(pipe).unwrap(), &config, &[("drive-scsi1", 100 << 30)], read)
            .unwrap();
    });
    let kib: u64 = sh(host, &format!("exec <pipe; {import}")).lines().last().unwrap().parse().unwrap();
    eprintln!("peak memory: {} MiB", kib >> 10);
    assert!(kib < 256 << 10, "{kib} KiB");
}
