//! Object maps: what is not asked, and that nothing is missed.

use super::{ALONE, BLOCK, SMALL, block, content, run};
use crate::images::pool::{MemPool, Pools};
use cairn_client::ObjectIo;
use cairn_client::image::*;
use cairn_wire::Payload;
use cairn_wire::ceph::Reader;
use cairn_wire::op::{OpFlags, OpKind};
use cairn_wire::rbd::object_map::{NONE, ObjectMap};
use futures_util::future::{FutureExt, maybe_done};
use futures_util::stream::TryStreamExt;

/// Distance between the objects of [`large_disk`] that have data. Each is in another block of the map.
const FAR: u64 = 512 << 20;

async fn changes(io: &MemPool, from: &str, to: Option<&str>) -> Vec<(u64, u64, bool)> {
    let comparison = Comparison::open(io, "disk", Some(from), to).await.unwrap();
    let changes: Vec<Change> = comparison.changes().try_collect().await.unwrap();
    changes.into_iter().map(|change| (change.offset, change.len, change.has_data)).collect()
}

#[test]
fn a_large_image_costs_what_its_data_and_changes_cost() {
    run(async {
        let pools = Pools::new(1);
        let io = pools.client();
        let most = |requests: u64, what: &str, before: u64| {
            let asked = pools.requests() - before;
            assert!(asked <= requests, "{what} took {asked} requests");
        };
        let before = pools.requests();
        // A million objects.
        create(&io, "disk", CreateOptions { size: 8 << 30, order: 13 }).await.unwrap();
        let disk = Image::open(&io, "disk", ALONE).await.unwrap();
        disk.discard(0, disk.size()).await.unwrap();
        most(20, "a new disk", before);
        for at in [0, 1 << 30, 7 << 30] {
            disk.write(at, block(1)).await.unwrap();
        }
        disk.create_snapshot("a").await.unwrap();
        disk.write(1 << 30, block(2)).await.unwrap();
        disk.discard(7 << 30, 2 * BLOCK).await.unwrap();
        disk.create_snapshot("b").await.unwrap();
        disk.write(5 << 30, block(3)).await.unwrap();

        let before = pools.requests();
        let [second, last] = [(1 << 30, BLOCK, true), (7 << 30, BLOCK, false)];
        assert_eq!(changes(&io, "a", Some("b")).await, [second, last]);
        assert_eq!(changes(&io, "a", None).await, [second, (5 << 30, BLOCK, true), last]);
        most(30, "two comparisons", before);
        let before = pools.requests();
        assert_eq!(usage(&io, "disk", |_, _| {}).await.unwrap()[0].used, 3 * BLOCK);
        most(20, "the usage", before);

        disk.remove_snapshot("b").await.unwrap();
        assert_eq!(changes(&io, "a", None).await, [second, (5 << 30, BLOCK, true), last]);
        disk.close().await.unwrap();
        let before = pools.requests();
        rollback(&io, "disk", "a", |_, _| {}).await.unwrap();
        most(40, "a rollback", before);
        assert_eq!(changes(&io, "a", None).await, []);

        let disk = Image::open(&io, "disk", ALONE).await.unwrap();
        disk.remove_snapshot("a").await.unwrap();
        disk.close().await.unwrap();
        let before = pools.requests();
        remove(&io, "disk", |_, _| {}).await.unwrap();
        most(40, "the removal", before);
        assert_eq!(pools.objects(), ["rbd_directory"]);
    });
}

