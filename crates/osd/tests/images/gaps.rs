//! Clones that copy only parts of their objects.

use super::{ALONE, BLOCK, SHARED, block, content, run};
use crate::images::model::Clients;
use crate::images::pool::{MemPool, Pools};
use cairn_client::image::*;
use cairn_client::{At, Canary, ObjectIo};
use cairn_core::kit::{Rng, seeds};
use cairn_wire::ceph::Writer;
use cairn_wire::op::{Op, OpFlags, OpKind};
use cairn_wire::rbd::gaps::{FILL, Fill, Parts};
use cairn_wire::{ErrorCode, Payload, Segment};
use futures_util::future::{Either, select};
use std::pin::pin;

/// Makes the image `clone`, of a parent without a block of zeros. Returns the content.
async fn cloned(io: &MemPool, size: u64, order: u8) -> Vec<u8> {
    create(io, "parent", CreateOptions { size, order }).await.unwrap();
    let parent = Image::open(io, "parent", ALONE).await.unwrap();
    let data: Vec<u8> = (0..size).map(|at| (at / 512 % 251) as u8 + 1).collect();
    parent.write(0, data.clone().into()).await.unwrap();
    parent.create_snapshot("base").await.unwrap();
    parent.close().await.unwrap();
    clone(io, "parent", "base", io, "clone").await.unwrap();
    data
}

async fn scatter(image: &Image<MemPool>, data: &mut [u8], rng: &mut Rng) {
    let (at, byte) = (rng.below(data.len() as u64 / 512) as usize * 512, rng.below(256) as u8);
    image.write(at as u64, vec![byte; 512].into()).await.unwrap();
    data[at..at + 512].fill(byte);
}

async fn send(
    io: &MemPool,
    object: &str,
    at: At,
    ops: Vec<OpKind>,
    data: Payload,
) -> Result<Vec<u8>, ErrorCode> {
    let ops = ops.into_iter().map(Op::from).collect();
    let answer = io.operate_at(object, at, ops, data, OpFlags::default()).await;
    let answer = answer.map_err(|error| error.code().expect("an answer of the OSD"))?;
    Ok(answer.data.segments().iter().flat_map(|part| part.data().to_vec()).collect())
}

/// A version of an image as librbd reads it: only a missing object shows the parent.
async fn as_librbd_reads(
    io: &MemPool,
    image: &Image<MemPool>,
    at: At,
    parent: &[u8],
) -> Result<Vec<u8>, ErrorCode> {
    let (info, mut all) = (image.info(), Vec::new());
    for (n, inherited) in parent.chunks(1 << info.order).enumerate() {
        let (name, len) = (format!("rbd_data.{}.{n:016x}", info.id), inherited.len());
        let read = vec![OpKind::Read { offset: 0, len: len as u64 }];
        let mut own = match send(io, &name, at.clone(), read, Payload::none()).await {
            Err(ErrorCode::NOENT) => inherited.to_vec(),
            own => own?,
        };
        own.resize(len, 0);
        all.extend(own);
    }
    Ok(all)
}

#[test]
fn a_first_write_copies_only_the_rest_of_its_blocks() {
    run(async {
        let pools = Pools::new(1);
        let io = pools.client();
        let mut data = cloned(&io, 8 << 20, 22).await;
        let image = Image::open(&io, "clone", ALONE).await.unwrap();
        image.acquire_lock().await.unwrap();
        for (at, len, sent, reads) in [
            (1 << 20, 4096, 4096, 0),
            ((1 << 20) + 8192, 4096, 4096, 0),
            ((1 << 20) + 512, 512, 512, 0),
            ((1 << 20) + 4608, 512, 4096, 1),
            ((5 << 20) + 512, 65_536, 69_632, 1),
        ] {
            let before = (pools.written(), pools.reads());
            image.write(at as u64, vec![0xfe; len].into()).await.unwrap();
            data[at..at + len].fill(0xfe);
            assert_eq!((pools.written() - before.0, pools.reads() - before.1), (sent, reads), "at {at}");
        }
        assert!(content(&image).await == data);
        let other = Image::open(&pools.client(), "clone", OpenMode::ReadOnly).await.unwrap();
        assert!(content(&other).await == data);
    });
}

