//! Requests that clones and thin images are spared, and that nothing stale is read for it.

use super::{ALONE, BLOCK, SHARED, block, content, run};
use crate::images::model::Clients;
use crate::images::pool::{MemPool, Pools};
use cairn_client::image::*;
use cairn_client::{Canary, ObjectIo};
use cairn_core::kit::Rng;
use cairn_wire::Payload;
use cairn_wire::ceph::Reader;
use cairn_wire::op::{OpFlags, OpKind};
use cairn_wire::rbd::object_map::{EXISTS, ObjectMap};
use futures_util::future::{join, try_join_all};
use std::collections::BTreeSet;

const ORDER: u8 = 17;
const OBJECT: u64 = 1 << ORDER;

async fn disk(io: &MemPool, name: &str, objects: u64, mode: OpenMode) -> Image<MemPool> {
    create(io, name, CreateOptions { size: objects * OBJECT, order: ORDER }).await.unwrap();
    Image::open(io, name, mode).await.unwrap()
}

async fn clone_of(io: &MemPool, parent: Image<MemPool>, name: &str) -> Image<MemPool> {
    parent.create_snapshot("base").await.unwrap();
    parent.close().await.unwrap();
    clone(io, &parent.info().name, "base", io, name).await.unwrap();
    let image = Image::open(io, name, ALONE).await.unwrap();
    image.acquire_lock().await.unwrap();
    image
}

async fn first_byte(image: &Image<MemPool>, offset: u64) -> Result<u8, ImageError> {
    Ok(Piece::concat(image.read(offset, BLOCK).await?)[0])
}

/// Lets the owner of the lock get its lease.
async fn warm_up(pools: &Pools, image: &Image<MemPool>, hole: u64) {
    assert_eq!(first_byte(image, hole).await.unwrap(), 0);
    pools.settle().await;
}

/// Objects that the stored map has as changed.
async fn stored_marks(io: &MemPool, image: &Image<MemPool>) -> BTreeSet<u64> {
    let (name, read) = (format!("rbd_object_map.{}", image.info().id), OpKind::Read { offset: 0, len: 0 });
    let answer = io.operate(&name, vec![read.into()], Payload::none(), OpFlags::default()).await.unwrap();
    let bytes: Vec<u8> = answer.data.segments().iter().flat_map(|part| part.data().to_vec()).collect();
    let map = ObjectMap::decode(&mut Reader::new(&bytes)).unwrap();
    (0..map.objects()).filter(|object| map.get(*object) == EXISTS).collect()
}

#[test]
fn concurrent_first_writes_read_the_parent_once() {
    for seed in 0..40 {
        run(async {
            let pools = Pools::new(seed);
            let io = pools.client();
            let parent = disk(&io, "parent", 1, ALONE).await;
            parent.write(0, vec![200; OBJECT as usize].into()).await.unwrap();
            let image = clone_of(&io, parent, "clone").await;
            let before = pools.reads();
            try_join_all((0..32).map(|n| image.write(n * BLOCK, block(n as u8).slice(..512)))).await.unwrap();
            assert_eq!(pools.reads() - before, 1, "seed {seed}");
            for (n, written) in content(&image).await.chunks(BLOCK as usize).enumerate() {
                assert_eq!(written, [vec![n as u8; 512], vec![200; 3584]].concat(), "seed {seed}");
            }
        });
    }
}

#[test]
fn writes_and_discards_beside_a_flatten_lose_nothing() {
    for seed in 0..40 {
        run(async {
            let pools = Pools::new(seed);
            let io = pools.client();
            let parent = disk(&io, "parent", 4, ALONE).await;
            let mut expected = vec![200; 4 * OBJECT as usize];
            parent.write(0, expected.clone().into()).await.unwrap();
            let image = &clone_of(&io, parent, "clone").await;
            let change = |n: u64| async move {
                if n.is_multiple_of(3) {
                    image.discard(n * 8 * BLOCK, BLOCK).await
                } else {
                    image.write(n * 8 * BLOCK, block((n % 3) as u8)).await
                }
            };
            let (flattened, changed) =
                join(image.flatten(|_, _| {}), try_join_all((0..16).map(change))).await;
            flattened.and(changed).unwrap();
            for (n, part) in expected.chunks_mut(8 * BLOCK as usize).enumerate() {
                part[..BLOCK as usize].fill((n % 3) as u8);
            }
            assert!(content(image).await == expected, "seed {seed}");
        });
    }
}

#[test]
fn a_read_through_eight_clones_takes_one_request_and_a_hole_none() {
    run(async {
        let pools = Pools::new(1);
        let io = pools.client();
        let mut image = disk(&io, "0", 10, ALONE).await;
        for n in 0..8 {
            image.write(n * OBJECT, block(n as u8 + 1)).await.unwrap();
            image = clone_of(&io, image, &(n + 1).to_string()).await;
        }
        warm_up(&pools, &image, 9 * OBJECT).await;
        for (object, byte, requests) in [(0, 1, 1), (4, 5, 1), (7, 8, 1), (8, 0, 0)] {
            let before = pools.requests();
            assert_eq!(first_byte(&image, object * OBJECT).await.unwrap(), byte);
            pools.settle().await;
            assert_eq!(pools.requests() - before, requests, "object {object}");
        }
    });
}

