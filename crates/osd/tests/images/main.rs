//! The client's image code over the real object classes, in memory. A model knows the content of every image and
//! snapshot.
//!
//! `CAIRN_SEED=n` runs one seed of the random test, `CAIRN_RUNS=n` that many, and
//! `CAIRN_STEPS=n` makes each longer.

mod copies;
mod costs;
mod dependants;
mod filling;
mod flatten;
mod gaps;
mod header;
mod lost;
mod mirror;
mod model;
mod object_map;
mod pool;
mod readers;
mod streams;
mod trash;
mod users;

use crate::store;
use bytes::Bytes;
use cairn_client::ObjectIo;
use cairn_client::image::*;
use cairn_core::kit::seeds;
use cairn_types::PoolId;
use cairn_wire::ceph::Writer;
use cairn_wire::op::{OpFlags, OpKind};
use cairn_wire::{ErrorCode, Payload};
use futures_util::future::join;
use pool::{MemPool, Pools};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

const BLOCK: u64 = 4096;
const SMALL: CreateOptions = CreateOptions { size: 16 * BLOCK, order: 13 };
const SHARED: OpenMode = OpenMode::ReadWrite(LockPolicy::HandOver);
const ALONE: OpenMode = OpenMode::ReadWrite(LockPolicy::Keep);

fn run<T>(test: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(test)
}

async fn content(image: &Image<MemPool>) -> Vec<u8> {
    Piece::concat(image.read(0, image.size()).await.unwrap())
}

fn block(byte: u8) -> Bytes {
    vec![byte; BLOCK as usize].into()
}

impl model::Clients for Pools {
    type Io = MemPool;

    async fn start(&self) -> MemPool {
        self.client()
    }

    fn die_after(&self, io: &MemPool, requests: u64) {
        io.die_after(requests);
    }

    fn survive(&self, io: &MemPool) {
        io.survive();
    }

    fn is_dead(&self, io: &MemPool) -> bool {
        io.is_dead()
    }

    async fn death(&self, io: &MemPool) {
        while !io.is_dead() {
            tokio::task::yield_now().await;
        }
    }

    async fn settle(&self) {
        for _ in 0..2_000 {
            tokio::task::yield_now().await;
        }
    }
}

#[test]
fn images_snapshots_and_clones_are_as_a_model_says() {
    let steps = seeds::number("CAIRN_STEPS").unwrap_or(400);
    for seed in seeds::range(0..8) {
        println!("seed {seed}");
        run(async {
            let pools = Pools::new(seed);
            if seed % 8 >= 6 {
                pools.admit_rbd_clients();
            }
            let prefix = "n".to_owned();
            let (steps_between_checks, images_max, snaps_max, steps_of_client) = (50, 6, 6, 1);
            let scale = model::Scale {
                prefix,
                seed,
                steps,
                steps_between_checks,
                images_max,
                snaps_max,
                snaps_peak: 0,
                steps_of_io: 0,
                steps_of_client,
            };
            let done = model::compare(pools.clone(), scale, |_| true).await;
            println!("{done:?}");
            assert_eq!(pools.objects(), ["rbd_directory"]);
        });
    }
}

/// If the owner acquired the lock again for the task, it would leave it behind, and the next client would fence it.
#[test]
fn a_task_that_arrives_while_the_owner_closes_the_image_leaves_no_lock() {
    for (seed, delay) in (0..10).flat_map(|seed| (0..60).map(move |delay| (seed, delay))) {
        run(async {
            let pools = Pools::new(seed);
            let (owner, other) = (pools.client(), pools.client());
            create(&owner, "disk", SMALL).await.unwrap();
            let first = Image::open(&owner, "disk", SHARED).await.unwrap();
            first.acquire_lock().await.unwrap();
            let second = Image::open(&other, "disk", SHARED).await.unwrap();
            let close = async {
                for _ in 0..delay {
                    tokio::task::yield_now().await;
                }
                first.close().await.unwrap();
            };
            join(close, second.create_snapshot("s")).await.1.unwrap();
            second.acquire_lock().await.unwrap();
            assert_eq!(pools.fenced(), 0, "seed {seed}, delay {delay}");
        });
    }
}

