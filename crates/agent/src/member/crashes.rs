//! Reports the crashes of this machine's daemons to the monitors.

use cairn_conf::Layout;
use cairn_mon_api::{Crash, NodeCommand, Request};
use cairn_mon_client::MonClient;
use cairn_node::crashes::{Pending, pending};
use cairn_types::HostName;
use std::time::Duration;
use tokio::time::sleep;

const LOOK_INTERVAL: Duration = Duration::from_secs(2);
/// Pause after a failure. Until the cluster has level 3, the monitors refuse each report.
const RETRY: Duration = Duration::from_secs(20);

pub async fn report(mon: MonClient, layout: Layout, node: HostName) {
    // The daemons of `cairn up` belong to its directory, not to those of its nodes.
    let layout = layout.local_cluster().unwrap_or(layout);
    loop {
        let mut pause = LOOK_INTERVAL;
        // The lease is renewed on this thread, and the disk may hang.
        let dir = layout.clone();
        let found = tokio::task::spawn_blocking(move || pending(&dir)).await.unwrap_or_default();
        for Pending { path, daemon, time, reason } in found {
            let crash = Crash { daemon, node: node.clone(), time, reason: reason.into() };
            let reported = async {
                mon.change(Request::Node(NodeCommand::Crashed(crash))).await?;
                anyhow::Ok(tokio::task::spawn_blocking(|| std::fs::remove_file(path)).await??)
            };
            if let Err(error) = reported.await {
                tracing::debug!("cannot report a crash: {error:#}");
                pause = RETRY;
                break;
            }
        }
        sleep(pause).await;
    }
}
