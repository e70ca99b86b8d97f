//! What the leader decides about VMs by itself.

use super::{Fence, State};
use crate::limits::MAX_FENCED;
use crate::{
    Canary, End, Incarnation, Moment, NoPlace, Note, Phase, Placement, Reason, Requested, Restart, VmName,
};
use cairn_types::{HostName, SessionId, Timestamp, VariantSince};
use serde::{Deserialize, Serialize};

/// Highest progress of a move: its end is that the VM has another machine.
const PERCENT_MAX: u8 = 99;

/// Decisions of a leader. They are one transaction.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Batch {
    /// Number of the leader. That of a later leader is higher.
    pub term: u64,
    /// Number of the batch in that term.
    pub number: u64,
    /// The decisions, in order.
    pub steps: Vec<Step>,
}

/// One decision. It names the incarnation that it was made for, and has no effect if there is a newer one.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Step {
    /// The machine of a VM is lost. Nothing is fenced yet: if it returns before there is another place, the
    /// VM goes on there.
    Lost {
        vm: VmName,
        /// Its newest incarnation.
        incarnation: Incarnation,
    },
    /// Fences the newest incarnation of a VM, and makes the next one on this machine.
    Place {
        vm: VmName,
        /// The incarnation to replace.
        after: Incarnation,
        /// The machine.
        on: HostName,
    },
    /// Records what a VM waits for.
    Wait {
        vm: VmName,
        /// Its newest incarnation.
        incarnation: Incarnation,
        /// What is missing.
        why: NoPlace,
    },
    /// A VM runs.
    Started {
        vm: VmName,
        /// Its newest incarnation.
        incarnation: Incarnation,
    },
    /// A guest stood still, because the lease of its machine was over. It is about to go on.
    Frozen {
        vm: VmName,
        /// Its newest incarnation.
        incarnation: Incarnation,
    },
    /// The process of a VM is gone.
    Ended {
        vm: VmName,
        /// Its newest incarnation.
        incarnation: Incarnation,
        /// How it ended.
        how: End,
    },
    /// A VM is shut down in order to start on another machine.
    Leave {
        vm: VmName,
        /// Its newest incarnation.
        incarnation: Incarnation,
        why: Reason,
    },
    /// A VM has run for long enough to forget its failures.
    Settled {
        vm: VmName,
        /// Its newest incarnation.
        incarnation: Incarnation,
    },
    /// The machine of a VM that is to be stopped is lost. Its session is fenced, and it counts as stopped.
    Abandon {
        vm: VmName,
        /// Its newest incarnation.
        incarnation: Incarnation,
    },
    /// The machine has confirmed that the process with this session is gone.
    Gone { session: SessionId },
    /// No machine holds a lease of the former length any more.
    LeaseSettled {
        /// The former length.
        former_ms: u64,
    },
    /// A VM begins to move to another machine while it runs.
    Migrate {
        vm: VmName,
        /// Its newest incarnation.
        incarnation: Incarnation,
        /// The machine.
        on: HostName,
        why: Reason,
    },
    /// The process to which a VM is moving is gone, or its machine is lost.
    NotMoved {
        vm: VmName,
        /// Its newest incarnation, which goes on.
        incarnation: Incarnation,
    },
    /// A part of the memory of a VM that moves was sent.
    Sent {
        vm: VmName,
        /// Its newest incarnation.
        incarnation: Incarnation,
        /// Share of the memory in percent.
        percent: u8,
    },
    /// Records why the newest incarnation of a VM has failed, or could not move.
    #[serde(with = "VariantSince::<2>")]
    Cause((VmName, Incarnation, Note)),
    /// The machines have restarted since the [shutdown](super::Shutdown) with this version.
    #[serde(with = "VariantSince::<2>")]
    PoweredOn(u64),
    /// A guest that was [asked to shut down](super::Command::AskToShutDown) at this time has not done so, and keeps running.
    #[serde(with = "VariantSince::<4>")]
    KeepsRunning((VmName, Incarnation, Timestamp)),
}

impl State {
    /// Carries out a batch of the leader. A batch counts once, and not at all after one of a later leader. A
    /// step that does not fit any more is left out.
    pub fn decide(&mut self, batch: &Batch, now: Timestamp) {
        if (batch.term, batch.number) <= (self.term, self.number) {
            return;
        }
        (self.term, self.number) = (batch.term, batch.number);
        for step in &batch.steps {
            self.step(step, now);
        }
        self.version += 1;
    }

