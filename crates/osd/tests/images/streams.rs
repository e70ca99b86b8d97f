//! Streams in RBD's formats. Those in `data` are from the real `rbd`; `record.py` there makes them.

use crate::images::dependants::fill;
use crate::images::pool::{MemPool, Pools};
use crate::images::{ALONE, BLOCK, SHARED, block, content, run, until_death};
use cairn_client::ObjectIo;
use cairn_client::image::*;
use cairn_core::kit::Rng;
use cairn_types::PoolId;
use cairn_wire::Payload;
use cairn_wire::op::{OpFlags, OpKind};
use futures_util::TryStreamExt;
use std::io::Cursor;

const ONE: &[u8] = include_bytes!("data/one.diff");
const ONE_TWO: &[u8] = include_bytes!("data/one-two.diff");
const TWO_THREE: &[u8] = include_bytes!("data/two-three.diff");
const THREE_NOW: &[u8] = include_bytes!("data/three-now.diff");
const ONE_THREE: &[u8] = include_bytes!("data/one-three.diff");
const IMAGE: &[u8] = include_bytes!("data/disk.image");

fn quiet(_: u64) {}

/// Content of the recorded image at its snapshots one, two and three, and now.
fn states() -> [Vec<u8>; 4] {
    let mut disk = vec![0; 30_011];
    disk[..700].fill(b'a');
    disk[8_092..8_392].fill(b'b');
    disk[30_000..].fill(b'c');
    let one = disk.clone();
    disk[1_000..1_100].fill(b'd');
    disk[8_192..12_288].fill(0);
    disk[20_000..20_900].fill(b'e');
    let two = disk.clone();
    disk.truncate(15_000);
    disk[14_500..].fill(b'f');
    disk.resize(40_001, 0);
    let three = disk.clone();
    disk[39_990..].fill(b'g');
    disk[..4_096].fill(0);
    [one, two, three, disk]
}

pub async fn at_snapshot(io: &MemPool, name: &str, snap: &str) -> Vec<u8> {
    content(&Image::open_snapshot(io, name, snap).await.unwrap()).await
}

pub async fn now(io: &MemPool, name: &str) -> Vec<u8> {
    content(&Image::open(io, name, OpenMode::ReadOnly).await.unwrap()).await
}

pub async fn import(io: &MemPool, name: &str, diff: &[u8]) -> Result<DiffHeader, StreamError> {
    let image = Image::open(io, name, ALONE).await.unwrap();
    let imported = import_diff(&image, diff, &quiet).await;
    image.close().await.unwrap();
    imported
}

pub async fn force(io: &MemPool, name: &str, diff: &[u8]) -> Result<DiffHeader, StreamError> {
    let image = Image::open(io, name, ALONE).await.unwrap();
    let imported = force_diff(&image, diff, &quiet).await;
    image.close().await.unwrap();
    imported
}

pub async fn export(io: &MemPool, name: &str, from: Option<&str>, at: Option<&str>) -> Vec<u8> {
    let mut diff = Vec::new();
    let comparison = Comparison::open(io, name, from, at).await.unwrap();
    export_diff(&comparison, &mut diff, &quiet).await.unwrap();
    let header = check_diff(&mut Cursor::new(&diff)).await.unwrap();
    assert_eq!((header.from.as_deref(), header.to.as_deref()), (from, at));
    diff
}

pub async fn import_image(io: &MemPool, name: &str, stream: &[u8]) -> Result<(), StreamError> {
    let reader = ImageReader::begin(stream).await?;
    let image = begin(io, name, CreateOptions { size: reader.size(), order: reader.order }).await?;
    let filled = match reader.fill(&image, &quiet).await {
        Ok(()) => image.finish().await.map_err(StreamError::from),
        Err(error) => Err(error),
    };
    image.close().await?;
    filled
}

