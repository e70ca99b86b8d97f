//! Copies in another cluster, which is a second memory here.

use crate::images::pool::{MemPool, Pools};
use crate::images::streams::{at_snapshot, change, now};
use crate::images::{ALONE, BLOCK, SHARED, block, content, run, until_death};
use cairn_client::image::*;
use cairn_core::kit::Rng;
use cairn_mon_api::schedules::snapshot_name;
use cairn_types::Timestamp;
use std::collections::{BTreeMap, BTreeSet};

const DISK: CreateOptions = CreateOptions { size: 16 * BLOCK, order: 13 };

fn time(number: u64) -> Timestamp {
    Timestamp(1_700_000_000_000 + number * 1_000)
}

/// A snapshot of a line.
fn snap(number: u64, line: u32) -> String {
    snapshot_name(time(number), Some(line))
}

async fn ship(from: &MemPool, to: &MemPool, snap: &str, is_last: bool) -> Result<u64, ImageError> {
    let source = "vms/disk in cluster a";
    let shipment = Shipment { io: from, image: "disk", snap, source, is_last, note_interval: BLOCK };
    send(&shipment, to, &|_| {}).await
}

/// Changes the image, and returns its content at a new snapshot.
async fn work(rng: &mut Rng, io: &MemPool, snap: &str) -> Vec<u8> {
    let disk = Image::open(io, "disk", SHARED).await.unwrap();
    for _ in 0..rng.below(6) {
        change(rng, &disk).await;
    }
    disk.create_snapshot(snap).await.unwrap();
    let bytes = content(&disk).await;
    disk.close().await.unwrap();
    bytes
}

/// Lets a client die now.
async fn kill(io: &MemPool) {
    let dying = io.clone();
    until_death(io, 0, async move { _ = standing(&dying, "disk").await }).await;
}

/// Checks all snapshots of an image with a line, and whether its content is that of `head`.
async fn check(io: &MemPool, states: &BTreeMap<String, Vec<u8>>, head: &str) {
    assert!(now(io, "disk").await == states[head], "the image is not as at {head}");
    for snap in snapshots(io, "disk").await.unwrap() {
        assert!(at_snapshot(io, "disk", &snap.name).await == states[&snap.name], "{}", snap.name);
    }
}

#[test]
fn a_copy_is_what_the_image_was_at_a_snapshot_whatever_fails() {
    for seed in 0..150 {
        println!("seed {seed}");
        run(async {
            let mut rng = Rng::new(seed);
            let (mut here, mut there) = (Pools::new(seed), Pools::new(seed + 1_000));
            let (mut line, mut number, mut states) = (1, 0, BTreeMap::new());
            create(&here.client(), "disk", DISK).await.unwrap();
            set_line(&here.client(), "disk", line).await.unwrap();
            for _ in 0..10 {
                number += 1;
                let last = snap(number, line);
                states.insert(last.clone(), work(&mut rng, &here.client(), &last).await);
                if rng.one_in(2) {
                    let (from, to, sent) = (here.client(), there.client(), last.clone());
                    let (dying, other) = if rng.one_in(2) { (&from, &to) } else { (&to, &from) };
                    let (dying, other) = (dying.clone(), other.clone());
                    let work = async move { _ = ship(&from, &to, &sent, false).await.unwrap() };
                    until_death(&dying, rng.below(150), work).await;
                    kill(&other).await;
                }
                let (from, to) = (here.client(), there.client());
                let drawn = line + 1;
                match rng.below(6) {
                    // Its snapshot may never come, so another one is sent instead.
                    0 => continue,
                    // The first cluster is lost for a while.
                    1 => match promote(&to, "disk", true, drawn).await {
                        Ok(head) => {
                            check(&to, &states, &head).await;
                            let error = ship(&from, &to, &last, false).await.unwrap_err();
                            assert!(matches!(error, ImageError::SplitBrain { .. }), "{error}");
                            number += 1;
                            let given_up = demote(&from, "disk", time(number), line).await.unwrap();
                            states.insert(given_up, now(&from, "disk").await);
                        }
                        Err(ImageError::NotFound { .. } | ImageError::Unfinished { .. }) => continue,
                        Err(ImageError::CopyIncomplete { .. }) => continue,
                        Err(error) => panic!("{error}"),
                    },
                    // The sides are changed on purpose.
                    2 => {
                        ship(&from, &to, &last, false).await.unwrap();
                        number += 1;
                        let end = demote(&from, "disk", time(number), line).await.unwrap();
                        states.insert(end.clone(), now(&from, "disk").await);
                        let error = Image::open(&from, "disk", ALONE).await.err().unwrap();
                        assert!(matches!(error, ImageError::IsCopy { .. }), "{error}");
                        ship(&from, &to, &end, true).await.unwrap();
                        assert_eq!(promote(&to, "disk", false, drawn).await.unwrap(), end);
                        check(&to, &states, &end).await;
                    }
                    _ => {
                        ship(&from, &to, &last, false).await.unwrap();
                        check(&to, &states, &last).await;
                        let error = promote(&to, "disk", false, drawn).await.unwrap_err();
                        assert!(matches!(error, ImageError::NotDemoted { .. }), "{error}");
                        continue;
                    }
                }
                (here, there, line) = (there, here, drawn);
            }
        });
    }
}

