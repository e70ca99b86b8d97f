//! Internal to cairn's daemons and commands; not a library for other programs.
//!
//! This machine's part of a cluster: the directory of its daemons, its disks, stores and keys, and its [`network`].

pub mod adopt;
pub mod bring_up;
mod class;
pub mod device;
pub mod disks;
pub mod encrypt;
pub mod erase;
pub mod exported;
pub mod fitting;
pub mod flash_log;
pub mod genesis;
pub mod locate;
pub mod machine;
pub mod mon;
pub mod network;
pub mod nodes;
pub mod opener;
pub mod osd;
pub mod rebuild;
pub mod revive;
pub mod settle;
pub mod shared_disk;
pub mod store;
pub mod unlock;

use anyhow::bail;
use cairn_conf::Layout;
use cairn_node::systemd;
use cairn_types::{EntityName, ShellWord};
use std::path::Path;

/// Directory of the cluster if --dir is not given.
pub const DEFAULT_DIR: &str = ".cairn";

/// Directory of a machine that belongs to a cluster of several.
pub const NODE_DIR: &str = "/var/lib/cairn";

/// The option that selects this directory, to be appended to a command. Empty for the default directory.
pub fn dir_option(dir: &Path) -> String {
    if dir == Path::new(DEFAULT_DIR) {
        String::new()
    } else {
        format!(" --dir {}", ShellWord(&dir.to_string_lossy()))
    }
}

/// Whether systemd runs the daemons of a directory that belongs to a cluster of several machines.
pub fn is_service(dir: &Path) -> bool {
    dir == Path::new(NODE_DIR) && systemd::is_running()
}

/// The command that starts the daemons of a directory.
pub fn start_command(layout: &Layout) -> String {
    let dir = layout.dir();
    match layout.node_conf().exists() {
        true if is_service(dir) => "systemctl start cairn".to_owned(),
        true => format!("cairn node run{}", dir_option(dir)),
        false => format!("cairn up{}", dir_option(dir)),
    }
}

/// Opens a directory that must have a cluster. Where there is none at the default, it is that of the machine.
pub fn open_any_release(dir: &Path) -> anyhow::Result<Layout> {
    let (layout, of_node) = (Layout::new(dir), Layout::new(NODE_DIR));
    let layout =
        if dir == Path::new(DEFAULT_DIR) && !layout.exists() && of_node.exists() { of_node } else { layout };
    if !layout.exists() {
        bail!(
            "{} has no cluster; create one with `cairn up{}`, or with `cairn node init` if it is to have several \
             machines, or use another --dir",
            dir.display(),
            dir_option(dir)
        );
    }
    Ok(layout)
}

/// Checks that the cluster has this daemon.
pub fn check_known(layout: &Layout, name: &EntityName) -> anyhow::Result<()> {
    let all = layout.daemons()?;
    if !all.contains(name) {
        let all = all.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        return Err(cairn_command::error::missing(format!(
            "no daemon {name} in {}; there are {all}",
            layout.dir().display()
        )));
    }
    Ok(())
}
