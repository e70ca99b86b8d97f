//! A regular file or a block device as the medium.

use std::fmt;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use rustix::fs::{AtFlags, FallocateFlags, IFlags, StatxFlags};
use rustix::io::Errno;

pub use super::holder::Holder;
use super::threads::ThreadQueue;
use super::trim::{self, Trimmer};
use super::uring::UringQueue;
use super::{AlignedBuf, BlockingDevice, BufferPool, Completion, Device, Geometry, Io, Wait, Waker};
use super::{lock, log_unit};

/// Maximum number of operations in flight. NVMe and virtio disks reach their full rate well below it. More
/// would only wait in the block layer, where they can no longer be sorted or joined.
pub const QUEUE_ENTRIES: usize = 128;
/// Largest aligned piece of an unaligned transfer.
const BOUNCE_BYTES: usize = 1 << 20;
/// Concurrent writes of [`BlockingDevice::write_each`]. This is enough for half the 4 KiB write rate of a
/// virtual disk, and does not crowd out the queue of the running store.
const WRITERS: usize = 16;
/// Idle memory kept for unaligned transfers, in bytes.
const BOUNCE_POOL_BYTES: usize = 8 << 20;
/// Longest wait for a medium that is in use. The ring of a killed process keeps its lock until the last request has
/// ended, which is after the process is gone. And udev locks a disk to read its partitions.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);
const BUSY_INTERVAL: Duration = Duration::from_millis(20);

/// Reason why a medium could not be opened or created.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// A system call failed; `source` has the reason.
    #[error("cannot {action} {path}: {source}", path = path.display())]
    System {
        /// Attempted action, such as "open".
        action: &'static str,
        /// Path of the medium.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The kernel, another process or another handle of this process has claimed it.
    #[error("{path} is in use by {holder}", path = .0.display(), holder = .1)]
    InUse(PathBuf, Holder),
    /// The path is a directory, a socket or the like.
    #[error("{path} is neither a regular file nor a block device", path = .0.display())]
    NotStorage(PathBuf),
    /// Direct I/O would need units larger than 4 KiB.
    #[error("{path} needs direct I/O in units of {unit_bytes} bytes; at most 4096 are supported", path = path.display())]
    Unit {
        /// Path of the medium.
        path: PathBuf,
        /// Required unit of direct I/O, in bytes.
        unit_bytes: u32,
    },
    /// The store on it is encrypted, and its key is missing or wrong.
    #[error(transparent)]
    Key(#[from] crate::keys::KeyError),
}

/// Access mode of a medium.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// Exclusive access for one handle.
    ReadWrite,
    /// Shared access for any number of readers, while nothing writes.
    ReadOnly,
}

/// Mechanism for queued operations.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum QueueKind {
    /// io_uring, or threads if the kernel or a sandbox forbids it (logged).
    #[default]
    Auto,
    /// io_uring, or an error if it is not available.
    Uring,
    /// Plain threads.
    Threads,
}

/// An open medium: the blocking side of a [`FileDevice`], and all that offline tools need. The lock is held
/// until the last clone of its `Arc` is dropped.
pub struct FileMedium {
    file: File,
    path: PathBuf,
    geometry: Geometry,
    /// Whether transfers bypass the page cache.
    direct: bool,
    is_block_device: bool,
    bounce: BufferPool,
    /// Held while a sector is read, patched and written back.
    patching: Mutex<()>,
}

impl FileMedium {
    /// Opens and locks an existing file or block device. Waits up to 5 s if it is in use.
    ///
    /// # Errors
    /// [`OpenError`].
    pub fn open(path: &Path, access: Access) -> Result<Arc<Self>, OpenError> {
        let until = Instant::now() + BUSY_TIMEOUT;
        loop {
            match Self::open_now(path, access) {
                Err(OpenError::InUse(..)) if Instant::now() < until => std::thread::sleep(BUSY_INTERVAL),
                Err(OpenError::InUse(path, _)) => {
                    return Err(OpenError::InUse(path.clone(), Holder::of(&path)));
                }
                opened => return opened,
            }
        }
    }

