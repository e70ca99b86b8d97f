//! The images of a VM: its disks, served to QEMU, and the files that QEMU reads when it starts.

mod drive;
mod retrying;

pub use drive::Drive;

use crate::error::StartError;
use crate::qemu::command::{INITRD, KERNEL, VARIABLES, has_uefi_files, uefi_files};
use crate::qemu::qmp::Qmp;
use crate::run_dir::RunDir;
use crate::tpm::{self, Tpm};
use bytes::Bytes;
use cairn_client::image::{Image, ImageError, LockPolicy, OpenMode, Piece};
use cairn_client::{Client, ObjectIo, Pool};
use cairn_gateway::nbd::{Export, Listener, Server};
use cairn_gateway::{Gated, ImageDevice, Meter, PoolDisk, Traffic, Valve};
use cairn_ha::Halt;
use cairn_mon_api::Hardware;
use cairn_mon_api::hardware::{Disk, DiskKind, ImageId, IoLimits, TPM_STATE_LEN};
use futures_util::future::{join_all, try_join_all};
use retrying::RetryingDisk;
use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

/// Size of the reads with which an image is copied to a file.
const COPY_LEN: u64 = 4 << 20;
/// Maximum size of a kernel or an initial file system in bytes.
const FILE_LEN_MAX: u64 = 1 << 30;
/// Longest time for releasing the locks of the disks. The cluster may be down. Then they expire.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause before the next attempt to acquire the locks of a guest that is already there.
const RETRY: Duration = Duration::from_secs(1);

/// The sizes that a guest knows, by slot, in bytes.
pub type Sizes = BTreeMap<u8, u64>;

fn lock<T>(value: &Mutex<T>) -> MutexGuard<'_, T> {
    value.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The disks of a running VM.
pub struct Disks {
    pub drives: Arc<Drives>,
    halt: watch::Receiver<Option<Halt>>,
}

/// Its open images, and the right to write to them.
pub struct Drives {
    client: Client,
    run: RunDir,
    slots: Mutex<BTreeMap<u8, Arc<Drive>>>,
    /// Those of the firmware and the TPM.
    fixed: Vec<Image<Pool>>,
    tpm: Option<Arc<Tpm>>,
    valve: Valve,
    meter: Meter,
}

impl Disks {
    /// Serves the disks in the VM's directory, and copies the kernel there. `arriving` says that the guest runs on
    /// another machine: the disks can only be read until their locks are acquired.
    pub async fn open(
        client: &Client,
        hardware: &Hardware,
        run: &RunDir,
        arriving: Option<Sizes>,
    ) -> Result<Disks, StartError> {
        let (halts, halt) = watch::channel(None);
        let mut drives = Drives {
            client: client.clone(),
            run: run.clone(),
            slots: Mutex::default(),
            fixed: Vec::new(),
            tpm: None,
            valve: Valve::default(),
            meter: Meter::default(),
        };
        if arriving.is_none() {
            drives.valve.open();
        }
        if hardware.variables().is_some() && !has_uefi_files(hardware.has_secure_boot) {
            return Err(StartError::NoUefi);
        }
        for (slot, disk) in hardware.disk_slots().collect::<Vec<_>>() {
            let image = drives.open(&disk.image, disk.kind).await?;
            let shown =
                arriving.as_ref().map_or(image.size(), |sizes| sizes.get(&slot).copied().unwrap_or(0));
            drives.serve(hardware, slot, disk, image, shown)?;
        }
        if let Some(variables) = hardware.variables() {
            let image = drives.open(variables, DiskKind::Disk).await?;
            if arriving.is_none() {
                fill_variables(&image, uefi_files(hardware.has_secure_boot)[1].as_ref()).await?;
            }
            let device = Arc::new(RetryingDisk { device: drives.device(&image), halt: halts.clone() });
            let server = Server::new(vec![Export {
                name: VARIABLES.into(),
                description: variables.name.clone(),
                device,
            }])?;
            tokio::spawn(server.run(Listener::unix(&run.file(VARIABLES))?, std::future::pending()));
            drives.fixed.push(image);
        }
        if let Some(reference) = &hardware.tpm {
            let image = drives.open(reference, DiskKind::Disk).await?;
            let bytes = Piece::concat(image.read(0, TPM_STATE_LEN).await.map_err(failure_of(&image))?);
            let state =
                tpm::state::decode(&bytes).ok_or(StartError::TpmState { name: reference.name.clone() })?;
            drives.tpm = Some(Tpm::start(
                run,
                state,
                arriving.is_some(),
                RetryingDisk { device: PoolDisk::of(image.clone()), halt: halts },
            )?);
            drives.fixed.push(image);
        }
        if let Some(kernel) = &hardware.kernel {
            copy(client, &kernel.image, &run.file(KERNEL)).await?;
            if let Some(initrd) = &kernel.initrd {
                copy(client, initrd, &run.file(INITRD)).await?;
            }
        }
        Ok(Disks { drives: Arc::new(drives), halt })
    }

