//! A monitor on disk: the records of its log and its newest checkpoint. The calls block; `writer` runs them
//! on a thread.
//!
//! ```text
//! DIR/lock            locked while a process runs this monitor
//! DIR/reserve*        empty; holds space for the time when the file system is full
//! DIR/log.N           the monitor's identity, its log when the file was started, then one frame per flush
//! DIR/checkpoint.N    the state at one slot; the newest frame with a checkpoint refers to it, with its checksum
//! DIR/maps.N          a part of the OSD map history, from epoch N on; the checkpoint refers to it, with its checksum
//! ```
//!
//! Each flush writes one frame and then makes it durable. A power failure therefore leaves complete frames
//! and at most one incomplete frame at the end. An invalid frame followed by a valid one was durable once.
//! The monitor may have made promises based on it, so it refuses to start. After the first failed write or
//! flush nothing more is written, because the kernel does not report which data a failed flush lost.

mod checkpoint;
mod format;
mod reserve;
mod writer;

#[cfg(test)]
mod tests;

pub use format::MonIdentity;
pub(super) use writer::{Done, Durable, Writer};

use crate::monitor::Checkpoint;
use cairn_paxos::{Command, DurableState, Payload, Proposal, Record, Request};
use cairn_types::Level;
use checkpoint::Checkpoints;
use format::{Base, Batch, CheckpointRef, FORM, LOG_HEADER_LEN, LOG_MAGIC};
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use thiserror::Error;

/// Bytes of frames after which a new log file is started, provided they also exceed twice the size of the
/// log's base. Rewriting the base then costs less than what was written since.
const ROTATE_AFTER_BYTES: u64 = 16 << 20;

/// The reason a monitor's storage cannot be used.
#[derive(Debug, Error)]
pub enum StorageError {
    /// An operation on a file failed.
    #[error("cannot {doing} {}: {source}", path.display())]
    Io {
        /// The failed operation.
        doing: &'static str,
        /// File or directory it was applied to.
        path: PathBuf,
        /// Error from the operating system.
        source: io::Error,
    },
    /// The directory does not contain a monitor.
    #[error("there is no monitor in {}: create it first", dir.display())]
    Missing {
        /// The data directory.
        dir: PathBuf,
    },
    /// The directory already contains a monitor.
    #[error("{} has a monitor already", dir.display())]
    Exists {
        /// The data directory.
        dir: PathBuf,
    },
    /// Another process is running the monitor.
    #[error("another process runs the monitor in {}", dir.display())]
    InUse {
        /// The data directory.
        dir: PathBuf,
    },
    /// The file was written in another version of the encoding.
    #[error(
        "{} has form {found}, this program reads form {FORM}: run the release that wrote it, or remove this monitor from the cluster and \
         add a new one",
        path.display()
    )]
    Form {
        /// The log file.
        path: PathBuf,
        /// Version found in the file.
        found: u16,
    },
    /// A newer release has written the file.
    #[error(
        "a newer cairn has written {} at level {level}, but this one reads up to level {}: install the newer one again",
        path.display(),
        Level::NEWEST
    )]
    Level {
        /// The log or checkpoint file.
        path: PathBuf,
        /// Level found in the file.
        level: Level,
    },
    /// Data that was durable is damaged.
    #[error(
        "{} is damaged at byte {offset}: {what}. What this monitor promised is lost: remove it from the cluster and add \
         a new one",
        path.display()
    )]
    Damaged {
        /// The damaged file.
        path: PathBuf,
        /// Position of the damage in the file, in bytes.
        offset: u64,
        /// Kind of damage.
        what: Damage,
    },
    /// The log does not fit into a frame.
    #[error("the log of the monitor cannot be written down: {0}")]
    Encode(#[from] bincode::error::EncodeError),
}