    fn open_now(path: &Path, access: Access) -> Result<Arc<Self>, OpenError> {
        let system = |action| move |source| OpenError::System { action, path: path.to_owned(), source };
        let kind = std::fs::metadata(path).map_err(system("open"))?.file_type();
        if !kind.is_file() && !kind.is_block_device() {
            return Err(OpenError::NotStorage(path.to_owned()));
        }
        // O_EXCL without O_CREAT claims a block device against mounts and other claims.
        let claim = if kind.is_block_device() && access == Access::ReadWrite { libc::O_EXCL } else { 0 };
        let open = |flags| {
            OpenOptions::new()
                .read(true)
                .write(access == Access::ReadWrite)
                .custom_flags(flags | claim)
                .open(path)
        };
        let (file, direct) = match open(libc::O_DIRECT) {
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => (open(0), false),
            opened => (opened, true),
        };
        let file = file.map_err(|source| match Errno::from_io_error(&source) {
            Some(Errno::BUSY) => OpenError::InUse(path.to_owned(), Holder::Unknown),
            _ => system("open")(source),
        })?;
        lock::take(&file, kind.is_block_device(), access).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => OpenError::InUse(path.to_owned(), Holder::Unknown),
            _ => system("lock")(error),
        })?;
        if !direct {
            tracing::warn!(path = %path.display(), "this file system has no direct I/O; using the page cache");
        }
        let geometry = geometry(&file, kind.is_block_device(), direct, access).map_err(system("examine"))?;
        if geometry.sector_bytes > 4096 {
            return Err(OpenError::Unit { path: path.to_owned(), unit_bytes: geometry.sector_bytes });
        }
        Ok(Arc::new(FileMedium {
            file,
            path: path.to_owned(),
            geometry,
            direct,
            is_block_device: kind.is_block_device(),
            bounce: BufferPool::new(BOUNCE_POOL_BYTES),
            patching: Mutex::new(()),
        }))
    }

    /// Creates and opens a sparse regular file of the given length.
    ///
    /// # Errors
    /// [`OpenError`]; also if the file exists.
    pub fn create(path: &Path, len_bytes: u64) -> Result<Arc<Self>, OpenError> {
        let system = |source| OpenError::System { action: "create", path: path.to_owned(), source };
        let file = File::create_new(path).map_err(system)?;
        // On btrfs each overwrite would move its blocks. The flag only works on an empty file.
        if is_on_btrfs(&file)
            && let Err(error) = rustix::fs::ioctl_getflags(&file)
                .and_then(|flags| rustix::fs::ioctl_setflags(&file, flags | IFlags::NOCOW))
        {
            tracing::warn!(path = %path.display(), %error, "cannot switch copy-on-write off; writes will be slow");
        }
        file.set_len(len_bytes).and_then(|()| file.sync_all()).map_err(system)?;
        // The directory entry must survive a power cut too.
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        File::open(parent).and_then(|parent| parent.sync_all()).map_err(system)?;
        FileMedium::open(path, Access::ReadWrite)
    }

    /// Path of the file or block device.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether transfers bypass the page cache.
    pub fn is_direct(&self) -> bool {
        self.direct
    }

    /// Sets whole sectors to zeros, by the medium's own command if it has one. A flush makes that durable.
    ///
    /// # Errors
    /// I/O errors of the medium.
    pub fn zero(&self, offset: u64, len: u64) -> io::Result<()> {
        self.check_write(offset, len)?;
        // Unlike a discard, this fails on a block device that would not read as zeros afterwards.
        if rustix::fs::fallocate(&self.file, PUNCH, offset, len).is_ok() {
            return Ok(());
        }
        let (zeros, end) = (AlignedBuf::new(BOUNCE_BYTES), offset + len);
        let mut starts = (offset..end).step_by(BOUNCE_BYTES);
        starts.try_for_each(|at| {
            self.write_aligned(at, &zeros[..(end - at).min(BOUNCE_BYTES as u64) as usize], false)
        })
    }

    pub(super) fn fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }

    /// Fills an aligned buffer, in several calls if reads are short.
    pub(super) fn read_aligned(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        let mut done = 0;
        while done < buf.len() {
            match rustix::io::pread(&self.file, &mut buf[done..], offset + done as u64) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(count) => done += count,
                Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Writes an aligned buffer, in several calls if writes are short. A durable write is followed by an
    /// fdatasync.
    pub(super) fn write_aligned(&self, offset: u64, buf: &[u8], durable: bool) -> io::Result<()> {
        let mut done = 0;
        while done < buf.len() {
            match rustix::io::pwrite(&self.file, &buf[done..], offset + done as u64) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => done += count,
                Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        if durable { self.flush() } else { Ok(()) }
    }

    pub(super) fn flush(&self) -> io::Result<()> {
        loop {
            match rustix::fs::fdatasync(&self.file) {
                Err(Errno::INTR) => {}
                result => return result.map_err(io::Error::from),
            }
        }
    }

    pub(super) fn discard(&self, offset: u64, len: u64) -> io::Result<()> {
        if !self.geometry.discard {
            return Ok(());
        }
        if self.is_block_device {
            return trim::discard(self.fd(), offset, len);
        }
        loop {
            match rustix::fs::fallocate(&self.file, PUNCH, offset, len) {
                Err(Errno::INTR) => {}
                result => return result.map_err(io::Error::from),
            }
        }
    }

    /// Rejects writes past the end, which would grow a regular file beyond the length of the store.
    pub(super) fn check_write(&self, offset: u64, len: u64) -> io::Result<()> {
        match offset.checked_add(len) {
            Some(end) if end <= self.geometry.len_bytes => Ok(()),
            _ => Err(io::ErrorKind::WriteZero.into()),
        }
    }

    fn aligned_start(&self, offset: u64) -> u64 {
        offset - offset % u64::from(self.geometry.sector_bytes)
    }

    fn aligned_end(&self, end: u64) -> u64 {
        end.next_multiple_of(self.geometry.sector_bytes.into())
    }
}

/// Frees space of a file and keeps its length.
pub(super) const PUNCH: FallocateFlags = FallocateFlags::PUNCH_HOLE.union(FallocateFlags::KEEP_SIZE);

fn geometry(file: &File, block_device: bool, direct: bool, access: Access) -> io::Result<Geometry> {
    let len_bytes = rustix::fs::seek(file, rustix::fs::SeekFrom::End(0))?;
    let sector_bytes = match (block_device, direct) {
        (true, _) => rustix::fs::ioctl_blksszget(file)?,
        (false, true) => direct_unit(file).max(512),
        (false, false) => 512,
    };
    let discard = access == Access::ReadWrite
        && if block_device {
            device_number(file, true)
                .and_then(|device| queue_setting(device, "discard_max_bytes"))
                .unwrap_or(0)
                > 0
        } else {
            // There is no data past the end: this only tests whether the file system supports it.
            rustix::fs::fallocate(file, PUNCH, len_bytes.next_multiple_of(4096), 4096).is_ok()
        };
    // A partial sector at the end of a file cannot be used.
    let len_bytes = len_bytes - len_bytes % u64::from(sector_bytes);
    Ok(Geometry { len_bytes, sector_bytes, discard, memory_align_bytes: memory_align_bytes(file) })
}

/// Alignment of memory for direct I/O: the kernel's value, or one page if it has none.
fn memory_align_bytes(file: &File) -> u32 {
    let asked = StatxFlags::DIOALIGN;
    let stat = rustix::fs::statx(file, "", AtFlags::EMPTY_PATH, asked);
    let told = stat.ok().filter(|stat| stat.stx_mask & asked.bits() != 0).map(|stat| stat.stx_dio_mem_align);
    told.filter(|align| align.is_power_of_two() && *align <= 4096).unwrap_or(4096)
}

/// Unit of direct I/O on a regular file: the kernel's value, or else the smallest size that a read accepts.
fn direct_unit(file: &File) -> u32 {
    let asked = StatxFlags::DIOALIGN;
    if let Ok(stat) = rustix::fs::statx(file, "", AtFlags::EMPTY_PATH, asked)
        && stat.stx_mask & asked.bits() != 0
        && stat.stx_dio_offset_align != 0
    {
        return stat.stx_dio_offset_align;
    }
    unit_after_probe(rustix::io::pread(file, &mut AlignedBuf::new(4096)[..512], 512))
}

/// The alignment is checked before the disk is read, so a bad sector also shows that 512 bytes are accepted.
fn unit_after_probe(read: Result<usize, Errno>) -> u32 {
    if read == Err(Errno::INVAL) { 4096 } else { 512 }
}

fn is_on_btrfs(file: &File) -> bool {
    rustix::fs::fstatfs(file).is_ok_and(|found| found.f_type as u32 == libc::BTRFS_SUPER_MAGIC as u32)
}

/// Physical sector size of the disk under a file system, if there is exactly one disk.
fn physical_sector(file: &File) -> Option<u32> {
    queue_setting(device_number(file, false)?, "physical_block_size")
        .and_then(|bytes| u32::try_from(bytes).ok())
}

fn device_number(file: &File, of_the_file_itself: bool) -> Option<(u32, u32)> {
    let stat = rustix::fs::statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::BASIC_STATS).ok()?;
    Some(if of_the_file_itself {
        (stat.stx_rdev_major, stat.stx_rdev_minor)
    } else {
        (stat.stx_dev_major, stat.stx_dev_minor)
    })
}

/// Reads a number from the queue settings of a device or, for a partition, of its disk.
fn queue_setting((major, minor): (u32, u32), name: &str) -> Option<u64> {
    ["queue", "../queue"].iter().find_map(|queue| {
        let path = format!("/sys/dev/block/{major}:{minor}/{queue}/{name}");
        std::fs::read_to_string(path).ok()?.trim().parse().ok()
    })
}

impl Drop for FileMedium {
    fn drop(&mut self) {
        // Closing is not enough: the kernel keeps a ring's registered file, and with it the lock, for a while
        // after the ring is closed.
        lock::release(&self.file);
    }
}

impl BlockingDevice for FileMedium {
    fn geometry(&self) -> Geometry {
        self.geometry
    }

    fn physical_sector_bytes(&self) -> u32 {
        let physical = if self.is_block_device {
            rustix::fs::ioctl_blkpbszget(&self.file).ok()
        } else {
            physical_sector(&self.file).filter(|_| self.direct)
        };
        // The format has only these two units.
        if physical.unwrap_or(0).max(self.geometry.sector_bytes) > 512 { 4096 } else { 512 }
    }

    fn log_unit_bytes(&self, log_offset: u64) -> io::Result<u32> {
        // NVMe tells its preferred unit only there. btrfs takes shorter direct writes through the page cache.
        let device = device_number(&self.file, self.is_block_device).filter(|_| self.direct);
        let prefers_pages = device.and_then(|device| queue_setting(device, "minimum_io_size")) > Some(512);
        if self.physical_sector_bytes() > 512 || prefers_pages || is_on_btrfs(&self.file) {
            return Ok(4096);
        }
        if self.is_block_device { log_unit::measure(self, log_offset) } else { Ok(512) }
    }

    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        match offset.checked_add(out.len() as u64) {
            Some(end) if end <= self.geometry.len_bytes => {}
            _ => return Err(io::ErrorKind::UnexpectedEof.into()),
        }
        let mut done = 0;
        while done < out.len() {
            let from = offset + done as u64;
            let start = self.aligned_start(from);
            let skip = (from - start) as usize;
            let take = (out.len() - done).min(BOUNCE_BYTES - skip);
            let mut buf = self.bounce.get(skip + take);
            buf.set_len((self.aligned_end(from + take as u64) - start) as usize);
            self.read_aligned(start, &mut buf)?;
            out[done..done + take].copy_from_slice(&buf[skip..skip + take]);
            done += take;
        }
        Ok(())
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.check_write(offset, data.len() as u64)?;
        let mut done = 0;
        while done < data.len() {
            let from = offset + done as u64;
            let start = self.aligned_start(from);
            let skip = (from - start) as usize;
            let take = (data.len() - done).min(BOUNCE_BYTES - skip);
            let len = (self.aligned_end(from + take as u64) - start) as usize;
            let mut buf = self.bounce.get(len);
            buf.set_len(len);
            let whole = skip == 0 && take == len;
            let _patching = (!whole).then(|| self.patching.lock().unwrap_or_else(PoisonError::into_inner));
            if !whole {
                self.read_aligned(start, &mut buf)?;
            }
            buf[skip..skip + take].copy_from_slice(&data[done..done + take]);
            self.write_aligned(start, &buf, false)?;
            done += take;
        }
        Ok(())
    }

    fn write_each(&self, pieces: &[(u64, Vec<u8>)]) -> io::Result<()> {
        let next = AtomicUsize::new(0);
        let write = || -> io::Result<()> {
            while let Some((offset, data)) = pieces.get(next.fetch_add(1, Ordering::Relaxed)) {
                self.write_at(*offset, data)?;
            }
            Ok(())
        };
        std::thread::scope(|scope| {
            let mut others = Vec::new();
            for _ in 1..WRITERS.min(pieces.len()) {
                // Fewer threads, even this one alone, only take longer.
                let Ok(writer) = std::thread::Builder::new().spawn_scoped(scope, write) else { break };
                others.push(writer);
            }
            let own = write();
            others.into_iter().map(|writer| writer.join()).fold(own, |all, one| {
                all.and(one.unwrap_or_else(|payload| std::panic::resume_unwind(payload)))
            })
        })
    }

    fn sync(&self) -> io::Result<()> {
        self.flush()
    }
}

