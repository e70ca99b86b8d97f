//! Checks the pure crates and the cores.
//!
//! A crate that is not listed in a manifest cannot be called. Cores that share their crate with a driver are
//! checked by their sources.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Crates that only compute and decide, without clock, entropy, runtime or I/O.
const PURE: [&str; 10] =
    ["types", "core", "crush", "balance", "wire", "mon-api", "paxos", "pg", "ha", "iscsi"];

/// All crates that they may depend on, except for `[dev-dependencies]`. Adding one here is a deliberate
/// decision.
const ALLOWED: [&str; 17] = [
    "cairn-core",
    "cairn-crush",
    "cairn-ha",
    "cairn-types",
    "cairn-wire",
    "thiserror",
    "smallvec",
    "bytes",
    "bincode",
    "serde",
    "crc32c",
    "crc32fast",
    "data-encoding",
    "ipnet",
    "md5",
    "time",
    "uuid",
];

fn dependencies(manifest: &str) -> Vec<String> {
    let mut section = String::new();
    let mut found = Vec::new();
    for line in manifest.lines().map(str::trim).filter(|l| !l.is_empty() && !l.starts_with('#')) {
        if let Some(name) = line.strip_prefix('[').and_then(|l| l.strip_suffix(']')) {
            section = name.to_owned();
            if let Some(name) = section.strip_prefix("dependencies.") {
                found.push(name.to_owned());
            }
        } else if section == "dependencies"
            || section == "build-dependencies"
            || section.starts_with("target.")
        {
            let name = line.split(['=', '.', ' ']).next().unwrap_or_default();
            found.push(name.trim_matches('"').to_owned());
        }
    }
    found
}

/// `time` is allowed for its calendar, but it also has a clock.
#[test]
fn only_timestamps_use_the_calendar_and_they_read_no_clock() {
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).join("crates");
    for name in PURE {
        let manifest = std::fs::read_to_string(crates.join(name).join("Cargo.toml")).unwrap();
        assert_eq!(dependencies(&manifest).contains(&"time".to_owned()), name == "types", "{name}");
    }
    assert!(!std::fs::read_to_string(crates.join("types/src/time.rs")).unwrap().contains("::now"));
}

#[test]
fn the_manifest_of_a_pure_core_lists_no_runtime() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    for name in PURE {
        let path = root.join("crates").join(name).join("Cargo.toml");
        let manifest = std::fs::read_to_string(&path).unwrap();
        for dependency in dependencies(&manifest) {
            assert!(
                ALLOWED.contains(&dependency.as_str()),
                "{} lists {dependency}; a pure core may list only {ALLOWED:?}",
                path.display()
            );
        }
    }
}

#[test]
fn a_listed_runtime_is_seen() {
    let seen =
        dependencies("[dependencies]\ntokio = { version = \"1\" }\n[dependencies.rand]\nversion = \"0.9\"\n");
    assert_eq!(seen, ["tokio", "rand"]);
    let target = dependencies(
        "[target.'cfg(unix)'.dependencies]\nrustix = \"1\"\n[dev-dependencies]\nproptest = \"1\"\n",
    );
    assert_eq!(target, ["rustix"]);
}

/// The folder of each core. `mod.rs` or `lib.rs` there implements the contract.
const CORES: [&str; 13] = [
    "crates/client/src/core",
    "crates/ha/src/agent",
    "crates/ha/src/guard",
    "crates/ha/src/manager",
    "crates/iscsi/src/target",
    "crates/mgr/src/core",
    "crates/mgr/src/core/schedules",
    "crates/mon-client/src/core",
    "crates/mon/src/monitor",
    "crates/node/src/core",
    "crates/node/src/core/member",
    "crates/osd/src/core",
    "crates/pg/src",
];

/// Words that the sources of a core must not have: clocks, random numbers, threads, I/O and hash order.
const FOREIGN: [&str; 13] = [
    "HashMap",
    "HashSet",
    "SystemTime",
    "Instant",
    "std::env",
    "std::fs",
    "std::process",
    "std::thread",
    "TcpStream",
    "TcpListener",
    "UdpSocket",
    "cairn_net",
    "tokio",
];

/// Sources that cores use, with the same rules.
const USED_BY_CORES: [&str; 11] = [
    "crates/iscsi/src",
    "crates/ceph/src",
    "crates/mon/src/ceph",
    "crates/balance/src",
    "crates/paxos/src",
    "crates/osd/src/object",
    "crates/osd/src/persist/flat.rs",
    "crates/mon/src/service",
    "crates/mon/src/message.rs",
    "crates/mon/src/daemon/access/mod.rs",
    "crates/mon-client/src/lib.rs",
];

/// Parts of cores with a contract of their own. `docs/internals/cores.md` has the reason for each.
const PARTS: [&str; 2] = ["crates/paxos/src/node.rs", "crates/client/src/core/compat.rs"];

fn sources(folder: &Path, found: &mut Vec<(PathBuf, String)>) {
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            sources(&path, found);
        } else if path.extension().is_some_and(|end| end == "rs") {
            let text = std::fs::read_to_string(&path).unwrap();
            found.push((path, text));
        }
    }
}

/// All files in `crates/*/src`, with their text.
fn library_sources() -> Vec<(PathBuf, String)> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("crates")).unwrap() {
        sources(&entry.unwrap().path().join("src"), &mut found);
    }
    found
}

#[test]
fn cores_keep_the_contract() {
    let all = library_sources();
    let is_core = |text: &str| text.contains(" Core for ") || text.contains("::Core for ");
    let in_root = |path: &str| Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    let cores = all.iter().filter(|(_, text)| is_core(text)).map(|(path, _)| path.parent().unwrap());
    assert_eq!(cores.collect::<BTreeSet<_>>(), CORES.map(in_root).iter().map(PathBuf::as_path).collect());
    let pure: Vec<PathBuf> = CORES.into_iter().chain(USED_BY_CORES).map(in_root).collect();
    assert!(pure.iter().all(|path| path.exists()), "{pure:?}");
    for (path, text) in all.iter().filter(|(path, _)| pure.iter().any(|pure| path.starts_with(pure))) {
        for word in FOREIGN {
            assert!(!text.contains(word), "{} mentions {word}: leave it to the driver", path.display());
        }
    }
    let handles = |text: &str| text.contains("pub fn handle(&mut self, now: ");
    let is_part = |path: &Path| PARTS.iter().any(|part| path.ends_with(part));
    let others = all.iter().filter(|(path, text)| handles(text) && !is_core(text) && !is_part(path));
    let others: Vec<&PathBuf> = others.map(|(path, _)| path).collect();
    assert!(others.is_empty(), "implement cairn_core::Core (docs/internals/cores.md): {others:?}");
}
