//! One round of changes.

use super::relocation::Relocation;
use crate::disks::{Drives, Sizes};
use crate::error::StartError;
use crate::firewall::Firewall;
use crate::nat::Nat;
use crate::process::{Driver, Input};
use crate::program::ProgramError;
use crate::qemu::command::Accelerator;
use crate::qemu::qmp::{Qmp, QmpError};
use crate::run_dir::Start;
use cairn_client::Client;
use cairn_ha::Note;
use cairn_mon_api::hardware::Change;
use cairn_mon_api::{Hardware, Request, Running, VmCommand};
use cairn_mon_client::CallError;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// Time between rounds that nobody asks for. They repeat what has failed, and find what was not announced.
const INTERVAL: Duration = Duration::from_secs(20);

#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    #[error(transparent)]
    Start(#[from] StartError),
    #[error(transparent)]
    Qmp(#[from] QmpError),
    #[error(transparent)]
    Program(#[from] ProgramError),
    #[error(transparent)]
    Monitors(#[from] CallError),
    #[error("the guest has not released it; stop using it there, or stop and start the VM")]
    Kept,
    #[error("the guest is paused; it gets the change when it runs")]
    Paused,
    #[error("its machine has no {0}")]
    Missing(String),
    #[error("the pool does not answer; `cairn health` shows why")]
    Silent,
    #[error("{0}")]
    Copy(String),
}

pub struct Live {
    /// Has what QEMU has.
    pub(super) start: Start,
    pub(super) client: Client,
    pub(super) qmp: Arc<Qmp>,
    pub(super) drives: Arc<Drives>,
    pub(super) firewall: Arc<Firewall>,
    pub(super) nat: Arc<Nat>,
    pub(super) relocation: Option<Relocation>,
    inputs: mpsc::UnboundedSender<Input>,
    due: Instant,
}

impl Live {
    pub(super) fn new(driver: &Driver) -> Option<Live> {
        Some(Live {
            start: driver.start.clone(),
            client: driver.client.clone()?,
            qmp: driver.qmp.clone()?,
            drives: driver.disks.as_ref()?.drives.clone(),
            firewall: driver.firewall.clone()?,
            nat: driver.nat.clone(),
            relocation: None,
            inputs: driver.inputs.clone(),
            due: Instant::now(),
        })
    }

    pub(super) fn is_due(&self) -> bool {
        self.due <= Instant::now() || self.relocation.as_ref().is_some_and(Relocation::has_news)
    }

    pub(super) fn record(&mut self, change: &Change) {
        tracing::info!("done: {change}");
        self.start.hardware.apply(change);
        self.drives.set_limits(Some(&self.start.hardware));
        self.nat.set_cards(&self.start.hardware.nets);
        let _ = self.inputs.send(Input::Hardware(Box::new(self.start.hardware.clone())));
    }

    /// Returns what the other machine needs to take the guest over.
    pub async fn settle(&mut self) -> Result<(Start, Sizes), QmpError> {
        self.abandon_relocation().await;
        self.forget_ejected().await?;
        // The stopped guest would wait for all requests that the limits hold back.
        self.drives.set_limits(None);
        Ok((self.start.clone(), self.drives.sizes()))
    }

    pub(super) async fn round(&mut self) {
        self.drives.set_limits(Some(&self.start.hardware));
        self.nat.set_cards(&self.start.hardware.nets);
        if let Err(error) = self.follow_monitors().await {
            tracing::warn!("cannot follow changes of the hardware: {error}");
        }
        self.due = Instant::now() + INTERVAL;
    }

    async fn follow_monitors(&mut self) -> Result<(), ChangeError> {
        let (vm, incarnation) = (self.start.vm.clone(), self.start.incarnation);
        let mut whole = self.client.mon().vm(&vm).await?;
        if whole.vm.placement.incarnation != incarnation {
            return Ok(());
        }
        self.identify_disks(&whole.hardware);
        self.forget_ejected().await?;
        let note = self.approach(&mut whole.hardware).await;
        let mut hardware = self.start.hardware.clone();
        if !Accelerator::select().suits_vhost(&hardware) {
            // A restart would not change it.
            hardware.disk_transport = whole.hardware.disk_transport;
        }
        let differs = !hardware.changes_to(&whole.hardware).is_empty()
            || hardware.cpu_extras != whole.hardware.cpu_extras;
        let running = Running {
            incarnation,
            hardware,
            note,
            moved_percent: self.relocation.as_mut().map(Relocation::report),
        };
        if whole.running.map_or(differs, |known| known != running) {
            self.client.mon().change(Request::Vm(VmCommand::Runs(Box::new((vm, running))))).await?;
        }
        Ok(())
    }

    /// A disk whose image was renamed since the start must not be taken for another one.
    fn identify_disks(&mut self, next: &Hardware) {
        let hardware = &mut self.start.hardware;
        for slot in hardware.disk_slots().map(|(slot, _)| slot).collect::<Vec<_>>() {
            if let (Some(disk), Some(drive)) = (hardware.disk_mut(slot), self.drives.get(slot)) {
                disk.image.id = Some(drive.image().info().id);
            }
        }
        hardware.take_names_of(next);
    }

    /// Tries each possible step once. Returns the first failure.
    async fn approach(&mut self, next: &mut Hardware) -> Option<Note> {
        let (mut tried, mut note) = (Vec::new(), None);
        loop {
            let changes = self.start.hardware.changes_to(next);
            if self.relocation.as_ref().is_some_and(|it| !it.is_among(&changes)) {
                self.abandon_relocation().await;
            }
            let is_next =
                |change: &Change| !tried.contains(change) && self.start.hardware.allows_live(change);
            let Some(change) = changes.into_iter().find(is_next) else { return note };
            if let Err(error) = self.carry_out(&change, next).await {
                tracing::warn!("pending: {change}: {error}");
                note.get_or_insert(format!("{change}: {error}").into());
            }
            // A completed move has also changed what the monitors want. The old image must not come back.
            if let Change::MoveDisk(_, to) = &change
                && self.start.hardware.written_images().any(|image| image.is_same(to))
            {
                for disk in &mut next.disks {
                    if let Some(copy) = disk.moves_to.take_if(|it| it.is_same(to)) {
                        disk.image = copy;
                    }
                }
            }
            tried.push(change);
        }
    }
}
