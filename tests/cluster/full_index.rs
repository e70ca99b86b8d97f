//! OSDs whose index cannot grow any more. They must go on, and removing snapshots must help.

use crate::harness::nbd::{Command, Nbd};
use crate::harness::served::Served;
use crate::harness::{Cluster, SOON, soon};
use bytes::Bytes;
use cairn_osd::persist::{HOST, meta_object};
use cairn_store::device::file::QueueKind;
use cairn_store::{Edit, Op, OpenOptions, Store, Transaction, Usage};

const MIB: u64 = 1 << 20;
const BLOCK: u64 = 4096;
const QUIET_MIB: u64 = 48;
const BUSY_MIB: u64 = 24;
const BUSY_SNAPSHOTS: u64 = 32;
const NBD_ENOSPC: u32 = 28;

/// An image with its gateway.
struct Disk {
    nbd: Nbd,
    served: Served,
}

impl Disk {
    fn open(cluster: &Cluster, image: &str) -> Disk {
        let served = Served::start(cluster, image);
        let nbd = Nbd::connect(&served.socket).unwrap();
        nbd.set_patience(SOON);
        Disk { nbd, served }
    }

    fn create(cluster: &Cluster, image: &str, size_mib: u64) -> Disk {
        cluster.ok(&["image", "create", image, "--size", &format!("{size_mib}MiB")]);
        let mut disk = Disk::open(cluster, image);
        for mib in 0..size_mib {
            assert!(disk.ask(Command::Write { offset: mib * MIB, data: &vec![1; MIB as usize] }));
        }
        disk
    }

    /// Returns false if there is no space. Any other error fails the test.
    #[track_caller]
    fn ask(&mut self, command: Command<'_>) -> bool {
        self.nbd.send(0, command).unwrap();
        let (_, error) = self.nbd.reply().unwrap();
        assert!([0, NBD_ENOSPC].contains(&error), "error {error}");
        error == 0
    }

    fn write(&mut self, offset: u64) -> bool {
        self.ask(Command::Write { offset, data: &[1; BLOCK as usize] })
    }

    /// Discards the second block of a MiB.
    fn discard(&mut self, mib: u64) -> bool {
        self.ask(Command::Trim { offset: mib * MIB + BLOCK, len: BLOCK as u32 })
    }

    /// Checks that exactly the acknowledged discards have taken effect.
    fn check(&mut self, discarded: &[bool]) {
        let mut found = vec![0; 3 * BLOCK as usize];
        for (mib, is_discarded) in (0..).zip(discarded) {
            assert!(self.ask(Command::Read { offset: mib * MIB, len: found.len() as u32 }));
            self.nbd.data(&mut found).unwrap();
            assert!(
                found == [1, u8::from(!is_discarded), 1].map(|byte| [byte; BLOCK as usize]).concat(),
                "MiB {mib}"
            );
        }
    }
}

/// Three OSDs with a quiet image that has one snapshot and a busy one that has many. Their indexes are then filled up to
/// `level`, which hours of snapshots would do.
fn filled(level: impl Fn(&Usage) -> u64) -> Cluster {
    let cluster = Cluster::new();
    cluster.ok(&["up", "--detach", "--mons", "1", "--osd-size", "128MiB"]);
    cluster.ok(&["pool", "create", "p", "--pg-num", "2"]);
    let mut quiet = Disk::create(&cluster, "p/quiet", QUIET_MIB);
    cluster.ok(&["image", "snap", "create", "p/quiet@night"]);
    // Each object gets its clone now. Three of its four shards stay common with it.
    assert!((0..QUIET_MIB).step_by(4).all(|mib| quiet.write(mib * MIB)));
    assert!(quiet.served.stop().success());
    let mut busy = Disk::create(&cluster, "p/busy", BUSY_MIB);
    for round in 0..BUSY_SNAPSHOTS {
        cluster.ok(&["image", "snap", "create", &format!("p/busy@{round}")]);
        assert!((0..BUSY_MIB).all(|mib| busy.write(mib * MIB + round * BLOCK)));
    }
    // One OSD misses the last changes, as when they all stop within a moment.
    cluster.ok(&["dev", "stop", "osd.2"]);
    assert!(busy.write(0) && busy.served.stop().success());
    cluster.ok(&["down"]);
    (0..3).for_each(|osd| fill(&cluster, osd, &level));
    // It does not become healthy, so `up` waits. A short timeout could end before an OSD is up, which stops them all.
    let mut up = cluster.command(&["up", "--detach", "--timeout", "300s"]).spawn().unwrap();
    cluster.wait_until_clean(SOON);
    up.kill().unwrap();
    up.wait().unwrap();
    cluster
}

