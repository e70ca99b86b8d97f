//! A load on the store with a fixed number of requests in flight: each completion starts the next request.
//!
//! Unlike the clients' generator (`cairn_client::bench`), this one has no tasks.
//! The next request is made in the completion of the one before, on the store's own thread. An OSD whose
//! shard owns its store does the same. Waking another thread for each request would take 25-30 µs on the
//! virtual machine that the published figures come from, a large part of the latency at depth 1. The store
//! handles these requests like any others. The CPU time includes that of the generator: a clock, a histogram
//! and the object's name.

use anyhow::{Context, anyhow, bail};
use bytes::Bytes;
use cairn_store::device::AlignedBuf;
use cairn_store::device::sim::SplitMix64;
use cairn_store::{Edit, Op, ReadRequest, Store, Transaction};
use cairn_types::{ObjectId, ObjectKey, PgId, PoolId, SnapId};
use hdrhistogram::Histogram;
use rustix::time::{ClockId, clock_gettime};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Size of an object, as in an RBD image.
pub const OBJECT_BYTES: u64 = 4 << 20;
/// Size of a small write or read. All offsets are multiples of it.
pub const SMALL_BYTES: u64 = 4 << 10;
/// The pool of all objects that the benchmark creates. Real pools are numbered from 1.
pub const POOL: PoolId = PoolId(-1);
/// Number of collections in the pool. An OSD has some hundred.
pub const GROUPS: u32 = 32;
/// Longest latency that can be recorded, in nanoseconds.
const LATENCY_NS_MAX: u64 = 60_000_000_000;

/// A request to the store.
pub enum Request {
    /// A transaction, and the bytes of payload that it counts for.
    Write(u64, Transaction),
    /// A read, which must return all the bytes it asks for.
    Read(ReadRequest),
}

/// The result of a run.
pub struct Outcome {
    pub ops: u64,
    /// Bytes of payload.
    pub bytes: u64,
    pub elapsed: Duration,
    /// CPU time of all threads of the process, in kernel and user mode.
    pub cpu: Duration,
    /// Latencies in nanoseconds.
    pub latency: Histogram<u64>,
}

/// Object `number` of a kind, with a name like that of an image's data object.
pub fn object(kind: &str, number: u64) -> (PgId, ObjectKey) {
    let hash = SplitMix64::new(number).next_u64() as u32;
    let object = ObjectId {
        pool: POOL,
        hash,
        namespace: String::new(),
        key: String::new(),
        name: format!("rbd_data.{kind}.{number:016x}"),
        snap: SnapId::HEAD,
    };
    (PgId { pool: POOL, seed: hash % GROUPS }, object.into())
}

/// Random bytes to write. Data that compresses or repeats might not all reach the disk.
pub struct Content(Bytes);

impl Content {
    /// Random bytes of twice an object's size, aligned so that the device can use them without a copy, as
    /// with fio.
    pub fn new(rng: &mut SplitMix64) -> Self {
        let mut content = AlignedBuf::new(2 * OBJECT_BYTES as usize);
        content
            .as_chunks_mut::<8>()
            .0
            .iter_mut()
            .for_each(|word| word.copy_from_slice(&rng.next_u64().to_le_bytes()));
        Content(Bytes::from_owner(content))
    }

    /// A random part, not copied. `len` is at most an object's size.
    pub fn some(&self, len: u64, rng: &mut SplitMix64) -> Bytes {
        let from = rng.below(OBJECT_BYTES / SMALL_BYTES) * SMALL_BYTES;
        self.0.slice(from as usize..(from + len) as usize)
    }

    /// A request to write a random part.
    pub fn write(
        &self,
        (pg, object): &(PgId, ObjectKey),
        offset: u64,
        len: u64,
        rng: &mut SplitMix64,
    ) -> Request {
        let data = self.some(len, rng);
        let write = Op::edit(*pg, object.clone(), Edit::Write { offset, data, checksums: None });
        Request::Write(len, Transaction { ops: vec![write] })
    }
}

type Source = Box<dyn FnMut() -> Option<Request> + Send>;

struct Load {
    store: Store,
    running: Mutex<Running>,
    /// Signals that no request is in flight.
    finished: Condvar,
}

struct Running {
    source: Source,
    in_flight: usize,
    ops: u64,
    bytes: u64,
    latency: Histogram<u64>,
    error: Option<anyhow::Error>,
}

