//! Disk images in other formats than raw, which `qemu-img` checks and converts.

use crate::OnProgress;
use crate::qemu_img::{Ended, Target, run};
use anyhow::{Context, ensure};
use cairn_client::Pool;
use cairn_client::image::Image;
use cairn_gateway::PoolDisk;
use cairn_gateway::nbd::{Export, Listener, Server};
use cairn_sandbox::path_of;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use serde_json::Value;
use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// Longest time for the checks, which read only an image's tables.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// Size of the largest image with objects of the default size, in bytes.
const SIZE_MAX: u64 = 64 << 40;
/// Exit codes of `qemu-img check`: no fault, only unused clusters, and a format without checks.
const CHECK_PASSED: [i32; 3] = [0, 3, 63];

pub const REFERS: &str = "it refers to other files; if you trust them, merge them with \
                          `qemu-img convert -O qcow2 FILE whole.qcow2` and import the result";

/// The open files of a disk image.
#[derive(Debug)]
pub struct DiskFiles {
    /// The name that `qemu-img` has for the format.
    pub format: &'static str,
    pub main: File,
    /// The files that `main` names by [`path_of`].
    pub extents: Vec<File>,
}

/// Rejects an image that takes data from other files: its author could name any file of this machine. Even
/// `qemu-img info` would open some of them.
pub fn check_header(format: &str, start: &[u8]) -> anyhow::Result<()> {
    ensure!(start.len() >= 512, "the {format} image is truncated: it has only {} bytes", start.len());
    match format {
        "qcow2" => {
            let (has_backing_file, has_data_file) =
                (start[8..16] != [0; 8], start[7] >= 3 && start[79] & 4 != 0);
            ensure!(!has_backing_file && !has_data_file, REFERS);
        }
        "vmdk" => {
            ensure!(start.starts_with(b"KDMV"), "it is not a sparse VMDK file");
            // Without a capacity, the embedded descriptor names the extents.
            ensure!(start[12..20] != [0; 8], REFERS);
        }
        // qemu-img would read zeros in place of the parent's data.
        "vpc" => ensure!(start[63] != 4, "it is a differencing VHD; merge it with its parent first"),
        _ => {}
    }
    Ok(())
}

/// A disk image that has passed the checks.
#[derive(Debug)]
pub struct ForeignDisk {
    files: DiskFiles,
    /// Size of the disk in the image, in bytes.
    pub size: u64,
}

impl ForeignDisk {
    pub async fn open(files: DiskFiles) -> anyhow::Result<Self> {
        let late = || format!("qemu-img did not check it within {} minutes", CHECK_TIMEOUT.as_secs() / 60);
        let size = timeout(CHECK_TIMEOUT, check(&files)).await.with_context(late)??;
        Ok(ForeignDisk { files, size })
    }

    /// Copies the disk to an image, which must be new.
    pub async fn copy_to(&self, image: &Image<Pool>, on_progress: OnProgress<'_>) -> anyhow::Result<()> {
        let dir =
            tempfile::Builder::new().prefix("cairn-").permissions(PermissionsExt::from_mode(0o700)).tempdir();
        let dir = dir.context("cannot create a temporary directory")?;
        let socket = dir.path().join("image");
        let listener = Listener::unix(&socket)?;
        let export = Export {
            name: String::new(),
            description: String::new(),
            device: Arc::new(PoolDisk::of(image.clone())),
        };
        let (stop, stopped) = oneshot::channel::<()>();
        let serve = Server::new(vec![export])?.serve(listener, Box::pin(async { drop(stopped.await) }));
        let convert = async {
            let converted = self.convert(Target::Nbd(&socket), on_progress).await;
            drop(stop);
            converted
        };
        tokio::join!(serve, convert).1
    }

