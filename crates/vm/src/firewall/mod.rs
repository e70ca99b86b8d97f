//! The firewall of a guest's ports. It follows the monitors, so each machine that runs the guest has the same one.
//!
//! | table | sees | module |
//! |---|---|---|
//! | `netdev cairn_vmINCARNATION_…` | the guest's frames, before the bridge learns addresses from them | `sources` |
//! | `bridge cairn_vmINCARNATION_…` | both directions | `rules` |

mod rules;
mod sources;
#[cfg(test)]
mod tests;

use crate::nftables::Table;
use crate::program::ProgramError;
use crate::qemu::netlink::index_of;
use crate::qemu::network::Port;
use cairn_ha::{Incarnation, VmName};
use cairn_mon_api::WholeVm;
use cairn_mon_api::hardware::Mac;
use cairn_mon_client::{CallError, MonClient};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Mutex;

/// Later fragments of a packet have no ports, and are useless without the first. One that begins after 8 bytes could
/// rewrite the flags of TCP (RFC 1858).
const FRAGMENTS: &str = "\
    meta protocol ip ip frag-off & 0x1fff == 1 drop
    meta protocol ip ip frag-off & 0x1fff != 0 accept
    meta protocol ip6 frag frag-off 1 drop
    meta protocol ip6 frag frag-off != 0 accept";
/// QEMU announces a guest with reverse ARP.
const RARP: &str = "0x8035";

/// Error from bringing a firewall up to date. The former rules stay.
#[derive(Debug, thiserror::Error)]
pub enum FirewallError {
    /// The monitors do not tell the rules.
    #[error("cannot read its firewall from the monitors: {0}")]
    Read(#[from] CallError),
    /// The kernel does not take them.
    #[error("cannot install its firewall, which needs Linux 5.12 with nftables for bridges and devices: {0}")]
    Install(#[from] ProgramError),
}

/// The firewall of one VM. Its tables last as long as it does.
pub struct Firewall {
    mon: MonClient,
    vm: VmName,
    /// Held from reading to installing, so that older rules never replace newer ones.
    state: Mutex<State>,
    has_new_tap: AtomicBool,
}

struct State {
    /// The MAC address behind each port that the guest has had.
    ports: BTreeMap<String, Mac>,
    vm: Option<WholeVm>,
    sources: Installed,
    rules: Installed,
}

struct Installed {
    table: Table,
    /// `None` if the table has to be created again.
    contents: Option<String>,
}

impl Installed {
    async fn set(&mut self, contents: String) -> Result<(), ProgramError> {
        if self.contents.as_ref() != Some(&contents) {
            // The caller may be cancelled when the new table stands.
            self.contents = None;
            self.table.replace(&contents).await?;
            self.contents = Some(contents);
        }
        Ok(())
    }
}

impl State {
    async fn install(&mut self) -> Result<(), FirewallError> {
        let Some(vm) = &self.vm else { return Ok(()) };
        let firewall = &vm.hardware.firewall;
        // A chain for a missing device is an error.
        let is_gone =
            |port: &str| index_of(port).is_err_and(|error| error.raw_os_error() == Some(libc::ENODEV));
        let filtered = self.ports.iter().filter(|(port, _)| firewall.filters_sources() && !is_gone(port));
        let cards: Vec<_> = filtered.map(|(port, mac)| sources::Card::new(port, *mac, vm)).collect();
        let ordered: Vec<_> = firewall.ordered(&vm.tag_rules).iter().map(|listed| listed.rule).collect();
        let ports: Vec<&str> = self.ports.keys().map(String::as_str).collect();
        let (sources, rules) = (sources::table(&cards), rules::table(&ports, &ordered));
        self.sources.set(sources).await?;
        Ok(self.rules.set(rules).await?)
    }
}

impl Firewall {
    pub fn new(mon: MonClient, vm: VmName, incarnation: Incarnation) -> Firewall {
        let table = |family| Installed {
            table: Table::new(family, format!("cairn_vm{incarnation}")),
            contents: None,
        };
        let state =
            State { ports: BTreeMap::new(), vm: None, sources: table("netdev"), rules: table("bridge") };
        Firewall { mon, vm, state: Mutex::new(state), has_new_tap: AtomicBool::new(false) }
    }

    /// Puts new taps behind the firewall. They must not join a bridge before this has succeeded.
    pub async fn cover(&self, ports: &[Port]) -> Result<(), FirewallError> {
        if ports.is_empty() {
            return Ok(());
        }
        let mut state = self.state.lock().await;
        state.ports.extend(ports.iter().map(|port| (port.name.clone(), port.mac)));
        // A chain belongs to a device, not to its name.
        state.sources.contents = None;
        state.vm = Some(self.mon.vm(&self.vm).await?);
        state.install().await
    }

    /// Notes that a tap was deleted and created again, and so has no chain.
    pub fn lose_tap(&self) {
        self.has_new_tap.store(true, Ordering::Relaxed);
    }

    /// Returns when all taps have their chains. It does not need the monitors.
    pub async fn restore(&self) -> Result<(), FirewallError> {
        let mut state = self.state.lock().await;
        if self.has_new_tap.swap(false, Ordering::Relaxed) {
            state.sources.contents = None;
        }
        state.install().await
    }

    /// Installs what the monitors have now.
    pub async fn update(&self) -> Result<(), FirewallError> {
        let mut state = self.state.lock().await;
        if state.ports.is_empty() {
            return Ok(());
        }
        state.vm = Some(self.mon.vm(&self.vm).await?);
        state.install().await
    }
}
