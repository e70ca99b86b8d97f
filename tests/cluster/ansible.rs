//! The Ansible collection, run by `ansible-core`. The playbooks in `ansible` assert their own results.
//!
//! Needs: root, e2fsprogs, nftables, guests, ansible

use crate::harness::debian::{Debian, package};
use crate::harness::hosts::{Host, Hosts};
use crate::harness::{is_clean, soon, tools};
use serde_json::{Value, json};
use std::process::Stdio;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// Runs a script on the control node, and returns its output.
fn run(host: &Host, script: &str) -> Result<String, String> {
    let mut shell = host.program("sh");
    shell
        .args(["-ec", script])
        .stdin(Stdio::null())
        .env("HOME", host.path(""))
        .env("PROGRAM", crate::harness::program());
    shell
        .env("ROOT", ROOT)
        .env("BOOKS", format!("{ROOT}/tests/cluster/ansible"))
        .env("ANSIBLE_CONFIG", format!("{ROOT}/tests/cluster/ansible/ansible.cfg"));
    let output = shell.env("LC_ALL", "C.UTF-8").env("no_proxy", "*").output().unwrap();
    let (said, errors) = (String::from_utf8(output.stdout).unwrap(), String::from_utf8_lossy(&output.stderr));
    if output.status.success() { Ok(said) } else { Err(said + &errors) }
}

#[track_caller]
fn ok(host: &Host, script: &str) -> String {
    run(host, script).unwrap_or_else(|said| panic!("{script}: {said}"))
}

fn install(host: &Host) {
    ok(host, r#"ansible-galaxy collection install --offline "$ROOT/ansible""#);
}

/// The number of changed tasks of each host.
fn changes(said: &str) -> Vec<u32> {
    said.split_whitespace().filter_map(|word| word.strip_prefix("changed=")?.parse().ok()).collect()
}

// Needs: managed
#[test]
fn the_role_makes_one_healthy_cluster_and_then_changes_nothing() {
    let hosts = Hosts::new(3);
    let package = package(&hosts.all()[0]);
    let (control, root) = (&hosts.all()[0], tools::cached("CAIRN_GUEST_MANAGED", "debian-12-python"));
    let machines: Vec<_> =
        hosts.all().iter().map(|host| Debian::boot_from(&root, host, package.parent().unwrap())).collect();
    let mut members = json!({});
    for (host, machine) in hosts.all().iter().zip(&machines) {
        members[&host.name] = json!({
            "ansible_host": machine.init.to_string(),
            "cairn_address": host.address,
            "cairn_cluster_address": host.cluster_address,
            "cairn_package": package,
        });
    }
    std::fs::write(control.path("hosts.json"), json!({"cairn": {"hosts": members}}).to_string()).unwrap();
    std::fs::write(control.path("off"), "[cairn]\nn4 ansible_host=off\n").unwrap();
    install(control);
    let play = r#"ANSIBLE_SSH_EXECUTABLE="$BOOKS/enter" ansible-playbook -i hosts.json "$BOOKS/cluster.yml""#;

    let refusal = run(control, &format!("{play} -i off --limit n1")).unwrap_err();
    assert!(refusal.contains("No cluster is created while"), "{refusal}");
    ok(control, &format!("{play} --limit n2,n3 -e cairn_health_timeout=0 --skip-tags vm"));
    ok(control, &format!("{play} -i off --limit n1"));
    let status: Value = serde_json::from_str(&machines[2].ok("cairn status --format json")).unwrap();
    assert!(is_clean(&status) && status["osd"]["up"] == 3, "{status}");
    machines[2].ok("cairn vm show web");
    assert_eq!(changes(&ok(control, play)), [0; 3]);
}

#[test]
fn the_module_changes_only_what_differs_and_the_inventory_has_its_vms() {
    let hosts = Hosts::new(1);
    let host = &hosts.all()[0];
    host.init();
    host.ok(&["osd", "create", "--size", "1GiB", "--dir", "DIR"]);
    host.ok(&["pool", "create", "vms", "--size", "1"]);
    let token = host.json(&["token", "create", "ansible", "--role", "viewer"]);
    install(host);
    ok(
        host,
        r#"ansible-playbook "$BOOKS/vms.yml"; ansible-doc cairn.cluster.vm; ansible-doc -t role cairn.cluster.node"#,
    );

    soon("the API has a certificate", || {
        run(host, "openssl x509 -in cluster/mgr.n1/web-made.pem >n1.pem").is_ok()
    });
    let urls = [1, 7180].map(|port| format!("https://{}:{port}", host.address));
    let source = json!({"plugin": "cairn.cluster.vms", "urls": urls, "ca_path": "n1.pem"});
    std::fs::write(host.path("cairn.yml"), source.to_string()).unwrap();
    let list = |token: &str| run(host, &format!("CAIRN_TOKEN={token} ansible-inventory -i cairn.yml --list"));
    let listed: Value = serde_json::from_str(&list(token["token"].as_str().unwrap()).unwrap()).unwrap();
    assert_eq!(listed["cairn_vms"]["hosts"], json!(["copy", "web"]));
    assert_eq!(listed["tag_web_1"]["hosts"], json!(["web"]));
    assert!(list("wrong").unwrap_err().contains("401"));
}

#[test]
fn the_inventory_takes_only_addresses_and_text_from_guests() {
    let hosts = Hosts::new(1);
    let host = &hosts.all()[0];
    let addresses = ["-oProxyCommand=x", "127.0.0.1", "fe80::1", "fd00::5", "192.0.2.5", "192.0.2.6"];
    let vms = json!([
        {"name": "web", "template": false, "addresses": addresses, "error": "{{ 6 * 7 }}"},
        {"name": "base", "template": true, "addresses": []},
    ]);
    std::fs::create_dir_all(host.path("api/v1")).unwrap();
    std::fs::write(host.path("api/v1/vms"), vms.to_string()).unwrap();
    let source = json!({"plugin": "cairn.cluster.vms", "urls": [format!("file://{}", host.path("").display())], "token": "t"});
    std::fs::write(host.path("cairn.yml"), source.to_string()).unwrap();
    install(host);
    let said = ok(
        host,
        r#"ansible -i cairn.yml all -c local -m debug -a 'msg="{{ ansible_host }} {{ cairn_vm.error }}"'"#,
    );
    assert!(said.contains("192.0.2.5 {{ 6 * 7 }}") && !said.contains("base"), "{said}");
}
