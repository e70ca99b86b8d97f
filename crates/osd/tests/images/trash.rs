//! Images go to the trash and back. Clients die at any point of it.

use super::{BLOCK, MemPool, Pools, SHARED, SMALL, block, content, run, until_death};
use cairn_client::image::*;
use cairn_types::Timestamp;
use std::time::Duration;

const NOW: Timestamp = Timestamp(1_000_000);
const WEEK: Duration = Duration::from_secs(7 * 86_400);

/// Creates an image with a snapshot and a block that says which one it is.
async fn disk(io: &MemPool, name: &str, byte: u8) {
    create(io, name, SMALL).await.unwrap();
    let image = Image::open(io, name, SHARED).await.unwrap();
    image.write(0, block(byte)).await.unwrap();
    image.create_snapshot("s").await.unwrap();
    image.write(BLOCK, block(byte)).await.unwrap();
    image.close().await.unwrap();
}

async fn assert_is(io: &MemPool, name: &str, byte: u8) {
    let now = content(&Image::open(io, name, OpenMode::ReadOnly).await.unwrap()).await;
    let then = content(&Image::open_snapshot(io, name, "s").await.unwrap()).await;
    let firsts = [now[0], now[BLOCK as usize], then[0], then[BLOCK as usize]];
    assert_eq!(firsts, [byte, byte, byte, 0], "{name}");
}

#[test]
fn a_removed_image_can_be_restored_until_it_is_deleted() {
    run(async {
        let pools = Pools::new(1);
        let io = pools.client();
        disk(&io, "web", 1).await;
        assert_eq!(trash_keeps(&io).await.unwrap(), None);
        set_trash_keeps(&io, Some(WEEK)).await.unwrap();
        assert_eq!(trash_keeps(&io).await.unwrap(), Some(WEEK));
        let open = Image::open(&pools.client(), "web", SHARED).await.unwrap();
        let error = move_to_trash(&io, "web", NOW, WEEK).await.unwrap_err();
        assert!(matches!(error, ImageError::InUse { .. }), "{error}");
        open.close().await.unwrap();

        let until = Timestamp(NOW.0 + WEEK.as_millis() as u64);
        let removed = move_to_trash(&io, "web", NOW, WEEK).await.unwrap();
        assert_eq!(removed, until);
        assert_eq!(list(&io).await.unwrap(), Vec::<String>::new());
        // The name is free.
        disk(&io, "web", 2).await;
        let entry = find_in_trash(&io, "web").await.unwrap();
        assert!(!entry.is_due(Timestamp(until.0 - 1)) && entry.is_due(until));
        let taken = entry.restore(&io, "web").await.unwrap_err().to_string();
        assert_eq!(taken, "image 'vms/web' already exists");
        find_in_trash(&io, "web").await.unwrap().restore(&io, "old").await.unwrap();
        assert_is(&io, "old", 1).await;
        assert_is(&io, "web", 2).await;
        assert_eq!(trash(&io).await.unwrap(), []);
        // Hundreds of years are not a moment in the past.
        let kept = move_to_trash(&io, "old", NOW, 20_000 * WEEK).await.unwrap();
        let entry = find_in_trash(&io, "old").await.unwrap();
        assert_eq!(entry.image.kept_until, kept);
        assert!(!entry.is_due(until));
        entry.restore(&io, "old").await.unwrap();

        // Two images with the same former name are told apart by their ids.
        for name in ["old", "web"] {
            if name == "old" {
                rename(&io, "web", "new").await.unwrap();
                rename(&io, "old", "web").await.unwrap();
            } else {
                rename(&io, "new", "web").await.unwrap();
            }
            move_to_trash(&io, "web", NOW, WEEK).await.unwrap();
        }
        let error = find_in_trash(&io, "web").await.unwrap_err();
        let ImageError::SeveralInTrash { ids, .. } = &error else { panic!("{error}") };
        assert_eq!(ids.len(), 2);
        for id in ids {
            find_in_trash(&io, id).await.unwrap().delete(&io, |_, _| {}).await.unwrap();
        }
        let error = find_in_trash(&io, "web").await.unwrap_err().to_string();
        assert!(error.ends_with("`cairn image trash ls vms` lists all"), "{error}");
        assert_eq!(pools.objects(), ["rbd_directory", "rbd_info", "rbd_trash"]);
        assert_eq!(pools.removed_snaps(), 2);
    });
}

