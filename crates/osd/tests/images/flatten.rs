//! Clones that lose their parent while they are used.

use super::{ALONE, BLOCK, MemPool, Pools, SHARED, SMALL, block, content, run};
use cairn_client::image::*;
use futures_util::TryStreamExt;
use futures_util::future::join;
use std::io;
use std::task::Poll;

/// Creates the clone `web`, whose parent has a 7 in the given blocks.
async fn cloned(io: &MemPool, size: u64, blocks: impl IntoIterator<Item = u64>) {
    create(io, "disk", CreateOptions { size, ..SMALL }).await.unwrap();
    let disk = Image::open(io, "disk", SHARED).await.unwrap();
    for at in blocks {
        disk.write(at * BLOCK, block(7)).await.unwrap();
    }
    disk.create_snapshot("s").await.unwrap();
    disk.close().await.unwrap();
    clone(io, "disk", "s", io, "web").await.unwrap();
}

async fn remove_parent(io: &MemPool) {
    let disk = Image::open(io, "disk", SHARED).await.unwrap();
    disk.remove_snapshot("s").await.unwrap();
    disk.close().await.unwrap();
}

async fn make_independent(io: &MemPool) {
    let web = Image::open(io, "web", ALONE).await.unwrap();
    web.flatten(|_, _| {}).await.unwrap();
    web.close().await.unwrap();
    remove_parent(io).await;
}