#[test]
fn diffs_of_the_real_rbd_make_the_same_image() {
    run(async {
        let io = Pools::new(1).client();
        let [one, two, three, last] = states();
        create(&io, "disk", CreateOptions { size: 1, order: 13 }).await.unwrap();
        for diff in [ONE, ONE_TWO, TWO_THREE, THREE_NOW] {
            check_diff(&mut Cursor::new(diff)).await.unwrap();
            import(&io, "disk", diff).await.unwrap();
        }
        for (snap, then) in [("one", &one), ("two", &two), ("three", &three)] {
            assert!(at_snapshot(&io, "disk", snap).await == *then, "{snap}");
        }
        assert!(now(&io, "disk").await == last);

        // Two diffs that `rbd` merged, and the same ones merged here.
        create(&io, "other", CreateOptions { size: 50_000, order: 22 }).await.unwrap();
        let other = Image::open(&io, "other", SHARED).await.unwrap();
        other.write(0, vec![9; 50_000].into()).await.unwrap();
        other.close().await.unwrap();
        assert!(matches!(import(&io, "other", ONE).await, Err(StreamError::WouldReplace { .. })));
        assert!(now(&io, "other").await == [9; 50_000]);
        force(&io, "other", ONE).await.unwrap();
        assert!(now(&io, "other").await == one, "nothing is left of what the image had");
        import(&io, "other", ONE_THREE).await.unwrap();
        assert!(now(&io, "other").await == three);
        let mut merged = Vec::new();
        merge_diffs(ONE_TWO, TWO_THREE, &mut merged).await.unwrap();
        assert!(merged == ONE_THREE);
    });
}

#[test]
fn an_image_of_the_real_rbd_keeps_its_snapshots() {
    run(async {
        let pools = Pools::new(1);
        let io = pools.client();
        import_image(&io, "disk", IMAGE).await.unwrap();
        let [one, two, three, last] = states();
        let snaps = snapshots(&io, "disk").await.unwrap();
        let listed: Vec<_> =
            snaps.iter().map(|snap| (snap.name.as_str(), snap.size, snap.protection)).collect();
        assert_eq!(listed, [("one", 30_011, 0), ("two", 30_011, PROTECTED), ("three", 40_001, 0)]);
        for (snap, then) in [("one", &one), ("two", &two), ("three", &three)] {
            assert!(at_snapshot(&io, "disk", snap).await == *then, "{snap}");
        }
        assert!(now(&io, "disk").await == last);
        assert_eq!(info(&io, "disk").await.unwrap().order, 12);

        // Ours begins with the same bytes, but for the features.
        let mut ours = Vec::new();
        export_image(&io, "disk", &mut ours, &quiet).await.unwrap();
        let features = 13 + 17 + 9;
        ours[features] = IMAGE[features];
        // Ceph 16 writes a wrong length after the name of the first snapshot.
        let first_snap = IMAGE.windows(4).position(|part| part == b"onep").unwrap() + 4;
        assert_eq!(ours[..first_snap], IMAGE[..first_snap]);
        import_image(&io, "copy", &ours).await.unwrap();
        assert!(at_snapshot(&io, "copy", "two").await == two);
        assert!(now(&io, "copy").await == last);
    });
}

#[test]
fn a_diff_has_the_bytes_of_rbd() {
    run(async {
        let io = Pools::new(1).client();
        create(&io, "disk", CreateOptions { size: 3 * BLOCK + 5, order: 12 }).await.unwrap();
        let disk = Image::open(&io, "disk", SHARED).await.unwrap();
        disk.write(0, block(1)).await.unwrap();
        disk.create_snapshot("a").await.unwrap();
        disk.discard(0, BLOCK).await.unwrap();
        disk.write(3 * BLOCK + 3, vec![7; 2].into()).await.unwrap();
        disk.create_snapshot("b").await.unwrap();
        disk.close().await.unwrap();
        let origin = |snap: Snapshot| format!("/{}.{:x}.{:x}", disk.info().id, snap.id.0, snap.created.0);
        let origins: String = snapshots(&io, "disk").await.unwrap().into_iter().map(origin).collect();
        let golden = [
            &b"rbd diff v1\nf\x01\0\0\0at"[..],
            // RBD takes the second name of the end.
            &(5 + origins.len() as u32).to_le_bytes(),
            b"cairn",
            origins.as_bytes(),
            &b"t\x01\0\0\0bs\x05\x30\0\0\0\0\0\0"[..],
            b"z\0\0\0\0\0\0\0\0\0\x10\0\0\0\0\0\0",
            b"w\0\x30\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\0\0\0\x07\x07e",
        ];
        assert_eq!(export(&io, "disk", Some("a"), Some("b")).await, golden.concat());
        let comparison = Comparison::open(&io, "disk", Some("a"), None).await.unwrap();
        let changes: Vec<Change> = comparison.changes().try_collect().await.unwrap();
        let change = |offset, len, has_data| Change { offset, len, has_data };
        assert_eq!(changes, [change(0, BLOCK, false), change(3 * BLOCK, 5, true)]);
        let error = Comparison::open(&io, "disk", Some("b"), Some("a")).await.err().unwrap();
        assert_eq!(error.to_string(), "snapshot 'vms/disk@b' is not older than 'a'");

        let used: Vec<_> = usage(&io, "disk", |_, _| {}).await.unwrap();
        let used: Vec<_> = used.iter().map(|usage| (usage.snap.as_deref(), usage.used)).collect();
        assert_eq!(used, [(Some("a"), BLOCK), (Some("b"), 5), (None, 0)]);
    });
}