#[test]
fn a_write_of_whole_blocks_takes_one_request_whatever_its_client_knows() {
    run(async {
        let pools = Pools::new(5);
        let mut data = cloned(&pools.client(), 64 * BLOCK, 18).await;
        for n in 0..3 {
            let image = Image::open(&pools.client(), "clone", ALONE).await.unwrap();
            image.write(n * BLOCK, block(9)).await.unwrap();
            pools.settle().await;
            let before = pools.requests();
            image.write((10 + n) * BLOCK, block(9)).await.unwrap();
            image.discard((20 + n) * BLOCK, BLOCK).await.unwrap();
            assert_eq!(pools.requests() - before, 2);
            for (number, byte) in [(n, 9), (10 + n, 9), (20 + n, 0)] {
                data[(number * BLOCK) as usize..][..BLOCK as usize].fill(byte);
            }
            assert!(content(&image).await == data);
            image.close().await.unwrap();
        }
    });
}

#[test]
fn an_object_with_512_gaps_is_flattened_and_completed() {
    for flattens in [true, false] {
        run(async {
            let pools = Pools::new(6);
            let io = pools.client();
            let parent = cloned(&io, 4 << 20, 22).await;
            let (image, mut data) = (Image::open(&io, "clone", SHARED).await.unwrap(), parent.clone());
            for at in (0..4 << 20).step_by(2 * BLOCK as usize) {
                image.write(at as u64, block(0xfe)).await.unwrap();
                data[at..at + BLOCK as usize].fill(0xfe);
            }
            assert!(content(&image).await == data);
            if flattens {
                image.flatten(|_, _| {}).await.unwrap();
            } else {
                image.create_snapshot("kept").await.unwrap();
                image.write(0, block(0xfe)).await.unwrap();
                pools.admit_rbd_clients();
                assert!(complete_clones(&io, |_| {}).await.unwrap().is_empty());
            }
            assert!(as_librbd_reads(&io, &image, At::Head, &parent).await == Ok(data));
        });
    }
}

#[test]
fn a_reader_of_a_clone_checks_its_header_once_for_each_read_of_the_parent() {
    run(async {
        let pools = Pools::new(7);
        let data = cloned(&pools.client(), 64 * BLOCK, 17).await;
        let reader = Image::open(&pools.client(), "clone", OpenMode::ReadOnly).await.unwrap();
        reader.read(0, BLOCK).await.unwrap();
        let before = pools.requests();
        assert!(Piece::concat(reader.read(0, BLOCK).await.unwrap()) == data[..BLOCK as usize]);
        // The clone's object, its header and the parent's object.
        assert_eq!(pools.requests() - before, 3);

        let owner = Image::open(&pools.client(), "clone", ALONE).await.unwrap();
        owner.flatten(|_, _| {}).await.unwrap();
        owner.discard(0, 32 * BLOCK).await.unwrap();
        assert!(Piece::concat(reader.read(0, BLOCK).await.unwrap()) == [0; BLOCK as usize]);
    });
}

/// Returns whether a flattened clone has kept its content.
fn flatten_keeps_content(canary: Option<Canary>) -> bool {
    Canary::set(canary);
    run(async {
        let io = Pools::new(2).client();
        let mut data = cloned(&io, 64 * BLOCK, 17).await;
        let image = Image::open(&io, "clone", ALONE).await.unwrap();
        scatter(&image, &mut data, &mut Rng::new(2)).await;
        image.flatten(|_, _| {}).await.unwrap();
        image.read(0, image.size()).await.is_ok_and(|pieces| Piece::concat(pieces) == data)
    })
}

#[test]
fn a_flatten_fills_half_copied_objects() {
    assert!(flatten_keeps_content(None));
    assert!(!flatten_keeps_content(Some(Canary::FlattenLeavesGaps)));
}

#[test]
fn completion_gives_rbd_clients_each_version_whole_beside_a_writer_and_after_kills() {
    for seed in seeds::range(0..20) {
        run(async {
            let (pools, mut rng) = (Pools::new(seed), Rng::new(seed));
            let io = pools.client();
            let parent = cloned(&io, 96 * BLOCK, 17).await;
            let image = Image::open(&io, "clone", SHARED).await.unwrap();
            let (mut data, mut versions) = (parent.clone(), Vec::new());
            for n in 0..4 {
                for _ in 0..=rng.below(4) {
                    scatter(&image, &mut data, &mut rng).await;
                }
                image.create_snapshot(&n.to_string()).await.unwrap();
                versions.push(data.clone());
            }
            assert_eq!(as_librbd_reads(&io, &image, At::Head, &parent).await, Err(ErrorCode::REMOTE));

            pools.admit_rbd_clients();
            let dying = pools.client();
            dying.die_after(rng.below(80));
            if let Either::Right(_) =
                select(pin!(complete_clones(&dying, |_| {})), pin!(pools.death(&dying))).await
            {
                pools.settle().await;
            }
            let writes = async {
                for _ in 0..5 {
                    scatter(&image, &mut data, &mut rng).await;
                }
            };
            let (failed, ()) =
                futures_util::future::join(complete_clones(&pools.client(), |_| {}), writes).await;
            assert!(failed.unwrap().is_empty(), "seed {seed}");

            let image = Image::open(&io, "clone", OpenMode::ReadOnly).await.unwrap();
            assert_eq!(image.info().features & FEATURE_PARTIAL_COPY_UP, 0, "seed {seed}");
            assert!(as_librbd_reads(&io, &image, At::Head, &parent).await == Ok(data), "seed {seed}");
            for (snap, data) in snapshots(&io, "clone").await.unwrap().iter().zip(versions) {
                assert!(
                    as_librbd_reads(&io, &image, At::Snap(snap.id), &parent).await == Ok(data),
                    "seed {seed}"
                );
            }
        });
    }
}

