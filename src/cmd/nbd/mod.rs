//! `cairn nbd`: serves images as network block devices.

use super::Context;
use super::Format;
use super::daemon::stopping;
use super::image::{ImageAt, ImageName};
use super::pool_client::patient_pool;
use super::session::block_on;
use super::{print, print_json, text};
use anyhow::bail;
use cairn_client::image::{self, CreateOptions, Image, ImageError, LockOwner, LockPolicy, OpenMode};
use cairn_client::{Client, ObjectIo, Pool};
use cairn_gateway::PoolDisk;
use cairn_gateway::nbd::{Admission, Export, Listener, Server};
use cairn_net::{Expect, PeerId};
use cairn_types::{EntityKind, OsdMap, PoolAccess, PoolId, Rights};
use serde_json::json;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::{Pin, pin};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Longest time for releasing the image's lock when the server stops. The cluster may be down.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The same if the server never held the lock.
const ABANDON_TIMEOUT: Duration = Duration::from_millis(700);
/// Time for which a wait for the lock is not reported, since the owner may be about to release it.
const QUIET_WAIT: Duration = Duration::from_millis(500);

/// Subcommands of `cairn nbd`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// Serve an image to QEMU, nbd-client and other NBD clients
    Serve(Serve),
}

/// Serve an image to QEMU, nbd-client and other NBD clients
///
/// Runs until it is stopped, and holds the lock of the image.
#[derive(clap::Args)]
#[command(group(clap::ArgGroup::new("where").required(true).args(["socket", "listen"])))]
pub struct Serve {
    /// The image, such as vms/disk1, or a snapshot, such as vms/disk1@monday, which is read-only
    #[arg(value_name = "POOL/NAME[@SNAPSHOT]")]
    name: ImageAt,
    /// Unix socket to create
    #[arg(long, value_name = "PATH")]
    socket: Option<PathBuf>,
    /// TCP address to listen on; clients need TLS and a client certificate of this cluster
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<SocketAddr>,
    /// Create the image with this size if it does not exist
    #[arg(long, value_name = "SIZE", value_parser = text::parse_disk_size, conflicts_with = "read_only")]
    create: Option<u64>,
    /// Reject writes, and do not acquire the lock
    #[arg(long)]
    read_only: bool,
}

