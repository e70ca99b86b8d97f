//! Placement groups lose their last replica.
//!
//! Needs: root, qemu-utils

use super::{content, words};
use crate::harness::served::Served;
use crate::harness::tools::succeed;
use crate::harness::{Cluster, SOON};

const IMAGES: usize = 12;

pub(super) fn wait_for_check(cluster: &Cluster, code: &str, is_there: bool) -> String {
    cluster.wait_for(code, SOON, |status| status["health"]["checks"][code].is_object() == is_there)["health"]
        ["checks"][code]
        .to_string()
}

/// One of the two OSDs has the pool's directory.
fn lose(osd: usize) {
    let cluster = Cluster::new();
    cluster.run(&words("up --detach --mons 1 --osds 2 --osd-size 256MiB"));
    cluster.ok(&words("pool rm vms --confirm vms"));
    cluster.ok(&words("pool create vms --size 1 --pg-num 16"));
    cluster.wait_until_clean(SOON);
    std::fs::write(cluster.path("raw"), content(1)).unwrap();
    let images: Vec<String> = (0..IMAGES).map(|n| format!("vms/disk{n}x")).collect();
    images.iter().for_each(|image| _ = cluster.ok(&["image", "import", "raw", image]));
    let name = &format!("osd.{osd}");
    cluster.ok(&["dev", "stop", name]);
    for verb in ["lost", "destroy"] {
        cluster.refused(&["osd", verb, name, "--yes"], "gives up the last replica of");
    }
    cluster.ok(&["osd", "destroy", name, "--yes", "--force"]);
    std::fs::remove_file(cluster.path(&format!(".cairn/{name}/store"))).unwrap();
    cluster.ok(&["osd", "create", "--id", name]);
    let is_settled = |state: &String| state == "incomplete+lost" || state.starts_with("active+clean");
    cluster.wait_for("all have peered", SOON, |status| {
        status["pg"]["states"].as_object().unwrap().keys().all(is_settled)
    });
    wait_for_check(&cluster, "PG_LOST", true);
    let export = |image: &String| {
        Some(cluster.run(&["image", "export", image, "-"]))
            .filter(|it| it.status.success())
            .map(|it| it.stdout)
    };
    let read: Vec<_> = images.iter().filter_map(export).collect();
    assert!(read.len() < IMAGES && read.iter().all(|data| *data == content(1)));

    cluster.refused(&words("pg give-up --all"), "confirm with --yes");
    let given_up = cluster.json(&words("pg give-up --all --yes"));
    cluster.wait_until_clean(SOON);
    let (holes, listed) =
        (wait_for_check(&cluster, "IMAGE_HOLES", true), cluster.run(&words("image ls vms")).stdout);
    for image in &images {
        let is_named = given_up["images"].as_array().unwrap().contains(&image.as_str().into());
        let is_listed = String::from_utf8_lossy(&listed).contains(&image[4..]);
        assert_eq!(holes.contains(image), is_named, "{holes}");
        match export(image) {
            Some(data) => assert!(is_listed && (data != content(1)) == is_named, "{image}: {given_up}"),
            None => assert_eq!(is_named, is_listed, "{image}: {given_up}"),
        }
    }
    cluster.refused(&words("image accept-holes vms/other"), "is not among");
    cluster.ok(&words("image accept-holes --all"));
    wait_for_check(&cluster, "IMAGE_HOLES", false);
}

#[test]
fn lost_data_is_an_error_until_it_is_given_up_and_then_remembered() {
    (0..2).for_each(lose);
}

#[test]
fn a_gateway_writes_again_when_an_osd_that_was_marked_lost_returns() {
    let cluster = Cluster::new();
    cluster.ok(&words("up --detach --mons 1 --osd-size 256MiB"));
    cluster.ok(&words("image create vms/disk --size 4MiB"));
    let served = Served::start(&cluster, "vms/disk");
    let io = |command| succeed("qemu-io", &["-f", "raw", &served.uri(), "-c", command]);
    cluster.ok(&words("dev stop osd.0"));
    io("write -P 7 0 4k");
    for line in [
        "dev stop osd.1",
        "dev stop osd.2",
        "dev start osd.0",
        "osd lost 1 --yes",
        "osd lost 2 --yes --force",
    ] {
        cluster.ok(&words(line));
    }
    wait_for_check(&cluster, "PG_LOST", true);
    cluster.refused(&words("osd destroy 2 --yes"), "gives up the last replica of");
    (1..3).for_each(|osd| _ = cluster.ok(&["dev", "start", &format!("osd.{osd}")]));
    cluster.wait_until_clean(SOON);
    io("read -P 7 0 4k");
    io("write -P 8 0 4k");
}
