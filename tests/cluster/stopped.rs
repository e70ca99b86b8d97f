//! I/O that waits because of an operator's action. `cairn health` must report it and name the command
//! that lets the I/O continue.

use crate::harness::{Cluster, report_time, soon};
use std::time::{Duration, Instant};

/// The commands that `cairn health` names for errors, without those that only show something.
fn named(cluster: &Cluster) -> Vec<String> {
    let health = cluster.run(&["health", "--format", "json"]);
    let health: serde_json::Value = serde_json::from_slice(&health.stdout).unwrap();
    let checks = health["checks"].as_object().unwrap().values();
    let errors = checks.filter(|check| check["severity"] == "HEALTH_ERR");
    let steps = errors.map(|check| check["next_step"].as_str().unwrap().to_owned()).collect::<String>();
    let quoted = steps.split('`').skip(1).step_by(2);
    quoted.filter(|command| !command.contains(" show ")).map(str::to_owned).collect()
}

#[test]
fn health_names_the_command_that_lets_waiting_io_go_on() {
    let cluster = Cluster::up("1GiB");
    std::fs::write(cluster.path("data"), "it").unwrap();
    let put = ["object", "put", "vms", "it", "data"];
    cluster.ok(&put);
    for stops in [
        &[&["osd", "set", "pause"][..]][..],
        &[&["pool", "set", "vms", "min_size", "3"], &["dev", "stop", "osd.2"]],
    ] {
        stops.iter().for_each(|command| _ = cluster.ok(command));
        let begun = Instant::now();
        soon("health names a command", || !named(&cluster).is_empty());
        report_time("until health says why I/O waits", begun.elapsed());
        cluster.log_tells(&[if stops.len() == 1 { "flags: pause" } else { "osd.2 is down (" }, "health: "]);
        let mut waits = cluster.command(&put).spawn().unwrap();
        std::thread::sleep(Duration::from_secs(1));
        assert!(waits.try_wait().unwrap().is_none(), "{stops:?} stop no I/O");
        for command in named(&cluster) {
            cluster.ok(&command.split(' ').skip(1).collect::<Vec<_>>());
        }
        assert!(waits.wait().unwrap().success(), "{stops:?}");
    }
}