/// Writers go on while another client asks for snapshots. Each block is written once, so a snapshot tells which
/// writes it has. If it has a write, it has all that had ended before that one began.
#[test]
fn a_snapshot_of_a_disk_in_use_is_consistent_over_all_objects() {
    const BLOCKS: u64 = 1024;
    for seed in 0..8 {
        run(async {
            let pools = Pools::new(seed);
            let owner = pools.client();
            let size = BLOCKS * BLOCK;
            create(&owner, "disk", CreateOptions { size, order: 13 }).await.unwrap();
            let disk = Image::open(&owner, "disk", ALONE).await.unwrap();
            disk.acquire_lock().await.unwrap();
            let clock = Arc::new(AtomicU64::new(1));
            // Begin and end of the write of each block.
            let times: Arc<Vec<[AtomicU64; 2]>> = Arc::new((0..BLOCKS).map(|_| Default::default()).collect());
            let next = Arc::new(AtomicU64::new(0));
            let writers: Vec<_> = (0..6)
                .map(|_| {
                    let (disk, clock, times, next) =
                        (disk.clone(), clock.clone(), times.clone(), next.clone());
                    tokio::spawn(async move {
                        loop {
                            let n = next.fetch_add(1, SeqCst);
                            if n >= BLOCKS {
                                break;
                            }
                            // Neighbours are written at different times.
                            let at = n * 389 % BLOCKS;
                            times[at as usize][0].store(clock.fetch_add(1, SeqCst), SeqCst);
                            disk.write(at * BLOCK, block(1)).await.unwrap();
                            times[at as usize][1].store(clock.fetch_add(1, SeqCst), SeqCst);
                        }
                    })
                })
                .collect();
            let other = pools.client();
            let mut asked = Vec::new();
            for n in 0..6 {
                let name = format!("s{n}");
                let image = Image::open(&other, "disk", SHARED).await.unwrap();
                let before = clock.fetch_add(1, SeqCst);
                image.create_snapshot(&name).await.unwrap();
                asked.push((name, before, clock.fetch_add(1, SeqCst)));
                image.close().await.unwrap();
                while next.load(SeqCst) < (n + 1) * BLOCKS / 7 {
                    tokio::task::yield_now().await;
                }
            }
            for writer in writers {
                writer.await.unwrap();
            }
            let times: Vec<[u64; 2]> = times.iter().map(|[a, b]| [a.load(SeqCst), b.load(SeqCst)]).collect();
            for (name, before, after) in asked {
                let snap = Image::open_snapshot(&other, "disk", &name).await.unwrap();
                let bytes = content(&snap).await;
                let (has, lacks): (Vec<u64>, Vec<u64>) =
                    (0..BLOCKS).partition(|at| bytes[(at * BLOCK) as usize] == 1);
                let newest = has.iter().map(|at| times[*at as usize][0]).max().unwrap_or(0);
                let first_missing = lacks.iter().map(|at| times[*at as usize][1]).min().unwrap_or(u64::MAX);
                assert!(newest < first_missing, "{name} has a write, but not one that it may depend on");
                assert!(first_missing > before, "{name} lacks what was written before");
                assert!(newest < after, "{name} has what was written after it was complete");
            }
            // The owner has never lost its lock.
            disk.close().await.unwrap();
        });
    }
}

