//! Ordinary commands that must not lose data by surprise.

use crate::harness::Cluster;
use crate::harness::served::Served;
use serde_json::json;
use std::io::Read;
use std::process::Stdio;

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// Runs commands, one in each line. `! TEXT` after one expects a refusal with that text, and `= TEXT` an output.
#[track_caller]
fn play(cluster: &Cluster, script: &str) {
    for line in script.trim().lines() {
        match (line.split_once(" ! "), line.split_once(" = ").unwrap_or((line, ""))) {
            (Some((command, says)), _) => cluster.refused(&words(command), says),
            (None, (command, says)) => {
                let said = cluster.ok(&words(command));
                assert!(said.contains(says), "{line}: {said}");
            }
        }
    }
}

/// A cluster with the image vms/a, a copy of the file `disk`.
fn with_image() -> Cluster {
    let cluster = Cluster::small("1GiB");
    std::fs::write(cluster.path("disk"), vec![0xe5; 2 << 20]).unwrap();
    play(&cluster, "image import disk vms/a");
    cluster
}

#[test]
fn a_renamed_pool_does_not_reach_into_its_namesake() {
    let cluster = with_image();
    let _served = Served::start(&cluster, "vms/a");
    play(
        &cluster,
        "image snap create vms/a@monday
         pool set vms name old
         image snap create old/a@tuesday
         pool create vms --size 1 --pg-num 2
         image import disk vms/b
         image snap create vms/b@kept
         image resize vms/b --size 1MiB --allow-shrink
         image snap rm old/a@monday",
    );
    assert!(cluster.run(&words("image export vms/b@kept -")).stdout == vec![0xe5; 2 << 20]);
}

#[test]
fn a_pool_stays_for_clones_elsewhere_and_an_orphan_can_be_removed() {
    let cluster = with_image();
    play(
        &cluster,
        "pool create other --size 1 --pg-num 2
         image snap create vms/a@base
         image clone vms/a@base other/clone
         image snap create other/clone@own
         pool rm vms --confirm vms ! clone other/clone
         image trash mv vms/a
         pool rm vms --confirm vms ! clone other/clone
         pool rm vms --confirm vms --force
         image ls other = its parent cannot be read",
    );
    let missing = || cluster.status().unwrap()["health"]["checks"]["IMAGE_MISSING"].to_string();
    crate::harness::soon("health names the orphan", || missing().contains("other/clone"));
    play(&cluster, "image snap rm --all other/clone\nimage rm other/clone");
    crate::harness::soon("health forgets it", || missing() == "null");
}

#[test]
fn an_export_keeps_its_image_or_fails() {
    let cluster = Cluster::small("1GiB");
    // More than an export reads ahead.
    std::fs::write(cluster.path("disk"), vec![0xe5; 96 << 20]).unwrap();
    play(&cluster, "image import disk vms/a");
    let mut export = cluster.command(&words("image export vms/a -")).stdout(Stdio::piped()).spawn().unwrap();
    export.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    play(&cluster, "image ls = (reader)\nimage rm vms/a ! (reader)\nimage rm vms/a --force");
    let rest = export.wait_with_output().unwrap();
    assert!(!rest.status.success() && !rest.stdout.contains(&0));
}

#[test]
fn a_trash_takes_no_guard_away() {
    play(
        &with_image(),
        "pool set vms trash 7d
         image snap create vms/a@first
         image snap create vms/a@kept
         image snap protect vms/a@kept
         image rm vms/a ! protected snapshot vms/a@kept
         image trash mv vms/a ! protected snapshot vms/a@kept
         image snap rm --all vms/a ! no snapshot was removed
         image snap ls vms/a = first
         image rm vms/a --force
         image trash purge vms --all ! protected
         pool rm vms --confirm vms ! vms/a@kept (in the trash)
         image trash rm vms/a --force",
    );
}

