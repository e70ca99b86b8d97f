//! Gives a running guest the hardware that the monitors have for it.
//!
//! This works in rounds: each reads the wanted hardware, takes the steps that are possible, and reports what the guest has
//! then. Nothing is remembered of a request, so a lost message, a migration or a killed command only delays a change.

mod live;
mod plug;
mod relocation;

use super::Driver;
use crate::qemu::network::ports;
use crate::qemu::taps;
use cairn_mon_api::Hardware;
use live::Live;
use std::convert::Infallible;
use std::sync::Arc;
use tokio::sync::Mutex;
use tokio::task::JoinSet;

#[derive(Default)]
pub(super) struct Changes {
    /// Set while the guest is here. A round holds the lock, and a migration waits for it.
    pub live: Option<Arc<Mutex<Live>>>,
    /// The next round begins as soon as it can.
    pub is_asked: bool,
    /// Holds a copy of each tap, and must not outlive QEMU.
    taps: JoinSet<Infallible>,
    watches_fence: bool,
}

impl Driver {
    pub(super) fn allow_changes(&mut self) {
        self.changes.live = Live::new(self).map(|live| Arc::new(live.into()));
        self.follow_changes();
    }

    /// Begins a round if one is due. During a migration, both QEMUs must keep the same devices.
    pub(super) fn follow_changes(&mut self) {
        let Some(disks) = &self.disks else { return };
        if let Some(why) = disks.tpm_failure() {
            return self.fail(&why);
        }
        if self.departure.is_none()
            && disks.drives.may_write()
            && let Some(Ok(mut live)) = self.changes.live.clone().map(Mutex::try_lock_owned)
            && (std::mem::take(&mut self.changes.is_asked) || live.is_due())
        {
            tokio::spawn(async move { live.round().await });
        }
    }

    pub(super) fn set_hardware(&mut self, hardware: Hardware) {
        self.start.hardware = hardware;
        if let Err(error) = self.run.set_start(&self.start) {
            tracing::error!(%error, "cannot record the hardware of the guest");
        }
        if std::mem::replace(&mut self.ports, ports(&self.start)) != self.ports {
            self.gate.set_ports(&self.ports);
            self.watch_ports();
        }
    }

    pub(super) fn watch_ports(&mut self) {
        let (Some(qemu), Some(firewall)) = (self.qemu.clone(), self.firewall.clone()) else { return };
        self.changes.taps = JoinSet::new();
        self.changes.taps.spawn(async move { taps::keep(&qemu, &firewall).await });
        if !self.ports.is_empty() && !std::mem::replace(&mut self.changes.watches_fence, true) {
            self.watch_fence();
        }
    }
}