/// Changes an image at random.
pub async fn change(rng: &mut Rng, disk: &Image<MemPool>) {
    let size = disk.size();
    let align = [1, BLOCK, 2 * BLOCK][rng.below(3) as usize];
    let at = rng.below(size) / align * align;
    let len = rng.between(1, 5 * BLOCK).next_multiple_of(align).min(size - at);
    match rng.below(10) {
        0..=5 => disk.write(at, vec![rng.between(0, 255) as u8; len as usize].into()).await.unwrap(),
        6 | 7 => disk.discard(at, len).await.unwrap(),
        _ => disk.resize(rng.between(1, 20 * BLOCK), true).await.unwrap(),
    }
}

/// The source may be a clone, be flattened, and be rolled back.
#[test]
fn a_chain_of_diffs_makes_the_same_image() {
    for seed in 0..60 {
        println!("seed {seed}");
        run(async {
            let mut rng = Rng::new(seed);
            let pools = Pools::new(seed);
            let io = pools.client();
            let away = io.in_pool(PoolId(2)).unwrap();
            let options = CreateOptions { size: 16 * BLOCK, order: rng.between(12, 14) as u8 };
            create(&io, "disk", options).await.unwrap();
            if rng.one_in(2) {
                let base = Image::open(&io, "disk", SHARED).await.unwrap();
                for _ in 0..6 {
                    change(&mut rng, &base).await;
                }
                base.create_snapshot("s").await.unwrap();
                base.close().await.unwrap();
                rename(&io, "disk", "base").await.unwrap();
                clone(&io, "base", "s", &io, "disk").await.unwrap();
            }
            let mut states = Vec::new();
            for n in 0..6 {
                let disk = Image::open(&io, "disk", SHARED).await.unwrap();
                for _ in 0..rng.below(6) {
                    change(&mut rng, &disk).await;
                }
                let is_clone = disk.info().parent.is_some();
                if is_clone && rng.one_in(5) {
                    disk.flatten(|_, _| {}).await.unwrap();
                }
                disk.close().await.unwrap();
                if n > 0 && rng.one_in(4) {
                    rollback(&io, "disk", &format!("s{}", rng.below(n)), |_, _| {}).await.unwrap();
                }
                let disk = Image::open(&io, "disk", SHARED).await.unwrap();
                disk.create_snapshot(&format!("s{n}")).await.unwrap();
                states.push(content(&disk).await);
                disk.close().await.unwrap();
            }
            create(&away, "copy", CreateOptions { size: 1, order: 13 }).await.unwrap();
            create(&away, "merged", CreateOptions { size: 1, order: 13 }).await.unwrap();
            let mut all = export(&io, "disk", None, Some("s0")).await;
            import(&away, "copy", &all).await.unwrap();
            for n in 1..states.len() {
                let (from, at) = (format!("s{}", n - 1), format!("s{n}"));
                let diff = export(&io, "disk", Some(&from), Some(&at)).await;
                import(&away, "copy", &diff).await.unwrap();
                let mut merged = Vec::new();
                merge_diffs(&all[..], &diff[..], &mut merged).await.unwrap();
                all = merged;
            }
            import(&away, "merged", &all).await.unwrap();
            assert!(now(&away, "merged").await == *states.last().unwrap(), "merged");
            // Further apart, and to the present.
            let last = export(&io, "disk", Some("s1"), None).await;
            rollback(&away, "copy", "s1", |_, _| {}).await.unwrap();
            import(&away, "copy", &last).await.unwrap();
            assert!(now(&away, "copy").await == *states.last().unwrap(), "now");
            let mut whole = Vec::new();
            export_image(&io, "disk", &mut whole, &quiet).await.unwrap();
            import_image(&away, "whole", &whole).await.unwrap();
            for (n, state) in states.iter().enumerate() {
                assert!(at_snapshot(&away, "copy", &format!("s{n}")).await == *state, "s{n}");
                assert!(
                    at_snapshot(&away, "whole", &format!("s{n}")).await == *state,
                    "s{n} of the whole image"
                );
            }
            assert!(now(&away, "whole").await == *states.last().unwrap());
        });
    }
}