/// Kind of damage found in a file.
#[derive(Debug, Error)]
pub enum Damage {
    /// The file does not start like a log file.
    #[error("it does not begin as a monitor's log")]
    Start,
    /// A frame has a wrong checksum or length, and valid frames follow it.
    #[error("a record is broken, and whole ones follow it")]
    Frame,
    /// A frame has the right checksum but cannot be decoded.
    #[error("a record cannot be read: {0}")]
    Body(#[from] bincode::error::DecodeError),
    /// A frame is missing.
    #[error("record {expected} is missing")]
    Sequence {
        /// Sequence number of the missing frame.
        expected: u64,
    },
    /// A checkpoint file is damaged.
    #[error("the checkpoint's length or checksum is wrong")]
    Checkpoint,
}

/// A file that can be appended to and flushed. Tests replace it.
trait LogFile: Send {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()>;
    fn sync(&mut self) -> io::Result<()>;
}

impl LogFile for File {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        reserve::extend_log(self);
        self.write_all(bytes)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.sync_data()
    }
}

/// The files of a monitor, open for writing.
pub(super) struct Storage {
    dir: PathBuf,
    /// Holds the lock on the directory.
    _lock: File,
    identity: MonIdentity,
    file: Box<dyn LogFile>,
    number: u64,
    /// Sequence number of the next frame.
    sequence: u64,
    /// Bytes of the header and the first frame. `bytes` counts all other frames.
    base_bytes: u64,
    bytes: u64,
    log: DurableState,
    checkpoint: Option<CheckpointRef>,
    checkpoints: Checkpoints,
    failed: bool,
}

/// A monitor as read from disk.
pub(super) struct Opened {
    pub storage: Storage,
    pub identity: MonIdentity,
    pub log: DurableState,
    pub checkpoint: Option<Checkpoint>,
}

fn io_error<'a>(doing: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> StorageError + 'a {
    move |source| StorageError::Io { doing, path: path.to_owned(), source }
}

fn log_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("log.{number}"))
}

/// Locks the directory, so that no two processes run the same monitor.
fn lock(dir: &Path) -> Result<File, StorageError> {
    let path = dir.join("lock");
    let mut options = OpenOptions::new();
    let file = options.create(true).truncate(false).write(true).open(&path);
    let file = file.map_err(io_error("open", &path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(StorageError::InUse { dir: dir.to_owned() }),
        Err(TryLockError::Error(source)) => Err(io_error("lock", &path)(source)),
    }
}

fn sync_dir(dir: &Path) -> Result<(), StorageError> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(io_error("make durable", dir))
}

/// Creates a file with this content. The file is durable and complete, or does not exist.
fn write_whole(dir: &Path, path: &Path, bytes: &[u8]) -> Result<File, StorageError> {
    reserve::before_write(dir, bytes.len());
    let temporary = path.with_extension("new");
    let mut file = File::create(&temporary).map_err(io_error("create", &temporary))?;
    file.write_all(bytes).map_err(io_error("write", &temporary))?;
    file.sync_all().map_err(io_error("make durable", &temporary))?;
    fs::rename(&temporary, path).map_err(io_error("create", path))?;
    sync_dir(dir)?;
    Ok(file)
}

/// Returns the numbers N of all files named `PREFIX.N`, in ascending order.
fn numbers(dir: &Path, prefix: &str) -> Result<Vec<u64>, StorageError> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).map_err(io_error("read", dir))? {
        let name = entry.map_err(io_error("read", dir))?.file_name();
        let number: Option<u64> =
            name.to_str().and_then(|name| name.strip_prefix(prefix)?.strip_prefix('.')?.parse().ok());
        found.extend(number);
    }
    found.sort_unstable();
    Ok(found)
}

/// The contents of a log file.
struct Contents {
    base: Base,
    log: DurableState,
    checkpoint: Option<CheckpointRef>,
    /// Sequence number of the next frame.
    sequence: u64,
    /// Length of the file header and the first frame, in bytes.
    base_len: usize,
    /// Length of the valid part, in bytes. The rest was never durable.
    len: usize,
}

