//! Where VMs may run, and when they are started elsewhere.

use super::prelude::*;
use crate::vm::actions::lifecycle::ask;
use cairn_ha::{Command, Rule, RuleId, VmName};
use cairn_types::HostName;
use std::collections::BTreeSet;

outputs! {
    /// A new rule.
    AddedRule { rule: u32 }
    /// A former rule.
    RemovedRule { removed: u32 }
    /// The lease of machines.
    Leased { lease_ms: u64 }
}

/// The VMs of a rule.
#[derive(clap::Args)]
struct Vms {
    /// Names of the VMs
    #[arg(value_name = "VM", required = true)]
    vms: Vec<VmName>,
    /// Add the rule even if VMs have to move because of it: they are restarted
    #[arg(long)]
    move_vms: bool,
}

impl Vms {
    async fn add(
        &self,
        admin: &Admin,
        rule: impl FnOnce(BTreeSet<VmName>) -> Rule,
    ) -> anyhow::Result<Done<AddedRule>> {
        let rule = rule(self.vms.iter().cloned().collect());
        match ask(admin, Command::AddRule { rule, accepts_moves: self.move_vms }).await? {
            Reply::Rule { rule } => done(format!("Rule {rule} is added."), AddedRule { rule: rule.0 }),
            other => Err(unexpected(&other)),
        }
    }
}

fn parse_node(text: &str) -> Result<(HostName, i32), String> {
    let (name, priority) = text.split_once('=').unwrap_or((text, "0"));
    let name = name.parse().map_err(|_| format!("'{name}' is not the name of a machine"))?;
    Ok((name, priority.parse().map_err(|_| format!("'{priority}' is not a priority, such as 10"))?))
}

/// Node affinity: run these VMs on the given machines
#[derive(clap::Args)]
pub struct Nodes {
    #[command(flatten)]
    vms: Vms,
    /// Machine, with its priority: of those that are up, the one with the highest wins
    #[arg(long = "on", value_name = "NODE[=PRIORITY]", value_parser = parse_node, required = true)]
    nodes: Vec<(HostName, i32)>,
    /// Wait if none of them is up, instead of using others
    #[arg(long)]
    strict: bool,
    /// Do not return when a machine with a higher priority is back
    #[arg(long)]
    no_failback: bool,
}

impl Action for Nodes {
    const COMMAND: &str = "rule add nodes";
    const RIGHT: &str = VMS;
    type Output = AddedRule;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let nodes = self.nodes.iter().cloned().collect();
        self.vms
            .add(admin, |vms| Rule::Nodes {
                vms,
                nodes,
                is_strict: self.strict,
                has_failback: !self.no_failback,
            })
            .await
    }
}

/// Affinity: keep these VMs on the same machine
#[derive(clap::Args)]
pub struct Together {
    #[command(flatten)]
    vms: Vms,
}

impl Action for Together {
    const COMMAND: &str = "rule add together";
    const RIGHT: &str = VMS;
    type Output = AddedRule;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        self.vms.add(admin, Rule::Together).await
    }
}

/// Anti-affinity: keep these VMs on different machines
#[derive(clap::Args)]
pub struct Apart {
    #[command(flatten)]
    vms: Vms,
}

impl Action for Apart {
    const COMMAND: &str = "rule add apart";
    const RIGHT: &str = VMS;
    type Output = AddedRule;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        self.vms.add(admin, Rule::Apart).await
    }
}

/// Remove a rule
#[derive(clap::Args)]
pub struct Remove {
    /// Number of the rule
    #[arg(value_name = "RULE")]
    rule: u32,
}

impl Action for Remove {
    const COMMAND: &str = "rule rm";
    const RIGHT: &str = VMS;
    type Output = RemovedRule;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        ask(admin, Command::RemoveRule { rule: RuleId(self.rule) }).await?;
        done(format!("Rule {} is removed.", self.rule), RemovedRule { removed: self.rule })
    }
}

/// Set the HA lease: how long a machine may be silent before its VMs fail over
#[derive(clap::Args)]
pub struct Lease {
    /// Duration of the lease, 3s to 30s
    #[arg(value_parser = text::parse_duration)]
    time: Duration,
}

impl Action for Lease {
    const COMMAND: &str = "ha lease";
    const RIGHT: &str = SETTINGS;
    type Output = Leased;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let lease_ms = text::millis(self.time);
        ask(admin, Command::SetLease { lease_ms }).await?;
        done(format!("The lease of machines is {} s.", self.time.as_secs_f64()), Leased { lease_ms })
    }
}
