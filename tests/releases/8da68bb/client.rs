//! A program for `cairn-client` of 8da68bb. Do not adapt it: it stands for the programs of others.

use bytes::Bytes;
use cairn_client::core::{Core, Effect, Event, Now, limits};
use cairn_client::image::{self, CreateOptions, Image, ImageError, LockPolicy, OpenMode, Piece};
use cairn_client::{BLOCKLIST_DURATION, Client, ClientOptions, ObjectIo, OpError, Pool, bench, objects};
use cairn_conf::ClientConf;
use cairn_types::{ObjectId, SnapId, Timestamp};
use std::error::Error;
use std::path::Path;
use std::time::Duration;
use tokio::fs::File;

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

const MIB: usize = 1 << 20;

/// Uses the pool `vms` of a cluster, and files in `dir`.
pub async fn run(conf: &Path, dir: &Path) -> Outcome {
    let pool = connect(conf).await?;
    plain_objects(&pool).await?;
    transfer(&pool, dir).await?;
    take_over(&pool, &connect(conf).await?).await?;
    own_driver(&pool)
}

async fn connect(conf: &Path) -> Outcome<Pool> {
    let conf = ClientConf::load(conf)?;
    let options = ClientOptions { identity: conf.load_identity()?, monitors: conf.monitors.into() };
    Ok(Client::connect(&options).await?.pool("vms").await?.with_timeout(Duration::from_secs(60)))
}

async fn plain_objects(pool: &Pool) -> Outcome {
    objects::put(pool, "first", Bytes::from_static(b"hello")).await?;
    assert_eq!(objects::get(pool, "first").await?.concat(), b"hello");
    assert_eq!(objects::stat(pool, "first").await?.size, 5);
    let mut is_listed = false;
    objects::ls(pool, |object| {
        is_listed |= object.name == "first";
        true
    })
    .await?;
    assert!(is_listed);
    objects::rm(pool, "first").await?;

    let options = bench::BenchOptions {
        work: bench::Work::Write,
        block_len: 4096,
        object_len: 16384,
        objects: 2,
        depth: 2,
        duration: Duration::from_secs(600),
        ops_max: Some(8),
        prefix: "load".to_owned(),
        seed: 1,
    };
    assert_eq!(bench::run(pool, &options, Default::default()).await?.ops, 8);
    Ok(bench::clean_up(pool, &options).await?)
}

async fn transfer(pool: &Pool, dir: &Path) -> Outcome {
    // Several chunks, with zeros between them and at the end.
    let mut content = vec![0; 4 * MIB];
    content[..5000].fill(b' ');
    content[2 * MIB + 7..3 * MIB + 9].fill(2);
    let (source, copy) = (dir.join("source.raw"), dir.join("copy.raw"));
    std::fs::write(&source, &content)?;
    for name in ["from-file", "from-memory"] {
        image::create(pool, name, CreateOptions { size: content.len() as u64, order: 20 }).await?;
        let image = Image::open(pool, name, OpenMode::ReadWrite(LockPolicy::HandOver)).await?;
        match name {
            "from-file" => {
                let (image, mut file) = (image.clone(), File::open(&source).await?);
                tokio::spawn(async move { image::import(&image, &mut file, &|_: u64| {}).await }).await??;
            }
            _ => image::import(&image, &mut &content[..], &|_| {}).await?,
        }
        let mut file = File::create(&copy).await?;
        image::export(&image, &mut file, &|_| {}).await?;
        file.set_len(image.size()).await?;
        assert!(std::fs::read(&copy)? == content, "{name} has other data");

        image.resize(512, true).await?;
        image::import(&image, &mut tokio::io::empty(), &|_| {}).await?;
        image::export(&image, &mut tokio::io::stdout(), &|_| {}).await?;
        image.close().await?;
        image::remove(pool, name, |_, _| {}).await?;
    }
    Ok(())
}

/// Takes an image from a client that refuses to hand it over.
async fn take_over(pool: &Pool, other: &Pool) -> Outcome {
    image::create(pool, "contested", CreateOptions::of_size(1 << 30)).await?;
    let theirs = Image::open(other, "contested", OpenMode::ReadWrite(LockPolicy::Keep)).await?;
    theirs.write(0, Bytes::from_static(b"theirs")).await?;
    let ours = Image::open(pool, "contested", OpenMode::ReadWrite(LockPolicy::HandOver)).await?;
    let Err(ImageError::InUse { addr, .. }) = ours.acquire_lock().await else { panic!("it is not in use") };
    assert_eq!((addr.nonce, addr.socket.ip()), (other.client().session(), other.addr().socket.ip()));
    assert_eq!((other.addr(), other.addr().nonce), (other.client().addr(), addr.nonce));

    pool.blocklist(other.addr(), BLOCKLIST_DURATION).await?;
    other.client().refresh().await?;
    let late = objects::put(other, "late", Bytes::from_static(b"late")).await;
    assert!(matches!(late, Err(objects::ObjectError::Op(OpError::Blocklisted { .. }))), "{late:?}");
    assert_eq!(ours.read(0, 6).await?, [Piece::Data(Bytes::from_static(b"theirs"))]);
    Ok(ours.close().await?)
}

/// Drives the state machine by itself, with an OSD that does not accept the connection.
fn own_driver(pool: &Pool) -> Outcome {
    let at = |steady_ms| Now { steady_ms, wall: Timestamp::default() };
    let mut core = Core::<()>::new(pool.client_id(), pool.addr());
    let map = pool.client().map().ok_or("no map")?;
    core.handle(at(1_000), Event::Maps { full: Some(Box::new((*map).clone())), increments: Vec::new() });
    assert_eq!(core.map().map(|map| map.epoch), Some(map.epoch));
    let (namespace, key, name) = (String::new(), String::new(), "watched".to_owned());
    let object = ObjectId { pool: pool.pool_id(), hash: 0, namespace, key, name, snap: SnapId::HEAD };
    core.handle(at(1_000), Event::Watch { cookie: 1, object });
    assert_eq!(core.ops_in_flight(), 1);
    let connects = |core: &mut Core<()>| {
        core.take_effects().find_map(|effect| match effect {
            Effect::Connect { conn, .. } => Some(conn),
            _ => None,
        })
    };
    let conn = connects(&mut core).ok_or("it does not connect")?;
    core.handle(at(2_000), Event::Closed(conn));
    let due_ms = core.timer_ms().ok_or("no timer")?;
    assert!((limits::RECONNECT_DELAY_MIN_MS..=limits::RECONNECT_DELAY_MAX_MS).contains(&(due_ms - 2_000)));
    assert_eq!(connects(&mut core), None);
    core.handle(at(due_ms), Event::Tick);
    assert!(connects(&mut core).is_some());

    let delays_ms = [limits::BUSY_DELAY_MIN_MS, limits::BUSY_DELAY_MAX_MS, limits::WATCH_PING_INTERVAL_MS];
    assert!(delays_ms.is_sorted());
    Ok(())
}
