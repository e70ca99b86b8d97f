//! The send queue of a lane. Any thread can add frames; the lane's task removes them in batches.

use crate::config::SEND_COST_MIN;
use crate::error::{SendError, TrySendError};
use cairn_wire::{Frame, GoodbyeReason};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::task::{Context, Waker};
use tokio::sync::{Semaphore, TryAcquireError};

/// A queue bounded by bytes. Waiting senders are served in order. Space becomes free when the carrier has
/// accepted the frames. The lane's task is woken once for all waiting frames.
#[derive(Debug)]
pub(crate) struct SendQueue {
    /// One permit per free byte.
    room: Semaphore,
    room_max: usize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    frames: VecDeque<Frame>,
    /// Their total cost and length, in bytes.
    cost: usize,
    len: usize,
    /// Waker of the lane's task while it sleeps without anything to send.
    idle: Option<Waker>,
    /// Set when the queue is closed: no more frames are accepted, and a goodbye follows the last one.
    goodbye: Option<GoodbyeReason>,
}

/// Result of taking frames from the queue.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Taken {
    /// Frames were removed. Their cost must be returned with [`SendQueue::give_back`].
    Frames {
        /// Total cost of the frames in bytes.
        cost: usize,
    },
    /// The queue is empty. The task will be woken.
    Idle,
    /// The queue is empty and closed: send the goodbye.
    Ended(GoodbyeReason),
}

impl SendQueue {
    pub(crate) fn new(room_max: usize) -> Self {
        let room_max = room_max.clamp(SEND_COST_MIN, Semaphore::MAX_PERMITS.min(u32::MAX as usize));
        SendQueue { room: Semaphore::new(room_max), room_max, state: Mutex::default() }
    }

    fn cost(&self, frame: &Frame) -> usize {
        frame.wire_len().clamp(SEND_COST_MIN, self.room_max)
    }

    /// Queues `frame`, after waiting for space. Senders that already wait are served first.
    pub(crate) async fn push(&self, frame: Frame) -> Result<(), SendError> {
        let permits =
            self.room.acquire_many(self.cost(&frame) as u32).await.map_err(|_| SendError::Closed)?;
        self.push_now(frame)?;
        permits.forget();
        Ok(())
    }

    /// Queues `frame` if there is space now.
    #[inline]
    pub(crate) fn try_push(&self, frame: Frame) -> Result<(), TrySendError> {
        match self.room.try_acquire_many(self.cost(&frame) as u32) {
            Ok(permits) => {
                self.push_now(frame).map_err(TrySendError::Never)?;
                permits.forget();
                Ok(())
            }
            Err(TryAcquireError::NoPermits) => Err(TrySendError::Full(Box::new(frame))),
            Err(TryAcquireError::Closed) => Err(TrySendError::Never(SendError::Closed)),
        }
    }

    #[inline(always)]
    fn push_now(&self, frame: Frame) -> Result<(), SendError> {
        let waker = {
            let mut state = self.state.lock();
            if state.goodbye.is_some() {
                return Err(SendError::Closed);
            }
            state.cost += self.cost(&frame);
            state.len += frame.wire_len();
            state.frames.push_back(frame);
            state.idle.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
        Ok(())
    }

    /// Moves frames of up to `batch_len` bytes to `batch`, but at least one if the queue is not empty. If it
    /// is empty, registers the task to be woken.
    pub(crate) fn take(&self, cx: &Context<'_>, batch: &mut VecDeque<Frame>, batch_len: usize) -> Taken {
        let mut state = self.state.lock();
        let (mut cost, mut len) = (0, 0);
        if state.len <= batch_len && state.cost > 0 {
            (cost, len) = (state.cost, state.len);
            batch.append(&mut state.frames);
        }
        while let Some(frame) =
            state.frames.pop_front_if(|frame| cost == 0 || len + frame.wire_len() <= batch_len)
        {
            (cost, len) = (cost + self.cost(&frame), len + frame.wire_len());
            batch.push_back(frame);
        }
        if cost > 0 {
            state.cost -= cost;
            state.len -= len;
            // The task checks the queue again after writing this batch, so new frames need no wake-up.
            state.idle = None;
            return Taken::Frames { cost };
        }
        if let Some(reason) = state.goodbye {
            return Taken::Ended(reason);
        }
        match &state.idle {
            Some(waker) if waker.will_wake(cx.waker()) => {}
            _ => state.idle = Some(cx.waker().clone()),
        }
        Taken::Idle
    }

    /// Suppresses wake-ups until the next [`SendQueue::take`]. The lane's task calls this before it hands over
    /// received frames, because it sends the replies itself afterwards.
    pub(crate) fn stay_awake(&self) {
        self.state.lock().idle = None;
    }

    /// Frees the space of frames that the carrier has accepted.
    pub(crate) fn give_back(&self, cost: usize) {
        self.room.add_permits(cost);
    }

    /// Closes the queue. Frames already queued are still sent, followed by a goodbye with the first reason
    /// given.
    pub(crate) fn end(&self, reason: GoodbyeReason) {
        let waker = {
            let mut state = self.state.lock();
            state.goodbye.get_or_insert(reason);
            state.idle.take()
        };
        self.room.close();
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Closes the queue and drops its frames.
    pub(crate) fn abandon(&self) {
        self.end(GoodbyeReason::Done);
        let mut state = self.state.lock();
        (state.frames, state.cost, state.len) = Default::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_wire::{KeepAlive, Payload};
    use std::pin::pin;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
    use std::task::{Poll, Wake};

    #[derive(Default)]
    struct Wakes(AtomicUsize);

    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, SeqCst);
        }
    }

