//! Who depends on an image, and the removal of images that cannot be used.

use crate::images::pool::{MemPool, Pools};
use crate::images::streams::{export, force, now};
use crate::images::{ALONE, BLOCK, SHARED, SMALL, block, run, until_death};
use cairn_client::ObjectIo;
use cairn_client::image::*;
use cairn_types::{PoolId, Timestamp};
use std::time::Duration;

pub const GOLDEN: PoolId = PoolId(2);

/// Fills an image with a byte, and takes a snapshot.
pub async fn fill(io: &MemPool, name: &str, byte: u8, snap: &str) {
    let disk = Image::open(io, name, SHARED).await.unwrap();
    disk.write(0, vec![byte; disk.size() as usize].into()).await.unwrap();
    disk.create_snapshot(snap).await.unwrap();
    disk.close().await.unwrap();
}

/// `vms/web` is a clone of `golden/debian@s`, which has a 1 in each byte.
pub async fn with_clone() -> (Pools, MemPool, MemPool) {
    let pools = Pools::new(1);
    let (io, golden) = (pools.client(), pools.client().in_pool(GOLDEN).unwrap());
    create(&golden, "debian", SMALL).await.unwrap();
    fill(&golden, "debian", 1, "s").await;
    clone(&golden, "debian", "s", &io, "web").await.unwrap();
    (pools, io, golden)
}

async fn to_trash(io: &MemPool, name: &str) -> InTrash {
    move_to_trash(io, name, Timestamp(1_000), Duration::ZERO).await.unwrap();
    find_in_trash(io, name).await.unwrap()
}

pub async fn remove_with_snapshots(io: &MemPool, name: &str) {
    for snap in snapshots(io, name).await.unwrap() {
        let image = Image::open_for_removal(io, name).await.unwrap();
        image.remove_snapshot(&snap.name).await.unwrap();
        image.close().await.unwrap();
    }
    remove(io, name, |_, _| {}).await.unwrap();
}

#[test]
fn clones_in_other_pools_are_known_also_in_the_trash() {
    run(async {
        let (_, io, golden) = with_clone().await;
        clone(&golden, "debian", "s", &golden, "beside").await.unwrap();
        let id = id_of(&golden, "debian").await.unwrap();
        rename(&golden, "debian", "old").await.unwrap();
        assert_eq!(name_by_id(&golden, &id).await.unwrap().as_deref(), Some("old"));
        let web = ImageRef { pool: "vms".into(), image: "web".into(), is_in_trash: false };
        let expected = [("old@s".to_owned(), web)];
        assert_eq!(clones_elsewhere(&golden).await.unwrap(), expected);
        to_trash(&golden, "old").await;
        assert_eq!(name_by_id(&golden, &id).await.unwrap(), None);
        assert_eq!(
            tokio::spawn(async move { clones_elsewhere(&golden).await }).await.unwrap().unwrap(),
            expected
        );
        assert_eq!(clones_elsewhere(&io).await.unwrap(), []);
    });
}

#[test]
fn writers_and_announced_readers_are_known_and_readers_block_nothing() {
    run(async {
        let (pools, io, _) = with_clone().await;
        let vm = pools.client();
        let known = async || {
            let io = io.clone();
            let all = tokio::spawn(async move { openers(&io, "web").await }).await.unwrap().unwrap();
            all.iter().map(|opener| (opener.client, opener.is_writer)).collect::<Vec<_>>()
        };
        let reader = Image::open(&io, "web", OpenMode::ReadOnly).await.unwrap();
        reader.announce().await;
        let writer = Image::open(&vm, "web", ALONE).await.unwrap();
        writer.acquire_lock().await.unwrap();
        assert_eq!(known().await, [(vm.client_id(), true), (io.client_id(), false)]);
        writer.close().await.unwrap();
        reader.close().await.unwrap();
        assert_eq!(known().await, []);
        Image::open(&io, "web", OpenMode::ReadOnly).await.unwrap().announce().await;
        remove(&vm, "web", |_, _| {}).await.unwrap();
    });
}

