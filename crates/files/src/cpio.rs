//! Writes the archive format of an initramfs.

use std::collections::BTreeSet;

const DIRECTORY: usize = 0o040_755;
const PROGRAM: usize = 0o100_755;

/// An archive in the format `newc`. All files are executable and belong to root.
#[derive(Default)]
pub struct Cpio {
    bytes: Vec<u8>,
    paths: BTreeSet<String>,
}

impl Cpio {
    /// Adds a file of less than 4 GiB with its directories, unless the archive has that path.
    pub fn add(&mut self, path: &str, content: &[u8]) {
        let path = path.trim_start_matches('/');
        path.match_indices('/').for_each(|(at, _)| self.entry(&path[..at], DIRECTORY, &[]));
        self.entry(path, PROGRAM, content);
    }

    /// Returns the archive. Linux also reads one that is appended to it.
    pub fn finish(mut self) -> Vec<u8> {
        self.entry("TRAILER!!!", 0, &[]);
        self.bytes.resize(self.bytes.len().next_multiple_of(512), 0);
        self.bytes
    }

    fn entry(&mut self, path: &str, mode: usize, content: &[u8]) {
        if !self.paths.insert(path.to_owned()) {
            return;
        }
        let fields = [self.paths.len(), mode, 0, 0, 1, 0, content.len(), 0, 0, 0, 0, path.len() + 1, 0];
        let header = format!("070701{}{path}\0", fields.map(|field| format!("{field:08x}")).concat());
        for part in [header.as_bytes(), content] {
            self.bytes.extend(part);
            self.bytes.resize(self.bytes.len().next_multiple_of(4), 0);
        }
    }
}