#[test]
fn only_differences_are_sent_also_back() {
    run(async {
        let (a, b) = (Pools::new(1).client(), Pools::new(2).client());
        create(&a, "disk", DISK).await.unwrap();
        set_line(&a, "disk", 1).await.unwrap();
        let disk = Image::open(&a, "disk", SHARED).await.unwrap();
        disk.write(0, vec![1; 16 * BLOCK as usize].into()).await.unwrap();
        disk.create_snapshot(&snap(1, 1)).await.unwrap();
        assert_eq!(ship(&a, &b, &snap(1, 1), false).await.unwrap(), 16 * BLOCK);
        assert_eq!(ship(&a, &b, &snap(1, 1), false).await.unwrap(), 0);
        disk.write(3 * BLOCK, block(2)).await.unwrap();
        disk.create_snapshot(&snap(2, 1)).await.unwrap();
        disk.close().await.unwrap();
        assert_eq!(ship(&a, &b, &snap(2, 1), false).await.unwrap(), BLOCK);

        // Both go on from there.
        promote(&b, "disk", true, 2).await.unwrap();
        for (io, line, at) in [(&a, 1, 5), (&b, 2, 7)] {
            let disk = Image::open(io, "disk", SHARED).await.unwrap();
            disk.write(at * BLOCK, block(at as u8)).await.unwrap();
            disk.create_snapshot(&snap(3, line)).await.unwrap();
            disk.close().await.unwrap();
        }
        let error = ship(&b, &a, &snap(3, 2), false).await.unwrap_err();
        assert!(error.to_string().contains(&format!("since '{}'", snap(2, 1))), "{error}");
        // A schedule has made a snapshot in the same second.
        assert_eq!(demote(&a, "disk", time(3), 1).await.unwrap(), snap(4, 1));
        assert_eq!(ship(&b, &a, &snap(3, 2), false).await.unwrap(), BLOCK);
        assert!(now(&a, "disk").await == now(&b, "disk").await);
        assert!(
            at_snapshot(&a, "disk", &snap(4, 1)).await != now(&a, "disk").await,
            "what was given up stays there"
        );

        // Another image is never replaced, and two images that were given up do not replace each other.
        create(&a, "other", DISK).await.unwrap();
        create(&b, "other", DISK).await.unwrap();
        for io in [&a, &b] {
            set_line(io, "other", 9).await.unwrap();
        }
        let image = Image::open(&a, "other", SHARED).await.unwrap();
        image.create_snapshot(&snap(1, 9)).await.unwrap();
        image.close().await.unwrap();
        let shipment = |is_last| Shipment {
            io: &a,
            image: "other",
            snap: "scheduled-2023-11-14T22:13:21Z-00000009",
            source: "vms/other",
            is_last,
            note_interval: BLOCK,
        };
        let error = send(&shipment(false), &b, &|_| {}).await.unwrap_err();
        assert!(matches!(error, ImageError::OtherImage { .. }), "{error}");
        demote(&b, "other", time(2), 8).await.unwrap();
        let error = send(&shipment(true), &b, &|_| {}).await.unwrap_err();
        assert!(matches!(error, ImageError::BothDemoted { .. }), "{error}");
    });
}

/// Fills the image with a byte, and makes a snapshot.
async fn fill(io: &MemPool, byte: u8, snap: &str) {
    let disk = Image::open(io, "disk", SHARED).await.unwrap();
    disk.write(0, vec![byte; DISK.size as usize].into()).await.unwrap();
    disk.create_snapshot(snap).await.unwrap();
    disk.close().await.unwrap();
}

