//! Runs Ceph's `crushtool`, if it is installed.

// Each test uses a part of it.
#![allow(dead_code)]

use cairn_crush::{BucketData, CrushMap};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// Returns whether crushtool 16.2 may read beyond the items of a bucket, and so map to anything. In a tree without
/// weight, every descent ends at the last leaf, which is an item only if their number is a power of two.
pub fn has_undefined_mappings(map: &CrushMap) -> bool {
    map.buckets.iter().flatten().any(|bucket| match &bucket.data {
        BucketData::Tree { node_weights } => {
            node_weights.get(node_weights.len() / 2) == Some(&0) && !bucket.items.len().is_power_of_two()
        }
        _ => false,
    })
}

/// The tool, with a temporary directory of its own.
pub struct CrushTool {
    dir: tempfile::TempDir,
}

impl CrushTool {
    /// Finds the installed tool.
    pub fn find() -> Self {
        Command::new("crushtool")
            .arg("--help")
            .output()
            .expect("this test needs crushtool (Debian package ceph-base)");
        CrushTool { dir: tempfile::tempdir().unwrap() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Runs the tool in the directory.
    pub fn run(&self, arguments: &[impl AsRef<std::ffi::OsStr>]) -> Output {
        Command::new("crushtool").args(arguments).current_dir(self.dir.path()).output().unwrap()
    }

    /// Writes a file in the directory.
    pub fn write(&self, name: &str, bytes: &[u8]) {
        std::fs::write(self.path(name), bytes).unwrap();
    }

    /// Reads a file in the directory.
    pub fn read(&self, name: &str) -> Option<Vec<u8>> {
        read(&self.path(name))
    }

    /// Compiles a text map with `crushtool -c`. Returns the binary map, or the tool's error output.
    pub fn compile(&self, text: &str) -> Result<Vec<u8>, String> {
        self.write("map.txt", text.as_bytes());
        let _ = std::fs::remove_file(self.path("map.bin"));
        let output = self.run(&["-c", "map.txt", "-o", "map.bin"]);
        read(&self.path("map.bin")).ok_or_else(|| String::from_utf8_lossy(&output.stderr).into_owned())
    }

    /// Decompiles a binary map with `crushtool -d`.
    pub fn decompile(&self, bytes: &[u8]) -> String {
        self.write("map.bin", bytes);
        let output = self.run(&["-d", "map.bin"]);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }
}

fn read(path: &Path) -> Option<Vec<u8>> {
    std::fs::read(path).ok()
}
