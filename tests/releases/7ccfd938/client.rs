//! A program for `cairn-client` of 7ccfd938. Do not adapt it: it stands for the programs of others.

use bytes::Bytes;
use cairn_client::bench::{self, Work, image::Load};
use cairn_client::image::{
    self, Comparison, CreateOptions, Delivery, Image, ImageError, Interrupted, LockPolicy, OpenMode, Opener,
    Piece, Shipment,
};
use cairn_client::{Client, ClientError, ClientOptions, ObjectIo, Pool};
use cairn_conf::ClientConf;
use cairn_types::Timestamp;
use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

const WRITABLE: OpenMode = OpenMode::ReadWrite(LockPolicy::HandOver);
const SIZE: u64 = 1 << 20;

/// Uses the pools `vms` and `mirrors` of a cluster.
pub async fn run(conf: &Path) -> Outcome {
    let conf = ClientConf::load(conf)?;
    let options = ClientOptions { identity: conf.load_identity()?, monitors: conf.monitors.into() };
    let client = Client::connect(&options).await?;
    let (pool, mirrors) = (client.pool_or_namespace("vms").await?, client.pool("mirrors").await?);
    assert_eq!(client.pool_with_id(mirrors.pool_id()).await?.pool_name(), "mirrors");
    assert!(matches!(client.pool_or_namespace("vms/missing").await, Err(ClientError::NoPool { .. })));
    assert_eq!(image::namespaces(&pool).await?.len(), 1);
    assert!(image::data_users(&pool).await?.is_empty());

    open_by_id(&pool).await?;
    copy_by_diff(&pool).await?;
    mirror(&pool, &mirrors).await?;
    measure_a_clone(&pool, &mirrors).await?;
    remove_by_id(&pool).await
}

/// Leaves the snapshot `disk@one`.
async fn open_by_id(pool: &Pool) -> Outcome {
    image::create(pool, "unnamed", CreateOptions::of_size(SIZE)).await?;
    let id = image::id_of(pool, "unnamed").await?;
    assert_eq!(image::creator(&id), Some(pool.client_id()));
    image::rename(pool, "unnamed", "disk").await?;
    assert_eq!(image::name_by_id(pool, &id).await?.as_deref(), Some("disk"));

    let disk = Image::open_by_id(pool, &id, "unnamed", WRITABLE).await?;
    let empty = revision(&disk).await?;
    disk.write(4096, Bytes::from(vec![7; 4096])).await?;
    assert_ne!(revision(&disk).await?, empty);
    let Opener { client, addr: _, is_writer } = image::openers(pool, "disk").await?.remove(0);
    assert!(is_writer && image::locker(pool, &id).await? == Some(client));
    disk.create_snapshot("one").await?;
    Ok(disk.close().await?)
}

async fn revision<I: ObjectIo>(image: &Image<I>) -> Outcome<Vec<u8>> {
    let mut revision = Vec::new();
    image.revision(|part| revision.extend_from_slice(part)).await?;
    Ok(revision)
}

async fn copy_by_diff(pool: &Pool) -> Outcome {
    let (changes, mut diff) = (Comparison::open(pool, "disk", None, Some("one")).await?, Vec::new());
    image::export_diff_as(&changes, [None, Some("state".to_owned())], &mut diff, &|_| {}).await?;
    let copy = image::begin(pool, "copy", CreateOptions::of_size(SIZE)).await?;
    assert_eq!(image::fill_from_diff(&copy, &diff[..], &|_| {}).await?.to.as_deref(), Some("state"));
    copy.finish().await?;
    let data = Piece::concat(copy.read(0, 16384).await?);
    assert_eq!(image::data_ranges(&data).pop(), Some(4096..8192));
    assert!(image::is_zero(&data[..4096]));
    match image::interrupted(pool, "copy").await? {
        Some(Interrupted::Rollback | Interrupted::Import) => Err("the copy is incomplete".into()),
        None => Ok(copy.close().await?),
    }
}

async fn mirror(pool: &Pool, to: &Pool) -> Outcome {
    image::give_global_id(pool, "disk", 7).await?;
    assert_eq!(image::mirror_of("east", pool, "disk", to).await?, None);
    let shipment = Shipment {
        io: pool,
        image: "disk",
        snap: "one",
        source: "east:vms",
        is_last: false,
        note_interval: SIZE,
    };
    let Delivery { bytes, name } = image::send_from("east", &shipment, to, &|_| {}).await?;
    assert_eq!((bytes, name.as_str()), (4096, "disk"));
    assert_eq!(image::mirror_of("east", pool, "disk", to).await?, Some(name));
    Ok(())
}

async fn measure_a_clone(pool: &Pool, other: &Pool) -> Outcome {
    let clone = image::clone_locked(pool, "disk", "one", other, "clone").await?;
    let (parent, child) = image::clones_elsewhere(pool).await?.remove(0);
    assert_eq!(format!("{parent} {child}"), "disk@one mirrors/clone");
    let duration = Duration::from_secs(600);
    let load =
        Load { work: Work::Write, block_len: 4096, depth: 2, span: SIZE, seed: 1, ops_max: 8, duration };
    assert_eq!(bench::image::run(&clone, load, Arc::default()).await?.ops(), 8);
    Ok(clone.close().await?)
}

async fn remove_by_id(pool: &Pool) -> Outcome {
    let (id, other) = (image::id_of(pool, "copy").await?, image::id_of(pool, "disk").await?);
    assert!(matches!(
        image::remove_by_id(pool, "copy", &other, |_, _| {}).await,
        Err(ImageError::NotFound { .. })
    ));
    image::move_to_trash_by_id(pool, "copy", &id, Timestamp::default(), Duration::MAX).await?;
    assert!(matches!(Image::open_by_id(pool, &id, "copy", WRITABLE).await, Err(ImageError::Gone { .. })));
    let removed = image::find_in_trash(pool, "copy").await?;
    assert!(removed.expires() && removed.snapshots(pool).await?.is_empty());
    removed.delete_forced(pool, |_, _| {}).await?;
    assert!(image::trash(pool).await?.is_empty());
    Ok(())
}