impl fmt::Debug for FileMedium {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FileMedium").field("path", &self.path).field("geometry", &self.geometry).finish()
    }
}

/// A file or block device with a queue, as a running store owns it.
///
/// Must be used and dropped on the thread that created it: since Linux 6.1 its ring rejects any other.
#[derive(Debug)]
pub struct FileDevice {
    medium: Arc<FileMedium>,
    /// For a block device that can discard.
    trimmer: Option<Trimmer>,
    queue: Queue,
}

#[derive(Debug)]
enum Queue {
    Uring(Box<UringQueue>),
    Threads(ThreadQueue),
}

impl FileDevice {
    /// Opens and locks an existing file or block device for reading and writing.
    ///
    /// # Errors
    /// [`OpenError`].
    pub fn open(path: &Path) -> Result<Self, OpenError> {
        FileDevice::new(FileMedium::open(path, Access::ReadWrite)?, QueueKind::Auto)
    }

    /// Creates a queue for an open medium.
    ///
    /// # Errors
    /// If threads cannot be started, or if `kind` requires io_uring and it is not available.
    pub fn new(medium: Arc<FileMedium>, kind: QueueKind) -> Result<Self, OpenError> {
        FileDevice::with_watcher(medium, kind, None)
    }

    /// With a `watcher`, the queue is for an owner that sleeps elsewhere, and may move between threads. Completions
    /// make [`Self::ring_fd`] readable, or wake the watcher.
    pub(crate) fn with_watcher(
        medium: Arc<FileMedium>,
        kind: QueueKind,
        watcher: Option<Arc<dyn Waker>>,
    ) -> Result<Self, OpenError> {
        let system = |action| {
            let path = medium.path.clone();
            move |source| OpenError::System { action, path, source }
        };
        let queue = match kind {
            QueueKind::Threads => None,
            QueueKind::Uring | QueueKind::Auto => {
                match UringQueue::new(Arc::clone(&medium), QUEUE_ENTRIES, watcher.is_some()) {
                    Ok(queue) => Some(Queue::Uring(Box::new(queue))),
                    Err(source) if kind == QueueKind::Uring => {
                        return Err(system("start io_uring for")(source));
                    }
                    Err(error) => {
                        tracing::warn!(path = %medium.path.display(), %error, "io_uring is not available; using threads");
                        None
                    }
                }
            }
        };
        let queue = match queue {
            Some(queue) => queue,
            None => Queue::Threads(
                ThreadQueue::new(Arc::clone(&medium), QUEUE_ENTRIES, watcher.clone())
                    .map_err(system("start threads for"))?,
            ),
        };
        let failed = system("start threads for");
        let mut device = FileDevice { medium, trimmer: None, queue };
        if device.medium.is_block_device && device.medium.geometry.discard {
            let waker = watcher.unwrap_or_else(|| device.waker());
            device.trimmer = Some(Trimmer::new(Arc::clone(&device.medium), waker).map_err(failed)?);
        }
        Ok(device)
    }

