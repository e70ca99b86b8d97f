//! Moves requests from the queues to the disk, and answers back. It has no socket and no clock.

use crate::vhost::config::Options;
use crate::vhost::memory::Ram;
use crate::vhost::request::{Request, Status};
use crate::vhost::ring::Ring;
use crate::{BlockDevice, IoError, Segment};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use std::collections::VecDeque;
use std::task::{Context, Poll};

/// Steps in progress for one disk, and their bytes. Further requests stay in their queues.
const STEPS_MAX: usize = 256;
pub const BYTES_MAX: u64 = 32 << 20;
/// Requests that were taken and not answered. Held ones keep only their list of buffers.
const OPEN_MAX: usize = 2048;
/// Requests that are taken before other tasks get the thread. One of them keeps the VM's lease.
const TURN_MAX: usize = 128;

/// The reason for which requests wait instead of failing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Hold {
    /// The storage is full.
    NoSpace,
    /// The storage returns other errors.
    Failed,
}

struct Job {
    queue: usize,
    head: u16,
    request: Request,
    /// It stays set during a retry.
    hold: Option<Hold>,
}

#[derive(Default)]
struct Slot {
    ring: Option<Ring>,
    /// It is being stopped, or the guest has damaged it.
    is_halted: bool,
    steps: usize,
}

type Outcome = (Job, Result<Vec<Segment>, IoError>);

pub struct Engine<'a, D> {
    disk: &'a D,
    options: &'a Options,
    slots: Vec<Slot>,
    /// The queue that was asked last.
    turn: usize,
    running: FuturesUnordered<BoxFuture<'a, Outcome>>,
    bytes: u64,
    /// Requests that wait for their next step.
    ready: VecDeque<Job>,
    held: Vec<Job>,
    /// Number of requests with each [`Hold`].
    holds: [usize; 2],
    /// The latest problem, for the log. The driver limits how often a guest gets a line there.
    pub problem: Option<String>,
}

impl<'a, D: BlockDevice> Engine<'a, D> {
    pub fn new(disk: &'a D, options: &'a Options) -> Self {
        Engine {
            disk,
            options,
            slots: Vec::new(),
            turn: 0,
            running: FuturesUnordered::new(),
            bytes: 0,
            ready: VecDeque::new(),
            held: Vec::new(),
            holds: [0; 2],
            problem: None,
        }
    }

    /// Serves a queue that was stopped.
    pub fn start(&mut self, queue: usize, ring: Result<Ring, virtio_queue::Error>) {
        self.slots.resize_with(self.slots.len().max(queue + 1), Slot::default);
        match ring {
            Ok(ring) => self.slots[queue].ring = Some(ring),
            Err(error) => self.damaged(queue, &error),
        }
    }

    fn damaged(&mut self, queue: usize, error: &virtio_queue::Error) {
        self.problem =
            Some(format!("queue {queue} is invalid, and stops until the guest resets the disk: {error}"));
        self.halt(queue);
    }

    /// Begins no further step for a queue.
    pub fn halt(&mut self, queue: usize) {
        let Some(slot) = self.slots.get_mut(queue) else { return };
        slot.is_halted = true;
        let mut stays = |job: &Job| {
            if let Some(hold) = job.hold.filter(|_| job.queue == queue) {
                self.holds[hold as usize] -= 1;
            }
            job.queue != queue
        };
        self.ready.retain(&mut stays);
        self.held.retain(stays);
    }

    pub fn is_drained(&self, queue: usize) -> bool {
        self.slots.get(queue).is_none_or(|slot| slot.steps == 0)
    }

    /// Stops a halted and drained queue. Returns the index at which it goes on, if it ever ran.
    pub fn stop(&mut self, queue: usize, ram: &Ram) -> Option<u16> {
        let mut ring = std::mem::take(self.slots.get_mut(queue)?).ring?;
        if let Err(error) = ring.put_back(ram) {
            self.problem = Some(format!("queue {queue} has lost requests: {error}"));
        }
        Some(ring.base())
    }

    pub fn hold(&self) -> Option<Hold> {
        [Hold::NoSpace, Hold::Failed].into_iter().find(|&hold| self.holds[hold as usize] > 0)
    }

    /// Tries the held requests again.
    pub fn retry(&mut self) {
        self.ready.extend(self.held.drain(..));
    }

    pub fn needs_interrupt(&mut self, queue: usize, ram: &Ram) -> bool {
        self.slots
            .get_mut(queue)
            .and_then(|slot| slot.ring.as_mut())
            .is_some_and(|ring| ring.needs_interrupt(ram))
    }