    /// Why a write of UEFI variables or of the TPM waits. QEMU cannot send the guest meanwhile.
    pub fn halt(&self) -> Option<Halt> {
        *self.halt.borrow()
    }

    /// Why requests to a disk with vhost-user wait. QEMU knows nothing of it, and can pause or send the guest.
    pub fn hold(&self) -> Option<Halt> {
        self.drives.all().iter().find_map(|drive| drive.hold())
    }

    /// Why the TPM does not work any more.
    pub fn tpm_failure(&self) -> Option<String> {
        self.drives.tpm.as_ref()?.failure().cloned()
    }

    /// For how many seconds a request has waited. Call it every second.
    pub fn waited_s(&self) -> u32 {
        self.drives.meter.tick()
    }

    /// What the guest has read and written on this machine.
    pub fn traffic(&self) -> Traffic {
        self.drives.meter.read()
    }

    /// Starts a task that tells the guest of a disk that has grown, if there is one.
    pub fn show_growth(&self, qmp: Arc<Qmp>) -> Option<JoinHandle<()>> {
        // QEMU waits for the writes in progress, and does nothing else meanwhile.
        let drive =
            self.drives.all().into_iter().find(|drive| drive.has_grown() && self.drives.may_write())?;
        Some(tokio::spawn(async move { drive.show_size(&qmp).await }))
    }

    /// Finishes the requests in progress and releases the locks.
    pub async fn close(self) {
        tracing::info!(traffic = ?self.traffic(), "closing the disks");
        drop(self.halt);
        let drives = self.drives.all();
        tokio::join!(
            join_all(drives.iter().map(|drive| drive.close())),
            join_all(self.drives.fixed.iter().map(close))
        );
    }
}

impl Drives {
    fn all(&self) -> Vec<Arc<Drive>> {
        lock(&self.slots).values().cloned().collect()
    }

    pub fn get(&self, slot: u8) -> Option<Arc<Drive>> {
        lock(&self.slots).get(&slot).cloned()
    }

    /// Opens an image, with its lock if the guest is here.
    pub async fn open(&self, image: &ImageId, kind: DiskKind) -> Result<Image<Pool>, StartError> {
        let mode =
            if kind == DiskKind::Disk { OpenMode::ReadWrite(LockPolicy::Keep) } else { OpenMode::ReadOnly };
        let opened = open(&self.client, image, mode).await?;
        if kind == DiskKind::Disk
            && self.may_write()
            && let Err(error) = opened.acquire_lock().await
        {
            close(&opened).await;
            return Err(failure_of(&opened)(error));
        }
        opened.announce().await;
        Ok(opened)
    }

    pub fn device(&self, image: &Image<Pool>) -> PoolDisk {
        Gated::new(ImageDevice::new(image.clone()), &self.valve)
    }

    /// Serves an image to a guest that takes it to have `shown` bytes.
    pub fn serve(
        &self,
        hardware: &Hardware,
        slot: u8,
        disk: &Disk,
        image: Image<Pool>,
        shown: u64,
    ) -> Result<(), StartError> {
        let drive = Drive::serve(self, hardware, slot, disk, image, shown)?;
        lock(&self.slots).insert(slot, Arc::new(drive));
        Ok(())
    }

    pub async fn remove(&self, slot: u8) {
        let Some(drive) = lock(&self.slots).remove(&slot) else { return };
        drive.close().await;
    }

    pub fn sizes(&self) -> Sizes {
        lock(&self.slots).iter().map(|(slot, drive)| (*slot, drive.shown_bytes())).collect()
    }

    /// Applies the limits of this hardware, or lifts all.
    pub fn set_limits(&self, hardware: Option<&Hardware>) {
        for (slot, drive) in lock(&self.slots).iter() {
            drive.set_limits(
                hardware.and_then(|it| it.disk(*slot)).map_or(IoLimits::default(), |disk| disk.limits),
            );
        }
    }

    pub fn may_write(&self) -> bool {
        self.valve.is_open()
    }

    fn written(&self) -> Vec<Image<Pool>> {
        self.all()
            .iter()
            .map(|drive| drive.image())
            .chain(self.fixed.clone())
            .filter(|image| !image.is_read_only())
            .collect()
    }

    /// Acquires the locks, however long it takes, and lets writes pass. Locks of an owner in the blocklist are broken.
    pub async fn acquire(&self) {
        if let Some(tpm) = &self.tpm {
            tpm.set_released(false).await;
        }
        let acquire =
            |image: Image<Pool>| async move { image.acquire_lock().await.map_err(failure_of(&image)) };
        while let Err(error) = try_join_all(self.written().into_iter().map(acquire)).await {
            tracing::warn!("the guest waits for its disks: {error}");
            sleep(RETRY).await;
        }
        self.valve.open();
    }

