//! The service for VMs. `cairn-ha` decides where they run; this connects it with the other services.
//!
//! | behaviour | module |
//! |---|---|
//! | state, changes, requests | here |
//! | the manager of the leader, which gives machines their leases | `watch` |
//! | fenced processes in the blocklist | `fence` |
//! | references to images, and those that dangle | `images` |
//! | changes of hardware, and guests that lack them | `pending` |
//! | the firewall rules of tags | `firewall` |
//! | health checks | `health` |
//! | when VMs and machines were up and down | `history` |

pub(super) mod fence;
mod firewall;
pub(super) mod health;
pub mod history;
pub mod images;
mod pending;
mod watch;

use super::health::View;
use super::services::{Command, Service, ServiceDraft};
use super::transaction::{changes, set};
use super::{ApplyError, ClusterState, Genesis, Refusal};
use cairn_ha::{Command as HaCommand, Done, Fence, Rule, RuleId, Spec, State, Vm, VmName};
use cairn_mon_api::message::MonSubscribe;
use cairn_mon_api::{
    Dangling, Hardware, HardwareError, LeaderCommand, Publication, Query, Reading, Reply, Running, VmCommand,
    VmMap, VmOutline, VmPatch, WholeVm,
};
use cairn_types::{EntityName, Health, HostName, SessionId, SharedMap, Since, Timestamp};
use cairn_wire::ErrorCode;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
pub use watch::Watch;

fn refused(refusal: cairn_ha::Refusal) -> Refusal {
    use cairn_ha::Refusal as Ha;
    let code = match refusal {
        Ha::NoVm { .. } | Ha::NoRule { .. } | Ha::NoNode { .. } => ErrorCode::NOENT,
        Ha::VmExists { .. } => ErrorCode::EXIST,
        Ha::Over { .. } => ErrorCode::STALE,
        Ha::NotStopped { .. }
        | Ha::NotStarted { .. }
        | Ha::InRule { .. }
        | Ha::WouldMove { .. }
        | Ha::WouldReturn { .. } => ErrorCode::BUSY,
        _ => ErrorCode::INVAL,
    };
    Refusal::OfService { code, why: refusal.to_string() }
}

fn misfit(error: HardwareError) -> Refusal {
    Refusal::OfService { code: ErrorCode::INVAL, why: error.to_string() }
}

/// What a transaction changes about VMs. `None` removes an entry.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VmsChange {
    /// The new state, without its maps.
    rest: State,
    vms: BTreeMap<VmName, Option<Vm>>,
    rules: BTreeMap<RuleId, Option<Rule>>,
    fenced: BTreeMap<SessionId, Option<Fence>>,
    hardware: BTreeMap<VmName, Option<Hardware>>,
    #[serde(default, with = "Since::<2>")]
    dangling: Option<Dangling>,
    #[serde(default, with = "Since::<2>")]
    running: BTreeMap<VmName, Option<Running>>,
    #[serde(default, with = "Since::<2>")]
    history: Option<Box<history::HistoryChange>>,
    #[serde(default, with = "Since::<4>")]
    tag_rules: BTreeMap<String, Option<Vec<cairn_mon_api::firewall::Rule>>>,
}

impl ClusterState {
    /// A copy for queries, with other VMs. It lacks the remembered replies, which are many.
    pub(crate) fn with_vms(&self, vms: State) -> ClusterState {
        let mut services = self.services.clone();
        services.vms.ha = vms;
        ClusterState { services, remembered: Default::default(), ..*self }
    }
}

fn without_maps(state: &State) -> State {
    State { vms: SharedMap::new(), rules: SharedMap::new(), fenced: SharedMap::new(), ..state.clone() }
}

impl Service for VmMap {
    type Draft = VmMap;
    type Change = VmsChange;
    type Watch = Watch;

    fn new(_: &Genesis) -> Self {
        VmMap::default()
    }

    fn absent() -> Option<Self> {
        Some(VmMap::default())
    }