/// Each writer writes to one disk after the other. No snapshot has a write without those that had ended before it
/// began, whichever disk they were for.
#[test]
fn snapshots_of_two_disks_in_use_show_the_same_moment() {
    const BLOCKS: u64 = 512;
    for seed in 0..12 {
        run(async {
            let pools = Pools::new(seed);
            let mut disks = Vec::new();
            for name in ["a", "b"] {
                // The disks of two VMs, or of one.
                let owner = pools.client();
                create(&owner, name, CreateOptions { size: BLOCKS * BLOCK, order: 13 }).await.unwrap();
                let disk = Image::open(&owner, name, ALONE).await.unwrap();
                disk.acquire_lock().await.unwrap();
                disks.push(disk);
            }
            let clock = Arc::new(AtomicU64::new(1));
            let times: Arc<Vec<[AtomicU64; 2]>> =
                Arc::new((0..2 * BLOCKS).map(|_| Default::default()).collect());
            let next = Arc::new(AtomicU64::new(0));
            let writers: Vec<_> = (0..4)
                .map(|_| {
                    let (disks, clock, times, next) =
                        (disks.clone(), clock.clone(), times.clone(), next.clone());
                    tokio::spawn(async move {
                        loop {
                            let n = next.fetch_add(1, SeqCst);
                            if n >= 2 * BLOCKS {
                                break;
                            }
                            times[n as usize][0].store(clock.fetch_add(1, SeqCst), SeqCst);
                            disks[n as usize % 2].write(n / 2 * BLOCK, block(1)).await.unwrap();
                            times[n as usize][1].store(clock.fetch_add(1, SeqCst), SeqCst);
                        }
                    })
                })
                .collect();
            let other = pools.client();
            for n in 0..4 {
                let mut wanted = Vec::new();
                for name in ["a", "b"] {
                    wanted.push((Image::open(&other, name, SHARED).await.unwrap(), format!("s{n}")));
                }
                create_snapshots(&wanted).await.unwrap();
                for (image, _) in wanted {
                    image.close().await.unwrap();
                }
                while next.load(SeqCst) < (n + 1) * 2 * BLOCKS / 5 {
                    tokio::task::yield_now().await;
                }
            }
            for writer in writers {
                writer.await.unwrap();
            }
            for n in 0..4 {
                let snap = format!("s{n}");
                let mut bytes = Vec::new();
                for name in ["a", "b"] {
                    bytes.push(content(&Image::open_snapshot(&other, name, &snap).await.unwrap()).await);
                }
                let (has, lacks): (Vec<u64>, Vec<u64>) =
                    (0..2 * BLOCKS).partition(|n| bytes[*n as usize % 2][(n / 2 * BLOCK) as usize] == 1);
                let time = |n: &u64, end: usize| times[*n as usize][end].load(SeqCst);
                let newest = has.iter().map(|n| time(n, 0)).max().unwrap_or(0);
                let first_missing = lacks.iter().map(|n| time(n, 1)).min().unwrap_or(u64::MAX);
                assert!(newest < first_missing, "seed {seed}: {snap} lacks a write on which another depends");
            }
            // If one cannot be created, none is.
            let mut wanted = Vec::new();
            for (name, snap) in [("a", "new"), ("b", "s1")] {
                wanted.push((Image::open(&other, name, SHARED).await.unwrap(), snap.to_owned()));
            }
            let error = create_snapshots(&wanted).await.unwrap_err().to_string();
            assert_eq!(error, "image 'vms/b' already has a snapshot 's1'");
            assert_eq!(snapshots(&other, "a").await.unwrap().len(), 4);
            for image in wanted.iter().map(|(image, _)| image).chain(&disks) {
                image.close().await.unwrap();
            }
        });
    }
}