fn read_log(path: &Path, bytes: &[u8]) -> Result<Contents, StorageError> {
    let damaged =
        |offset: usize, what| StorageError::Damaged { path: path.to_owned(), offset: offset as u64, what };
    let start = bytes.strip_prefix(&LOG_MAGIC).and_then(|rest| rest.first_chunk());
    let form = u16::from_le_bytes(*start.ok_or_else(|| damaged(0, Damage::Start))?);
    if form != FORM {
        return Err(StorageError::Form { path: path.to_owned(), found: form });
    }
    let mut at = LOG_HEADER_LEN;
    let Some((0, body)) = format::frame(&bytes[at..]) else { return Err(damaged(at, Damage::Start)) };
    let base: Base = format::read(body).map_err(|error| damaged(at, error.into()))?;
    at += format::FRAME_HEADER_LEN + body.len();
    let mut contents = Contents {
        log: base.log.clone(),
        checkpoint: base.checkpoint,
        base,
        sequence: 1,
        base_len: at,
        len: at,
    };
    while let Some((sequence, body)) = format::frame(&bytes[at..]) {
        if sequence != contents.sequence {
            return Err(damaged(at, Damage::Sequence { expected: contents.sequence }));
        }
        let batch: Batch = format::read(body).map_err(|error| damaged(at, error.into()))?;
        batch.records.iter().for_each(|record| contents.log.absorb(record));
        contents.checkpoint = batch.checkpoint.or(contents.checkpoint);
        contents.sequence += 1;
        at += format::FRAME_HEADER_LEN + body.len();
    }
    if format::frame_anywhere(&bytes[at..], contents.sequence) {
        return Err(damaged(at, Damage::Frame));
    }
    contents.len = at;
    for accepted in contents.log.accepted.values() {
        if let Command::Proposal(Proposal { request: Request::App(entry), .. }) = &accepted.command {
            check_level(path, entry.as_slice())?;
        }
    }
    Ok(contents)
}

/// Rejects an entry or state of a newer release, before anything is written and before it is taken for damage.
fn check_level(path: &Path, payload: &[u8]) -> Result<(), StorageError> {
    match crate::monitor::level_of_payload(payload) {
        level if level > Level::NEWEST => Err(StorageError::Level { path: path.to_owned(), level }),
        _ => Ok(()),
    }
}

fn first_bytes(base: &Base) -> Result<Vec<u8>, StorageError> {
    let mut bytes = LOG_MAGIC.to_vec();
    bytes.extend(FORM.to_le_bytes());
    format::put_frame(0, base, &mut bytes)?;
    Ok(bytes)
}

impl Storage {
    /// Creates the files of a new monitor.
    pub fn create(
        dir: &Path,
        identity: MonIdentity,
        log: DurableState,
        checkpoint: Option<&Checkpoint>,
    ) -> Result<(), StorageError> {
        fs::create_dir_all(dir).map_err(io_error("create", dir))?;
        let _lock = lock(dir)?;
        if !numbers(dir, "log")?.is_empty() {
            return Err(StorageError::Exists { dir: dir.to_owned() });
        }
        let checkpoint = checkpoint.map(|checkpoint| Checkpoints::new(dir).write(checkpoint)).transpose()?;
        // Write the log last: a directory without a log counts as empty.
        write_whole(dir, &log_path(dir, 1), &first_bytes(&Base { identity, log, checkpoint })?)?;
        Ok(())
    }

    /// Reads a monitor and opens it for writing.
    pub fn open(dir: &Path) -> Result<Opened, StorageError> {
        let missing = || StorageError::Missing { dir: dir.to_owned() };
        if !dir.is_dir() {
            return Err(missing());
        }
        let lock = lock(dir)?;
        let number = numbers(dir, "log")?.pop().ok_or_else(missing)?;
        let path = log_path(dir, number);
        let bytes = fs::read(&path).map_err(io_error("read", &path))?;
        let Contents { base, log, checkpoint, sequence, base_len, len } = read_log(&path, &bytes)?;
        let (checkpoints, state) = Checkpoints::open(dir, checkpoint)?;
        let mut file = OpenOptions::new().write(true).open(&path).map_err(io_error("open", &path))?;
        if len < bytes.len() {
            tracing::info!(path = %path.display(), torn_bytes = bytes.len() - len, "the last flush was cut short");
            file.set_len(len as u64).map_err(io_error("shorten", &path))?;
            file.sync_all().map_err(io_error("make durable", &path))?;
        }
        file.seek(SeekFrom::End(0)).map_err(io_error("write", &path))?;
        let storage = Storage {
            dir: dir.to_owned(),
            _lock: lock,
            identity: base.identity.clone(),
            file: Box::new(file),
            number,
            sequence,
            base_bytes: base_len as u64,
            bytes: (len - base_len) as u64,
            log: log.clone(),
            checkpoint,
            checkpoints,
            failed: false,
        };
        storage.remove_others("checkpoint", |number| checkpoint.map(|known| known.number) != Some(number));
        storage.remove_old();
        storage.checkpoints.remove_old_maps();
        Ok(Opened { storage, identity: base.identity, log, checkpoint: state })
    }

