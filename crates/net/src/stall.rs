//! Notices a data lane whose packets no longer arrive while the control lane works.
//!
//! `TCP_USER_TIMEOUT` cannot do that here, since it also ends a connection whose receiver only pauses reading.

use crate::carrier::Stream;
use std::pin::Pin;
use std::task::Context;
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Retransmission timeouts in a row after which a lane is given up. In a LAN the third comes after about 1.5 s.
const TIMEOUTS_MAX: u8 = 3;

/// Checks a lane at intervals while it has data in flight. An idle lane causes no wake-ups.
pub(crate) struct StallWatch {
    timer: Pin<Box<Sleep>>,
    is_armed: bool,
}

impl StallWatch {
    pub(crate) fn new() -> Self {
        StallWatch { timer: Box::pin(sleep(CHECK_INTERVAL)), is_armed: false }
    }

    /// Call it when there is something to send.
    pub(crate) fn arm(&mut self) {
        if !std::mem::replace(&mut self.is_armed, true) {
            self.timer.as_mut().reset(Instant::now() + CHECK_INTERVAL);
        }
    }

    pub(crate) fn is_stalled(&mut self, stream: &mut Stream, cx: &mut Context<'_>) -> bool {
        while self.is_armed && self.timer.as_mut().poll(cx).is_ready() {
            self.is_armed = false;
            match stream.flight() {
                Some(flight) if flight.timeouts >= TIMEOUTS_MAX => return true,
                Some(flight) if flight.queued_bytes > 0 => self.arm(),
                _ => {}
            }
        }
        false
    }
}
