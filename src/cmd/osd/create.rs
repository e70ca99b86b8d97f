//! `cairn osd create`.

use crate::cmd::act;
use crate::cmd::node::disks::rows;
use crate::cmd::session::block_on;
use crate::cmd::{Context, Format, print, print_json, sentence};
use anyhow::{Context as _, bail};
use cairn_admin::Call;
use cairn_admin::actions::osd_disk::Create;
use cairn_admin::document::disks::Disk;
use cairn_admin::queries::nodes::ListDisks;
use cairn_admin::query::Query;
use futures_util::future::join_all;
use serde_json::json;
use std::io::{IsTerminal, Write, stdin};

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    one: Call<Create>,
    /// Create an OSD on each empty disk of the cluster, or of the machine that --node names
    #[arg(long, conflicts_with_all = ["id", "size", "device", "host", "dir"])]
    all_empty_disks: bool,
    /// Do not ask before using all empty disks
    #[arg(long, requires = "all_empty_disks")]
    yes: bool,
}

pub fn run(context: &Context, args: &Args) -> anyhow::Result<()> {
    if args.all_empty_disks {
        block_on(create_all(context, &args.one.request, args.yes))
    } else {
        act(context, &args.one)
    }
}

/// Creates an OSD on each empty disk of one machine, or of all.
async fn create_all(context: &Context, like: &Create, yes: bool) -> anyhow::Result<()> {
    let mut disks = ListDisks { node: like.node.clone() }.read(&context.reader().await?).await?;
    disks.retain(|disk| disk.state == "empty");
    if disks.is_empty() {
        bail!("there is no empty disk: `cairn node disks` shows what is on each");
    }
    if !yes {
        confirm(&disks)?;
    }
    // All machines work at the same time.
    let created = join_all(disks.iter().map(async |disk| {
        let call = Call::<Create>::from_json(
            &json!({"node": disk.node, "device": disk.path, "serial": disk.serial, "class": like.class, "osds_per_device": like.osds_per_device, "no_encryption": like.no_encryption}),
        )?;
        let created = context.admin(None).await?.carry_out(&call).await?.output;
        anyhow::Ok((created.osd.context("no OSD was made")?, created.note))
    }));
    let (mut made, mut failed) = (Vec::new(), 0);
    for (disk, created) in disks.iter().zip(created.await) {
        let node = &disk.node;
        match created {
            Ok((osd, note)) => {
                if context.format == Format::Text {
                    let what = match like.osds_per_device {
                        Some(count @ 2..) => format!("{count} OSDs are"),
                        _ => format!("osd.{osd} is"),
                    };
                    let note = note.map(|note| format!(" {note}")).unwrap_or_default();
                    print(&format!("{what} made on {}, {node}.{note}\n", disk.path))?;
                }
                made.push(json!({"osd": osd, "node": node, "device": disk.path}));
            }
            Err(error) => {
                eprintln!("{}, {node}: {}", disk.path, sentence(&error));
                failed += 1;
            }
        }
    }
    if context.format == Format::Json {
        print_json(&made)?;
    }
    if failed > 0 {
        bail!("{failed} of {} disks have no OSD: `cairn task ls` has the reasons", disks.len());
    }
    Ok(())
}

/// Shows the disks, and asks whether to go on.
fn confirm(disks: &[Disk]) -> anyhow::Result<()> {
    if !stdin().is_terminal() {
        bail!(
            "add --yes to create an OSD on each empty disk: `cairn node disks` lists them, {} now",
            disks.len()
        );
    }
    let mut out = std::io::stderr().lock();
    write!(out, "{}", rows(disks))?;
    write!(out, "Create an OSD on each of these disks? [y/N] ")?;
    out.flush()?;
    let mut answer = String::new();
    stdin().read_line(&mut answer).context("cannot read the answer")?;
    match answer.trim() {
        "y" | "Y" | "yes" => Ok(()),
        _ => bail!("nothing was changed"),
    }
}