/// Returns what a former owner reads where the next one has written into a hole.
fn read_by_former_owner(is_paused: bool, canary: Option<Canary>) -> Result<u8, ImageError> {
    Canary::set(canary);
    run(async {
        let pools = Pools::new(2);
        let io = pools.client();
        let former = disk(&io, "disk", 4, SHARED).await;
        former.write(0, block(1)).await.unwrap();
        warm_up(&pools, &former, OBJECT).await;
        if is_paused {
            pools.pause(&io);
        }
        let next = Image::open(&pools.client(), "disk", SHARED).await.unwrap();
        next.write(OBJECT, block(2)).await.unwrap();
        first_byte(&former, OBJECT).await
    })
}

#[test]
fn a_former_owner_does_not_trust_its_map() {
    assert_eq!(read_by_former_owner(false, None).unwrap(), 2);
    assert_eq!(read_by_former_owner(false, Some(Canary::MapOutlivesLock)).unwrap(), 0);
    let fenced = read_by_former_owner(true, None);
    assert!(matches!(fenced, Err(ImageError::Op(cairn_client::OpError::Blocklisted { .. }))), "{fenced:?}");
    assert_eq!(read_by_former_owner(true, Some(Canary::MapOutlivesLease)).unwrap(), 0);
}

#[test]
fn a_clone_reads_on_when_its_parent_was_flattened_with_its_snapshots() {
    run(async {
        let pools = Pools::new(3);
        pools.admit_rbd_clients();
        let io = pools.client();
        let oldest = disk(&io, "oldest", 2, ALONE).await;
        oldest.write(0, block(7)).await.unwrap();
        let image = clone_of(&io, clone_of(&io, oldest, "parent").await, "clone").await;
        let parent = Image::open(&io, "parent", ALONE).await.unwrap();
        parent.flatten(|_, _| {}).await.unwrap();
        let oldest = Image::open(&io, "oldest", ALONE).await.unwrap();
        oldest.remove_snapshot("base").await.unwrap();
        oldest.close().await.unwrap();
        remove(&io, "oldest", |_, _| {}).await.unwrap();
        assert_eq!(first_byte(&image, 0).await.unwrap(), 7);
    });
}

#[test]
fn first_writes_to_a_thin_image_share_the_changes_of_its_map() {
    run(async {
        let (pools, mut rng) = (Pools::new(4), Rng::new(4));
        let io = pools.client();
        // As many objects as 64 GiB have.
        let image = disk(&io, "disk", 16_384, ALONE).await;
        let mut written = BTreeSet::new();
        while written.len() < 500 {
            let object = rng.below(16_384);
            image.write(object * OBJECT, block(1)).await.unwrap();
            written.insert(object);
        }
        let updates = pools.calls("object_map_update");
        println!("{updates} changes of the map");
        assert!(updates <= 64, "{updates}");
        assert!(stored_marks(&io, &image).await.is_superset(&written));

        let hole = (0..).find(|object| !written.contains(object)).unwrap() * OBJECT;
        warm_up(&pools, &image, hole).await;
        let before = pools.requests();
        assert_eq!(first_byte(&image, hole).await.unwrap(), 0);
        assert_eq!(pools.requests(), before);
        image.close().await.unwrap();
        assert_eq!(stored_marks(&io, &image).await, written);
    });
}

/// Returns whether the stored map had each change at each moment, at which its owner could have died.
fn marks_suffice(seed: u64, canary: Option<Canary>) -> bool {
    Canary::set(canary);
    run(async {
        let (pools, mut rng) = (Pools::new(seed), Rng::new(seed));
        let io = pools.client();
        let image = disk(&io, "disk", 700, SHARED).await;
        let mut changed = BTreeSet::new();
        for step in 0..200 {
            match rng.below(40) {
                0 => {
                    image.create_snapshot(&step.to_string()).await.unwrap();
                    changed.clear();
                }
                1 => image.release_lock().await.unwrap(),
                2 => image.resize(image.size() + rng.below(300) * OBJECT, false).await.unwrap(),
                _ => {
                    let object = rng.below(image.size() / OBJECT);
                    image.write(object * OBJECT, block(1)).await.unwrap();
                    changed.insert(object);
                }
            }
            if !stored_marks(&io, &image).await.is_superset(&changed) {
                return false;
            }
        }
        true
    })
}

#[test]
fn the_stored_map_never_names_too_few_objects() {
    for seed in cairn_core::kit::seeds::range(0..10) {
        assert!(marks_suffice(seed, None), "seed {seed}");
    }
    assert!(!(0..10).all(|seed| marks_suffice(seed, Some(Canary::AheadOutlivesMap))));
}
