//! Keeps a task that wakes itself from starving the sockets of its thread.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// A turn from which on the sockets are polled before the next one.
const LONG_TURN: Duration = Duration::from_millis(1);

/// While any task is ready, tokio polls sockets and timers only after 61 turns. So many steps of a compression would
/// hold up clients and heartbeats.
#[derive(Default)]
pub(super) struct Fairness {
    /// Ends after the next such poll. It is a task of its own, since any wake-up ends a `yield_now`.
    pause: Option<JoinHandle<()>>,
}

impl Fairness {
    /// Runs `work` with the time, unless the sockets come first. The task is then woken after them.
    pub fn turn<T>(&mut self, cx: &mut Context<'_>, work: impl FnOnce(Instant) -> T) -> Poll<T> {
        if let Some(pause) = &mut self.pause {
            let _ = ready!(Pin::new(pause).poll(cx));
        }
        let begun = Instant::now();
        let result = work(begun);
        self.pause = (begun.elapsed() >= LONG_TURN).then(|| tokio::spawn(tokio::task::yield_now()));
        Poll::Ready(result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

    #[tokio::test]
    async fn a_message_waits_for_at_most_two_long_turns() {
        let (sender, receiver) = std::os::unix::net::UnixDatagram::pair().unwrap();
        receiver.set_nonblocking(true).unwrap();
        let (receiver, turns) =
            (tokio::net::UnixDatagram::from_std(receiver).unwrap(), Arc::new(AtomicU32::new(0)));
        let (mut fairness, counted) = (Fairness::default(), turns.clone());
        let waited = tokio::spawn(async move { receiver.readable().await.map(|()| turns.load(Relaxed)) });
        let busy = tokio::spawn(std::future::poll_fn(move |cx| {
            ready!(fairness.turn(cx, |_| std::thread::sleep(LONG_TURN)));
            match counted.fetch_add(1, Relaxed) {
                0 => _ = sender.send(b"ping").unwrap(),
                10 => return Poll::Ready(()),
                _ => {}
            }
            cx.waker().wake_by_ref();
            Poll::Pending
        }));
        busy.await.unwrap();
        assert!(waited.await.unwrap().unwrap() <= 2);
    }
}
