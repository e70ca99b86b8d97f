//! Today's program opens the clusters that a release has left, and gives the answers that the release gave.

mod level_2;
mod level_3;
mod migration;

use crate::harness::released::{FAR, MACHINES, Released, document, isolated, path};
use crate::harness::{soon, tools};
use crate::users::ask;
use cairn_types::Level;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

const YEAR_S: i64 = 365 * 86_400;
const BLOCK_LEN: usize = 4096;
/// The pools with one of everything. The first is in checkpoints, the second only in logs.
const POOLS: [&str; 2] = ["old", "new"];
const CONFS: [&str; 2] = ["--conf n1/cairn.toml", "--conf far/cairn.toml"];
/// Where the first machine serves the HTTP API.
pub const WEB: &str = "127.0.0.1:7180";

// Needs: namespace, curl
#[test]
fn clusters_of_80fdb4b4_have_all_that_was_stored() {
    isolated("releases::clusters_of_80fdb4b4_have_all_that_was_stored", "80fdb4b4", 60, open);
}

// Needs: namespace, curl
#[test]
fn clusters_of_7ccfd938_have_all_that_was_stored() {
    isolated("releases::clusters_of_7ccfd938_have_all_that_was_stored", "7ccfd938", 60, open);
}

// Needs: namespace, curl
#[test]
fn clusters_of_a6562508_have_all_that_was_stored() {
    isolated("releases::clusters_of_a6562508_have_all_that_was_stored", "a6562508", 60, open);
}

fn open(mut clusters: Released) {
    if level(&clusters).is_retired() {
        migration::kill_at_each_step(&mut clusters);
    }
    check_stores_and_start(&mut clusters);
    answers_are_the_same(&clusters, |command| !is_sealed(command));
    everything_works(&clusters);
}

// Needs: namespace, curl
#[test]
fn clusters_of_80fdb4b4_reach_the_newest_level() {
    isolated("releases::clusters_of_80fdb4b4_reach_the_newest_level", "80fdb4b4", 60, upgrade);
}

// Needs: namespace, curl
#[test]
fn clusters_of_7ccfd938_reach_the_newest_level() {
    isolated("releases::clusters_of_7ccfd938_reach_the_newest_level", "7ccfd938", 60, upgrade);
}

// Needs: namespace, curl
#[test]
fn clusters_of_a6562508_reach_the_newest_level() {
    isolated("releases::clusters_of_a6562508_reach_the_newest_level", "a6562508", 60, upgrade);
}

fn upgrade(mut clusters: Released) {
    clusters.start(&[&MACHINES[..], &[FAR]].concat());
    for conf in CONFS {
        assert_eq!(clusters.json(&format!("versions {conf}"))["level"], Level::OLDEST_RUNNING.0);
        assert_eq!(clusters.json(&format!("upgrade finish {conf}"))["level"], Level::NEWEST.0);
    }
    // Its OSDs are not encrypted, so nothing is sealed yet.
    let status = clusters.json("encryption status");
    assert!(status["recovery_key_id"].is_string() && status["protection"] == "off", "{status}");
    // A scrub needs all OSDs, so they have the new map when they are killed.
    scrubs_find_nothing(&clusters);
    clusters.kill();
    check_stores_and_start(&mut clusters);
    for conf in CONFS {
        assert_eq!(clusters.json(&format!("versions {conf}"))["level"], Level::NEWEST.0);
    }
    // The audit log has the upgrade now.
    answers_are_the_same(&clusters, |command| !is_sealed(command) && !command.starts_with("user log"));
    everything_works(&clusters);
}

// Needs: namespace, rbd
#[test]
fn ceph_clients_read_the_clusters_of_7ccfd938() {
    isolated("releases::ceph_clients_read_the_clusters_of_7ccfd938", "7ccfd938", YEAR_S, |mut clusters| {
        clusters.start(&MACHINES);
        level_2::ceph_keys_work(&clusters);
        clusters.ok("upgrade finish");
        level_2::ceph_keys_work(&clusters);
    });
}

// Needs: namespace, rbd
#[test]
fn ceph_clients_read_the_clusters_of_a6562508() {
    isolated("releases::ceph_clients_read_the_clusters_of_a6562508", "a6562508", YEAR_S, |mut clusters| {
        clusters.start(&MACHINES);
        level_3::rbd_answers_are_the_same(&clusters);
        clusters.ok("upgrade finish");
        level_2::ceph_keys_work(&clusters);
        level_3::rbd_answers_are_the_same(&clusters);
    });
}

// Needs: namespace
#[test]
fn the_sealed_cluster_of_a6562508_unlocks_and_reaches_the_newest_level() {
    isolated(
        "releases::the_sealed_cluster_of_a6562508_unlocks_and_reaches_the_newest_level",
        "a6562508",
        60,
        level_3::open_sealed,
    );
}

