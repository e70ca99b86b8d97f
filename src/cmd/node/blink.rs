//! `cairn node blink`.

use crate::cmd::session::block_on;
use crate::cmd::{Context, print_line, task, text};
use anyhow::bail;
use cairn_mon_api::{BLINK_MAX_S, Blink, Work};
use cairn_types::HostName;
use serde_json::json;
use std::time::Duration;

/// Make a light of a disk blink, to find it in its machine
///
/// Switches on the locate light of the disk's slot. Machines without such lights read the disk in a rhythm, so that its
/// activity light blinks; that is hard to see on a disk that is busy. The disk may be in use.
#[derive(clap::Args)]
pub struct Args {
    /// Name of the machine
    node: HostName,
    /// Path of the disk there, such as /dev/sdb
    device: String,
    /// Serial number that the disk must have, as `cairn node disks` shows it
    #[arg(long)]
    serial: Option<String>,
    /// Time after which it ends, at most 1h
    #[arg(long = "for", value_name = "TIME", value_parser = text::parse_duration, default_value = "2m")]
    time: Duration,
}

pub fn run(context: &Context, args: &Args) -> anyhow::Result<()> {
    let Args { node, device, serial, time } = args;
    let seconds = u32::try_from(time.as_secs()).unwrap_or(u32::MAX);
    if !(1..=BLINK_MAX_S).contains(&seconds) {
        bail!("invalid time for --for: must be 1s to {} min", BLINK_MAX_S / 60);
    }
    let blink = Blink { path: device.clone(), serial: serial.clone(), seconds };
    let command = blink.command(node);
    let (task, step) = block_on(async {
        let session = context.session().await?;
        let task = task::create(&session, node, Work::BlinkDisk(blink), command).await?;
        anyhow::Ok((task, task::wait_for_step(&session, task).await?))
    })?;
    let line = format!("{node}: {step}, for {seconds} s. `cairn task stop {task}` ends it.");
    print_line(context.format, &line, &json!({"task": task, "step": step}))
}