    /// The open medium.
    pub fn medium(&self) -> &Arc<FileMedium> {
        &self.medium
    }

    /// Whether queued operations go through io_uring.
    pub fn is_uring(&self) -> bool {
        matches!(self.queue, Queue::Uring(_))
    }

    pub(crate) fn ring_fd(&self) -> Option<BorrowedFd<'_>> {
        if let Queue::Uring(queue) = &self.queue { Some(queue.fd()) } else { None }
    }

    pub(crate) fn ring_has_completions(&mut self) -> bool {
        if let Queue::Uring(queue) = &mut self.queue { queue.has_completions() } else { false }
    }

    fn check(&self, io: &Io) {
        let (offset, len) = match io {
            Io::Read { offset, buf } => (*offset, buf.len() as u64),
            Io::Write { offset, buf, .. } => {
                let align = self.medium.geometry.memory_align_bytes as usize;
                let address = buf.as_ptr().addr();
                assert!(address.is_multiple_of(align), "memory at {address:#x} is not aligned to {align}");
                (*offset, buf.len() as u64)
            }
            Io::Discard { offset, len } => (*offset, *len),
            Io::Flush => return,
        };
        let sector = u64::from(self.medium.geometry.sector_bytes);
        assert!(
            (offset | len) & (sector - 1) == 0 && len > 0,
            "operation at {offset} of {len} bytes is not aligned to {sector}"
        );
    }
}

