//! Moves a disk to another pool while the guest uses it. QEMU notices nothing.
//!
//! The old image stays the disk until the monitors have accepted the copy. The guest's requests wait during that one
//! transaction, so both images are complete, whichever of them a failover finds.

use super::live::{ChangeError, Live};
use crate::disks::{Drive, close, failure_of};
use cairn_client::Pool;
use cairn_client::image::Image;
use cairn_gateway::{Mirror, PoolDisk};
use cairn_mon_api::hardware::{Change, DiskKind, ImageId};
use cairn_mon_api::{MovedDisk, Request, VmCommand};
use cairn_mon_client::CallError;
use cairn_wire::ErrorCode;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::sleep;

/// Pause before the monitors are asked again.
const RETRY: Duration = Duration::from_secs(1);

pub struct Relocation {
    to: ImageId,
    drive: Arc<Drive>,
    target: Image<Pool>,
    mirror: Arc<Mirror<PoolDisk>>,
    copy: JoinHandle<Result<(), String>>,
    reported_percent: u8,
}

impl Relocation {
    pub fn is_among(&self, changes: &[Change]) -> bool {
        changes.iter().any(|change| matches!(change, Change::MoveDisk(_, to) if to.is_same(&self.to)))
    }

    pub fn has_news(&self) -> bool {
        self.copy.is_finished() || self.mirror.percent() != self.reported_percent
    }

    pub fn report(&mut self) -> u8 {
        self.reported_percent = self.mirror.percent();
        self.reported_percent
    }
}

impl Live {
    /// Begins a move, or completes it if its copy has ended. One disk moves at a time.
    pub(super) async fn relocate(&mut self, slot: u8, to: &ImageId) -> Result<(), ChangeError> {
        let (Some(drive), Some(disk)) = (self.drives.get(slot), self.start.hardware.disk(slot)) else {
            return Ok(());
        };
        if self.relocation.is_none() {
            let target = self.open(to, DiskKind::Disk).await?;
            if let Err(error) = target.resize(drive.image().size(), true).await {
                close(&target).await;
                return Err(failure_of(&target)(error).into());
            }
            let mirror = drive.device.mirror_to(self.drives.device(&target)).await;
            let copied = mirror.clone();
            let copy = tokio::spawn(async move { copied.copy().await });
            self.relocation =
                Some(Relocation { to: to.clone(), drive, target, mirror, copy, reported_percent: 0 });
        } else if let Some(Relocation { target, mirror, .. }) =
            self.relocation.take_if(|it| it.to.is_same(to) && it.copy.is_finished())
        {
            if let Err(error) = target.copy_metadata_from(&drive.image()).await {
                mirror.abandon("its metadata cannot be copied");
                drop(drive.device.end_mirror().await);
                close(&target).await;
                return Err(failure_of(&target)(error).into());
            }
            if let Err(error) = self.switch(&drive, &disk.image, to).await {
                close(&target).await;
                return Err(error);
            }
            self.record(&Change::MoveDisk(slot, to.clone()));
            let source = drive.replace_image(target.clone());
            close(&source).await;
            // It may have grown during the transaction.
            if source.size() > target.size() {
                target.resize(source.size(), false).await.map_err(failure_of(&target))?;
            }
        }
        Ok(())
    }

    async fn switch(&self, drive: &Drive, from: &ImageId, to: &ImageId) -> Result<(), ChangeError> {
        let switch = drive.device.end_mirror().await.map_err(ChangeError::Copy)?;
        let moved = MovedDisk {
            vm: self.start.vm.clone(),
            incarnation: self.start.incarnation,
            from: from.clone(),
            to: to.clone(),
        };
        let mon = self.client.mon().with_timeout(Duration::MAX);
        // Without a clear answer, neither image may be written.
        while let Err(error) = mon.change(Request::Vm(VmCommand::Moved(Box::new(moved.clone())))).await {
            if let CallError::Refused {
                code: ErrorCode::STALE | ErrorCode::NOENT | ErrorCode::INVAL, ..
            } = error
            {
                return Err(error.into());
            }
            tracing::warn!("the guest waits for the end of a disk's move: {error}; retrying");
            sleep(RETRY).await;
        }
        switch.complete();
        Ok(())
    }

    pub(super) async fn abandon_relocation(&mut self) {
        let Some(Relocation { drive, target, mirror, copy, .. }) = self.relocation.take() else { return };
        mirror.abandon("it was cancelled");
        let _ = copy.await;
        drop(drive.device.end_mirror().await);
        close(&target).await;
    }
}
