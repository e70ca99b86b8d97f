//! librbd and the native client on the same images. The scripts beside this file use Debian's `python3-rbd`.
//!
//! Needs: rbd

use crate::harness::ceph::{self, CephClient};
use cairn_core::kit::seeds;

fn run(script: &str, arguments: &[&str]) {
    let cluster = ceph::cluster();
    let mut python = CephClient::operator(&cluster, "mixed").command("/usr/bin/python3");
    python.arg("-B").arg(format!("{}/tests/cluster/ceph_mixed/{script}", env!("CARGO_MANIFEST_DIR")));
    python.args(arguments).env("CAIRN", env!("CARGO_BIN_EXE_cairn")).env_remove("CAIRN_CONF");
    assert!(python.status().unwrap().success(), "{script} has failed");
}

#[test]
fn both_clients_agree_on_one_image() {
    run("cases.py", &[]);
}

#[test]
#[ignore = "takes minutes: ./test --long ceph-mixed"]
fn random_work_of_both_clients_is_as_a_model_says() {
    run("model.py", &[&seeds::first(1).to_string(), &seeds::runs(1).to_string(), "100"]);
}