// Needs: namespace, curl
#[test]
fn clusters_of_80fdb4b4_catch_up_after_two_years() {
    isolated("releases::clusters_of_80fdb4b4_catch_up_after_two_years", "80fdb4b4", 2 * YEAR_S, catch_up);
}

// Needs: namespace, curl
#[test]
fn clusters_of_7ccfd938_catch_up_after_two_years() {
    isolated("releases::clusters_of_7ccfd938_catch_up_after_two_years", "7ccfd938", 2 * YEAR_S, catch_up);
}

// Needs: namespace, curl
#[test]
fn clusters_of_a6562508_catch_up_after_two_years() {
    isolated("releases::clusters_of_a6562508_catch_up_after_two_years", "a6562508", 2 * YEAR_S, catch_up);
}

/// Certificates last three years. Machines that were off for longer do not renew them.
fn catch_up(mut clusters: Released) {
    clusters.start(&[&MACHINES[..], &[FAR]].concat());
    let killed_ms = document(clusters.release, "interrupted.json")["killed_s"].as_u64().unwrap() * 1000;
    for pool in POOLS {
        // The mgr's first purge may hold the image just now.
        soon("the trash is purged", || clusters.run(&format!("image trash purge {pool}")).status.success());
        assert_eq!(clusters.json(&format!("image trash ls {pool}")), json!([]));
        soon("the schedule runs by itself", || is_mirrored(&clusters, pool));
        // The old snapshot stays until the mirror has a newer one.
        soon("a later run prunes the old snapshot", || {
            clusters.run(&format!("schedule run {pool}/{pool}-mirrored"));
            let snapshots = clusters.json(&format!("image snap ls {pool}/{pool}-mirrored"));
            snapshots[0]["created_ms"].as_u64() > Some(killed_ms)
        });
    }
    let has_expired = |command: &str| {
        command.contains("/binned") || command.contains("@scheduled-") || command.contains("--conf far")
    };
    data_is_the_same(&clusters, |command| !is_sealed(command) && !has_expired(command));
    users_sign_in(&clusters, 401);
}

// Needs: namespace
#[test]
fn a_cluster_of_up_of_80fdb4b4_opens_after_twenty_years() {
    isolated(
        "releases::a_cluster_of_up_of_80fdb4b4_opens_after_twenty_years",
        "80fdb4b4",
        20 * YEAR_S,
        renew,
    );
}

// Needs: namespace
#[test]
fn a_cluster_of_up_of_7ccfd938_opens_after_twenty_years() {
    isolated(
        "releases::a_cluster_of_up_of_7ccfd938_opens_after_twenty_years",
        "7ccfd938",
        20 * YEAR_S,
        renew,
    );
}

// Needs: namespace
#[test]
fn a_cluster_of_up_of_a6562508_opens_after_twenty_years() {
    isolated(
        "releases::a_cluster_of_up_of_a6562508_opens_after_twenty_years",
        "a6562508",
        20 * YEAR_S,
        renew,
    );
}

fn renew(mut clusters: Released) {
    let certificate = clusters.path("far/mon.a/cert.pem");
    let expired = std::fs::read_to_string(&certificate).unwrap();
    clusters.start(&[FAR]);
    assert_ne!(std::fs::read_to_string(&certificate).unwrap(), expired);
    answers_are_the_same(&clusters, |command| command.contains("--conf far"));
    data_is_the_same(&clusters, |command| command.contains("--conf far"));
}

// Needs: namespace
#[test]
fn up_names_the_last_step_for_a_cluster_of_80fdb4b4() {
    isolated("releases::up_names_the_last_step_for_a_cluster_of_80fdb4b4", "80fdb4b4", 60, |clusters| {
        let up = || String::from_utf8(clusters.ok("up --detach --timeout 2m --dir far")).unwrap();
        let said = up();
        assert!(said.contains("run `cairn upgrade finish`") && said.contains(" 1 monitor, "), "{said}");
        clusters.ok("upgrade finish --conf far/cairn.toml");
        assert!(!up().contains("upgrade"));
        clusters.ok("down --dir far");
    });
}

/// Whether a recorded command is for the cluster that only `level_3::open_sealed` starts.
fn is_sealed(command: &str) -> bool {
    command.contains(level_3::SEALED_CONF)
}

/// The level at which the release has left its clusters.
pub fn level(clusters: &Released) -> Level {
    match clusters.release {
        "80fdb4b4" => Level::FIRST,
        "7ccfd938" => Level(2),
        "a6562508" => Level(3),
        other => panic!("unknown release {other}"),
    }
}