#[test]
fn an_interrupted_import_can_be_repeated() {
    for requests in 0..120 {
        run(async {
            let pools = Pools::new(requests);
            let io = pools.client();
            create(&io, "disk", CreateOptions { size: 1, order: 13 }).await.unwrap();
            import(&io, "disk", ONE).await.unwrap();
            let dying = pools.client();
            let other = dying.clone();
            until_death(&dying, requests, async move { _ = import(&other, "disk", ONE_TWO).await }).await;
            match import(&io, "disk", ONE_TWO).await {
                // It was complete already.
                Ok(_) | Err(StreamError::EndExists { .. }) => {}
                Err(error) => panic!("{error}"),
            }
            let [one, two, ..] = states();
            assert!(
                at_snapshot(&io, "disk", "one").await == one && at_snapshot(&io, "disk", "two").await == two
            );
            assert!(now(&io, "disk").await == two);

            // An image with its snapshots is there as a whole or not at all.
            let dying = pools.client();
            let other = dying.clone();
            let work = async move { import_image(&other, "whole", IMAGE).await.unwrap() };
            until_death(&dying, 3 * requests, work).await;
            match info(&io, "whole").await {
                Ok(_) => {}
                Err(ImageError::NotFound { .. } | ImageError::Unfinished { .. }) => {
                    import_image(&io, "whole", IMAGE).await.unwrap();
                }
                Err(error) => panic!("{error}"),
            }
            assert_eq!(snapshots(&io, "whole").await.unwrap().len(), 3);
            assert!(at_snapshot(&io, "whole", "two").await == two);
        });
    }
}

/// Replaces a part of a stream.
fn with(stream: &[u8], old: &[u8], new: &[u8]) -> Vec<u8> {
    let at = stream.windows(old.len()).position(|part| part == old).unwrap();
    [&stream[..at], new, &stream[at + old.len()..]].concat()
}

