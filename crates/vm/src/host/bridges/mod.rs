//! The bridges that cairn creates. The system's network configuration stays as it is: it sets the card up at each boot,
//! and the node agent then moves the card's addresses and routes to the bridge.
//!
//! The commands that roll a change back are on disk before it begins, so they also run if the agent is killed.

pub(crate) mod network;
pub(crate) mod plan;
#[cfg(test)]
mod tests;

use crate::program::{ProgramError, output, run};
use cairn_conf::{Layout, replace_file};
use cairn_mon_api::network::{BridgeChange, Interface};
use network::Network;
use plan::Bridge;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use tokio::sync::Mutex;

/// Held during a change or a repair.
static CHANGING: Mutex<()> = Mutex::const_new(());

/// Why a bridge was not changed.
#[derive(Debug, thiserror::Error)]
pub enum BridgeError {
    /// The machine's network does not allow it.
    #[error("{0}")]
    Refused(String),
    /// `ip` has failed.
    #[error(transparent)]
    Program(#[from] ProgramError),
    /// `ip` prints something unknown.
    #[error("cannot read the output of `ip`: {0}")]
    Listing(#[from] serde_json::Error),
    /// The list of bridges cannot be read or written.
    #[error("cannot use {path}: {1}", path = .0.display())]
    File(PathBuf, io::Error),
    /// It was begun, and has failed for this reason.
    #[error("the change was rolled back: {0}")]
    RolledBack(String),
}

/// The content of `bridges.json`.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Stored {
    bridges: BTreeMap<String, Bridge>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    unconfirmed: Option<Unconfirmed>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Unconfirmed {
    /// After another boot, nothing of the change is left.
    boot_id: String,
    undo: Vec<String>,
}

/// The bridges of this machine.
#[derive(Debug)]
pub struct Bridges {
    file: PathBuf,
}

impl Bridges {
    /// Those of the node agent of a directory.
    pub fn of(layout: &Layout) -> Bridges {
        Bridges { file: layout.dir().join("bridges.json") }
    }

    /// Lists the machine's interfaces, without the ports of VMs.
    pub async fn interfaces(&self) -> Result<Vec<Interface>, BridgeError> {
        let mut interfaces = Network::parse(&links().await?, "", "")?.interfaces();
        // `keep` reports a damaged file.
        let stored = self.load().unwrap_or_default();
        for interface in &mut interfaces {
            interface.is_managed = stored.bridges.contains_key(&interface.name);
            if ["card", "bond"].contains(&interface.kind.as_str()) {
                let speed = std::fs::read_to_string(format!("/sys/class/net/{}/speed", interface.name));
                interface.speed_mbit = speed.ok().and_then(|speed| speed.trim().parse().ok());
            }
        }
        Ok(interfaces)
    }

    /// Makes a change, and keeps it if `confirm` then succeeds. If this is dropped, [`Bridges::keep`] rolls it back.
    pub async fn change(
        &self,
        change: &BridgeChange,
        confirm: impl Future<Output = Result<(), String>>,
    ) -> Result<(), BridgeError> {
        let _only = CHANGING.lock().await;
        let mut before = self.load()?;
        self.roll_back(&mut before).await?;
        let mut after = before.clone();
        // A machine without nft has no such rules.
        let ruleset = output("nft", "nftables", &["-t", "list", "ruleset"], String::new()).await;
        let plan = after.plan(change, &read_network().await?, &ruleset.unwrap_or_default());
        let plan = plan.map_err(BridgeError::Refused)?;
        before.unconfirmed = Some(Unconfirmed { boot_id: boot_id(), undo: plan.undo });
        self.store(&before)?;
        let attempt = async {
            apply(&plan.apply).await.map_err(|error| error.to_string())?;
            confirm.await?;
            self.store(&after).map_err(|error| error.to_string())
        };
        let Err(why) = attempt.await else { return Ok(()) };
        self.roll_back(&mut before).await?;
        Err(BridgeError::RolledBack(why))
    }

    /// Rolls back a change that was interrupted, and restores what the bridges lack.
    pub async fn keep(&self) -> Result<(), BridgeError> {
        let _only = CHANGING.lock().await;
        let mut stored = self.load()?;
        // Neither a full disk nor one broken bridge may keep the others from coming up.
        let mut outcome = self.roll_back(&mut stored).await;
        if stored.bridges.is_empty() {
            return outcome;
        }
        let network = read_network().await?;
        for (name, bridge) in &stored.bridges {
            let repaired = match plan::repair(&network, name, bridge) {
                Ok(lines) => apply(&lines).await.map_err(BridgeError::from),
                Err(why) => Err(BridgeError::Refused(format!("bridge {name}: {why}"))),
            };
            outcome = outcome.and(repaired);
        }
        outcome
    }

    async fn roll_back(&self, stored: &mut Stored) -> Result<(), BridgeError> {
        let Some(unconfirmed) = stored.unconfirmed.take() else { return Ok(()) };
        if unconfirmed.boot_id == boot_id() {
            tracing::warn!(commands = ?unconfirmed.undo, "rolling back a change of the network");
            // One by one: even with -force, `ip` ends a batch at some errors.
            for line in unconfirmed.undo {
                match apply(&[line]).await {
                    // The change had not come this far.
                    Err(error @ ProgramError::Failed { .. }) => tracing::info!(%error, "step skipped"),
                    other => other?,
                }
            }
        }
        self.store(stored)
    }

    fn load(&self) -> Result<Stored, BridgeError> {
        match std::fs::read(&self.file).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Stored::default()),
            read => read.map_err(|error| BridgeError::File(self.file.clone(), error)),
        }
    }