#[test]
fn a_parent_in_the_trash_serves_its_clones() {
    run(async {
        let pools = Pools::new(1);
        let io = pools.client();
        disk(&io, "debian", 1).await;
        protect_snapshot(&io, "debian", "s", true).await.unwrap();
        clone(&io, "debian", "s", &io, "web").await.unwrap();
        move_to_trash(&io, "debian", NOW, WEEK).await.unwrap();
        assert_eq!(content(&Image::open(&io, "web", OpenMode::ReadOnly).await.unwrap()).await[0], 1);
        let parent = info(&io, "web").await.unwrap().parent.unwrap();
        assert_eq!(parent_name(&io, &parent.spec).await.unwrap().0.to_string(), "vms/debian (in the trash)");
        let entry = find_in_trash(&io, "debian").await.unwrap();
        let error = entry.delete(&io, |_, _| {}).await.unwrap_err().to_string();
        assert!(error.ends_with("`cairn image flatten vms/web`"), "{error}");
        // Nothing was changed by that.
        entry.restore(&io, "debian").await.unwrap();
        assert_is(&io, "debian", 1).await;
        move_to_trash(&io, "web", NOW, WEEK).await.unwrap();
        protect_snapshot(&io, "debian", "s", false).await.unwrap();
        let debian = Image::open(&io, "debian", SHARED).await.unwrap();
        let error = debian.remove_snapshot("s").await.unwrap_err().to_string();
        assert!(error.ends_with("`cairn image trash rm vms/web` deletes it"), "{error}");
        debian.close().await.unwrap();
        protect_snapshot(&io, "debian", "s", true).await.unwrap();
        find_in_trash(&io, "web").await.unwrap().delete(&io, |_, _| {}).await.unwrap();
        move_to_trash(&io, "debian", NOW, WEEK).await.unwrap();
        // Only its protection keeps the snapshot now.
        let entry = find_in_trash(&io, "debian").await.unwrap();
        let error = entry.delete(&io, |_, _| {}).await.unwrap_err();
        assert!(matches!(error, ImageError::ProtectedInTrash { .. }), "{error}");
        entry.restore(&io, "debian").await.unwrap();
        assert_is(&io, "debian", 1).await;
        move_to_trash(&io, "debian", NOW, WEEK).await.unwrap();
        find_in_trash(&io, "debian").await.unwrap().delete_forced(&io, |_, _| {}).await.unwrap();
        assert_eq!(pools.objects(), ["rbd_directory", "rbd_trash"]);
    });
}

/// The image is where it was, or where it should be. Each step can be repeated.
#[test]
fn no_image_is_lost_whenever_a_client_dies() {
    for requests in 0..60 {
        run(async {
            let pools = Pools::new(requests);
            let io = pools.client();
            disk(&io, "web", 1).await;

            let dying = pools.client();
            let other = dying.clone();
            let work = async move { _ = move_to_trash(&other, "web", NOW, WEEK).await.unwrap() };
            until_death(&dying, requests, work).await;
            let is_there = || async { info(&io, "web").await.is_ok() };
            if is_there().await {
                assert_is(&io, "web", 1).await;
                move_to_trash(&io, "web", NOW, WEEK).await.unwrap();
            }
            let entry = find_in_trash(&io, "web").await.unwrap();

            let dying = pools.client();
            let other = dying.clone();
            let work = async move { entry.restore(&other, "new").await.unwrap() };
            until_death(&dying, requests, work).await;
            match &trash(&io).await.unwrap()[..] {
                [] => assert_is(&io, "new", 1).await,
                [entry] => {
                    entry.restore(&io, "web").await.unwrap();
                    assert_is(&io, "web", 1).await;
                    assert!(info(&io, "new").await.is_err());
                    rename(&io, "web", "new").await.unwrap();
                }
                more => panic!("{more:?}"),
            }

            move_to_trash(&io, "new", NOW, WEEK).await.unwrap();
            let entry = find_in_trash(&io, "new").await.unwrap();
            let dying = pools.client();
            let other = dying.clone();
            let work = async move { entry.delete(&other, |_, _| {}).await.unwrap() };
            until_death(&dying, requests, work).await;
            for entry in trash(&io).await.unwrap() {
                entry.delete(&io, |_, _| {}).await.unwrap();
            }
            assert_eq!(pools.objects(), ["rbd_directory", "rbd_trash"], "{requests}");
        });
    }
}