/// Runs a subcommand of `cairn nbd`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Serve(args) => block_on(serve(context, &args))?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn serve(context: &Context, args: &Serve) -> anyhow::Result<()> {
    crate::version::act_as("gateway");
    let mut stop = pin!(stopping::asked_to()?);
    let is_read_only = args.read_only || args.name.snap.is_some();
    if let (Some(snap), true) = (&args.name.snap, args.create.is_some()) {
        bail!("--create makes a new image, which has no snapshot {snap}");
    }
    // Errors with the path or port are reported before anything is locked.
    let (listener, uri) = listen(context, args)?;
    let (name, image_name) = (&args.name, &args.name.image);
    let open = async {
        let pool = patient_pool(context, &image_name.pool).await?;
        if let Some(size) = args.create {
            match image::create(&pool, &image_name.image, CreateOptions::of_size(size)).await {
                Ok(_) | Err(ImageError::Exists { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        let image = match is_read_only {
            true => name.open(&pool).await?,
            false => Image::open(&pool, &image_name.image, OpenMode::ReadWrite(LockPolicy::Keep)).await?,
        };
        anyhow::Ok((image, (pool.client().clone(), pool.pool_id())))
    };
    let (image, client) = tokio::select! {
        image = open => image?,
        () = &mut stop => return Ok(()),
    };
    // Acquire the lock now, not at the guest's first write, so that the user learns at once if another client
    // holds it.
    let locked = match is_read_only {
        true => Ok(true),
        false => tokio::select! {
            locked = lock(&image, name) => locked.map(|()| true),
            () = &mut stop => Ok(false),
        },
    };
    let is_locked = matches!(locked, Ok(true));
    let served = match locked {
        Ok(true) => tokio::select! {
            served = serve_image(context, name, (&image, &client), listener, &uri, stop) => served,
            () = follow_monitors(context, &client.0) => Ok(()),
        },
        Ok(false) => Ok(()),
        Err(error) => Err(error.into()),
    };
    // Close the image in any case: a watch that is left behind delays others until it expires.
    let timeout = if is_locked { CLOSE_TIMEOUT } else { ABANDON_TIMEOUT };
    let closed = tokio::time::timeout(timeout, image.close()).await;
    served?;
    match closed {
        Ok(closed) => Ok(closed?),
        Err(_) if !is_locked => Ok(()),
        // The user wants the server to stop. The lock expires, since this process no longer renews its watch.
        Err(_) => bail!(
            "the cluster does not answer, so the lock of {name} was not released; it expires 30 s after the \
             cluster recovers"
        ),
    }
}

/// Never returns. The next start of this gateway may come when today's monitors are all gone.
async fn follow_monitors(context: &Context, client: &Client) {
    loop {
        context.follow_monitors(client.mon()).await;
        tokio::time::sleep(Duration::from_secs(60)).await;
    }
}

fn listen(context: &Context, args: &Serve) -> anyhow::Result<(Listener, String)> {
    match (&args.socket, args.listen) {
        (Some(path), _) => {
            let full = std::path::absolute(path)?;
            Ok((Listener::unix(path)?, text::nbd_unix_uri(&full)))
        }
        (None, Some(addr)) => {
            // This one follows renewals of the certificate.
            let identity = crate::cmd::pool_client::options(context)?.identity;
            let listener = Listener::tcp(addr, identity, Expect::Kind(EntityKind::Client))?;
            let addr = listener.local_addr().unwrap_or(addr);
            Ok((listener, format!("nbds://{addr}")))
        }
        (None, None) => bail!("no address to serve at; use --socket PATH or --listen IP:PORT"),
    }
}

/// Acquires the lock, and tells the user who holds it while it waits.
async fn lock(image: &Image<Pool>, name: &ImageAt) -> Result<(), ImageError> {
    let mut owner = image.lock_owner();
    let tell = async {
        while owner.wait_for(Option::is_some).await.is_ok() {
            tokio::time::sleep(QUIET_WAIT).await;
            let Some(LockOwner { session, addr }) = owner.borrow_and_update().clone() else { continue };
            eprintln!(
                "Waiting for the lock of {name}: session {session} at {addr} holds it and does not answer. It will be fenced \
                 5 s after its connections close, or after 30 s if its machine is gone."
            );
            if owner.changed().await.is_err() {
                break;
            }
        }
        std::future::pending::<()>().await;
    };
    tokio::select! {
        locked = image.acquire_lock() => locked,
        () = tell => Ok(()),
    }
}

/// Admits those to an image who have rights for its pool.
struct PoolRights {
    client: Client,
    pool: PoolId,
    wanted: PoolAccess,
}

impl Admission for PoolRights {
    fn rejected<'a>(&'a self, guest: &'a PeerId) -> Pin<Box<dyn Future<Output = ()> + Send + 'a>> {
        Box::pin(async {
            let may = |rights: &Rights| rights.on_pool(self.pool) >= Some(self.wanted);
            let is_rejected = |map: &OsdMap| !map.rights(&guest.name, &guest.key).is_some_and(may);
            // An error means that the client has stopped, which ends everything.
            let _ = self.client.wait_for_map(is_rejected).await;
        })
    }
}

async fn serve_image(
    context: &Context,
    name: &ImageAt,
    (image, (client, pool)): (&Image<Pool>, &(Client, PoolId)),
    listener: Listener,
    uri: &str,
    stop: impl Future<Output = ()>,
) -> anyhow::Result<()> {
    let server = Server::new(vec![Export {
        name: name.to_string(),
        description: format!("cairn image {name}"),
        device: Arc::new(PoolDisk::of(image.clone())),
    }])?;
    match context.format {
        Format::Text => print(&format!("Serving {name} at {uri}\n"))?,
        Format::Json => {
            let ImageAt { image: ImageName { pool, image: name }, .. } = name;
            print_json(&json!({"pool": pool, "name": name, "uri": uri, "size": image.size()}))?
        }
    }
    let wanted = if image.is_read_only() { PoolAccess::Read } else { PoolAccess::Write };
    let rights = PoolRights { client: client.clone(), pool: *pool, wanted };
    let listener = listener.with_admission(Arc::new(rights));
    // What ends the client ends the sessions: their guests get errors at once instead of waiting.
    let mut rejected = None;
    let (end, ended) = oneshot::channel::<()>();
    let watch = async {
        tokio::select! {
            () = stop => {}
            error = client.rejected() => rejected = Some(error),
        }
        drop(end);
    };
    tokio::join!(server.serve(listener, Box::pin(async { drop(ended.await) })), watch);
    rejected.map_or(Ok(()), |error| Err(error.into()))
}
