//! A copy is its image at one moment, with its metadata.

use crate::images::dependants::fill;
use crate::images::pool::{MemPool, Pools};
use crate::images::{ALONE, BLOCK, SMALL, block, run, streams, until_death};
use cairn_client::image::*;
use cairn_mon_api::schedules::snapshot_name;
use cairn_types::{PoolId, Timestamp};

/// An image with a 2 in each byte, and a 1 at snapshot `a`.
async fn disk(seed: u64) -> (Pools, MemPool) {
    let pools = Pools::new(seed);
    let io = pools.client();
    create(&io, "disk", SMALL).await.unwrap();
    fill(&io, "disk", 1, "a").await;
    let disk = Image::open(&io, "disk", ALONE).await.unwrap();
    disk.write(0, vec![2; SMALL.size as usize].into()).await.unwrap();
    disk.close().await.unwrap();
    (pools, io)
}

async fn names(io: &MemPool, image: &str) -> Vec<String> {
    snapshots(io, image).await.unwrap().into_iter().map(|snap| snap.name).collect()
}

/// Returns the outcome, and what has left before it.
async fn raw(moment: &Moment<MemPool>) -> (Result<(), ImageError>, Vec<u8>) {
    let mut pipe = Pipe::new(Vec::new());
    (export(moment.image(), &mut pipe, &|_| {}).await, pipe.into_inner())
}

#[test]
fn each_format_has_the_moment_and_not_its_snapshot() {
    run(async {
        let (pools, io) = disk(1).await;
        let writer = Image::open(&pools.client(), "disk", ALONE).await.unwrap();
        writer.acquire_lock().await.unwrap();
        let moment = Moment::open(&io, "disk", None).await.unwrap();
        let other = Moment::open(&pools.client(), "disk", None).await.unwrap();
        writer.write(BLOCK, block(3)).await.unwrap();
        writer.create_snapshot("later").await.unwrap();
        let then = vec![2; SMALL.size as usize];
        assert!(raw(&moment).await == (Ok(()), then.clone()));

        let (mut whole, mut diff) = (Vec::new(), Vec::new());
        export_moment(&other, &mut whole, &|_| {}).await.unwrap();
        export_diff(&other.compare(Some("a")).await.unwrap(), &mut diff, &|_| {}).await.unwrap();
        streams::import_image(&io, "whole", &whole).await.unwrap();
        create(&io, "changes", SMALL).await.unwrap();
        streams::import(&io, "changes", &streams::export(&io, "disk", None, Some("a")).await).await.unwrap();
        streams::import(&io, "changes", &diff).await.unwrap();
        for copy in ["whole", "changes"] {
            assert!(streams::now(&io, copy).await == then, "{copy}");
            assert_eq!(names(&io, copy).await, ["a"]);
        }
        moment.close().await.unwrap();
        other.close().await.unwrap();
        assert_eq!(names(&io, "disk").await, ["a", "later"]);
    });
}

#[test]
fn a_reader_without_a_snapshot_is_refused_beside_a_writer_and_fails_after_a_write() {
    run(async {
        let (pools, io) = disk(1).await;
        let reader = pools.client().only_reading(PoolId(1));
        let writer = Image::open(&io, "disk", ALONE).await.unwrap();
        writer.discard(0, SMALL.size / 2).await.unwrap();
        assert!(matches!(Moment::open(&reader, "disk", None).await, Err(ImageError::HasWriter { .. })));
        // Into an object that did not exist, and into one that did.
        for offset in [0, SMALL.size - BLOCK] {
            writer.release_lock().await.unwrap();
            let moment = Moment::open(&reader, "disk", None).await.unwrap();
            writer.create_snapshot(&format!("at {offset}")).await.unwrap();
            assert!(raw(&moment).await == (Ok(()), streams::now(&io, "disk").await));
            let comparison = moment.compare(Some("a")).await.unwrap();
            writer.write(offset, block(3)).await.unwrap();
            let (outcome, bytes) = raw(&moment).await;
            assert!(matches!(outcome, Err(ImageError::Written { .. })), "{outcome:?}");
            assert!((bytes.len() as u64) < SMALL.size);
            let error = export_diff(&comparison, Vec::new(), &|_| {}).await.unwrap_err();
            assert!(error.to_string().contains("was written while it was copied"), "{error}");
        }
    });
}

