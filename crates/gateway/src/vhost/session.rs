//! One frontend: a single task polls its socket, its queues and the disk.

mod control;

use crate::BlockDevice;
use crate::vhost::arrivals::Arrivals;
use crate::vhost::config::Options;
use crate::vhost::engine::{Engine, Hold};
use crate::vhost::inflight::Record;
use crate::vhost::memory::Memory;
use crate::vhost::message::{CONFIG_CHANGE, FrontendError, Message, REPLY, code, send};
use crate::vhost::ring::{Layout, Ring};
use std::fs::File;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::unix::AsyncFd;
use tokio::net::UnixStream;
use tokio::sync::watch;
use virtio_bindings::virtio_ring::VIRTIO_RING_F_EVENT_IDX;
use vm_memory::MmapRegion;

/// Interval at which held requests are retried, and the size of the disk is checked.
pub const TICK: Duration = Duration::from_secs(1);
/// Ticks between two problems in the log.
const QUIET_TICKS: u32 = 60;

/// Features of vhost among those of virtio.
pub const LOG_ALL: u64 = 1 << 26;
pub const PROTOCOL_FEATURES: u64 = 1 << 30;

#[derive(Default)]
struct Queue {
    layout: Layout,
    /// The guest's notifications. The frontend starts the queue by sending it.
    kick: Option<AsyncFd<File>>,
    arrivals: Option<Arrivals>,
    /// Interrupts for the guest.
    call: Option<File>,
    is_enabled: bool,
    /// The engine has it.
    is_running: bool,
}

impl Queue {
    fn interrupt(&self) {
        if let Some(call) = &self.call {
            // It fails only if an interrupt is pending, or the frontend is gone.
            let _ = rustix::io::write(call, &1_u64.to_ne_bytes());
        }
    }
}

pub struct Session<'a, D> {
    disk: &'a D,
    options: &'a Options,
    engine: Engine<'a, D>,
    socket: UnixStream,
    incoming: Message,
    /// Socket for requests to the frontend.
    channel: Option<File>,
    features: u64,
    memory: Memory,
    records: Option<Arc<MmapRegion>>,
    queues: Vec<Queue>,
    /// The queue for whose stop the frontend waits.
    stopping: Option<usize>,
    is_closing: bool,
    /// Whether a queue has ever run. Before that, a guest may be on its way here, and would miss a new size.
    has_run: bool,
    /// The size that the frontend has read, and the last one of which it was notified.
    shown_bytes: Option<u64>,
    announced_bytes: Option<u64>,
    has_recent_message: bool,
    quiet_ticks: u32,
    holds: &'a watch::Sender<Option<Hold>>,
}

impl<'a, D: BlockDevice> Session<'a, D> {
    pub fn new(
        socket: UnixStream,
        disk: &'a D,
        options: &'a Options,
        holds: &'a watch::Sender<Option<Hold>>,
    ) -> Self {
        Session {
            disk,
            options,
            engine: Engine::new(disk, options),
            socket,
            incoming: Message::default(),
            channel: None,
            features: 0,
            memory: Memory::default(),
            records: None,
            queues: Vec::new(),
            stopping: None,
            is_closing: false,
            has_run: false,
            shown_bytes: None,
            announced_bytes: None,
            has_recent_message: false,
            quiet_ticks: 0,
            holds,
        }
    }

