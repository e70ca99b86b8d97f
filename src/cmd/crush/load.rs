//! Reads CRUSH maps from files.

use crate::cmd::is_standard;
use anyhow::{Context, bail};
use cairn_crush::{CrushMap, binary, text};
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Reads a map in binary or text form.
pub fn load_map(path: &Path) -> anyhow::Result<CrushMap> {
    let bytes = read(path)?;
    if bytes.starts_with(&binary::MAGIC.to_le_bytes()) {
        binary::decode(&bytes).with_context(|| format!("cannot read the binary map {}", path.display()))
    } else {
        compile(path, bytes)
    }
}

/// Reads a text map.
pub fn load_text(path: &Path) -> anyhow::Result<CrushMap> {
    let bytes = read(path)?;
    if bytes.starts_with(&binary::MAGIC.to_le_bytes()) {
        bail!("{} is already a binary map; `cairn crush decompile` prints its text", path.display());
    }
    compile(path, bytes)
}

/// Reads a binary map.
pub fn load_binary(path: &Path) -> anyhow::Result<CrushMap> {
    binary::decode(&read(path)?).with_context(|| format!("cannot read the binary map {}", path.display()))
}

fn compile(path: &Path, bytes: Vec<u8>) -> anyhow::Result<CrushMap> {
    // Comments may have any encoding. Elsewhere, the compiler reports a byte that is not UTF-8 with its position.
    let source = cairn_files::text::decode_lossy(&bytes);
    if source.contains('\0') {
        bail!(
            "{} is neither a binary CRUSH map nor text: it has zero bytes; save a text as UTF-8",
            path.display()
        );
    }
    if source.lines().map(str::trim).all(|line| line.is_empty() || line.starts_with('#')) {
        bail!("{} has no CRUSH map: it is empty, or has only comments", path.display());
    }
    // The form FILE:LINE:COLUMN lets editors jump to the error.
    text::compile(&source).map_err(|error| anyhow::anyhow!("{}:{error}", path.display()))
}

/// Reads a whole file, and fails if it is larger than any valid map.
fn read(path: &Path) -> anyhow::Result<Vec<u8>> {
    let most = binary::MAX_MAP_BYTES.max(text::MAX_TEXT_BYTES) as u64;
    let file: Box<dyn Read> = if is_standard(path) {
        Box::new(io::stdin())
    } else {
        Box::new(File::open(path).with_context(|| format!("cannot open {}", path.display()))?)
    };
    let mut bytes = Vec::new();
    // One more byte shows whether the file is larger than the limit.
    let read = file.take(most + 1).read_to_end(&mut bytes);
    read.with_context(|| format!("cannot read {}", path.display()))?;
    if bytes.len() as u64 > most {
        bail!("{} is not a CRUSH map: it has more than {most} bytes", path.display());
    }
    Ok(bytes)
}
