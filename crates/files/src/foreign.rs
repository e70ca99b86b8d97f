//! Disk images in other formats than raw. They are recognised by their first bytes and converted by
//! `qemu-img`.

use anyhow::{Context, bail};
use cairn_client::Pool;
use cairn_client::image::Image;
use cairn_gateway::PoolDisk;
use cairn_gateway::nbd::{Export, Listener, Server};
use cairn_types::ShellWord;
use serde_json::Value;
use std::io::{self, IsTerminal};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::sleep;

/// Time between two checks whether `qemu-img` has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The format of a file that is no raw disk image.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Foreign {
    /// A disk image. The format's name is that of `qemu-img`.
    Disk(&'static str),
    /// Compressed data, with the names of the compressor and of the program that prints the content.
    Compressed { by: &'static str, reader: &'static str },
    /// Changes of an image, which need another command.
    Diff,
}

/// Offset and value of the first bytes that identify each format. The values are from each format's
/// specification.
const MAGIC: [(usize, &[u8], Foreign); 11] = [
    (0, b"QFI\xfb", Foreign::Disk("qcow2")),
    (0, b"KDMV", Foreign::Disk("vmdk")),
    (0, b"# Disk DescriptorFile", Foreign::Disk("vmdk")),
    (0, b"vhdxfile", Foreign::Disk("vhdx")),
    (0, b"conectix", Foreign::Disk("vpc")),
    (0x40, b"\x7f\x10\xda\xbe", Foreign::Disk("vdi")),
    (0, b"\xfd7zXZ\0", Foreign::Compressed { by: "xz", reader: "xzcat" }),
    (0, b"\x1f\x8b\x08", Foreign::Compressed { by: "gzip", reader: "zcat" }),
    (0, b"\x28\xb5\x2f\xfd", Foreign::Compressed { by: "zstd", reader: "zstdcat" }),
    (0, b"BZh", Foreign::Compressed { by: "bzip2", reader: "bzcat" }),
    (0, b"rbd diff v1\n", Foreign::Diff),
];

impl Foreign {
    /// Recognises a file by its first bytes; `None` if it may be a raw disk image.
    pub fn of(start: &[u8]) -> Option<Foreign> {
        let is = |(at, magic, _): &&(usize, &[u8], Foreign)| {
            start.get(*at..).is_some_and(|rest| rest.starts_with(magic))
        };
        MAGIC.iter().find(is).map(|(_, _, foreign)| *foreign)
    }

    /// Advice for a file that cannot be imported directly.
    pub fn advice(self, file: &Path, name: &str) -> String {
        let shown = file.display();
        let word = file.to_string_lossy();
        match self {
            Foreign::Compressed { by, reader } => format!(
                "{shown} is compressed with {by}: `{reader} {} | cairn image import - {} --size SIZE` imports the content \
                 (--raw imports the compressed bytes)",
                ShellWord(&word),
                ShellWord(name),
            ),
            Foreign::Diff => format!(
                "{shown} has changes of an image: `cairn image import-diff {} {}` applies them to one that exists \
                 (--raw imports the bytes as they are)",
                ShellWord(&word),
                ShellWord(name),
            ),
            Foreign::Disk(format) => format!(
                "{shown} is a {format} image. qemu-img converts it, but only from a file: save it to a file, and \
                 install qemu-img (Debian: qemu-utils) if it is missing (--raw imports the bytes as they are)"
            ),
        }
    }
}

/// A disk image that `qemu-img` can read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ForeignDisk {
    file: PathBuf,
    format: &'static str,
    /// Size of the disk in the image, in bytes.
    pub size: u64,
}

impl ForeignDisk {
    /// Opens an image. An image that takes data from other files is rejected: a guest may have written to it
    /// and could name any file of this machine.
    pub fn open(file: &Path, format: &'static str) -> anyhow::Result<Self> {
        let file = std::path::absolute(file)?;
        let mut command = Command::new("qemu-img");
        command.args(["info", "--output=json", "-f", format, "--"]).arg(&file);
        let output = command.output().context("cannot run qemu-img")?;
        if !output.status.success() {
            bail!("{}", String::from_utf8_lossy(&output.stderr).trim());
        }
        let info: Value =
            serde_json::from_slice(&output.stdout).context("qemu-img info did not print JSON")?;
        let data = &info["format-specific"]["data"];
        let extents = data["extents"].as_array().map_or(0, Vec::len);
        if info["backing-filename"].is_string() || data["data-file"].is_string() || extents > 1 {
            let word = file.to_string_lossy().into_owned();
            bail!(
                "{} refers to other files; if you trust them, merge them with \
                 `qemu-img convert -O qcow2 {} whole.qcow2` and import the result",
                file.display(),
                ShellWord(&word),
            );
        }
        let size = info["virtual-size"].as_u64().context("qemu-img info did not print virtual-size")?;
        Ok(ForeignDisk { file, format, size })
    }

    /// Copies the disk to an image, which must be new.
    pub async fn copy_to(&self, image: &Image<Pool>) -> anyhow::Result<()> {
        let dir = tempfile::Builder::new().permissions(PermissionsExt::from_mode(0o700)).tempdir()?;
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
            let mut command = Command::new("qemu-img");
            command.args(["convert", "-n", "--target-is-zero", "-W", "-m", "16", "-O", "raw"]);
            command.arg("-f").arg(self.format);
            if io::stderr().is_terminal() {
                command.arg("-p").stdout(Stdio::from(io::stderr()));
            } else {
                command.stdout(Stdio::null());
            }
            let target = nbd_unix_uri(&socket);
            command.arg("--").arg(&self.file).arg(target);
            let status = status(&mut command).await;
            drop(stop);
            match status.context("cannot run qemu-img")? {
                status if status.success() => Ok(()),
                status => bail!("qemu-img could not convert {} ({status})", self.file.display()),
            }
        };
        tokio::join!(serve, convert).1
    }
}

/// Runs a program to its end, or kills it if the future is dropped.
async fn status(command: &mut Command) -> io::Result<ExitStatus> {
    struct Running(Child);
    impl Drop for Running {
        fn drop(&mut self) {
            // If the future was dropped, the program may still be running.
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
    }
    let mut running = Running(command.spawn()?);
    loop {
        if let Some(status) = running.0.try_wait()? {
            return Ok(status);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The URI of an NBD server's unix socket. All characters are escaped that have a meaning for a shell, for
/// QEMU or in a URI.
pub fn nbd_unix_uri(socket: &Path) -> String {
    let mut uri = "nbd+unix:///?socket=".to_owned();
    for byte in socket.as_os_str().as_bytes() {
        match byte {
            b'/' | b'-' | b'_' | b'.' | b'~' => uri.push(char::from(*byte)),
            byte if byte.is_ascii_alphanumeric() => uri.push(char::from(*byte)),
            byte => uri += &format!("%{byte:02X}"),
        }
    }
    uri
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_formats_are_recognised_by_their_first_bytes() {
        assert_eq!(Foreign::of(b"QFI\xfb\0\0\0\x03"), Some(Foreign::Disk("qcow2")));
        let vdi = [&[b'<'; 0x40][..], b"\x7f\x10\xda\xbe"].concat();
        assert_eq!(Foreign::of(&vdi), Some(Foreign::Disk("vdi")));
        // A boot sector, an empty disk and an empty file.
        for raw in [&b"\xeb\x63\x90"[..], &[0; 512], b""] {
            assert_eq!(Foreign::of(raw), None);
        }
    }
}