    /// Serves until the frontend is gone, or until the queues have stopped after [`Session::close`].
    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), FrontendError>> {
        let hold = self.engine.hold();
        self.poll_queues(cx)?;
        if self.is_closing {
            if !(0..self.queues.len()).all(|queue| self.engine.is_drained(queue)) {
                return Poll::Pending;
            }
            (0..self.queues.len()).for_each(|queue| self.stop(queue));
            return Poll::Ready(Ok(()));
        }
        if let Some(queue) = self.stopping.take_if(|queue| self.engine.is_drained(*queue)) {
            self.stop(queue);
            let state = [queue as u32, self.queues[queue].layout.base.into()].map(u32::to_ne_bytes);
            send(&self.socket, code::GET_VRING_BASE, REPLY, state.as_flattened(), None)?;
        }
        if self.stopping.is_none()
            && let Poll::Ready(message) = self.incoming.poll_receive(cx, &self.socket)?
        {
            let Some(message) = message else { return Poll::Ready(Ok(())) };
            self.has_recent_message = true;
            self.handle(message)?;
            self.start_queues()?;
            // The message may begin a migration, whose destination takes the size for known.
            self.announce_size();
            cx.waker().wake_by_ref();
        }
        if self.engine.hold() != hold {
            self.holds.send_replace(self.engine.hold());
        }
        Poll::Pending
    }

    fn poll_queues(&mut self, cx: &mut Context<'_>) -> Result<(), FrontendError> {
        for kick in self.queues.iter().filter_map(|queue| queue.kick.as_ref()) {
            // Each write to an eventfd is a new edge for epoll, so the system call to read it is saved.
            while let Poll::Ready(mut kicked) = kick.poll_read_ready(cx)? {
                if kicked.ready().is_read_closed() {
                    return Err(FrontendError::Malformed(code::SET_VRING_KICK));
                }
                kicked.clear_ready();
            }
        }
        self.queues.iter_mut().flat_map(|queue| &mut queue.arrivals).for_each(|arrivals| arrivals.watch(cx));
        let (ram, are_all_enabled) = (&self.memory.ram, self.features & PROTOCOL_FEATURES == 0);
        self.engine.poll(cx, ram, |queue| are_all_enabled || self.queues[queue].is_enabled);
        for (index, queue) in self.queues.iter().enumerate() {
            if self.engine.needs_interrupt(index, ram) {
                queue.interrupt();
                cairn_net::polling::hand_over();
            }
        }
        Ok(())
    }

    fn start_queues(&mut self) -> Result<(), FrontendError> {
        // If a device starts during a migration, QEMU sends the log after the queues.
        if self.features & LOG_ALL != 0 && self.memory.log.get().is_none() {
            return Ok(());
        }
        for (index, queue) in self.queues.iter_mut().enumerate() {
            if queue.kick.is_some() && !queue.is_running {
                let record = match &self.records {
                    Some(all) => Record::find(all, index).ok_or(FrontendError::ForeignRecord)?,
                    None => Record::private()?,
                };
                queue.layout.has_event_index = self.features & (1 << VIRTIO_RING_F_EVENT_IDX) != 0;
                self.engine.start(index, Ring::start(queue.layout, record, &self.memory.ram));
                let [_, _, available] = queue.layout.addresses;
                queue.arrivals = available.and_then(|ring| Arrivals::of(ring, &self.memory));
                (queue.is_running, self.has_run) = (true, true);
                // The last one of the former server may be lost.
                queue.interrupt();
            }
        }
        Ok(())
    }

    fn stop(&mut self, index: usize) {
        let queue = &mut self.queues[index];
        queue.layout.base = self.engine.stop(index, &self.memory.ram).unwrap_or(queue.layout.base);
        (queue.kick, queue.arrivals, queue.is_running) = (None, None, false);
        if !self.queues.iter().any(|queue| queue.is_running) {
            // QEMU frees it without a message.
            self.memory.log.set(None);
        }
    }

    fn announce_size(&mut self) {
        let size = Some(self.disk.info().size_bytes);
        if let Some(channel) = &self.channel
            && self.has_run
            && ![self.shown_bytes, self.announced_bytes].contains(&size)
            && send(channel, CONFIG_CHANGE, 0, &[], None).is_ok()
        {
            self.announced_bytes = size;
        }
    }

    pub fn tick(&mut self) {
        self.engine.retry();
        // A frontend may ignore the notice while its guest is paused.
        self.announced_bytes = None;
        self.announce_size();
        if !std::mem::take(&mut self.has_recent_message) {
            self.memory.sweep();
        }
        self.quiet_ticks = self.quiet_ticks.saturating_sub(1);
        if let Some(problem) = self.engine.problem.take_if(|_| self.quiet_ticks == 0) {
            tracing::warn!(image = self.options.image, "{problem}");
            self.quiet_ticks = QUIET_TICKS;
        }
    }

    /// Takes no further request.
    pub fn close(&mut self) {
        self.is_closing = true;
        (0..self.queues.len()).for_each(|queue| self.engine.halt(queue));
    }

    /// Closes the socket and unmaps the guest.
    pub fn into_engine(self) -> Engine<'a, D> {
        self.holds.send_replace(None);
        self.engine
    }
}