/// What is lost of a map costs time, and no data.
#[test]
fn without_a_map_all_objects_are_asked() {
    let without_sums = ObjectMap::new(8, NONE).encode(false);
    let names = ["rbd_object_map.ID", "rbd_object_map.ID.SNAP"];
    for (lost, damage) in names.into_iter().flat_map(|name| [(name, block(7)), (name, without_sums.clone())])
    {
        run(async {
            let pools = Pools::new(2);
            let io = pools.client();
            create(&io, "disk", SMALL).await.unwrap();
            let disk = Image::open(&io, "disk", ALONE).await.unwrap();
            disk.create_snapshot("a").await.unwrap();
            disk.write(0, block(1)).await.unwrap();
            disk.create_snapshot("b").await.unwrap();
            disk.write(4 * BLOCK, block(2)).await.unwrap();
            disk.close().await.unwrap();
            let snap = snapshots(&io, "disk").await.unwrap()[1].id;
            let lost = lost.replace("ID", &disk.info().id).replace("SNAP", &format!("{:016x}", snap.0));
            let replace = vec![OpKind::WriteFull { len: damage.len() as u64 }.into()];
            io.operate(&lost, replace, Payload::of(0, damage), OpFlags::default()).await.unwrap();
            let expected = [(0, BLOCK, true), (4 * BLOCK, BLOCK, true)];
            assert_eq!(changes(&io, "a", None).await, expected);
            // The next owner makes a new one.
            let disk = Image::open(&io, "disk", ALONE).await.unwrap();
            disk.write(8 * BLOCK, block(3)).await.unwrap();
            disk.create_snapshot("c").await.unwrap();
            disk.remove_snapshot("b").await.unwrap();
            assert_eq!(
                changes(&io, "a", Some("c")).await,
                [&expected[..], &[(8 * BLOCK, BLOCK, true)]].concat()
            );
            for snap in ["a", "c"] {
                disk.remove_snapshot(snap).await.unwrap();
            }
            disk.close().await.unwrap();
            remove(&io, "disk", |_, _| {}).await.unwrap();
            assert_eq!(pools.objects(), ["rbd_directory"]);
        });
    }
}

/// Whoever needs space removes snapshots and images. That must not need any.
#[test]
fn a_full_cluster_is_cleaned_up_without_space_for_maps() {
    run(async {
        let pools = Pools::new(3);
        let io = pools.client();
        create(&io, "disk", SMALL).await.unwrap();
        let disk = Image::open(&io, "disk", ALONE).await.unwrap();
        for (n, snap) in ["a", "b", "c"].into_iter().enumerate() {
            disk.write(4 * n as u64 * BLOCK, block(1)).await.unwrap();
            disk.create_snapshot(snap).await.unwrap();
        }
        pools.fill_up();
        disk.discard(0, 2 * BLOCK).await.unwrap();
        disk.remove_snapshot("b").await.unwrap();
        let expected = [(0, BLOCK, false), (4 * BLOCK, BLOCK, true), (8 * BLOCK, BLOCK, true)];
        assert_eq!(changes(&io, "a", None).await, expected);
        assert_eq!(changes(&io, "a", Some("c")).await, expected[1..]);
        disk.close().await.unwrap();
        rollback(&io, "disk", "a", |_, _| {}).await.unwrap();
        assert_eq!(changes(&io, "a", None).await, []);
        let disk = Image::open(&io, "disk", ALONE).await.unwrap();
        for snap in ["c", "a"] {
            disk.remove_snapshot(snap).await.unwrap();
        }
        disk.close().await.unwrap();
        remove(&io, "disk", |_, _| {}).await.unwrap();
        assert_eq!(pools.objects(), ["rbd_directory"]);
    });
}

/// A write finds no space for its mark at each step of a snapshot.
#[test]
fn a_map_that_was_given_up_does_not_come_back_without_its_marks() {
    for turns in 0..120 {
        run(async {
            let pools = Pools::new(turns);
            let io = pools.client();
            create(&io, "disk", SMALL).await.unwrap();
            let disk = Image::open(&io, "disk", ALONE).await.unwrap();
            disk.write(0, block(1)).await.unwrap();
            pools.refuse_next_mark();
            let write = async {
                for _ in 0..turns {
                    tokio::task::yield_now().await;
                }
                disk.write(4 * BLOCK, block(2)).await.unwrap();
            };
            tokio::join!(disk.create_snapshot("a"), write).0.unwrap();
            disk.create_snapshot("b").await.unwrap();
            disk.write(8 * BLOCK, block(3)).await.unwrap();
            disk.create_snapshot("c").await.unwrap();
            assert_eq!(changes(&io, "b", Some("c")).await, [(8 * BLOCK, BLOCK, true)], "{turns} turns");
            disk.close().await.unwrap();
        });
    }
}

/// A comparison stands still at each of its steps, while snapshots come and go.
#[test]
fn a_comparison_that_is_opened_while_snapshots_change_misses_nothing() {
    for (polls, at) in (0..60).flat_map(|polls| [(polls, None), (polls, Some("c"))]) {
        run(async {
            let io = Pools::new(polls).client();
            create(&io, "disk", SMALL).await.unwrap();
            let disk = Image::open(&io, "disk", ALONE).await.unwrap();
            disk.create_snapshot("a").await.unwrap();
            disk.write(0, block(1)).await.unwrap();
            let mut opening = std::pin::pin!(maybe_done(Comparison::open(&io, "disk", Some("a"), at)));
            (0..polls).for_each(|_| _ = opening.as_mut().now_or_never());
            disk.create_snapshot("b").await.unwrap();
            disk.create_snapshot("c").await.unwrap();
            disk.close().await.unwrap();
            opening.as_mut().await;
            let comparison = match opening.take_output().unwrap() {
                Err(ImageError::NoSnap { .. }) if at.is_some() => return,
                opened => opened.unwrap(),
            };
            let changes: Vec<Change> = comparison.changes().try_collect().await.unwrap();
            assert_eq!(changes, [Change { offset: 0, len: BLOCK, has_data: true }], "{polls} polls, {at:?}");
        });
    }
}

