//! Whole Debian servers with systemd: their networks and their reboots. `machine` boots one.

mod emulated;
mod kernel;
mod networks;
mod reboots;

use crate::harness::{program, tools};
use std::path::Path;
use std::process::Command;

fn machine(kind: &str, namespace: &str, dir: &Path, name: &str, setup: &str) -> Command {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net=/run/netns/{namespace}")).current_dir(dir);
    command.args([
        "unshare",
        "--mount",
        concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/servers/machine"),
        kind,
    ]);
    command.arg(tools::cached("CAIRN_GUEST_SERVER", "debian-12-server")).arg(program()).args([name, setup]);
    command
}
