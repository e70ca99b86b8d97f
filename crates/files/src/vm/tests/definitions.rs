use super::*;
use crate::format::{Format, VM_IMPORT};

const UUID: Option<u128> = Some(0x00112233_4455_6677_8899_aabbccddeeff);
const MAC: Option<[u8; 6]> = Some([0xbc, 0x24, 0x11, 0, 0, 1]);
const WEB: [&str; 4] = ["qemu-server.conf", "libvirt.xml", "web.vmx", "web.ovf"];

fn parse(text: &str) -> Definition {
    syntax::parse(text.as_bytes()).unwrap().1
}

fn drives(vm: &Definition) -> String {
    let shown = |disk: &Disk| disk.bus.map_or(disk.key.clone(), |bus| format!("{} {bus:?}", disk.key));
    vm.disks.iter().map(shown).collect::<Vec<_>>().join(", ")
}

#[test]
fn all_formats_give_the_same_vm() {
    let expected = [
        "scsi1 VirtioScsi, ide2 Sata, scsi0 VirtioScsi, efidisk0, tpmstate0",
        "vda Virtio, sda VirtioScsi, nvram, tpm",
        "scsi0:0 OtherScsi, scsi0:1 OtherScsi, sata0:0 Sata",
        "disk0 OtherScsi, disk1 OtherScsi",
    ];
    for (name, expected) in WEB.into_iter().zip(expected) {
        let vm = parse(&sample(name));
        assert_eq!(drives(&vm), expected);
        assert_eq!((vm.name.as_deref(), &*vm.notes), (Some("web"), "Shop: Büro\nsecond line"), "{name}");
        assert_eq!((vm.cpus, vm.memory, vm.uuid, vm.nics[0].mac), (4, 4 << 30, UUID, MAC), "{name}");
        assert_eq!((vm.os, vm.chipset, vm.firmware), (Os::Linux, Chipset::Q35, Firmware::SecureBoot));
        assert_eq!(vm.vmgenid, (name != "web.ovf").then_some(0x09512cc5_940a_8987_b950_f54f631015e8));
    }
}

#[test]
fn proxmox_gives_its_current_settings() {
    let (vm, container) = (parse(&sample("qemu-server.conf")), parse(&sample("pct.conf")));
    let nic = Nic {
        key: "net0".into(),
        mac: MAC,
        model: "virtio".into(),
        network: Network::Bridge("vmbr0".into()),
        vlan: Some(20),
        mtu: Some(9000),
        is_disconnected: false,
        addresses: vec![([192, 0, 2, 10].into(), 24)],
        dynamic: vec![Dynamic::Slaac],
        gateways: vec![[192, 0, 2, 1].into()],
    };
    assert_eq!((&vm.nics[0], vm.nics[1].mtu, vm.nics[1].is_disconnected), (&nic, None, true));
    assert_eq!(
        vm.disks[0].source,
        DiskSource::Volume { storage: "ceph".into(), name: "vm-100-disk-1".into() }
    );
    assert_eq!((vm.disks[2].size, vm.disks[2].serial.as_deref()), (Some(1536 << 20), Some("data 1")));
    assert_eq!((vm.autostart, vm.start_order, vm.start_delay), (Some(true), Some(2), Some(30)));
    assert_eq!(format!("{:?}", vm.dns), "[192.0.2.53, 2001:db8::53]");
    assert_eq!(vm.tags, ["prod", "shop"]);
    assert_eq!(vm.ssh_keys, ["ssh-ed25519 AAAA+b ann@desk"]);
    assert!(vm.has_agent && vm.has_cloud_init && !vm.is_container && container.is_container);
    assert_eq!(
        vm.left_out,
        [
            "pending changes",
            "snapshots",
            "cloud-init password (cipassword)",
            "PCI passthrough (hostpci0)",
            "firewall of net0"
        ]
    );
    assert_eq!(container.nics, [Nic { model: "veth".into(), mtu: None, dynamic: Vec::new(), ..nic }]);
    assert_eq!(container.disks[0].size, Some(32 << 20));
    assert_eq!(container.left_out[2], "mount point /media with its files (mp1)");

    let ranges = |vm: &Definition| {
        vm.id_map.iter().map(|it| (it.is_group, it.inside, it.outside, it.count)).collect::<Vec<_>>()
    };
    assert_eq!(ranges(&container), [(false, 0, 100_000, 65_536), (true, 0, 100_000, 65_536)]);
    let mapped = parse(&(sample("pct.conf") + "lxc.idmap: u 0 200000 1000\nlxc.idmap = u 1000 1000 1\n"));
    assert_eq!(ranges(&mapped), [(false, 0, 200_000, 1000), (false, 1000, 1000, 1)]);

    let old = parse("root@pve:~# qm config 1\nbootdisk: scsi0\ndescription: a%0Ab\nide0: a:b\nscsi0: a:c\n");
    assert_eq!(drives(&old), "scsi0 OtherScsi, ide0 Ide");
    assert_eq!((old.memory, old.chipset, &*old.notes), (512 << 20, Chipset::I440fx, "a\nb"));
}

