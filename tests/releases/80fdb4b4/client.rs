//! A program for `cairn-client` of 80fdb4b4. Do not adapt it: it stands for the programs of others.

use bytes::Bytes;
use cairn_client::core::{Event, Objecter, limits};
use cairn_client::image::{
    self, Chunk, CreateOptions, Destination, Image, LockPolicy, OpenMode, Piece, Pipe, Source,
};
use cairn_client::{Client, ClientError, ClientOptions, FENCE_DURATION, ObjectIo, OpError, Pool, objects};
use cairn_conf::ClientConf;
use cairn_core::{Core, Now};
use cairn_types::{SessionId, Timestamp};
use std::error::Error;
use std::io;
use std::path::Path;
use std::time::Duration;
use tokio::fs::File;
use tokio::io::AsyncWriteExt;

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

const WRITABLE: OpenMode = OpenMode::ReadWrite(LockPolicy::HandOver);

/// Uses the pool `vms` of a cluster, and files in `dir`.
pub async fn run(conf: &Path, dir: &Path) -> Outcome {
    let pool = connect(conf).await?;
    snapshots(&pool).await?;
    transfer(pool.clone(), File::create(dir.join("own.raw")).await?).await?;
    assert_eq!(std::fs::read(dir.join("own.raw"))?, [[0; 4096], [7; 4096]].concat());
    fence(&pool, &connect(conf).await?).await?;

    let missing = pool.client().pool("missing").await.err().ok_or("the pool exists")?;
    assert!(!is_temporary(&missing));
    let mut core = Objecter::<()>::new(pool.client_id(), None);
    core.handle(Now::default(), Event::Stop, &mut Vec::new());
    assert_eq!((core.refusal(), core.next_wakeup()), (Some(OpError::Closed), None));
    assert!(limits::BUSY_DELAY_MIN < limits::WATCH_PING_INTERVAL);
    Ok(())
}

async fn connect(conf: &Path) -> Outcome<Pool> {
    let conf = ClientConf::load(conf)?;
    let options = ClientOptions { identity: conf.load_identity()?, monitors: conf.monitors.into() };
    Ok(Client::connect(&options).await?.pool("vms").await?.with_timeout(Duration::from_secs(60)))
}

fn is_temporary(error: &ClientError) -> bool {
    match error {
        ClientError::Bind(_) | ClientError::Monitors(_) | ClientError::Op(_) => true,
        ClientError::NoMonitors | ClientError::BadAnswer | ClientError::NoPool { .. } => false,
    }
}

async fn snapshots(pool: &Pool) -> Outcome {
    image::create(pool, "template", CreateOptions::of_size(1 << 30)).await?;
    let template = Image::open(pool, "template", WRITABLE).await?;
    template.write(0, Bytes::from_static(b"before")).await?;
    template.create_snapshot("one").await?;
    template.write(0, Bytes::from_static(b"after!")).await?;
    template.close().await?;
    assert_eq!(image::snapshots(pool, "template").await?[0].name, "one");

    image::clone(pool, "template", "one", pool, "clone").await?;
    assert!(image::info(pool, "clone").await?.parent.is_some());
    image::move_to_trash(pool, "clone", Timestamp::default(), Duration::MAX).await?;
    image::find_in_trash(pool, "clone").await?.restore(pool, "restored").await?;
    let restored = Image::open(pool, "restored", WRITABLE).await?;
    restored.flatten(|_, _| {}).await?;
    assert_eq!(Piece::concat(restored.read(0, 6).await?), b"before");
    Ok(restored.close().await?)
}

struct OneChunk(Option<Chunk>);

impl Source for OneChunk {
    async fn next(&mut self) -> io::Result<Option<Chunk>> {
        Ok(self.0.take())
    }
}

struct OwnFile(File);

impl Destination for OwnFile {
    async fn write(&mut self, piece: Piece) -> io::Result<()> {
        let data = Piece::concat(vec![piece]);
        // This call would be ambiguous if files were destinations, too.
        let written = self.0.write(&data).await?;
        self.0.write_all(&data[written..]).await
    }

    async fn end(&mut self) -> io::Result<()> {
        self.0.flush().await
    }
}

async fn fill<I: ObjectIo>(io: &I, name: &str, mut source: impl Source) -> Outcome<Image<I>> {
    image::create(io, name, CreateOptions::of_size(8192)).await?;
    let image = Image::open(io, name, WRITABLE).await?;
    image::import::<I>(&image, &mut source, &|_| {}).await?;
    Ok(image)
}

async fn transfer(pool: Pool, file: File) -> Outcome {
    let chunk = Chunk { offset: 4096, data: vec![7; 4096].into() };
    let first = fill(&pool, "chunks", OneChunk(Some(chunk))).await?;
    let mut memory = Pipe::new(Vec::new());
    image::export(&first, &mut memory, &|_| {}).await?;
    let second = fill(&pool, "piped", Pipe::new(io::Cursor::new(memory.into_inner()))).await?;
    image::export::<Pool>(&second, &mut OwnFile(file), &|_| {}).await?;
    first.close().await?;
    Ok(second.close().await?)
}

async fn fence(pool: &Pool, other: &Pool) -> Outcome {
    objects::put(other, "early", Bytes::from_static(b"early")).await?;
    let session = SessionId(other.client().session());
    pool.catch_up(pool.fence(session, None, FENCE_DURATION).await?).await?;
    other.client().refresh().await?;
    assert_eq!(other.client().rejected().await, OpError::Blocklisted { session });
    assert_eq!(objects::get(pool, "early").await?.concat(), b"early");
    Ok(())
}