    fn draft(&self) -> VmMap {
        self.clone()
    }

    fn lead(draft: &mut ServiceDraft<'_, Self>, command: &LeaderCommand) -> Option<Result<Reply, Refusal>> {
        if let LeaderCommand::History(update) = command {
            history::record(&mut draft.next.history, update);
            return Some(Ok(Reply::Done));
        }
        let LeaderCommand::Vms(batch) = command else { return None };
        draft.next.ha.decide(batch, draft.now);
        pending::prune(draft.next);
        Some(Ok(Reply::Done))
    }

    fn changes(&self, next: VmMap, _: Timestamp) -> Option<VmsChange> {
        let (before, after) = (&self.ha, &next.ha);
        (*self != next).then(|| VmsChange {
            rest: without_maps(after),
            history: history::HistoryChange::between(&self.history, &next.history).map(Box::new),
            vms: changes(&before.vms, &after.vms),
            rules: changes(&before.rules, &after.rules),
            fenced: changes(&before.fenced, &after.fenced),
            hardware: changes(&self.hardware, &next.hardware),
            running: changes(&self.running, &next.running),
            tag_rules: changes(&self.tag_rules, &next.tag_rules),
            dangling: (self.dangling != next.dangling).then(|| next.dangling.clone()),
        })
    }

    fn apply(&mut self, change: &VmsChange) -> Result<(), ApplyError> {
        let State { vms, rules, fenced, .. } = std::mem::take(&mut self.ha);
        self.ha = State { vms, rules, fenced, ..change.rest.clone() };
        set(&mut self.ha.vms, &change.vms);
        set(&mut self.ha.rules, &change.rules);
        set(&mut self.ha.fenced, &change.fenced);
        set(&mut self.hardware, &change.hardware);
        set(&mut self.running, &change.running);
        set(&mut self.tag_rules, &change.tag_rules);
        if let Some(history) = &change.history {
            history.apply(&mut self.history);
        }
        if let Some(dangling) = &change.dangling {
            self.dangling = dangling.clone();
        }
        Ok(())
    }

    fn read(&self, query: Query) -> Option<Result<Reading, Refusal>> {
        match query {
            Query::Vms => Some(Ok(Reading::Vms(self.ha.clone()))),
            Query::VmOutlines => {
                let all = self.hardware.iter().map(|(vm, next)| VmOutline {
                    up_since: self.history.up_since(cairn_mon_api::history::Key::Vm(next.uuid)),
                    ..VmOutline::new(vm, next, self.running.get(vm))
                });
                Some(Ok(Reading::VmOutlines(all.collect())))
            }
            Query::VmImages => {
                let all = images::all(self).map(|(vm, image)| (vm.clone(), image.clone()));
                Some(Ok(Reading::VmImages(all.collect())))
            }
            Query::TagRules => {
                let all = self.tag_rules.iter().map(|(tag, rules)| (tag.clone(), rules.clone()));
                Some(Ok(Reading::TagRules(all.collect())))
            }
            Query::Vm(name) => Some(match (self.ha.vms.get(&name), self.hardware.get(&name)) {
                (Some(vm), Some(hardware)) => {
                    let (vm, hardware) = (vm.clone(), hardware.clone());
                    Ok(Reading::Vm(Box::new(WholeVm {
                        vm,
                        tag_rules: firewall::rules_of(self, &hardware),
                        hardware,
                        running: self.running.get(&name).cloned(),
                    })))
                }
                _ => Err(refused(cairn_ha::Refusal::NoVm { vm: name })),
            }),
            _ => None,
        }
    }

    fn health(view: View<'_>, health: &mut Health) {
        health::check(view, health);
        images::health(view.state, health);
    }

    fn publish(&self, _: &EntityName, wants: &mut MonSubscribe) -> Option<Publication> {
        let has_vms = watch::is_used(&self.ha);
        let known = wants.vms.as_mut().filter(|known| **known != has_vms)?;
        *known = has_vms;
        Some(Publication::HasVms(has_vms))
    }
}