/// Makes requests until `source` has no more, with `depth` in flight, and waits for the end.
///
/// # Errors
/// Returns the error of the first request that failed, after the requests in flight have ended.
pub fn run(
    store: &Store,
    depth: usize,
    source: impl FnMut() -> Option<Request> + Send + 'static,
) -> anyhow::Result<Outcome> {
    let latency = Histogram::new_with_bounds(1, LATENCY_NS_MAX, 3)?;
    let running = Running { source: Box::new(source), in_flight: 0, ops: 0, bytes: 0, latency, error: None };
    let load =
        Arc::new(Load { store: store.clone(), running: Mutex::new(running), finished: Condvar::new() });
    let (start, cpu) = (Instant::now(), cpu_time());
    for _ in 0..depth {
        let next = {
            let mut running = load.lock();
            let next = if running.error.is_none() { (running.source)() } else { None };
            running.in_flight += usize::from(next.is_some());
            next
        };
        match next {
            Some(request) => load.start(request),
            None => break,
        }
    }
    let mut running = load.lock();
    while running.in_flight > 0 {
        running = load.finished.wait(running).unwrap_or_else(PoisonError::into_inner);
    }
    let (elapsed, cpu) = (start.elapsed(), cpu_time().saturating_sub(cpu));
    match running.error.take() {
        Some(error) => Err(error),
        None => Ok(Outcome {
            ops: running.ops,
            bytes: running.bytes,
            elapsed,
            cpu,
            latency: running.latency.clone(),
        }),
    }
}

impl Load {
    fn lock(&self) -> MutexGuard<'_, Running> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts a request, which is already counted as in flight.
    fn start(self: &Arc<Self>, request: Request) {
        let (load, begin) = (Arc::clone(self), Instant::now());
        let taken = match request {
            Request::Write(bytes, transaction) => self.store.submit(transaction, move |result| {
                load.ended(begin, result.map(|()| bytes).map_err(anyhow::Error::from));
            }),
            Request::Read(request) => {
                let wanted = request.len;
                self.store.read(request, move |result| {
                    let result =
                        result.map_err(anyhow::Error::from).and_then(|read| match read.data.len() as u64 {
                            len if len == wanted => Ok(len),
                            len => bail!("a read of {wanted} bytes gave {len}"),
                        });
                    load.ended(begin, result);
                })
            }
        };
        if let Err(error) = taken {
            self.ended(begin, Err(error.into()));
        }
    }

    fn ended(self: &Arc<Self>, begin: Instant, result: anyhow::Result<u64>) {
        let latency_ns = begin.elapsed().as_nanos() as u64;
        let mut running = self.lock();
        match result {
            Ok(bytes) => {
                running.ops += 1;
                running.bytes += bytes;
                running.latency.saturating_record(latency_ns);
            }
            Err(error) => running.error = running.error.take().or(Some(error)),
        }
        let next = if running.error.is_none() { (running.source)() } else { None };
        match next {
            Some(request) => {
                drop(running);
                self.start(request);
            }
            None => {
                running.in_flight -= 1;
                if running.in_flight == 0 {
                    self.finished.notify_all();
                }
            }
        }
    }
}

/// Requests a checkpoint and waits for it. All data is then in its place and the index is up to date, so that
/// a run does not leave work for the next one.
pub fn settle(store: &Store) -> anyhow::Result<()> {
    store.request_checkpoint()?;
    while store.is_checkpointing()? {
        std::thread::sleep(Duration::from_millis(5));
    }
    Ok(())
}

/// CPU time of the process with all its threads, including io_uring's workers.
fn cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Bytes that the process has written to disks, for data, log and index together.
pub fn written_bytes() -> anyhow::Result<u64> {
    let [bytes] = numbers_in("/proc/self/io", ["write_bytes:"])?;
    Ok(bytes)
}

/// Reads numbers from a file in `/proc` whose lines begin with names. All are from the same moment.
pub fn numbers_in<const N: usize>(path: &str, names: [&str; N]) -> anyhow::Result<[u64; N]> {
    let text = std::fs::read_to_string(path).with_context(|| format!("cannot read {path}"))?;
    let mut numbers = [0; N];
    for (number, name) in numbers.iter_mut().zip(names) {
        let line = text.lines().find_map(|line| line.strip_prefix(name));
        let found = line.and_then(|rest| rest.split_whitespace().next()?.parse().ok());
        *number = found.ok_or_else(|| anyhow!("{path} has no line {name}"))?;
    }
    Ok(numbers)
}

/// Creates the collections, after removing any that an interrupted run has left.
pub fn make_groups(store: &Store) -> anyhow::Result<()> {
    remove_groups(store)?;
    let ops = (0..GROUPS).map(|seed| Op::CreateCollection(PgId { pool: POOL, seed })).collect();
    Ok(store.commit(Transaction { ops })?)
}

/// Removes everything that the benchmark created.
pub fn remove_groups(store: &Store) -> anyhow::Result<()> {
    const AT_ONCE: usize = 64;
    for pg in store.collections()?.into_iter().filter(|pg| pg.pool == POOL) {
        let mut after = None;
        loop {
            let objects = store.list(pg, after.as_ref(), AT_ONCE)?;
            let Some(last) = objects.last() else { break };
            // Continue from here. From the start, the list would skip removed names one by one until the next
            // checkpoint.
            after = Some(last.clone());
            let ops = objects.into_iter().map(|object| Op::edit(pg, object.into(), Edit::Remove)).collect();
            store.commit(Transaction { ops })?;
        }
        store.commit(Transaction { ops: vec![Op::RemoveCollection(pg)] })?;
    }
    Ok(())
}
