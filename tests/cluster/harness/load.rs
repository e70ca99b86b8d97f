//! A load that checks all answers. It reads and writes whole blocks at random over NBD, always with the same
//! number of requests in flight. The content of a block follows from its number and the number of times it
//! was written. Each read is compared with this content, and so is every block at the end. There is never
//! more than one request for a block in flight, so the right content is always known.

use super::nbd::{Command, Nbd};
use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};

pub const BLOCK_LEN: usize = 4096;
/// Requests in flight.
pub const DEPTH: usize = 16;
/// One request of this many is a flush. A third of the others are reads.
const FLUSH_EVERY: u64 = 64;
/// Time after which a request counts as lost. It is longer than any outage in these tests.
const PATIENCE: Duration = Duration::from_secs(90);

/// The expected content of a disk's blocks.
#[derive(Clone, Debug)]
pub struct Blocks {
    /// Number of answered writes per block. 0 means never written, and reads as zeros.
    written: Vec<u32>,
    /// Blocks whose latest write was not answered. They may have the old or the new content.
    open: Vec<usize>,
    /// Bytes from one block to the next.
    stride: usize,
}

/// Fills `into` with the content of a block that was written `times` times.
fn fill(block: usize, times: u32, into: &mut [u8]) {
    if times == 0 {
        return into.fill(0);
    }
    // splitmix64, with a seed that is different for each block and each number of writes.
    let mut state = (block as u64) << 32 | u64::from(times);
    for word in into.as_chunks_mut::<8>().0.iter_mut() {
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        word.copy_from_slice(&(z ^ (z >> 31)).to_le_bytes());
    }
}

fn holds(data: &[u8], block: usize, times: u32) -> bool {
    let mut expected = [0; BLOCK_LEN];
    fill(block, times, &mut expected);
    data == expected
}

impl Blocks {
    /// The blocks of a new disk.
    pub fn zeros(count: usize) -> Self {
        Blocks::spread(count, BLOCK_LEN)
    }

    /// Blocks of a new disk that are so many bytes apart.
    pub fn spread(count: usize, stride: usize) -> Self {
        Blocks { written: vec![0; count], open: Vec::new(), stride }
    }

    /// Reads and checks every block. For a block with an unanswered write, the content that is found becomes
    /// the expected one.
    #[track_caller]
    pub fn verify(&mut self, socket: &Path) {
        let mut nbd = Nbd::connect(socket).unwrap();
        nbd.set_patience(PATIENCE);
        let mut data = [0; BLOCK_LEN];
        let count = self.written.len();
        let mut asked = 0;
        for answered in 0..count {
            while asked < count.min(answered + DEPTH) {
                let offset = (asked * self.stride) as u64;
                nbd.send(asked as u64, Command::Read { offset, len: BLOCK_LEN as u32 }).unwrap();
                asked += 1;
            }
            let (block, error) = nbd.reply().unwrap();
            assert_eq!(error, 0, "block {block} cannot be read");
            nbd.data(&mut data).unwrap();
            self.check(block as usize, &data);
        }
    }

    #[track_caller]
    fn check(&mut self, block: usize, data: &[u8]) {
        let times = self.written[block];
        if self.open.contains(&block) && holds(data, block, times + 1) {
            self.written[block] += 1;
        } else if !holds(data, block, times) {
            let older = (0..times).rev().find(|times| holds(data, block, *times));
            panic!(
                "block {block} was written {times} times and holds {}",
                match older {
                    Some(older) => format!("what was written the {older}th time"),
                    None => format!("something else: {:02x?} …", &data[..16]),
                }
            );
        }
        self.open.retain(|open| *open != block);
    }
}

/// A running load. It stops when dropped.
pub struct Load {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<Ended>>,
}

struct Shared {
    stop: AtomicBool,
    /// Number of answered requests, including writes.
    answered: AtomicU64,
    writes: AtomicU64,
    /// The longest time without an answer.
    gap: Mutex<Gap>,
    longest_wait_us: AtomicU64,
    /// Pause after each answer.
    pause: Duration,
}

struct Gap {
    last: Instant,
    longest: Duration,
}

/// The result of a load.
pub struct Ended {
    /// The expected content of the disk.
    pub blocks: Blocks,
    /// Whether the connection was lost with requests in flight.
    pub is_cut_off: bool,
}

impl Load {
    /// Starts a load on blocks with the given content.
    pub fn start(socket: &Path, blocks: Blocks) -> Self {
        Load::paced(socket, blocks, Duration::ZERO)
    }

    /// The longest time for which a request has waited since the last call, even if others were answered meanwhile.
    pub fn longest_wait(&self) -> Duration {
        Duration::from_micros(self.shared.longest_wait_us.swap(0, Relaxed))
    }

    /// Starts a load with a pause after each answer, which leaves the processors to others.
    pub fn paced(socket: &Path, blocks: Blocks, pause: Duration) -> Self {
        let gap = Mutex::new(Gap { last: Instant::now(), longest: Duration::ZERO });
        let shared = Arc::new(Shared {
            stop: AtomicBool::new(false),
            answered: AtomicU64::new(0),
            writes: AtomicU64::new(0),
            gap,
            longest_wait_us: AtomicU64::new(0),
            pause,
        });
        let (own, socket) = (shared.clone(), socket.to_owned());
        let thread = std::thread::Builder::new().name("load".to_owned());
        let thread = thread.spawn(move || Worker::new(&own, socket, blocks).work()).unwrap();
        Load { shared, thread: Some(thread) }
    }

