//! Fills images from files. A partial result can never be opened.

use super::image::{SizedImage, sized};
use super::prelude::*;
use crate::dependants::{Guard, Operation};
use crate::name::ImageName;
use crate::progress::Progress;
pub(crate) use crate::vm::copies::discard;
use cairn_client::image::{self, CreateOptions, DiffHeader, Image, LockPolicy, OpenMode, check_diff};
use cairn_client::{ObjectIo, Pool};
use cairn_files::{Origin, Treatment, is_standard};
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

outputs! {
    /// The changes of an image between two snapshots.
    Changes { pool: String, name: String, from_snapshot: Option<String>, snapshot: Option<String>, size: u64 }
}

impl Changes {
    /// Describes a diff of an image.
    pub fn new(name: &ImageName, header: DiffHeader) -> Changes {
        let DiffHeader { from, to, size, .. } = header;
        Changes { pool: name.pool.clone(), name: name.image.clone(), from_snapshot: from, snapshot: to, size }
    }
}

/// Import an image from a file, a device, a URL or the standard input
///
/// Raw disks are copied without zeros and holes. Compressed files and archives are unpacked. Other formats (qcow2, VMDK,
/// VDI, VHDX, VPC) are converted by qemu-img, which must be installed. Files of `rbd export --export-format 2` have
/// snapshots, which the image gets, too. Block devices, files named *.raw and disks that only begin with one of these
/// formats are raw. The image cannot be opened before it is complete. A failed or interrupted import removes it.
#[derive(clap::Args)]
pub struct Import {
    /// File, device, pipe or URL; - is the standard input
    file: PathBuf,
    /// Pool and name of the new image, such as vms/disk1
    #[arg(value_name = "POOL/NAME")]
    name: ImageName,
    /// Size of the image; a raw pipe must have exactly this size [default: size of the disk, rounded up to 512 bytes]
    #[arg(long, value_parser = text::parse_size)]
    size: Option<u64>,
    /// Copy the bytes as they are, whatever their format
    #[arg(long)]
    raw: bool,
    /// Unpack or convert it as its first bytes say, also from a block device, and whatever follows its end
    #[arg(long, conflicts_with = "raw")]
    unpack: bool,
}

impl Action for Import {
    const COMMAND: &str = "image import";
    const RIGHT: &str = POOLS;
    const NO_ROUTE: Option<&str> = Some("reads a file of the caller; the routes for uploads do the same");
    type Output = SizedImage;

    fn subject(&self) -> Option<String> {
        Some(self.name.pool.clone())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let Import { file, name, size, raw, unpack } = self;
        let treatment = if *unpack { Treatment::Unpack } else { Treatment::raw_if(*raw) };
        let (origin, progress) = (Origin::of(file), progress::bar("importing", "bytes"));
        let (shown, told) = (name.to_string(), steps(&progress));
        check_free(&admin.pool(&name.pool).await?, &name.image).await?;
        let import =
            admin.interruptible(cairn_files::Import::open(&origin, &shown, *size, treatment, &told)).await?;
        note_if_packed(&import, &origin);
        let size =
            fill(admin, name, import.options(), async |image| import.copy_to(image, &told).await).await?;
        done(format!("Imported {origin} as image {name} ({}).", text::bytes(size)), sized(name, size))
    }
}

/// Download an image from a URL, as `cairn image import` does
///
/// By the API, the server fetches it. It may reach networks that the caller does not, so this takes the right to change settings.
#[derive(clap::Args)]
pub struct Download {
    /// Address that starts with http:// or https://
    #[arg(value_name = "URL", value_parser = parse_url)]
    url: String,
    /// Pool and name of the new image, such as vms/debian.iso
    #[arg(value_name = "POOL/NAME")]
    name: ImageName,
    /// Copy the bytes as they are, whatever their format
    #[arg(long)]
    raw: bool,
}

fn parse_url(text: &str) -> Result<String, &'static str> {
    match Origin::of(text.as_ref()) {
        Origin::Url(url) => Ok(url),
        Origin::Path(_) => Err("must start with http:// or https://"),
    }
}

impl Action for Download {
    const COMMAND: &str = "image download";
    const RIGHT: &str = POOLS;
    const IS_LONG: bool = true;
    type Output = SizedImage;

    fn subject(&self) -> Option<String> {
        Some(self.name.pool.clone())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        admin.require(SETTINGS, None)?;
        let (file, name) = (self.url.clone().into(), self.name.clone());
        Import { file, name, size: None, raw: self.raw, unpack: false }.run(admin).await
    }
}

