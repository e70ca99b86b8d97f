//! What clients read of a header again when another one, or they themselves, have changed it.

use super::{ALONE, BLOCK, Pools, SHARED, SMALL, block, run, streams};
use cairn_client::image::*;
use cairn_client::{Ack, Notice, ObjectIo, OpError, WatchHandler};
use cairn_wire::Payload;
use cairn_wire::ceph::Writer;
use cairn_wire::op::{OpFlags, OpKind};
use std::sync::Arc;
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

#[test]
fn the_owner_of_the_lock_grows_an_image_for_others_but_never_shrinks_it() {
    run(async {
        let pools = Pools::new(1);
        let io = pools.client();
        create(&io, "disk", SMALL).await.unwrap();
        let vm = Image::open(&pools.client(), "disk", ALONE).await.unwrap();
        vm.acquire_lock().await.unwrap();
        let other = Image::open(&io, "disk", SHARED).await.unwrap();
        let size = 4 * SMALL.size;
        other.resize(size, false).await.unwrap();
        assert_eq!((vm.size(), other.size()), (size, size));
        vm.write(size - BLOCK, block(1)).await.unwrap();
        assert!(
            streams::export(&io, "disk", None, None).await.len() as u64 > BLOCK,
            "the object map has grown"
        );
        assert!(matches!(other.resize(BLOCK, true).await, Err(ImageError::InUse { .. })));
        assert_eq!(info(&io, "disk").await.unwrap().size, size);
    });
}

/// Keeps the lock, and ignores other requests.
struct OldOwner;

impl WatchHandler for OldOwner {
    fn notified(&self, notice: Notice, ack: Ack) {
        if notice.payload[6] == 2 {
            ack.reply([&[1, 1, 4, 0, 0, 0][..], &(-30_i32).to_le_bytes()].concat().into());
        }
    }

    fn ended(&self, _: OpError) {}
}

#[test]
fn an_owner_that_cannot_grow_an_image_is_named() {
    run(async {
        let pools = Pools::new(1);
        let (io, old) = (pools.client(), pools.client());
        create(&io, "disk", SMALL).await.unwrap();
        let header = format!("rbd_header.{}", id_of(&io, "disk").await.unwrap());
        let cookie = format!("auto {}", old.watch(&header, Arc::new(OldOwner)).await.unwrap().cookie);
        let mut input = Writer::default();
        input.section(1, 1, |out| {
            _ = out.string("rbd_lock").u8(1).string(&cookie).string("internal").string("").u64(0).u8(0)
        });
        let lock = OpKind::Call { class: "lock".into(), method: "lock".into(), input: input.finish() };
        old.operate(&header, vec![lock.into()], Payload::none(), OpFlags::default()).await.unwrap();
        let grown = Image::open(&io, "disk", SHARED).await.unwrap().resize(2 * SMALL.size, false).await;
        assert!(matches!(grown, Err(ImageError::CannotGrow { client, .. }) if client == old.client_id()));
    });
}