/// Whoever asked for a snapshot gives up after each step of it.
#[test]
fn a_snapshot_that_is_given_up_hides_no_change() {
    for turns in 0..120 {
        run(async {
            let io = Pools::new(turns).client();
            create(&io, "disk", SMALL).await.unwrap();
            let disk = Image::open(&io, "disk", ALONE).await.unwrap();
            disk.create_snapshot("a").await.unwrap();
            disk.write(0, block(1)).await.unwrap();
            let given_up = async {
                for _ in 0..turns {
                    tokio::task::yield_now().await;
                }
            };
            tokio::select! {
                biased;
                created = disk.create_snapshot("b") => created.unwrap(),
                () = given_up => {}
            }
            disk.write(4 * BLOCK, block(2)).await.unwrap();
            disk.create_snapshot("c").await.unwrap();
            disk.write(8 * BLOCK, block(3)).await.unwrap();
            let expected = [(0, BLOCK, true), (4 * BLOCK, BLOCK, true), (8 * BLOCK, BLOCK, true)];
            assert_eq!(changes(&io, "a", None).await, expected, "{turns} turns");
            assert_eq!(changes(&io, "a", Some("c")).await, expected[..2], "{turns} turns");
            if snapshots(&io, "disk").await.unwrap().iter().any(|snap| snap.name == "b") {
                assert_eq!(changes(&io, "b", None).await, expected[1..], "{turns} turns");
            }
            assert_eq!(content(&disk).await[..BLOCK as usize], block(1));
            disk.close().await.unwrap();
        });
    }
}

#[test]
fn a_large_map_is_changed_in_pieces_between_which_writes_go_on() {
    // Four million objects, and data in every other block of their map.
    const SIZE: u64 = 32 << 30;
    const STEP: u64 = SIZE / 128;
    for seed in 0..8 {
        run(async {
            let io = Pools::new(seed).client();
            create(&io, "disk", CreateOptions { size: SIZE, order: 13 }).await.unwrap();
            let disk = Image::open(&io, "disk", ALONE).await.unwrap();
            for n in 0..128 {
                disk.write(n * STEP, block(1)).await.unwrap();
            }
            // From the end, so that they are ahead of the pieces. Every other one goes to a new object.
            let places: Vec<u64> = (0..40).map(|n| (127 - 3 * n) * STEP + n % 2 * 2 * BLOCK).collect();
            let writes = async {
                for at in &places {
                    disk.write(*at, block(2)).await.unwrap();
                }
            };
            tokio::join!(disk.create_snapshot("a"), writes).0.unwrap();
            disk.close().await.unwrap();

            let snap = Image::open_snapshot(&io, "disk", "a").await.unwrap();
            let mut later = Vec::new();
            for at in places.iter().rev() {
                if Piece::concat(snap.read(*at, BLOCK).await.unwrap()) != block(2) {
                    later.push((*at, BLOCK, true));
                }
            }
            assert!(later.len() > 20, "most writes came during the snapshot or after it");
            assert_eq!(changes(&io, "a", None).await, later, "seed {seed}");
            let id = disk.info().id;
            let marked = marked_objects(&io, &format!("rbd_object_map.{id}")).await;
            assert!(marked.iter().all(|object| places.contains(&(object << 13))), "earlier marks are gone");
            let snap = snapshots(&io, "disk").await.unwrap()[0].id;
            let marked = marked_objects(&io, &format!("rbd_object_map.{id}.{:016x}", snap.0)).await;
            assert!((0..128).all(|n| marked.contains(&((n * STEP) >> 13))), "the snapshot has them");
        });
    }
}

