//! What keeps the guest from running, for the agent.

use super::{Driver, Input};
use crate::disks::Disks;
use crate::qemu::network::keep_fenced;
use crate::qemu::qmp::is_paused;
use cairn_ha::{Halt, Note, Status};
use serde_json::{Value, json};

#[derive(Default)]
pub(super) struct Observed {
    /// Why the fence cannot be restored.
    pub unfenced: Option<Note>,
    /// Why the guest does not have its newest firewall.
    pub stale_firewall: Option<Note>,
    /// The error of a disk for which QEMU has stopped the guest. It stays during the retries.
    pub disk: Option<Halt>,
    /// Why the probe of its service fails.
    pub service: Option<Note>,
    pub has_panicked: bool,
    pub is_emulated: bool,
    /// Why the guest, or its last migration, has failed.
    pub error: Option<Note>,
    /// This process has killed QEMU, for the reason in `error`.
    pub has_killed: bool,
}

impl Driver {
    pub(super) fn status(&self) -> Status {
        let Observed { unfenced, disk, has_panicked, is_emulated, error, .. } = &self.observed;
        let halts = [
            unfenced.as_ref().map(|_| Halt::Unfenced),
            self.disks.as_ref().and_then(Disks::halt),
            self.disks.as_ref().and_then(Disks::hold),
            *disk,
            self.inside.halt(),
            has_panicked.then_some(Halt::Panicked),
            self.is_paused.then_some(Halt::Paused),
        ];
        Status {
            halt: halts.into_iter().flatten().next(),
            network: unfenced.clone().or_else(|| self.observed.stale_firewall.clone()),
            is_emulated: *is_emulated,
            error: error.clone(),
            service: self.observed.service.clone(),
        }
    }

    pub(super) fn note_error(&mut self, why: &str) {
        if !self.observed.has_killed {
            self.observed.error = Some(Note::new(why));
        }
    }

    /// Kills QEMU, so that the guest has failed for this reason.
    pub(super) fn fail(&mut self, why: &str) {
        self.note_error(why);
        self.observed.has_killed = true;
        self.signal(rustix::process::Signal::KILL);
    }

    /// The agent restores the fence as well, but it may be gone.
    pub(super) fn watch_fence(&self) {
        if !self.ports.is_empty() {
            let inputs = self.inputs.clone();
            tokio::spawn(keep_fenced(move |fenced| drop(inputs.send(Input::Fence(fenced)))));
        }
    }

    /// QEMU's events do not say why the processors have stopped.
    pub(super) fn query_state(&self) {
        let (Some(qmp), inputs) = (self.qmp.clone(), self.inputs.clone()) else { return };
        tokio::spawn(async move {
            if let Ok(state) = qmp.execute("query-status", json!({})).await {
                let _ = inputs.send(Input::State(state));
            }
        });
    }

    pub(super) fn follow_state(&mut self, state: &Value) {
        if state["status"] == "internal-error" {
            // It would stand still until somebody resets it.
            self.fail("KVM cannot run the guest any further; the VM's log has its registers");
        } else if self.departure.is_none() && !self.is_handed_over {
            self.is_paused = is_paused(state);
        }
    }
}
