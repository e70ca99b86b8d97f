//! The firewall rules of VMs and tags.

use super::prelude::*;
use crate::document::firewall::{FirewallRule, of_list};
use crate::vm::actions::change::edit;
use crate::vm::actions::live_firewall::enforce;
use cairn_ha::VmName;
use cairn_mon_api::VmCommand;
use cairn_mon_api::firewall::{
    Direction, IpProtocol, LEVEL, Network, Ports, Rule, TagPatch, Verdict, check_rules,
};
use cairn_mon_api::hardware::parse_tag;
use cairn_mon_client::CallError;
use cairn_wire::ErrorCode;
use futures_util::{StreamExt, stream};

/// Attempts to change rules that others change at the same time.
const ATTEMPTS: usize = 8;
/// VMs that are told of new rules at a time.
const WIDTH: usize = 8;

outputs! {
    /// The rules of the VM or tag after a change.
    ChangedRules { #[schema(inline)] rules: Vec<FirewallRule> }
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum ActionName {
    /// Let it pass
    Allow,
    /// Drop it without an answer
    Drop,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum DirectionName {
    /// Connections to the guest
    In,
    /// Connections that the guest opens
    Out,
}

// A rule, and whose it is.
#[derive(clap::Args)]
struct Selection {
    /// What happens to a connection that matches
    action: ActionName,
    /// Who opens the connection
    direction: DirectionName,
    /// The VM that has the rule
    #[arg(long, value_name = "NAME", required_unless_present = "tag", conflicts_with = "tag")]
    vm: Option<VmName>,
    /// The tag that has the rule, for all VMs with that tag
    #[arg(long, value_parser = parse_tag)]
    tag: Option<String>,
    /// tcp, udp, icmp, or the number of a protocol [default: all]
    #[arg(long)]
    protocol: Option<IpProtocol>,
    /// Destination ports, such as 22,8000-8099 [default: all]
    #[arg(long, value_name = "PORTS", value_delimiter = ',', requires = "protocol")]
    port: Vec<Ports>,
    /// The other end, such as 192.0.2.0/24 or 2001:db8::/32 [default: everybody, in IPv4 and IPv6]
    #[arg(long)]
    network: Option<Network>,
}

fn has_same_conditions(one: &Rule, other: &Rule) -> bool {
    covers(one, other) && covers(other, one)
}

/// Whether a rule matches all that another one does.
fn covers(wide: &Rule, narrow: &Rule) -> bool {
    let is_within =
        |it: &Ports| wide.ports.iter().any(|range| range.first <= it.first && it.last <= range.last);
    wide.direction == narrow.direction
        && (wide.protocol.is_none() || wide.protocol == narrow.protocol)
        && (wide.ports.is_empty() || (!narrow.ports.is_empty() && narrow.ports.iter().all(is_within)))
        && wide.network.is_none_or(|wide| narrow.network.is_some_and(|narrow| wide.includes(narrow)))
}

impl Selection {
    fn rule(&self) -> Rule {
        Rule {
            verdict: match self.action {
                ActionName::Allow => Verdict::Allow,
                ActionName::Drop => Verdict::Drop,
            },
            direction: match self.direction {
                DirectionName::In => Direction::In,
                DirectionName::Out => Direction::Out,
            },
            protocol: self.protocol,
            ports: self.port.clone(),
            network: self.network,
            comment: String::new(),
        }
    }

    fn owner(&self) -> String {
        match &self.vm {
            Some(vm) => format!("VM {vm}"),
            None => format!("tag {}", self.tag.as_deref().unwrap_or_default()),
        }
    }

    /// Changes the list, and returns when all running guests have it. `change` is called again if another request has
    /// come between.
    async fn change(
        &self,
        admin: &Admin,
        change: impl Fn(&mut Vec<Rule>) -> anyhow::Result<()>,
    ) -> anyhow::Result<Vec<Rule>> {
        if admin.mon().osd_map().await?.levels.cluster < LEVEL {
            bail!("firewall rules need cluster level {LEVEL}: run `cairn upgrade finish` first");
        }
        let change = |rules: &mut Vec<Rule>| {
            change(rules)?;
            check_rules(rules).map_err(invalid)?;
            Ok(rules.clone())
        };
        let (rules, vms) = match &self.vm {
            Some(vm) => {
                let (rules, has_nat) = edit(admin, vm, async |_, hardware, _| {
                    let has_nat = hardware.nets.iter().any(|net| net.bridge().is_none());
                    change(&mut hardware.firewall.rules).map(|rules| (rules, has_nat))
                })
                .await?;
                if has_nat {
                    progress::note(&format!(
                        "VM {vm} has a card in user mode; rules apply only to cards on bridges"
                    ));
                }
                (rules, vec![vm.clone()])
            }
            None => {
                let tag = self.tag.clone().unwrap_or_default();
                let rules = change_tag(admin, &tag, change).await?;
                let outlines = admin.mon().vm_outlines().await?.into_iter();
                (rules, outlines.filter(|vm| vm.tags.contains(&tag)).map(|vm| vm.name).collect())
            }
        };
        let told = stream::iter(vms).map(async |vm| enforce(admin, &vm).await.err()).buffered(WIDTH);
        let failures: Vec<String> = told.collect::<Vec<_>>().await.into_iter().flatten().collect();
        if !failures.is_empty() {
            bail!("the change is stored, but {}", failures.join("; "));
        }
        Ok(rules)
    }

    fn changed(&self, rules: &[Rule]) -> ChangedRules {
        ChangedRules { rules: of_list(self.tag.as_deref(), rules) }
    }
}

async fn change_tag(
    admin: &Admin,
    tag: &str,
    change: impl Fn(&mut Vec<Rule>) -> anyhow::Result<Vec<Rule>>,
) -> anyhow::Result<Vec<Rule>> {
    for _ in 0..ATTEMPTS {
        let before = admin.mon().tag_rules().await?.remove(tag).unwrap_or_default();
        let after = change(&mut before.clone())?;
        let patch = TagPatch { tag: tag.to_owned(), before, after: after.clone() };
        match admin.change(Request::Vm(VmCommand::TagRules(Box::new(patch)))).await {
            Err(CallError::Refused { code: ErrorCode::AGAIN, .. }) => {}
            changed => return Ok(changed.map(|_| after)?),
        }
    }
    bail!("the rules of tag {tag} are being changed by other requests; retry")
}

/// Add a firewall rule to a VM or a tag
///
/// The first rule that matches decides: those of the VM, then those of its tags. A rule without a protocol and a network is
/// the default of its direction, and counts last. What no rule matches is allowed. A rule with the same conditions is
/// replaced. Running guests have the rule when the command ends.
#[derive(clap::Args)]
pub struct Add {
    #[command(flatten)]
    selection: Selection,
    /// Its place among the rules of the VM or tag, from 1 [default: the last]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u16).range(1..))]
    position: Option<u16>,
    /// What it is for
    #[arg(long, value_name = "TEXT")]
    comment: Option<String>,
}

impl Add {
    fn rule(&self) -> Rule {
        Rule { comment: self.comment.clone().unwrap_or_default(), ..self.selection.rule() }
    }
}

impl Action for Add {
    const COMMAND: &str = "firewall add";
    const RIGHT: &str = VMS;
    type Output = ChangedRules;

    fn subject(&self) -> Option<String> {
        self.selection.vm.as_ref().map(ToString::to_string)
    }

    fn check(&self) -> anyhow::Result<()> {
        self.rule().check().map_err(invalid)
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let rule = self.rule();
        let add = |rules: &mut Vec<Rule>| {
            let former = rules.iter().position(|it| has_same_conditions(it, &rule));
            rules.retain(|it| !has_same_conditions(it, &rule));
            let at = self.position.map(|number| usize::from(number) - 1).or(former);
            rules.insert(at.unwrap_or(usize::MAX).min(rules.len()), rule.clone());
            Ok(())
        };
        let rules = self.selection.change(admin, add).await?;
        let at = rules.iter().position(|it| *it == rule).unwrap_or_default();
        if let Some(first) = rules[..at].iter().position(|it| !it.is_default() && covers(it, &rule)) {
            let number = first + 1;
            progress::note(&format!(
                "rule {number} ({}) matches first, so this one has no effect; add it again with --position {number}",
                rules[first]
            ));
        }
        done(
            format!("Rule {} of {} is: {rule}.", at + 1, self.selection.owner()),
            self.selection.changed(&rules),
        )
    }
}

/// Remove a firewall rule from a VM or a tag
///
/// Name the rule as `cairn firewall add` did.
#[derive(clap::Args)]
pub struct Remove {
    #[command(flatten)]
    selection: Selection,
}

impl Action for Remove {
    const COMMAND: &str = "firewall rm";
    const RIGHT: &str = VMS;
    type Output = ChangedRules;

    fn subject(&self) -> Option<String> {
        self.selection.vm.as_ref().map(ToString::to_string)
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (rule, owner) = (self.selection.rule(), self.selection.owner());
        let remove = |rules: &mut Vec<Rule>| {
            let at = rules.iter().position(|it| it.verdict == rule.verdict && has_same_conditions(it, &rule));
            let none =
                || missing(format!("{owner} has no rule '{rule}'; `cairn firewall ls` lists the rules"));
            rules.remove(at.ok_or_else(none)?);
            Ok(())
        };
        let rules = self.selection.change(admin, remove).await?;
        done(format!("Removed the rule '{rule}' of {owner}."), self.selection.changed(&rules))
    }
}
