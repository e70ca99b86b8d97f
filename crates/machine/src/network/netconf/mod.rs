//! Edits the configuration of the machine's own network tool, and has that tool apply it.
//!
//! | what | module |
//! |---|---|
//! | reads which tool owns each link, and its files | `survey` |
//! | checks an edit and plans it; without I/O | `plan` |
//! | the files of each tool; without I/O | `ifupdown`, `networkd` |
//! | lines for the tools that cairn does not drive; without I/O | `advice` |
//! | applies a change, and rolls it back | `journal` |

mod advice;
mod bytes;
mod ifupdown;
mod journal;
mod networkd;
mod plan;
mod survey;
#[cfg(test)]
mod tests;

pub use journal::{Change, Journal};
pub use plan::plan;
pub use survey::survey;

use super::bridges::network::Network;
use cairn_mon_api::network_edit::{Device, Settings};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

const RESOLV_CONF: &str = "/etc/resolv.conf";

/// Texts of configuration files by their paths.
type Files = BTreeMap<PathBuf, String>;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum Tool {
    Ifupdown,
    Networkd,
}

/// What configures a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Owner {
    Driven(Tool),
    Netplan,
    NetworkManager,
    /// Something with this name that takes the files of a [`Tool`], or generates them.
    Other(&'static str, Tool),
}

/// The machine's network and its configuration.
pub struct System {
    pub network: Network,
    /// The rules of nftables.
    pub ruleset: String,
    owners: BTreeMap<String, Owner>,
    /// The files of ifupdown, and [`RESOLV_CONF`] if no program writes that.
    ifupdown: Files,
    /// The kinds of devices for which ifupdown lacks a package, and that package.
    lacks: Vec<(&'static str, &'static str)>,
    networkd: Files,
    /// The `.network` file of each link of systemd-networkd.
    matches: BTreeMap<String, PathBuf>,
    /// The addresses of cairn's daemons.
    used: Vec<IpAddr>,
}

/// The files of one tool. An edit keeps what it does not understand. Errors are for the operator.
trait Configuration {
    /// Defines a device, and attaches the links below it. Ports lose their IP configuration.
    fn create(&mut self, name: &str, device: &Device, mac: Option<&str>) -> Result<(), String>;
    /// Has a bridge that filters VLANs pass one to its own VLAN interface.
    fn admit_vlan(&mut self, name: &str, bridge: &str, id: u16) -> Result<(), String>;
    /// Moves addresses, routes and name servers.
    fn move_ip(&mut self, from: &str, to: &str) -> Result<(), String>;
    fn set(&mut self, name: &str, settings: &Settings) -> Result<(), String>;
    /// Removes a device, and detaches the links below it.
    fn remove(&mut self, name: &str, lowers: &[String]) -> Result<(), String>;
    /// Whether the tool brings this link up.
    fn has(&self, name: &str) -> bool;
    fn files(&self) -> Files;
}

/// Edits any text as the configuration of each tool. Without an edit, no byte of it changes.
pub fn edit_any(text: &str) {
    let files = |path: &str| Files::from([(path.into(), text.to_owned())]);
    let path = "/etc/systemd/network/e0.network";
    let both: [(Box<dyn Configuration>, _); 2] = [
        (Box::new(ifupdown::Interfaces::new(&files(ifupdown::MAIN))), ifupdown::MAIN),
        (Box::new(networkd::Units::new(&files(path), &[("e0".to_owned(), path.into())].into())), path),
    ];
    for (mut configuration, path) in both {
        assert_eq!(configuration.files(), files(path));
        let _ = configuration.move_ip("e0", "br0");
        let _ =
            configuration.create("br0", &Device::Bridge { port: Some("e0".to_owned()), vlans: None }, None);
        let _ = configuration.set(
            "br0",
            &Settings { addresses: Some(Vec::new()), gateways: Some(Vec::new()), ..Settings::default() },
        );
        let _ = configuration.remove("br0", &["e0".to_owned()]);
    }
}
