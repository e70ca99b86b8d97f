//! Guests of a plain QEMU on the disk of a gateway.
//!
//! Needs: e2fsprogs, guests

use crate::harness::guest::Guest;
use crate::harness::served::Served;
use crate::harness::{Cluster, tools};
use cairn_vm::migration;
use cairn_vm::qemu::qmp::Qmp;
use serde_json::json;

/// Creates an ext4 file system, writes the guest's programs and 16 MiB of random data, and syncs. Then writes
/// more files until the guest is killed.
const FIRST: &str = "
/sbin/mke2fs -q -t ext4 -F /dev/vda && mount -t ext4 /dev/vda /disk || say failed
mkdir /disk/files
cp /bin/busybox /sbin/mke2fs /modules/* $(find /lib /lib64 -type f) /disk/files
dd if=/dev/urandom of=/disk/files/noise bs=1M count=16 2>/dev/null
(cd /disk/files && sha256sum * >/disk/sums)
sync
say written $(ls /disk/files | wc -l) $(sha256sum </disk/sums)
while true; do dd if=/dev/urandom of=/disk/more.$RANDOM bs=64k count=8 2>/dev/null; done
";

/// Checks all files and unmounts the file system.
const SECOND: &str = "
mount -t ext4 /dev/vda /disk || say failed
cd /disk/files && sha256sum -c /disk/sums >/tmp/checked 2>&1 || say failed
say found $(grep -c OK /tmp/checked) $(sha256sum </disk/sums)
cd / && umount /disk && say closed
";

#[test]
fn a_second_guest_finds_what_the_first_one_synced_before_it_was_killed() {
    let cluster = Cluster::up("2GiB");
    cluster.ok(&["image", "create", "vms/guest", "--size", "512MiB"]);
    let mut served = Served::start(&cluster, "vms/guest");

    let mut first = Guest::start(&cluster, &served.uri(), FIRST);
    let written = first.says("written");
    assert!(written.split(' ').next().unwrap().parse::<u32>().unwrap() > 10, "{written}");
    // Let the guest write some of the next files.
    std::thread::sleep(std::time::Duration::from_secs(2));
    first.kill();

    let mut second = Guest::start(&cluster, &served.uri(), SECOND);
    assert_eq!(second.says("found"), written);
    second.says("closed");
    second.wait();

    assert!(served.stop().success());
    let copy = cluster.path("copy");
    let copy = copy.to_str().unwrap();
    cluster.ok(&["image", "export", "vms/guest", copy]);
    let checked = tools::succeed("e2fsck", &["-f", "-n", copy]);
    assert!(!checked.contains("WARNING"), "{checked}");
}

/// Writes and checks through both queues until its disk grows. Then discards the second MiB.
const BUSY: &str = "
cd /sys/block/vda; say disk $(ls mq) $(cat ro queue/physical_block_size queue/write_cache serial)
for n in 0 1 2 3; do
  (while [ $(cat size) = 8192 ]; do
    dd if=/dev/urandom of=/tmp/$n bs=1M count=1; on=\"taskset $((n % 2 + 1))\"
    $on dd if=/tmp/$n of=/dev/vda bs=64k seek=$((n * 16)) oflag=direct conv=notrunc || say failed
    $on dd if=/dev/vda bs=64k skip=$((n * 16)) count=16 iflag=direct | cmp - /tmp/$n || say failed
    say checked
  done) 2>/dev/null &
done; wait
blkdiscard -o 1048576 -l 1048576 /dev/vda || say failed
dd if=/dev/zero of=/tmp/1 bs=1M count=1
say sum $(cat /tmp/0 /tmp/1 /tmp/2 /tmp/3 /tmp/1 | md5sum)
";

#[test]
#[ignore = "boots a guest three times"]
fn a_guest_with_vhost_outlasts_its_gateway() {
    let cluster = Cluster::up("2GiB");
    cluster.ok(&["image", "create", "vms/guest", "--size", "4MiB"]);
    let mut served = Served::by_vhost(&cluster, "vms/guest");
    let mut guest = Guest::by_vhost(&cluster, &served.socket, BUSY);
    assert_eq!(guest.says("disk"), "0 1 0 4096 write through seven");
    for is_killed in [true, false] {
        (0..12).for_each(|_| drop(guest.says("checked")));
        if is_killed {
            served.kill()
        } else {
            assert!(served.stop().success())
        }
        assert_eq!(served.socket.exists(), is_killed);
        served = Served::by_vhost(&cluster, "vms/guest");
    }
    cluster.ok(&["image", "resize", "vms/guest", "--size", "5MiB"]);
    let sum = guest.says("sum");
    guest.wait();

    let reader = "say found $(cat /sys/block/vda/ro) $(md5sum </dev/vda)";
    assert_eq!(Guest::by_vhost(&cluster, &served.socket, reader).says("found"), format!("0 {sum}"));
    cluster.ok(&["image", "snap", "create", "vms/guest@one"]);
    assert!(served.stop().success());
    let served = Served::by_vhost(&cluster, "vms/guest@one");
    assert_eq!(Guest::by_vhost(&cluster, &served.socket, reader).says("found"), format!("1 {sum}"));
}

#[tokio::test]
#[ignore = "boots a guest"]
async fn a_guest_with_vhost_goes_on_wherever_its_migration_ends() {
    let cluster = Cluster::up("2GiB");
    cluster.ok(&["image", "create", "vms/guest", "--size", "4MiB"]);
    let served = Served::by_vhost(&cluster, "vms/guest");
    let mut guest = Guest::by_vhost(&cluster, &served.socket, BUSY);
    guest.says("checked");
    let (qmp, mut events) = Qmp::connect(&cluster.path("qmp")).await.unwrap();
    let execute = async |command, arguments| qmp.execute(command, arguments).await.unwrap();
    for (last, bytes_per_s) in [("active", 100_000), ("pre-switchover", 1 << 30), ("completed", 1 << 30)] {
        let capabilities = [("events", true), ("pause-before-switchover", last != "completed")]
            .map(|(name, state)| json!({"capability": name, "state": state}));
        execute("migrate-set-capabilities", json!({"capabilities": capabilities})).await;
        execute("migrate-set-parameters", json!({"max-bandwidth": bytes_per_s})).await;
        execute("migrate", json!({"uri": "exec:cat >/dev/null"})).await;
        while events.recv().await.unwrap().data["status"] != last {}
        if last == "active" {
            // The queues start while the dirty log is on.
            execute("stop", json!({})).await;
            execute("cont", json!({})).await;
            (0..12).for_each(|_| drop(guest.says("checked")));
        }
        migration::cancel(&qmp).await.unwrap();
        migration::resume(&qmp).await.unwrap();
        (0..12).for_each(|_| drop(guest.says("checked")));
    }
    // It waits for all of its writers, so it notices a lost request.
    cluster.ok(&["image", "resize", "vms/guest", "--size", "5MiB"]);
    guest.says("sum");
}
