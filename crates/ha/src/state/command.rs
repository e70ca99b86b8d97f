//! Requests of users, and of the processes of VMs.

use super::{Phase, Placement, Reason, Requested, Rule, Shutdown, Spec, State, Vm};
use crate::limits::{MAX_FENCED, MAX_VMS};
use crate::timing::{LEASE_MS_MAX, LEASE_MS_MIN, SHUTDOWN_S_MAX};
use crate::{Canary, Incarnation, Moment, Refusal, RuleId, VmName};
use cairn_types::{HostName, Level, SessionId, Timestamp, UnitSince, VariantSince};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Command {
    /// Adds a VM. It is stopped.
    Create {
        vm: VmName,
        /// What placement has to know of it.
        spec: Spec,
    },
    /// Changes what placement has to know of a VM.
    Set {
        vm: VmName,
        /// The new value of everything.
        spec: Spec,
    },
    /// Removes a VM that is stopped, also from its rules.
    Remove { vm: VmName },
    /// Starts a VM and keeps it running. Earlier failures are forgotten.
    Start { vm: VmName },
    /// Stops a VM.
    Stop {
        vm: VmName,
        /// Whether its operating system is not asked to shut down first.
        at_once: bool,
    },
    AddRule {
        rule: Rule,
        /// Whether VMs may be moved because of it. Otherwise it is rejected with their names.
        accepts_moves: bool,
    },
    RemoveRule {
        /// Number of the rule.
        rule: RuleId,
    },
    /// Sets the length of the lease of machines.
    SetLease {
        /// Length in milliseconds.
        lease_ms: u64,
    },
    /// The process of a VM announces the session with which it is going to use the disks. It must not take
    /// their locks before this is accepted.
    ///
    /// A process that has received a running guest takes the VM over with this.
    Register {
        vm: VmName,
        /// Its machine.
        node: HostName,
        /// Incarnation of the process.
        incarnation: Incarnation,
        session: SessionId,
    },
    /// Moves a VM to another machine while it runs, with those that run together with it.
    Migrate {
        vm: VmName,
        /// The machine. [`placement::destination`](crate::placement::destination) chooses one.
        to: HostName,
    },
    /// Ends the move of a VM. It stays where it is, unless it has been taken over already.
    Stay { vm: VmName },
    /// The process on the machine to which a VM moves waits for the guest.
    Listen {
        vm: VmName,
        /// The machine of the process.
        node: HostName,
        /// Incarnation of the process.
        incarnation: Incarnation,
        session: SessionId,
        /// TCP port at which it waits.
        port: u16,
    },
    /// The process of a VM could not send its guest away. The guest must not go on before this is accepted if it
    /// was stopped for the move.
    Return {
        vm: VmName,
        /// Its machine.
        node: HostName,
        /// Incarnation of the process.
        incarnation: Incarnation,
    },
    /// Has a guest shut down, and kills it after this many seconds.
    #[serde(with = "VariantSince::<2>")]
    ShutDownWithin((VmName, u32)),
    /// Has all guests shut down within this many seconds. They start again when the machines have restarted.
    #[serde(with = "VariantSince::<2>")]
    ShutDownAll(u32),
    /// Ends [`Command::ShutDownAll`] without a restart of the machines.
    #[serde(with = "UnitSince::<2>")]
    CancelShutdown,
    /// Gives a VM that is stopped the second name, also in its rules.
    #[serde(with = "VariantSince::<2>")]
    Rename((VmName, VmName)),
    /// Has a guest shut down, and leaves it running if it has not done so after this many seconds.
    #[serde(with = "VariantSince::<4>")]
    AskToShutDown((VmName, u32)),
}

impl Command {
    /// The level that has [`Command::AskToShutDown`].
    pub const ASKING_LEVEL: Level = Level(4);
}

fn check_timeout(found_s: u32) -> Result<u32, Refusal> {
    (1..=SHUTDOWN_S_MAX).contains(&found_s).then_some(found_s).ok_or(Refusal::Timeout { found_s })
}