    /// Writes the disk to a target that reads as zeros.
    pub(crate) async fn convert(
        &self,
        target: Target<'_>,
        on_progress: OnProgress<'_>,
    ) -> anyhow::Result<()> {
        let (format, path) = (self.files.format, path_of(&self.files.main));
        let name = match target {
            Target::Nbd(socket) => nbd_unix_uri(socket),
            Target::File(file) => path_of(file),
        };
        let arguments = [
            "convert",
            "-p",
            "-n",
            "--target-is-zero",
            "-W",
            "-m",
            "16",
            "-O",
            "raw",
            "-f",
            format,
            &path,
            &name,
        ];
        // Such as `(12.50/100%)`.
        let mut progress = |line: &str| {
            if let Ok(percent) = line.trim_start_matches('(').trim_end_matches("/100%)").parse::<f64>() {
                on_progress("importing", (self.size as f64 * percent / 100.0) as u64, self.size);
            }
        };
        let Ended { status, why } = run(&arguments, &self.files, Some(target), &mut progress).await?;
        ensure!(status.success(), "qemu-img could not convert the {format} image ({why})");
        Ok(())
    }
}

/// Returns the size of the disk. Without these checks, `qemu-img` converts the missing part of a file to zeros.
async fn check(files: &DiskFiles) -> anyhow::Result<u64> {
    let DiskFiles { format, main, extents } = files;
    let path = path_of(main);
    let arguments = |command| [command, "--output=json", "-f", format, &path];
    let damaged =
        |why: &str| format!("the {format} image is truncated or damaged ({why}); copy or download it again");

    let mut info = String::new();
    let Ended { status, why } = run(&arguments("info"), files, None, &mut |line| info += line).await?;
    ensure!(
        status.success() || !why.contains("\" lock"),
        "another program writes to it ({why}); stop its VM first"
    );
    ensure!(status.success(), damaged(&why));
    let info: Value = serde_json::from_str(&info).context("qemu-img info did not print JSON")?;
    ensure!(
        info["backing-filename"].is_null() && info["format-specific"]["data"]["data-file"].is_null(),
        REFERS
    );
    ensure!(info["encrypted"] != true, "it is encrypted; decrypt it with `qemu-img convert` first");
    let size = info["virtual-size"].as_u64().context("qemu-img info did not print virtual-size")?;
    ensure!(size <= SIZE_MAX, "the disk has {size} bytes: must be at most {} TiB", SIZE_MAX >> 40);

    let Ended { status, why } = run(&arguments("check"), files, None, &mut |_| {}).await?;
    let has_passed = status.code().is_some_and(|code| CHECK_PASSED.contains(&code));
    ensure!(
        has_passed || info["dirty-flag"] != true,
        "it was not closed; repair it with `qemu-img check -r all`"
    );
    ensure!(has_passed, damaged(&why));

    // `check` misses a cut in the last cluster, and any cut in VDI.
    if extents.is_empty() {
        let mut needed = 0;
        if *format == "qcow2" {
            let file = main.try_clone()?;
            let found = spawn_blocking(move || crate::qcow2::needed_len(&file)).await?;
            needed = found.with_context(|| damaged("its tables cannot be read"))?;
        }
        let mut extend = |line: &str| needed = end_of_data(line).unwrap_or(0).max(needed);
        let Ended { status, why } = run(&arguments("map"), files, None, &mut extend).await?;
        ensure!(status.success(), damaged(&why));
        let len = (&*main).seek(SeekFrom::End(0))?;
        ensure!(len >= needed, damaged(&format!("it has {len} of at least {needed} bytes")));
    }
    Ok(size)
}

/// The offset in the file at which the data of a line of `qemu-img map` end.
fn end_of_data(line: &str) -> Option<u64> {
    let range: Value = serde_json::from_str(line.trim_matches(['[', ']', ','])).ok()?;
    let end = range["offset"].as_u64()?.saturating_add(range["length"].as_u64()?);
    (range["data"] == true).then_some(end)
}

/// The URI of an NBD server's unix socket. All characters are escaped that have a meaning for a shell, for
/// QEMU or in a URI.
pub fn nbd_unix_uri(socket: &Path) -> String {
    const ESCAPED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.').remove(b'~');
    format!("nbd+unix:///?socket={}", percent_encode(socket.as_os_str().as_bytes(), ESCAPED))
}