fn check_stores_and_start(clusters: &mut Released) {
    for store in ["n1/osd.0", "n2/osd.1", "n3/osd.2", "far/osd.0"] {
        clusters.ok(&format!("store fsck {store}/store --deep"));
    }
    clusters.start(&[&MACHINES[..], &[FAR]].concat());
}

fn everything_works(clusters: &Released) {
    for pool in POOLS {
        clusters.ok(&format!("image trash restore {pool}/binned"));
    }
    data_is_the_same(clusters, |command| !is_sealed(command));
    acknowledged_writes_are_there(clusters);
    users_sign_in(clusters, 200);
    mirrors_continue(clusters);
    if level(clusters) >= Level(2) {
        level_2::all_of_it_works(clusters);
    }
    if level(clusters) >= Level(3) {
        for pool in POOLS {
            level_3::shards_take_writes(clusters, &format!("{pool}-coded"), CONFS[0]);
        }
    }
    new_writes_work(clusters);
    scrubs_find_nothing(clusters);
}

/// Where `now` lacks something of `recorded`. Objects may have more fields; lists must have the same items.
fn difference(recorded: &Value, now: &Value) -> Option<String> {
    match (recorded, now) {
        (Value::Object(recorded), Value::Object(now)) => {
            recorded.iter().find_map(|(key, value)| match now.get(key) {
                Some(found) => difference(value, found).map(|rest| format!(".{key}{rest}")),
                None => Some(format!(".{key} is missing")),
            })
        }
        (Value::Array(recorded), Value::Array(now)) if recorded.len() == now.len() => {
            let mut pairs = recorded.iter().zip(now).enumerate();
            pairs
                .find_map(|(at, (value, found))| difference(value, found).map(|rest| format!("[{at}]{rest}")))
        }
        // jq has written 1.0 as 1.
        (Value::Number(_), Value::Number(found)) if found.is_f64() && found.as_f64() == recorded.as_f64() => {
            None
        }
        _ => (recorded != now).then(|| format!(" was {recorded}, and is {now}")),
    }
}

