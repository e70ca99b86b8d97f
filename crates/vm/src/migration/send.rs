//! The end from which a guest leaves.

use super::converge::DOWNTIME_MIN_MS;
use super::link::uri;
use super::{INCOMING, Link, LinkEvent, Message, MoveError, OUTGOING, addresses};
use crate::disks::Sizes;
use crate::qemu::command::Accelerator;
use crate::qemu::qmp::{Qmp, QmpError, is_paused};
use crate::run_dir::{RunDir, Start};
use cairn_client::{Client, ClientOptions};
use cairn_mon_api::{Query, Reading};
use cairn_types::{EntityKind, EntityName};
use serde_json::{Value, json};
use std::io;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

/// Longest time until the other machine has the disks and QEMU ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Highest speed in bytes per second. QEMU's own limit is lower than that of fast networks.
const BANDWIDTH_MAX: u64 = 4 << 30;
/// Pause before the next attempt to let a guest go on.
const RESUME_INTERVAL: Duration = Duration::from_millis(10);

/// A guest on its way.
#[derive(Debug)]
pub struct Sent {
    /// Connections with the process that takes it.
    pub link: Link,
    /// What they report.
    pub news: mpsc::UnboundedReceiver<LinkEvent>,
    /// Its owner had stopped its processors.
    pub is_paused: bool,
}

/// Connects to the process that waits for the guest, and returns when QEMU waits for it there.
pub async fn prepare(
    client: &Client,
    options: &ClientOptions,
    start: &Start,
    run: &RunDir,
    qmp: &Qmp,
) -> Result<Sent, MoveError> {
    prepare_with(client, options, start, run, qmp, Sizes::new()).await
}

pub(crate) async fn prepare_with(
    client: &Client,
    options: &ClientOptions,
    start: &Start,
    run: &RunDir,
    qmp: &Qmp,
    sizes: Sizes,
) -> Result<Sent, MoveError> {
    let Reading::Vm(whole) = client.mon().read(Query::Vm(start.vm.clone())).await? else {
        return Err(MoveError::Over);
    };
    let migration = whole.vm.placement.migration.ok_or(MoveError::Over)?;
    let (_, port) = migration.listens.ok_or(MoveError::Over)?;
    let addrs = addresses(client, &migration.to, port).await?;
    let peer = EntityName::new(EntityKind::Client, migration.to.as_str()).map_err(io::Error::other)?;
    let (told, mut news) = mpsc::unbounded_channel();
    let link = Link::connect(options.identity.clone(), peer, addrs, run.file(OUTGOING), told)?;
    // A receiver of level 3 would compare it with its /proc/cpuinfo.
    let is_comparable = client.map().is_some_and(|map| map.levels.cluster >= cairn_types::Level(4));
    let processor = if is_comparable { crate::host::processor::current().await } else { None };
    let is_paused = is_paused(&qmp.execute("query-status", json!({})).await?);
    link.tell(Message::Guest {
        hardware: Box::new(start.hardware.clone()),
        accelerator: Accelerator::select(),
        is_paused,
        sizes,
        processor,
        hides_arch_capabilities: start.hides_arch_capabilities,
    });
    match timeout(READY_TIMEOUT, news.recv()).await {
        Ok(Some(LinkEvent::Message(Message::Ready))) => {}
        Ok(Some(LinkEvent::Message(Message::Failed(why)))) => return Err(MoveError::Refused(why)),
        Ok(Some(LinkEvent::Lost(error))) => return Err(error.into()),
        _ => return Err(MoveError::Refused("it does not answer".to_owned())),
    }
    Ok(Sent { link, news, is_paused })
}

/// Has QEMU send the guest to the socket of the link. It reports by events how far that is. When only the rest is left,
/// it stops the guest and waits for [`finish`].
///
/// QEMU sometimes misses a change to the memory if it looks for changes while it emulates processors: one of thirty moves
/// damaged a guest. Without any downtime allowed, QEMU 7 sends everything once, and looks when the guest is stopped.
pub async fn begin(qmp: &Qmp, accelerator: Accelerator) -> Result<(), QmpError> {
    set_capabilities(qmp, &["return-path"]).await?;
    begin_at(qmp, accelerator, BANDWIDTH_MAX).await
}

