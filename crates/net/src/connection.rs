//! Connections: their lanes, their peer, and how they end.

use crate::background::Background;
use crate::carrier::tcp::SEGMENT_LEN_MAX;
use crate::carrier::{Stream, quic};
use crate::config::{Carrier, Tuning};
use crate::error::{CloseReason, SendError, TrySendError};
use crate::helpers::Helpers;
use crate::lane::LaneTask;
use crate::queue::SendQueue;
use crate::receive::{Receive, Sink};
use crate::ticks::Ticks;
use bytes::{Bytes, BytesMut};
use cairn_types::{Build, EntityKind, EntityName, KeyHash};
use cairn_wire::{Frame, GoodbyeReason, KeepAlive, Lane, Payload};
use parking_lot::Mutex;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, Ordering::Relaxed};
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Padded keep-alives that an endpoint sends in one interval, besides those to monitors. More connections take turns.
const PADDED_PER_INTERVAL: usize = 16;

/// Identity of the peer, and the protocol version and features of the connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Peer {
    /// Name in its certificate.
    pub name: EntityName,
    /// Hash of its public key.
    pub key: KeyHash,
    /// Its address as seen from this side.
    pub addr: SocketAddr,
    /// Incarnation of its process: larger after every start.
    pub incarnation: u64,
    /// Protocol version of this connection.
    pub version: u32,
    /// Feature bits that both sides support.
    pub features: u64,
}

/// Handle of a connection; cheap to clone. The connection ends when it is closed, when the peer goes away, or
/// with its endpoint. Dropping the handles does not end it.
#[derive(Clone)]
pub struct Connection {
    shared: Arc<Shared>,
}

pub(crate) struct Shared {
    peer: Peer,
    build: Build,
    carrier: Carrier,
    shares_memory: bool,
    /// A keep-alive that fills a packet. On a path that drops such packets, it ends the connection as a cut would.
    padded: Option<Frame>,
    queues: [Option<SendQueue>; Lane::ALL.len()],
    /// Whether anything was received since the last check.
    heard: AtomicBool,
    /// Whether anything was sent since the last check.
    spoke: AtomicBool,
    /// One bit per lane: set while its receiver is not ready and the lane is not read.
    blocked: AtomicU8,
    /// One bit per lane: set while a frame that may be received is incomplete.
    unfinished: AtomicU8,
    /// Number of frames that arrived in several parts and were completed.
    finished: AtomicU32,
    /// First close reason from either side. The final reason in `closed` is derived from it.
    ending: Mutex<Option<CloseReason>>,
    ended: Notify,
    aborted: Notify,
    closed: watch::Sender<Option<CloseReason>>,
}

impl Shared {
    pub(crate) fn queue(&self, lane: Lane) -> Option<&SendQueue> {
        self.queues[usize::from(lane.number())].as_ref()
    }

    pub(crate) fn heard(&self) {
        self.heard.store(true, Relaxed);
    }

    pub(crate) fn spoke(&self) {
        self.spoke.store(true, Relaxed);
    }

    pub(crate) fn set_blocked(&self, lane: Lane, blocked: bool) {
        let bit = 1 << lane.number();
        if (self.blocked.load(Relaxed) & bit != 0) != blocked {
            self.blocked.fetch_xor(bit, Relaxed);
        }
    }

    pub(crate) fn set_unfinished(&self, lane: Lane, unfinished: bool) {
        let bit = 1 << lane.number();
        if (self.unfinished.load(Relaxed) & bit != 0) != unfinished {
            self.unfinished.fetch_xor(bit, Relaxed);
            self.finished.fetch_add(u32::from(!unfinished), Relaxed);
        }
    }

    /// Handles an orderly close by the peer: this side sends what is queued and closes too.
    pub(crate) fn peer_goodbye(&self, reason: GoodbyeReason) {
        self.end(CloseReason::Peer(reason), reason);
    }

    /// Records the failure of a lane. It becomes the close reason only if there is none yet.
    pub(crate) fn failed(&self, reason: CloseReason) {
        self.ending.lock().get_or_insert(reason);
    }

    fn end(&self, why: CloseReason, goodbye: GoodbyeReason) {
        self.ending.lock().get_or_insert(why);
        for queue in self.queues.iter().flatten() {
            queue.end(goodbye);
        }
        self.ended.notify_one();
    }
}

impl Connection {
    /// Identity of the peer.
    pub fn peer(&self) -> &Peer {
        &self.shared.peer
    }

    /// Build of the peer. It reads only messages up to its level.
    pub fn build(&self) -> &Build {
        &self.shared.build
    }

    /// Transport protocol of the connection.
    pub fn carrier(&self) -> Carrier {
        self.shared.carrier
    }

    /// Whether the client lane is in shared memory.
    pub fn shares_memory(&self) -> bool {
        self.shared.shares_memory
    }

    /// Returns whether both handles belong to the same connection.
    pub fn same(&self, other: &Connection) -> bool {
        Arc::ptr_eq(&self.shared, &other.shared)
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.shared
    }

