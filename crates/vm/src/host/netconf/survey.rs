//! Finds the tool that configures each link, and reads its files.

use super::ifupdown::{self, Interfaces};
use super::{Files, Owner, RESOLV_CONF, System, Tool, networkd};
use crate::host::bridges::BridgeError;
use crate::host::bridges::network::Network;
use crate::program::{find, output};
use cairn_conf::{Layout, NodeConf};
use glob::{MatchOptions, glob_with};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Most files of a tool. It ends a circle of `source` lines.
const FILES_MAX: usize = 4096;
/// The kinds of devices that ifupdown sets up by a hook, with the hook and its package.
const HOOKS: [(&str, &str, &str); 2] =
    [("bond", "ifenslave", "ifenslave"), ("bridge", "bridge", "bridge-utils")];

/// Whether a tool's state exists, and is about our links. An agent in a network namespace may see that of its host.
fn is_in_charge(state: &str) -> bool {
    let id = |path: &str| fs::metadata(path).ok().map(|it| (it.dev(), it.ino()));
    let (Some(own), Some(of_init)) = (id(state), id("/proc/1/ns/net")) else { return false };
    id("/proc/self/ns/net") == Some(of_init) || id(&format!("/proc/1/root{state}")) != Some(own)
}

fn matching(pattern: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let options = MatchOptions { require_literal_leading_dot: true, ..MatchOptions::new() };
    glob_with(&pattern.to_string_lossy(), options)
        .into_iter()
        .flatten()
        .flatten()
        .filter(|path| path.is_file())
}

fn read(path: &Path) -> Result<String, BridgeError> {
    fs::read_to_string(path).map_err(|error| BridgeError::File(path.to_owned(), error))
}

fn ifupdown_files() -> Result<Files, BridgeError> {
    let (mut files, mut open) = (Files::new(), Vec::from_iter(matching(ifupdown::MAIN.as_ref())));
    while let Some(path) = open.pop().filter(|_| files.len() < FILES_MAX) {
        let text = read(&path)?;
        if files.insert(path.clone(), text.clone()).is_some() {
            continue;
        }
        for (pattern, is_directory) in ifupdown::sources(&text) {
            let pattern = path.with_file_name("").join(pattern);
            let is_plain = |file: &PathBuf| {
                file.file_name().is_some_and(|name| {
                    name.as_encoded_bytes().iter().all(|c| c.is_ascii_alphanumeric() || b"_-".contains(c))
                })
            };
            open.extend(
                matching(&if is_directory { pattern.join("*") } else { pattern })
                    .filter(|file| !is_directory || is_plain(file)),
            );
        }
    }
    if fs::symlink_metadata(RESOLV_CONF).is_ok_and(|it| it.is_file()) && find("resolvconf").is_none() {
        files.insert(RESOLV_CONF.into(), read(RESOLV_CONF.as_ref())?);
    }
    Ok(files)
}

/// The `.network` file of each link, if systemd-networkd runs.
async fn networkd_matches() -> Result<BTreeMap<String, PathBuf>, BridgeError> {
    if !is_in_charge("/run/systemd/netif/state")
        || output("systemctl", "systemd", &["is-active", "systemd-networkd"], String::new()).await.is_err()
    {
        return Ok(BTreeMap::new());
    }
    let listed: Value = serde_json::from_str(
        &output("networkctl", "systemd", &["list", "--json=short"], String::new()).await?,
    )?;
    let file = |link: &Value| Some((link["Name"].as_str()?.to_owned(), link["NetworkFile"].as_str()?.into()));
    Ok(listed["Interfaces"].as_array().into_iter().flatten().filter_map(file).collect())
}

/// An edit of a generated file would be gone after the next boot.
fn owner_of(file: &Path, tool: Tool) -> Owner {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    match tool {
        Tool::Networkd if name.contains("-netplan-") => Owner::Netplan,
        _ if name.contains("cloud-init") => Owner::Other("cloud-init", tool),
        _ if file.starts_with("/run") => Owner::Other("a generated file in /run", tool),
        Tool::Ifupdown if find("ifreload").is_some() => Owner::Other("ifupdown2", tool),
        Tool::Ifupdown if find("ifparse").is_some() => Owner::Other("ifupdown-ng", tool),
        _ => Owner::Driven(tool),
    }
}

pub async fn survey(network: Network, layout: &Layout) -> Result<System, BridgeError> {
    let ifupdown =
        if is_in_charge("/run/network") && find("ifup").is_some() { ifupdown_files()? } else { Files::new() };
    let (matches, mut units) = (networkd_matches().await?, Files::new());
    let patterns =
        ["*.netdev", "*.network", "*.network.d/*.conf"].into_iter().filter(|_| !matches.is_empty());
    for path in patterns
        .flat_map(|it| matching(&Path::new(networkd::DIRECTORY).join(it)))
        .chain(matches.values().cloned())
    {
        units.insert(path.clone(), read(&path)?);
    }
    let (interfaces, mut owners) = (Interfaces::new(&ifupdown), BTreeMap::new());
    for link in network.links.iter().filter(|link| link.mac().is_some()) {
        let state = format!("/run/NetworkManager/devices/{}", link.ifindex);
        let is_managed =
            is_in_charge(&state) && read(state.as_ref())?.lines().any(|line| line == "managed=true");
        let owner = match (interfaces.file_of(&link.name), matches.get(&link.name)) {
            (Some(_), Some(_)) => Owner::Other("a mix of ifupdown and systemd-networkd", Tool::Ifupdown),
            (Some(file), None) => owner_of(file, Tool::Ifupdown),
            (None, Some(file)) => owner_of(file, Tool::Networkd),
            (None, None) if is_managed => Owner::NetworkManager,
            (None, None) => continue,
        };
        owners.insert(link.name.clone(), owner);
    }
    let missing =
        HOOKS.into_iter().filter(|(_, hook, _)| !Path::new("/etc/network/if-pre-up.d").join(hook).exists());
    let lacks = missing.map(|(kind, _, package)| (kind, package)).collect();
    let node = NodeConf::load(layout).map_err(|error| BridgeError::Refused(error.to_string()))?;
    let used = node
        .iter()
        .flat_map(|node| node.address.all().chain(node.cluster_address.all()).chain(node.bind))
        .collect();
    // A machine without nft has no such rules.
    let ruleset =
        output("nft", "nftables", &["-t", "list", "ruleset"], String::new()).await.unwrap_or_default();
    Ok(System { network, ruleset, owners, ifupdown, lacks, networkd: units, matches, used })
}
