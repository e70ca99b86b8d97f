//! Makes a light of a disk blink, so that somebody finds it in the machine.

use anyhow::Context;
use cairn_mon_api::{Blink, Disk};
use cairn_node::disks::disks;
use cairn_node::disks::light::{Activity, SlotLight};
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::time::sleep;

/// Time for which the light of activity is on, and then off. Normal work looks different.
const BEAT: Duration = Duration::from_millis(700);
/// Time between two reads. They are so few that nobody else who uses the disk has to wait.
const READ_INTERVAL: Duration = Duration::from_millis(20);

/// Blinks for a time. Returns what was done, which `told` gets when it begins.
pub async fn blink(asked: &Blink, told: &watch::Sender<String>) -> anyhow::Result<String> {
    let (path, time) = (&asked.path, Duration::from_secs(asked.seconds.into()));
    let listed = disks()?;
    let disk = find(&listed, path, asked.serial.as_deref()).map_err(anyhow::Error::msg)?;
    let until = Instant::now() + time;
    if let Some(_light) = SlotLight::on(Path::new(path)) {
        told.send_replace(format!("the locate LED of {path} is on"));
        sleep(time).await;
        return Ok(format!("the locate LED of {path} was on"));
    }
    let silent = || {
        let number = disk.serial.as_ref().map(|serial| format!(": look for serial number {serial}"));
        format!("{path} does not answer, so its LED cannot blink{}", number.unwrap_or_default())
    };
    let mut activity = Activity::open(Path::new(path), disk.size_bytes).with_context(silent)?;
    told.send_replace(format!("{path} has no locate LED: its activity LED blinks"));
    while Instant::now() < until {
        let rest = Instant::now() + BEAT;
        while Instant::now() < rest {
            activity.read().with_context(silent)?;
            sleep(READ_INTERVAL).await;
        }
        sleep(BEAT).await;
    }
    Ok(format!("the activity LED of {path} has blinked: it has no locate LED"))
}

/// The disk with this path, if it has the serial number that was asked for.
fn find<'a>(disks: &'a [Disk], path: &str, serial: Option<&str>) -> Result<&'a Disk, String> {
    let disk = disks.iter().find(|disk| disk.path == path);
    let disk = disk.ok_or_else(|| format!("there is no disk {path}: `cairn node disks` lists all"))?;
    match serial {
        Some(wanted) if disk.serial.as_deref() != Some(wanted) => Err(format!(
            "{path} is another disk now, not the one with serial number {wanted}: `cairn node disks` shows where that is"
        )),
        _ => Ok(disk),
    }
}
