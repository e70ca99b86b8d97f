//! Reports the crashes of this machine's daemons to the monitors.

use cairn_conf::Layout;
use cairn_mon_api::{Crash, NodeCommand, Request};
use cairn_mon_client::MonClient;
use cairn_node::crashes::{Pending, pending};
use cairn_types::HostName;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::sleep;

const LOOK_INTERVAL: Duration = Duration::from_secs(2);
/// Pause after a failure.
const RETRY: Duration = Duration::from_secs(20);

pub async fn report(mon: MonClient, layout: Layout, node: HostName) {
    // The daemons of `cairn up` belong to its directory, not to those of its nodes.
    let layout = layout.local_cluster().unwrap_or(layout);
    // The file system may have become read-only.
    let mut reported = BTreeSet::new();
    loop {
        let mut pause = LOOK_INTERVAL;
        // The lease is renewed on this thread, and the disk may hang.
        let dir = layout.clone();
        let mut found = tokio::task::spawn_blocking(move || pending(&dir)).await.unwrap_or_default();
        reported.retain(|path| found.iter().any(|crash| crash.path == *path));
        found.retain(|crash| !reported.contains(&crash.path));
        for Pending { path, daemon, time, reason } in found {
            let crash = Crash { daemon, node: node.clone(), time, reason: reason.into() };
            if let Err(error) = mon.change(Request::Node(NodeCommand::Crashed(crash))).await {
                tracing::debug!("cannot report a crash: {error:#}");
                pause = RETRY;
                break;
            }
            if let Err(error) = tokio::fs::remove_file(&path).await {
                tracing::warn!("cannot remove {}, whose crash is reported: {error}", path.display());
            }
            reported.insert(path);
        }
        sleep(pause).await;
    }
}
