//! Makes an ext4 disk from the archive of a root file system, such as an LXC template. All of this blocks.
//!
//! No name in the archive reaches this machine's file systems.

pub mod ext4;
pub mod owners;
#[cfg(test)]
mod tests;
mod tree;

use crate::archive::{HEADERS_LEN_MAX, Limited};
use crate::data::{Data, Meter};
use crate::decompress;
use crate::format::Format;
use crate::sparse::Sparse;
use crate::spool::Spool;
use anyhow::{Context, bail, ensure};
use cairn_sandbox::path_of;
use std::cell::Cell;
use std::fs::File;
use std::io::{self, Read};
use tar::EntryType;
use tree::{Attributes, ENTRIES_MAX, Kind, Tree};

const TOO_SMALL: &str = "it does not fit on the disk; give a larger --disk";
const DISK_LEN_MIN: u64 = 16 << 20;
const ATTRIBUTES_MAX: usize = 32;
const ATTRIBUTE_LEN_MAX: usize = 4000;
/// Limits of one run of debugfs: open temporary files, their bytes, and bytes of commands.
const BATCH_FILES: usize = 256;
const BATCH_LEN: u64 = 64 << 20;
const BATCH_COMMANDS_LEN: usize = 1 << 20;

/// What an archive stands for.
#[derive(Clone, Copy, PartialEq)]
pub enum Role {
    Template,
    /// The vzdump archive of one container.
    Backup,
}

pub fn build(mut data: Data, role: Role, size: u64, mut spool: Spool, meter: &Meter) -> anyhow::Result<File> {
    ensure!(size >= DISK_LEN_MIN, TOO_SMALL);
    let format = Format::of(&data.peek()?, "");
    let reader = data.into_reader(meter)?;
    let reader = match format {
        Format::Gzip => decompress::gzip(reader),
        Format::Xz => decompress::xz(reader),
        Format::Zstd => decompress::zstd(reader),
        Format::Lzop => decompress::lzop(reader),
        Format::Refused(what, advice) if !advice.contains("import") => bail!("it is {what}: {advice}"),
        _ => reader,
    };
    let mut data = Data::Stream(reader, None);
    ensure!(
        Format::of(&data.peek()?, "") == Format::Tar,
        "it is not a tar archive, plain or compressed with zstd, xz or gzip; for a disk image, use --from"
    );
    let dir = spool.dir.clone();
    let disk = ext4::create(&dir, size, &[])?;
    translate(&mut data.into_reader(meter)?, role, size, &mut spool, |commands, staged| {
        ext4::edit(&dir, &disk, commands, staged)
    })?;
    ext4::check(&disk)?;
    Ok(disk)
}

