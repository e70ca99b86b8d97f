//! Runs Ceph's `osdmaptool`, if it is installed.

use cairn_types::PgId;
use std::collections::BTreeMap;
use std::process::Command;

/// The tool, with a temporary directory of its own.
pub struct OsdMapTool {
    dir: tempfile::TempDir,
}

impl OsdMapTool {
    /// Finds the installed tool.
    pub fn find() -> Self {
        Command::new("osdmaptool")
            .arg("--help")
            .output()
            .expect("this test needs osdmaptool (Debian package ceph-base)");
        OsdMapTool { dir: tempfile::tempdir().unwrap() }
    }

    /// Writes a file in the directory.
    pub fn write(&self, name: &str, bytes: &[u8]) {
        std::fs::write(self.dir.path().join(name), bytes).unwrap();
    }

    /// Runs the tool in the directory and returns its output.
    pub fn run(&self, arguments: &[&str]) -> String {
        let output =
            Command::new("osdmaptool").args(arguments).current_dir(self.dir.path()).output().unwrap();
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }
}

/// Parses `ceph osd pg-upmap-items PG FROM TO [FROM TO]...` commands into pairs of (from, to).
pub fn upmap_items(commands: &str) -> BTreeMap<PgId, Vec<(i32, i32)>> {
    let mut items = BTreeMap::new();
    for line in commands.lines() {
        let Some(rest) = line.strip_prefix("ceph osd pg-upmap-items ") else { continue };
        let (pg, osds) = rest.split_once(' ').unwrap();
        let osds: Vec<i32> = osds.split_whitespace().map(|osd| osd.parse().unwrap()).collect();
        items.insert(pg.parse().unwrap(), osds.chunks(2).map(|pair| (pair[0], pair[1])).collect());
    }
    items
}