/// The result of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Done {
    Ok,
    /// The rule has this number.
    Rule(RuleId),
}

impl State {
    /// Carries out a request. `nodes` are the machines of the cluster. A rejected request changes nothing.
    pub fn run(
        &mut self,
        command: &Command,
        nodes: &BTreeSet<HostName>,
        now: Timestamp,
    ) -> Result<Done, Refusal> {
        let mut next = self.clone();
        let done = next.carry_out(command, nodes, now)?;
        if next != *self {
            next.version += 1;
            *self = next;
        }
        Ok(done)
    }

    fn carry_out(
        &mut self,
        command: &Command,
        nodes: &BTreeSet<HostName>,
        now: Timestamp,
    ) -> Result<Done, Refusal> {
        match command {
            Command::Create { vm, spec } => {
                spec.check()?;
                if self.vms.contains_key(vm) {
                    return Err(Refusal::VmExists { vm: vm.clone() });
                }
                if self.vms.len() >= MAX_VMS {
                    return Err(Refusal::TooMany { what: "VMs", limit: MAX_VMS });
                }
                let (spec, placement) = (spec.clone(), Placement::new(now));
                self.vms.insert(vm.clone(), Vm { spec, requested: Requested::ShutDown, placement });
            }
            Command::Set { vm, spec } => {
                spec.check()?;
                self.vm_mut(vm)?.spec = spec.clone();
            }
            Command::Remove { vm } => {
                let placement = self.known(vm)?.placement.clone();
                if !matches!(placement.phase, Phase::Stopped | Phase::Error) {
                    return Err(Refusal::NotStopped { vm: vm.clone(), phase: placement.phase });
                }
                if self.fenced.len() >= MAX_FENCED {
                    return Err(Refusal::TooMany { what: "fenced processes", limit: MAX_FENCED });
                }
                // What a failed process has sent may still be under way.
                self.fence(vm, &placement);
                self.vms.remove(vm);
                self.remove_from_rules(vm);
            }
            Command::Rename((from, to)) => self.rename(from, to)?,
            Command::Start { vm } => self.vm_mut(vm)?.start(now),
            Command::Stop { vm, at_once } => self.vm_mut(vm)?.stop(*at_once, now),
            Command::ShutDownWithin((vm, timeout_s)) => {
                let vm = self.vm_mut(vm)?;
                vm.stop(false, now);
                vm.placement.timeout_s = Some(check_timeout(*timeout_s)?);
            }
            Command::AskToShutDown((vm, timeout_s)) => {
                self.vm_mut(vm)?.ask_to_shut_down(check_timeout(*timeout_s)?, now);
            }
            Command::ShutDownAll(timeout_s) => {
                let shutdown = Shutdown { version: self.version + 1, timeout_s: check_timeout(*timeout_s)? };
                // Without VMs, no machine reports its restart.
                self.shutdown = (!self.vms.is_empty()).then_some(shutdown);
            }
            Command::CancelShutdown => self.shutdown = None,
            Command::AddRule { rule, accepts_moves } => {
                return self.add_rule(rule, nodes, *accepts_moves).map(Done::Rule);
            }
            Command::RemoveRule { rule } => {
                self.rules.remove(rule).ok_or(Refusal::NoRule { rule: *rule })?;
            }
            Command::SetLease { lease_ms } => {
                if !(LEASE_MS_MIN..=LEASE_MS_MAX).contains(lease_ms) {
                    return Err(Refusal::Lease { found_ms: *lease_ms });
                }
                (self.former_lease_ms, self.lease_ms) = (self.longest_lease_ms(), *lease_ms);
            }
            Command::Register { vm, node, incarnation, session } => {
                self.register(vm, node, *incarnation, *session, now)?;
            }
            Command::Migrate { vm, to } => self.migrate(vm, to, nodes, now)?,
            Command::Stay { vm } => self.vm_mut(vm)?.placement.stay(None, now),
            Command::Listen { vm, node, incarnation, session, port } => {
                self.listen(vm, node, *incarnation, (*session, *port), now)?;
            }
            Command::Return { vm, node, incarnation } => self.come_back(vm, node, *incarnation, now)?,
        }
        Ok(Done::Ok)
    }