impl Command<VmMap> for VmCommand {
    fn run(&self, draft: &mut ServiceDraft<'_, VmMap>) -> Result<Reply, Refusal> {
        // Each request looks through the VMs at least once.
        *draft.work += draft.next.ha.vms.len();
        let nodes: BTreeSet<HostName> = draft.base.services.nodes.nodes.keys().cloned().collect();
        let mut run = |command: &HaCommand| draft.next.ha.run(command, &nodes, draft.now).map_err(refused);
        match self {
            VmCommand::Create { vm, hardware, spec } => {
                run(&HaCommand::Create { vm: vm.clone(), spec: spec_of(hardware, spec)? })?;
                draft.next.hardware.insert(vm.clone(), (**hardware).clone());
            }
            VmCommand::Set { vm, hardware, spec } => {
                pending::set(draft, vm, hardware, spec)?;
            }
            VmCommand::Patch(patch) => {
                let (hardware, spec) = patched(draft.next, patch)?;
                pending::set(draft, &patch.vm, &hardware, &spec)?;
            }
            VmCommand::Runs(report) => pending::report(draft.next, &report.0, report.1.clone())?,
            VmCommand::Moved(moved) => pending::finish_move(draft, moved)?,
            VmCommand::TagRules(patch) => firewall::set_rules(draft.next, patch)?,
            VmCommand::Checked(check) => {
                // The pool may have been removed since.
                if draft.base.osd_map().pools.contains_key(&check.pool) {
                    images::checked(draft.next, check)?;
                }
            }
            VmCommand::Ha(HaCommand::Create { .. } | HaCommand::Set { .. }) => return Err(Refusal::NotYours),
            VmCommand::Ha(command) => {
                if let HaCommand::Start { vm } = command
                    && let Some(why) = draft.next.hardware.get(vm).and_then(|it| why_not_start(vm, it))
                {
                    return Err(Refusal::OfService { code: ErrorCode::INVAL, why });
                }
                if let Done::Rule(rule) = run(command)? {
                    return Ok(Reply::Rule { rule });
                }
                pending::follow(draft.next, command);
            }
        }
        pending::prune(draft.next);
        images::prune(draft.next);
        Ok(Reply::Done)
    }
}

fn why_not_start(vm: &VmName, hardware: &Hardware) -> Option<String> {
    let lacks_root = hardware.is_container && hardware.disk_slots().all(|(slot, _)| slot != 0);
    let no_root = || format!("container {vm} has no root file system: attach one as disk0");
    hardware.hold.as_ref().map(|hold| hold.explain(vm)).or_else(|| lacks_root.then(no_root))
}

fn patched(map: &VmMap, patch: &VmPatch) -> Result<(Hardware, Spec), Refusal> {
    let name = &patch.vm;
    let (Some(vm), Some(hardware)) = (map.ha.vms.get(name), map.hardware.get(name)) else {
        return Err(refused(cairn_ha::Refusal::NoVm { vm: name.clone() }));
    };
    if hardware.uuid != patch.before.0.uuid {
        let why =
            format!("VM {name} was removed, and another one has its name; `cairn vm show {name}` shows it");
        return Err(Refusal::OfService { code: ErrorCode::NOENT, why });
    }
    patch.merge((hardware.clone(), vm.spec.clone())).map_err(|field| Refusal::OfService {
        code: ErrorCode::AGAIN,
        why: format!("another request has changed '{field}' of VM {name}; retry"),
    })
}

/// What placement has to know of a VM with this hardware.
fn spec_of(hardware: &Hardware, spec: &Spec) -> Result<Spec, Refusal> {
    hardware.check().map_err(misfit)?;
    let memory_mib = hardware.total_memory_mib();
    Ok(Spec {
        memory_mib,
        needs: BTreeSet::new(),
        pools: hardware.pools(),
        bridges: hardware.bridges(),
        ..spec.clone()
    })
}

#[cfg(test)]
mod tests;
