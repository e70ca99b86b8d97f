//! The only current replica of some objects dies.
//!
//! Needs: root, qemu-utils

use super::loss::wait_for_check;
use super::{content, words};
use crate::harness::served::Served;
use crate::harness::tools::{run, succeed};
use crate::harness::{Cluster, SOON, soon};

fn io(served: &Served, commands: &[&str]) {
    let (uri, commands) = (served.uri(), commands.iter().flat_map(|command| ["-c", command]));
    succeed("qemu-io", &["-f", "raw", &uri].into_iter().chain(commands).collect::<Vec<_>>());
}

fn wait_for_state(cluster: &Cluster, state: &str) {
    soon(state, || cluster.ok(&words("pg ls --pool two")).contains(state));
}

/// Returns the PG of a pool with two replicas of `two/web`, which has 4 MiB of data and then nothing.
fn set_up(cluster: &Cluster) -> String {
    cluster.ok(&words("up --detach --mons 1 --osd-size 256MiB"));
    cluster.ok(&words("pool create two --size 2 --min-size 1 --pg-num 1"));
    cluster.wait_until_clean(SOON);
    std::fs::write(cluster.path("raw"), [content(4), vec![0; 4 << 20]].concat()).unwrap();
    cluster.ok(&words("image import raw two/web"));
    cluster.json(&words("pg ls --pool two"))[0]["pg"].as_str().unwrap().to_owned()
}

/// Lets one replica miss what `meanwhile` does, and destroys the other before it is recovered.
fn lose_current_replica(cluster: &Cluster, meanwhile: impl FnOnce()) {
    let acting = cluster.json(&words("pg ls --pool two"))[0]["acting"].clone();
    let [current, outdated] = [0, 1].map(|at| format!("osd.{}", acting[at]));
    cluster.ok(&words("osd set norecover"));
    cluster.ok(&["dev", "stop", &outdated]);
    meanwhile();
    cluster.ok(&["dev", "start", &outdated]);
    wait_for_state(cluster, "recovery_wait");
    cluster.ok(&["dev", "kill", &current]);
    wait_for_state(cluster, "undersized");
    cluster.refused(&["osd", "destroy", &current, "--yes"], "gives up the last current replica");
    cluster.ok(&["osd", "destroy", &current, "--yes", "--force"]);
    cluster.ok(&["osd", "out", &current]);
    cluster.ok(&words("osd unset norecover"));
    wait_for_check(cluster, "OBJECT_UNFOUND", true);
}

#[test]
fn only_the_lost_writes_fail_and_the_snapshots_survive() {
    let cluster = Cluster::new();
    let pg = set_up(&cluster);
    cluster.ok(&words("image snap create two/web@before"));
    // The first write makes a clone, and the second an object.
    lose_current_replica(&cluster, || {
        let mut served = Served::start(&cluster, "two/web");
        io(&served, &["write -P 7 8k 4k", "write -P 7 6M 4k", "write -P 7 7M 4k"]);
        served.stop();
    });
    let given_up = cluster.json(&["pg", "mark-unfound-lost", &pg, "--yes"]);
    assert_eq!(given_up["lost_bytes"], 3 * 4_096, "{given_up}");
    assert_eq!(given_up["images"], serde_json::json!(["two/web"]));
    assert!(wait_for_check(&cluster, "IMAGE_HOLES", true).contains("two/web"));

    let mut expected = std::fs::read(cluster.path("raw")).unwrap();
    let is_exported =
        |image, expected: &[u8]| cluster.run(&["image", "export", image, "-"]).stdout == expected;
    assert!(is_exported("two/web@before", &expected));
    let mut served = Served::start(&cluster, "two/web");
    for offset in [8 << 10, 6 << 20, 7 << 20] {
        let read = run("qemu-io", &["-f", "raw", &served.uri(), "-c", &format!("read {offset} 4k")]);
        assert!(String::from_utf8_lossy(&read.stdout).contains("Input/output error"), "{offset}: {read:?}");
        io(&served, &[&format!("write -P 8 {offset} 4k")]);
        expected[offset..][..4_096].fill(8);
    }
    served.stop();
    assert!(is_exported("two/web", &expected));
}

#[test]
fn after_a_loss_the_next_backup_is_full_and_no_schedule_prunes() {
    let cluster = Cluster::new();
    let pg = set_up(&cluster);
    std::fs::create_dir(cluster.path("nas")).unwrap();
    for line in [
        "vm create web --no-start --pool two --from two/web",
        "backup target add nas --path nas",
        "backup create web",
    ] {
        cluster.ok(&words(line));
    }
    lose_current_replica(&cluster, || {
        let mut served = Served::with(&cluster, "two/web", "--force");
        io(&served, &["write -P 7 6M 4k"]);
        served.stop();
    });
    cluster.ok(&["pg", "mark-unfound-lost", &pg, "--yes"]);
    wait_for_check(&cluster, "IMAGE_HOLES", true);
    let mut served = Served::with(&cluster, "two/web", "--force");
    io(&served, &["write -P 8 6M 4k"]);
    served.stop();
    let scheduled = || cluster.ok(&words("image snap ls two/web")).matches("scheduled-").count();
    cluster.ok(&words("schedule add two/web --every 5s --keep 5s"));
    soon("expired snapshots stay", || scheduled() >= 4);
    cluster.ok(&words("image accept-holes two/web"));
    soon("they are pruned", || scheduled() < 4);
    cluster.ok(&words("schedule rm two/web"));
    let read = || cluster.json(&words("backup create web"))["read"].as_u64().unwrap();
    assert_eq!([read(), read()], [(4 << 20) + 4_096, 0]);
}
