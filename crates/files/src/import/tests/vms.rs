//! Definitions with disks from real programs.
//!
//! Needs: archives

use super::{Files, disk, serve};
use crate::vm::kit;
use crate::vm::tests::{SAMPLES, assert_refused, imported};

fn files(script: &str) -> Files {
    Files::after(&format!("cp {}/* .; {script}", cairn_types::ShellWord(SAMPLES)))
}

#[tokio::test]
async fn definitions_give_their_disks_and_are_no_disks() {
    let files = files(
        "to vmdk web.vmdk subformat=monolithicFlat; to vmdk web_1.vmdk subformat=twoGbMaxExtentSparse
         to qcow2 web.qcow2; to qcow2 vm-100-disk-2.qcow2; tail -c +193 tpmstate.raw >tpm2-00.permall
         for n in 1 2; do to vmdk web-$n.vmdk subformat=streamOptimized; done
         (sha1sum --tag web.ovf; sha256sum --tag web-1.vmdk; sha512sum --tag web-2.vmdk) >web.mf
         tar -cf last.ova web-?.vmdk web.mf ./web.ovf; tar -czf web.ova.gz web.ovf web.mf web-?.vmdk
         (seq -f '#%g' 2000; cat pct.conf) >notes",
    );
    for (name, count) in [
        ("web.vmx", 2),
        ("libvirt.xml", 1),
        ("qemu-server.conf", 1),
        ("web.ovf", 2),
        ("last.ova", 2),
        ("web.ova.gz", 2),
        ("notes", 0),
    ] {
        let (images, state) = imported(&files.path(name)).await.expect(name);
        assert!(Vec::from_iter(images.into_values()) == vec![files.bytes("d.img"); count], "{name}");
        assert_eq!(state.tpm.is_some(), name == "libvirt.xml");
        files.refuse(&[(name, "`cairn vm import`")]).await;
    }
    assert!(disk(&files.path("web.vmx"), None, true).await.unwrap().starts_with(b".encoding"));
}

#[tokio::test]
async fn a_bad_disk_of_a_definition_is_refused_by_name() {
    let files = files(
        r#"qemu-img create -f qcow2 -F raw -b $PWD/d.img web.qcow2; sed "s/'qcow2'/'raw'/" libvirt.xml >raw.xml
           truncate -s 1M web.qcow2; cp d.img vm-100-disk-1.raw; cp README web.vmdk; cp d.img web-1.vmdk
           sed 's/"web-1.vmdk"/& ovf:size="2000000"/' web.ovf >long.ovf; ln -s missing web.mf"#,
    );
    for (name, cause) in [
        ("libvirt.xml", "\"web.qcow2\": it refers to other files"),
        ("qemu-server.conf", "\"vm-100-disk-1.raw\": it is truncated"),
        ("web.vmx", "\"web.vmdk\": its header is damaged"),
        ("long.ovf", "\"web-1.vmdk\" is truncated"),
        ("web.ovf", "cannot read \"web.mf\""),
    ] {
        assert_refused(imported(&files.path(name)).await, cause);
    }
    assert!(imported(&files.path("raw.xml")).await.unwrap().0["vda"] == files.bytes("web.qcow2"));
}

#[tokio::test]
async fn a_compressed_vma_is_read_as_a_stream() {
    let (file, data) = (tempfile::NamedTempFile::new().unwrap(), b"data".repeat(50 << 10));
    std::fs::write(&file, kit::vma("memory: 64\nide0: a:b", &[("drive-ide0", &data)])).unwrap();
    let files = Files::after(&format!("for z in gzip zstd; do $z <{:?} >$z; done", file.path()));
    for mut bytes in ["gzip", "zstd"].map(|name| files.bytes(name)) {
        assert!(imported(&serve("200 OK", bytes.clone())).await.unwrap().0["ide0"] == data);
        bytes.pop();
        assert_refused(imported(&serve("200 OK", bytes)).await, "truncated");
    }
}