#[test]
fn a_setting_that_is_not_known_is_listed() {
    let [proxmox, libvirt, vmx, ovf] = WEB.map(sample);
    let vbox = sample("virtualbox.ovf");
    for (original, known, changed, listed) in [
        (&proxmox, "numa: 0", "numa: 0\nnovel: 0", "setting novel"),
        (&proxmox, "iothread=1", "iothread=1,novel=1", "option novel of scsi1"),
        (&proxmox, "tag=20", "tag=20,novel=1", "option novel of net0"),
        (&proxmox, "v2-AES", "v2-AES,hidden=1", "option hidden of cpu"),
        (&libvirt, "<sound", "<novel/><sound", "setting <devices/novel>"),
        (&libvirt, "<clock", "<features><kvm/></features><clock", "setting <features/kvm>"),
        (&libvirt, "discard=", "novel='1' discard=", "setting <devices/disk/driver novel>"),
        (&vmx, "numvcpus", "vhv.enable = \"TRUE\"\nnumvcpus", "setting vhv.enable"),
        (&vmx, "numvcpus", "novel0.present = \"TRUE\"\nnumvcpus", "setting novel0.present"),
        (&vmx, "numvcpus", "scsi0:0.sharing = \"multi-writer\"\nnumvcpus", "setting scsi0:0.sharing"),
        (&vmx, "numvcpus", "sharedFolder0.hostPath = \"C:\nnumvcpus", "setting sharedfolder0.hostpath"),
        (
            &ovf,
            "<vmw:Config",
            "<vmw:Config vmw:key=\"nestedHVEnabled\" vmw:value=\"true\"/><vmw:Config",
            "setting nestedhvenabled",
        ),
        (
            &ovf,
            "<AnnotationSection>",
            "<NovelSection/><AnnotationSection>",
            "setting <VirtualSystem/NovelSection>",
        ),
        (&vbox, "<BIOS>", "<SharedFolders/><BIOS>", "setting <Hardware/SharedFolders>"),
    ] {
        let (before, mut after) =
            (parse(original).left_out, parse(&original.replacen(known, changed, 1)).left_out);
        after.retain(|what| !before.contains(what));
        assert_eq!(after, [listed]);
        assert!(
            !before.iter().any(|what| what.starts_with("setting") || what.starts_with("option")),
            "{before:?}"
        );
    }
}

#[test]
fn a_damaged_line_matters_only_if_it_is_used() {
    let with = |line: &[u8]| {
        syntax::parse(&[line, b"\n", sample("web.vmx").replace("annotation", "#").as_bytes()].concat())
    };
    assert_eq!(with(b"sharedFolder0.hostPath = \"B\xfcro").unwrap().1.cpus, 4);
    assert_refused(with(b"annotation = \"B\xfcro\""), "line 1 (annotation)");
    assert_refused(with(b"scsi0:2.present = \"TRUE"), "line 1 (scsi0:2.present)");
}

#[test]
fn libvirt_gives_rbd_images_and_vlans() {
    let vm = parse(&sample("libvirt.xml"));
    assert_eq!(vm.disks[1].source, DiskSource::Rbd { pool: "vms".into(), image: "data".into() });
    assert_eq!((vm.nics[0].vlan, vm.nics[0].mtu, vm.has_agent), (Some(20), Some(9000), true));
    assert_eq!(vm.left_out, ["sound card"]);
    assert_eq!(parse(&sample("libvirt.xml").replace("VARS_4M.ms", "VARS_4M")).firmware, Firmware::Uefi);
}

#[test]
fn the_uuid_is_the_one_that_the_guest_saw() {
    let old = sample("web.vmx").replace("\"19\"", "\"11\"");
    assert_eq!(parse(&old).uuid, Some(0x33221100_5544_7766_8899_aabbccddeeff));
    assert_eq!(parse(&old.replace("debian11", "windows9")).uuid, UUID);
    let vm = parse(&sample("virtualbox.ovf"));
    assert_eq!((vm.uuid, vm.nics[0].mac, vm.firmware, vm.os), (UUID, MAC, Firmware::Uefi, Os::Windows));
    assert_eq!((&vm.disks[0].source, vm.disks[0].size), (&DiskSource::Empty, Some(1 << 20)));
}