    /// Carries out one step, and returns whether it fits.
    pub(crate) fn step(&mut self, step: &Step, now: Timestamp) -> bool {
        let (vm, incarnation) = match step {
            Step::Gone { session } => return self.fenced.remove(session).is_some(),
            Step::PoweredOn(version) => return self.shutdown.take_if(|it| it.version == *version).is_some(),
            Step::LeaseSettled { former_ms } => {
                let fits = self.former_lease_ms == *former_ms;
                self.former_lease_ms = if fits { self.lease_ms } else { self.former_lease_ms };
                return fits;
            }
            Step::Place { vm, after, on } => return self.place(vm, *after, on, now).is_some(),
            Step::Lost { vm, incarnation }
            | Step::Cause((vm, incarnation, _))
            | Step::KeepsRunning((vm, incarnation, _))
            | Step::Abandon { vm, incarnation }
            | Step::Wait { vm, incarnation, .. }
            | Step::Started { vm, incarnation }
            | Step::Frozen { vm, incarnation }
            | Step::Ended { vm, incarnation, .. }
            | Step::Leave { vm, incarnation, .. }
            | Step::Migrate { vm, incarnation, .. }
            | Step::NotMoved { vm, incarnation }
            | Step::Sent { vm, incarnation, .. }
            | Step::Settled { vm, incarnation } => (vm, *incarnation),
        };
        if self.vms.get(vm).is_none_or(|vm| vm.placement.incarnation != incarnation) {
            return false;
        }
        match step {
            Step::Abandon { .. } => return self.abandon(vm, now).is_some(),
            Step::Migrate { on, why, .. } => return self.begin_migration(vm, on, why, now).is_ok(),
            _ => {}
        }
        let Some(vm) = self.vms.get_mut(vm) else { return false };
        let is_wanted = vm.is_wanted();
        let placement = &mut vm.placement;
        match step {
            Step::Lost { .. } => {
                let Some(node) = placement.occupies().cloned().filter(|_| is_wanted) else { return false };
                placement.enter(Phase::Recovery, Reason::MachineLost(node), now);
                placement.interrupt(now);
            }
            Step::Wait { why, .. } => {
                if placement.phase != Phase::Recovery || placement.waits_for.as_ref() == Some(why) {
                    return false;
                }
                placement.waits_for = Some(why.clone());
                placement.note(now, Moment::Waits(why.clone()));
            }
            Step::Frozen { .. } => {
                let Some(node) = placement.occupies().cloned() else { return false };
                if placement.phase != Phase::Started || placement.is_frozen() {
                    return false;
                }
                let cause = Moment::Interrupted(Reason::MachineLost(node));
                placement.timeline = vec![(now, cause), (now, Moment::Frozen)];
            }
            Step::Started { .. } if placement.phase == Phase::Started && placement.is_frozen() => {
                placement.note(now, Moment::Started);
            }
            Step::Started { .. } => {
                if placement.is_gone || !matches!(placement.phase, Phase::Starting | Phase::Recovery) {
                    return false;
                }
                placement.enter(Phase::Started, placement.why.clone(), now);
                placement.note(now, Moment::Started);
            }
            Step::Leave { why, .. } => {
                let may_leave = placement.phase == Phase::Started
                    || (placement.phase == Phase::Starting && matches!(why, Reason::ShutsDown(_)));
                if !may_leave || !is_wanted {
                    return false;
                }
                placement.remember_home(why, vm.spec.leave);
                placement.enter(Phase::Relocate, why.clone(), now);
                placement.interrupt(now);
            }
            Step::NotMoved { .. } => {
                let Some(to) = placement.migration.as_ref().map(|migration| migration.to.clone()) else {
                    return false;
                };
                placement.stay(Some(to), now);
            }
            Step::Sent { percent, .. } => {
                let Some(migration) = placement.migration.as_mut() else { return false };
                let percent = (*percent).min(PERCENT_MAX);
                return std::mem::replace(&mut migration.percent, percent) != percent;
            }
            Step::Settled { .. } => {
                (placement.restarts, placement.failed_moves) = (0, 0);
                placement.failed.clear();
            }
            Step::KeepsRunning((.., asked_at)) => {
                // Its owner may have given it more time, or a deadline, since the leader decided.
                if placement.asked.is_none_or(|(at, _)| at != *asked_at) {
                    return false;
                }
                placement.enter(Phase::Started, Reason::Asked, now);
                vm.requested = Requested::Started;
            }
            Step::Cause((.., error)) => placement.error = Some(error.clone()),
            Step::Ended { how, .. } => return vm.ended(*how, now),
            Step::Place { .. }
            | Step::Abandon { .. }
            | Step::Migrate { .. }
            | Step::PoweredOn(_)
            | Step::Gone { .. }
            | Step::LeaseSettled { .. } => {}
        }
        true
    }