/// An image of four million objects, 64 of them with data. One block changes between snapshots `a` and `b`, another
/// one afterwards.
async fn large_disk(io: &MemPool, mode: OpenMode) -> Image<MemPool> {
    create(io, "disk", CreateOptions { size: 64 * FAR, order: 13 }).await.unwrap();
    let disk = Image::open(io, "disk", mode).await.unwrap();
    for n in 0..64 {
        disk.write(n * FAR, block(1)).await.unwrap();
    }
    disk.create_snapshot("a").await.unwrap();
    disk.write(FAR, block(2)).await.unwrap();
    disk.create_snapshot("b").await.unwrap();
    // Nothing is left to do in the background.
    disk.release_lock().await.unwrap();
    disk.write(60 * FAR, block(3)).await.unwrap();
    disk
}

#[test]
fn a_snapshot_does_not_wait_for_its_map_and_comparisons_stay_cheap_meanwhile() {
    for turns in (0..60).step_by(3) {
        run(async {
            let pools = Pools::new(turns);
            let io = pools.client();
            let disk = large_disk(&io, ALONE).await;
            let before = pools.requests();
            disk.create_snapshot("c").await.unwrap();
            assert_eq!(pools.requests() - before, 2, "both go to the header");
            for _ in 0..turns {
                tokio::task::yield_now().await;
            }
            assert_eq!(changes(&io, "b", Some("c")).await, [(60 * FAR, BLOCK, true)], "{turns} turns");
            assert!(pools.requests() - before < 40, "not all objects with data are asked");
            disk.close().await.unwrap();
        });
    }
}

/// The owner dies before each request of a snapshot and of its map.
#[test]
fn a_snapshot_that_never_got_its_map_hides_no_change() {
    let (second, third) = ((FAR, BLOCK, true), (60 * FAR, BLOCK, true));
    let mut deaths = 0;
    for (requests, is_b_removed_first) in (0..24).flat_map(|requests| [(requests, false), (requests, true)]) {
        run(async {
            let pools = Pools::new(requests);
            let (owner, io) = (pools.client(), pools.client());
            let disk = large_disk(&owner, ALONE).await;
            disk.create_snapshot("c").await.unwrap();
            owner.die_after(requests);
            let death = async {
                while !owner.is_dead() {
                    tokio::task::yield_now().await;
                }
            };
            tokio::select! {
                biased;
                closed = disk.close() => closed.unwrap(),
                () = death => deaths += 1,
            }
            assert_eq!(changes(&io, "b", Some("c")).await, [third], "{requests} requests");
            let disk = Image::open(&io, "disk", ALONE).await.unwrap();
            if !is_b_removed_first {
                disk.create_snapshot("d").await.unwrap();
            }
            // Until it is known for which snapshots the current map stands in, the removal must not go on.
            pools.fail_next_attribute();
            disk.remove_snapshot("b").await.unwrap_err();
            disk.remove_snapshot("b").await.unwrap();
            let before = pools.requests();
            assert_eq!(changes(&io, "a", Some("c")).await, [second, third], "{requests} requests");
            assert!(pools.requests() - before < 100, "only objects with data are asked");
            disk.remove_snapshot("c").await.unwrap();
            assert_eq!(changes(&io, "a", None).await, [second, third], "{requests} requests");
            disk.close().await.unwrap();
        });
    }
    assert!((20..48).contains(&deaths), "{deaths} deaths: they must cover all requests");
}

#[test]
fn a_snapshot_gets_its_map_before_the_lock_changes_hands() {
    const SHARED: OpenMode = OpenMode::ReadWrite(LockPolicy::HandOver);
    for seed in 0..20 {
        run(async {
            let pools = Pools::new(seed);
            let (io, other) = (pools.client(), pools.client());
            let disk = large_disk(&io, SHARED).await;
            let next = Image::open(&other, "disk", SHARED).await.unwrap();
            let (created, acquired) = tokio::join!(disk.create_snapshot("c"), next.acquire_lock());
            created.and(acquired).unwrap();
            let snap = snapshots(&io, "disk").await.unwrap()[2].id;
            let map = format!("rbd_object_map.{}.{:016x}", disk.info().id, snap.0);
            assert_eq!(marked_objects(&io, &map).await, [(60 * FAR) >> 13], "seed {seed}");
        });
    }
}

async fn marked_objects(io: &MemPool, map: &str) -> Vec<u64> {
    let read = vec![OpKind::Read { offset: 0, len: 0 }.into()];
    let answer = io.operate(map, read, Payload::none(), OpFlags::default()).await.unwrap();
    let map = ObjectMap::decode(&mut Reader::new(answer.data.segments()[0].data())).unwrap();
    map.changed(0..map.objects()).collect()
}