#[test]
fn a_diff_that_does_not_fit_changes_nothing() {
    run(async {
        let io = Pools::new(1).client();
        create(&io, "disk", CreateOptions { size: 1, order: 13 }).await.unwrap();
        let refused = async |diff: &[u8], why: &str| {
            let error = import(&io, "disk", diff).await.unwrap_err().to_string();
            assert_eq!(error, why);
        };
        refused(ONE_TWO, "image 'vms/disk' has no snapshot 'one', from which the diff starts").await;
        import(&io, "disk", ONE).await.unwrap();
        refused(ONE, "image 'vms/disk' already has snapshot 'one', with which the diff ends").await;
        let kind = "the stream is not a diff of `cairn image export-diff` or `rbd export-diff`";
        for other in [IMAGE, b"", b"raw disk with a boot sector"] {
            refused(other, kind).await;
        }
        let large = with(ONE_TWO, b"s;u\0\0\0\0", b"s;u\0\0\0\x7f");
        refused(
            &large,
            "invalid image size 139637976757563: must be 1 to 137438953472 bytes with objects of 8192 bytes",
        )
        .await;
        let larger = with(ONE_TWO, b"s;u\0\0\0\0\0\0", b"s;u\0\0\0\0\0\x7f");
        let why = "the image has 9151314442816877883 bytes: must be at most 140737488355328";
        refused(&larger, &format!("the stream is damaged at byte 38: {why}")).await;
        let long = with(ONE_TWO, b"t\x03\0\0\0two", b"t\x03\0\0\xfftwo");
        let why = "the name of a snapshot has 4278190083 bytes: must be at most 255";
        refused(&long, &format!("the stream is damaged at byte 25: {why}")).await;
        let slash = with(ONE_TWO, b"two", b"t/o");
        assert!(import(&io, "disk", &slash).await.unwrap_err().to_string().starts_with("invalid name"));
        assert!(now(&io, "disk").await == states()[0]);

        // A pipe shows its end too late.
        let cut = &ONE_TWO[..1000];
        let error = check_diff(&mut Cursor::new(cut)).await.unwrap_err();
        assert_eq!(error.to_string(), "the stream is incomplete: it ends before byte 4585");
        let advice = "image 'vms/disk' has a part of the changes: repeat the import with a complete diff";
        refused(cut, &format!("the stream is incomplete: it ends before byte 4584; {advice}")).await;
        import(&io, "disk", ONE_TWO).await.unwrap();
        assert!(now(&io, "disk").await == states()[1]);
        let error = merge_diffs(ONE, TWO_THREE, Vec::new()).await.unwrap_err().to_string();
        assert_eq!(
            error,
            "the second diff starts from snapshot 'two', but the first one ends with snapshot 'one'"
        );
    });
}

/// Whatever a stream says, it is imported or refused.
#[test]
fn a_damaged_stream_does_no_harm() {
    run(async {
        let pools = Pools::new(1);
        let io = pools.client();
        create(&io, "disk", CreateOptions { size: 1, order: 13 }).await.unwrap();
        import(&io, "disk", ONE).await.unwrap();
        let mut rng = Rng::new(5);
        for _ in 0..400 {
            // Only the first `end` bytes.
            let damaged = |rng: &mut Rng, stream: &[u8], end: usize| {
                let mut stream = stream.to_vec();
                for _ in 0..rng.between(1, 3) {
                    // Most of a stream is data.
                    let end = if rng.one_in(2) { 120 } else { end as u64 };
                    let at = rng.below(end) as usize;
                    stream[at] = [0, 1, 0x7f, 0xff, b'e', b'w', b'z'][rng.below(7) as usize];
                }
                stream
            };
            let diff = damaged(&mut rng, ONE_TWO, ONE_TWO.len());
            // An image that is that large would only take long.
            let is_small = |size: u64| size < 1 << 20;
            if check_diff(&mut Cursor::new(&diff)).await.is_ok_and(|header| is_small(header.size)) {
                let _ = import(&io, "disk", &diff).await;
                for snap in snapshots(&io, "disk").await.unwrap().into_iter().skip(1) {
                    let disk = Image::open(&io, "disk", SHARED).await.unwrap();
                    disk.remove_snapshot(&snap.name).await.unwrap();
                    disk.close().await.unwrap();
                }
            }
            let _ =
                merge_diffs(&diff[..], &damaged(&mut rng, TWO_THREE, TWO_THREE.len())[..], Vec::new()).await;
            let image = damaged(&mut rng, IMAGE, ONE.len());
            if ImageReader::begin(&image[..]).await.is_ok_and(|reader| is_small(reader.size())) {
                let _ = import_image(&io, "whole", &image).await;
                if let Ok(image) = Image::open(&io, "whole", SHARED).await {
                    for snap in snapshots(&io, "whole").await.unwrap() {
                        protect_snapshot(&io, "whole", &snap.name, false).await.unwrap();
                        image.remove_snapshot(&snap.name).await.unwrap();
                    }
                    image.close().await.unwrap();
                }
                match remove(&io, "whole", |_, _| {}).await {
                    Ok(()) | Err(ImageError::NotFound { .. }) => {}
                    Err(error) => panic!("{error}"),
                }
            }
        }
        assert!(at_snapshot(&io, "disk", "one").await == states()[0]);
    });
}

