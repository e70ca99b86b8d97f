//! `cairn nbd`: serves images as network block devices.

use super::Context;
use super::Format;
use super::daemon::stopping;
use super::gateway::{self, Source};
use super::image::{ImageAt, ImageName};
use super::session::block_on;
use super::{print, print_json, text};
use anyhow::bail;
use cairn_client::image::Image;
use cairn_client::{Client, ObjectIo, Pool};
use cairn_gateway::PoolDisk;
use cairn_gateway::nbd::{Admission, Export, Listener, Server};
use cairn_net::{Expect, PeerId};
use cairn_types::{EntityKind, OsdMap, PoolAccess, PoolId, Rights};
use futures_util::future::BoxFuture;
use serde_json::json;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::process::ExitCode;
use std::sync::Arc;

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
    /// Unix socket to create
    #[arg(long, value_name = "PATH")]
    socket: Option<PathBuf>,
    /// TCP address to listen on; clients need TLS and a client certificate of this cluster
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<SocketAddr>,
    #[command(flatten)]
    source: Source,
}

/// Runs a subcommand of `cairn nbd`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Serve(args) => block_on(serve(context, &args))?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn serve(context: &Context, args: &Serve) -> anyhow::Result<()> {
    let stop = stopping::asked_to()?;
    // Errors with the path or port are reported before anything is locked.
    let (listener, uri) = listen(context, args)?;
    gateway::run(context, &args.source, stop, async |image, pool, stop| {
        serve_image(context, &args.source.name, (image, pool), listener, &uri, stop).await
    })
    .await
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

/// Admits those to an image who have rights for its pool.
struct PoolRights {
    client: Client,
    pool: PoolId,
    namespace: String,
    wanted: PoolAccess,
}

impl Admission for PoolRights {
    fn rejected<'a>(&'a self, guest: &'a PeerId) -> Pin<Box<dyn Future<Output = ()> + Send + 'a>> {
        Box::pin(async {
            let may = |rights: &Rights| {
                cairn_ceph::namespaces::access(rights, self.pool, &self.namespace) >= Some(self.wanted)
            };
            let is_rejected = |map: &OsdMap| !map.rights(&guest.name, &guest.key).is_some_and(may);
            // An error means that the client has stopped, which ends everything.
            let _ = self.client.wait_for_map(is_rejected).await;
        })
    }
}

async fn serve_image(
    context: &Context,
    name: &ImageAt,
    (image, pool): (&Image<Pool>, &Pool),
    listener: Listener,
    uri: &str,
    stop: BoxFuture<'static, ()>,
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
    let rights = PoolRights {
        client: pool.client().clone(),
        pool: pool.pool_id(),
        namespace: pool.namespace().to_owned(),
        wanted,
    };
    let listener = listener.with_admission(Arc::new(rights));
    server.serve(listener, stop).await;
    Ok(())
}
