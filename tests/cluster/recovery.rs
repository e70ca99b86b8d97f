//! Recovery of an OSD that has missed many changes.
//!
//! Needs: qemu-utils

use crate::harness::served::Served;
use crate::harness::tools::succeed;
use crate::harness::{Cluster, SOON, is_clean};

const MIB: usize = 1 << 20;

/// The group has 40,960 objects, more than one transaction can remove and one message can name.
#[test]
fn an_osd_that_was_away_while_a_large_image_was_removed_comes_back() {
    let cluster = Cluster::up("2GiB");
    cluster.ok(&["pool", "create", "one", "--pg-num", "1"]);
    cluster.ok(&["image", "create", "one/disk", "--size", "160MiB", "--object-size", "4KiB"]);
    std::fs::write(cluster.path("data"), vec![7; 160 * MIB]).unwrap();
    let (data, mut served) = (cluster.path("data"), Served::start(&cluster, "one/disk"));
    let uri = served.uri();
    succeed("qemu-img", &["convert", "-n", "-W", "-f", "raw", "-O", "raw", data.to_str().unwrap(), &uri]);
    assert!(served.stop().success());
    cluster.wait_until_clean(SOON);

    cluster.ok(&["dev", "kill", "osd.2"]);
    cluster.wait_for("the OSD is missed", SOON, |status| status["osd"]["up"] == 2);
    cluster.ok(&["image", "rm", "one/disk"]);
    cluster.ok(&["dev", "start", "osd.2"]);
    let pid = |cluster: &Cluster| cluster.alive().into_iter().find(|(name, _)| name == "osd.2");
    let started = pid(&cluster);
    assert!(started.is_some());
    cluster.wait_until_clean(SOON);
    assert_eq!(pid(&cluster), started, "it ran through");
    // Health warns about a pool with a single group.
    cluster.ok(&["pool", "rm", "one", "--confirm", "one"]);
    cluster.wait_for("all is well", SOON, |status| {
        is_clean(status) && status["health"]["status"] == "HEALTH_OK"
    });
}
