//! `cairn vhost`: serves images by vhost-user-blk.

use super::daemon::{log, stopping};
use super::gateway::{self, Source};
use super::image::ImageName;
use super::session::block_on;
use super::{Context, Format, print, print_json};
use cairn_gateway::PoolDisk;
use cairn_gateway::nbd::UnixSocket;
use cairn_gateway::vhost::{Options, Server};
use serde_json::json;
use std::path::PathBuf;
use std::process::ExitCode;

/// Virtio has room for no more.
const SERIAL_LEN_MAX: usize = 20;

/// Subcommands of `cairn vhost`.
#[derive(clap::Subcommand)]
pub enum Command {
    Serve(Serve),
}

/// Serve an image to a QEMU on this machine by vhost-user-blk
///
/// Runs until it is stopped, and holds the lock of the image. QEMU needs shared memory and the device vhost-user-blk-pci.
#[derive(clap::Args)]
pub struct Serve {
    /// Unix socket to create
    #[arg(long, value_name = "PATH")]
    socket: PathBuf,
    #[command(flatten)]
    source: Source,
    /// Serial number of the disk; the default is the id of the image
    #[arg(long, value_name = "TEXT", value_parser = parse_serial)]
    serial: Option<String>,
}

fn parse_serial(text: &str) -> Result<String, String> {
    if (1..=SERIAL_LEN_MAX).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic()) {
        Ok(text.to_owned())
    } else {
        Err(format!("must be 1 to {SERIAL_LEN_MAX} ASCII characters without spaces"))
    }
}

/// Runs a subcommand of `cairn vhost`.
pub fn run(context: &Context, Command::Serve(args): Command) -> anyhow::Result<ExitCode> {
    block_on(serve(context, &args))?;
    Ok(ExitCode::SUCCESS)
}

async fn serve(context: &Context, args: &Serve) -> anyhow::Result<()> {
    let stop = stopping::asked_to()?;
    // Errors with the path are reported before anything is locked.
    let (socket, path) = (UnixSocket::bind(&args.socket)?, std::path::absolute(&args.socket)?);
    gateway::run(context, &args.source, stop, async |image, _, stop| {
        let (name, path) = (&args.source.name, path.to_string_lossy());
        match context.format {
            Format::Text => print(&format!("Serving {name} at {path}\n"))?,
            Format::Json => {
                let ImageName { pool, image: name } = &name.image;
                print_json(&json!({"pool": pool, "name": name, "socket": path, "size": image.size()}))?;
            }
        }
        // QEMU does not learn why a request waits or fails.
        log::start();
        let serial = args.serial.clone().unwrap_or_else(|| image.info().id);
        let server = Server::new(
            PoolDisk::of(image.clone()),
            Options { image: image.info().name, serial, ..Options::default() },
        );
        Ok(server.spawn(socket, stop).await?)
    })
    .await
}
