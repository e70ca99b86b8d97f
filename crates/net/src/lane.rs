//! The task of a lane. It reads, delivers frames, collects what is to be sent, and writes.
//!
//! A single task does both directions. Replies that a handler sends on this task are written by the same
//! task, once everything read has been handled. That saves a wake-up and combines many replies into one
//! write.

use crate::carrier::Stream;
use crate::connection::Connection;
use crate::error::CloseReason;
use crate::polling::{self, Medium};
use crate::queue::{SendQueue, Taken};
use crate::receive::Sink;
use crate::stall::StallWatch;
use bytes::{Bytes, BytesMut};
use cairn_wire::{
    Frame, FrameDecoder, FrameError, Goodbye, GoodbyeReason, KeepAlive, Lane, Message, Payload,
};
use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll};

/// Maximum size in bytes of a batch of frames that are encoded together. A larger frame is sent alone.
const WRITE_BATCH_LEN: usize = 256 << 10;
/// Segments of up to this size in bytes are copied behind the frame's header. Longer ones are written without
/// copying. TLS copies what comes in pieces to records of 16 KiB, so one piece is cheaper.
const COPY_LEN_MAX: usize = 16 << 10;
/// The same for shared memory, which takes pieces as they are.
const MEMORY_COPY_LEN_MAX: usize = 1 << 10;
/// Number of reads before replies are written. It bounds how long the first reply waits for the others.
const READS_MAX: usize = 4;
/// Number of rounds of reading and writing before the task yields to others on the thread.
const TURNS_MAX: usize = 8;
/// A request with its reply takes about as much time as this number of further bytes.
const REQUEST_WORK: usize = 16 << 10;

/// State of the sending direction.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sending {
    Open,
    /// The goodbye has been queued for writing. The stream is shut down after it.
    Ending,
    Done,
}

pub(crate) struct LaneTask {
    lane: Lane,
    stream: Stream,
    connection: Connection,
    sink: Sink,

    decoder: FrameDecoder,
    inbox: BytesMut,
    /// Whether the receiver has admitted the frame that is arriving.
    admitted: bool,
    /// A decoded frame that waits until the receiver is ready.
    held: Option<Frame>,
    peer_goodbye: bool,
    read_done: bool,

    batch: VecDeque<Frame>,
    out: VecDeque<Bytes>,
    /// Headers and short segments, collected before they are moved to `out`.
    scratch: BytesMut,
    /// Cost of the frames in `out`, to be returned to the queue.
    out_cost: usize,
    sequence: u64,
    flush: bool,
    sending: Sending,
    /// Only for a data lane to another machine.
    stall: Option<StallWatch>,
    /// Bytes read and written, and [`REQUEST_WORK`] for each frame that was sent.
    work: usize,
}

impl Drop for LaneTask {
    /// Records a panic before the stream is dropped. The peer reacts to the end of the stream by closing the
    /// other lanes, and their end must not be taken for the cause.
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.connection.shared().failed(CloseReason::ReceiverGone);
        }
    }
}

impl LaneTask {
    /// Creates the task. `inbox` contains bytes that were read after the handshake.
    pub(crate) fn new(
        lane: Lane,
        mut stream: Stream,
        inbox: BytesMut,
        connection: Connection,
        sink: Sink,
    ) -> Self {
        LaneTask {
            stall: (lane != Lane::Control && stream.path_segment_len().is_some()).then(StallWatch::new),
            lane,
            stream,
            connection,
            sink,
            decoder: FrameDecoder::new(lane),
            inbox,
            admitted: false,
            held: None,
            peer_goodbye: false,
            read_done: false,
            batch: VecDeque::new(),
            out: VecDeque::new(),
            scratch: BytesMut::new(),
            out_cost: 0,
            sequence: 0,
            flush: false,
            sending: Sending::Open,
            work: 0,
        }
    }