    /// Number of answered requests.
    pub fn answered(&self) -> u64 {
        self.shared.answered.load(Relaxed)
    }

    /// Number of answered writes.
    pub fn writes(&self) -> u64 {
        self.shared.writes.load(Relaxed)
    }

    /// The longest time without an answer since the last call, including the one that has not ended.
    pub fn longest_gap(&self) -> Duration {
        let mut gap = self.shared.gap.lock().unwrap();
        let longest = gap.longest.max(gap.last.elapsed());
        gap.longest = Duration::ZERO;
        longest
    }

    /// Waits until this many more requests are answered.
    #[track_caller]
    pub fn wait_for_answers(&self, more: u64, within: Duration) {
        let (begun, from) = (Instant::now(), self.answered());
        while self.answered() < from + more {
            assert!(
                begun.elapsed() < within,
                "{} answers within {within:?}, not {more}",
                self.answered() - from
            );
            assert!(self.thread.as_ref().is_some_and(|thread| !thread.is_finished()), "the load ended");
            sleep(Duration::from_millis(5));
        }
    }

    /// Waits for the requests in flight and ends the load. Panics if the load has met an error.
    #[track_caller]
    pub fn stop(mut self) -> Ended {
        self.shared.stop.store(true, Relaxed);
        self.thread.take().unwrap().join().expect("the load meets no error")
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.shared.stop.store(true, Relaxed);
    }
}

#[derive(Clone, Copy)]
enum Request {
    Read(usize),
    Write(usize),
    Flush,
}

struct Worker<'a> {
    shared: &'a Shared,
    socket: PathBuf,
    blocks: Blocks,
    /// Requests in flight, by cookie.
    under_way: Vec<Option<Request>>,
    is_busy: Vec<bool>,
    random: u64,
    sent: u64,
}

impl<'a> Worker<'a> {
    fn new(shared: &'a Shared, socket: PathBuf, blocks: Blocks) -> Self {
        let is_busy = vec![false; blocks.written.len()];
        Worker { shared, socket, blocks, under_way: vec![None; DEPTH], is_busy, random: 0x2545_f491, sent: 0 }
    }

    fn work(mut self) -> Ended {
        let is_cut_off = match self.run() {
            Ok(()) => false,
            Err(error) if is_end(&error) => true,
            Err(error) => panic!("{} gives no answer within {PATIENCE:?}: {error}", self.socket.display()),
        };
        for request in self.under_way.iter().flatten() {
            if let Request::Write(block) = request {
                self.blocks.open.push(*block);
            }
        }
        Ended { blocks: self.blocks, is_cut_off }
    }

    fn run(&mut self) -> io::Result<()> {
        let mut nbd = Nbd::connect(&self.socket)?;
        nbd.set_patience(PATIENCE);
        let mut free: VecDeque<usize> = (0..DEPTH).collect();
        let mut sent_at = [Instant::now(); DEPTH];
        let mut data = [0; BLOCK_LEN];
        loop {
            if !self.shared.stop.load(Relaxed) {
                while let Some(cookie) = free.pop_front() {
                    sent_at[cookie] = Instant::now();
                    self.send(&mut nbd, cookie)?;
                }
            }
            if free.len() == DEPTH {
                return Ok(());
            }
            let (cookie, error) = nbd.reply()?;
            let cookie = cookie as usize;
            let request = self.under_way[cookie].expect("a reply to what was asked");
            assert_eq!(error, 0, "an error reaches the client");
            if let Request::Read(block) = request {
                nbd.data(&mut data)?;
                self.blocks.check(block, &data);
            }
            self.shared.longest_wait_us.fetch_max(sent_at[cookie].elapsed().as_micros() as u64, Relaxed);
            self.answered(request);
            self.under_way[cookie] = None;
            free.push_back(cookie);
            sleep(self.shared.pause);
        }
    }

    fn send(&mut self, nbd: &mut Nbd, cookie: usize) -> io::Result<()> {
        self.sent += 1;
        if self.sent.is_multiple_of(FLUSH_EVERY) {
            self.under_way[cookie] = Some(Request::Flush);
            return nbd.send(cookie as u64, Command::Flush);
        }
        let block = loop {
            let block = self.random() as usize % self.is_busy.len();
            if !self.is_busy[block] {
                break block;
            }
        };
        self.is_busy[block] = true;
        let offset = (block * self.blocks.stride) as u64;
        if self.random().is_multiple_of(3) {
            self.under_way[cookie] = Some(Request::Read(block));
            return nbd.send(cookie as u64, Command::Read { offset, len: BLOCK_LEN as u32 });
        }
        self.under_way[cookie] = Some(Request::Write(block));
        let mut data = [0; BLOCK_LEN];
        fill(block, self.blocks.written[block] + 1, &mut data);
        nbd.send(cookie as u64, Command::Write { offset, data: &data })
    }

    fn answered(&mut self, request: Request) {
        match request {
            Request::Flush => {}
            Request::Read(block) => self.is_busy[block] = false,
            Request::Write(block) => {
                self.is_busy[block] = false;
                self.blocks.written[block] += 1;
                self.shared.writes.fetch_add(1, Relaxed);
            }
        }
        self.shared.answered.fetch_add(1, Relaxed);
        let mut gap = self.shared.gap.lock().unwrap();
        let now = Instant::now();
        gap.longest = gap.longest.max(now - gap.last);
        gap.last = now;
    }

    /// The next number of xorshift64.
    fn random(&mut self) -> u64 {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.random >> 11
    }
}

/// Whether the error means that the server has gone.
fn is_end(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), UnexpectedEof | ConnectionReset | BrokenPipe)
}