    fn store(&self, stored: &Stored) -> Result<(), BridgeError> {
        let write = || replace_file(&self.file, &serde_json::to_vec_pretty(stored)?, 0o600);
        write().map_err(|error| BridgeError::File(self.file.clone(), error))
    }
}

impl Stored {
    /// Records a change, and returns its commands.
    fn plan(
        &mut self,
        change: &BridgeChange,
        network: &Network,
        ruleset: &str,
    ) -> Result<plan::Plan, String> {
        match change {
            BridgeChange::Create { name, port, is_vlan_aware } => {
                let bridge = Bridge { port: port.clone(), vlan_aware: *is_vlan_aware };
                if self.bridges.insert(name.clone(), bridge.clone()).is_some() {
                    return Err(format!("bridge {name} exists: remove it first, or choose another name"));
                }
                bridge.port.iter().try_for_each(|port| plan::check_firewall(network, ruleset, port, name))?;
                plan::create(network, name, &bridge)
            }
            BridgeChange::Remove { name } => {
                let bridge = self.bridges.remove(name).ok_or(format!(
                    "cairn has not created a bridge {name}: remove others in the machine's own network configuration"
                ))?;
                bridge.port.iter().try_for_each(|port| plan::check_firewall(network, ruleset, name, port))?;
                plan::remove(network, name, &bridge)
            }
        }
    }
}

fn boot_id() -> String {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned()
}

async fn links() -> Result<String, ProgramError> {
    output("ip", "iproute2", &["-j", "-d", "address"], String::new()).await
}

async fn routes(family: &str) -> Result<String, ProgramError> {
    output("ip", "iproute2", &[family, "-o", "route", "show", "table", "all"], String::new()).await
}

async fn read_network() -> Result<Network, BridgeError> {
    Ok(Network::parse(&links().await?, &routes("-4").await?, &routes("-6").await?)?)
}

async fn apply(lines: &[String]) -> Result<(), ProgramError> {
    let (vlans, others): (Vec<_>, Vec<_>) = lines.iter().cloned().partition(|line| line.starts_with("vlan "));
    for (program, lines) in [("ip", others), ("bridge", vlans)] {
        if !lines.is_empty() {
            run(program, "iproute2", &["-batch", "-"], lines.join("\n") + "\n").await?;
        }
    }
    Ok(())
}
