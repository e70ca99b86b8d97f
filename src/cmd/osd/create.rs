//! `cairn osd create`.

use super::{all_disks, parse_osd};
use crate::cmd::session::{Session, block_on};
use crate::cmd::{Context, print_line, task, text};
use crate::local::osd::{NewOsd, create};
use crate::local::{self, DEFAULT_DIR};
use anyhow::{Context as _, bail};
use cairn_conf::ClientConf;
use cairn_mon_api::{NewDisk, Output, Work};
use cairn_types::{HostName, OsdId};
use serde_json::json;
use std::path::PathBuf;

/// Create an OSD, and start it
///
/// With --id one takes the place of an OSD that was destroyed: it is filled with what that one had.
#[derive(clap::Args)]
pub struct Args {
    /// Machine that gets it, in a cluster of several [default: this one]
    #[arg(long, value_name = "NAME", conflicts_with_all = ["host", "dir"])]
    node: Option<HostName>,
    /// Number of a destroyed OSD [default: a free number]
    #[arg(long, value_name = "OSD", value_parser = parse_osd)]
    id: Option<OsdId>,
    /// Size of a new one; its file grows as it is filled [default: 10GiB]
    #[arg(long, value_parser = text::parse_size)]
    size: Option<u64>,
    /// Disk of a new one: a block device, or a file that has its length already [default: a new file]
    #[arg(long, value_name = "PATH", conflicts_with = "size")]
    device: Option<PathBuf>,
    /// Lose whatever is on the disk; its serial number has to be given as well
    #[arg(long, requires = "device")]
    wipe: bool,
    /// Serial number that the disk must have, as `cairn node disks` shows it
    #[arg(long, requires = "device")]
    serial: Option<String>,
    /// Create an OSD on each empty disk of the cluster, or of the machine that --node names
    #[arg(long, conflicts_with_all = ["id", "size", "device", "host", "dir"])]
    all_empty_disks: bool,
    /// Do not ask before using all empty disks
    #[arg(long, requires = "all_empty_disks")]
    yes: bool,
    /// Host it stands on, for CRUSH [default: this machine; with `cairn up` n1 for osd.0, and so on]
    #[arg(long, value_name = "NAME")]
    host: Option<String>,
    /// Directory of the cluster
    #[arg(long, default_value = DEFAULT_DIR)]
    dir: PathBuf,
}

pub fn run(context: &Context, args: &Args) -> anyhow::Result<()> {
    if args.all_empty_disks {
        return block_on(all_disks::create(context, args.node.as_ref(), args.yes));
    }
    let osd = match &args.node {
        Some(node) => block_on(create_there(context, node, args))?,
        None => {
            let layout = local::open(&args.dir)?;
            let Args { id, size: size_bytes, device, wipe, serial, host, .. } = args;
            let (device, serial, host) = (device.clone(), serial.clone(), host.clone());
            let new = NewOsd { id: *id, size_bytes: *size_bytes, device, wipe: *wipe, serial, host };
            block_on(async {
                let session = Session::start(&ClientConf::load(&layout.client_conf())?).await?;
                create(&session, &layout, &new).await
            })?
        }
    };
    print_line(context.format, &format!("{osd} is made, and running."), &json!({"osd": osd}))
}

/// Has another machine create the OSD.
async fn create_there(context: &Context, node: &HostName, args: &Args) -> anyhow::Result<OsdId> {
    let disk = match (&args.device, args.size) {
        (Some(path), _) => {
            let path = path.to_str().filter(|path| path.starts_with('/'));
            let path = path.context("name the device by its whole path on that machine, such as /dev/sdb")?;
            NewDisk::Device { path: path.to_owned(), serial: args.serial.clone(), wipe: args.wipe }
        }
        (None, Some(size_bytes)) => NewDisk::File { size_bytes },
        (None, None) => {
            bail!("say which disk {node} is to use: --device /dev/sdb, or --size 10GiB for a new file")
        }
    };
    let command = command(node, args.id, &disk);
    let session = context.session().await?;
    let task = task::create(&session, node, Work::CreateOsd { id: args.id, disk }, command).await?;
    match task::wait(&session, task).await? {
        Output::Osd(osd) => Ok(osd),
        Output::Nothing | Output::Note(_) => bail!("task {task} made no OSD: update cairn on {node}"),
    }
}

/// The command that creates such an OSD.
pub fn command(node: &HostName, id: Option<OsdId>, disk: &NewDisk) -> String {
    let mut command = format!("cairn osd create --node {node}");
    if let Some(osd) = id {
        command += &format!(" --id {}", osd.0);
    }
    command + &disk.options()
}