    /// Machines know a VM by its name only while it has a process. Its next start still fences its last session.
    fn rename(&mut self, from: &VmName, to: &VmName) -> Result<(), Refusal> {
        let vm = self.known(from)?.clone();
        if !matches!(vm.placement.phase, Phase::Stopped | Phase::Error) {
            return Err(Refusal::NotStopped { vm: from.clone(), phase: vm.placement.phase });
        }
        if self.vms.contains_key(to) {
            return Err(Refusal::VmExists { vm: to.clone() });
        }
        self.vms.remove(from);
        self.vms.insert(to.clone(), vm);
        for (id, _) in self.rules.clone().iter().filter(|(_, rule)| rule.vms().contains(from)) {
            if let Some(Rule::Nodes { vms, .. } | Rule::Together(vms) | Rule::Apart(vms)) =
                self.rules.get_mut(id)
            {
                vms.remove(from);
                vms.insert(to.clone());
            }
        }
        for (session, fence) in self.fenced.clone().iter().filter(|(_, fence)| fence.vm == *from) {
            self.fenced.insert(*session, super::Fence { vm: to.clone(), ..fence.clone() });
        }
        Ok(())
    }

    pub(super) fn vm_mut(&mut self, vm: &VmName) -> Result<&mut Vm, Refusal> {
        self.known(vm)?;
        self.vms.get_mut(vm).ok_or_else(|| Refusal::NoVm { vm: vm.clone() })
    }

    /// An incarnation has one session. So a process that comes late, or a second one of the same incarnation,
    /// never gets at the disks.
    fn register(
        &mut self,
        name: &VmName,
        node: &HostName,
        incarnation: Incarnation,
        session: SessionId,
        now: Timestamp,
    ) -> Result<(), Refusal> {
        if self.take_over(name, node, incarnation, session, now)? {
            return Ok(());
        }
        let placement = &mut self.vm_mut(name)?.placement;
        let is_over = placement.incarnation != incarnation || placement.occupies() != Some(node);
        let is_taken = placement.session.is_some_and(|known| known != session);
        if (is_over || is_taken) && !Canary::RegisterLate.is_on() {
            return Err(Refusal::Over { vm: name.clone(), incarnation });
        }
        if placement.session.replace(session).is_none() {
            placement.note(now, Moment::Registered);
        }
        Ok(())
    }
}

impl Vm {
    fn start(&mut self, now: Timestamp) {
        self.requested = Requested::Started;
        let placement = &mut self.placement;
        placement.failed.clear();
        (placement.restarts, placement.failed_moves) = (0, 0);
        if matches!(placement.phase, Phase::Stopped | Phase::Error) {
            placement.enter(Phase::Recovery, Reason::Asked, now);
            placement.interrupt(now);
        }
    }

    fn ask_to_shut_down(&mut self, timeout_s: u32, now: Timestamp) {
        // A power cut that is under way is not cancelled.
        if self.requested == Requested::Killed && self.placement.phase == Phase::Stopping {
            return;
        }
        self.stop(false, now);
        let placement = &mut self.placement;
        if placement.phase == Phase::Stopping {
            (placement.timeout_s, placement.asked) = (None, Some((now, timeout_s)));
            placement.spared = Some(placement.incarnation);
        }
    }

    fn stop(&mut self, at_once: bool, now: Timestamp) {
        self.requested = if at_once { Requested::Killed } else { Requested::ShutDown };
        let placement = &mut self.placement;
        (placement.home, placement.asked) = (None, None);
        let phase = if placement.is_gone { Phase::Stopped } else { Phase::Stopping };
        if placement.phase != phase {
            placement.enter(phase, Reason::Asked, now);
        }
    }
}
