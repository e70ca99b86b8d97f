//! The images of a VM: its disks, served to QEMU, and the files that QEMU reads when it starts.

mod patient;

use crate::error::StartError;
use crate::qemu::command::{
    DISKS, INITRD, KERNEL, NVRAM, QUEUE_LEN, UEFI_VARIABLES, VARIABLES, disk_name, is_vhost,
};
use crate::qemu::growth::show_size;
use crate::qemu::qmp::Qmp;
use crate::run_dir::RunDir;
use bytes::Bytes;
use cairn_client::image::{Image, ImageError, LockPolicy, OpenMode, Piece};
use cairn_client::{Client, ObjectIo, Pool};
use cairn_gateway::nbd::{Export, Listener, Server, UnixSocket};
use cairn_gateway::{Gated, ImageDevice, Valve};
use cairn_ha::Halt;
use cairn_mon_api::Hardware;
use cairn_mon_api::hardware::{DiskKind, Firmware, ImageId};
use cairn_vhost::Hold;
use futures_util::future::{FutureExt, join_all, try_join_all};
use patient::Patient;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{oneshot, watch};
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
/// Pause before the next attempt to show a size that QEMU has refused.
const GROWTH_RETRY: Duration = Duration::from_secs(60);

/// The right to write to the disks of a VM.
#[derive(Clone)]
pub struct Writing {
    images: Vec<Image<Pool>>,
    valve: Valve,
}

impl Writing {
    /// Acquires the locks, however long it takes, and lets writes pass. Locks of an owner in the blocklist are broken.
    pub async fn acquire(&self) {
        while let Err(error) = self.try_acquire().await {
            tracing::warn!("the guest waits for its disks: {error}");
            sleep(RETRY).await;
        }
        self.valve.open();
    }

    async fn try_acquire(&self) -> Result<(), StartError> {
        let acquire = |image: &Image<Pool>| {
            let image = image.clone();
            async move {
                let name = image.info().name;
                let failed = |source| StartError::Image { name, source: Box::new(source) };
                image.acquire_lock().await.map_err(failed)
            }
        };
        try_join_all(self.images.iter().map(acquire)).await.map(drop)
    }

    /// Holds all writes back from now on.
    pub fn hold(&self) {
        self.valve.close();
    }

    /// Releases the locks.
    pub async fn release(&self) -> Result<(), ImageError> {
        try_join_all(self.images.iter().map(Image::release_lock)).await.map(drop)
    }
}

struct GrowableDisk {
    name: String,
    image: Image<Pool>,
    /// Size that the guest knows, bytes; 0 if it comes from another machine.
    shown: AtomicU64,
}

/// The disks of a running VM.
pub struct Disks {
    growable: Vec<Arc<GrowableDisk>>,
    images: Vec<Image<Pool>>,
    /// The right to write to them.
    pub writing: Writing,
    halt: watch::Receiver<Option<Halt>>,
    /// One for each disk with vhost-user.
    holds: Vec<watch::Receiver<Option<Hold>>>,
    stop: oneshot::Sender<()>,
    server: JoinHandle<()>,
}