    /// Runs until both directions have ended in an orderly way or one has failed.
    pub(crate) async fn run(mut self) -> Result<(), CloseReason> {
        std::future::poll_fn(|cx| self.poll(cx)).await
    }

    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), CloseReason>> {
        let result = self.take_turns(cx);
        if let Poll::Ready(Err(reason)) = &result {
            self.connection.shared().failed(reason.clone());
        }
        result
    }

    /// Returns the work since the last time, if it is at least `least`.
    pub(crate) fn take_work(&mut self, least: usize) -> Option<usize> {
        (self.work >= least).then(|| std::mem::take(&mut self.work))
    }

    /// Lets the caller's runtime watch the stream. If that fails, the one before goes on doing so, which is only slower.
    pub(crate) fn move_here(&mut self) {
        if let Err(error) = self.stream.move_here() {
            tracing::debug!(%error, "a socket stays with its thread");
        }
    }

    fn take_turns(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), CloseReason>> {
        for _ in 0..TURNS_MAX {
            let mut reads = 0;
            while reads < READS_MAX && self.receive(cx)? {
                reads += 1;
            }
            self.send(cx)?;
            if self.stall.as_mut().is_some_and(|watch| watch.is_stalled(&mut self.stream, cx)) {
                return Poll::Ready(Err(CloseReason::Stalled));
            }
            if self.read_done && self.sending == Sending::Done {
                return Poll::Ready(Ok(()));
            }
            if reads < READS_MAX {
                return Poll::Pending;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Delivers the frames that have arrived and reads once. Returns false if there is nothing to read or the
    /// receiver is not ready; the task is then woken when that changes.
    fn receive(&mut self, cx: &mut Context<'_>) -> Result<bool, CloseReason> {
        let has_rest = self.held.is_some() || !self.decoder.at_boundary(&self.inbox);
        if self.read_done || has_rest && !self.hand_over(cx)? {
            return Ok(false);
        }
        match self.stream.poll_read(cx, &mut self.inbox).map_err(CloseReason::of_io)? {
            Poll::Pending => Ok(false),
            Poll::Ready(0) => {
                if !self.peer_goodbye || !self.decoder.at_boundary(&self.inbox) {
                    return Err(CloseReason::Lost);
                }
                self.read_done = true;
                Ok(true)
            }
            Poll::Ready(len) => {
                self.work = self.work.wrapping_add(len);
                self.connection.shared().heard();
                if self.lane == Lane::Client && !self.stream.is_memory() {
                    polling::heard(Medium::Socket);
                }
                // This task sends the handler's replies when all frames are handled.
                self.queue().stay_awake();
                self.hand_over(cx)?;
                Ok(true)
            }
        }
    }

    /// Delivers complete frames to the receiver. Returns false if the receiver is not ready and a frame
    /// waits.
    fn hand_over(&mut self, cx: &mut Context<'_>) -> Result<bool, CloseReason> {
        loop {
            let frame = match self.held.take() {
                Some(frame) => frame,
                None if self.decoder.at_boundary(&self.inbox) => return Ok(true),
                None if !self.admit(cx)? => return Ok(false),
                None => match self.decoder.next(&mut self.inbox) {
                    Ok(Some(frame)) => frame,
                    Ok(None) => {
                        self.connection.shared().set_unfinished(self.lane, self.admitted);
                        return Ok(true);
                    }
                    Err(error) => return Err(self.bad_frame(error)),
                },
            };
            let shared = self.connection.shared();
            self.admitted = false;
            shared.set_unfinished(self.lane, false);
            if frame.kind() == KeepAlive::KIND {
                continue;
            }
            if frame.kind() == Goodbye::KIND {
                self.peer_goodbye = true;
                // The reason may come from a newer release and be unreadable; the goodbye is valid anyway.
                shared.peer_goodbye(frame.message::<Goodbye>().map_or(GoodbyeReason::Done, |g| g.reason));
                continue;
            }
            let ready = self.sink.poll_ready(self.lane, cx);
            shared.set_blocked(self.lane, ready.is_pending());
            let Poll::Ready(ready) = ready else {
                self.held = Some(frame);
                return Ok(false);
            };
            if ready.is_err() || self.sink.deliver(&self.connection, self.lane, frame).is_err() {
                return Err(CloseReason::ReceiverGone);
            }
        }
    }

    fn bad_frame(&self, error: FrameError) -> CloseReason {
        CloseReason::Frame { lane: self.lane, error: Arc::new(error) }
    }

    /// Returns whether the rest of the next frame may be read, or true if its header has not arrived yet.
    fn admit(&mut self, cx: &mut Context<'_>) -> Result<bool, CloseReason> {
        if self.admitted {
            return Ok(true);
        }
        let Some(head) = self.decoder.head(&mut self.inbox).map_err(|error| self.bad_frame(error))? else {
            return Ok(true);
        };
        // These kinds belong to the connection itself and need no admission.
        self.admitted = head.kind == KeepAlive::KIND || head.kind == Goodbye::KIND;
        if !self.admitted {
            match self.sink.poll_admit(self.lane, head, cx) {
                Poll::Pending => {}
                Poll::Ready(admitted) => {
                    admitted.map_err(CloseReason::NotAdmitted)?;
                    self.admitted = true;
                }
            }
            self.connection.shared().set_blocked(self.lane, !self.admitted);
        }
        Ok(self.admitted)
    }

    fn queue(&self) -> &SendQueue {
        self.connection.shared().queue(self.lane).expect("a lane at work has its queue")
    }

    /// Writes waiting frames, batch by batch, as far as the carrier accepts them. The task is woken when it
    /// accepts more or new frames wait.
    fn send(&mut self, cx: &mut Context<'_>) -> Result<(), CloseReason> {
        loop {
            if !self.out.is_empty() {
                let Poll::Ready(written) = self.stream.poll_write(cx, &mut self.out) else { break };
                written.map_err(CloseReason::of_io)?;
                self.flush = true;
                self.stall.iter_mut().for_each(StallWatch::arm);
                if self.out.is_empty() {
                    let cost = std::mem::take(&mut self.out_cost);
                    self.queue().give_back(cost);
                }
                continue;
            }
            match self.sending {
                Sending::Open => self.fill(cx),
                Sending::Ending => match self.stream.poll_shutdown(cx) {
                    Poll::Pending => break,
                    Poll::Ready(result) => {
                        result.map_err(CloseReason::of_io)?;
                        self.sending = Sending::Done;
                    }
                },
                Sending::Done => break,
            }
            if self.out.is_empty() && self.sending == Sending::Open {
                break;
            }
        }
        if self.flush
            && self.sending != Sending::Done
            && let Poll::Ready(result) = self.stream.poll_flush(cx)
        {
            result.map_err(CloseReason::of_io)?;
            self.flush = false;
        }
        Ok(())
    }

    /// Encodes a batch of frames from the queue into `out`.
    fn fill(&mut self, cx: &mut Context<'_>) {
        let mut batch = std::mem::take(&mut self.batch);
        let taken = self.queue().take(cx, &mut batch, WRITE_BATCH_LEN);
        batch.iter().for_each(|frame| self.encode(frame));
        let requests_work = batch.len() * REQUEST_WORK;
        batch.clear();
        self.batch = batch;
        match taken {
            Taken::Frames { cost } => {
                self.out_cost = cost;
                self.work = self.work.wrapping_add(cost + requests_work);
                self.connection.shared().spoke();
            }
            Taken::Idle => {}
            Taken::Ended(reason) => {
                let goodbye = Frame::new(&Goodbye { reason }, Payload::none());
                self.encode(&goodbye.expect("a goodbye is far below the limits"));
                self.sending = Sending::Ending;
            }
        }
        if !self.scratch.is_empty() {
            self.out.push_back(self.scratch.split().freeze());
        }
    }

    #[inline(always)]
    fn encode(&mut self, frame: &Frame) {
        frame.encode_head(self.lane, self.sequence, &mut self.scratch);
        self.sequence += 1;
        let copy_len_max = if self.stream.is_memory() { MEMORY_COPY_LEN_MAX } else { COPY_LEN_MAX };
        for segment in frame.payload().segments() {
            if segment.data().len() <= copy_len_max {
                self.scratch.extend_from_slice(segment.data());
            } else {
                self.out.push_back(self.scratch.split().freeze());
                self.out.push_back(segment.data().clone());
            }
        }
    }
}