impl Device for FileDevice {
    fn geometry(&self) -> Geometry {
        self.medium.geometry
    }

    fn room(&self) -> usize {
        QUEUE_ENTRIES - self.in_flight()
    }

    fn submit(&mut self, tag: u64, io: Io) {
        self.check(&io);
        assert!(self.room() > 0, "the device's queue is full");
        if let (Io::Discard { offset, len }, Some(trimmer)) = (&io, &mut self.trimmer) {
            return trimmer.submit(tag, *offset, *len);
        }
        match &mut self.queue {
            Queue::Uring(queue) => queue.submit(tag, io),
            Queue::Threads(queue) => queue.submit(tag, io),
        }
    }

    fn poll(&mut self, wait: Wait, done: &mut Vec<Completion>) -> io::Result<()> {
        match &mut self.queue {
            Queue::Uring(queue) => queue.poll(wait, done),
            Queue::Threads(queue) => queue.poll(wait, done),
        }?;
        if let Some(trimmer) = &mut self.trimmer {
            trimmer.poll(done);
        }
        Ok(())
    }

    fn in_flight(&self) -> usize {
        let trims = self.trimmer.as_ref().map_or(0, |trimmer| trimmer.in_flight);
        trims
            + match &self.queue {
                Queue::Uring(queue) => queue.in_flight(),
                Queue::Threads(queue) => queue.in_flight(),
            }
    }

    fn write_durable_now(&mut self, offset: u64, buf: &AlignedBuf) -> io::Result<()> {
        self.medium.check_write(offset, buf.len() as u64)?;
        self.medium.write_aligned(offset, buf, true)
    }

    fn waker(&self) -> Arc<dyn Waker> {
        match &self.queue {
            Queue::Uring(queue) => queue.waker(),
            Queue::Threads(queue) => queue.waker(),
        }
    }

    fn blocking(&self) -> Arc<dyn BlockingDevice> {
        Arc::clone(&self.medium) as Arc<dyn BlockingDevice>
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_first_sector_still_tells_the_unit() {
        assert_eq!([Ok(512), Err(Errno::IO), Err(Errno::INVAL)].map(unit_after_probe), [512, 512, 4096]);
    }
}