#[test]
fn an_image_that_cannot_be_used_can_be_renamed_trashed_and_removed() {
    let states = ["its parent was removed", "a rollback", "an import", "is a copy"];
    for (state, by_trash) in states.into_iter().flat_map(|state| [(state, false), (state, true)]) {
        run(async {
            let (pools, io, golden) = with_clone().await;
            fill(&io, "web", 2, "a").await;
            fill(&io, "web", 3, "b").await;
            match state {
                "a rollback" => {
                    let mut requests = 0..200;
                    while interrupted(&io, "web").await.unwrap() != Some(Interrupted::Rollback) {
                        let dying = pools.client();
                        let other = dying.clone();
                        let work = async move { rollback(&other, "web", "a", |_, _| {}).await.unwrap() };
                        until_death(&dying, requests.next().unwrap(), work).await;
                    }
                }
                "an import" => {
                    let diff = export(&golden, "debian", None, None).await;
                    force(&io, "web", &diff[..diff.len() - 1]).await.unwrap_err();
                    assert_eq!(interrupted(&io, "web").await.unwrap(), Some(Interrupted::Import));
                }
                "is a copy" => _ = demote(&io, "web", Timestamp(1_000), 1).await.unwrap(),
                _ => pools.remove_pool(GOLDEN),
            }
            let image = Image::open_for_removal(&io, "web").await.unwrap();
            for used in [
                image.read(0, 1).await.map(drop),
                image.write(0, block(9)).await,
                image.create_snapshot("c").await,
            ] {
                assert!(used.unwrap_err().to_string().contains(state), "{state}");
            }
            image.close().await.unwrap();
            let id = info(&io, "web").await.unwrap().id;
            rename(&io, "web", "broken").await.unwrap();
            to_trash(&io, "broken").await.restore(&io, "web").await.unwrap();
            if by_trash {
                to_trash(&io, "web").await.delete(&io, |_, _| {}).await.unwrap()
            } else {
                remove_with_snapshots(&io, "web").await
            }
            assert!(!pools.objects().iter().any(|object| object.contains(&id)), "{state}");
        });
    }
}

#[test]
fn an_orphan_and_its_clones_name_the_cause() {
    run(async {
        let (pools, io, _) = with_clone().await;
        let web = Image::open(&io, "web", ALONE).await.unwrap();
        web.create_snapshot("s").await.unwrap();
        clone(&io, "web", "s", &io, "test").await.unwrap();
        pools.remove_pool(GOLDEN);
        let orphan = |name| Some(ImageError::Orphan { image: format!("vms/{name}"), pool: GOLDEN });
        assert_eq!(web.read(0, BLOCK).await.err(), orphan("web"));
        assert_eq!(web.write(0, block(2).slice(..512)).await.err(), orphan("web"));
        assert_eq!(Image::open(&io, "test", OpenMode::ReadOnly).await.err(), orphan("test"));
        remove(&io, "test", |_, _| {}).await.unwrap();
        web.remove_snapshot("s").await.unwrap();
    });
}

#[test]
fn a_client_that_may_only_read_the_parent_flattens_a_clone() {
    run(async {
        let (pools, io, golden) = with_clone().await;
        let web = Image::open(&pools.client().only_reading(GOLDEN), "web", ALONE).await.unwrap();
        let reader = Image::open(&io, "web", OpenMode::ReadOnly).await.unwrap();
        web.flatten(|_, _| {}).await.unwrap();
        assert_eq!(clones_elsewhere(&golden).await.unwrap(), []);
        remove_with_snapshots(&golden, "debian").await;
        pools.remove_pool(GOLDEN);
        assert!(now(&io, "web").await.iter().all(|byte| *byte == 1));
        assert!(Piece::concat(reader.read(0, BLOCK).await.unwrap()) == block(1));
    });
}

#[test]
fn an_id_opens_its_image_under_any_name_and_never_a_namesake() {
    run(async {
        let (_, io, _) = with_clone().await;
        let id = id_of(&io, "web").await.unwrap();
        rename(&io, "web", "old").await.unwrap();
        create(&io, "web", SMALL).await.unwrap();
        let open = async || Image::open_by_id(&io, &id, "web", OpenMode::ReadOnly).await;
        assert_eq!(open().await.unwrap().info().name, "old");
        to_trash(&io, "old").await;
        assert_eq!(open().await.err(), Some(ImageError::Gone { pool: "vms".into(), name: "web".into() }));
    });
}