/// Reads an archive with at most `size` bytes of content, and passes the commands for it on in batches, with the files
/// that they name.
pub fn translate(
    reader: &mut dyn Read,
    role: Role,
    size: u64,
    spool: &mut Spool,
    mut run: impl FnMut(&[u8], &[File]) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    // The library quotes the bytes of a bad header.
    let damaged = |error: io::Error| {
        anyhow::anyhow!("the archive is damaged: {:.200}", error.to_string().escape_debug().to_string())
    };
    let allowed = Cell::new(HEADERS_LEN_MAX);
    let mut archive = tar::Archive::new(Limited(reader, &allowed));
    let (mut tree, mut staged, mut len, mut flushed_len) = (Tree::new(), Vec::new(), 0u64, 0);
    for (index, entry) in archive.entries()?.enumerate() {
        ensure!(index < ENTRIES_MAX, "the archive has more than {ENTRIES_MAX} entries");
        let mut entry = entry.map_err(damaged)?;
        // Holes take no space on the disk.
        let header = entry.header();
        let stored = if header.entry_type().is_gnu_sparse() {
            header.entry_size().map_err(damaged)?
        } else {
            entry.size()
        };
        // Headers count, so that the size also limits the time.
        len = len.saturating_add(stored).saturating_add(HEADERS_LEN_MAX - allowed.get());
        ensure!(len <= size, TOO_SMALL);
        // Only the content of a file goes to the disk instead of memory.
        allowed.set(if is_file(entry.header().entry_type()) { u64::MAX } else { HEADERS_LEN_MAX });
        let name = format!("{:.200}", String::from_utf8_lossy(&entry.path_bytes()));
        // vzdump adds these files; the container did not have them.
        if role == Role::Template || !name.trim_start_matches("./").starts_with("etc/vzdump/") {
            add(&mut tree, &mut entry, spool, &mut staged)
                .with_context(|| format!("cannot unpack {name:?}"))?;
        }
        allowed.set(HEADERS_LEN_MAX);
        if staged.len() >= BATCH_FILES
            || len - flushed_len >= BATCH_LEN
            || tree.commands.len() >= BATCH_COMMANDS_LEN
        {
            run(&std::mem::take(&mut tree.commands), &staged)?;
            staged.clear();
            flushed_len = len;
        }
    }
    // The checksum of a compressed archive comes after its end. The library has read one of two closing blocks.
    let rest = io::copy(&mut archive.into_inner(), &mut io::sink())?;
    ensure!(rest > 0, "the archive is truncated");
    let has_init = ["/sbin/init", "/usr/sbin/init", "/usr/bin/init"].iter().any(|path| tree.has(path));
    ensure!(
        has_init,
        "it has no /sbin/init; a template is the root file system of a whole system, not a Docker image"
    );
    run(&tree.commands, &staged)
}

/// Keeps a temporary file open until debugfs has read it, and returns its path.
fn stage(staged: &mut Vec<File>, file: File) -> String {
    let path = path_of(&file);
    staged.push(file);
    path
}

fn is_file(kind: EntryType) -> bool {
    kind.is_file() || kind.is_contiguous() || kind.is_gnu_sparse()
}

fn add(
    tree: &mut Tree,
    entry: &mut tar::Entry<'_, impl Read>,
    spool: &mut Spool,
    staged: &mut Vec<File>,
) -> anyhow::Result<()> {
    let (target, len) = (entry.link_name_bytes().unwrap_or_default().into_owned(), entry.size());
    let mut path = entry.path_bytes().into_owned();
    let content;
    let kind = match entry.header().entry_type() {
        EntryType::Directory => Kind::Directory,
        EntryType::Symlink => Kind::Symlink(&target),
        EntryType::Link => Kind::HardLink(&target),
        EntryType::Fifo => Kind::Fifo,
        // The guest's kernel fills /dev.
        EntryType::Char | EntryType::Block | EntryType::XGlobalHeader => return Ok(()),
        kind if is_file(kind) => {
            let file = match Sparse::of(entry)? {
                Some(sparse) => {
                    path.clone_from(&sparse.name);
                    sparse.save(entry, spool)?
                }
                None => spool.save(entry, Some(len))?,
            };
            content = stage(staged, file);
            Kind::File(&content)
        }
        kind => bail!("it has the unknown type {:#04x}", kind.as_byte()),
    };
    let mut attributes = attributes(entry.header()).context("its owner or mode is invalid")?;
    for pair in entry.pax_extensions()?.into_iter().flatten().flatten() {
        let (key, mut value) = (pair.key_bytes(), pair.value_bytes());
        if let Some(name) = key.strip_prefix(b"SCHILY.xattr.") {
            let len = value.len();
            ensure!(
                attributes.extended.len() < ATTRIBUTES_MAX && len <= ATTRIBUTE_LEN_MAX,
                "its extended attributes are too large"
            );
            attributes.extended.push((name.to_vec(), stage(staged, spool.save(&mut value, None)?)));
        }
    }
    tree.add(&path, &kind, &attributes)
}

fn attributes(header: &tar::Header) -> Option<Attributes> {
    Some(Attributes {
        mode: header.mode().ok()?,
        uid: header.uid().ok()?.try_into().ok()?,
        gid: header.gid().ok()?.try_into().ok()?,
        mtime: header.mtime().unwrap_or(0),
        extended: Vec::new(),
    })
}