    /// Holds all writes back from now on.
    pub fn hold(&self) {
        self.valve.close();
    }

    /// Releases the locks.
    pub async fn release(&self) -> Result<(), ImageError> {
        if let Some(tpm) = &self.tpm {
            tpm.set_released(true).await;
        }
        try_join_all(self.written().iter().map(Image::release_lock)).await.map(drop)
    }
}

pub fn failure_of(image: &Image<Pool>) -> impl Fn(ImageError) -> StartError + Copy {
    |source| StartError::Image { name: image.info().name, source: Box::new(source) }
}

/// Closes an image, unless the cluster does not answer.
pub async fn close(image: &Image<Pool>) {
    close_after(async {}, image).await;
}

async fn close_after(requests: impl Future<Output = ()>, image: &Image<Pool>) {
    let close = async {
        requests.await;
        image.close().await
    };
    match timeout(CLOSE_TIMEOUT, close).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::info!(%error, "cannot close a disk"),
        Err(_) => {
            tracing::warn!("the cluster does not answer, so a disk stays locked until it has recovered")
        }
    }
}

/// Returns why a VM could not open its images now: one error for each that is missing or cannot be used. Takes no lock,
/// and waits at most `patience` for each operation.
pub async fn unusable_images(client: &Client, hardware: &Hardware, patience: Duration) -> Vec<StartError> {
    let mut errors = Vec::new();
    for image in hardware.images().cloned().collect::<Vec<_>>() {
        let opened = match pool_of(client, &image).await {
            Ok(pool) => open_in(&pool.with_timeout(patience), &image, OpenMode::ReadOnly).await,
            Err(error) => Err(error),
        };
        errors.extend(opened.err());
    }
    errors
}

async fn open(client: &Client, image: &ImageId, mode: OpenMode) -> Result<Image<Pool>, StartError> {
    open_in(&pool_of(client, image).await?, image, mode).await
}

async fn pool_of(client: &Client, image: &ImageId) -> Result<Pool, StartError> {
    let find = |map: &cairn_types::OsdMap| map.pools.get(&image.pool).map(|pool| pool.name.clone());
    let gone = || StartError::NoPool { pool: image.pool };
    let pool = match client.map().as_deref().and_then(find) {
        Some(pool) => pool,
        None => find(&*client.refresh().await?).ok_or_else(gone)?,
    };
    // A newer map may have given the name to another pool.
    client.pool(&pool).await?.in_pool(image.pool).map_err(|_| gone())
}

async fn open_in(pool: &Pool, image: &ImageId, mode: OpenMode) -> Result<Image<Pool>, StartError> {
    let opened = match &image.id {
        Some(id) => Image::open_by_id(pool, id, &image.name, mode).await,
        None => Image::open(pool, &image.name, mode).await,
    };
    opened.map_err(|source| StartError::Image { name: image.name.clone(), source: Box::new(source) })
}

/// Copies an image to a file, because QEMU reads the kernel from one.
pub async fn copy(client: &Client, image: &ImageId, path: &Path) -> Result<(), StartError> {
    let opened = open(client, image, OpenMode::ReadOnly).await?;
    let size = opened.size();
    if size > FILE_LEN_MAX {
        return Err(StartError::KernelTooLarge { name: image.name.clone() });
    }
    let failed = |source| StartError::File { path: path.to_owned(), source };
    let mut file = std::fs::File::create(path).map_err(failed)?;
    let mut done = 0;
    while done < size {
        let len = COPY_LEN.min(size - done);
        let pieces = opened.read(done, len).await;
        for piece in pieces
            .map_err(|source| StartError::Image { name: image.name.clone(), source: Box::new(source) })?
        {
            match piece {
                Piece::Data(data) => file.write_all(&data).map_err(failed)?,
                Piece::Zero(len) => file.write_all(&vec![0; len as usize]).map_err(failed)?,
            }
        }
        done += len;
    }
    Ok(())
}

/// Gives a new firmware its first variables.
async fn fill_variables(image: &Image<Pool>, path: &Path) -> Result<(), StartError> {
    let failed = failure_of(image);
    let begin = image.read(0, COPY_LEN.min(image.size())).await.map_err(failed)?;
    if begin.iter().all(|piece| matches!(piece, Piece::Zero(_))) {
        let template = std::fs::read(path);
        let template = template.map_err(|source| StartError::File { path: path.to_owned(), source })?;
        image.write(0, Bytes::from(template)).await.map_err(failed)?;
    }
    Ok(())
}