#[test]
fn a_clone_shows_its_parent_until_it_is_written() {
    run(async {
        let pools = Pools::new(1);
        let io = pools.client();
        let golden = io.in_pool(PoolId(2)).unwrap();
        create(&golden, "debian", SMALL).await.unwrap();
        let base = Image::open(&golden, "debian", SHARED).await.unwrap();
        for at in [0, 1, 2, 5] {
            base.write(at * BLOCK, block(at as u8 + 1)).await.unwrap();
        }
        base.create_snapshot("12").await.unwrap();
        base.write(0, block(99)).await.unwrap();
        clone(&golden, "debian", "12", &io, "web").await.unwrap();
        let shown = info(&io, "web").await.unwrap();
        let (parent, snap) = parent_name(&io, &shown.parent.unwrap().spec).await.unwrap();
        assert_eq!((parent.to_string().as_str(), snap.as_str()), ("golden/debian", "12"));
        assert_eq!(shown.size, SMALL.size);

        let web = Image::open(&io, "web", SHARED).await.unwrap();
        let blocks = async |image: &Image<MemPool>| {
            let bytes = content(image).await;
            bytes.chunks(BLOCK as usize).map(|block| block[0]).collect::<Vec<u8>>()
        };
        assert_eq!(blocks(&web).await[..8], [1, 2, 3, 0, 0, 6, 0, 0]);
        // An object has two blocks. The one that is not written keeps the parent's data.
        web.write(BLOCK, block(50)).await.unwrap();
        web.discard(2 * BLOCK, 2 * BLOCK).await.unwrap();
        web.discard(5 * BLOCK, BLOCK).await.unwrap();
        assert_eq!(blocks(&web).await[..8], [1, 50, 0, 0, 0, 0, 0, 0]);

        // A clone of the clone, which needs both parents.
        web.create_snapshot("tuned").await.unwrap();
        clone(&io, "web", "tuned", &io, "web2").await.unwrap();
        let web2 = Image::open(&io, "web2", SHARED).await.unwrap();
        assert_eq!(blocks(&web2).await[..8], [1, 50, 0, 0, 0, 0, 0, 0]);

        // What a smaller clone cuts off does not come back from the parent.
        web2.resize(BLOCK, true).await.unwrap();
        web2.resize(SMALL.size, false).await.unwrap();
        assert_eq!(blocks(&web2).await[..4], [1, 0, 0, 0]);

        let cloned = base.remove_snapshot("12").await.unwrap_err();
        assert_eq!(
            cloned.to_string(),
            "snapshot 'golden/debian@12' has the clone vms/web; remove vms/web, or make it independent with \
             `cairn image flatten vms/web`"
        );
        let reader = Image::open(&io, "web", OpenMode::ReadOnly).await.unwrap();
        web.flatten(|_, _| {}).await.unwrap();
        assert!(matches!(web.flatten(|_, _| {}).await, Err(ImageError::NotAClone { .. })));
        assert_eq!(blocks(&web).await[..8], [1, 50, 0, 0, 0, 0, 0, 0]);
        // Its snapshot still needs the parent.
        assert_eq!(children(&golden, "debian", None).await.unwrap().len(), 1);
        let cloned = base.remove_snapshot("12").await.unwrap_err().to_string();
        assert!(cloned.ends_with("(tuned); `cairn image snap rm vms/web@tuned` removes one"), "{cloned}");
        web2.flatten(|_, _| {}).await.unwrap();
        web.remove_snapshot("tuned").await.unwrap();
        assert_eq!(children(&golden, "debian", Some("12")).await.unwrap(), []);
        base.remove_snapshot("12").await.unwrap();
        // Nobody told this client that the parent is gone.
        assert_eq!(blocks(&reader).await[..8], [1, 50, 0, 0, 0, 0, 0, 0]);
        for image in [web, web2, base] {
            image.close().await.unwrap();
        }
        for (io, name) in [(&io, "web"), (&io, "web2"), (&golden, "debian")] {
            remove(io, name, |_, _| {}).await.unwrap();
        }
        assert_eq!(pools.objects(), ["rbd_directory", "rbd_directory"]);
    });
}

/// Runs the work of a client that dies after a number of requests, or ends before.
async fn until_death(io: &MemPool, requests: u64, work: impl Future<Output = ()> + Send + 'static) {
    io.die_after(requests);
    let task = tokio::spawn(work);
    while !task.is_finished() {
        if io.is_dead() {
            return task.abort();
        }
        tokio::task::yield_now().await;
    }
    task.await.unwrap();
}

/// Each takes over what looks like the remains of the other.
#[test]
fn a_name_goes_to_one_of_two_clients_that_create_it_at_once() {
    for seed in 0..400 {
        run(async {
            let pools = Pools::new(seed);
            let io = pools.client();
            for name in ["one", "two"] {
                create(&io, name, SMALL).await.unwrap();
                let image = Image::open(&io, name, SHARED).await.unwrap();
                image.write(0, block(name.as_bytes()[0])).await.unwrap();
                image.create_snapshot("s").await.unwrap();
                image.close().await.unwrap();
            }
            let tasks = ["one", "two"].map(|from| {
                let io = pools.client();
                tokio::spawn(async move { clone(&io, from, "s", &io, "web").await })
            });
            let mut winners = Vec::new();
            for (task, from) in tasks.into_iter().zip(["one", "two"]) {
                if task.await.unwrap().is_ok() {
                    winners.push(from);
                }
            }
            assert!(winners.len() < 2, "seed {seed}: both have it");
            for from in winners {
                let web = Image::open(&io, "web", OpenMode::ReadOnly).await.unwrap();
                let parent = Image::open(&io, from, OpenMode::ReadOnly).await.unwrap();
                assert!(content(&web).await == content(&parent).await, "seed {seed}: it is the other's");
            }
        });
    }
}

