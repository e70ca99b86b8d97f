//! Changes of the machine's network, and their rollback.
//!
//! Where ifupdown or systemd-networkd configures the machine, `netconf` plans them. Without such a tool there are only
//! bridges, which the node agent keeps: at each boot it moves the card's addresses and routes to the bridge.
//!
//! What rolls a change back is on disk before it begins, so that also happens if the agent is killed.

pub(crate) mod network;
pub(crate) mod plan;
mod route;
#[cfg(test)]
mod tests;

use super::netconf::{self, Journal};
use cairn_conf::{Layout, replace_file};
use cairn_mon_api::network::{BridgeChange, Interface};
use cairn_mon_api::network_edit::{ALL_TAGGED, Device, NetworkEdit, Operation, Preview};
use cairn_vm::program::{ProgramError, output, run};
use network::Network;
use plan::Bridge;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tokio::sync::Mutex;

/// Held during a change or a repair.
static CHANGING: Mutex<()> = Mutex::const_new(());

/// The stored journal was rolled back, and cannot be removed, as on a full disk. Another rollback would take the links down again.
static IS_ROLLED_BACK: AtomicBool = AtomicBool::new(false);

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
    /// An unconfirmed change of the system's configuration, which outlasts a boot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    journal: Option<Journal>,
}

enum Planned {
    ByTool(Box<netconf::Change>),
    ByAgent(plan::Plan),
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
    layout: Layout,
}

impl Bridges {
    /// Those of the node agent of a directory.
    pub fn of(layout: &Layout) -> Bridges {
        Bridges { file: layout.dir().join("bridges.json"), layout: layout.clone() }
    }

