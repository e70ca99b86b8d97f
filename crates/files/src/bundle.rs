//! Archives of texts.

use flate2::Compression;
use flate2::write::GzEncoder;
use std::collections::BTreeMap;
use std::io::{self, Write};

/// Writes texts by their paths as a `.tar.gz`, in one directory. `time_s` is their time since 1970.
pub fn write(
    out: &mut dyn Write,
    dir: &str,
    files: &BTreeMap<String, String>,
    time_s: u64,
) -> io::Result<()> {
    let mut archive = tar::Builder::new(GzEncoder::new(out, Compression::default()));
    for (path, text) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o644);
        header.set_mtime(time_s);
        archive.append_data(&mut header, format!("{dir}/{path}"), text.as_bytes())?;
    }
    archive.into_inner()?.finish().map(drop)
}
