//! Starts, shutdowns and bulk actions report what has happened. These guests have nothing to boot, so they ignore their
//! power button.
//!
//! Needs: root, e2fsprogs, nftables, guests

use super::*;
use crate::vm_host::one_machine;

const CREATE: &str = "cairn vm create --disk 1MiB --cpus 1 --net none";

#[test]
fn a_shutdown_cuts_the_power_only_with_force() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    sh(host, &format!("{CREATE} web --memory 64MiB && {CREATE} off --memory 64MiB --no-start"));
    let process = || ["state", "incarnation"].map(|field| json(host, "vm show web")[field].take());
    let before = process();
    refused(host, "vm shutdown web --timeout 1s", "keeps running");
    refused(
        host,
        "vm bulk shutdown --all --timeout 1s",
        "1 of 2 VMs failed, 0 done, 1 skipped: off (not running)",
    );
    assert_eq!(process(), before);
    assert_eq!(json(host, "vm shutdown web --timeout 1s --force")["power_cut"], true);

    json(host, "vm start web");
    refused(host, "vm shutdown web --timeout 1s", "keeps running");
    assert_eq!(json(host, "cluster shutdown --timeout 1s")["power_cut"].to_string(), r#"["web"]"#);
}

#[test]
fn user_data_that_cloud_init_would_skip_are_refused() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    sh(host, r"printf '#cloud-config\nusers:\n  - name: ann\n   shell: sh\n' >bad");
    refused(host, "vm create web --disk 1MiB --no-start --user-data bad", "line 4");
    sh(host, &format!("{CREATE} web --no-start"));
    for line in ["vm set web --user-data bad", "vm clone web copy --full --user-data bad"] {
        refused(host, line, "invalid YAML");
    }
    assert_eq!(column(&json(host, "vm ls"), "name"), ["web"]);
}