    /// Lists the machine's interfaces, without the ports of VMs.
    pub async fn interfaces(&self) -> Result<Vec<Interface>, BridgeError> {
        let mut interfaces = Network::parse(
            &links().await?,
            &routes("-4", &["default"]).await?,
            &routes("-6", &["default"]).await.unwrap_or_default(),
        )?
        .interfaces();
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

    /// The default gateways, each with the index of its interface.
    pub async fn gateways() -> Result<Vec<(IpAddr, u32)>, BridgeError> {
        Ok(read_network().await?.gateways().map(|(gateway, link)| (gateway, link.ifindex)).collect())
    }

    /// Shows what an edit would do.
    pub async fn preview(&self, edit: &NetworkEdit) -> Result<Preview, BridgeError> {
        let mut stored = self.load()?;
        if stored.journal.is_some() || stored.unconfirmed.is_some() {
            return Err(BridgeError::Refused(
                "another change of the network is being checked or rolled back: try again in a minute"
                    .to_owned(),
            ));
        }
        Ok(match self.plan(&mut stored, edit).await? {
            Planned::ByTool(change) => change.preview,
            Planned::ByAgent(plan) => {
                let command = |line: &String| {
                    format!("{} {line}\n", if line.starts_with("vlan ") { "bridge" } else { "ip" })
                };
                Preview {
                    tool: "the node agent".to_owned(),
                    diff: plan.apply.iter().map(command).collect(),
                    ..Preview::default()
                }
            }
        })
    }

    /// As [`Bridges::edit`], for a bridge.
    pub async fn change(
        &self,
        change: &BridgeChange,
        confirm: impl Future<Output = Result<(), String>>,
    ) -> Result<(), BridgeError> {
        self.edit(&change.clone().into(), |_| confirm).await
    }

    /// Makes a change, and keeps it if `confirm` then succeeds. That is told whether links were restarted. If this is
    /// dropped, [`Bridges::keep`] rolls it back.
    pub async fn edit<F: Future<Output = Result<(), String>>>(
        &self,
        edit: &NetworkEdit,
        confirm: impl FnOnce(bool) -> F,
    ) -> Result<(), BridgeError> {
        let _only = CHANGING.lock().await;
        let mut before = self.load()?;
        self.roll_back(&mut before).await?;
        let mut after = before.clone();
        let planned = self.plan(&mut after, edit).await?;
        match &planned {
            Planned::ByTool(change) => before.journal = Some(change.journal.clone()),
            Planned::ByAgent(plan) => {
                before.unconfirmed = Some(Unconfirmed { boot_id: boot_id(), undo: plan.undo.clone() })
            }
        }
        self.store(&before)?;
        let attempt = async {
            match &planned {
                Planned::ByTool(change) => change.apply().await?,
                Planned::ByAgent(plan) => apply(&plan.apply).await.map_err(|error| error.to_string())?,
            }
            confirm(matches!(planned, Planned::ByTool(_))).await?;
            self.store(&after).map_err(|error| error.to_string())
        };
        let Err(why) = attempt.await else { return Ok(()) };
        let edited = before.journal.as_ref().and_then(Journal::edited_file);
        self.roll_back(&mut before).await?;
        Err(match edited {
            Some(file) => BridgeError::Refused(format!(
                "{why}; this was not rolled back, since somebody has edited {}",
                file.display()
            )),
            None => BridgeError::RolledBack(why),
        })
    }

    async fn plan(&self, stored: &mut Stored, edit: &NetworkEdit) -> Result<Planned, BridgeError> {
        edit.check().map_err(BridgeError::Refused)?;
        let system = netconf::survey(read_network().await?, &self.layout).await?;
        let planned = match netconf::plan(&system, &stored.bridges, edit).map_err(BridgeError::Refused)? {
            Some(change) => {
                stored.bridges.remove(&edit.name);
                Planned::ByTool(Box::new(change))
            }
            None => Planned::ByAgent(
                stored.plan(edit, &system.network, &system.ruleset).map_err(BridgeError::Refused)?,
            ),
        };
        Ok(planned)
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
        if let Some(journal) = stored.journal.take() {
            if !IS_ROLLED_BACK.load(Relaxed) {
                journal.roll_back().await?;
            }
            let forgotten = self.store(stored);
            IS_ROLLED_BACK.store(forgotten.is_err(), Relaxed);
            return forgotten;
        }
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
        NetworkEdit { name, operation, .. }: &NetworkEdit,
        network: &Network,
        ruleset: &str,
    ) -> Result<plan::Plan, String> {
        match operation {
            Operation::Create(Device::Bridge { port, vlans }) => {
                let bridge = Bridge {
                    port: port.clone(),
                    vlan_aware: vlans.is_some(),
                    vlans: vlans.filter(|it| *it != ALL_TAGGED),
                };
                if self.bridges.insert(name.clone(), bridge.clone()).is_some() {
                    return Err(format!("bridge {name} exists: remove it first, or choose another name"));
                }
                bridge.port.iter().try_for_each(|port| plan::check_firewall(network, ruleset, port, name))?;
                plan::create(network, name, &bridge)
            }
            Operation::Remove => {
                let bridge = self.bridges.remove(name).ok_or(format!(
                    "cairn has not created a bridge {name}: remove others in the machine's own network configuration"
                ))?;
                bridge.port.iter().try_for_each(|port| plan::check_firewall(network, ruleset, name, port))?;
                plan::remove(network, name, &bridge)
            }
            _ => Err("this needs ifupdown or systemd-networkd".to_owned()),
        }
    }
}

fn boot_id() -> String {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned()
}

async fn links() -> Result<String, ProgramError> {
    output("ip", "iproute2", &["-j", "-d", "address"], String::new()).await
}

async fn routes(family: &str, which: &[&str]) -> Result<String, ProgramError> {
    output("ip", "iproute2", &[&[family, "-j", "route", "show"], which].concat(), String::new()).await
}

pub(super) async fn read_network() -> Result<Network, BridgeError> {
    let all = ["table", "all"];
    Ok(Network::parse(&links().await?, &routes("-4", &all).await?, &routes("-6", &all).await?)?)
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