/// Everything else about the image still works.
#[test]
fn a_diff_names_the_block_that_no_disk_has() {
    run(async {
        let pools = Pools::new(1);
        let io = pools.client();
        create(&io, "disk", crate::images::SMALL).await.unwrap();
        let disk = Image::open(&io, "disk", SHARED).await.unwrap();
        for at in 0..6 {
            disk.write(at * BLOCK, block(1)).await.unwrap();
        }
        disk.create_snapshot("s").await.unwrap();
        for at in 2..4 {
            disk.write(at * BLOCK, block(2)).await.unwrap();
        }
        let objects = pools.objects();
        let object = objects.iter().find(|name| name.ends_with("0000000000000001")).unwrap();
        pools.lose(object, BLOCK as u32);
        let used: Vec<u64> = usage(&io, "disk", |_, _| {}).await.unwrap().iter().map(|of| of.used).collect();
        assert_eq!(used, [6 * BLOCK, 2 * BLOCK]);
        let comparison = Comparison::open(&io, "disk", Some("s"), None).await.unwrap();
        let changes: Vec<Change> = comparison.changes().try_collect().await.unwrap();
        assert_eq!(changes.iter().map(|change| change.len).sum::<u64>(), 2 * BLOCK);
        let error = export_diff(&comparison, &mut Vec::new(), &quiet).await.unwrap_err().to_string();
        assert!(error.contains("its 4096 bytes at offset 12288 any more"), "{error}");
        export(&io, "disk", None, Some("s")).await;
        disk.write(3 * BLOCK, block(3)).await.unwrap();
        export(&io, "disk", Some("s"), None).await;
    });
}

/// The diff names only what differs from its start, so any other change would stay.
#[test]
fn a_diff_is_refused_by_an_image_that_has_changed_since_its_start() {
    run(async {
        let io = Pools::new(1).client();
        create(&io, "copy", crate::images::SMALL).await.unwrap();
        import(&io, "copy", ONE).await.unwrap();
        let is_refused = async |diff| {
            let before = now(&io, "copy").await;
            let refused = import(&io, "copy", diff).await;
            matches!(refused, Err(StreamError::ChangedSinceStart { .. })) && now(&io, "copy").await == before
        };
        let write = async || {
            let image = Image::open(&io, "copy", ALONE).await.unwrap();
            image.write(0, block(0xee)).await.unwrap();
            image.close().await.unwrap();
        };
        let back = async || rollback(&io, "copy", "one", |_, _| {}).await.unwrap();

        // By another diff, and by a write.
        import(&io, "copy", ONE_TWO).await.unwrap();
        assert!(is_refused(ONE_THREE).await);
        back().await;
        write().await;
        assert!(is_refused(ONE_THREE).await);

        // A rollback removes the part of a diff, so later changes are not taken for it.
        back().await;
        import(&io, "copy", &ONE_THREE[..ONE_THREE.len() - 1]).await.unwrap_err();
        back().await;
        write().await;
        assert!(is_refused(ONE_THREE).await);

        back().await;
        import(&io, "copy", ONE_THREE).await.unwrap();
        assert!(at_snapshot(&io, "copy", "three").await == states()[2]);
    });
}

#[test]
fn an_image_with_a_part_of_a_diff_is_closed_and_keeps_nothing_of_that_part() {
    run(async {
        let io = Pools::new(1).client();
        for name in ["disk", "copy"] {
            create(&io, name, crate::images::SMALL).await.unwrap();
        }
        fill(&io, "disk", 1, "a").await;
        import(&io, "copy", &export(&io, "disk", None, Some("a")).await).await.unwrap();
        let unchanged = export(&io, "disk", Some("a"), None).await;
        fill(&io, "disk", 2, "b").await;
        let changed = export(&io, "disk", Some("a"), None).await;
        let early = Image::open(&io, "copy", SHARED).await.unwrap();
        import(&io, "copy", &changed[..changed.len() - 1]).await.unwrap_err();

        let closed = Some(ImageError::ImportedInPart { image: "vms/copy".into() });
        assert_eq!(Image::open(&io, "copy", OpenMode::ReadOnly).await.err(), closed);
        for image in [early, Image::open(&io, "copy", SHARED).await.unwrap()] {
            assert_eq!(image.write(0, block(9)).await.err(), closed);
            assert_eq!(image.acquire_lock().await.err(), closed);
            image.close().await.unwrap();
        }
        // It has the same names and size.
        import(&io, "copy", &unchanged).await.unwrap();
        assert!(now(&io, "copy").await.iter().all(|byte| *byte == 1));
    });
}