#[test]
fn of_two_clients_only_one_restores_or_deletes_an_image() {
    for seed in 0..100 {
        run(async {
            let pools = Pools::new(seed);
            let io = pools.client();
            disk(&io, "web", 1).await;
            move_to_trash(&io, "web", NOW, WEEK).await.unwrap();
            let (one, two) = (pools.client(), pools.client());
            let (entry, same) =
                (find_in_trash(&one, "web").await.unwrap(), find_in_trash(&two, "web").await.unwrap());
            let restores = tokio::spawn(async move { entry.restore(&one, "web").await });
            let deletes = tokio::spawn(async move { same.delete(&two, |_, _| {}).await });
            match (restores.await.unwrap(), deletes.await.unwrap()) {
                (Ok(()), Err(_)) => assert_is(&io, "web", 1).await,
                (Err(_), Ok(())) => assert!(info(&io, "web").await.is_err(), "seed {seed}"),
                (restored, deleted) => panic!("seed {seed}: {restored:?}, {deleted:?}"),
            }
        });
    }
}

/// Both have found the image in the trash when its move there was interrupted.
#[test]
fn a_restored_image_keeps_its_name_whatever_others_found_before() {
    let mut interrupted = 0;
    for requests in 0..60 {
        run(async {
            let pools = Pools::new(requests);
            let io = pools.client();
            disk(&io, "web", 1).await;
            let dying = pools.client();
            let other = dying.clone();
            let work = async move { _ = move_to_trash(&other, "web", NOW, WEEK).await.unwrap() };
            until_death(&dying, requests, work).await;
            let there = trash(&io).await.unwrap();
            let [entry] = &there[..] else { return };
            interrupted += 1;
            let found = entry.clone();
            entry.restore(&io, "web").await.unwrap();
            assert!(found.restore(&io, "other").await.is_err(), "{requests}");
            assert_is(&io, "web", 1).await;
            assert!(found.delete(&io, |_, _| {}).await.is_err(), "{requests}");
            assert_is(&io, "web", 1).await;
            assert_eq!(list(&io).await.unwrap(), ["web"]);
        });
    }
    assert!(interrupted > 0);
}

/// Deletes what a mgr would delete in a year.
async fn purge(io: &MemPool) {
    for entry in trash(io).await.unwrap().iter().filter(|entry| entry.is_due(NOW.plus_ms(1 << 35))) {
        entry.delete(io, |_, _| {}).await.unwrap();
    }
}

#[test]
fn an_image_with_two_names_is_not_removed_under_the_one_that_is_not_listed() {
    for (requests, keeps) in (0..12).flat_map(|requests| [(requests, Some(WEEK)), (requests, None)]) {
        run(async {
            let pools = Pools::new(requests);
            let (io, dying) = (pools.client(), pools.client());
            create(&io, "old", SMALL).await.unwrap();
            until_death(&dying.clone(), requests, async move { rename(&dying, "old", "new").await.unwrap() })
                .await;
            let listed = list(&io).await.unwrap().remove(0);
            let other = if listed == "old" { "new" } else { "old" };
            let error = match keeps {
                Some(keep) => move_to_trash(&io, other, NOW, keep).await.unwrap_err(),
                None => remove(&io, other, |_, _| {}).await.unwrap_err(),
            };
            if !matches!(error, ImageError::NotFound { .. }) {
                assert!(matches!(error, ImageError::SecondName { .. }), "{error}");
                rename(&io, other, &listed).await.unwrap();
                assert!(matches!(info(&io, other).await, Err(ImageError::NotFound { .. })));
            }
            purge(&io).await;
            info(&io, &listed).await.unwrap();
        });
    }
}

#[test]
fn an_image_that_can_be_opened_is_never_due() {
    for requests in 0..70 {
        run(async {
            let pools = Pools::new(requests);
            let (io, dying) = (pools.client(), pools.client());
            disk(&io, "web", 1).await;
            let there_and_back = {
                let io = dying.clone();
                async move {
                    move_to_trash(&io, "web", NOW, WEEK).await.unwrap();
                    find_in_trash(&io, "web").await.unwrap().restore(&io, "web").await.unwrap();
                }
            };
            until_death(&dying, requests, there_and_back).await;
            if info(&io, "web").await.is_ok() {
                purge(&io).await;
                assert_is(&io, "web", 1).await;
            }
        });
    }
}

#[test]
fn a_removal_by_id_spares_a_namesake() {
    run(async {
        let pools = Pools::new(1);
        let io = pools.client();
        disk(&io, "web", 1).await;
        let id = id_of(&io, "web").await.unwrap();
        rename(&io, "web", "old").await.unwrap();
        disk(&io, "web", 2).await;
        assert!(matches!(remove_by_id(&io, "web", &id, |_, _| {}).await, Err(ImageError::NotFound { .. })));
        assert!(matches!(
            move_to_trash_by_id(&io, "web", &id, NOW, WEEK).await,
            Err(ImageError::NotFound { .. })
        ));
        move_to_trash_by_id(&io, "old", &id, NOW, WEEK).await.unwrap();
        assert_is(&io, "web", 2).await;
    });
}