    fn frame(len: usize) -> Frame {
        Frame::new(&KeepAlive {}, Payload::of(0, vec![0; len].into())).unwrap()
    }

    #[test]
    fn the_queue_limits_small_frames_by_number_and_accepts_one_large_frame() {
        let queue = SendQueue::new(8 * SEND_COST_MIN);
        for _ in 0..8 {
            queue.try_push(frame(0)).unwrap();
        }
        assert!(matches!(queue.try_push(frame(0)), Err(TrySendError::Full(_))));
        let waker = Arc::new(Wakes::default()).into();
        let cx = Context::from_waker(&waker);
        let mut batch = VecDeque::new();
        let Taken::Frames { cost } = queue.take(&cx, &mut batch, 1 << 20) else { panic!("frames wait") };
        assert_eq!((batch.len(), cost), (8, 8 * SEND_COST_MIN));
        assert!(queue.try_push(frame(0)).is_err(), "room comes back when the frames are out");
        queue.give_back(cost);
        queue.try_push(frame(1 << 20)).unwrap();
        assert!(queue.try_push(frame(0)).is_err());
    }

    #[test]
    fn a_sleeping_lane_is_woken_once_for_many_frames() {
        let queue = SendQueue::new(1 << 20);
        let wakes = Arc::new(Wakes::default());
        let waker = wakes.clone().into();
        let cx = Context::from_waker(&waker);
        let mut batch = VecDeque::new();
        assert_eq!(queue.take(&cx, &mut batch, 1000), Taken::Idle);
        for _ in 0..5 {
            queue.try_push(frame(0)).unwrap();
        }
        assert_eq!(wakes.0.load(SeqCst), 1);
        // A running task checks the queue before it sleeps, so it needs no wake-up.
        assert!(matches!(queue.take(&cx, &mut batch, 1000), Taken::Frames { .. }));
        queue.try_push(frame(0)).unwrap();
        assert_eq!(wakes.0.load(SeqCst), 1);
    }

    #[test]
    fn replies_of_a_handler_do_not_wake_the_task_that_sends_them() {
        let queue = SendQueue::new(1 << 20);
        let wakes = Arc::new(Wakes::default());
        let waker = wakes.clone().into();
        let cx = Context::from_waker(&waker);
        let mut batch = VecDeque::new();
        assert_eq!(queue.take(&cx, &mut batch, 1000), Taken::Idle);
        queue.stay_awake();
        queue.try_push(frame(0)).unwrap();
        assert_eq!(wakes.0.load(SeqCst), 0);
        assert!(matches!(queue.take(&cx, &mut batch, 1000), Taken::Frames { .. }));
        assert_eq!(queue.take(&cx, &mut batch, 1000), Taken::Idle);
        queue.try_push(frame(0)).unwrap();
        assert_eq!(wakes.0.load(SeqCst), 1);
    }

    #[test]
    fn a_batch_is_bounded_but_never_empty() {
        let queue = SendQueue::new(1 << 20);
        for len in [5000, 100, 100] {
            queue.try_push(frame(len)).unwrap();
        }
        let waker = Arc::new(Wakes::default()).into();
        let cx = Context::from_waker(&waker);
        let mut batch = VecDeque::new();
        queue.take(&cx, &mut batch, 1000);
        assert_eq!(batch.len(), 1, "larger than the bound, alone");
        queue.take(&cx, &mut batch, 1000);
        assert_eq!(batch.len(), 3);
    }

    #[test]
    fn a_closed_queue_sends_the_rest_and_a_goodbye_and_wakes_waiters() {
        let queue = SendQueue::new(2 * SEND_COST_MIN);
        queue.try_push(frame(0)).unwrap();
        queue.try_push(frame(0)).unwrap();
        let wakes = Arc::new(Wakes::default());
        let waker = wakes.clone().into();
        let mut cx = Context::from_waker(&waker);
        let mut waiting = pin!(queue.push(frame(0)));
        assert!(waiting.as_mut().poll(&mut cx).is_pending());
        queue.end(GoodbyeReason::Shutdown);
        queue.end(GoodbyeReason::Done);
        assert_eq!(wakes.0.load(SeqCst), 1);
        assert!(matches!(waiting.as_mut().poll(&mut cx), Poll::Ready(Err(SendError::Closed))));
        assert!(matches!(queue.try_push(frame(0)), Err(TrySendError::Never(SendError::Closed))));
        let mut batch = VecDeque::new();
        assert!(matches!(queue.take(&cx, &mut batch, 1 << 20), Taken::Frames { .. }));
        assert_eq!(batch.len(), 2);
        assert_eq!(queue.take(&cx, &mut batch, 1 << 20), Taken::Ended(GoodbyeReason::Shutdown));
    }
}