/// A VM may have used such an image for months.
#[test]
fn the_note_of_an_import_at_level_1_closes_nothing_and_excuses_no_change() {
    run(async {
        let io = Pools::new(1).client();
        create(&io, "copy", crate::images::SMALL).await.unwrap();
        import(&io, "copy", ONE).await.unwrap();
        let note = b"\x03\0\0\0one\x03\0\0\0two;u\0\0\0\0\0\0".as_slice();
        let set = OpKind::OmapSet { entries: vec![("cairn.import".into(), note.into())].into() };
        let header = format!("rbd_header.{}", id_of(&io, "copy").await.unwrap());
        io.operate(&header, vec![set.into()], Payload::none(), OpFlags::default()).await.unwrap();
        fill(&io, "copy", 7, "used").await;
        let refused = import(&io, "copy", ONE_TWO).await;
        assert!(matches!(refused, Err(StreamError::ChangedSinceStart { .. })), "{refused:?}");
    });
}

#[test]
fn a_diff_from_a_namesake_of_the_start_snapshot_is_refused() {
    run(async {
        let io = Pools::new(1).client();
        for name in ["disk", "copy"] {
            create(&io, name, crate::images::SMALL).await.unwrap();
        }
        fill(&io, "disk", 1, "a").await;
        fill(&io, "disk", 2, "b").await;
        let (a, b) =
            (export(&io, "disk", None, Some("a")).await, export(&io, "disk", Some("a"), Some("b")).await);
        let mut merged = Vec::new();
        merge_diffs(&a[..], &b[..], &mut merged).await.unwrap();
        import(&io, "copy", &merged).await.unwrap();
        // Diffs go back and forth.
        fill(&io, "copy", 3, "c").await;
        import(&io, "disk", &export(&io, "copy", Some("b"), Some("c")).await).await.unwrap();
        rollback(&io, "copy", "b", |_, _| {}).await.unwrap();

        rename_snapshot(&io, "disk", "b", "old").await.unwrap();
        fill(&io, "disk", 4, "b").await;
        fill(&io, "disk", 5, "d").await;
        let diff = export(&io, "disk", Some("b"), Some("d")).await;
        let error = import(&io, "copy", &diff).await.unwrap_err().to_string();
        assert!(error.contains("another snapshot named 'b'"), "{error}");
        assert!(now(&io, "copy").await.iter().all(|byte| *byte == 2));
        let error = merge_diffs(&merged[..], &diff[..], Vec::new()).await.unwrap_err().to_string();
        assert!(error.contains("another snapshot named 'b'"), "{error}");
    });
}

#[test]
fn a_name_alone_does_not_make_a_snapshot_the_start_of_a_diff() {
    run(async {
        let io = Pools::new(1).client();
        for (name, byte) in [("a", 1), ("b", 2)] {
            create(&io, name, crate::images::SMALL).await.unwrap();
            fill(&io, name, byte, "one").await;
        }
        fill(&io, "a", 3, "two").await;
        let (to_snapshot, to_now) =
            (export(&io, "a", Some("one"), Some("two")).await, export(&io, "a", Some("one"), None).await);
        for diff in [&to_snapshot[..], &to_now, ONE_TWO] {
            assert!(matches!(import(&io, "b", diff).await, Err(StreamError::UnknownStart { .. })));
            assert!(now(&io, "b").await.iter().all(|byte| *byte == 2));
        }
        // The chain goes on without force.
        force(&io, "b", &to_snapshot).await.unwrap();
        fill(&io, "a", 4, "three").await;
        import(&io, "b", &export(&io, "a", Some("two"), None).await).await.unwrap();

        // So does one that began with a whole image of `rbd`.
        import_image(&io, "whole", IMAGE).await.unwrap();
        rollback(&io, "whole", "three", |_, _| {}).await.unwrap();
        import(&io, "whole", THREE_NOW).await.unwrap();
        assert!(now(&io, "whole").await == states()[3]);
    });
}
