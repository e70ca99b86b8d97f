//! Archives: tar, which includes OVA, and zip. Only their regular files are read, never links or devices.

use crate::container::{FOLLOWS, PADDING_MAX};
use crate::data::start_of;
use crate::format::{Format, VM_IMPORT, ends_with};
use crate::sparse::Sparse;
use crate::spool::Spool;
use crate::vmdk::Descriptor;
use anyhow::{Context, bail, ensure};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufReader, Read, Seek};
use std::path::{Component, Path, PathBuf};

/// Most entries of an archive, and most files of a disk.
pub const FILES_MAX: usize = 1000;
/// Most bytes for the headers of a tar entry or the directory of a zip archive, which are kept in memory.
pub const HEADERS_LEN_MAX: u64 = 16 << 20;
const NAME_LEN_MAX: usize = 4096;

/// The files of an archive, by their paths in it.
#[derive(Default)]
pub struct Members(BTreeMap<PathBuf, File>);

impl Members {
    pub fn of_tar(reader: &mut dyn Read, spool: &mut Spool) -> anyhow::Result<Members> {
        Members::of_tar_with_rest(reader, spool, u64::MAX)
    }

    /// As [`Members::of_tar`], for what may be a raw disk that begins with an archive.
    pub fn of_unpadded_tar(reader: &mut dyn Read, spool: &mut Spool) -> anyhow::Result<Members> {
        Members::of_tar_with_rest(reader, spool, PADDING_MAX)
    }

    fn of_tar_with_rest(reader: &mut dyn Read, spool: &mut Spool, rest_max: u64) -> anyhow::Result<Members> {
        let allowed = Cell::new(HEADERS_LEN_MAX);
        let mut archive = tar::Archive::new(Limited(reader, &allowed));
        let mut members = Members::default();
        for (index, entry) in archive.entries()?.enumerate() {
            check_count(index + 1)?;
            let mut entry = entry.context("cannot read the tar archive")?;
            let kind = entry.header().entry_type();
            if kind.is_file() || kind.is_gnu_sparse() || kind.is_contiguous() {
                allowed.set(u64::MAX);
                let (name, len) = (entry.path_bytes().into_owned(), entry.size());
                match Sparse::of(&mut entry)? {
                    Some(sparse) => {
                        // A checksum reads the holes, too.
                        spool.check_len(sparse.len)?;
                        members.add(&sparse.name, || sparse.save(&mut entry, spool))?
                    }
                    None => members.add(&name, || spool.save(&mut entry, Some(len)))?,
                }
                allowed.set(HEADERS_LEN_MAX);
            }
        }
        // The checksum of a compressed archive comes after its end.
        let rest = io::copy(&mut archive.into_inner().take(rest_max.saturating_add(1)), &mut io::sink())?;
        ensure!(rest <= rest_max, "it begins as a tar archive, but {FOLLOWS}");
        Ok(members)
    }

    pub fn of_zip(file: File, spool: &mut Spool) -> anyhow::Result<Members> {
        let allowed = Cell::new(HEADERS_LEN_MAX);
        let archive = zip::ZipArchive::new(Limited(BufReader::new(file), &allowed));
        let mut archive = archive.context("the zip archive is truncated or damaged")?;
        check_count(archive.len())?;
        allowed.set(u64::MAX);
        let mut members = Members::default();
        for index in 0..archive.len() {
            let mut entry =
                archive.by_index(index).context("cannot read the zip archive; unpack it first")?;
            if entry.is_file() {
                let (name, len) = (entry.name_raw().to_vec(), entry.size());
                members.add(&name, || spool.save(&mut entry, Some(len)))?;
            }
        }
        Ok(members)
    }