#[test]
fn a_clone_that_is_made_while_the_ceph_protocol_is_enabled_opens_for_its_clients() {
    for requests in 0..30 {
        run(async {
            let pools = Pools::new(requests);
            let io = pools.client();
            cloned(&io, BLOCK, 12).await;
            let (before, is_cloned) = (pools.requests(), std::cell::Cell::new(false));
            let cloning = async {
                clone(&io, "parent", "base", &io, "late").await.unwrap();
                is_cloned.set(true);
            };
            let enabling = async {
                while pools.requests() < before + requests && !is_cloned.get() {
                    tokio::task::yield_now().await;
                }
                pools.admit_rbd_clients();
                complete_clones(&pools.client(), |_| {}).await.unwrap();
            };
            futures_util::future::join(cloning, enabling).await;
            assert_eq!(info(&io, "late").await.unwrap().features & FEATURE_PARTIAL_COPY_UP, 0, "{requests}");
        });
    }
}

#[test]
fn fifty_snapshots_share_the_blocks_that_completion_copies() {
    run(async {
        let (pools, mut rng) = (Pools::new(3), Rng::new(3));
        let io = pools.client();
        let mut data = cloned(&io, 1 << 20, 20).await;
        let image = Image::open(&io, "clone", SHARED).await.unwrap();
        for n in 0..50 {
            scatter(&image, &mut data, &mut rng).await;
            image.create_snapshot(&n.to_string()).await.unwrap();
        }
        pools.admit_rbd_clients();
        let (before, estimate) = (pools.written(), completion_bytes(&io).await.unwrap());
        assert!(complete_clones(&io, |_| {}).await.unwrap().is_empty());
        assert_eq!((pools.written() - before, estimate), ((1 << 20) - BLOCK, (1 << 20) - BLOCK));
        assert_eq!(completion_bytes(&io).await.unwrap(), 0);
        assert!(content(&image).await == data);
    });
}

#[test]
fn a_snapshot_allows_no_change_but_that_of_its_gaps() {
    run(async {
        let io = Pools::new(4).client();
        cloned(&io, 2 * BLOCK, 13).await;
        let image = Image::open(&io, "clone", ALONE).await.unwrap();
        image.write(0, block(1)).await.unwrap();
        image.create_snapshot("kept").await.unwrap();
        image.write(0, block(2)).await.unwrap();
        let name = format!("rbd_data.{}.{:016x}", image.info().id, 0);
        let at = At::Snap(snapshots(&io, "clone").await.unwrap()[0].id);
        let fill = |part: u64| {
            let mut input = Writer::default();
            Fill { parts: Parts::all(13).within(part * BLOCK..(part + 1) * BLOCK), like: None }
                .encode(&mut input);
            OpKind::Call { class: "cairn".into(), method: FILL.into(), input: input.finish() }
        };
        let write = |offset| OpKind::Write { offset, len: BLOCK };
        for (ops, offset, code) in [
            (vec![write(BLOCK)], BLOCK, ErrorCode::ROFS),
            (vec![fill(0), write(0)], 0, ErrorCode::EXIST),
            (vec![fill(1), write(0)], 0, ErrorCode::ROFS),
            (vec![fill(1), write(BLOCK), OpKind::Truncate { size: 0 }], BLOCK, ErrorCode::ROFS),
        ] {
            let mut data = Payload::none();
            Segment::new(offset, block(3)).into_iter().for_each(|segment| data.push(segment));
            assert_eq!(send(&io, &name, at.clone(), ops, data).await, Err(code));
        }
        let read = vec![OpKind::Read { offset: 0, len: BLOCK }];
        assert_eq!(send(&io, &name, at, read, Payload::none()).await.unwrap(), block(1));
    });
}
