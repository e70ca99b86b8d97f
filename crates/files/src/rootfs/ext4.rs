//! Makes ext4 file systems in temporary files, with e2fsprogs. That needs neither root nor a mount.

use anyhow::{Context, bail, ensure};
use cairn_sandbox::{Access, Identity, Sandbox, path_of};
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

/// Runs a program in a sandbox: names and contents come from an archive that anybody may have written.
fn run(name: &str, options: &[&str], disk: &File, staged: &[File], input: Stdio) -> anyhow::Result<Output> {
    let program = program(name, "e2fsprogs")?;
    let run = || {
        let identity = Identity::reserve()?;
        let mut sandbox = Sandbox::new(&identity, &program)?;
        sandbox.allow_open_file(disk, Access::Write)?;
        staged.iter().try_for_each(|file| sandbox.allow_open_file(file, Access::Read))?;
        sandbox.command().args(options).arg(path_of(disk));
        sandbox.command().stdin(input).stdout(Stdio::piped()).stderr(Stdio::piped());
        sandbox.spawn()?.wait_with_output()
    };
    run().with_context(|| format!("cannot run {name}"))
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
    let mut command = Command::new(program("mke2fs", "e2fsprogs")?);
    command.args(options).args(more).arg("/dev/stdin").env("LC_ALL", "C").stdin(disk.try_clone()?);
    let ended = command.output().context("cannot run mke2fs")?;
    ensure!(
        ended.status.success(),
        "mke2fs has failed: {}",
        String::from_utf8_lossy(&ended.stderr).trim().replace('\n', " ")
    );
    Ok(disk)
}

/// Runs commands of debugfs, which may read the files `staged`.
pub fn edit(dir: &Path, disk: &File, commands: &[u8], staged: &[File]) -> anyhow::Result<()> {
    debugfs(dir, &["-w", "-f", "-"], disk, commands, staged).map(drop)
}

/// Returns what commands of debugfs print.
pub fn query(dir: &Path, disk: &File, commands: &str) -> anyhow::Result<Vec<u8>> {
    debugfs(dir, &["-f", "-"], disk, commands.as_bytes(), &[])
}

fn debugfs(
    dir: &Path,
    options: &[&str],
    disk: &File,
    commands: &[u8],
    staged: &[File],
) -> anyhow::Result<Vec<u8>> {
    let mut input = temporary(dir)?;
    input.write_all(commands)?;
    input.rewind()?;
    let ended = run("debugfs", options, disk, staged, input.into())?;
    // It prints its version, and exits with 0 after most errors.
    match String::from_utf8_lossy(&ended.stderr).lines().find(|line| !line.starts_with("debugfs 1.")) {
        Some(error) if error.contains("Could not allocate") => bail!("{}", super::TOO_SMALL),
        Some(error) => bail!("debugfs has failed: {}", error.trim().escape_debug()),
        None if !ended.status.success() => bail!("debugfs has failed: {}", ended.status),
        None => Ok(ended.stdout),
    }
}

/// Replays the journal, and repairs what is safe to.
pub fn recover(disk: &File) -> anyhow::Result<()> {
    let status = run("e2fsck", &["-p"], disk, &[], Stdio::null())?.status;
    ensure!(
        status.code().is_some_and(|code| code <= 2),
        "e2fsck rejects its file system ({status}); run `pct fsck` first"
    );
    Ok(())
}

pub fn check(disk: &File) -> anyhow::Result<()> {
    let status = run("e2fsck", &["-fn"], disk, &[], Stdio::null())?.status;
    ensure!(status.success(), "e2fsck rejects the file system that was made from it ({status})");
    Ok(())
}
