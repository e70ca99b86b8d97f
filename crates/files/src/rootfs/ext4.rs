//! Makes ext4 file systems in temporary files, with e2fsprogs. That needs neither root nor a mount.

use crate::foreign::path_of;
use anyhow::{Context, bail, ensure};
use std::fs::File;
use std::io::{Seek, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

/// Named here, because a newer mke2fs has defaults that the tools in an older template refuse.
const FEATURES: &str = "none,has_journal,ext_attr,resize_inode,dir_index,filetype,extent,64bit,flex_bg,sparse_super,\
    large_file,huge_file,dir_nlink,extra_isize,metadata_csum";

/// Finds a program, also where a user's `PATH` does not lead.
pub fn program(name: &str, package: &str) -> anyhow::Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = std::env::split_paths(&path).chain(["/usr/sbin".into(), "/sbin".into()]);
    let found = dirs.map(|dir| dir.join(name)).find(|file| file.is_file());
    found.with_context(|| format!("containers need {name}: apt install {package}"))
}

fn run(name: &str, options: &[&str], disk: &File, input: Stdio) -> anyhow::Result<Output> {
    let mut command = Command::new(program(name, "e2fsprogs")?);
    command.args(options).arg(path_of(disk)?).env("LC_ALL", "C").stdin(input).stdout(Stdio::null());
    command.output().with_context(|| format!("cannot run {name}"))
}

fn temporary(dir: &Path) -> anyhow::Result<File> {
    tempfile::tempfile_in(dir).with_context(|| {
        format!("cannot write a temporary file in {} (set TMPDIR to use another directory)", dir.display())
    })
}

pub fn create(dir: &Path, size: u64, more: &[&str]) -> anyhow::Result<File> {
    let disk = temporary(dir)?;
    disk.set_len(size)
        .with_context(|| format!("cannot make a sparse file of {size} bytes in {}", dir.display()))?;
    let options = ["-qF", "-b", "4096", "-I", "256", "-m", "0", "-O", FEATURES, "-E", "root_owner=0:0"];
    let ended = run("mke2fs", &[&options, more].concat(), &disk, Stdio::null())?;
    ensure!(
        ended.status.success(),
        "mke2fs has failed: {}",
        String::from_utf8_lossy(&ended.stderr).trim().replace('\n', " ")
    );
    Ok(disk)
}

/// Runs commands of debugfs.
pub fn edit(dir: &Path, disk: &File, commands: &[u8]) -> anyhow::Result<()> {
    let mut input = temporary(dir)?;
    input.write_all(commands)?;
    input.rewind()?;
    let ended = run("debugfs", &["-w", "-f", "-"], disk, input.into())?;
    // It prints its version, and exits with 0 after most errors.
    match String::from_utf8_lossy(&ended.stderr).lines().find(|line| !line.starts_with("debugfs 1.")) {
        Some(error) if error.contains("Could not allocate") => bail!("{}", super::TOO_SMALL),
        Some(error) => bail!("debugfs has failed: {}", error.trim().escape_debug()),
        None if !ended.status.success() => bail!("debugfs has failed: {}", ended.status),
        None => Ok(()),
    }
}

pub fn check(disk: &File) -> anyhow::Result<()> {
    let status = run("e2fsck", &["-fn"], disk, Stdio::null())?.status;
    ensure!(status.success(), "e2fsck rejects the file system that was made from it ({status})");
    Ok(())
}