#[test]
fn a_rollback_after_an_interrupted_one_leaves_no_old_data() {
    for requests in (0..80).step_by(3) {
        run(async {
            let pools = Pools::new(requests);
            let io = pools.client();
            create(&io, "disk", SMALL).await.unwrap();
            let disk = Image::open(&io, "disk", SHARED).await.unwrap();
            disk.write(0, vec![1; SMALL.size as usize].into()).await.unwrap();
            disk.create_snapshot("big").await.unwrap();
            disk.resize(4 * BLOCK, true).await.unwrap();
            disk.create_snapshot("small").await.unwrap();
            disk.close().await.unwrap();
            let dying = pools.client();
            let other = dying.clone();
            let work = async move { rollback(&other, "disk", "big", |_, _| {}).await.unwrap() };
            until_death(&dying, requests, work).await;
            rollback(&io, "disk", "small", |_, _| {}).await.unwrap();
            let disk = Image::open(&io, "disk", SHARED).await.unwrap();
            disk.resize(SMALL.size, false).await.unwrap();
            let bytes = content(&disk).await;
            let (kept, new) = bytes.split_at(4 * BLOCK as usize);
            assert!(kept.iter().all(|byte| *byte == 1) && new.iter().all(|byte| *byte == 0), "{requests}");
            disk.close().await.unwrap();
        });
    }
}

/// A write that came before a change of the size may be executed after it.
#[test]
fn no_write_reaches_beyond_the_new_end_of_an_image() {
    for (seed, is_other_client) in (0..32).map(|seed| (seed, seed % 2 == 0)) {
        run(async {
            let pools = Pools::new(seed);
            let (one, two) = (pools.client(), pools.client());
            create(&one, "disk", SMALL).await.unwrap();
            let disk = Image::open(&one, "disk", SHARED).await.unwrap();
            disk.acquire_lock().await.unwrap();
            let other = Image::open(&two, "disk", SHARED).await.unwrap();
            let writer = if is_other_client { other.clone() } else { disk.clone() };
            let write = writer.write(8 * BLOCK, block(7));
            let (written, shrunk) = join(write, disk.resize(4 * BLOCK, true)).await;
            shrunk.unwrap();
            assert!(matches!(written, Ok(()) | Err(ImageError::OutOfRange { .. })), "{written:?}");
            disk.resize(SMALL.size, false).await.unwrap();
            assert!(is_zero(&content(&disk).await), "seed {seed}");
            disk.close().await.unwrap();
            other.close().await.unwrap();
            remove(&one, "disk", |_, _| {}).await.unwrap();
            assert_eq!(pools.objects(), ["rbd_directory"]);
        });
    }
}

/// A write copies the whole object from the parent, also the part that is being cut off.
#[test]
fn no_write_brings_the_parent_back_behind_the_new_end_of_a_clone() {
    for seed in 0..200 {
        run(async {
            let io = Pools::new(seed).client();
            create(&io, "disk", SMALL).await.unwrap();
            let disk = Image::open(&io, "disk", SHARED).await.unwrap();
            disk.write(5 * BLOCK, block(7)).await.unwrap();
            disk.create_snapshot("s").await.unwrap();
            clone(&io, "disk", "s", &io, "web").await.unwrap();
            let web = Image::open(&io, "web", SHARED).await.unwrap();
            web.acquire_lock().await.unwrap();
            let write = async {
                for _ in 0..seed / 4 {
                    tokio::task::yield_now().await;
                }
                web.write(4 * BLOCK, block(8)).await
            };
            let (written, shrunk) = join(write, web.resize(5 * BLOCK, true)).await;
            written.and(shrunk).unwrap();
            web.resize(SMALL.size, false).await.unwrap();
            let content = content(&web).await;
            let (kept, cut) = content[4 * BLOCK as usize..].split_at(BLOCK as usize);
            assert!(kept == block(8) && is_zero(cut), "seed {seed}");
        });
    }
}