    fn queue(&self, lane: Lane) -> Result<&SendQueue, SendError> {
        self.shared.queue(lane).ok_or(SendError::NoLane(lane))
    }

    /// Queues `frame` on `lane`. Waits for space if the queue is full; waiting senders are served in order. A
    /// queued frame is not necessarily delivered: it is lost if the connection fails.
    pub async fn send(&self, lane: Lane, frame: Frame) -> Result<(), SendError> {
        self.queue(lane)?.push(frame).await
    }

    /// Queues `frame` on `lane` if there is space now. For handlers, which must not wait.
    pub fn try_send(&self, lane: Lane, frame: Frame) -> Result<(), TrySendError> {
        self.queue(lane).map_err(TrySendError::Never)?.try_push(frame)
    }

    /// Closes the connection in an orderly way: sends the queued frames and a goodbye; the peer does the
    /// same. New frames are rejected. [`Connection::closed`] waits for the end.
    pub fn close(&self, reason: GoodbyeReason) {
        self.shared.end(CloseReason::Local(reason), reason);
    }

    /// Closes the connection at once. Queued frames and frames in transit may be lost.
    pub fn abort(&self) {
        self.shared.ending.lock().get_or_insert(CloseReason::Aborted);
        self.shared.aborted.notify_one();
    }

    /// Waits until the connection has ended and returns the reason.
    pub async fn closed(&self) -> CloseReason {
        let mut closed = self.shared.closed.subscribe();
        let reason = closed.wait_for(Option::is_some).await.expect("the handle keeps the sender");
        reason.clone().expect("waited for")
    }

    /// Close reason, if the connection has ended.
    pub fn close_reason(&self) -> Option<CloseReason> {
        self.shared.closed.borrow().clone()
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Connection({} at {})", self.shared.peer.name, self.shared.peer.addr)
    }
}

/// A lane whose handshake is complete.
pub(crate) struct ReadyLane {
    pub(crate) lane: Lane,
    pub(crate) stream: Stream,
    pub(crate) rest: Rest,
}

/// What came on a lane behind the peer's hello or welcome.
pub(crate) struct Rest {
    pub(crate) build: Build,
    /// Bytes that were read after the handshake.
    pub(crate) inbox: BytesMut,
}

impl Rest {
    pub(crate) fn new(build: Option<Build>, inbox: BytesMut) -> Rest {
        Rest { build: build.unwrap_or_else(Build::untold), inbox }
    }
}

/// References that tie a connection to its endpoint.
#[derive(Clone)]
pub(crate) struct EndpointGuard {
    /// Becomes true, or closes, when the endpoint closes.
    pub(crate) closing: watch::Receiver<bool>,
    /// Held as long as the connection exists; the endpoint waits until all copies are dropped.
    pub(crate) alive: mpsc::Sender<()>,
    /// Thread that runs the handshakes, if the endpoint listens for TCP.
    pub(crate) background: Option<Arc<Background>>,
    pub(crate) helpers: Option<Arc<Helpers>>,
}

/// Starts the tasks of the lanes and the supervisor of the connection.
pub(crate) fn start(
    peer: Peer,
    mut lanes: Vec<ReadyLane>,
    quic: Option<quinn::Connection>,
    tuning: &Tuning,
    receive: Receive,
    guard: EndpointGuard,
) -> Connection {
    let padded = lanes.first_mut().and_then(|ready| ready.stream.path_segment_len()).map(keep_alive);
    let present = |lane| lanes.iter().any(|ready| ready.lane == lane);
    let queues = Lane::ALL.map(|lane| present(lane).then(|| SendQueue::new(tuning.send_queue_bytes_max)));
    let connection = Connection {
        shared: Arc::new(Shared {
            peer,
            build: lanes.first().map_or_else(Build::untold, |ready| ready.rest.build.clone()),
            carrier: if quic.is_some() { Carrier::Quic } else { Carrier::Tcp },
            shares_memory: lanes.iter().any(|ready| ready.stream.is_memory()),
            padded: padded.clone(),
            queues,
            heard: AtomicBool::new(true),
            spoke: AtomicBool::new(true),
            blocked: AtomicU8::new(0),
            unfinished: AtomicU8::new(0),
            finished: AtomicU32::new(0),
            ending: Mutex::new(None),
            ended: Notify::new(),
            aborted: Notify::new(),
            closed: watch::Sender::new(None),
        }),
    };
    // It comes first, so that a new connection over such a path never seems to work.
    if let Some(frame) = padded {
        let _ = connection.try_send(Lane::Control, frame);
    }
    let mut tasks = JoinSet::new();
    for ReadyLane { lane, mut stream, rest: Rest { inbox, .. } } in lanes {
        if lane == Lane::Control
            && let Err(error) = stream.limit_unacknowledged(tuning.unacknowledged_max)
        {
            // The silence of the peer is noticed later then.
            tracing::warn!(%error, "cannot limit the time for acknowledgements");
        }
        let helpers =
            guard.helpers.clone().filter(|_| lane == Lane::Client && matches!(stream, Stream::Tls(_)));
        let task = LaneTask::new(lane, stream, inbox, connection.clone(), Sink::new(&receive));
        match helpers {
            Some(helpers) => tasks.spawn(helpers.run(task)),
            None => tasks.spawn(task.run()),
        };
    }
    tokio::spawn(supervise(connection.clone(), tasks, quic, tuning.clone(), receive, guard));
    connection
}

