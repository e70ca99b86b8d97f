//! Gives the program the commit that it is built from, so that two builds of one version can be told apart.

use std::path::Path;
use std::process::Command;

fn git(arguments: &[&str]) -> Option<String> {
    // Sources without history may lie in another project's repository.
    let output = Path::new(".git").exists().then(|| Command::new("git").args(arguments).output())?.ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    // The first changes with each commit and checkout, the second also where git keeps no such log.
    for file in ["logs/HEAD", "HEAD"] {
        if let Some(path) = git(&["rev-parse", "--git-path", file]).filter(|path| Path::new(path).exists()) {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    let commit = git(&["rev-parse", "HEAD"]).and_then(|commit| Some(format!("+{}", commit.get(..8)?)));
    println!("cargo::rustc-env=CAIRN_COMMIT={}", commit.unwrap_or_default());
}
