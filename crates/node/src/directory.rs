//! What the directory of a cluster tells about its daemons on this machine.
//!
//! | file | says |
//! |---|---|
//! | `run/NAME.pid` | the daemon runs; it keeps the file locked |
//! | `run/NAME.stopped` | an operator has stopped the daemon, so the node agent does not start it |
//! | `run/node.pid` | a node agent runs |
//! | `run/up.pid` | `cairn up` runs |

use crate::NodeError;
use cairn_conf::{DaemonConf, Held, Layout, Role, running};
use cairn_types::EntityName;
use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

/// The pid file of the node agent.
pub fn node_pid_file(layout: &Layout) -> PathBuf {
    layout.run_dir().join("node.pid")
}

/// The pid file of the `cairn up` that watches the daemons.
pub fn up_pid_file(layout: &Layout) -> PathBuf {
    layout.run_dir().join("up.pid")
}

/// The running daemons.
pub fn all_running(layout: &Layout) -> Result<Vec<(EntityName, Held)>, NodeError> {
    let mut found = Vec::new();
    for name in layout.daemons()? {
        if let Some(held) = running(&layout.pid_file(&name))? {
            found.push((name, held));
        }
    }
    Ok(found)
}

fn stopped_file(layout: &Layout, name: &EntityName) -> PathBuf {
    layout.run_dir().join(format!("{name}.stopped"))
}

/// Keeps the node agent from starting a daemon, also after a restart of the machine.
pub fn hold(layout: &Layout, name: &EntityName) -> Result<(), NodeError> {
    let path = stopped_file(layout, name);
    std::fs::write(&path, "").map_err(|source| NodeError::File { path, source })
}

/// Whether an operator has stopped a daemon.
pub fn is_held(layout: &Layout, name: &EntityName) -> bool {
    stopped_file(layout, name).exists()
}

/// Allows the node agent to start a daemon again.
pub fn release(layout: &Layout, name: &EntityName) -> Result<(), NodeError> {
    let path = stopped_file(layout, name);
    match std::fs::remove_file(&path) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => Err(NodeError::File { path, source }),
        _ => Ok(()),
    }
}

/// The daemons that the node agent keeps running: all that are complete and were not stopped by an operator.
pub fn wanted(layout: &Layout) -> Result<BTreeSet<EntityName>, NodeError> {
    let mut wanted = BTreeSet::new();
    for name in layout.daemons()? {
        if !is_held(layout, &name) && has_store(layout, &name)? {
            wanted.insert(name);
        }
    }
    Ok(wanted)
}

/// Returns false for an OSD whose store is still being made, or is lost.
fn has_store(layout: &Layout, name: &EntityName) -> Result<bool, NodeError> {
    if name.osd_id().is_none() {
        return Ok(true);
    }
    match DaemonConf::load(&layout.daemon_conf(name))?.role {
        // If the link leads nowhere, the OSD searches for its disk.
        Role::Osd(osd) => Ok(osd.store.is_symlink() || osd.store.exists()),
        _ => Ok(true),
    }
}
