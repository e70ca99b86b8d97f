//! A VM leaves its pool with all of its images.
//!
//! Needs: root, e2fsprogs, nftables, guests

use super::*;
use crate::vm_host::one_machine;

#[test]
fn a_pool_can_be_removed_after_its_vms_have_moved() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    create_web(host);
    sh(
        host,
        "cairn pool create fast --size 1 --pg-num 1 && cairn image import noise vms/tools --raw &&
         cairn image create fast/tools --size 64KiB &&
         cairn vm set web --tpm on && cairn vm cd insert web vms/tools --add &&
         cairn image import noise vms/rescue --raw && cairn vm cd insert web vms/rescue --add &&
         cairn vm create db --from noise --iso vms/rescue --memory 64MiB --cpus 1",
    );
    for image in ["vms/web.uefi", "vms/web.tpm"] {
        scatter(host, image, 1, 2, 8192);
    }
    let sums = |pool: &str, names: &str| {
        sh(
            host,
            &format!("set -e; for it in {names}; do cairn image export {pool}/$it - >out; cksum <out; done"),
        )
    };
    let before = sums("vms", "web web.data web.uefi web.tpm web.iso tools rescue db");
    sh(host, "cairn vm snap create web one && cairn vm snap create web two");
    json(host, "vm disk move web --all --pool fast");

    let said = sh(host, "! cairn vm disk move db --all --pool fast 2>&1");
    assert!(said.contains("to move vms/rescue: run `cairn vm shutdown db`"), "{said}");
    assert!(column(&json(host, "vm show db")["disks"], "image").contains(&"fast/db".to_owned()));
    sh(host, "cairn vm stop db");
    for _repeated in 0..2 {
        json(host, "vm disk move db --all --pool fast");
    }
    refused(host, "pool rm vms --confirm vms", "snapshot one of VM web needs it, as does two of VM web");
    sh(host, "cairn vm snap rm web one && cairn vm snap rm web two && cairn pool rm vms --confirm vms");
    // Both VMs share one copy of `rescue`, and the namesake of `tools` has other content.
    assert_eq!(sums("fast", "web web.disk2 web.uefi web.tpm web.iso tools.2 rescue db"), before);
    sh(host, "cairn vm start db && cairn vm rm web --disks");
    assert_eq!(
        column(&json(host, "image ls fast"), "name"),
        ["db", "rescue", "tools", "tools.2", "web.disk2"]
    );
}
