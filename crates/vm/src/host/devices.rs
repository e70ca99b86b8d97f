//! The network devices of this machine, as sysfs shows them.

use crate::qemu::network::Port;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Largest MTU of a tap in bytes.
const TAP_MTU_MAX: u32 = 65_521;

/// The folder with one entry for each device.
pub struct Devices(PathBuf);

impl Default for Devices {
    fn default() -> Self {
        Devices("/sys/class/net".into())
    }
}

fn names(folder: &Path) -> impl Iterator<Item = String> + use<> {
    folder.read_dir().into_iter().flatten().filter_map(|entry| entry.ok()?.file_name().into_string().ok())
}

impl Devices {
    fn has(&self, device: &str, file: &str) -> bool {
        self.0.join(device).join(file).exists()
    }

    /// Reads a number of a device, such as its `mtu`.
    pub fn number(&self, device: &str, file: &str) -> Option<u32> {
        let text = std::fs::read_to_string(self.0.join(device).join(file)).ok()?;
        match text.trim().strip_prefix("0x") {
            Some(hex) => u32::from_str_radix(hex, 16).ok(),
            None => text.trim().parse().ok(),
        }
    }

    fn is_up(&self, device: &str) -> bool {
        self.number(device, "flags").is_some_and(|flags| flags & libc::IFF_UP as u32 != 0)
    }

    pub fn is_tap(&self, device: &str) -> bool {
        self.has(device, "tun_flags")
    }

    pub fn bridges(&self) -> BTreeSet<String> {
        names(&self.0).filter(|device| self.has(device, "bridge")).collect()
    }

    /// The ports of a bridge that lead to no VM.
    fn uplinks(&self, bridge: &str) -> Vec<String> {
        names(&self.0.join(bridge).join("brif")).filter(|port| !self.is_tap(port)).collect()
    }

    /// The MTU with which a port does not lower that of its bridge. The bridge's own is not enough: when that of its card
    /// rises, the ports of guests hold it down.
    pub fn port_mtu(&self, bridge: &str) -> Option<u32> {
        let of_uplinks = self.uplinks(bridge).iter().filter_map(|port| self.number(port, "mtu")).min();
        Some(self.number(bridge, "mtu")?.max(of_uplinks.unwrap_or(0)).min(TAP_MTU_MAX))
    }

    pub fn filters_vlans(&self, bridge: &str) -> bool {
        self.number(bridge, "bridge/vlan_filtering") == Some(1)
    }

    /// The machine's own VLAN interface on an uplink of a port's bridge. Linux gives it the frames of that VLAN first.
    pub fn rival(&self, port: &Port) -> Option<String> {
        let (vlan, uplinks) = (port.vlan?.to_string(), self.uplinks(&port.bridge));
        std::fs::read_to_string("/proc/net/vlan/config").ok()?.lines().find_map(|line| {
            let [name, id, parent] = line.split('|').map(str::trim).collect::<Vec<_>>()[..] else {
                return None;
            };
            (id == vlan && uplinks.iter().any(|it| it == parent)).then(|| name.to_owned())
        })
    }

    pub fn is_attached(&self, Port { name, bridge, vlan, .. }: &Port) -> bool {
        self.has(bridge, &format!("brif/{name}"))
            && self.is_up(name)
            && (vlan.is_none() || self.filters_vlans(bridge))
    }

    /// Whether frames can leave a bridge. One without any uplink is routed by its machine.
    pub fn has_link(&self, bridge: &str) -> bool {
        // A card, or a bond or VLAN above one. Beside them, other ports lead to containers.
        let is_card =
            |port: &String| names(&self.0.join(port)).any(|it| it == "device" || it.starts_with("lower_"));
        let (cards, others): (Vec<_>, Vec<_>) = self.uplinks(bridge).into_iter().partition(is_card);
        let uplinks = if cards.is_empty() { others } else { cards };
        self.is_up(bridge)
            && (uplinks.is_empty() || uplinks.iter().any(|port| self.number(port, "carrier") == Some(1)))
    }
}