/// A client checks its lock after a lost connection, and another one asks for the lock at the same time.
#[test]
fn a_lock_that_is_released_during_its_check_is_not_taken_for_broken() {
    for seed in 0..40 {
        run(async {
            let pools = Pools::new(seed);
            let io = pools.client();
            create(&io, "disk", SMALL).await.unwrap();
            let disk = Image::open(&io, "disk", SHARED).await.unwrap();
            disk.acquire_lock().await.unwrap();
            pools.renew_watches();
            tokio::task::yield_now().await;
            disk.release_lock().await.unwrap();
            io.sleep(Duration::ZERO).await;
            disk.write(0, block(7)).await.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        });
    }
}

/// The removal has found no clone, but there is one when it changes the header.
#[test]
fn a_snapshot_that_is_cloned_during_its_removal_stays_and_names_the_clone() {
    let mut stayed = 0;
    for seed in 0..200 {
        run(async {
            let pools = Pools::new(seed);
            let (one, two) = (pools.client(), pools.client());
            create(&one, "disk", SMALL).await.unwrap();
            let disk = Image::open(&one, "disk", SHARED).await.unwrap();
            disk.write(0, block(7)).await.unwrap();
            disk.create_snapshot("s").await.unwrap();
            let removal = async {
                for _ in 0..seed / 2 {
                    tokio::task::yield_now().await;
                }
                disk.remove_snapshot("s").await
            };
            match join(removal, clone(&two, "disk", "s", &two, "web")).await {
                (Ok(()), Err(ImageError::NoSnap { .. })) => {}
                (Err(ImageError::SnapCloned { clone, .. }), Ok(())) => {
                    assert_eq!(clone.image, "web");
                    stayed += 1;
                }
                (removed, cloned) => panic!("seed {seed}: {removed:?}, {cloned:?}"),
            }
            disk.close().await.unwrap();
        });
    }
    assert!((1..200).contains(&stayed), "{stayed}");
}

#[test]
fn a_removed_image_has_given_back_all_numbers_of_snapshots() {
    const LEFT: usize = 150;
    for requests in [20, 60, 200, 10_000] {
        run(async {
            let pools = Pools::new(requests);
            let io = pools.client();
            create(&io, "disk", SMALL).await.unwrap();
            let header = format!("rbd_header.{}", info(&io, "disk").await.unwrap().id);
            let mut entries = Vec::new();
            for _ in 0..LEFT {
                let key = format!("cairn.snap.{:016x}", io.next_snap().await.unwrap().0);
                entries.push((Bytes::from(key), Bytes::from_static(b"1")));
            }
            let note = OpKind::OmapSet { entries: entries.into() };
            io.operate(&header, vec![note.into()], Payload::none(), OpFlags::default()).await.unwrap();
            let dying = pools.client();
            let other = dying.clone();
            let work = async move { remove(&other, "disk", |_, _| {}).await.unwrap() };
            until_death(&dying, requests, work).await;
            match remove(&io, "disk", |_, _| {}).await {
                Ok(()) | Err(ImageError::NotFound { .. }) => {}
                Err(error) => panic!("{error}"),
            }
            assert_eq!(pools.removed_snaps(), LEFT);
        });
    }
}

#[test]
fn a_client_gets_its_snapshot_whenever_the_owner_dies() {
    for requests in 0..40 {
        run(async {
            let pools = Pools::new(requests);
            let (owner, io) = (pools.client(), pools.client());
            create(&io, "disk", SMALL).await.unwrap();
            let disk = Image::open(&owner, "disk", ALONE).await.unwrap();
            disk.acquire_lock().await.unwrap();
            let other = Image::open(&io, "disk", SHARED).await.unwrap();
            owner.die_after(requests);
            other.create_snapshot("a").await.unwrap();
            assert_eq!(snapshots(&io, "disk").await.unwrap().len(), 1);
            other.remove_snapshot("a").await.unwrap();
            assert_eq!(snapshots(&io, "disk").await.unwrap(), []);
            other.close().await.unwrap();
        });
    }
}