    fn add(&mut self, name: &[u8], save: impl FnOnce() -> anyhow::Result<File>) -> anyhow::Result<()> {
        ensure!(name.len() <= NAME_LEN_MAX, "the archive has a name of more than {NAME_LEN_MAX} bytes");
        let path = plain(Path::new(&String::from_utf8_lossy(name).replace('\\', "/")));
        let file = save().with_context(|| format!("cannot unpack {path:?}"))?;
        // macOS adds such a file with the attributes of each other one.
        if !path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"._")) {
            self.0.insert(path, file);
        }
        Ok(())
    }

    pub fn with_extension(&self, extension: &str) -> Option<&PathBuf> {
        self.0.keys().find(|path| ends_with(&path.to_string_lossy(), &[extension]))
    }

    pub fn open(&self, path: &Path) -> anyhow::Result<File> {
        Ok(self.0.get(&plain(path)).context("it is not in the archive")?.try_clone()?)
    }

    /// The path of the only disk. A CD or another archive counts only if there is no disk.
    pub fn disk(&self) -> anyhow::Result<PathBuf> {
        let (mut disks, mut others, mut extents) = (Vec::new(), Vec::new(), BTreeSet::new());
        for (path, file) in &self.0 {
            let (name, start) = (path.to_string_lossy(), start_of(file, 0)?);
            let format = Format::of(&start, "");
            if format == Format::Descriptor {
                let descriptor = Descriptor::read(file)?;
                extents.extend(
                    descriptor
                        .names()
                        .map(|name| plain(&path.with_file_name(name)))
                        .filter(|path| self.0.contains_key(path)),
                );
            }
            let is_compressed = matches!(
                format,
                Format::Gzip | Format::Xz | Format::Zstd | Format::Lzop | Format::Compressed(..)
            );
            let inner = name.rsplit_once('.').filter(|_| is_compressed).map_or(&*name, |(inner, _)| inner);
            if matches!(format, Format::Disk(_) | Format::Descriptor | Format::WithSnaps)
                || ends_with(inner, &["img", "raw", "qcow2", "vmdk", "vhd", "vhdx", "vdi"])
            {
                disks.push(path);
            } else if ends_with(inner, &["iso", "ova", "tar", "zip"])
                || start.get(510..512) == Some(b"\x55\xaa")
                || (self.0.len() == 1 && (start.contains(&0) || file.metadata()?.len().is_multiple_of(512)))
            {
                others.push(path);
            }
        }
        disks.retain(|path| !extents.contains(*path));
        let some = |paths: &[&PathBuf]| {
            paths.iter().take(8).map(|path| format!("{path:?}")).collect::<Vec<_>>().join(", ")
        };
        match &(if disks.is_empty() { others } else { disks })[..] {
            [only] => Ok(only.to_path_buf()),
            [] if self.0.is_empty() => bail!("the archive has no disk: it has no regular file"),
            [] => {
                bail!("the archive has no disk, only files such as {}", some(&Vec::from_iter(self.0.keys())))
            }
            all if self.with_extension("ovf").is_some() => {
                bail!("the archive has {} disks ({}); {VM_IMPORT}", all.len(), some(all))
            }
            all => bail!("the archive has {} disks ({}); unpack it, and import each", all.len(), some(all)),
        }
    }
}

fn plain(path: &Path) -> PathBuf {
    path.components().filter(|part| *part != Component::CurDir).collect()
}

fn check_count(count: usize) -> anyhow::Result<()> {
    ensure!(
        count <= FILES_MAX,
        "the archive has more than {FILES_MAX} entries; if one is a disk, unpack it first"
    );
    Ok(())
}

/// A reader with a limit that can change while a library owns it.
pub struct Limited<'a, R>(pub R, pub &'a Cell<u64>);

impl<R: Read> Read for Limited<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.0.read(buffer)?;
        let too_much =
            || io::Error::other(format!("more than {} MiB belong to no file", HEADERS_LEN_MAX >> 20));
        self.1.set(self.1.get().checked_sub(len as u64).ok_or_else(too_much)?);
        Ok(len)
    }
}

impl<R: Seek> Seek for Limited<'_, R> {
    fn seek(&mut self, to: io::SeekFrom) -> io::Result<u64> {
        self.0.seek(to)
    }
}
