//! Native clients beside a client that behaves as librbd does.

use crate::images::pool::{MemPool, Pools};
use crate::images::{ALONE, SHARED, SMALL, run};
use cairn_client::image::*;
use cairn_client::{Ack, Notice, ObjectIo, OpError, WatchHandler};
use cairn_wire::Payload;
use cairn_wire::ceph::Writer;
use cairn_wire::op::OpFlags;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

/// Counts the requests for the lock, and acknowledges everything.
#[derive(Default)]
struct Librbd(AtomicU64);

impl WatchHandler for Librbd {
    fn notified(&self, notice: Notice, _: Ack) {
        if notice.payload[6..10] == [2, 0, 0, 0] {
            self.0.fetch_add(1, SeqCst);
        }
    }

    fn ended(&self, _: OpError) {}
}

async fn lock_as_librbd(io: &MemPool) -> (Arc<Librbd>, cairn_client::Watch) {
    let (header, librbd) =
        (format!("rbd_header.{}", id_of(io, "disk").await.unwrap()), Arc::<Librbd>::default());
    let watch = io.watch(&header, librbd.clone()).await.unwrap();
    let mut input = Writer::default();
    input.section(1, 1, |out| {
        out.string("rbd_lock")
            .u8(1)
            .string(&format!("auto {}", watch.cookie))
            .string("internal")
            .string("")
            .u64(0)
            .u8(0);
    });
    let lock =
        cairn_wire::op::OpKind::Call { class: "lock".into(), method: "lock".into(), input: input.finish() };
    io.operate(&header, vec![lock.into()], Payload::none(), OpFlags::default()).await.unwrap();
    (librbd, watch)
}

#[test]
fn a_living_rbd_client_is_not_asked_for_its_lock_and_a_dead_one_loses_it() {
    run(async {
        let pools = Pools::new(1);
        pools.admit_rbd_clients();
        let (io, theirs) = (pools.client(), pools.client());
        create(&io, "disk", SMALL).await.unwrap();
        let (librbd, watch) = lock_as_librbd(&theirs).await;
        assert!(matches!(&users(&io, "disk").await.unwrap()[..], [(_, UserKind::Foreign)]));
        let disk = Image::open(&io, "disk", ALONE).await.unwrap();
        assert!(matches!(disk.acquire_lock().await, Err(ImageError::InUse { .. })));
        assert_eq!((librbd.0.load(SeqCst), pools.fenced()), (0, 0));

        theirs.unwatch(&watch).await.unwrap();
        disk.acquire_lock().await.unwrap();
        assert_eq!(pools.fenced(), 1);
        disk.close().await.unwrap();

        // A native client that only passes is still asked.
        let passing = Image::open(&pools.client(), "disk", SHARED).await.unwrap();
        passing.acquire_lock().await.unwrap();
        Image::open(&io, "disk", ALONE).await.unwrap().acquire_lock().await.unwrap();
        assert_eq!(pools.fenced(), 1);
    });
}
