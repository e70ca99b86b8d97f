//! Shows a running guest the new size of a disk.
//!
//! An NBD connection keeps the size that it began with. So the disk gets a new connection.

use super::devices::{connection, connection_name, growable};
use super::qmp::{Qmp, QmpError};
use serde_json::json;

/// Returns false if the guest does not run: QEMU may not own its disks then. Can be repeated after an interruption.
pub async fn show_size(qmp: &Qmp, disk: &str, size: u64) -> Result<bool, QmpError> {
    if qmp.execute("query-status", json!({})).await?["status"] != "running" {
        return Ok(false);
    }
    let nodes = qmp.execute("query-named-block-nodes", json!({"flat": true})).await?;
    let nodes = nodes.as_array().map_or(&[][..], Vec::as_slice);
    let known = nodes.iter().find(|node| node["node-name"] == disk);
    if known.and_then(|node| node["image"]["virtual-size"].as_u64()) < Some(size) {
        let (new, prefix) = (connection_name(disk, size), connection_name(disk, ""));
        let mut old: Vec<&str> = nodes.iter().filter_map(|node| node["node-name"].as_str()).collect();
        if !old.contains(&new.as_str()) {
            qmp.execute("blockdev-add", connection(disk, &new)).await?;
        }
        qmp.execute("blockdev-reopen", json!({"options": [growable(disk, &new)]})).await?;
        old.retain(|name| name.starts_with(&prefix) && *name != new);
        for name in old {
            qmp.execute("blockdev-del", json!({"node-name": name})).await?;
        }
    }
    // The connection has the size already. This tells the guest.
    qmp.execute("block_resize", json!({"node-name": disk, "size": size})).await?;
    Ok(true)
}