/// Two clusters of which the second has a copy of the first snapshot, with a 1 in each byte.
async fn with_copy() -> (Pools, Pools) {
    let (here, there) = (Pools::new(1), Pools::new(2));
    let io = here.client();
    create(&io, "disk", DISK).await.unwrap();
    set_line(&io, "disk", 1).await.unwrap();
    fill(&io, 1, &snap(1, 1)).await;
    ship(&io, &there.client(), &snap(1, 1), false).await.unwrap();
    (here, there)
}

/// Sends the second snapshot, until the receiving client dies.
async fn ship_in_part(here: &Pools, there: &Pools, requests: u64) {
    let (from, to) = (here.client(), there.client());
    until_death(&to.clone(), requests, async move { _ = ship(&from, &to, &snap(2, 1), false).await }).await;
}

/// The promotion has rolled back what had arrived, so the transfer must not go on where it stopped.
#[test]
fn a_transfer_begins_anew_after_a_promotion_that_was_interrupted() {
    for (shipped, promoted) in (55..80).step_by(5).flat_map(|one| (10..80).map(move |other| (one, other))) {
        run(async {
            let (here, there) = with_copy().await;
            fill(&here.client(), 2, &snap(2, 1)).await;
            ship_in_part(&here, &there, shipped).await;
            let (io, dying) = (there.client(), there.client());
            until_death(&dying.clone(), promoted, async move { _ = promote(&dying, "disk", true, 2).await })
                .await;
            if standing(&io, "disk").await.unwrap().mirror.is_some() {
                ship(&here.client(), &io, &snap(2, 1), false).await.unwrap();
                assert!(now(&io, "disk").await.iter().all(|byte| *byte == 2), "{shipped}, {promoted}");
            }
        });
    }
}

/// A schedule goes on to send an older snapshot of an image that was given up.
#[test]
fn no_snapshot_of_a_demoted_image_replaces_another_demoted_one() {
    run(async {
        let (here, there) = with_copy().await;
        let (a, b) = (here.client(), there.client());
        promote(&b, "disk", true, 2).await.unwrap();
        fill(&a, 2, &snap(2, 1)).await;
        fill(&b, 3, &snap(2, 2)).await;
        demote(&a, "disk", time(3), 1).await.unwrap();
        demote(&b, "disk", time(3), 2).await.unwrap();
        let error = ship(&a, &b, &snap(2, 1), false).await.unwrap_err();
        assert!(matches!(error, ImageError::BothDemoted { .. }), "{error}");
        assert!(now(&b, "disk").await.iter().all(|byte| *byte == 3));
    });
}

#[test]
fn the_copy_of_another_image_with_the_same_name_is_not_replaced() {
    run(async {
        let ((_, there), io) = (with_copy().await, Pools::new(3).client());
        create(&io, "disk", DISK).await.unwrap();
        let (snap, source) = (&snap(2, 9), "ssd/disk in cluster a");
        fill(&io, 2, snap).await;
        let shipment =
            Shipment { io: &io, image: "disk", snap, source, is_last: false, note_interval: BLOCK };
        let error = send(&shipment, &there.client(), &|_| {}).await.unwrap_err();
        assert!(matches!(error, ImageError::OtherImage { .. }), "{error}");
    });
}

/// Without a snapshot in common, everything is sent again. That may take days.
#[test]
fn a_copy_that_is_sent_anew_can_be_promoted_with_its_older_snapshot() {
    for requests in 10..100 {
        run(async {
            let (here, there) = with_copy().await;
            let disk = Image::open(&here.client(), "disk", SHARED).await.unwrap();
            disk.remove_snapshot(&snap(1, 1)).await.unwrap();
            disk.close().await.unwrap();
            fill(&here.client(), 2, &snap(2, 1)).await;
            ship_in_part(&here, &there, requests).await;
            let io = there.client();
            let byte = if promote(&io, "disk", true, 2).await.unwrap() == snap(1, 1) { 1 } else { 2 };
            assert!(now(&io, "disk").await.iter().all(|found| *found == byte), "{requests}");
        });
    }
}

/// The cluster of the image is lost after the copy has got a snapshot, but before it has noted that.
#[test]
fn a_copy_is_promoted_with_the_newest_snapshot_that_it_has() {
    let mut seen = BTreeSet::new();
    for requests in 40..200 {
        seen.insert(run(async {
            let (here, there) = with_copy().await;
            fill(&here.client(), 2, &snap(2, 1)).await;
            ship_in_part(&here, &there, requests).await;
            let io = there.client();
            let newest = snapshots(&io, "disk").await.unwrap().pop().unwrap().name;
            let is_noted = standing(&io, "disk").await.unwrap().mirror.unwrap().head == newest;
            assert_eq!(promote(&io, "disk", true, 2).await.unwrap(), newest, "{requests}");
            assert!(now(&io, "disk").await == at_snapshot(&io, "disk", &newest).await, "{requests}");
            is_noted
        }));
    }
    assert_eq!(seen.len(), 2, "the moment was missed");
}