#[test]
fn the_owner_answers_a_repeated_request_as_before() {
    run(async {
        let pools = Pools::new(1);
        let (owner, io) = (pools.client(), pools.client());
        create(&io, "disk", SMALL).await.unwrap();
        let disk = Image::open(&owner, "disk", ALONE).await.unwrap();
        disk.acquire_lock().await.unwrap();
        let header = format!("rbd_header.{}", disk.info().id);
        let ask = async |number: u64| {
            let mut notice = Writer::default();
            notice.section(7, 1, |out| {
                out.u32(8).string("a").section(1, 1, |out| _ = out.u32(0));
                out.u64(5).u64(0).u64(number).u64(0);
            });
            let answers = io.notify(&header, notice.finish(), Duration::from_secs(1)).await.unwrap();
            // The code follows the six bytes that begin a section.
            ErrorCode(i32::from_le_bytes(answers.acknowledged[0].reply[6..10].try_into().unwrap()))
        };
        assert_eq!(ask(1).await, ErrorCode::OK);
        assert_eq!(ask(1).await, ErrorCode::OK);
        assert_eq!(ask(2).await, ErrorCode::EXIST);
        disk.close().await.unwrap();
    });
}

#[test]
fn wrong_requests_change_nothing() {
    run(async {
        let pools = Pools::new(1);
        let io = pools.client();
        create(&io, "disk", SMALL).await.unwrap();
        let disk = Image::open(&io, "disk", SHARED).await.unwrap();
        disk.write(0, block(1)).await.unwrap();
        disk.create_snapshot("a").await.unwrap();
        // A client does not ask itself for the lock.
        let another = pools.client();
        for (error, says) in [
            (disk.create_snapshot("a").await, "image 'vms/disk' already has a snapshot 'a'"),
            (disk.create_snapshot("a@b").await, "invalid name of a snapshot 'a@b'"),
            (disk.remove_snapshot("b").await, "image 'vms/disk' has no snapshot 'b'"),
            (rename_snapshot(&io, "disk", "a", "a").await, "image 'vms/disk' already has a snapshot 'a'"),
            (rollback(&another, "disk", "b", |_, _| {}).await, "image 'vms/disk' has no snapshot 'b'"),
            (clone(&io, "disk", "a", &io, "disk").await, "image 'vms/disk' already exists"),
            (rename(&io, "disk", "other").await, "image 'disk' is in use"),
        ] {
            let said = error.unwrap_err().to_string();
            assert!(said.starts_with(says), "{said}");
        }
        disk.close().await.unwrap();
        let error = remove(&io, "disk", |_, _| {}).await.unwrap_err().to_string();
        assert_eq!(
            error,
            "image 'vms/disk' has 1 snapshots; `cairn image snap rm --all vms/disk` removes them"
        );
        protect_snapshot(&io, "disk", "a", true).await.unwrap();
        let disk = Image::open(&io, "disk", SHARED).await.unwrap();
        let error = disk.remove_snapshot("a").await.unwrap_err();
        assert_eq!(error.code(), ErrorCode::BUSY);
        assert!(error.to_string().contains("`cairn image snap unprotect vms/disk@a`"), "{error}");
        protect_snapshot(&io, "disk", "a", false).await.unwrap();
        rename_snapshot(&io, "disk", "a", "b").await.unwrap();
        // Another client asks the one that has the lock, and gets its answer.
        let other = Image::open(&pools.client(), "disk", SHARED).await.unwrap();
        let told = other.create_snapshot("b").await.unwrap_err();
        assert_eq!(told.to_string(), "image 'vms/disk' already has a snapshot 'b'");
        assert_eq!(told.code(), ErrorCode::EXIST);
        other.remove_snapshot("b").await.unwrap();
        assert_eq!(snapshots(&io, "disk").await.unwrap(), []);
        other.close().await.unwrap();
        disk.close().await.unwrap();
        remove(&io, "disk", |_, _| {}).await.unwrap();
        assert_eq!(pools.objects(), ["rbd_directory"]);
    });
}