/// Adds entries to the index of a stopped OSD, in an object that it does not know.
fn fill(cluster: &Cluster, osd: u32, level: impl Fn(&Usage) -> u64) {
    let options = OpenOptions { stops_at_refusal: true, ..OpenOptions::default() };
    let store =
        Store::open(&cluster.path(&format!(".cairn/osd.{osd}/store")), &options, QueueKind::Auto).unwrap();
    store.request_checkpoint().unwrap();
    soon("the usage is exact", || !store.is_checkpointing().unwrap());
    let usage = store.usage().unwrap();
    let count = (level(&usage) - usage.index_settled_bytes) / 1_000;
    let entries = (0..count).map(|n| (n.to_be_bytes().to_vec().into(), Bytes::from(vec![0; 984])));
    store
        .commit(Transaction { ops: vec![Op::edit(HOST, meta_object(), Edit::OmapSet(entries.collect()))] })
        .unwrap();
    store.close().unwrap();
}

fn osd_pids(cluster: &Cluster) -> Vec<String> {
    let osds = cluster.alive().into_iter().filter(|(name, _)| name.starts_with("osd."));
    let mut pids: Vec<String> = osds.map(|(name, pid)| format!("{name} {pid:?}")).collect();
    pids.sort();
    pids
}

#[test]
fn discards_under_a_snapshot_fail_like_writes_until_the_index_has_room() {
    // Clients get 97 % of the index without its reserves. Each discard copies 4 KiB.
    let for_clients =
        |usage: &Usage| (usage.index_bytes - usage.index_reserve_bytes - usage.index_copies_bytes) / 100 * 97;
    let cluster = filled(|usage| for_clients(usage) - 100_000);
    let (before, mut quiet) = (osd_pids(&cluster), Disk::open(&cluster, "p/quiet"));
    let discarded: Vec<bool> = (0..QUIET_MIB).map(|mib| quiet.discard(mib)).collect();
    let stored = discarded.iter().filter(|is_discarded| **is_discarded).count();
    assert!((1..100_000 / 4_096 + 12).contains(&stored), "{stored} discards were stored");
    quiet.check(&discarded);

    cluster.ok(&["image", "snap", "rm", "--all", "p/busy"]);
    (0..QUIET_MIB).for_each(|mib| soon("discards go on", || quiet.discard(mib)));
    soon("writes go on", || quiet.write(0));
    quiet.check(&[true; QUIET_MIB as usize]);
    assert_eq!((before.len(), osd_pids(&cluster)), (3, before));
}

#[test]
fn osds_whose_index_is_beyond_its_limit_boot_recover_read_and_delete() {
    let cluster = filled(|usage| usage.index_bytes + 10_000);
    let mut quiet = Disk::open(&cluster, "p/quiet");
    quiet.check(&[false; QUIET_MIB as usize]);
    assert!(!quiet.write(MIB));

    cluster.ok(&["image", "snap", "rm", "--all", "p/busy"]);
    cluster.ok(&["image", "rm", "p/busy"]);
    soon("writes go on", || quiet.write(MIB));
    quiet.check(&[false; QUIET_MIB as usize]);
}