#[test]
fn a_namesake_does_not_replace_a_mirror_that_knows_its_source_only_by_name() {
    run(async {
        let (here, there) = with_copy().await;
        let (a, b) = (here.client(), there.client());
        rename(&a, "disk", "old").await.unwrap();
        create(&a, "disk", DISK).await.unwrap();
        fill(&a, 2, &snap(2, 9)).await;
        let error = ship(&a, &b, &snap(2, 9), false).await.unwrap_err();
        assert!(matches!(error, ImageError::OtherImage { .. }), "{error}");
        assert!(now(&b, "disk").await.iter().all(|byte| *byte == 1));
    });
}

#[test]
fn a_reader_of_a_mirror_never_gets_a_part_of_a_transfer() {
    for requests in (40..140).step_by(3) {
        run(async {
            let (here, there) = with_copy().await;
            let early = Image::open(&there.client(), "disk", OpenMode::ReadOnly).await.unwrap();
            fill(&here.client(), 2, &snap(2, 1)).await;
            ship_in_part(&here, &there, requests).await;
            assert!(content(&early).await.iter().all(|byte| *byte == 1), "{requests}");
            let late = now(&there.client(), "disk").await;
            assert!(late.iter().all(|byte| *byte == late[0]), "{requests}");
        });
    }
}

/// Takes a snapshot after a write of one block, and sends it.
async fn advance(
    cluster: &str,
    from: &MemPool,
    image: &str,
    snap: &str,
    to: &MemPool,
) -> Result<(u64, String), ImageError> {
    let disk = Image::open(from, image, SHARED).await.unwrap();
    disk.write(0, snap.repeat(200).into_bytes()[..BLOCK as usize].to_vec().into()).await.unwrap();
    disk.create_snapshot(snap).await.unwrap();
    disk.close().await.unwrap();
    // The description changes each time, as it does when the pool is renamed.
    let shipment = Shipment { io: from, image, snap, source: snap, is_last: false, note_interval: BLOCK };
    let Delivery { bytes, name } = send_from(cluster, &shipment, to, &|_| {}).await?;
    assert!(now(to, &name).await == now(from, image).await);
    Ok((bytes, name))
}

#[test]
fn a_mirror_follows_its_image_through_renames_and_failovers() {
    run(async {
        // This mirror has no identity yet, like those of level 1.
        let (here, there) = with_copy().await;
        let (a, b) = (here.client(), there.client());
        let one_block = |name: &str| Ok((BLOCK, name.to_owned()));
        rename(&a, "disk", "web").await.unwrap();
        assert_eq!(advance("a", &a, "web", &snap(2, 1), &b).await, one_block("web"));

        // Not even a namesake with the same line replaces it.
        rename(&a, "web", "old").await.unwrap();
        create(&a, "web", DISK).await.unwrap();
        let refused = advance("a", &a, "web", &snap(2, 1), &b).await;
        assert!(matches!(refused, Err(ImageError::OtherImage { .. })), "{refused:?}");
        create(&b, "old", DISK).await.unwrap();
        assert_eq!(mirror_of("a", &a, "old", &b).await, Ok(Some("web".to_owned())));
        assert_eq!(mirror_of("a", &a, "web", &b).await, Ok(None));
        assert_eq!(advance("a", &a, "old", &snap(3, 1), &b).await, one_block("web"));
        remove(&b, "old", |_, _| {}).await.unwrap();
        assert_eq!(advance("a", &a, "old", &snap(4, 1), &b).await, one_block("old"));
        assert_eq!(advance("a", &a, "web", &snap(5, 9), &b).await, one_block("web"));

        promote(&b, "old", true, 2).await.unwrap();
        demote(&a, "old", time(6), 1).await.unwrap();
        rename(&b, "old", "new").await.unwrap();
        create(&b, "old", DISK).await.unwrap();
        let refused = advance("b", &b, "old", &snap(7, 8), &a).await;
        assert!(matches!(refused, Err(ImageError::OtherImage { .. })), "{refused:?}");
        assert_eq!(advance("b", &b, "new", &snap(7, 2), &a).await, one_block("new"));
        promote(&a, "new", true, 3).await.unwrap();
        demote(&b, "new", time(8), 2).await.unwrap();
        assert_eq!(advance("a", &a, "new", &snap(9, 3), &b).await, one_block("new"));
    });
}