#[test]
fn the_snapshot_of_a_killed_copy_is_removed_and_that_of_a_living_one_stays() {
    let mut left = 0;
    for requests in (0..120).step_by(5) {
        run(async {
            let (pools, io) = disk(requests).await;
            let (living, dying) =
                (Moment::open(&pools.client(), "disk", None).await.unwrap(), pools.client());
            let copier = dying.clone();
            let copy =
                async move { Moment::open(&copier, "disk", None).await.unwrap().close().await.unwrap() };
            until_death(&dying, requests, copy).await;
            left += names(&io, "disk").await.len() - 2;
            remove_abandoned_snapshots(&io).await.unwrap();
            assert_eq!(names(&io, "disk").await.len(), 2, "{requests}");
            assert_eq!(raw(&living).await.0, Ok(()));
        });
    }
    assert!(left > 0);
}

#[test]
fn the_snapshot_of_a_copy_goes_with_its_image() {
    run(async {
        let pools = Pools::new(1);
        let io = pools.client();
        create(&io, "disk", SMALL).await.unwrap();
        let moment = Moment::open(&pools.client(), "disk", None).await.unwrap();
        remove(&io, "disk", |_, _| {}).await.unwrap();
        assert!(raw(&moment).await.0.is_err());
        moment.close().await.unwrap();
        assert_eq!(pools.objects(), ["rbd_directory"]);
    });
}

#[test]
fn every_copy_gets_the_metadata_and_a_mirror_follows_them() {
    run(async {
        let ((_pools, io), there) = (disk(1).await, Pools::new(2).client());
        let of =
            async |io: &MemPool, name: &str| metadata(io, &id_of(io, name).await.unwrap()).await.unwrap();
        let mut wanted: Metadata = (0..1_100).map(|n| (format!("key{n}"), vec![n as u8; n % 3])).collect();
        wanted.insert("long".into(), vec![0xff; 64 << 10]);
        let id = id_of(&io, "disk").await.unwrap();
        set_metadata(&io, &id, &wanted).await.unwrap();

        clone(&io, "disk", "a", &io, "clone").await.unwrap();
        let to = begin(&io, "copy", SMALL).await.unwrap();
        copy(&Image::open_snapshot(&io, "disk", "a").await.unwrap(), &to, &|_| {}).await.unwrap();
        to.finish().await.unwrap();
        let mut stream = Vec::new();
        export_image(&io, "disk", &mut stream, &|_| {}).await.unwrap();
        assert_eq!(
            image_stream_len(&[&stream[..], b"more"].concat()[..]).await.unwrap(),
            stream.len() as u64
        );
        streams::import_image(&io, "imported", &stream).await.unwrap();
        for name in ["clone", "copy", "imported"] {
            assert!(of(&io, name).await == wanted, "{name}");
        }

        for second in [1, 2] {
            let snap = &snapshot_name(Timestamp(second * 1_000), Some(1));
            fill(&io, "disk", 3, snap).await;
            let shipment =
                Shipment { io: &io, image: "disk", snap, source: "a", is_last: false, note_interval: BLOCK };
            send(&shipment, &there, &|_| {}).await.unwrap();
            assert!(of(&there, "disk").await == wanted);
            wanted = [("key1".to_owned(), b"other".to_vec())].into();
            set_metadata(&io, &id, &wanted).await.unwrap();
        }
        let mirror = Moment::open(&there, "disk", None).await.unwrap();
        assert!(raw(&mirror).await == (Ok(()), vec![3; SMALL.size as usize]));
        export_moment(&mirror, Vec::new(), &|_| {}).await.unwrap();
        assert_eq!(names(&there, "disk").await.len(), 2);
    });
}
