//! What clients read of a header again when another one, or they themselves, have changed it.

use super::{ALONE, BLOCK, Pools, SHARED, SMALL, block, run};
use cairn_client::ObjectIo;
use cairn_client::image::*;
use std::time::Duration;

/// The notification "header updated".
const UPDATED: &[u8] = &[7, 1, 4, 0, 0, 0, 3, 0, 0, 0];

/// With thousands of snapshots, the list of them took most of the time.
#[test]
fn no_client_reads_the_list_of_snapshots_when_one_comes_or_goes() {
    run(async {
        let pools = Pools::new(1);
        let io = pools.client();
        create(&io, "disk", SMALL).await.unwrap();
        let disk = Image::open(&io, "disk", ALONE).await.unwrap();
        disk.write(0, block(1)).await.unwrap();
        let other = Image::open(&pools.client(), "disk", SHARED).await.unwrap();
        let lists = pools.calls("get_snapcontext");
        for n in 0..20 {
            disk.write(n % 8 * BLOCK, block(2)).await.unwrap();
            disk.create_snapshot(&n.to_string()).await.unwrap();
        }
        // Neither the oldest nor the newest first: the changes of a snapshot count for the next one.
        for n in (0..20).map(|n| (n * 7 + 3) % 20) {
            disk.remove_snapshot(&n.to_string()).await.unwrap();
        }
        assert_eq!(pools.calls("get_snapcontext"), lists);
        other.close().await.unwrap();
        disk.close().await.unwrap();
    });
}

/// Whoever changes the size of an image knows that all others use it, whatever else they are told at the same time.
#[test]
fn no_client_misses_a_change_of_the_size() {
    for seed in 0..40 {
        run(async {
            let pools = Pools::new(seed);
            let io = pools.client();
            create(&io, "disk", SMALL).await.unwrap();
            let mut images = Vec::new();
            for _ in 0..3 {
                images.push(Image::open(&pools.client(), "disk", SHARED).await.unwrap());
            }
            let header = format!("rbd_header.{}", images[0].info().id);
            let is_over = std::sync::atomic::AtomicBool::new(false);
            let noise = async {
                while !is_over.load(std::sync::atomic::Ordering::Relaxed) {
                    io.notify(&header, UPDATED.into(), Duration::ZERO).await.unwrap();
                    for _ in 0..seed {
                        tokio::task::yield_now().await;
                    }
                }
            };
            let resizes = async {
                for n in 1..=12 {
                    let size = (1 + (n * 5 + seed) % 16) * BLOCK;
                    images[n as usize % 3].resize(size, true).await.unwrap();
                    assert!(images.iter().all(|image| image.size() == size), "seed {seed}: {size}");
                }
                is_over.store(true, std::sync::atomic::Ordering::Relaxed);
            };
            futures_util::future::join(noise, resizes).await;
            for image in images {
                image.close().await.unwrap();
            }
        });
    }
}