pub(crate) fn note_if_packed(import: &cairn_files::Import, origin: &Origin) {
    if import.looks_packed() {
        progress::note(&format!(
            "{origin} is copied as a raw disk, although it begins as another format; `cairn image import --unpack` converts that"
        ));
    }
}

/// Fails if the name is taken, before a download of an hour finds that out.
pub(crate) async fn check_free(pool: &Pool, name: &str) -> Result<(), image::ImageError> {
    match image::info(pool, name).await {
        Ok(_) => Err(image::ImageError::Exists { pool: pool.pool_name().to_owned(), name: name.to_owned() }),
        Err(_) => Ok(()),
    }
}

pub(crate) fn steps(progress: &Progress) -> impl Fn(&'static str, u64, u64) + '_ {
    |step, done, total| {
        progress.set_message(step);
        progress.counter()(done, total);
    }
}

/// Creates an image and fills it with `copy`. If that fails, no image is left. Returns the image's size.
pub(crate) async fn fill(
    admin: &Admin,
    name: &ImageName,
    options: CreateOptions,
    copy: impl AsyncFnOnce(&Image<Pool>) -> anyhow::Result<()>,
) -> anyhow::Result<u64> {
    let pool = admin.pool(&name.pool).await?;
    let image = image::begin(&pool, &name.image, options).await?;
    let filled = admin.interruptible(async {
        copy(&image).await?;
        anyhow::Ok(image.finish().await?)
    });
    if let Err(error) = filled.await {
        discard(admin, &pool, &image).await;
        return Err(error);
    }
    image.close().await?;
    Ok(image.size())
}

/// Apply a file of export-diff to an image that is not in use
///
/// The image must have the snapshot from which the diff starts, and not be changed since. It gets the snapshot with
/// which the diff ends. An interrupted import can be repeated.
/// A diff that starts from no snapshot needs an empty image.
#[derive(clap::Args)]
pub struct ImportDiff {
    /// File or pipe; - is the standard input
    file: PathBuf,
    /// Pool and name of the image, such as vms/disk1
    #[arg(value_name = "POOL/NAME")]
    name: ImageName,
    /// Replace the image's data, trust the name of the starting snapshot, and change the disk of a stopped VM
    #[arg(long)]
    force: bool,
}

/// Opens a file, or the standard input for `-`.
pub fn open(path: &Path) -> anyhow::Result<File> {
    if is_standard(path) {
        Ok(io::stdin().as_fd().try_clone_to_owned()?.into())
    } else {
        File::open(path).with_context(|| format!("cannot read {}", path.display()))
    }
}

/// Opens a diff. One in a file is checked, so that an incomplete one changes nothing.
async fn open_diff(path: &Path, progress: &Progress) -> anyhow::Result<tokio::fs::File> {
    let input = open(path)?;
    let is_file = input.metadata()?.is_file();
    let mut input = tokio::fs::File::from_std(input);
    if is_file {
        let header = check_diff(&mut input).await.with_context(|| path.display().to_string())?;
        progress.set_length(header.size);
    }
    Ok(input)
}

impl Action for ImportDiff {
    const COMMAND: &str = "image import-diff";
    const RIGHT: &str = POOLS;
    const NO_ROUTE: Option<&str> = Some("reads a file of the caller");
    type Output = Changes;

    fn subject(&self) -> Option<String> {
        Some(self.name.pool.clone())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (name, progress) = (&self.name, progress::bar("importing", "bytes"));
        let input = admin.interruptible(open_diff(&self.file, &progress)).await?;
        let pool = admin.pool(&name.pool).await?;
        Guard::new(&pool, &name.image, Operation::Overwrite, "change").with_force(self.force).check().await?;
        let image = Image::open(&pool, &name.image, OpenMode::ReadWrite(LockPolicy::Keep)).await?;
        let told = |done| progress.set_position(done);
        let imported = if self.force {
            admin.interruptible(image::force_diff(&image, input, &told)).await
        } else {
            admin.interruptible(image::import_diff(&image, input, &told)).await
        };
        let closed = image.close().await;
        let header = imported?;
        closed?;
        let text = match &header.to {
            Some(snap) => format!("Image {name} has the changes, and snapshot {snap}."),
            None => format!("Image {name} has the changes."),
        };
        done(text, Changes::new(name, header))
    }
}
