//! The API against its own description (`/api/openapi.json`). Schemathesis makes valid and invalid requests from it.
//!
//! Needs: schemathesis

use crate::harness::{Cluster, SOON, tools};
use crate::users::{addresses, ask};
use std::process::Command;

/// Schemathesis keeps each answer in memory, and it creates images of terabytes. So it downloads before it changes
/// anything, and not afterwards.
const DOWNLOADS: &str = "^GET .*/data$";

/// Runs schemathesis with further arguments, and returns its report.
fn try_api(cluster: &Cluster, address: &str, bearer: &str, arguments: &[&str]) -> String {
    let program = tools::cached("CAIRN_SCHEMATHESIS", "schemathesis").join("bin/schemathesis");
    let url = format!("https://{address}/api/openapi.json");
    let output = Command::new(program)
        // It leaves files there.
        .current_dir(cluster.path(""))
        .args(["run", &url, "--header", bearer, "--tls-verify", "false"])
        .args(["--request-timeout", "30", "--seed", "1", "--warnings", "off", "--continue-on-failure"])
        .args(["--phases", "examples,coverage,fuzzing"])
        .args([
            "--checks",
            "not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance",
        ])
        .args(arguments)
        .output()
        .unwrap();
    let report = String::from_utf8_lossy(&output.stdout).into_owned();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "schemathesis ended with {}\n{report}{errors}", output.status);
    report
}

#[test]
fn every_answer_is_as_the_description_says() {
    let cluster = Cluster::new();
    // A pool of which there are too few copies answers with a timeout.
    cluster.ok(&["up", "--detach", "--osd-size", "1GiB"]);
    let address = &addresses(&cluster)[0];
    let token = cluster.json(&["token", "create", "tester", "--role", "admin"]);
    let bearer = format!("Authorization: Bearer {}", token["token"].as_str().unwrap());
    cluster.wait_for("the mgr serves the page", SOON, |_| {
        ask(address, "/api/v1/me", &["--header", &bearer], None).0 == 200
    });

    // "0" is the first name that it tries.
    cluster.ok(&["image", "create", "vms/0", "--size", "1MiB"]);
    cluster.ok(&["image", "snap", "create", "vms/0@0"]);
    let report = try_api(&cluster, address, &bearer, &["--include-name-regex", DOWNLOADS]);
    assert!(report.contains("2 selected"), "{report}");

    let has_room = || {
        let name = format!("vms/{}", cairn_net::random_u64());
        cluster.run(&["image", "create", &name, "--size", "1MiB"]).status.success()
    };
    cluster.ok(&["pool", "set", "vms", "quota_objects", "1"]);
    cluster.wait_for("the pool is full", SOON, |_| !has_room());
    for path in ["/api/v1/pools/vms/images", "/api/v1/pools/vms/uploads"] {
        let body = serde_json::json!({ "name": "more", "size": 4096 });
        assert_eq!(ask(address, path, &["--header", &bearer], Some(body)).0, 507, "{path}");
    }
    cluster.ok(&["pool", "set", "vms", "quota_objects", "0"]);
    cluster.wait_for("the pool has room", SOON, |_| has_room());

    // It could remove its own token, and by some actions stop the cluster.
    let stopping = " /api/v1/actions/(auth|config|mon|node|notify|osd|peer|token|user/provider)/";
    // In one pattern: given one for paths and one for names, it excludes only what matches both.
    let excluded = format!("{stopping}|{DOWNLOADS}| /api/v1/tokens/.name.$");
    let report =
        try_api(&cluster, address, &bearer, &["--exclude-name-regex", &excluded, "--max-time", "60"]);
    let log = |mgr| std::fs::read_to_string(cluster.path(&format!(".cairn/log/mgr.{mgr}.log"))).unwrap();
    let logs = ["a", "b", "c"].map(log).concat();
    let has_run = |command| logs.contains(&format!("command=\"cairn {command}"));
    assert!(has_run("balancer") && !has_run("config"), "{report}");
    // Its changes were made, not refused.
    assert_eq!(ask(address, "/api/v1/tokens", &["--header", &bearer], None).0, 200);
    assert!(cluster.json(&["user", "log"]).as_array().is_some_and(|log| log.len() > 10), "{report}");
}
