//! One disk or CD, served at a socket with its name.

use super::{Drives, close_after, lock};
use crate::error::StartError;
use crate::qemu::command::{QUEUE_LEN, disk_name, is_vhost};
use crate::qemu::growth::show_size;
use crate::qemu::qmp::Qmp;
use cairn_client::Pool;
use cairn_client::image::Image;
use cairn_gateway::nbd::{Export, Listener, Server, UnixSocket};
use cairn_gateway::vhost::Hold;
use cairn_gateway::{GuestDisk, Limits, PoolDisk};
use cairn_ha::Halt;
use cairn_mon_api::Hardware;
use cairn_mon_api::hardware::{Disk, IoLimits};
use futures_util::FutureExt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::sleep;

/// Pause before the next attempt to show a size that QEMU has refused.
const GROWTH_RETRY: Duration = Duration::from_secs(60);

pub struct Drive {
    pub device: GuestDisk<PoolDisk>,
    name: String,
    image: Mutex<Image<Pool>>,
    /// Size that the guest knows, bytes; 0 if its former machine has not told.
    shown: Arc<AtomicU64>,
    /// Only with vhost-user.
    holds: Option<watch::Receiver<Option<Hold>>>,
    /// It stops when the sender is dropped.
    server: Mutex<Option<(oneshot::Sender<()>, JoinHandle<()>)>>,
}

impl Drive {
    pub(super) fn serve(
        drives: &Drives,
        hardware: &Hardware,
        slot: u8,
        disk: &Disk,
        image: Image<Pool>,
        shown: u64,
    ) -> Result<Drive, StartError> {
        let (name, shown) = (disk_name(slot.into()), Arc::new(AtomicU64::new(shown)));
        let device = GuestDisk::new(drives.device(&image), drives.meter.clone());
        let (stop, stopped) = oneshot::channel();
        let (path, stopped) = (drives.run.file(&name), stopped.map(drop).boxed());
        let (holds, server) = if is_vhost(hardware, disk) {
            // The same behaviour as QEMU gives to a disk with NBD.
            let options = cairn_gateway::vhost::Options {
                image: image.info().name,
                serial: name.clone(),
                physical_block_bytes: hardware.physical_block_bytes(),
                queue_len: QUEUE_LEN,
                holds_failures: true,
                detects_zeroes: true,
                shown_bytes: Some(shown.clone()),
            };
            let server = cairn_gateway::vhost::Server::new(device.clone(), options);
            (Some(server.holds()), server.spawn_guest(UnixSocket::bind(&path)?, stopped))
        } else {
            let export = Export {
                name: name.clone(),
                description: image.info().name,
                device: Arc::new(device.clone()),
            };
            (None, tokio::spawn(Server::new(vec![export])?.serve_guest(Listener::unix(&path)?, stopped)))
        };
        let drive =
            Drive { device, name, image: image.into(), shown, holds, server: Some((stop, server)).into() };
        drive.set_limits(disk.limits);
        Ok(drive)
    }

    pub fn image(&self) -> Image<Pool> {
        lock(&self.image).clone()
    }

    /// Records that its device has moved to another image. Returns the former one.
    pub fn replace_image(&self, image: Image<Pool>) -> Image<Pool> {
        std::mem::replace(&mut lock(&self.image), image)
    }

    pub(super) fn set_limits(&self, IoLimits { iops, bytes_per_s }: IoLimits) {
        self.device
            .set_limits(Limits { iops: iops.unwrap_or(0).into(), bytes_per_s: bytes_per_s.unwrap_or(0) });
    }

    pub(super) fn hold(&self) -> Option<Halt> {
        self.holds.as_ref()?.borrow().map(|hold| match hold {
            Hold::NoSpace => Halt::OutOfSpace,
            Hold::Failed => Halt::DiskError,
        })
    }

    pub(super) fn shown_bytes(&self) -> u64 {
        self.shown.load(Ordering::Relaxed)
    }

    /// The server for vhost-user tells the guest itself.
    pub(super) fn has_grown(&self) -> bool {
        let image = self.image();
        self.holds.is_none() && !image.is_read_only() && image.size() > self.shown_bytes()
    }

    pub(super) async fn show_size(&self, qmp: &Qmp) {
        let size = self.image().size();
        match show_size(qmp, &self.name, size).await {
            Ok(true) => self.shown.store(size, Ordering::Relaxed),
            Ok(false) => {}
            Err(error) => {
                tracing::warn!(
                    image = self.image().info().name,
                    size,
                    "the guest does not see the new size: {error}"
                );
                sleep(GROWTH_RETRY).await;
            }
        }
    }

    pub(super) async fn close(&self) {
        let Some((stop, server)) = lock(&self.server).take() else { return };
        drop(stop);
        close_after(server.map(drop), &self.image()).await;
    }
}
