//! A Linux kernel for containers, from an installed system. All of this blocks.

use crate::Import;
use crate::cpio::Cpio;
use crate::decompress::{self, Reader};
use crate::rootfs::ext4::{self, program};
use crate::spool::Spool;
use anyhow::{Context, ensure};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

/// Drivers for a container's devices and root file system. Those without a file are taken to be built in.
const DRIVERS: &str = "virtio_pci virtio_blk virtio_net virtio_console virtio_balloon virtio_rng crc32c_generic ext4 \
    af_packet button evdev i8042 atkbd pvpanic_mmio i6300esb";
const MODULE_LEN_MAX: u64 = 64 << 20;

/// A kernel with its modules.
pub struct Kernel {
    /// Such as `6.1.0-40-amd64`.
    pub version: String,
    /// The kernel itself.
    pub file: PathBuf,
    modules: PathBuf,
}

/// Sorts versions by their numbers, so that 6.12 comes after 6.9.
pub fn version_order(version: &str) -> Vec<u64> {
    version.split(|c: char| !c.is_ascii_digit()).filter_map(|number| number.parse().ok()).collect()
}

impl Kernel {
    /// Finds the newest one of the system whose root directory this is.
    pub fn find(root: &Path) -> anyhow::Result<Kernel> {
        let dirs =
            ["lib/modules", "usr/lib/modules"].into_iter().flat_map(|dir| fs::read_dir(root.join(dir)));
        let all = dirs.flatten().flatten().filter_map(|entry| {
            let (version, modules) = (entry.file_name().into_string().ok()?, entry.path());
            let files = [root.join(format!("boot/vmlinuz-{version}")), modules.join("vmlinuz")];
            Some(Kernel { version, file: files.into_iter().find(|file| file.is_file())?, modules })
        });
        all.max_by_key(|kernel| version_order(&kernel.version)).with_context(|| {
            format!(
                "{} has no boot/vmlinuz-VERSION with lib/modules/VERSION: install a kernel, or name another system \
                 with `cairn vm kernel import --root DIR`",
                root.display()
            )
        })
    }

    /// An initramfs with its drivers and this machine's tools. The VM's process adds the scripts.
    pub fn initramfs(&self) -> anyhow::Result<Import> {
        let read = |path: &Path| fs::read(path).with_context(|| format!("cannot read {}", path.display()));
        let (mut archive, busybox) = (Cpio::default(), program("busybox", "busybox-static")?);
        // It goes on running among the libraries of the template.
        ensure!(
            libraries(&busybox)?.is_empty(),
            "containers need a static busybox: apt install busybox-static"
        );
        archive.add("cairn/bin/busybox", &read(&busybox)?);
        for name in ["e2fsck", "resize2fs"] {
            let path = program(name, "e2fsprogs")?;
            archive.add(&format!("sbin/{name}"), &read(&path)?);
            for library in libraries(&path)? {
                archive.add(&library, &read(library.as_ref())?);
            }
        }
        let named = |(path, _): (PathBuf, u64)| {
            Some((path.file_name()?.to_str()?.split_once(".ko")?.0.replace('-', "_"), path))
        };
        let (mut left, mut ordered) = (self.files()?.into_iter().filter_map(named).collect(), Vec::new());
        DRIVERS.split(' ').try_for_each(|name| with_dependencies(name, &mut left, &mut ordered))?;
        for (index, module) in ordered.iter().enumerate() {
            archive.add(&format!("modules/{index:03}.ko"), module);
        }
        let wanted = Arc::new(());
        Import::of_disk(Spool::new(&wanted).save(&mut &archive.finish()[..], None)?)
    }

    /// A disk with all of its modules.
    pub fn modules(&self) -> anyhow::Result<Import> {
        let files = self.files()?;
        let len: u64 = files.iter().map(|(_, len)| len + 8192).sum();
        let inodes = (files.len() + 64).to_string();
        let options = [
            "-L",
            "cairn-modules",
            "-O",
            "^has_journal",
            "-N",
            &inodes,
            "-d",
            &self.modules.to_string_lossy(),
        ];
        let size = (len + len / 8 + (8 << 20)).next_multiple_of(1 << 20);
        Import::of_disk(ext4::create(&Spool::new(&Arc::new(())).dir, size, &options)?)
    }

    /// All entries below the directory of modules, with their lengths. Links are not followed.
    fn files(&self) -> anyhow::Result<Vec<(PathBuf, u64)>> {
        let (mut dirs, mut files) = (vec![self.modules.clone()], Vec::new());
        while let Some(dir) = dirs.pop() {
            for entry in fs::read_dir(&dir).with_context(|| format!("cannot read {}", dir.display()))? {
                let entry = entry?;
                dirs.extend(entry.file_type()?.is_dir().then(|| entry.path()));
                files.push((entry.path(), entry.metadata()?.len()));
            }
        }
        Ok(files)
    }
}

fn libraries(program: &Path) -> anyhow::Result<Vec<String>> {
    let listed = Command::new("ldd").arg(program).output().context("cannot run ldd")?.stdout;
    Ok(String::from_utf8_lossy(&listed)
        .split_whitespace()
        .filter(|word| word.starts_with('/'))
        .map(String::from)
        .collect())
}

/// Moves a module from `left` to `ordered`, after those that it needs.
fn with_dependencies(
    name: &str,
    left: &mut BTreeMap<String, PathBuf>,
    ordered: &mut Vec<Vec<u8>>,
) -> anyhow::Result<()> {
    let Some(path) = left.remove(&name.replace('-', "_")) else { return Ok(()) };
    let cannot = || format!("cannot read {}", path.display());
    let (file, mut module): (Reader, _) = (Box::new(File::open(&path).with_context(cannot)?), Vec::new());
    let reader = match path.extension().and_then(|it| it.to_str()) {
        Some("xz") => decompress::xz(file),
        Some("zst") => decompress::zstd(file),
        Some("gz") => decompress::gzip(file),
        _ => file,
    };
    reader.take(MODULE_LEN_MAX).read_to_end(&mut module).with_context(cannot)?;
    let needs =
        module.split(|byte| *byte == 0).find_map(|text| text.strip_prefix(b"depends=")).unwrap_or_default();
    String::from_utf8_lossy(needs).split(',').try_for_each(|name| with_dependencies(name, left, ordered))?;
    ordered.push(module);
    Ok(())
}
