//! Opens and creates the files and block devices of stores.

use anyhow::{Context, anyhow, bail};
use cairn_command::text;
use cairn_net::random_u64;
use cairn_node::disks::signatures;
use cairn_store::device::BlockingDevice;
use cairn_store::device::file::{Access, FileDevice, FileMedium, OpenError};
use cairn_store::format::superblock::Superblock;
use cairn_store::{CreateOptions, Engine, StoreError};
use cairn_types::Fsid;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::sync::Arc;

/// Number of bytes at the start of a device that are checked for existing data. Partition tables and the
/// superblocks of common file systems are in this range.
pub const PROBE_BYTES: u64 = 1 << 20;

/// Opens a file or block device that should have a store.
pub fn open(path: &Path, access: Access) -> anyhow::Result<Arc<FileMedium>> {
    FileMedium::open(path, access).map_err(|error| match &error {
        OpenError::System { source, .. } if source.kind() == io::ErrorKind::NotFound => {
            anyhow!("{} does not exist; give the file or device of a store, or make one with `cairn store create`", path.display())
        }
        _ => error.into(),
    })
}

/// Adds the device's name to an error, unless the error includes it.
pub fn about(path: &Path) -> impl Fn(StoreError) -> anyhow::Error + '_ {
    |error| match error {
        StoreError::Open(ref cause) if !matches!(**cause, OpenError::Key(_)) => error.into(),
        StoreError::Version { found: 1, .. } => anyhow!(
            "{} is a store of release 8da68bb; convert its cluster with `cairn upgrade --from-dir DIR --yes`",
            path.display()
        ),
        error => anyhow!("{}: {error}", path.display()),
    }
}

/// Creates a store on an existing file or device, or on a new file of `size` bytes. If that fails, a new file
/// is removed.
pub fn make(path: &Path, size: Option<u64>, options: &CreateOptions) -> anyhow::Result<Superblock> {
    let exists = path.try_exists().with_context(|| format!("cannot access {}", path.display()))?;
    let medium = match size {
        _ if exists => existing(path, size, options.force)?,
        Some(size) => new_file(path, size)?,
        None => bail!("{} does not exist; create a file with a size, such as --size 10GiB", path.display()),
    };
    Engine::<FileDevice>::create(medium, options).map_err(|error| {
        if !exists {
            // The file has no other content.
            let _ = std::fs::remove_file(path);
        }
        about(path)(error)
    })
}

fn new_file(path: &Path, size: u64) -> anyhow::Result<Arc<FileMedium>> {
    FileMedium::create(path, size).map_err(|error| {
        // If the file exists now, another process has just created it.
        let is_others = matches!(&error, OpenError::System { source, .. } if source.kind() == io::ErrorKind::AlreadyExists);
        if !is_others {
            let _ = std::fs::remove_file(path);
        }
        error.into()
    })
}

fn existing(path: &Path, size: Option<u64>, force: bool) -> anyhow::Result<Arc<FileMedium>> {
    // A size that does not fit is refused below, before anything is lost.
    if force
        && size
            .is_none_or(|size| open(path, Access::ReadOnly).is_ok_and(|it| it.geometry().len_bytes == size))
    {
        wipe(path)?;
    }
    let medium = FileMedium::open(path, Access::ReadWrite)?;
    if !force {
        refuse_content(&medium, path, "--force")?;
    }
    let metadata = std::fs::metadata(path).with_context(|| format!("cannot access {}", path.display()))?;
    let len_bytes = medium.geometry().len_bytes;
    match size {
        None if metadata.is_file() && metadata.len() == 0 => {
            bail!("{} is empty; set the size of the store with --size", path.display())
        }
        None => Ok(medium),
        Some(size) if size == len_bytes => Ok(medium),
        Some(size) if metadata.is_file() && (force || metadata.len() == 0) => {
            // The length is read when the file is opened, so close it, resize it and open it again. Anything that
            // another process writes in between would be lost anyway.
            drop(medium);
            let file = File::options().write(true).open(path);
            file.and_then(|file| file.set_len(0).and_then(|()| file.set_len(size)))
                .with_context(|| format!("cannot resize {} to {size} bytes", path.display()))?;
            Ok(FileMedium::open(path, Access::ReadWrite)?)
        }
        Some(size) => {
            bail!("{} has {len_bytes} bytes, not {size}; omit --size to keep its size", path.display())
        }
    }
}

/// Rejects a device that holds any data. `option` is the one that overrides this.
pub fn refuse_content(medium: &FileMedium, path: &Path, option: &str) -> anyhow::Result<()> {
    match Superblock::read(medium) {
        Err(StoreError::NotAStore) => {}
        Ok(found) if found.key_area().is_some_and(cairn_store::keys::KeyArea::is_erased) => {
            bail!("{} holds a destroyed OSD, whose key is erased; overwrite it with {option}", path.display())
        }
        Ok(found) => bail!(
            "{} already holds a store (store {}, OSD {}); inspect it with `cairn store info`, take its OSD over with `cairn osd adopt`, or overwrite it with {option}",
            path.display(),
            Fsid(found.store),
            text::osd(found.osd),
        ),
        // Part of a store, or a store of another version. The store's own check reports what to do.
        Err(_) => return Ok(()),
    }
    let mut start = vec![0; PROBE_BYTES.min(medium.geometry().len_bytes) as usize];
    medium.read_at(0, &mut start).with_context(|| format!("cannot read {}", path.display()))?;
    if let Some(at) = start.iter().position(|byte| *byte != 0) {
        bail!(
            "{} is not empty: byte {at} is not zero, and it is not a cairn store; check its content, or overwrite it with {option}",
            path.display()
        );
    }
    match signatures(path)?.join(", ").as_str() {
        "" => Ok(()),
        kinds => bail!(
            "{} is not empty: it has a signature of {kinds}; overwrite it with {option}",
            path.display()
        ),
    }
}

/// Only a block device is claimed by what its signatures name.
pub(crate) fn is_block_device(path: &Path) -> bool {
    path.metadata().is_ok_and(|found| found.file_type().is_block_device())
}

pub(crate) fn signatures(path: &Path) -> anyhow::Result<Vec<String>> {
    if !is_block_device(path) {
        return Ok(Vec::new());
    }
    signatures::find(path).with_context(|| format!("cannot examine {}", path.display()))
}

/// Erases all signatures of a disk, so that no RAID array takes it after the next boot.
pub(crate) fn wipe(path: &Path) -> anyhow::Result<()> {
    if !is_block_device(path) {
        return Ok(());
    }
    // This names whoever uses it. The end may have metadata of a controller that libblkid does not know.
    let medium = FileMedium::open(path, Access::ReadWrite)?;
    let (failed, len_bytes) = (|| format!("cannot wipe {}", path.display()), medium.geometry().len_bytes);
    let end_bytes = PROBE_BYTES.min(len_bytes);
    medium.zero(len_bytes - end_bytes, end_bytes).and_then(|()| medium.sync()).with_context(failed)?;
    drop(medium);
    signatures::erase(path).with_context(failed)
}

/// A random (version 4) UUID.
pub fn random_uuid() -> [u8; 16] {
    let random = u128::from(random_u64()) << 64 | u128::from(random_u64());
    Fsid::from_random(random.to_le_bytes()).0
}