/// Needs no QEMU at the other end, which a return path does.
pub(super) async fn begin_at(qmp: &Qmp, accelerator: Accelerator, bytes_per_s: u64) -> Result<(), QmpError> {
    set_capabilities(qmp, &["events", "pause-before-switchover", "auto-converge"]).await?;
    let downtime_ms = if accelerator == Accelerator::Tcg { 0 } else { DOWNTIME_MIN_MS };
    let limits = json!({"downtime-limit": downtime_ms, "max-bandwidth": bytes_per_s});
    qmp.execute("migrate-set-parameters", limits).await?;
    qmp.execute("migrate", json!({"uri": uri(OUTGOING)})).await.map(drop)
}

/// Stops an emulated guest if QEMU goes on to look for changes. Later versions do that until they find none.
pub async fn settle(qmp: &Qmp, accelerator: Accelerator) -> Result<(), QmpError> {
    let state = qmp.execute("query-migrate", json!({})).await?;
    let looks = state["ram"]["dirty-sync-count"].as_u64();
    if accelerator == Accelerator::Tcg && state["status"] == "active" && looks > Some(1) {
        qmp.execute("stop", json!({})).await?;
    }
    Ok(())
}

/// Has QEMU send the rest of a guest that is stopped.
pub async fn finish(qmp: &Qmp) -> Result<(), QmpError> {
    qmp.execute("migrate-continue", json!({"state": "pre-switchover"})).await.map(drop)
}

/// Has QEMU give a move up, and returns when it has. The guest goes on.
pub async fn cancel(qmp: &Qmp) -> Result<(), QmpError> {
    qmp.execute("migrate_cancel", json!({})).await?;
    // QEMU 7 shuts the return path down before it changes the state. A write in between ends as "failed".
    let is_over = |state: &Value| {
        state["status"]
            .as_str()
            .is_none_or(|status| ["none", "cancelled", "failed", "completed"].contains(&status))
    };
    while !is_over(&qmp.execute("query-migrate", json!({})).await?) {
        sleep(RESUME_INTERVAL).await;
    }
    Ok(())
}

/// Has QEMU wait for a guest at the socket of the link. It reports by an event that all of it is there.
pub async fn wait(qmp: &Qmp) -> Result<(), QmpError> {
    set_capabilities(qmp, &["events", "return-path"]).await?;
    qmp.execute("migrate-incoming", json!({"uri": uri(INCOMING)})).await.map(drop)
}

/// Switches capabilities of QEMU's migration on.
async fn set_capabilities(qmp: &Qmp, on: &[&str]) -> Result<Value, QmpError> {
    let all: Vec<Value> = on.iter().map(|name| json!({"capability": name, "state": true})).collect();
    qmp.execute("migrate-set-capabilities", json!({"capabilities": all})).await
}

/// Share of the memory that was sent, in percent.
pub async fn progress(qmp: &Qmp) -> Option<u8> {
    let state = qmp.execute("query-migrate", json!({})).await.ok()?;
    let (total, left) = (state["ram"]["total"].as_u64()?, state["ram"]["remaining"].as_u64()?);
    (total > 0).then(|| (total.saturating_sub(left) * 100 / total) as u8)
}

/// Lets a guest go on that was stopped in order to send it. It may take a moment until QEMU has given that up.
pub async fn resume(qmp: &Qmp) -> Result<(), QmpError> {
    while qmp.execute("query-status", json!({})).await?["running"] != true {
        if let Err(error @ QmpError::Ended) = qmp.execute("cont", json!({})).await {
            return Err(error);
        }
        sleep(RESUME_INTERVAL).await;
    }
    Ok(())
}
