//! Many VMs and all machines at once.
//!
//! Needs: root, e2fsprogs, nftables, guests

use super::*;
use crate::harness::hosts::Hosts;

#[test]
fn machines_are_checked_and_tagged_vms_start_in_order_and_move() {
    let hosts = Hosts::with_cluster(3, "1GiB");
    let host = &hosts.all()[0];
    sh(host, "cairn ha lease 10s");
    let checked = json(host, "node check")["nodes"].take();
    assert_eq!(column(&checked, "accelerator"), ["tcg"; 3]);
    assert_eq!(column(&checked, "migrated_to"), [1, 2, 0].map(|index| hosts.all()[index].name.clone()));
    for node in checked.as_array().unwrap() {
        assert!(node["problem"].is_null() && node["disks"][0]["flush_us"].as_u64() > Some(0), "{node}");
        assert!(node["link"]["mbit_per_s"].as_u64() > Some(0) && node["link"]["mtu"] == 1500, "{node}");
    }
    assert_eq!(column(&json(host, "image ls vms"), "name"), [""; 0]);

    let create = "cairn vm create --disk 4MiB --memory 64MiB --cpus 1 --net none --no-start";
    sh(
        host,
        &format!(
            "{create} app --tag prod --start-order 2 --machine-type pc-i440fx-7.2 --bus scsi && {create} other"
        ),
    );
    sh(host, &format!("{create} db --tag prod,sql --start-order 1 --start-delay 3 --cpu host"));
    assert!(json(host, "vm show app")["current"]["cpu_flags"].as_array().unwrap().contains(&"smep".into()));
    let done = |line: &str| json(host, &format!("vm bulk {line}"))["done"].to_string();
    refused(host, "vm bulk start", "--all");
    assert_eq!(done("start --tag prod"), r#"["db","app"]"#);
    assert_eq!(column(&json(host, "vm ls"), "state"), ["started", "started", "stopped"]);

    let before = column(&json(host, "vm ls --tag prod"), "node");
    assert_eq!(done("migrate --all"), r#"["db","app"]"#);
    assert!(
        column(&json(host, "vm ls --tag prod"), "node").iter().zip(before).all(|(now, then)| *now != then)
    );
    sh(host, "cairn vm stop app && cairn vm stop db && mkdir nas && cairn backup target add nas --path nas");
    sh(host, "cairn vm disk detach app disk0");
    refused(host, "vm bulk backup --all", "1 of 3 VMs failed");
    assert_eq!(column(&json(host, "backup ls")["backups"], "vm"), ["db", "other"]);
}