#[test]
fn a_schedule_keeps_what_is_left_out_and_follows_its_image() {
    let cluster = with_image();
    play(
        &cluster,
        "schedule add vms/a --every 1h --keep 8h,30d,52w
         schedule add vms/a --every 1h
         schedule add vms/a --every 1h --keep 2h ! has a schedule already
         schedule add vms/a --every 30m ! cairn schedule set vms/a
         schedule set vms/a --every 30m
         schedule ls = 8h,30d,52w
         pool set vms name new
         schedule ls = new/a",
    );
    // The mgr may be making the first snapshot.
    let when_free = |line| crate::harness::soon(line, || cluster.run(&words(line)).status.success());
    when_free("image rename new/a new/b");
    play(&cluster, "schedule ls = new/b\nimage ls = a schedule");
    when_free("image trash mv new/b");
    play(&cluster, "image import disk new/b");
    assert_eq!(cluster.json(&words("schedule ls")), json!([]));
}

#[test]
fn typed_values_are_said_back_or_refused_with_their_likely_spelling() {
    play(
        &with_image(),
        "image resize vms/a --size 16 --allow-shrink ! 16MiB
         image resize vms/a --size +10 ! 10GiB
         image resize vms/a --size +10MB = 12 MiB
         pool set vms trash 7 ! 7d
         pool set vms trash 6mo = 180 days
         pool set vms quota_bytes 100 ! 10GiB
         schedule add vms/a --every 1d --keep 7d,4w,12m ! 12mo
         schedule add vms/a --every 1.5h --keep 7d,12mo = 1 hour 30 minutes
         config set mon_osd_down_out_interval_ms 600 ! 600s
         config set mon_osd_down_out_interval_ms 1h30m
         config ls = 1 hour 30 minutes",
    );
}

#[test]
fn commands_on_a_directory_honour_conf() {
    let cluster = with_image();
    play(&cluster, "auth create hv --kind hypervisor --pool vms");
    std::fs::create_dir(cluster.path("elsewhere")).unwrap();
    let mut rotate = cluster.command(&words("auth rotate hv --conf ../.cairn/cairn.toml"));
    let output = rotate.current_dir(cluster.path("elsewhere")).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    play(&cluster, "down --conf .cairn/cairn.toml --dir elsewhere ! is not the cluster of");
}

#[test]
fn a_hypervisor_manages_images_but_not_the_trash() {
    play(
        &with_image(),
        "auth create hv --kind hypervisor --pool vms
         --conf hv/cairn.toml pool set vms trash 1s ! may not change pools
         --conf hv/cairn.toml image rename vms/a vms/b
         --conf hv/cairn.toml image rm vms/b
         user log = client.hv",
    );
}

#[test]
fn data_is_overwritten_only_by_force_and_with_an_audit_entry() {
    let cluster = with_image();
    std::fs::write(cluster.path("other"), vec![7; 2 << 20]).unwrap();
    play(
        &cluster,
        "image import other vms/b
         image snap create vms/a@monday vms/b@monday
         image export-diff vms/a@monday all.diff
         image snap rename vms/b@monday sunday
         image import-diff all.diff vms/b ! would replace the data
         image snap rename vms/b@sunday monday
         bench image vms/a --workload write --ops 1 ! has data
         bench image vms/a --workload write --ops 1 --force
         user log = bench image vms/a --workload write --force
         image export-diff vms/a now.diff --from-snap monday
         image snap create vms/a@tuesday
         image export-diff vms/a@tuesday tuesday.diff --from-snap monday
         image import-diff now.diff vms/b ! nothing but its name
         image import-diff tuesday.diff vms/b ! nothing but its name
         object rm vms rbd_id.b ! a part of image vms/b
         object put vms rbd_data.gone.0 disk --force
         user log = object put vms rbd_data.gone.0 --force",
    );
    assert!(cluster.run(&words("image export vms/b -")).stdout == vec![7; 2 << 20]);
    let two = ["tuesday.diff", "now.diff"].map(|name| std::fs::read(cluster.path(name)).unwrap());
    std::fs::write(cluster.path("two.diff"), two.concat()).unwrap();
    play(
        &cluster,
        "image import-diff two.diff vms/b --force ! one diff at a time
         image merge-diff all.diff two.diff merged.diff ! one diff at a time
         image import-diff tuesday.diff vms/b --force",
    );
    let _gateway = Served::start(&cluster, "vms/b");
    play(&cluster, "image rm vms/b --force ! in use by");
}