    /// Removes files that newer ones have replaced. Newer checkpoints stay, because one may be about to take
    /// effect.
    fn remove_old(&self) {
        let current = self.checkpoint.map_or(0, |checkpoint| checkpoint.number);
        self.remove_others("log", |number| number < self.number);
        self.remove_others("checkpoint", |number| number < current);
    }

    /// Removes the files `PREFIX.N` for which `is_old` is true. A failure is harmless: the next start removes
    /// them.
    fn remove_others(&self, prefix: &str, is_old: impl Fn(u64) -> bool) {
        for number in
            numbers(&self.dir, prefix).unwrap_or_default().into_iter().filter(|number| is_old(*number))
        {
            let path = self.dir.join(format!("{prefix}.{number}"));
            if let Err(error) = fs::remove_file(&path) {
                tracing::warn!(path = %path.display(), %error, "an old file of the monitor stays");
            }
        }
    }

    /// Makes records and checkpoint durable in one atomic step. `saved` is a checkpoint whose file is already
    /// durable. It takes effect unless there is a newer one.
    fn append(
        &mut self,
        records: Vec<Record>,
        checkpoint: Option<&Checkpoint>,
        saved: Option<CheckpointRef>,
    ) -> Result<(), StorageError> {
        let path = log_path(&self.dir, self.number);
        if self.failed {
            let source = io::Error::other("an earlier write failed");
            return Err(StorageError::Io { doing: "write", path, source });
        }
        // Stays set until the whole append has succeeded.
        self.failed = true;
        let replaced = self.checkpoint;
        let written = checkpoint.map(|new| self.checkpoints.write(new)).transpose()?;
        let newest = written.into_iter().chain(replaced).map(|known| known.slot).max();
        let written = written.or(saved.filter(|saved| newest.is_none_or(|newest| saved.slot > newest)));
        let records: Vec<Record> =
            records.into_iter().map(|record| without_state(record, checkpoint)).collect();
        let batch = Batch { records, checkpoint: written };
        let mut bytes = Vec::new();
        format::put_frame(self.sequence, &batch, &mut bytes)?;
        reserve::before_write(&self.dir, bytes.len());
        self.file.append(&bytes).map_err(io_error("write", &path))?;
        self.file.sync().map_err(io_error("make durable", &path))?;
        self.sequence += 1;
        self.bytes += bytes.len() as u64;
        batch.records.iter().for_each(|record| self.log.absorb(record));
        self.checkpoint = written.or(replaced);
        if self.bytes > ROTATE_AFTER_BYTES.max(2 * self.base_bytes) {
            self.rotate()?;
        } else if written.is_some() {
            self.remove_old();
        }
        self.failed = false;
        Ok(())
    }

    /// Starts a new log file.
    fn rotate(&mut self) -> Result<(), StorageError> {
        let (identity, log) = (self.identity.clone(), self.log.clone());
        let bytes = first_bytes(&Base { identity, log, checkpoint: self.checkpoint })?;
        let file = write_whole(&self.dir, &log_path(&self.dir, self.number + 1), &bytes)?;
        self.file = Box::new(file);
        self.number += 1;
        (self.sequence, self.base_bytes, self.bytes) = (1, bytes.len() as u64, 0);
        self.remove_old();
        Ok(())
    }
}

/// Removes the state from an install record if the checkpoint of the same batch contains it.
fn without_state(record: Record, checkpoint: Option<&Checkpoint>) -> Record {
    match record {
        Record::Install { ledger, .. }
            if checkpoint.is_some_and(|checkpoint| checkpoint.slot >= ledger.slot) =>
        {
            Record::Install { ledger, state: Payload::from(&[][..]) }
        }
        other => other,
    }
}
