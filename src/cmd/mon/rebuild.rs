//! `cairn mon rebuild`.

use crate::cmd::osd::parse_osd;
use crate::cmd::session::block_on;
use crate::cmd::{Context, Format, print, print_line};
use anyhow::bail;
use cairn_conf::NodeConf;
use cairn_machine::rebuild::{Confirm, rebuild};
use cairn_machine::{DEFAULT_DIR, dir_option};
use cairn_types::OsdId;
use serde_json::json;
use std::io::{IsTerminal, stdin};
use std::path::PathBuf;

/// Rebuild the monitors from the OSDs, if the data of all of them is lost
///
/// Every OSD keeps the cluster's maps. This command asks all OSDs for them, shows what it has found, and
/// makes one new monitor on this machine that continues from the newest map. Disk images, pools and their
/// data stay as they are, and clients that run go on. It asks before it changes anything.
#[derive(clap::Args)]
pub struct Args {
    /// Give up an OSD that does not answer. It has to be created anew, and writes that only it has are lost
    #[arg(long, value_name = "OSD", value_parser = parse_osd)]
    without: Vec<OsdId>,
    /// Files of `cairn store export-maps`, for intact OSDs that cannot run. Their disks can be adopted afterwards
    #[arg(long, value_name = "FILE", value_delimiter = ',')]
    maps: Vec<PathBuf>,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// Directory of the cluster on this machine
    #[arg(long, default_value = DEFAULT_DIR)]
    dir: PathBuf,
}

pub fn run(context: &Context, args: &Args) -> anyhow::Result<()> {
    let layout = cairn_migrate::detect::open(&context.dir(&args.dir)?)?;
    let confirm: Confirm<'_> = &|text| ask(context, text);
    let (name, addr, epoch) =
        block_on(rebuild(&layout, &args.without, &args.maps, (!args.yes).then_some(confirm)))?;
    let more = match NodeConf::load(&layout)? {
        Some(_) => "The other machines add theirs within a minute.".to_owned(),
        None => format!("`cairn mon add b{}` adds another one.", dir_option(layout.dir())),
    };
    let line = format!("{name} continues from epoch {epoch}. {more}");
    print_line(context.format, &line, &json!({"mon": name, "addr": addr, "epoch": epoch}))
}

fn ask(context: &Context, text: &str) -> anyhow::Result<()> {
    let is_asked = context.format == Format::Text && stdin().is_terminal();
    if context.format == Format::Text {
        print(text)?;
    }
    if !is_asked {
        bail!("nothing was changed: confirm with --yes");
    }
    print("\nRebuild the monitors? Type yes: ")?;
    let mut answer = String::new();
    stdin().read_line(&mut answer)?;
    if answer.trim() != "yes" {
        bail!("nothing was changed");
    }
    Ok(())
}