    /// Does a bounded amount of work, and wakes the task if there is more.
    pub fn poll(&mut self, cx: &mut Context<'_>, ram: &Ram, is_enabled: impl Fn(usize) -> bool) {
        while self.has_room()
            && let Some(job) = self.ready.pop_front()
        {
            self.launch(job, ram);
        }
        let has_taken_all = self.take(ram, is_enabled);
        while let Poll::Ready(Some(outcome)) = self.running.poll_next_unpin(cx) {
            self.finish(outcome, ram);
        }
        if (!has_taken_all && self.may_take()) || (!self.ready.is_empty() && self.has_room()) {
            cx.waker().wake_by_ref();
        }
    }

    /// Waits for the steps in progress, and answers none. They must not overtake those of the next frontend.
    pub async fn abandon(mut self) {
        while self.running.next().await.is_some() {}
    }

    fn has_room(&self) -> bool {
        self.running.len() < STEPS_MAX && self.bytes < BYTES_MAX
    }

    fn may_take(&self) -> bool {
        self.has_room() && self.running.len() + self.ready.len() + self.held.len() < OPEN_MAX
    }

    /// Takes requests from the queues in turns. Returns whether all queues are empty.
    fn take(&mut self, ram: &Ram, is_enabled: impl Fn(usize) -> bool) -> bool {
        let (mut empty, mut taken) = (0, 0);
        while empty < self.slots.len() {
            if taken == TURN_MAX || !self.may_take() {
                return false;
            }
            self.turn = (self.turn + 1) % self.slots.len();
            let (queue, slot) = (self.turn, &mut self.slots[self.turn]);
            let ring = slot.ring.as_mut().filter(|_| !slot.is_halted && is_enabled(queue));
            match ring.map_or(Ok(None), |ring| ring.take(ram)) {
                Ok(None) => empty += 1,
                Err(error) => self.damaged(queue, &error),
                Ok(Some(chain)) => {
                    (empty, taken) = (0, taken + 1);
                    let head = chain.head_index();
                    let (request, status) = Request::parse(chain, ram, self.disk.info(), self.options);
                    let job = Job { queue, head, request, hold: None };
                    match status {
                        Some(status) => self.answer(job, ram, status),
                        None => self.launch(job, ram),
                    }
                }
            }
        }
        true
    }

    fn launch(&mut self, mut job: Job, ram: &Ram) {
        let Ok(step) = job.request.step(ram, self.options) else {
            self.set_hold(&mut job, None);
            return self.answer(job, ram, Status::Failed);
        };
        self.bytes += job.request.cost();
        self.slots[job.queue].steps += 1;
        let disk = self.disk;
        self.running.push(Box::pin(async move {
            let result = step.run(disk).await;
            (job, result)
        }));
    }

    fn finish(&mut self, (mut job, result): Outcome, ram: &Ram) {
        self.bytes -= job.request.cost();
        self.slots[job.queue].steps -= 1;
        let hold = match result {
            Err(IoError::NoSpace) => Some(Hold::NoSpace),
            Err(IoError::Failed(_)) if self.options.holds_failures => Some(Hold::Failed),
            _ => None,
        };
        let status = match result.map(|segments| job.request.advance(ram, segments)) {
            Ok(Ok(is_done)) => is_done.then_some(Status::Ok),
            Ok(Err(bad)) => Some(bad.into()),
            Err(error) => {
                let what = if hold.is_some() { "the guest waits for its disk" } else { "a request failed" };
                self.problem = Some(format!("{what}: {error}"));
                hold.is_none().then_some(Status::Failed)
            }
        };
        let is_halted = self.slots[job.queue].is_halted;
        self.set_hold(&mut job, hold.filter(|_| !is_halted));
        match status {
            Some(status) => self.answer(job, ram, status),
            // It stays open, and is put back.
            None if is_halted => {}
            None if hold.is_some() => self.held.push(job),
            None => self.ready.push_back(job),
        }
    }

    fn set_hold(&mut self, job: &mut Job, hold: Option<Hold>) {
        if let Some(old) = std::mem::replace(&mut job.hold, hold) {
            self.holds[old as usize] -= 1;
        }
        if let Some(new) = hold {
            self.holds[new as usize] += 1;
        }
    }

    fn answer(&mut self, job: Job, ram: &Ram, status: Status) {
        let ring = self.slots[job.queue].ring.as_mut().expect("a queue stops after its last step");
        if let Err(error) = ring.answer(ram, job.head, job.request.answer(ram, status)) {
            self.damaged(job.queue, &error);
        }
    }
}