    /// Fences and places. The two cannot come apart: whoever sees the new machine in the state also sees the
    /// old session fenced.
    fn place(&mut self, name: &VmName, after: Incarnation, on: &HostName, now: Timestamp) -> Option<()> {
        let before = self.vms.get(name)?.placement.clone();
        let is_due =
            before.phase == Phase::Recovery && before.incarnation == after && self.shutdown.is_none();
        if !is_due || !self.vms[name].is_wanted() || self.fenced.len() >= MAX_FENCED {
            return None;
        }
        let incarnation = Incarnation(self.last_incarnation.0 + 1);
        let placement = &mut self.vms.get_mut(name)?.placement;
        (placement.node, placement.incarnation, placement.is_gone) = (Some(on.clone()), incarnation, false);
        placement.session = None;
        if placement.home.as_ref() == Some(on) {
            placement.home = None;
        }
        placement.enter(Phase::Starting, before.why.clone(), now);
        placement.note(now, Moment::Placed(on.clone()));
        // Since the leader chose the machine, a rule may have been added, or another VM may have begun to move there.
        if self.taken(name, on).or_else(|| self.broken_rule(name)).is_some() {
            self.vms.get_mut(name)?.placement = before;
            return None;
        }
        self.last_incarnation = incarnation;
        if !Canary::PlaceWithoutFence.is_on() {
            self.fence(name, &before);
        }
        Some(())
    }

    /// Stops a VM whose machine is lost. If the machine returns, it kills the process.
    fn abandon(&mut self, name: &VmName, now: Timestamp) -> Option<()> {
        let before = self.vms.get(name)?.placement.clone();
        let node = before.occupies().cloned().filter(|_| before.phase == Phase::Stopping)?;
        if self.fenced.len() >= MAX_FENCED {
            return None;
        }
        self.fence(name, &before);
        let vm = self.vms.get_mut(name)?;
        let next = if vm.is_wanted() { Phase::Recovery } else { Phase::Stopped };
        (vm.placement.is_gone, vm.placement.session) = (true, None);
        vm.placement.enter(next, Reason::MachineLost(node), now);
        vm.placement.interrupt(now);
        Some(())
    }

    /// Fences the session of an incarnation that is over. The caller has checked [`MAX_FENCED`].
    pub(super) fn fence(&mut self, vm: &VmName, placement: &Placement) {
        if let (Some(session), Some(node)) = (placement.session, placement.node.clone()) {
            let fence = Fence { vm: vm.clone(), incarnation: placement.incarnation, node };
            self.fenced.insert(session, fence);
        }
    }
}

impl super::Vm {
    /// Decides how a VM goes on whose process is gone.
    fn ended(&mut self, how: End, now: Timestamp) -> bool {
        let is_wanted = self.is_wanted();
        let placement = &mut self.placement;
        let Some(node) = placement.occupies().cloned() else { return false };
        placement.is_gone = true;
        // A guest that follows the request late stays off.
        let is_late = how == End::Asked
            && placement.was_spared()
            && matches!(placement.phase, Phase::Started | Phase::Migrate);
        let how = if is_late { End::ShutDown } else { how };
        if matches!(how, End::ShutDown | End::Asked) {
            // It has written everything, and nothing of it is under way: there is nothing to fence.
            placement.session = None;
        }
        match placement.phase {
            Phase::Relocate if is_wanted => {
                placement.enter(Phase::Recovery, placement.why.clone(), now);
                return true;
            }
            // Its machine was lost while it was leaving, and is back.
            Phase::Recovery if is_wanted && how == End::Asked => return true,
            Phase::Stopping => {
                let next = if is_wanted { Phase::Recovery } else { Phase::Stopped };
                placement.enter(next, Reason::Asked, now);
                placement.interrupt(now);
                return true;
            }
            _ => {}
        }
        let why = match how {
            End::ShutDown => Reason::ShutDownInside,
            // It was asked to stop, and then to start again.
            End::Asked => Reason::Asked,
            End::Failed => Reason::Failed(node.clone()),
            End::Killed | End::Missing => Reason::MachineRestarted(node.clone()),
        };
        let restarts = self.spec.restart == Restart::Always || how == End::Asked;
        if how == End::ShutDown || !restarts {
            self.requested = Requested::ShutDown;
            placement.enter(Phase::Stopped, why, now);
            placement.interrupt(now);
            return true;
        }
        let mut next = Phase::Recovery;
        if how == End::Failed {
            placement.restarts += 1;
            if placement.restarts > self.spec.max_restart {
                placement.restarts = 0;
                let has_failed_before = !placement.failed.insert(node);
                if has_failed_before || placement.failed.len() > usize::from(self.spec.max_relocate) {
                    next = Phase::Error;
                }
            }
        }
        placement.enter(next, why, now);
        placement.interrupt(now);
        true
    }
}
