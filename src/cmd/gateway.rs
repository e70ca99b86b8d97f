//! What `cairn nbd serve` and `cairn vhost serve` share: the image and its lock.

use super::image::ImageAt;
use super::pool_client::patient_pool;
use super::session::{self, renew_certificate};
use super::{Context, text};
use anyhow::bail;
use cairn_admin::dependants::{Guard, Operation};
use cairn_client::image::{self, CreateOptions, Image, ImageError, LockOwner, LockPolicy, OpenMode};
use cairn_client::{Client, Pool};
use futures_util::future::BoxFuture;
use std::pin::pin;
use std::time::Duration;
use tokio::sync::oneshot;

/// Longest time for releasing the image's lock when the server stops. The cluster may be down.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The same if the server never held the lock.
const ABANDON_TIMEOUT: Duration = Duration::from_millis(700);
/// Time between two looks at the certificate. A replacement of the CA waits this long.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(300);
/// The same after a failure, such as with a read-only directory.
const RENEWAL_RETRY: Duration = Duration::from_secs(3600);
/// Time for which a wait for the lock is not reported, since the owner may be about to release it.
const QUIET_WAIT: Duration = Duration::from_millis(500);

#[derive(clap::Args)]
pub struct Source {
    /// The image, such as vms/disk1, or a snapshot, such as vms/disk1@monday, which is read-only
    #[arg(value_name = "POOL/NAME[@SNAPSHOT]")]
    pub name: ImageAt,
    /// Create the image with this size if it does not exist
    #[arg(long, value_name = "SIZE", value_parser = text::parse_disk_size, conflicts_with = "read_only")]
    create: Option<u64>,
    /// Reject writes, and do not acquire the lock
    #[arg(long)]
    read_only: bool,
    /// Serve it even if a stopped VM or an RBD client has it; the writes of that client fail
    #[arg(long, conflicts_with = "read_only")]
    force: bool,
}

impl Source {
    fn guard<'a>(&'a self, pool: &'a Pool) -> Guard<'a, Pool> {
        Guard::new(pool, &self.name.image.image, Operation::Serve, "serve").with_force(self.force)
    }
}

/// Opens and locks the image, calls `serve`, and closes the image. `serve` must return after the future that it gets.
pub async fn run(
    context: &Context,
    args: &Source,
    stop: impl Future<Output = ()>,
    serve: impl AsyncFnOnce(&Image<Pool>, &Pool, BoxFuture<'static, ()>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    crate::version::act_as("gateway");
    let mut stop = pin!(stop);
    let is_read_only = args.read_only || args.name.snap.is_some();
    if let (Some(snap), true) = (&args.name.snap, args.create.is_some()) {
        bail!("--create makes a new image, which has no snapshot {snap}");
    }
    let (name, image_name) = (&args.name, &args.name.image);
    let open = async {
        let pool = patient_pool(context, &image_name.pool).await?;
        if let Some(size) = args.create {
            match image::create(&pool, &image_name.image, CreateOptions::of_size(size)).await {
                Ok(_) | Err(ImageError::Exists { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        if is_read_only {
            return Ok((name.open(&pool).await?, pool));
        }
        args.guard(&pool).check().await?;
        let image = Image::open(&pool, &image_name.image, OpenMode::ReadWrite(LockPolicy::Keep)).await?;
        if args.force {
            image.allow_takeover();
        }
        anyhow::Ok((image, pool))
    };
    let (image, pool) = tokio::select! {
        image = open => image?,
        () = &mut stop => return Ok(()),
    };
    // Acquire the lock now, not at the guest's first write, so that the user learns at once if another client
    // holds it.
    let locked = if is_read_only {
        Ok(true)
    } else {
        tokio::select! {
            locked = lock(&image, name) => args.guard(&pool).explain(locked).await.map(|()| true),
            () = &mut stop => Ok(false),
        }
    };
    let is_locked = matches!(locked, Ok(true));
    let served = match locked {
        Ok(true) => tokio::select! {
            served = serve_until(pool.client(), stop, async |stop| serve(&image, &pool, stop).await) => served,
            () = follow_monitors(context, pool.client()) => Ok(()),
            () = keep_renewed(context, pool.client()) => Ok(()),
        },
        Ok(false) => Ok(()),
        Err(error) => Err(error),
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

/// Never returns. A gateway may run for longer than its certificate lasts.
async fn keep_renewed(context: &Context, client: &Client) {
    loop {
        let renewed = async { renew_certificate(&session::conf(context)?, client.mon()).await };
        let pause = match renewed.await {
            Ok(()) => RENEWAL_INTERVAL,
            Err(error) => {
                tracing::warn!("cannot renew this client's certificate: {error:#}");
                RENEWAL_RETRY
            }
        };
        tokio::time::sleep(pause).await;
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

async fn serve_until(
    client: &Client,
    stop: impl Future<Output = ()>,
    serve: impl AsyncFnOnce(BoxFuture<'static, ()>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    // What ends the client ends the sessions, so that their guests do not wait for it.
    let mut rejected = None;
    let (end, ended) = oneshot::channel::<()>();
    let watch = async {
        tokio::select! {
            () = stop => {}
            error = client.rejected() => rejected = Some(error),
        }
        drop(end);
        anyhow::Ok(())
    };
    tokio::try_join!(serve(Box::pin(async { drop(ended.await) })), watch)?;
    rejected.map_or(Ok(()), |error| Err(error.into()))
}
