//! Readers whose image is changed as a whole.

use crate::images::dependants::{fill, remove_with_snapshots};
use crate::images::pool::{MemPool, Pools};
use crate::images::{ALONE, BLOCK, SHARED, SMALL, block, content, run, streams};
use cairn_client::image::*;
use cairn_types::PoolId;
use futures_util::future::join;

/// An image with a 2 in each byte, and a 1 at snapshot `a`; a client; and one that may only read.
async fn disk(seed: u64) -> (Pools, MemPool, MemPool) {
    let pools = Pools::new(seed);
    let (io, reader) = (pools.client(), pools.client().only_reading(PoolId(1)));
    create(&io, "disk", SMALL).await.unwrap();
    fill(&io, "disk", 1, "a").await;
    fill(&io, "disk", 2, "b").await;
    (pools, io, reader)
}

const CHANGES: [&str; 4] = ["remove", "shrink", "roll back", "import"];

async fn replace(io: &MemPool, how: &str) {
    match how {
        "remove" => {
            remove_with_snapshots(io, "disk").await;
            create(io, "disk", SMALL).await.unwrap();
        }
        "shrink" => {
            let disk = Image::open(io, "disk", SHARED).await.unwrap();
            disk.resize(BLOCK, true).await.unwrap();
            disk.resize(SMALL.size, false).await.unwrap();
            disk.close().await.unwrap();
        }
        "roll back" => rollback(io, "disk", "a", |_, _| {}).await.unwrap(),
        _ => {
            create(io, "other", SMALL).await.unwrap();
            fill(io, "other", 3, "c").await;
            streams::force(io, "disk", &streams::export(io, "other", None, None).await).await.unwrap();
        }
    }
}

#[test]
fn a_reader_gets_the_old_content_until_it_fails() {
    for (how, seed) in CHANGES.into_iter().flat_map(|how| (0..20).map(move |seed| (how, seed))) {
        run(async {
            let (_, io, reader) = disk(seed).await;
            let image = Image::open(&reader, "disk", OpenMode::ReadOnly).await.unwrap();
            let read = async {
                loop {
                    match image.read(0, SMALL.size).await {
                        Ok(read) => {
                            assert!(Piece::concat(read).iter().all(|byte| *byte == 2), "{how}, {seed}")
                        }
                        Err(error) => return error.to_string(),
                    }
                }
            };
            let (error, ()) = join(read, replace(&io, how)).await;
            assert!(error.contains("while it was read"), "{error}");
        });
    }
}

#[test]
fn exports_and_diffs_fail_if_they_have_missed_the_whole_change() {
    for how in CHANGES {
        run(async {
            let (_, io, reader) = disk(1).await;
            let open = async || Image::open(&reader, "disk", OpenMode::ReadOnly).await.unwrap();
            let (exported, mapped) = (open().await, open().await);
            let comparison = Comparison::open(&reader, "disk", None, None).await.unwrap();
            replace(&io, how).await;
            assert!(export(&exported, &mut Pipe::new(Vec::new()), &|_| {}).await.is_err(), "{how}");
            assert!(mapped.allocated(0, SMALL.size, 100).await.is_err(), "{how}");
            assert!(export_diff(&comparison, Vec::new(), &|_| {}).await.is_err(), "{how}");
        });
    }
}

#[test]
fn a_reader_outlasts_writes_snapshots_growth_and_a_rename() {
    run(async {
        let (pools, io, reader) = disk(1).await;
        let image = Image::open(&reader, "disk", OpenMode::ReadOnly).await.unwrap();
        rename(&io, "disk", "web").await.unwrap();
        let web = Image::open(&io, "web", ALONE).await.unwrap();
        web.create_snapshot("c").await.unwrap();
        web.write(0, block(7)).await.unwrap();
        web.discard(2 * BLOCK, 2 * BLOCK).await.unwrap();
        let expected = content(&web).await;
        web.resize(2 * SMALL.size, false).await.unwrap();
        assert!(content(&image).await == expected);
        let before = pools.requests();
        image.read(0, BLOCK).await.unwrap();
        assert_eq!(pools.requests() - before, 1, "an unchanged object needs no check");
    });
}

#[test]
fn a_reader_that_opens_during_a_change_gets_no_mix() {
    for (how, delay) in CHANGES.into_iter().flat_map(|how| (0..200).map(move |delay| (how, delay))) {
        run(async {
            let (_, io, reader) = disk(delay).await;
            let read = async {
                for _ in 0..2 * delay {
                    tokio::task::yield_now().await;
                }
                let image = Image::open(&reader, "disk", OpenMode::ReadOnly).await?;
                image.read(0, image.size()).await.map(Piece::concat)
            };
            if let (Ok(read), ()) = join(read, replace(&io, how)).await {
                assert!(
                    read.iter().all(|byte| *byte == 2) || read == streams::now(&io, "disk").await,
                    "{how}, {delay}"
                );
            }
        });
    }
}