fn keep_alive(padding_len: usize) -> Frame {
    static ZEROS: [u8; SEGMENT_LEN_MAX] = [0; SEGMENT_LEN_MAX];
    let padding = match padding_len {
        0 => Payload::none(),
        len => Payload::of(0, Bytes::from_static(&ZEROS[..len])),
    };
    Frame::new(&KeepAlive {}, padding).expect("far below the limits")
}

/// Supervises the lanes: sends keep-alives, detects a silent peer, limits the duration of a close, and
/// reports the end.
async fn supervise(
    connection: Connection,
    mut tasks: JoinSet<Result<(), CloseReason>>,
    quic: Option<quinn::Connection>,
    tuning: Tuning,
    receive: Receive,
    mut guard: EndpointGuard,
) {
    let shared = &connection.shared;
    let ticks = Ticks::new(tuning.keep_alive_interval, guard.alive.strong_count());
    let watched = watch_lanes(&connection, &mut tasks, &tuning, ticks, &mut guard).await;
    // The first reason counts: a peer that says goodbye may then reset its other lanes.
    let reason = shared.ending.lock().clone().or(watched).unwrap_or(CloseReason::Lost);
    tasks.shutdown().await;
    for queue in shared.queues.iter().flatten() {
        queue.abandon();
    }
    if let Some(quic) = quic {
        let good = matches!(reason, CloseReason::Local(_) | CloseReason::Peer(_));
        quic.close(if good { quic::CODE_DONE } else { quic::CODE_ABORTED }, b"");
    }
    tracing::debug!(peer = %shared.peer.name, addr = %shared.peer.addr, %reason, "connection closed");
    shared.closed.send_replace(Some(reason.clone()));
    receive.closed(&connection, &reason).await;
}

/// Runs until every lane has ended, then returns `None`, or until the connection must be given up.
async fn watch_lanes(
    connection: &Connection,
    tasks: &mut JoinSet<Result<(), CloseReason>>,
    tuning: &Tuning,
    mut ticks: Ticks,
    EndpointGuard { closing, alive, .. }: &mut EndpointGuard,
) -> Option<CloseReason> {
    let shared = &connection.shared;
    let start = Instant::now();
    let (mut silent_intervals, mut unpadded_intervals) = (0, 0);
    let (mut stalled_intervals, mut finished) = (0, 0);
    let mut deadline = None;
    loop {
        tokio::select! {
            lane = tasks.join_next() => match lane {
                None => return None,
                Some(Ok(Ok(()))) => {}
                Some(Ok(Err(reason))) => return Some(reason),
                Some(Err(panic)) => {
                    tracing::error!(peer = %shared.peer.name, %panic, "a receiver of frames panicked");
                    return Some(CloseReason::ReceiverGone);
                }
            },
            () = ticks.next() => {
                unpadded_intervals += 1;
                // Leases and the quorum depend on the connections to monitors.
                let has_turn = shared.peer.name.kind() == EntityKind::Mon
                    || unpadded_intervals * PADDED_PER_INTERVAL >= alive.strong_count();
                let spoke = shared.spoke.swap(false, Relaxed);
                // If the queue is full or closed, other data is being sent anyway.
                if let Some(frame) = shared.padded.as_ref().filter(|_| has_turn) {
                    unpadded_intervals = 0;
                    let _ = connection.try_send(Lane::Control, frame.clone());
                } else if !spoke {
                    let _ = connection.try_send(Lane::Control, keep_alive(0));
                }
                let quiet = !shared.heard.swap(false, Relaxed) && shared.blocked.load(Relaxed) == 0;
                silent_intervals = if quiet { silent_intervals + 1 } else { 0 };
                // Memory is reserved for an incomplete frame. A peer that never completes it would keep that
                // memory from others.
                let before = std::mem::replace(&mut finished, shared.finished.load(Relaxed));
                let stalls = shared.unfinished.load(Relaxed) != 0 && finished == before;
                stalled_intervals = if stalls { stalled_intervals + 1 } else { 0 };
                if silent_intervals >= tuning.silent_intervals_max
                    || stalled_intervals >= tuning.stalled_intervals_max
                {
                    return Some(CloseReason::Silent);
                }
            }
            () = shared.ended.notified(), if deadline.is_none() => {
                deadline = Some(Instant::now() + tuning.close_timeout);
            }
            () = tokio::time::sleep_until(deadline.unwrap_or(start)), if deadline.is_some() => return None,
            () = shared.aborted.notified() => return None,
            _ = closing.wait_for(|closing| *closing), if deadline.is_none() => {
                connection.close(GoodbyeReason::Shutdown);
                deadline = Some(Instant::now() + tuning.close_timeout);
            }
        }
    }
}
