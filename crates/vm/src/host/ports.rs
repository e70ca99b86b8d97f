//! Repairs the network of all guests of this machine, also of those whose process hangs or has an older release.

use super::devices::Devices;
use crate::qemu::fence::Fence;
use crate::qemu::network::{Port, attach, ports};
use crate::run_dir::RunDir;
use cairn_ha::{Guest, Incarnation, Note};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// A fault is reported when it has lasted so long. The ports of a guest that ends go before its process.
const FAULT_MIN: Duration = Duration::from_secs(1);

pub struct Ports {
    /// The parent of the VMs' directories.
    runs: PathBuf,
    devices: Devices,
    fence: Fence,
    faulty_since: BTreeMap<Incarnation, Instant>,
}

impl Ports {
    pub fn new(runs: PathBuf) -> Self {
        Ports { runs, devices: Devices::default(), fence: Fence::default(), faulty_since: BTreeMap::new() }
    }

    /// The guests with ports. One that starts connects its own.
    fn guests(&self) -> Vec<(Incarnation, Vec<Port>)> {
        let guest = |entry: std::fs::DirEntry| {
            let run = RunDir::at(&entry.path());
            // This comes first: a test of the lock would be in the way of who creates the directory.
            let start = run.start().ok()?;
            let (ports, guest) = (ports(&start), run.guest(run.is_alive().ok()?));
            let runs = !matches!(guest, Guest::Starting | Guest::Ended(_));
            (runs && !ports.is_empty()).then_some((start.incarnation, ports))
        };
        self.runs.read_dir().into_iter().flatten().flatten().filter_map(guest).collect()
    }

    /// Returns what it cannot repair.
    pub async fn repair(&mut self) -> BTreeMap<Incarnation, Note> {
        let (guests, since) = (self.guests(), std::mem::take(&mut self.faulty_since));
        if guests.is_empty() {
            return BTreeMap::new();
        }
        let fenced = self.fence.repair().await;
        let with_mtu = |bridge: String| Some((bridge.clone(), self.devices.port_mtu(&bridge)?));
        let mtus = self.devices.bridges().into_iter().filter_map(with_mtu).collect();
        let mut faults = BTreeMap::new();
        for (incarnation, ports) in guests {
            let fault = match &fenced {
                Ok(()) => self.reattach(&ports, &mtus).await,
                Err(error) => Some(format!("its network fence is missing: {error}")),
            };
            let Some(fault) = fault else { continue };
            let since = since.get(&incarnation).copied().unwrap_or_else(Instant::now);
            self.faulty_since.insert(incarnation, since);
            if since.elapsed() >= FAULT_MIN {
                faults.insert(incarnation, Note::new(&fault));
            }
        }
        faults
    }

    /// Repairs all ports of a guest that it can, and returns a fault that is left.
    async fn reattach(&self, ports: &[Port], mtus: &BTreeMap<String, u32>) -> Option<String> {
        let mut fault = None;
        for (at, port @ Port { name, bridge, .. }) in ports.iter().enumerate() {
            if !self.devices.is_tap(name) {
                // The VM's process restores it, unless it is of an older release.
                fault = Some(format!("its port {name} was deleted; migrate the VM, or stop and start it"));
            } else if !mtus.contains_key(bridge) {
                fault = Some(format!("bridge {bridge} does not exist"));
            } else if !self.devices.is_attached(port)
                || self.devices.number(name, "mtu").as_ref() != mtus.get(bridge)
            {
                match attach([(at, port)].into_iter()).await {
                    Ok(()) => tracing::info!(port = name, bridge, "repaired the port of a guest"),
                    Err(error) => fault = Some(format!("its port cannot join bridge {bridge}: {error}")),
                }
            } else if let Some(rival) = self.devices.rival(port) {
                fault = Some(format!(
                    "{rival} takes the frames of its VLAN: create that VLAN interface on {bridge} instead"
                ));
            }
        }
        fault
    }
}