impl Disks {
    /// Serves the disks in the VM's directory, and copies the kernel there. `is_running` says that the guest runs on
    /// another machine: the disks can only be read until their locks are acquired.
    pub async fn open(
        client: &Client,
        hardware: &Hardware,
        run: &RunDir,
        is_running: bool,
    ) -> Result<Disks, StartError> {
        let mut served: Vec<(String, &ImageId, bool, bool)> = Vec::new();
        for (index, disk) in hardware.disks.iter().enumerate() {
            served.push((
                disk_name(index),
                &disk.image,
                disk.kind != DiskKind::Disk,
                is_vhost(hardware, disk.kind),
            ));
        }
        if let Firmware::Uefi { variables } = &hardware.firmware {
            served.push((VARIABLES.to_owned(), variables, false, false));
        }
        let (mut exports, mut images, mut growable) = (Vec::new(), Vec::new(), Vec::new());
        let valve = Valve::default();
        let (halts, halt) = watch::channel(None);
        let (stop, stopped) = oneshot::channel::<()>();
        let (stopped, mut servers) = (async { drop(stopped.await) }.boxed().shared(), Vec::new());
        let mut holds = Vec::new();
        for (name, image, is_read_only, is_vhost) in served {
            let mode = match is_read_only {
                true => OpenMode::ReadOnly,
                false => OpenMode::ReadWrite(LockPolicy::Keep),
            };
            let opened = open(client, image, mode).await?;
            let failed = |source| StartError::Image { name: image.name.clone(), source: Box::new(source) };
            if !is_read_only && !is_running {
                opened.acquire_lock().await.map_err(failed)?;
            }
            // A CD that was ejected is still read until the VM stops.
            opened.announce().await;
            if name == VARIABLES && !is_running {
                fill_variables(&opened).await?;
            }
            // The server for vhost-user tells the guest itself.
            if !is_read_only && name != VARIABLES && !is_vhost {
                let shown = AtomicU64::new(if is_running { 0 } else { opened.size() });
                growable.push(Arc::new(GrowableDisk { name: name.clone(), image: opened.clone(), shown }));
            }
            let device = Gated::new(ImageDevice::new(opened.clone()), &valve);
            let description = image.name.clone();
            if name == VARIABLES {
                let device = Arc::new(Patient { device, halt: halts.clone() });
                let server = Server::new(vec![Export { name, description, device }])?;
                servers.push(server.run(Listener::unix(&run.file(NVRAM))?, stopped.clone()).boxed());
            } else if is_vhost {
                let socket = UnixSocket::bind(&run.file(&name))?;
                let server = cairn_vhost::Server::new(device, vhost_options(name, hardware));
                holds.push(server.holds());
                servers.push(server.spawn(socket, stopped.clone().boxed()).map(drop).boxed());
            } else {
                exports.push(Export { name, description, device: Arc::new(device) });
            }
            images.push(opened);
        }
        if let Some(kernel) = &hardware.kernel {
            copy(client, &kernel.image, &run.file(KERNEL)).await?;
            if let Some(initrd) = &kernel.initrd {
                copy(client, initrd, &run.file(INITRD)).await?;
            }
        }
        if !exports.is_empty() {
            servers.push(Server::new(exports)?.serve(Listener::unix(&run.file(DISKS))?, stopped.boxed()));
        }
        let server = tokio::spawn(join_all(servers).map(drop));
        if !is_running {
            valve.open();
        }
        let writable = images.iter().filter(|image| !image.is_read_only()).cloned().collect();
        Ok(Disks {
            growable,
            images,
            writing: Writing { images: writable, valve },
            halt,
            holds,
            stop,
            server,
        })
    }

    /// Why a write of UEFI variables waits. QEMU does nothing else meanwhile.
    pub fn halt(&self) -> Option<Halt> {
        *self.halt.borrow()
    }

    /// Why requests to a disk with vhost-user wait. QEMU knows nothing of it, and can pause or send the guest.
    pub fn hold(&self) -> Option<Halt> {
        self.holds.iter().find_map(|hold| *hold.borrow()).map(|hold| match hold {
            Hold::NoSpace => Halt::OutOfSpace,
            Hold::Failed => Halt::DiskError,
        })
    }

    /// Starts a task that tells the guest of a disk that has grown, if there is one.
    pub fn show_growth(&self, qmp: Arc<Qmp>) -> Option<JoinHandle<()>> {
        let grown = self.growable.iter().find(|disk| disk.image.size() > disk.shown.load(Ordering::Relaxed));
        // QEMU waits for the writes in progress, and does nothing else meanwhile.
        let disk = grown.filter(|_| self.writing.valve.is_open())?.clone();
        Some(tokio::spawn(async move {
            let size = disk.image.size();
            match show_size(&qmp, &disk.name, size).await {
                Ok(true) => disk.shown.store(size, Ordering::Relaxed),
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(disk = disk.name, size, "the guest does not see the new size: {error}");
                    sleep(GROWTH_RETRY).await;
                }
            }
        }))
    }

    /// Finishes the requests in progress and releases the locks.
    pub async fn close(self) {
        let close = async {
            drop((self.stop, self.halt));
            let _ = self.server.await;
            for image in self.images {
                if let Err(error) = image.close().await {
                    tracing::info!(%error, "cannot close a disk");
                }
            }
        };
        if timeout(CLOSE_TIMEOUT, close).await.is_err() {
            tracing::warn!("the cluster does not answer, so the disks stay locked until it has recovered");
        }
    }
}

/// The same behaviour as QEMU's command line gives to a disk with NBD.
fn vhost_options(serial: String, hardware: &Hardware) -> cairn_vhost::Options {
    cairn_vhost::Options {
        serial,
        physical_block_bytes: hardware.physical_block_bytes(),
        queue_len: QUEUE_LEN,
        holds_failures: true,
        detects_zeroes: true,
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
async fn copy(client: &Client, image: &ImageId, path: &Path) -> Result<(), StartError> {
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
async fn fill_variables(image: &Image<Pool>) -> Result<(), StartError> {
    let failed = |source| StartError::Image { name: image.info().name, source: Box::new(source) };
    let begin = image.read(0, COPY_LEN.min(image.size())).await.map_err(failed)?;
    if begin.iter().all(|piece| matches!(piece, Piece::Zero(_))) {
        let path = Path::new(UEFI_VARIABLES);
        let template = std::fs::read(path);
        let template = template.map_err(|source| StartError::File { path: path.to_owned(), source })?;
        image.write(0, Bytes::from(template)).await.map_err(failed)?;
    }
    Ok(())
}