#[test]
fn only_new_fields_are_no_difference() {
    let recorded = json!({"a": [{"b": null, "c": 1}]});
    assert_eq!(difference(&recorded, &json!({"a": [{"b": null, "c": 1.0, "d": 2}], "e": 3})), None);
    for (now, says) in [
        (json!({"a": [{"c": 1}]}), ".a[0].b is missing"),
        (json!({"a": [{"b": null, "c": 2}]}), ".a[0].c was 1, and is 2"),
        (json!({"a": []}), r#".a was [{"b":null,"c":1}], and is []"#),
    ] {
        assert_eq!(difference(&recorded, &now).as_deref(), Some(says));
    }
}

fn answers_are_the_same(clusters: &Released, is_wanted: impl Fn(&str) -> bool) {
    let answers = document(clusters.release, "answers.json");
    let answers = answers
        .as_array()
        .unwrap()
        .iter()
        .map(|entry| (entry["command"].as_str().unwrap(), &entry["answer"]));
    let answers: Vec<_> = answers.filter(|(command, _)| is_wanted(command)).collect();
    assert!(!answers.is_empty());
    for (command, recorded) in answers {
        // A mgr that has just started does not know everything yet, such as the age of a mirror.
        let mut said = None;
        soon(&format!("`{command}` gives the recorded answer"), || {
            let found = difference(recorded, &clusters.json(command));
            if let Some(found) = found.as_ref().filter(|_| found != said) {
                eprintln!("{command}: {found}");
            }
            said = found;
            said.is_none()
        });
    }
}

/// The recorded SHA-256 of the output of each command.
fn checksums(clusters: &Released) -> BTreeMap<String, String> {
    let sums = std::fs::read_to_string(path(clusters.release).join("checksums.txt")).unwrap();
    let sums = sums.lines().map(|line| line.split_once(' ').unwrap());
    sums.map(|(sum, command)| (command.to_owned(), sum.to_owned())).collect()
}

fn checksum(clusters: &Released, content: &[u8]) -> String {
    let file = clusters.path("content");
    std::fs::write(&file, content).unwrap();
    tools::succeed("sha256sum", &[file.to_str().unwrap()])[..64].to_owned()
}

fn data_is_the_same(clusters: &Released, is_wanted: impl Fn(&str) -> bool) {
    let mut sums = checksums(clusters);
    sums.retain(|command, _| is_wanted(command));
    assert!(!sums.is_empty());
    for (command, sum) in sums {
        assert_eq!(checksum(clusters, &clusters.ok(&command)), sum, "{command}");
    }
}

/// `tests/releases/clusters.sh` says what was being written.
fn acknowledged_writes_are_there(clusters: &Released) {
    let interrupted = document(clusters.release, "interrupted.json");
    let numbers = |key: &str| serde_json::from_value::<BTreeSet<usize>>(interrupted[key].clone()).unwrap();
    let (blocks, objects) = (numbers("blocks"), numbers("objects"));
    let disk = clusters.ok("image export busy/disk -");
    assert!(!objects.is_empty() && blocks.last().is_some_and(|last| (last + 1) * BLOCK_LEN < disk.len()));
    for (number, block) in disk.chunks(BLOCK_LEN).enumerate() {
        let (is_new, is_old) = (block == [(number % 250) as u8; BLOCK_LEN], block == [255; BLOCK_LEN]);
        assert!(is_new || is_old && !blocks.contains(&number), "block {number} has {block:?}");
    }
    for number in objects {
        assert_eq!(clusters.ok(&format!("object get busy put-{number} -")), number.to_string().as_bytes());
    }
}

/// Tokens with an expiry date have to get the status `of_expiring`.
fn users_sign_in(clusters: &Released, of_expiring: u16) {
    let secrets = document(clusters.release, "secrets.json");
    soon("the mgr serves the web UI", || ask(WEB, "/login", &[], None).0 == 200);
    for user in secrets["users"].as_array().unwrap() {
        let sign_in = |password: &Value| {
            ask(WEB, "/api/v1/login", &[], Some(json!({"name": user["name"], "password": password}))).0
        };
        assert_eq!((sign_in(&user["password"]), sign_in(&json!("wrong password"))), (204, 401), "{user}");
    }
    for token in secrets["tokens"].as_array().unwrap() {
        let bearer = format!("Authorization: Bearer {}", token["token"].as_str().unwrap());
        let expected = if token["expires_ms"].is_null() { 200 } else { of_expiring };
        assert_eq!(ask(WEB, "/api/v1/pools", &["--header", &bearer], None).0, expected, "{token}");
    }
}

fn is_mirrored(clusters: &Released, pool: &str) -> bool {
    let mirror = clusters.run(&format!("image export vms/{pool}-mirrored - --conf far/cairn.toml"));
    mirror.stdout == clusters.ok(&format!("image export {pool}/{pool}-mirrored -"))
}

fn mirrors_continue(clusters: &Released) {
    for pool in POOLS {
        assert!(!is_mirrored(clusters, pool), "the image was changed after its last snapshot");
        clusters.ok(&format!("schedule run {pool}/{pool}-mirrored"));
        soon("the mirror has the changes", || is_mirrored(clusters, pool));
    }
}

fn new_writes_work(clusters: &Released) {
    // The killed gateway still has the lock of the first image. The others have snapshots and parents.
    for image in ["busy/disk", "old/disk", "vms/new-clone"] {
        let before = clusters.ok(&format!("image export {image} -"));
        clusters.ok(&format!("image snap create {image}@today"));
        clusters
            .ok(&format!("bench image {image} --workload write --depth 1 --ops 2 --duration 10m --force"));
        let after = clusters.ok(&format!("image export {image} -"));
        let written = 2 * BLOCK_LEN;
        assert!(after[..written] != before[..written] && after[written..] == before[written..], "{image}");
        assert!(clusters.ok(&format!("image export {image}@today -")) == before, "{image}");
    }
    std::fs::write(clusters.path("content"), "today").unwrap();
    clusters.ok("pool create today --pg-num 1");
    for object in ["today first", "old odd", "--conf far/cairn.toml vms first"] {
        clusters.ok(&format!("object put {object} content"));
        assert_eq!(clusters.ok(&format!("object get {object} -")), b"today");
    }
    let shares_data = |command: &str| command.contains("/disk@") || command.contains("/grandchild");
    data_is_the_same(clusters, |command| shares_data(command) && !is_sealed(command));
}

fn scrubs_find_nothing(clusters: &Released) {
    for conf in CONFS {
        let pgs = clusters.json(&format!("pg ls {conf}"));
        let (on_first, elsewhere): (Vec<_>, Vec<_>) =
            pgs.as_array().unwrap().iter().partition(|pg| pg["up"].as_array().unwrap().contains(&json!(0)));
        for pg in elsewhere {
            let scrubbed = clusters.json(&format!("pg scrub {} {conf}", pg["pg"].as_str().unwrap()));
            assert_eq!(scrubbed["damaged"], 0, "{scrubbed}");
        }
        let scrubbed = clusters.json(&format!("osd scrub osd.0 {conf}"));
        assert!(scrubbed["groups"] == on_first.len() && scrubbed["damaged"] == 0, "{scrubbed}");
        assert!(scrubbed["objects"].as_u64() > Some(0), "{scrubbed}");
    }
}