#[test]
fn every_way_to_save_a_definition_reads_the_same_and_is_no_disk() {
    for original in WEB.into_iter().chain(["pct.conf"]).map(sample) {
        for text in ["\n", "\r\n", "\r", " \t\n\n  "].map(|end| format!("\n{original}").replace('\n', end)) {
            let marked = format!("\u{feff}{text}");
            let wide = |unit: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(unit).collect();
            let forms: [Vec<u8>; 4] =
                [wide(u16::to_le_bytes), wide(u16::to_be_bytes), marked.clone().into(), text.into()];
            for bytes in forms {
                let (syntax, vm) = syntax::parse(&bytes).unwrap();
                assert_eq!(vm, parse(&original));
                assert_eq!(Format::of(&bytes, ""), Format::Refused(syntax.name(), VM_IMPORT));
            }
        }
    }
}

#[test]
fn a_definition_is_read_in_the_encoding_that_it_declares() {
    for original in ["web.vmx", "web.ovf"].map(sample) {
        for (label, word) in [
            ("windows-1252", "B\u{fc}ro \u{20ac}"),
            ("Shift_JIS", "\u{8868}\u{793a}"),
            ("GBK", "\u{529e}\u{516c}"),
        ] {
            let text = original.replace("B\u{fc}ro", word);
            let encoding = encoding_rs::Encoding::for_label(label.as_bytes()).unwrap();
            let vm = syntax::parse(&encoding.encode(&text.replace("UTF-8", label)).0).unwrap().1;
            assert!(vm.notes.contains(word), "{label}: {}", vm.notes);
            assert_eq!(vm, parse(&text));
            assert_refused(syntax::parse(&encoding.encode(&text).0), "save the file as UTF-8");
        }
        assert_eq!(parse(&original.replace("UTF-8", "UTF-16")), parse(&original));
    }
}

#[test]
fn colours_and_no_break_spaces_are_ignored() {
    let original = sample("web.vmx");
    let pasted = original.replace("uuid", "\x1b[01;31muuid\x1b[m\x1b[K").replace(' ', "\u{a0}");
    assert_eq!(parse(&pasted), parse(&original));
}

#[test]
fn a_bad_definition_is_refused_with_its_fault() {
    let drives: String = (0..200).map(|n| format!("sata{n}: a:b\n")).collect();
    let [proxmox, libvirt, vmx, ovf] = WEB.map(sample);
    for (text, cause) in [
        (proxmox.replace("4096", "4,096"), "invalid setting memory"),
        (proxmox.replace("tag=20", "tag=4095"), "invalid VLAN 4095"),
        (proxmox.replace(":00:02", ""), "net1: invalid MAC"),
        (proxmox.replace("cores:", "cores"), "line 8"),
        (proxmox.repeat(2000), "longer than 1 MiB"),
        (drives, "more than 128 drives"),
        (libvirt.replace("</domain>", ""), "truncated"),
        (libvirt.replace("x86_64", "aarch64"), "must be hvm on x86"),
        (libvirt.replace("'sda'", "'vda'"), "twice"),
        (format!("<!DOCTYPE domain [<!ENTITY a SYSTEM 'other.xml'>]>{libvirt}"), "DTD"),
        ("<domain>".repeat(100_000), "too deeply nested"),
        (vmx[..vmx.len() - 4].into(), "line 32 is truncated"),
        (ovf.replace("2^20", "2^63"), "too large"),
        (ovf.replace("</Envelope>", "<VirtualSystem/></Envelope>"), "2 VMs"),
        ("hello".into(), "vm create NAME --from"),
    ] {
        assert_refused(syntax::parse(text.as_bytes()), cause);
    }
}

#[tokio::test]
async fn only_files_beside_the_definition_are_taken() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    std::fs::create_dir(path("in")).unwrap();
    for name in ["other", "in/web.vmdk", "in/b.vmdk"] {
        std::fs::write(path(name), "data").unwrap();
    }
    std::os::unix::fs::symlink("../other", path("in/link")).unwrap();
    let source = async |name: &str| {
        std::fs::write(path("in/a"), sample("web.vmx").replace("/vmfs/volumes/second/web/web_1.vmdk", name))
            .unwrap();
        let mut disks = Source::open(&Origin::Path(path("in/a"))).await.unwrap().definition.disks;
        assert!(disks[0].is_carried());
        disks.remove(1).source
    };
    for name in ["./b.vmdk", "/vms/b.vmdk", r"D:\VMs\b.vmdk", "[store 1] web/b.vmdk"] {
        assert_eq!(source(name).await, DiskSource::File { name: "b.vmdk".into(), is_raw: false });
    }
    for name in [
        "../other",
        "../b.vmdk",
        path("other").to_str().unwrap(),
        "link",
        "file:///b.vmdk",
        "/second/web.vmdk",
    ] {
        assert_eq!(source(name).await, DiskSource::Outside(name.into()));
    }
}