/// Lets a request stand still for long after some of its steps, as if an answer were late.
async fn stalled<T>(steps: u64, request: impl Future<Output = T>) -> T {
    let (mut request, mut turn) = (std::pin::pin!(request), 0);
    let step = std::future::poll_fn(|cx| {
        turn += 1;
        if (steps + 1..2_000).contains(&turn) {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        request.as_mut().poll(cx)
    });
    // A task that wakes itself lets the others run only now and then.
    let others = async {
        for _ in 0..2_000 {
            tokio::task::yield_now().await;
        }
    };
    join(step, others).await.0
}

#[test]
fn a_client_without_the_lock_never_reads_a_former_parent() {
    for (mode, shrinks) in [(OpenMode::ReadOnly, false), (SHARED, false), (SHARED, true)] {
        run(async {
            let pools = Pools::new(1);
            let io = pools.client();
            cloned(&io, SMALL.size, 0..16).await;
            let other = Image::open(&pools.client(), "web", mode).await.unwrap();
            assert!(content(&other).await == [7; SMALL.size as usize]);
            pools.expire_watches();

            let (owner, half) = (Image::open(&io, "web", ALONE).await.unwrap(), SMALL.size / 2);
            if shrinks {
                owner.resize(half, true).await.unwrap();
                owner.resize(SMALL.size, false).await.unwrap();
            } else {
                owner.flatten(|_, _| {}).await.unwrap();
                owner.discard(half, half).await.unwrap();
            }
            let blocks: Vec<u8> = content(&other).await.into_iter().step_by(BLOCK as usize).collect();
            assert_eq!(blocks, [[7; 8], [0; 8]].concat(), "{mode:?}, shrinks: {shrinks}");
        });
    }
}

/// Makes the clone independent when its first piece is written.
struct Flattening {
    io: MemPool,
    pieces: Vec<Piece>,
}

impl Destination for Flattening {
    async fn write(&mut self, piece: Piece) -> io::Result<()> {
        if self.pieces.is_empty() {
            make_independent(&self.io).await;
        }
        self.pieces.push(piece);
        Ok(())
    }

    async fn end(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The object map that the export has read does not have the objects that were copied since.
#[test]
fn an_export_has_all_data_of_a_clone_that_is_flattened_meanwhile() {
    run(async {
        let pools = Pools::new(1);
        let io = pools.client();
        cloned(&io, 2_400 * BLOCK, [0, 2_100, 2_399]).await;
        let web = Image::open(&io, "web", OpenMode::ReadOnly).await.unwrap();
        let before = content(&web).await;
        let mut file = Flattening { io: pools.client(), pieces: Vec::new() };
        export(&web, &mut file, &|_| {}).await.unwrap();
        assert!(Piece::concat(file.pieces) == before);
    });
}

#[test]
fn a_comparison_has_all_data_of_a_clone_that_is_flattened_meanwhile() {
    run(async {
        let pools = Pools::new(1);
        let io = pools.client();
        cloned(&io, 100 * BLOCK, [0, 98]).await;
        let comparison = Comparison::open(&io, "web", None, None).await.unwrap();
        make_independent(&pools.client()).await;
        let changes: Vec<Change> = comparison.changes().try_collect().await.unwrap();
        assert_eq!(changes.iter().map(|change| change.offset / BLOCK).collect::<Vec<_>>(), [0, 98]);
    });
}

/// The object did not exist when it was read, and the parent is gone when that answer arrives.
#[test]
fn a_read_has_the_data_of_a_clone_that_is_flattened_meanwhile() {
    for seed in 0..40 {
        run(async {
            let io = Pools::new(seed).client();
            cloned(&io, SMALL.size, [5]).await;
            let web = Image::open(&io, "web", ALONE).await.unwrap();
            let read =
                stalled(1 + seed % 4, join(web.read(5 * BLOCK, BLOCK), web.allocated(5 * BLOCK, BLOCK, 1)));
            let ((read, allocated), flattened) = join(read, web.flatten(|_, _| {})).await;
            flattened.unwrap();
            assert!(Piece::concat(read.unwrap()) == block(7), "seed {seed}");
            assert_eq!(allocated.unwrap(), [(BLOCK, true)], "seed {seed}");
        });
    }
}

/// A write that has read the parent must not create its object after a discard has deleted it.
#[test]
fn a_write_brings_nothing_back_that_was_discarded_after_flattening() {
    for seed in 0..100 {
        run(async {
            let io = Pools::new(seed).client();
            cloned(&io, SMALL.size, [4, 5]).await;
            let web = Image::open(&io, "web", ALONE).await.unwrap();
            web.acquire_lock().await.unwrap();
            let discard = async {
                web.flatten(|_, _| {}).await?;
                web.discard(4 * BLOCK, 2 * BLOCK).await
            };
            let (written, discarded) =
                join(stalled(seed % 25, web.write(4 * BLOCK, block(8))), discard).await;
            written.and(discarded).unwrap();
            assert!(is_zero(&content(&web).await[5 * BLOCK as usize..]), "seed {seed}");
        });
    }
}

/// Flattening creates no objects of zeros, so a write to one of them still looks at the parent.
#[test]
fn a_write_succeeds_although_the_parent_is_removed_meanwhile() {
    for seed in 0..400 {
        run(async {
            let pools = Pools::new(seed);
            let (io, other) = (pools.client(), pools.client());
            cloned(&io, SMALL.size, [0]).await;
            let web = Image::open(&io, "web", ALONE).await.unwrap();
            web.write(6 * BLOCK, block(8)).await.unwrap();
            let write = async {
                for _ in 0..seed / 8 {
                    tokio::task::yield_now().await;
                }
                stalled(seed % 8, web.write(4 * BLOCK, block(8))).await
            };
            let remove = async {
                web.flatten(|_, _| {}).await.unwrap();
                remove_parent(&other).await;
            };
            join(write, remove).await.0.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            assert!(Piece::concat(web.read(4 * BLOCK, BLOCK).await.unwrap()) == block(8));
        });
    }
}

#[test]
fn with_deep_flatten_a_snapshot_keeps_what_was_overwritten_or_cut_off() {
    for seed in 0..20 {
        run(async {
            let pools = Pools::new(seed);
            pools.admit_rbd_clients();
            let (io, expected) = (pools.client(), vec![1; SMALL.size as usize]);
            create(&io, "base", SMALL).await.unwrap();
            let base = Image::open(&io, "base", ALONE).await.unwrap();
            base.write(0, expected.clone().into()).await.unwrap();
            base.create_snapshot("s").await.unwrap();
            clone(&io, "base", "s", &io, "disk").await.unwrap();
            let disk = Image::open(&io, "disk", ALONE).await.unwrap();
            disk.create_snapshot("a").await.unwrap();
            // The map of the snapshot is being stored meanwhile.
            disk.write(0, block(2)).await.unwrap();
            let reader = Image::open_snapshot(&io, "disk", "a").await.unwrap();
            disk.discard(2 * BLOCK, 2 * BLOCK).await.unwrap();
            disk.resize(9 * BLOCK, true).await.unwrap();
            disk.flatten(|_, _| {}).await.unwrap();
            base.remove_snapshot("s").await.unwrap();
            assert!(content(&reader).await == expected, "seed {seed}");
            let by_map = Comparison::open(&io, "disk", None, Some("a")).await.unwrap();
            let changes: Vec<Change> = by_map.changes().try_collect().await.unwrap();
            assert_eq!(changes.iter().map(|change| change.len).sum::<u64>(), SMALL.size, "seed {seed}");
        });
    }
}
